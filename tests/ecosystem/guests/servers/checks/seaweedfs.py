"""Stores a file in SeaweedFS in each round, and reads all files back."""

import rounds


def content(number: int) -> bytes:
    return b"file %d\n" % number * 1000


def work(number: int) -> None:
    rounds.http(f"http://weed:8888/files/{number}", content(number), {"Content-Type": "application/octet-stream"})
    for earlier in range(1, number + 1):
        assert rounds.http(f"http://weed:8888/files/{earlier}") == content(earlier)


rounds.run(work)
