#!/usr/bin/env python3
"""Runs CPython's and Go's tests of the operating system natively and as guests: cargo xtask guest-suites [SUITE...]

Of the tests that pass natively, 95 % must pass as guests, in each of the two languages. A skipped test does not pass.
A suite is a module of CPython's tests, such as test_socket, or a package of Go, such as os/exec. A run of all suites
rewrites the comparison in reports/guests.md, with the reasons in tests/ecosystem/guests/suites/reasons.toml.

  --native       runs only the native side
  --only REGEX   runs only the matching tests as guests, and saves no results
  --saved        takes the guests' results from the last run of each suite

The native side runs without root, in a network namespace that has only loopback. target/ecosystem-guests/results has a
folder for each suite, with its logs, its results and its last scenario. Delete native.json there to measure it again.
DETCD_SIM_BIN names the simulator; without it, cargo builds one.
"""

import argparse
import contextlib
import fnmatch
import hashlib
import json
import os
import re
import select
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
import tomllib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TextIO

sys.dont_write_bytecode = True
import install
from install import GO_SUITES, HERE, NOBODY, OUT, PYTHON_SUITES, ROOT

PERCENT_MIN = 95
# A test hangs if it takes this many seconds on its own clock. A guest may need more real time than that.
TEST_SECONDS_MAX = 90
GUEST_REAL_SECONDS_MAX = 180
WORKER = HERE / "suites/worker.py"
HEADING = "## The tests of CPython and Go"
MARK = re.compile(r"(?:=== (RUN|CONT|PAUSE) +|--- (PASS|FAIL|SKIP): )(\S+)")
SCENARIO = """\
claim = "The tests pass."
run_ms = 86_400_000
cluster = {{ nodes = 1, heartbeat_ms = 1_000, election_ms = 5_000 }}
expect = {{ acknowledged_min = 0 }}
recovery_phase_ms = 25_000

[[programs]]
name = "tests"
command = {command}
start_ms = 0
on_exit = "fail"
may_panic = true

# The lines of this program show how much simulated time has passed while a test is silent.
[[programs]]
name = "clock"
command = ["/bin/echo", "tick"]
on_exit = "restart"
restart_ms = 10_000
"""

# This maps the name of a test to "pass", "fail", "skip", "hang", "crash" or "not started".
Results = dict[str, str]


@dataclass
class Suite:
    name: str

    @property
    def is_go(self) -> bool:
        return self.name in GO_SUITES

    @property
    def package(self) -> str:
        return "go-tests" if self.is_go else "cpython-tests"

    @property
    def folder(self) -> Path:
        return OUT / "results" / self.name.replace("/", "-")

    def command(self, tests: list[str] | None) -> list[str]:
        """Returns the command that runs these tests, or that lists all tests if it is given `None`."""
        home = OUT / self.package
        if self.is_go:
            start = ["/usr/bin/env", f"--chdir={home}/src/{self.name}", f"PWD={home}/src/{self.name}", f"GOROOT={home}"]
            start += [f"{home}/{self.folder.name}.test", "-test.short", "-test.v", "-test.parallel=1"]
            return [*start, "-test.list=^Test" if tests is None else f"-test.run=^({'|'.join(tests)})$"]
        start = [f"{home}/usr/bin/python3.11", str(WORKER), self.name]
        if tests is None:
            return start
        (self.folder / "tests.txt").write_text("\n".join(tests))
        return [*start, str(self.folder / "tests.txt")]


class Progress:
    """Follows the output of one process that runs tests."""

    def __init__(self, tests: list[str]) -> None:
        self.left = set(tests)
        self.results: Results = {}
        self.running: str | None = None
        self.real_since = time.monotonic()

    def read(self, line: str) -> bool:
        """Returns whether a test has begun or ended with this line."""
        if not (mark := MARK.search(line)):
            return False
        step, verdict, name = mark.groups()
        if verdict and "/" in name:
            self.results[name] = verdict.lower()
        # An indented mark is the output of a child process, which a test quotes.
        if name not in self.left or line[0].isspace():
            return False
        self.running = name if step in ("RUN", "CONT") else None
        if verdict:
            self.results[name] = verdict.lower()
            self.left.remove(name)
        self.real_since = time.monotonic()
        return True


@contextlib.contextmanager
def started(command: list[str]) -> Iterator[int]:
    """Starts a command in a temporary folder, and yields the descriptor of its output. It is killed afterwards."""
    with tempfile.TemporaryDirectory() as folder:
        if os.geteuid() == 0:
            os.chown(folder, NOBODY, NOBODY)
        env = {"PATH": "/usr/bin:/bin:/usr/sbin:/sbin", "HOME": folder, "TMPDIR": folder, "TZ": "UTC"}
        env |= {"LANG": "C.UTF-8", "PYTHONDONTWRITEBYTECODE": "1", "PYTHONUNBUFFERED": "1"}
        with subprocess.Popen(
            command, cwd=folder, env=env, start_new_session=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        ) as process:
            assert process.stdout
            try:
                yield process.stdout.fileno()
            finally:
                os.killpg(process.pid, signal.SIGKILL)


def lines(output: int, progress: Progress, seconds_max: int) -> Iterator[str]:
    """Yields the lines of the output, and raises `TimeoutError` if a test takes too much real time."""
    rest = b""
    while True:
        seconds = progress.real_since + seconds_max - time.monotonic()
        if seconds <= 0 or not select.select([output], [], [], seconds)[0]:
            raise TimeoutError
        if not (data := os.read(output, 65536)):
            return
        *whole, rest = (rest + data).split(b"\n")
        yield from (line.decode(errors="replace") for line in whole)


def isolated(command: list[str]) -> list[str]:
    """Wraps a command, so that it has no privileges, no network but loopback, and no view of other processes."""
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    drop = ["setpriv", "--inh-caps=-all", "--ambient-caps=-all"]
    if os.geteuid() == 0:
        drop += [f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
    else:
        unshare += ["--map-current-user", "--keep-caps"]
    # The shell stays as process 1, for which signals have special rules.
    return [*unshare, "sh", "-c", 'ip link set lo up && "$@"; exit', "sh", *drop, "env", "--default-signal", *command]


def run_natively(suite: Suite, tests: list[str], progress: Progress, log: TextIO) -> None:
    with started(isolated(suite.command(tests))) as output:
        for line in lines(output, progress, TEST_SECONDS_MAX):
            print(line, file=log)
            progress.read(line)


def run_as_guest(suite: Suite, tests: list[str], progress: Progress, log: TextIO) -> None:
    scenario = suite.folder / "scenario.toml"
    scenario.write_text(SCENARIO.format(command=json.dumps(suite.command(tests))))
    now = since = 0.0
    with started([install.simulator(), "run", str(scenario), "--no-save", "--log", "programs=info"]) as output:
        progress.real_since = time.monotonic()
        for line in lines(output, progress, GUEST_REAL_SECONDS_MAX):
            if not (printed := install.PRINTED.match(line)):
                print(line, file=log)
                continue
            # A run begins again if it has found a loop that spins, and before the cause of a failure is reported.
            if float(printed["time"]) < now:
                progress.real_since = time.monotonic()
                continue
            now = float(printed["time"])
            if printed["machine"] == "tests":
                print(f"{now:11.6f}s {printed['line']}", file=log)
                if progress.read(printed["line"]):
                    since = now
                # Go prints the results of subtests after that of their test, so its closing line is awaited.
                if not progress.left and (not suite.is_go or printed["line"] in ("PASS", "FAIL")):
                    return
            if now - since > TEST_SECONDS_MAX:
                raise TimeoutError


def run_all(
    suite: Suite, tests: list[str], run: Callable[[Suite, list[str], Progress, TextIO], None], log_name: str
) -> Results:
    """Runs the tests. Whenever one of them hangs or ends its process, a new process takes the remaining ones."""
    results: Results = {}
    with (suite.folder / log_name).open("w", buffering=1) as log:
        while left := [test for test in tests if test not in results]:
            progress, ending = Progress(left), "crash"
            try:
                run(suite, left, progress, log)
            except TimeoutError:
                ending = "hang"
            results |= progress.results
            if progress.running:
                results[progress.running] = ending
                print(f"--- {ending.upper()}: {progress.running}", file=log)
            elif len(progress.left) == len(left):
                results |= dict.fromkeys(left, "not started")
    return results


def native_results(suite: Suite) -> Results:
    cache = suite.folder / "native.json"
    version = hashlib.sha256(install.stamp(suite.package).read_bytes() + WORKER.read_bytes()).hexdigest()
    saved: dict[str, Results] = json.loads(cache.read_text()) if cache.exists() else {}
    if version not in saved:
        with started(isolated(suite.command(None))) as output:
            listed = list(lines(output, Progress([]), TEST_SECONDS_MAX))
        tests = [line for line in listed if re.fullmatch(r"[\w.]+", line)]
        saved = {version: run_all(suite, tests, run_natively, "native.log")}
        if not passing(saved[version]):
            sys.exit("\n".join([*listed[-10:], f"no test passes natively; see {suite.folder}/native.log"]))
        cache.write_text(json.dumps(saved, indent=0))
    return saved[version]


def passing(results: Results) -> list[str]:
    """Returns the tests that pass. Subtests are not counted, because a few tables would outweigh all other tests."""
    return [test for test, result in results.items() if result == "pass" and "/" not in test]


def shortfall(tests: list[str], native: Results, guest: Results) -> Results:
    """Returns those of the tests that do not pass as guests, or that skip a subtest only as guests."""
    skipping = {test.split("/")[0] for test in guest if guest[test] == "skip" and native.get(test) == "pass"}
    results = {test: guest.get(test, "not started") for test in tests}
    results |= {test: "skip" for test in skipping if results.get(test) == "pass"}
    return {test: result for test, result in results.items() if result != "pass"}


def row(name: str, native: int, guest: int) -> str:
    return f"| {name} | {native} | {guest} | {1000 * guest // max(native, 1) / 10} % |"


def by_reason(rest: dict[str, Results]) -> list[str]:
    reasons = tomllib.loads((HERE / "suites/reasons.toml").read_text()) | {"The reason is not known.": ["*"]}
    left = [(suite, test) for suite, tests in rest.items() for test in tests]
    text = []
    for reason, patterns in reasons.items():
        found = [test for test in left if any(fnmatch.fnmatchcase(" ".join(test), pattern) for pattern in patterns)]
        left = [test for test in left if test not in found]
        if found:
            text += ["", *textwrap.wrap(f"**{reason}** Tests: {len(found)}.", 120), ""]
        for suite in rest:
            if names := [f"`{test.removeprefix(f'test.{suite}.')}`" for owner, test in found if owner == suite]:
                item = f"- {suite}: {', '.join(names)}"
                text += textwrap.wrap(item, 120, subsequent_indent="  ", break_long_words=False)
    return text


def write_report(table: list[str], rest: dict[str, Results]) -> None:
    report = ROOT / "reports/guests.md"
    before, _, old = report.read_text().partition(HEADING)
    _, next_heading, after = old.partition("\n## ")
    introduction = (
        "`cargo xtask guest-suites` writes this section. It runs each test natively, without root and with only a "
        "loopback network. Those that pass then run as guests, where a skip does not count as a pass. A test counts "
        "once, however many subtests it has."
    )
    section = [before.rstrip(), "", HEADING, "", *textwrap.wrap(introduction, 120), "", *table, *by_reason(rest), ""]
    report.write_text("\n".join(section) + next_heading + after)


def compare(suites: list[Suite], only: str, use_saved: bool) -> bool:
    table = ["| Suite | Pass natively | Also pass as guests | Share |", "|---|---:|---:|---:|"]
    print("\n".join(table))
    counts, rest = {}, {}
    for suite in suites:
        native, saved = native_results(suite), suite.folder / "guest.json"
        tests = [test for test in passing(native) if re.search(only, test)]
        if use_saved and not saved.exists():
            sys.exit(f"{suite.name} has not run as a guest yet")
        log_name = "only.log" if only else "guest.log"
        guest = json.loads(saved.read_text()) if use_saved else run_all(suite, tests, run_as_guest, log_name)
        counts[suite.name], rest[suite.name] = len(tests), shortfall(tests, native, guest)
        if not only:
            saved.write_text(json.dumps(guest, indent=0))
            (suite.folder / "rest.txt").write_text("".join(f"{how} {test}\n" for test, how in rest[suite.name].items()))
        table.append(row(suite.name, len(tests), len(tests) - len(rest[suite.name])))
        print(table[-1], flush=True)
    if not any(counts.values()):
        sys.exit(f"no test that passes natively matches {only}")
    is_enough = True
    for language, names in [("CPython", PYTHON_SUITES), ("Go", GO_SUITES)]:
        if total := sum(counts.get(name, 0) for name in names):
            passed = total - sum(len(rest.get(name, {})) for name in names)
            is_enough &= 100 * passed >= PERCENT_MIN * total
            table.append(row(f"**{language}**", total, passed))
            print(table[-1])
    if not only and len(counts) == len(PYTHON_SUITES + GO_SUITES):
        write_report(table, rest)
    return is_enough


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask guest-suites")
    parser.add_argument("suites", nargs="*")
    parser.add_argument("--native", action="store_true")
    parser.add_argument("--only", default="")
    parser.add_argument("--saved", action="store_true")
    options = parser.parse_args()
    known = PYTHON_SUITES + GO_SUITES
    suites = [Suite(name) for name in options.suites or known]
    for suite in suites:
        if suite.name not in known:
            parser.error(f"there is no suite {suite.name}; choose from {', '.join(known)}")
        install.ensure(suite.package)
        suite.folder.mkdir(parents=True, exist_ok=True)
        if options.native:
            print(f"{suite.name}: {len(passing(native_results(suite)))} tests pass natively", flush=True)
    if not options.native and not compare(suites, options.only, options.saved):
        sys.exit(f"fewer than {PERCENT_MIN} % pass as guests; see rest.txt and the logs in {OUT}/results")


if __name__ == "__main__":
    main()
