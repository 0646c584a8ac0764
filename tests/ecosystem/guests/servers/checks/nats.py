"""Publishes to a JetStream stream with three replicas. Each message must be stored once, and reach all replicas."""

import base64
import itertools
import json
import socket
from typing import Any

import rounds

SERVERS = itertools.cycle(["nats-1", "nats-2", "nats-3"])
INBOXES = itertools.count()


def request(subject: str, fields: object, header: str = "") -> Any:
    inbox, head = f"inbox.{next(INBOXES)}", f"NATS/1.0\r\n{header}\r\n"
    message = head + json.dumps(fields)
    commands = ['CONNECT {"headers":true,"verbose":false}', f"SUB {inbox} 1"]
    commands += [f"HPUB {subject} {inbox} {len(head)} {len(message)}", message, ""]
    with socket.create_connection((next(SERVERS), 4222), timeout=1) as connection, connection.makefile() as lines:
        lines.readline()
        connection.sendall("\r\n".join(commands).encode())
        answer = next((json.loads(line) for line in lines if line.startswith("{")), {"error": "no answer"})
    if "error" in answer:
        raise rounds.NotYet(answer["error"])
    return answer


def work(number: int) -> None:
    if number == 1:
        request("$JS.API.STREAM.CREATE.rounds", {"name": "rounds", "num_replicas": 3})
    assert request("rounds", number, f"Nats-Msg-Id: {number}\r\n")["seq"] == number
    stored = request("$JS.API.STREAM.MSG.GET.rounds", {"seq": number})["message"]
    assert int(base64.b64decode(stored["data"])) == number


def expect_replicas() -> None:
    replicas = request("$JS.API.STREAM.INFO.rounds", {})["cluster"].get("replicas", [])
    if [replica["current"] for replica in replicas] != [True, True]:
        raise rounds.NotYet(replicas)


rounds.run(work)
rounds.retry(expect_replicas)
