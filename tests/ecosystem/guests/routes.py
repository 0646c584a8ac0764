"""Writes routes for Traefik to etcd, one after another, and waits until each is served."""

import base64
import itertools
import json
import os
import time
import urllib.request

MEMBERS = itertools.cycle(os.environ["DETCD_ENDPOINTS"].split(","))


def succeeds(url: str, body: bytes | None = None) -> bool:
    try:
        with urllib.request.urlopen(url, body, timeout=1):
            return True
    except OSError:
        time.sleep(0.2)
        return False


def put(key: str, value: str) -> None:
    fields = {"key": key, "value": value}
    body = json.dumps({name: base64.b64encode(text.encode()).decode() for name, text in fields.items()})
    while not succeeds(f"{next(MEMBERS)}/v3/kv/put", body.encode()):
        pass


for number in range(8):
    put(f"traefik/http/routers/r{number}/service", "ping@internal")
    put(f"traefik/http/routers/r{number}/rule", f"Path(`/{number}`)")
    while not succeeds(f"http://traefik:8000/{number}"):
        pass
    print(f"route {number} is served")
