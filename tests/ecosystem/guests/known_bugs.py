#!/usr/bin/env python3
"""Lets the simulator search for known bugs of other programs: cargo xtask known-bugs [NAME...]

A name is that of a bug in known/bugs.toml. Without names, all bugs are searched for. Each scenario is swept from seed 1
until it has shown its bugs, and the table says how much CPU time that took, including the runs without faults.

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
CPU_SECONDS_MAX = 30 * 60
MIXTURES = 5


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


def find(names: list[str], is_quick: bool, surveys: str) -> bool:
    """Searches for bugs that share a scenario and a package. Returns whether all were found."""
    scenario = prepare(BUGS[names[0]], BUGS[names[0]]["package"])
    missing = list(names)
    begin = cpu_seconds()
    for seed in sorted({BUGS[name]["seed"] for name in names}) if is_quick else range(1, 1_000_000):
        done = simulate(surveys, "run", scenario, f"--seed={seed}", "--json", f"--runs={OUT / 'known/runs'}")
        if not done.stdout:
            sys.exit(f"{scenario} with seed {seed} has ended without a report:\n{done.stderr}")
        summary = json.loads(done.stdout)
        if "search" not in summary and "[search]" in scenario.read_text():
            sys.exit(f"{scenario} cannot be searched: {summary['why']}")
        spent = cpu_seconds() - begin
        why = summary["why"][0] if summary["result"] == "violated" else ""
        for name in [name for name in missing if BUGS[name]["failure"] in why]:
            print(f"| {name} | {BUGS[name]['scenario']} | {seed} | {spent:.0f} s |", flush=True)
            missing.remove(name)
        if not missing or spent > CPU_SECONDS_MAX:
            break
    for name in missing:
        print(f"| {name} | {BUGS[name]['scenario']} | NOT FOUND | {cpu_seconds() - begin:.0f} s |", flush=True)
    return not missing


def holds_when_fixed(bug: dict[str, Any], surveys: str) -> bool:
    scenario = prepare(bug, bug["fixed"])
    begin = cpu_seconds()
    listed = simulate(surveys, "run", scenario, "--dry-run").stdout
    faults = len(re.findall(r"^ *\d+  ", listed, re.MULTILINE)) if "[search]" in scenario.read_text() else 0
    results = scenario.with_suffix("")
    done = simulate(surveys, "sweep", scenario, f"--seeds=1..{faults + MIXTURES}", "--jobs=2", f"--results={results}")
    print(f"{bug['scenario']} with {bug['fixed']}, {cpu_seconds() - begin:.0f} CPU seconds:\n{done.stdout}", flush=True)
    # The version with this fix may still have other known bugs.
    others = [other["failure"] for other in BUGS.values() if other["package"] == bug["fixed"]]
    troubles = re.findall(r"^(?:VIOLATED|UNDECIDED) .*", done.stdout, re.MULTILINE)
    are_known = all(any(failure in trouble for failure in others) for trouble in troubles)
    return done.returncode == 0 or (done.returncode == 1 and are_known)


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
        else:
            print("| Bug | Scenario | Seed | CPU time |\n|---|---|---:|---:|", flush=True)
            results = [find(names, options.quick, surveys) for names in by_scenario.values()]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
