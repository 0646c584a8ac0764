"""Adds numbers to a set on the primary that a sentinel names, reads the set, and prints both as a history."""

import itertools
import json
import os
import socket
import time
from typing import Any, TextIO

# A write counts as acknowledged once this many replicas have it.
REPLICAS = int(os.environ["WAIT_FOR_REPLICAS"])


def mark(fields: dict[str, object]) -> None:
    print("@detcd", json.dumps(fields))


def receive(lines: TextIO) -> Any:
    line = lines.readline().strip()
    if line.startswith("*"):
        return [receive(lines) for _ in range(int(line[1:]))]
    if line.startswith("$"):
        return lines.readline().strip()
    if line.startswith(":"):
        return int(line[1:])
    raise OSError(line)


def call(host: str, port: int, *commands: str) -> list[Any]:
    with socket.create_connection((host, port), timeout=0.5) as server, server.makefile() as lines:
        server.sendall("".join(f"{command}\r\n" for command in commands).encode())
        return [receive(lines) for _ in commands]


def on_primary(command: str) -> Any:
    """The counter makes each call a write, so that a read also waits until the replicas have what it has seen."""
    [(host, port)] = call("sentinel-1", 26379, "SENTINEL GET-MASTER-ADDR-BY-NAME store")
    answer, _, replicas = call(host, int(port), command, "INCR calls", f"WAIT {REPLICAS} 200")
    if replicas < REPLICAS:
        raise OSError("the replica has not confirmed the write")
    return answer


for number in itertools.count(1):
    try:
        if number % 5:
            mark({"call": number, "op": "add", "value": number})
            on_primary(f"SADD orders {number}")
            mark({"return": number, "outcome": "ok"})
        else:
            mark({"call": number, "op": "read"})
            mark({"return": number, "outcome": "ok", "value": on_primary("SMEMBERS orders")})
    except OSError as error:
        mark({"return": number, "outcome": "unknown", "error": str(error)})
    time.sleep(0.1)
