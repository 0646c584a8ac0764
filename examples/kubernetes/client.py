"""Adds keys to the etcd behind the Service `store` and lists them, and prints both as the history of a set."""

import base64
import http.client
import itertools
import json
import time
import urllib.request
from typing import Any


def call(method: str, **fields: str) -> Any:
    body = json.dumps({name: base64.b64encode(text.encode()).decode() for name, text in fields.items()})
    with urllib.request.urlopen(f"http://store:2379/v3/kv/{method}", body.encode(), timeout=1) as answer:
        return json.load(answer)


def mark(fields: dict[str, object]) -> None:
    print("@detcd " + json.dumps(fields))


for number in itertools.count(1):
    try:
        if number % 4:
            mark({"call": number, "op": "add", "value": number})
            call("put", key=str(number))
            mark({"return": number, "outcome": "ok"})
        else:
            mark({"call": number, "op": "read"})
            keys = call("range", key="0", range_end="a").get("kvs", [])
            mark({"return": number, "outcome": "ok", "value": [int(base64.b64decode(it["key"])) for it in keys]})
    except (OSError, http.client.HTTPException) as error:
        mark({"return": number, "outcome": "unknown", "error": str(error)})
    time.sleep(0.2)
