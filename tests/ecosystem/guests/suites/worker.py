"""Runs tests of CPython one by one, and prints their results in the format of `go test -v`.

    worker.py MODULE        lists the tests of the module
    worker.py MODULE FILE   runs those that the file names
"""

import importlib
import os
import sys
import unittest
from collections.abc import Iterator
from pathlib import Path


def flatten(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    for part in suite:
        if isinstance(part, unittest.TestSuite):
            yield from flatten(part)
        else:
            yield part


def run(test: unittest.TestCase) -> str:
    result = unittest.TestResult()
    # A suite of one test also runs the fixtures of its class and module, so a fixture that hangs has a test to blame.
    unittest.TestSuite([test]).run(result)
    details = [text for _, text in result.errors + result.failures + result.skipped]
    word = "FAIL" if not result.wasSuccessful() else "SKIP" if result.skipped else "PASS"
    return "\n".join([*details, f"--- {word}: {test.id()}"])


def main() -> None:
    # As in a plain `python -m test`, the tests that need the internet or much memory are skipped.
    vars(importlib.import_module("test.support")).update(use_resources=[], verbose=0)
    module = importlib.import_module(f"test.{sys.argv[1]}")
    tests = {test.id(): test for test in flatten(unittest.defaultTestLoader.loadTestsFromModule(module))}
    if len(sys.argv) == 2:
        print("\n".join(tests))
        return
    process = os.getpid()
    for name in Path(sys.argv[2]).read_text().splitlines():
        print(f"=== RUN   {name}", flush=True)
        text = run(tests.pop(name)) if name in tests else f"The module does not define this test.\n--- SKIP: {name}"
        # The forked child of a failing test may get here.
        if os.getpid() != process:
            os._exit(1)
        print(text.encode(errors="backslashreplace").decode(), flush=True)


if __name__ == "__main__":
    main()
