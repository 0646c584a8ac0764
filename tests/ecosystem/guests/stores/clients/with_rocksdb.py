"""Keeps one key for each number in RocksDB, and now and then flushes its memtable."""

import os
import random

import history
import rocksdict  # type: ignore[import-not-found]

# Without options, the binding would read them from a file of its own, which it does not sync.
DATABASE = rocksdict.Rdict("numbers", rocksdict.Options())
OPTIONS = rocksdict.WriteOptions()
OPTIONS.sync = os.environ["SYNC"] == "yes"
DATABASE.set_write_options(OPTIONS)


class RocksDb:
    def add(self, number: int) -> None:
        DATABASE[number] = "x" * (number % 5_000)
        if random.random() < 0.1:
            DATABASE.flush()

    def read(self) -> list[int]:
        return list(DATABASE.keys())


history.work(RocksDb)
