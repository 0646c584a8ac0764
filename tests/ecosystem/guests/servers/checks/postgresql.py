"""Inserts a row with psql in each round, and expects all earlier ones. PGHOST lists the servers."""

import subprocess

import rounds


def query(statements: str) -> str:
    command = ["psql", "-XAtqc", statements, "user=postgres connect_timeout=2 target_session_attrs=read-write"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=5, check=False)
    except subprocess.TimeoutExpired as error:
        raise rounds.NotYet("psql gets no answer") from error
    if done.returncode:
        raise rounds.NotYet(done.stderr)
    return done.stdout.strip()


def work(number: int) -> None:
    rows = query(
        "CREATE TABLE IF NOT EXISTS rounds (number int PRIMARY KEY, server inet);"
        f"INSERT INTO rounds VALUES ({number}, inet_server_addr()) ON CONFLICT DO NOTHING;"
        "SELECT count(*) FROM rounds"
    )
    assert int(rows) == number, rows


if __name__ == "__main__":
    rounds.run(work)
