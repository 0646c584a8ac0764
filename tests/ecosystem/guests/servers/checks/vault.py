"""Sets up two Vault servers, and writes and reads secrets on the active one. Each must be active at some time."""

import json
from typing import Any

import rounds

SERVERS = ["vault-1", "vault-2"]
secrets: dict[str, Any] = {}
were_active: set[str] = set()


def call(server: str, path: str, timeout: float = 2, **fields: object) -> Any:
    body = json.dumps(fields).encode() if fields else None
    headers = {"X-Vault-Token": secrets.get("root_token", "")}
    return json.loads(rounds.http(f"http://{server}:8200/v1/{path}", body, headers, timeout) or "{}")


def is_active(server: str) -> bool:
    try:
        if call(server, "sys/seal-status")["sealed"]:
            call(server, "sys/unseal", key=secrets["keys"][0])
        return bool(call(server, "sys/leader").get("is_self"))
    except OSError:
        return False


def work(number: int) -> None:
    if not secrets:
        secrets.update(call(SERVERS[0], "sys/init", timeout=30, secret_shares=1, secret_threshold=1))
    # The second server stays sealed in the first round, so the fault hits the active one.
    active = [server for server in SERVERS[:number] if is_active(server)]
    if not active:
        raise rounds.NotYet("no server is active")
    call(active[0], f"cubbyhole/{number}", number=number)
    for earlier in range(1, number + 1):
        assert call(active[0], f"cubbyhole/{earlier}")["data"] == {"number": earlier}
    were_active.add(active[0])


rounds.run(work)
assert were_active == set(SERVERS), were_active
