"""Reads a file from nginx, and writes a key to etcd through it."""

import urllib.request
from pathlib import Path

import rounds


def work(_number: int) -> None:
    assert rounds.http("http://nginx/nginx.conf") == Path("nginx.conf").read_bytes()
    with urllib.request.urlopen("http://nginx/v3/kv/put", b'{"key":"a2V5"}', timeout=2) as answer:
        assert b'"revision"' in answer.read()


rounds.run(work)
