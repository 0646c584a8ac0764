"""Answers questions for the SRV records of the three members of `example.test`, and knows no other name."""

import socket
import struct

PORTS = {"_etcd-server-a._tcp.example.test": 2380, "_etcd-client-a._tcp.example.test": 2379}
HEAD_BYTES = 12
SRV = 33
FOUND = 0x8580
NO_SUCH_NAME = 0x8583


def encode(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0"


def record(name: str, target: str, port: int) -> bytes:
    data = struct.pack(">HHH", 0, 0, port) + encode(target)
    return encode(name) + struct.pack(">HHIH", SRV, 1, 60, len(data)) + data


def answer(query: bytes) -> bytes:
    question = query[HEAD_BYTES : query.index(b"\0", HEAD_BYTES) + 5]
    asked = [name for name in PORTS if question.startswith(encode(name))]
    records = [record(name, f"infra{number}.example.test", PORTS[name]) for name in asked for number in range(3)]
    head = query[:2] + struct.pack(">HHHHH", FOUND if records else NO_SUCH_NAME, 1, len(records), 0, 0)
    return head + question + b"".join(records)


def main() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 53))
        print("listening", flush=True)
        while True:
            query, client = server.recvfrom(512)
            server.sendto(answer(query), client)


if __name__ == "__main__":
    main()
