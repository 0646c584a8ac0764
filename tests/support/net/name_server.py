"""A name server on 127.0.0.1, for a test with a network of its own.

Each argument is a record: NAME=A:ADDRESS, NAME=PTR:HOST or NAME=SRV:PRIORITY:HOST:PORT. It knows no other name.
"""

import argparse
import socket
import struct
import threading

HEAD_BYTES = 12
DATAGRAM_BYTES_MAX = 512
TYPES = {"A": 1, "PTR": 12, "SRV": 33}
FOUND = 0x8580
NO_SUCH_NAME = 0x8583
TRUNCATED = 0x0200

# The type and the data of each record, by the encoded name.
Zone = dict[bytes, list[tuple[int, bytes]]]


def encode(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".") if label) + b"\0"


def read_zone(records: list[str]) -> Zone:
    zone: Zone = {}
    for record in records:
        name, value = record.split("=")
        kind, *fields = value.split(":")
        if kind == "A":
            data = socket.inet_aton(fields[0])
        elif kind == "PTR":
            data = encode(fields[0])
        else:
            data = struct.pack(">HHH", int(fields[0]), 0, int(fields[2])) + encode(fields[1])
        zone.setdefault(encode(name), []).append((TYPES[kind], data))
    return zone


def question_of(query: bytes) -> bytes:
    """The encoded name, and four bytes of its type and class."""
    return query[HEAD_BYTES : query.index(b"\0", HEAD_BYTES) + 5]


def answer(zone: Zone, query: bytes, bytes_max: int) -> bytes:
    question = question_of(query)
    name = question[:-4]
    asked = int.from_bytes(question[-4:-2], "big")
    found = [data for kind, data in zone.get(name, []) if kind == asked]
    records = [name + struct.pack(">HHIH", asked, 1, 60, len(data)) + data for data in found]
    flags = FOUND if name in zone else NO_SUCH_NAME
    if HEAD_BYTES + len(question) + sum(map(len, records)) > bytes_max:
        flags |= TRUNCATED
        records = []
    return query[:2] + struct.pack(">HHHHH", flags, 1, len(records), 0, 0) + question + b"".join(records)


def serve_streams(zone: Zone, listener: socket.socket) -> None:
    while True:
        with listener.accept()[0] as stream:
            while length := stream.recv(2, socket.MSG_WAITALL):
                reply = answer(zone, stream.recv(int.from_bytes(length, "big"), socket.MSG_WAITALL), 0xFFFF)
                stream.sendall(struct.pack(">H", len(reply)) + reply)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lose", action="append", default=[], help="ignore the first question for this name")
    parser.add_argument("--silent", action="store_true", help="ignore all questions")
    parser.add_argument("records", nargs="*")
    args = parser.parse_args()
    zone = read_zone(args.records)
    to_lose = {encode(name) for name in args.lose}
    listener = socket.create_server(("127.0.0.1", 53))
    threading.Thread(target=serve_streams, args=(zone, listener), daemon=True).start()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 53))
        print("listening", flush=True)
        while True:
            query, client = server.recvfrom(DATAGRAM_BYTES_MAX)
            name = question_of(query)[:-4]
            if args.silent or name in to_lose:
                to_lose.discard(name)
                print("lost a question", flush=True)
            else:
                server.sendto(answer(zone, query, DATAGRAM_BYTES_MAX), client)


if __name__ == "__main__":
    main()
