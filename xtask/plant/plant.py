"""Judges the bugs that cargo-gamma has built, and writes table.md and missed.txt into the directory of the argument. See cargo xtask plant."""

import json
import os
import re
import resource
import signal
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

import guarantees

EXPLAINED = Path(__file__).with_name("plant.toml")
# A step that needs more processor time than this is a hang, and the bug is found. Time on the clock would depend on the machine's load.
SLOWDOWN_MAX, SECONDS_MORE = 4, 10
MEMORY_BYTES_MAX = 8 << 30


class Bug(NamedTuple):
    id: str  # it stays the same while the code around the bug does
    ordinal: int
    file: str
    line: int
    change: str


class Step(NamedTuple):
    name: str
    program: str  # the name of a test target
    runs: str = ""  # of the simulator
    paths: tuple[str, ...] = ("node/",)  # it judges the bugs whose file has one of these in its path


def simulate(name: str, scenarios: str, *paths: str) -> Step:
    return Step(name, "judge", " ".join(f"{scenario}#1" for scenario in scenarios.split()), paths or ("node/",))


def swarm(first: int, last: int) -> Step:
    return Step(f"swarm {first}..{last}", "judge", " ".join(f"mixed/swarm#{seed}" for seed in range(first, last + 1)))


STORMS = " ".join(f"fast/storm-of-{name}#{seed}" for seed in range(1, 11) for name in ("elections", "snapshots", "changes"))

# What finds most bugs for its time comes first. The seeds never change, so that two measurements can be compared. All scenarios would take
# ten times as long, so a bug gets those that are about its part of the node.
STEPS = [
    swarm(1, 6),
    simulate("drills", "drill/recovery drill/takeover drill/rehearsal api/odd-requests"),
    simulate(
        "storage scenarios",
        "snapshot/install-then-crash-each-step snapshot/corrupted-snapshot-body snapshot/torn-snapshot-record disk/enospc-everywhere "
        "disk/one-error-anywhere crash/torn-tail",
        "/storage/",
        "/format/",
    ),
    simulate(
        "consensus scenarios",
        "membership/concurrent-membership-calls membership/remove-leader membership/leader-transfer-to-lagging disk/slow-fsync-leader "
        "snapshot/lost-snapshot-ack network/one-way-leader",
        "/consensus/",
        "/replica/",
    ),
    simulate("lease scenarios", "lease/leaders-lose-power lease/partitions-and-pauses", "lease"),
    simulate(
        "store scenarios",
        "api/quota api/downgrade api/what-operators-are-told compaction/members-lag-behind",
        "/state_machine/",
        "/mvcc/",
        "/watch/",
    ),
    simulate("scenarios with users", "auth/rights-change-under-faults auth/jwt", "auth"),
    simulate("repair scenarios", "repair/under-faults repair/damaged-snapshot", "/storage/repair", "/storage/snapshots"),
    simulate("scenarios with long work", "mixed/long-commands mixed/previews", "/long_work/"),
    simulate("load scenarios", "mixed/overload mixed/large-store"),
    swarm(7, 24),
    Step("fast swarm", "judge", " ".join(f"fast/swarm#{seed}" for seed in range(1, 41)), ("node/core/",)),
    Step("storms", "judge", STORMS, ("node/core/",)),
    Step("scripts", "scripts", paths=("node/core/",)),
    Step("files of etcd", "etcd", paths=("node/core/",)),
    Step("tests of the core", "detcd_core", paths=("node/core/",)),
    Step("tests of the node", "detcd_node"),
]
# Seeds of each scenario that attacks a guarantee.
ATTACK_SEEDS = 2
SWARM_SEEDS = 24
SIMULATOR = {step.name for step in STEPS if step.runs}


def attacks(guarantee: guarantees.Guarantee) -> list[Step]:
    """The swarm comes last, so that a scenario with a claim of its own is named if one fails."""
    names = [name for name in guarantee.scenarios if name != "mixed/swarm"]
    steps = [Step(name, "judge", " ".join(f"{name}#{seed}" for seed in range(1, ATTACK_SEEDS + 1))) for name in names]
    return steps + ([swarm(1, SWARM_SEEDS)] if len(names) < len(guarantee.scenarios) else [])


class Build:
    def __init__(self, out: Path) -> None:
        self.out = out
        self.bugs: list[Bug] = []
        self.seconds_max: dict[Step, int] = {}
        chosen = out / "guarantee"
        self.guarantee = guarantees.read(chosen.read_text(encoding="utf-8").strip()) if chosen.exists() else None
        self.steps = attacks(self.guarantee) if self.guarantee else STEPS
        if not (out / "build.json").exists():
            return  # no bug was selected
        build = json.loads((out / "build.json").read_bytes())
        self.programs = {program["target"]: program for program in build["session"]["binaries"]}
        ordinals = {bug["id"]: bug["ordinal"] for bug in build["plan"]["mutants"]}
        for file, content in json.loads((out / "gamma-report.json").read_bytes())["files"].items():
            for bug in content["mutants"]:
                if bug["status"] in {"Survived", "NoCoverage"}:  # the others do not compile
                    self.bugs.append(Bug(bug["id"], ordinals[bug["id"]], file, bug["location"]["start"]["line"], bug["description"]))
        # Ids are hashes, so the bugs before an interruption are a fair sample.
        self.bugs.sort()

    def run(self, step: Step, ordinal: int, seconds_max: int) -> tuple[bool, float, str]:
        """Whether the step passes with this bug, its processor time, and its output. Bug 0 is none."""
        program = self.programs[step.program]
        command = [program["path"], "--test-threads=1", *(["--ignored"] if step.runs else [])]
        variables = {"GAMMA_ACTIVE": str(ordinal), "DETCD_RUNS": step.runs, "CARGO_MANIFEST_DIR": program["manifest_dir"]}
        # A failure is neither shrunk, nor kept for the next bug.
        variables |= {"PROPTEST_MAX_SHRINK_TIME": "1", "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1", "PROPTEST_RNG_SEED": "1"}
        variables |= {"RUST_MIN_STACK": str(16 << 20)}
        with tempfile.TemporaryFile() as output:
            process = subprocess.Popen(command, cwd=program["manifest_dir"], env=os.environ | variables, stdout=output, stderr=output)
            for limit, most in [(resource.RLIMIT_CPU, seconds_max), (resource.RLIMIT_AS, MEMORY_BYTES_MAX), (resource.RLIMIT_CORE, 0)]:
                resource.prlimit(process.pid, limit, (most, most))
            _, process.returncode, usage = os.wait4(process.pid, 0)
            if process.returncode in (signal.SIGINT, signal.SIGTERM):
                sys.exit("cargo xtask plant: interrupted; go on with --go-on")
            output.seek(0)
            return process.returncode == 0, usage.ru_utime + usage.ru_stime, output.read().decode(errors="replace")

    def measure(self, step: Step) -> None:
        passes, seconds, output = self.run(step, 0, 3_600)
        if not passes:
            sys.exit(f"{output}\nxtask/plant/run: the step '{step.name}' fails without a planted bug")
        print(f"{seconds:5.1f} s without a bug: {step.name}", flush=True)
        self.seconds_max[step] = int(SLOWDOWN_MAX * seconds) + SECONDS_MORE

    def judge(self, bug: Bug) -> None:
        """The first line of the verdict is the step that has found the bug, or empty. The step's output follows."""
        verdict = "\n"
        for step in self.steps_of(bug):
            passes, _, output = self.run(step, bug.ordinal, self.seconds_max[step])
            if "simulated time stood still" in output:  # a busy machine may look like a hang
                passes, _, output = self.run(step, bug.ordinal, self.seconds_max[step])
            if not passes:
                verdict = f"{step.name}\n{output}"
                break
        self.verdict(bug).write_text(verdict, encoding="utf-8")
        print(f"{describe(bug)}: {self.finder(bug) or 'MISSED'}", flush=True)

    def verdict(self, bug: Bug) -> Path:
        return self.out / "verdicts" / bug.id

    def finder(self, bug: Bug) -> str:
        return self.verdict(bug).read_text(encoding="utf-8").partition("\n")[0]

    def steps_of(self, bug: Bug) -> list[Step]:
        return [step for step in self.steps if any(path in bug.file for path in step.paths)]


def describe(bug: Bug) -> str:
    return f"{bug.id} {bug.file}:{bug.line}: {bug.change}"


def row(name: str, counts: Counter[str]) -> str:
    bugs = counts["planted"] - counts["without effect"]
    shares = [f"{counts[judge]} ({100 * counts[judge] / bugs:.0f} %)" if bugs else "" for judge in ["simulator", "together"]]
    return f"| {name} | {counts['planted']} | {counts['without effect']} | {' | '.join(shares)} |\n"


def part_of(file: str) -> str:
    """`node/core/src/watch/history.rs` to `watch`."""
    return file.partition("/src/")[2].partition("/")[0].removesuffix(".rs")


def failure(build: Build, bug: Bug) -> str:
    """The run that has failed and its first checker, or else the step, which has then crashed or taken too long."""
    found = re.search(r'(\S+, seed \d+): \[\s*"(\w+):', build.verdict(bug).read_text(encoding="utf-8"))
    return f"{found[1]}: {found[2]}" if found else build.finder(bug) or "**none**"


def report_guards(build: Build, title: str) -> int:
    bugs = sorted(build.bugs, key=lambda bug: (bug.file, bug.line))
    needed = sum(bool(build.finder(bug)) for bug in bugs)
    changes = [bug.change.replace("|", "\\|") for bug in bugs]
    rows = [f"| {bug.file}:{bug.line} | {change} | {failure(build, bug)} |\n" for bug, change in zip(bugs, changes, strict=True)]
    table = f"{title}: a scenario fails without {needed} of {len(bugs)} guards.\n\n| guard | change | run that fails |\n|---|---|---|\n"
    (build.out / "table.md").write_text(table + "".join(rows), encoding="utf-8")
    print(table + "".join(rows), end="")
    return int(needed == 0)


def report(build: Build) -> int:
    if build.guarantee:
        return report_guards(build, build.guarantee.title)
    without_effect = tomllib.loads(EXPLAINED.read_text(encoding="utf-8"))["without_effect"]
    by_part: dict[str, Counter[str]] = {}
    missed = []
    is_explanation_wrong = False
    for bug in sorted(build.bugs, key=lambda bug: (bug.file, bug.line)):
        finder = build.finder(bug)
        counts = by_part.setdefault(part_of(bug.file), Counter())
        counts["planted"] += 1
        if bug.id in without_effect and not finder:
            counts["without effect"] += 1
            continue
        counts.update(simulator=int(finder in SIMULATOR), together=int(bool(finder)))
        if bug.id in without_effect:
            print(f"{bug.id} is found, so it has an effect; remove it from xtask/plant/plant.toml", file=sys.stderr)
            is_explanation_wrong = True
        elif finder not in SIMULATOR:
            missed.append(f"{describe(bug)}: {'only the tests find it' if finder else 'MISSED'}\n")
    head = "| part | planted | without effect | found by the simulator | with the node's tests |\n|---|---:|---:|---:|---:|\n"
    total = sum(by_part.values(), Counter[str]())
    rows = [row(f"`{part}`", counts) for part, counts in by_part.items()]
    (build.out / "table.md").write_text(head + "".join(rows) + row("**all**", total), encoding="utf-8")
    (build.out / "missed.txt").write_text("".join(missed), encoding="utf-8")
    print(head + row("all", total) + "\n" + "".join(line for line in missed if line.endswith("MISSED\n")), end="")
    return int(is_explanation_wrong or total["together"] < total["planted"] - total["without effect"])


def main(out: Path, option: str) -> int:
    build = Build(out)
    if option == "--so-far":
        # A missed bug takes longer, so those after a gap would be too often found ones.
        build.bugs = list(takewhile(lambda bug: build.verdict(bug).exists(), build.bugs))
        return report(build)
    (out / "verdicts").mkdir(parents=True, exist_ok=True)
    left = [bug for bug in build.bugs if not build.verdict(bug).exists()]
    pool = ThreadPoolExecutor(len(os.sched_getaffinity(0)))
    try:
        list(pool.map(build.measure, [step for step in build.steps if any(step in build.steps_of(bug) for bug in left)]))
        list(pool.map(build.judge, left))
    finally:
        pool.shutdown(cancel_futures=True)
    return report(build)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2]))
