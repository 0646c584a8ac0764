"""Lets the server write to etcd, and expects the writes and the figures from /proc among its metrics."""

import rounds


def work(number: int) -> None:
    rounds.http("http://server:8000/write")
    lines = rounds.http("http://server:8000/metrics").decode().splitlines()
    metrics = dict(line.rsplit(" ", 1) for line in lines)
    assert float(metrics["writes_total"]) >= number
    for name in ["process_open_fds", "process_max_fds", "process_resident_memory_bytes", "process_start_time_seconds"]:
        assert float(metrics[name]) > 0, name


rounds.run(work)
