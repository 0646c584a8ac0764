"""Keeps one key for each number in RocksDB, and now and then flushes its memtable."""

import os
import random

import history
import rocksdict  # type: ignore[import-not-found]

# Other modes need a file of the binding, which it does not sync.
DATABASE = rocksdict.Rdict("numbers", rocksdict.Options(raw_mode=True))
OPTIONS = rocksdict.WriteOptions()
OPTIONS.sync = os.environ["SYNC"] == "yes"
DATABASE.set_write_options(OPTIONS)


class RocksDb:
    def add(self, number: int) -> None:
        DATABASE[str(number).encode()] = b"x" * (number % 5_000)
        if random.random() < 0.1:
            DATABASE.flush()

    def read(self) -> list[int]:
        return [int(key) for key in DATABASE.keys()]  # noqa: SIM118 - It is no dict.


history.work(RocksDb)
