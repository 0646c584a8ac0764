"""Writes to the primary that a sentinel names, and waits for the replica. Both servers must have been the primary."""

import rounds
from valkey import call

primaries: set[str] = set()


def work(number: int) -> None:
    primary, _ = call("sentinel-1", "SENTINEL GET-MASTER-ADDR-BY-NAME store", port=26379)
    _, _, members, replicas = call(primary, f"SADD rounds {number}", "INCR writes", "SCARD rounds", "WAIT 1 500")
    if replicas != ":1":
        raise rounds.NotYet("the replica does not have the write")
    assert members == f":{number}", members
    primaries.add(primary)


rounds.run(work)
assert len(primaries) == 2, primaries
