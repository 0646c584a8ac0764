"""An operator that creates a ConfigMap for each Note. It has an admission webhook and a conversion webhook."""

import base64
import http.client
import http.server
import json
import os
import ssl
import threading
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
NAMESPACE = (ACCOUNT / "namespace").read_text()
NOTES = f"/apis/example.com/v1/namespaces/{NAMESPACE}/notes"
CONFIG_MAPS = f"/api/v1/namespaces/{NAMESPACE}/configmaps"


class Webhooks(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        response: dict[str, object] = {"uid": request["uid"]}
        if review["kind"] == "AdmissionReview":
            patch = json.dumps([{"op": "add", "path": "/spec/text", "value": "admitted"}])
            response |= {"allowed": True, "patchType": "JSONPatch", "patch": base64.b64encode(patch.encode()).decode()}
        else:
            for note in request["objects"]:
                note["apiVersion"] = request["desiredAPIVersion"]
                note["spec"]["text"] += " and converted"
            response |= {"result": {"status": "Success"}, "convertedObjects": request["objects"]}
        self.do_GET()
        self.wfile.write(json.dumps(review | {"response": response}).encode())


def call(method: str, path: str, body: object = None) -> Any:
    address = f"{os.environ['KUBERNETES_SERVICE_HOST']}:{os.environ['KUBERNETES_SERVICE_PORT']}"
    context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    headers = {
        "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
        "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json",
    }
    with closing(http.client.HTTPSConnection(address, context=context, timeout=2)) as connection:
        connection.request(method, path, json.dumps(body) if body else None, headers)
        return json.load(connection.getresponse())


def reconcile(name: str) -> None:
    answer = call("POST", CONFIG_MAPS, {"metadata": {"name": name}})
    if answer["kind"] == "ConfigMap":
        call("PATCH", f"{NOTES}/{name}", {"status": {"phase": "Done"}})
    elif answer.get("reason") == "AlreadyExists":
        call("DELETE", f"{CONFIG_MAPS}/{name}")


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("/tls/tls.crt", "/tls/tls.key")
server = http.server.ThreadingHTTPServer(("", 9443), Webhooks)
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
threading.Thread(target=server.serve_forever).start()
while True:
    with suppress(OSError, http.client.HTTPException):
        for item in call("GET", NOTES).get("items", []):
            if "status" not in item:
                reconcile(item["metadata"]["name"])
    time.sleep(1)
