"""Reads the exports of llvm-cov in the directory in the argument, and writes there what was seldom reached. See cargo xtask reach."""

import json
import os
import re
import sys
from collections import Counter
from functools import cache
from pathlib import Path
from typing import NamedTuple

CODE_REGION = 0
# A side of a condition is rare if the swarm takes it fewer times than this.
RARE_BELOW = 10
COUNTED = re.compile(r"node/((core/)?src/(?!replica/test_driver/)|proto/src/wire\.rs)")


class Region(NamedTuple):
    file: str
    line: int
    column: int
    last_line: int
    last_column: int


class Side(NamedTuple):
    condition: Region
    value: bool


class Counts(NamedTuple):
    """How often each region ran and each side of a condition was taken, in all instances of its function."""

    regions: Counter[Region]
    sides: Counter[Side]
    entries: set[Region]  # the regions with which functions begin


def read(export: Path) -> Counts:
    counts = Counts(Counter(), Counter(), set())
    for function in json.loads(export.read_bytes())["data"][0]["functions"]:
        files = [os.path.relpath(file) for file in function["filenames"]]
        for number, (*span, count, file, _, kind) in enumerate(function["regions"]):
            if kind == CODE_REGION and COUNTED.match(files[file]):
                region = Region(files[file], *span)
                counts.regions[region] += count
                if number == 0:
                    counts.entries.add(region)
        for *span, if_true, if_false, file, _, _ in function["branches"]:
            if COUNTED.match(files[file]):
                condition = Region(files[file], *span)
                counts.sides[Side(condition, True)] += if_true
                counts.sides[Side(condition, False)] += if_false
    return counts


@cache
def lines_of(file: str) -> list[str]:
    return Path(file).read_text(encoding="utf-8").split("\n")


def text_of(region: Region) -> str:
    """The text of the region, as far as it is in its first line."""
    end = region.last_column - 1 if region.last_line == region.line else None
    return lines_of(region.file)[region.line - 1][region.column - 1 : end]


def quote(regions: list[Region]) -> list[str]:
    """Each line in which one of the regions begins, as `file:line: text`."""
    places = sorted({(region.file, region.line) for region in regions})
    return [f"{file}:{line}: {lines_of(file)[line - 1].strip()}\n" for file, line in places]


def report_conditions(out: Path, swarm: Counter[Side], scenarios: Counter[Side]) -> None:
    rare = sorted(side for side, count in swarm.items() if count < RARE_BELOW)
    lines = ["swarm others side  condition\n"]
    for side in rare:
        place = f"{side.condition.file}:{side.condition.line}"
        lines.append(f"{swarm[side]:5} {scenarios[side]:6} {str(side.value).lower():5} {place}: {text_of(side.condition)}\n")
    (out / "conditions.txt").write_text("".join(lines), encoding="utf-8")
    never = sum(swarm[side] + scenarios[side] == 0 for side in rare)
    print(f"conditions {len(swarm)} sides, of which the swarm took {len(rare)} fewer than {RARE_BELOW} times, and no run took {never}")


def main(out: Path) -> None:
    swarm = read(out / "swarm.json")
    scenarios = read(out / "scenarios.json")
    runs = {region: count + scenarios.regions[region] for region, count in swarm.regions.items()}
    missed = [region for region, count in runs.items() if count == 0]
    sizes = Counter(region.file for region in runs)
    worst = Counter(region.file for region in missed).most_common()
    files = [f"{count:5} of {sizes[file]:5}  {file}\n" for file, count in worst]
    functions = [line for line in quote([region for region in missed if region in swarm.entries]) if re.search(r"\bfn ", line)]
    for name, lines in [("files", files), ("functions", functions), ("lines", quote(missed))]:
        (out / f"{name}.txt").write_text("".join(lines), encoding="utf-8")
    print("\nThe files with the most regions that no run has reached:\n" + "".join(files[:10]))
    print(f"reached    {100 - 100 * len(missed) / len(runs):.1f} % of {len(runs)} regions")
    print(f"missed     {len(functions)} functions")
    report_conditions(out, swarm.sides, scenarios.sides)
    print(f"see functions.txt, lines.txt and conditions.txt in {os.path.relpath(out)}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
