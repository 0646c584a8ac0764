"""Commits a row to SQLite once a second. Another process must see the committed rows, and must not get the lock."""

import sqlite3
import subprocess
import sys
import time

database = sqlite3.connect("rounds.db", isolation_level=None, timeout=0.1)
assert database.execute("PRAGMA journal_mode = WAL").fetchone() == ("wal",)
database.execute("CREATE TABLE IF NOT EXISTS rounds (number INTEGER PRIMARY KEY)")
assert database.execute("PRAGMA integrity_check").fetchone() == ("ok",)
(committed,) = database.execute("SELECT count(*) FROM rounds").fetchone()

if len(sys.argv) > 1:
    assert committed == int(sys.argv[1]), committed
    try:
        database.execute("BEGIN IMMEDIATE")
    except sqlite3.OperationalError as error:
        sys.exit(error.sqlite_errorcode != sqlite3.SQLITE_BUSY)
    sys.exit("two processes hold the write lock")

for number in range(committed + 1, 6):
    database.execute("BEGIN IMMEDIATE")
    database.execute("INSERT INTO rounds VALUES (?)", [number])
    subprocess.run([sys.executable, __file__, str(number - 1)], check=True)
    time.sleep(1)
    database.execute("COMMIT")
    print(f"round {number} is done")
