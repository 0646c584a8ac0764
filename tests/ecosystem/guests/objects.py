"""Creates objects in kube-apiserver over TLS, and expects each of them from a watch."""

import json
import ssl
import threading
import time
import urllib.error
import urllib.request
from http.client import HTTPResponse

OBJECTS = "https://apiserver:6443/api/v1/namespaces/default/configmaps"
NAMES = [f"object-{number:02}" for number in range(30)]
# The server makes its own certificate.
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname = False
TLS.verify_mode = ssl.CERT_NONE


def call(url: str, body: bytes | None = None, timeout: float | None = 2) -> HTTPResponse:
    headers = {"Authorization": "Bearer token", "Content-Type": "application/json"}
    answer: HTTPResponse = urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=timeout, context=TLS)
    return answer


def create(name: str) -> None:
    while True:
        try:
            call(OBJECTS, json.dumps({"metadata": {"name": name}}).encode()).close()
            return
        except OSError as error:
            # An earlier attempt has created it.
            if isinstance(error, urllib.error.HTTPError) and error.code == 409:
                return
            print(f"{name}: {error}")
            time.sleep(0.5)


def create_rest() -> None:
    for name in NAMES[1:]:
        time.sleep(0.5)
        create(name)


create(NAMES[0])
with call(f"{OBJECTS}?watch=true", timeout=None) as watch:
    threading.Thread(target=create_rest, daemon=True).start()
    for expected in NAMES:
        event = json.loads(watch.readline())
        got = f"{event['type']} {event['object']['metadata']['name']}"
        print(got if got == f"ADDED {expected}" else f"@detcd fail expected {expected}, got {got}")
