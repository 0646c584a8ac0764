"""Keeps one row for each number in the PostgreSQL behind the Service `shop-rw`."""

import history  # type: ignore[import-not-found]
import pg8000.native  # type: ignore[import-not-found]


class PostgreSQL:
    def __init__(self) -> None:
        self.connection = pg8000.native.Connection("app", "shop-rw", timeout=2, ssl_context=False)
        self.connection.run("CREATE TABLE IF NOT EXISTS orders (id int)")

    def add(self, number: int) -> None:
        self.connection.run(f"INSERT INTO orders VALUES ({number})")

    def read(self) -> list[int]:
        # A primary that has been replaced can still read, but cannot commit.
        rows = self.connection.run("INSERT INTO orders VALUES (NULL); SELECT id FROM orders WHERE id IS NOT NULL")
        return [number for [number] in rows]


history.work(PostgreSQL, pause=0.2)
