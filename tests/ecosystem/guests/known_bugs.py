#!/usr/bin/env python3
"""Lets the simulator search for known bugs of other programs: cargo xtask known-bugs [NAME...]

A name is that of a bug in known/bugs.toml. Without names, all bugs are searched for. Each scenario is swept from seed 1
to the seed of its bug, and the table says how much CPU time that took, including the runs without faults.

  --fixed   sweeps the fixed versions instead, with every single fault and some mixtures, and demands that they hold
  --quick   runs only the seed that is known to find each bug

DETCD_SIM_BIN names the simulator; without it, cargo builds one.
"""

import argparse
import json
import os
import re
import resource
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
import install
from install import HERE, OUT

KNOWN = HERE / "known"
BUGS: dict[str, dict[str, Any]] = tomllib.loads((KNOWN / "bugs.toml").read_text())
MIXTURES = 5
# This controller has no known bug, so it is swept together with the fixed versions.
STATEFULSET = {"scenario": "statefulset.toml", "package": "kubernetes", "fixed": "kubernetes"}


def cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def simulate(surveys: str, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Calls the simulator. As in a sweep, all calls with the same folder share their runs without faults."""
    env = os.environ | {"DETCD_SURVEYS": surveys}
    return subprocess.run([install.simulator(), *arguments], env=env, capture_output=True, text=True, check=False)


def prepare(bug: dict[str, Any], package: str) -> Path:
    """Installs what the bug's scenario needs, and returns a copy of the scenario that uses this package."""
    text = (KNOWN / bug["scenario"]).read_text()
    for named in [bug["package"], bug.get("fixed")]:
        text = text.replace(f"guests/{named}/", f"guests/{package}/")
    for needed in re.findall(r"target/ecosystem-guests/([\w-]+)", text):
        install.ensure(needed)
    scenario = OUT / "known" / f"{package}-{bug['scenario']}"
    scenario.parent.mkdir(exist_ok=True)
    scenario.write_text(f"folder = {json.dumps(str(KNOWN))}\n{text}")
    return scenario


def sweep(surveys: str, scenario: Path, first: int, last: int) -> list[dict[str, Any]]:
    """Runs these seeds, and returns their summaries."""
    with tempfile.TemporaryDirectory() as results:
        done = simulate(surveys, "sweep", scenario, f"--seeds={first}..{last}", "--json", f"--results={results}")
    summaries = [json.loads(line) for line in done.stdout.splitlines()]
    if not summaries:
        sys.exit(f"the sweep of {scenario} has ended without a report:\n{done.stderr}")
    if "search" not in summaries[0] and "[search]" in scenario.read_text():
        sys.exit(f"{scenario} cannot be searched: {summaries[0]['why']}")
    return summaries


def shows(summary: dict[str, Any], bug: dict[str, Any]) -> bool:
    return summary["result"] == "violated" and bug["failure"] in summary["why"][0]


def has_no_effect(summary: dict[str, Any]) -> bool:
    """Whether the run has tried a listed fault that changed nothing. A sweep does not fail because of such a run."""
    return "search" in summary and summary["result"] == "undecided" and "no fault took effect" in summary["why"][0]


def find(names: list[str], is_quick: bool, surveys: str) -> bool:
    """Searches for bugs that share a scenario and a package. Returns whether all were found."""
    scenario = prepare(BUGS[names[0]], BUGS[names[0]]["package"])
    begin = cpu_seconds()
    summaries: list[dict[str, Any]] = []
    are_found = True
    for name in sorted(names, key=lambda name: BUGS[name]["seed"]):
        last = BUGS[name]["seed"]
        summaries += sweep(surveys, scenario, last if is_quick else len(summaries) + 1, last)
        seeds = [summary["seed"] for summary in summaries if shows(summary, BUGS[name])]
        seed = min(seeds, default="NOT FOUND")
        print(f"| {name} | {BUGS[name]['scenario']} | {seed} | {cpu_seconds() - begin:.0f} s |", flush=True)
        are_found &= bool(seeds)
    return are_found


def holds_when_fixed(bug: dict[str, Any], surveys: str) -> bool:
    scenario = prepare(bug, bug["fixed"])
    begin = cpu_seconds()
    listed = simulate(surveys, "run", scenario, "--dry-run").stdout
    faults = len(re.findall(r"^ *\d+  ", listed, re.MULTILINE)) if "[search]" in scenario.read_text() else 0
    summaries = sweep(surveys, scenario, 1, faults + MIXTURES)
    # The version with this fix may still have other known bugs.
    others = [other for other in BUGS.values() if other["package"] == bug["fixed"]]
    failures = [summary for summary in summaries if summary["result"] != "holds" and not has_no_effect(summary)]
    unknown = [summary for summary in failures if not any(shows(summary, other) for other in others)]
    spent = cpu_seconds() - begin
    print(f"{scenario}: {len(failures)} of {len(summaries)} runs fail, in {spent:.0f} CPU seconds", flush=True)
    for summary in unknown:
        print(f"FAILED seed {summary['seed']} shows no known bug: {summary['why'][0]}", flush=True)
    return not unknown and len(summaries) == faults + MIXTURES


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask known-bugs")
    parser.add_argument("names", nargs="*")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--fixed", action="store_true")
    mode.add_argument("--quick", action="store_true")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in BUGS]:
        parser.error(f"there is no bug {unknown[0]}; choose from {', '.join(BUGS)}")
    by_scenario: dict[tuple[str, str], list[str]] = {}
    for name in options.names or BUGS:
        by_scenario.setdefault((BUGS[name]["scenario"], BUGS[name]["package"]), []).append(name)
    install.simulator()
    with tempfile.TemporaryDirectory() as surveys:
        if options.fixed:
            bugs = {BUGS[name]["scenario"]: BUGS[name] for name in options.names or BUGS if "fixed" in BUGS[name]}
            results = [holds_when_fixed(bug, surveys) for bug in bugs.values()]
            if not options.names:
                results.append(holds_when_fixed(STATEFULSET, surveys))
        else:
            print("| Bug | Scenario | Seed | CPU time |\n|---|---|---:|---:|", flush=True)
            results = [find(names, options.quick, surveys) for names in by_scenario.values()]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
