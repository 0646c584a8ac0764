"""Reads cargo-gamma's reports in the directory of the argument, and writes table.md and missed.txt there. See tests/plant."""

import json
import sys
import tomllib
from collections import Counter
from pathlib import Path
from typing import NamedTuple

EXPLAINED = Path(__file__).with_name("plant.toml")
# A run that does not end in four times the usual time is found, because a sweep would report a hang or a missed bound.
FOUND = {"Killed", "Timeout"}
MISSED = {"Survived", "NoCoverage"}


class Bug(NamedTuple):
    file: str
    line: int
    change: str
    is_found: bool


def read(report: Path) -> dict[str, Bug]:
    """The bugs that could be compiled and were judged, by their ids. These stay the same while the code around them does."""
    if not report.exists():
        return {}
    bugs = {}
    for file, content in json.loads(report.read_bytes())["files"].items():
        for bug in content["mutants"]:
            if bug["status"] in FOUND | MISSED:
                is_found = bug["status"] in FOUND or "timed out" in bug.get("statusReason", "")
                bugs[bug["id"]] = Bug(file, bug["location"]["start"]["line"], bug["description"], is_found)
    return bugs


def read_explained() -> dict[str, str]:
    reasons: dict[str, str] = tomllib.loads(EXPLAINED.read_text(encoding="utf-8"))["without_effect"]
    return reasons


def print_missed(out: Path) -> int:
    """Prints the options with which cargo-gamma plants only what the simulator has missed."""
    print(*(f"--mutant={id_}" for id_, bug in read(out / "simulator.json").items() if not bug.is_found))
    return 0


def row(name: str, counts: Counter[str]) -> str:
    bugs = counts["planted"] - counts["without effect"]
    shares = [f"{counts[judge]} ({100 * counts[judge] / bugs:.0f} %)" if bugs else "" for judge in ["simulator", "together"]]
    return f"| {name} | {counts['planted']} | {counts['without effect']} | {' | '.join(shares)} |\n"


def main(out: Path) -> int:
    simulator = read(out / "simulator.json")
    tests = read(out / "tests.json")
    without_effect = read_explained()
    by_file: dict[str, Counter[str]] = {}
    missed = []
    is_explanation_wrong = False
    for id_, bug in sorted(simulator.items(), key=lambda item: item[1]):
        is_found = bug.is_found or id_ in tests and tests[id_].is_found
        counts = by_file.setdefault(bug.file, Counter())
        counts["planted"] += 1
        if id_ in without_effect and not is_found:
            counts["without effect"] += 1
            continue
        counts.update(simulator=int(bug.is_found), together=int(is_found))
        if id_ in without_effect:
            print(f"{id_} is found, so it has an effect; remove it from tests/plant.toml", file=sys.stderr)
            is_explanation_wrong = True
        elif not bug.is_found:
            judge = "only the tests find it" if is_found else "MISSED"
            missed.append(f"{id_} {bug.file}:{bug.line}: {bug.change}: {judge}\n")
    head = "| file | planted | without effect | found by the simulator | with the node's tests |\n|---|---:|---:|---:|---:|\n"
    total = sum(by_file.values(), Counter[str]())
    rows = [row(f"`{file.removeprefix('node/')}`", counts) for file, counts in by_file.items()]
    (out / "table.md").write_text(head + "".join(rows) + row("**all**", total), encoding="utf-8")
    (out / "missed.txt").write_text("".join(missed), encoding="utf-8")
    print(head + row("all", total) + "\n" + "".join(line for line in missed if line.endswith("MISSED\n")), end="")
    return int(is_explanation_wrong or total["together"] < total["planted"] - total["without effect"])


if __name__ == "__main__":
    sys.exit((print_missed if sys.argv[2:] == ["--missed"] else main)(Path(sys.argv[1])))
