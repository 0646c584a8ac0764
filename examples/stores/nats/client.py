"""Publishes messages to a JetStream stream with three replicas, reads them back, and prints both as a history."""

import itertools
import json
import random
import socket
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

SERVERS = ["nats-1", "nats-2", "nats-3"]
INBOXES = itertools.count()


def mark(fields: dict[str, object]) -> None:
    print("@detcd", json.dumps(fields))


def request(subject: str, fields: object = None) -> Any:
    inbox = f"inbox.{next(INBOXES)}"
    body = json.dumps(fields or {})
    commands = ['CONNECT {"verbose":false}', f"SUB {inbox} 1", f"PUB {subject} {inbox} {len(body)}", body, ""]
    with socket.create_connection((random.choice(SERVERS), 4222), timeout=0.5) as server, server.makefile() as lines:
        server.sendall("\r\n".join(commands).encode())
        answers: Iterator[Any] = (json.loads(line) for line in lines if line.startswith("{"))
        answer = next(answers, {"error": "no answer"})
    if "error" in answer:
        raise OSError(answer["error"])
    return answer


def add(number: int) -> None:
    mark({"call": number, "op": "add", "value": number})
    request(f"orders.{number}")
    mark({"return": number, "outcome": "ok"})


def read(number: int) -> None:
    """Each message has a subject of its own, so the stream's list of subjects has all messages."""
    mark({"call": number, "op": "read"})
    # The stream's leader may be behind for a moment after its election. It is not once it has stored a new message.
    request("orders.flush")
    state = request("$JS.API.STREAM.INFO.orders", {"subjects_filter": ">"})["state"]
    numbers = [subject.removeprefix("orders.") for subject in state["subjects"] if subject != "orders.flush"]
    mark({"return": number, "outcome": "ok", "value": numbers})


for number in itertools.count(1):
    try:
        (add if number % 5 else read)(number)
    except OSError as error:
        mark({"return": number, "outcome": "unknown", "error": str(error)})
        # The stream may not exist. If it does, this changes nothing.
        with suppress(OSError):
            request("$JS.API.STREAM.CREATE.orders", {"name": "orders", "subjects": ["orders.*"], "num_replicas": 3})
    time.sleep(0.1)
