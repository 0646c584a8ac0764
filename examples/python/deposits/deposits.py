"""Pays 10 into an account in etcd twice a second, and checks the balance after each deposit."""

import base64
import itertools
import json
import sys
import time
import urllib.request
from typing import Any

ENDPOINT = sys.argv[1].split(",")[0]
KEY = base64.b64encode(b"account").decode()


def call(method: str, request: dict[str, Any]) -> Any:
    """Calls etcd's JSON API, and gives up after one second."""
    with urllib.request.urlopen(f"{ENDPOINT}/v3/kv/{method}", json.dumps(request).encode(), timeout=1) as answer:
        return json.load(answer)


def read() -> tuple[dict[str, int], str]:
    """Returns the account, and the revision at which it last changed."""
    for found in call("range", {"key": KEY}).get("kvs", []):
        return json.loads(base64.b64decode(found["value"])), found["mod_revision"]
    return {"balance": 0}, "0"


def write(account: dict[str, int], revision: str) -> bool:
    """Writes the account if it has not changed since that revision."""
    unchanged = {"key": KEY, "target": "MOD", "mod_revision": revision}
    put = {"key": KEY, "value": base64.b64encode(json.dumps(account).encode()).decode()}
    return "succeeded" in call("txn", {"compare": [unchanged], "success": [{"request_put": put}]})


def deposit(number: int) -> int:
    """Adds 10 to the account, and returns the new balance."""
    while True:
        try:
            account, revision = read()
            account["balance"] += 10
            if write(account, revision):
                return account["balance"]
        except OSError as error:
            print(f"deposit {number}: {error}, trying again")
            time.sleep(0.1)


for number in itertools.count(1):
    balance = deposit(number)
    if balance != 10 * number:
        print(f"wrong balance: {balance} after {number} deposits")
    else:
        print(f"deposit {number} is booked")
    time.sleep(0.5)
