"""Stores orders in SQLite, and prints each call and its outcome for the simulator."""

import json
import os
import secrets
import sqlite3
import time


def mark(fields: dict[str, object]) -> None:
    print("@detcd", json.dumps(fields))


database = sqlite3.connect("orders.db", isolation_level=None)
database.executescript(os.environ["PRAGMAS"])
database.execute("CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY)")

mark({"call": 1, "op": "read"})
orders = [order for (order,) in database.execute("SELECT id FROM orders")]
mark({"return": 1, "outcome": "ok", "value": orders})

while True:
    order = secrets.token_hex(4)
    mark({"call": order, "op": "add", "value": order})
    database.execute("INSERT INTO orders VALUES (?)", [order])
    mark({"return": order, "outcome": "ok"})
    time.sleep(0.1)
