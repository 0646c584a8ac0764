"""Writes rows through a failover. Both servers must have taken writes, and the old primary must become a replica."""

import postgresql
import rounds


def expect_replica() -> None:
    if postgresql.query("SELECT state, sync_state FROM pg_stat_replication") != "streaming|sync":
        raise rounds.NotYet("there is no synchronous replica")


def work(number: int) -> None:
    if number == 1:
        expect_replica()
    postgresql.work(number)


rounds.run(work)
rounds.retry(expect_replica)
assert postgresql.query("SELECT count(DISTINCT server) FROM rounds") == "2"
