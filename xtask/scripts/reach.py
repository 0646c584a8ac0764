"""Reads the output of `llvm-cov export`, and writes what was not reached to the directory in the argument. See cargo xtask reach."""

import json
import os
import re
import sys
from collections import Counter
from pathlib import Path
from typing import NamedTuple

CODE_REGION = 0
COUNTED = re.compile(r"node/(core/|proto/)?src/")


class Region(NamedTuple):
    file: str
    line: int
    column: int
    last_line: int
    last_column: int


def read() -> tuple[Counter[Region], set[Region]]:
    """How often each region ran, in all instances of its function, and the regions with which functions begin."""
    runs: Counter[Region] = Counter()
    entries: set[Region] = set()
    for function in json.load(sys.stdin)["data"][0]["functions"]:
        files = [os.path.relpath(file) for file in function["filenames"]]
        for number, (*span, count, file, _, kind) in enumerate(function["regions"]):
            if kind == CODE_REGION and COUNTED.match(files[file]):
                region = Region(files[file], *span)
                runs[region] += count
                if number == 0:
                    entries.add(region)
    return runs, entries


def quote(regions: list[Region]) -> list[str]:
    """Each line in which one of the regions begins, as `file:line: text`."""
    texts = {file: Path(file).read_text(encoding="utf-8").split("\n") for file in {region.file for region in regions}}
    places = sorted({(region.file, region.line) for region in regions})
    return [f"{file}:{line}: {texts[file][line - 1].strip()}\n" for file, line in places]


def main(out: Path) -> None:
    runs, entries = read()
    missed = [region for region, count in runs.items() if count == 0]
    sizes = Counter(region.file for region in runs)
    worst = Counter(region.file for region in missed).most_common()
    files = [f"{count:5} of {sizes[file]:5}  {file}\n" for file, count in worst]
    functions = [line for line in quote([region for region in missed if region in entries]) if re.search(r"\bfn ", line)]
    for name, lines in [("files", files), ("functions", functions), ("lines", quote(missed))]:
        (out / f"{name}.txt").write_text("".join(lines), encoding="utf-8")
    print("\nThe files with the most regions that no run has reached:\n" + "".join(files[:10]))
    print(f"reached    {100 - 100 * len(missed) / len(runs):.1f} % of {len(runs)} regions")
    print(f"missed     {len(functions)} functions: see functions.txt and lines.txt in {os.path.relpath(out)}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
