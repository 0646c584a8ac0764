"""This module has the loop that the clients of all servers share."""

import itertools
import sys
import time
import urllib.request
from collections.abc import Callable
from functools import partial
from http.client import HTTPException


class NotYet(Exception):
    """The server cannot do the work at the moment."""


def retry(step: Callable[[], object]) -> None:
    """Repeats the step while the server is unavailable. A failed assertion ends the program."""
    while True:
        try:
            step()
            return
        except (NotYet, OSError, HTTPException) as error:
            print(repr(error))
            time.sleep(0.5)


def run(work: Callable[[int], object]) -> None:
    """Does a round of work each second. The last one begins after as many seconds as the first argument says."""
    end = time.monotonic() + float(sys.argv[1])
    for number in itertools.count(1):
        is_last = time.monotonic() >= end
        retry(partial(work, number))
        print(f"round {number} is done")
        if is_last:
            return
        time.sleep(1)


def http(url: str, body: bytes | None = None, headers: dict[str, str] | None = None, timeout: float = 2) -> bytes:
    request = urllib.request.Request(url, body, headers or {}, method="GET" if body is None else "PUT")
    with urllib.request.urlopen(request, timeout=timeout) as answer:
        return bytes(answer.read())
