"""Adds a member to a set in Valkey in each round, and expects all earlier ones."""

import socket

import rounds


def call(host: str, *commands: str, port: int = 6379) -> list[str]:
    """Returns the lines of the answers, without those that only give a length."""
    answers = []
    with socket.create_connection((host, port), timeout=1) as connection, connection.makefile() as lines:
        connection.sendall("\r\n".join([*commands, "PING", ""]).encode())
        while (line := lines.readline()) != "+PONG\n":
            if not line or line.startswith("-"):
                raise rounds.NotYet(line)
            if line[0] not in "*$":
                answers.append(line.strip())
    return answers


def expect_snapshot() -> None:
    state = call("valkey", "INFO persistence")
    assert "rdb_last_bgsave_status:ok" in state, state
    if "rdb_bgsave_in_progress:0" not in state:
        raise rounds.NotYet("the child process is still saving")


def work(number: int) -> None:
    assert call("valkey", f"SADD rounds {number}", "SCARD rounds", "BGSAVE")[1] == f":{number}"
    rounds.retry(expect_snapshot)


if __name__ == "__main__":
    rounds.run(work)
