"""Keeps one row for each number in MySQL or MariaDB. The argument is the server's host name."""

import sys

import history
import pymysql  # type: ignore[import-untyped]


class Mysql:
    def __init__(self) -> None:
        server = pymysql.connect(host=sys.argv[1], user="root", autocommit=True, connect_timeout=1, read_timeout=1)
        self.cursor = server.cursor()
        self.cursor.execute("CREATE DATABASE IF NOT EXISTS shop")
        self.cursor.execute("CREATE TABLE IF NOT EXISTS shop.numbers (id int PRIMARY KEY, text text)")

    def add(self, number: int) -> None:
        self.cursor.execute("INSERT INTO shop.numbers VALUES (%s, repeat('x', %s))", [number, number % 5_000])

    def read(self) -> list[int]:
        self.cursor.execute("SELECT id FROM shop.numbers")
        return [number for (number,) in self.cursor]


history.work(Mysql)
