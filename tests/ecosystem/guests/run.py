#!/usr/bin/env python3
"""Installs released programs, and runs them in the simulator under faults: cargo xtask guests [NAME...]

A name is that of a scenario in tests/ecosystem/guests, such as patroni, or the path of any scenario. The name `sample`
stands for a few that are cheap enough for CI. Without names, all scenarios run. Each must hold with seed 1, and a
client that works in rounds must finish one before the first fault and one after the last.

  --repeat N   runs seed 1 N times beside a busy process and demands one hash, and another hash from seed 2
  --install    only installs what the scenarios need
  --list       prints the names

The repeated runs alternate TMPDIR between target/ and /dev/shm. Under root they also alternate between root and the
user nobody, who must be able to read the repository and the simulator. Four runs cover all combinations.

The programs and the log of each scenario's last run are in target/ecosystem-guests. DETCD_SIM_BIN names the simulator;
without it, cargo builds one.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
import install
from install import HERE, NOBODY, OUT

FILES = [*HERE.glob("*.toml"), *HERE.glob("libraries/*.toml"), *HERE.glob("servers/*.toml")]
SCENARIOS = {file.stem: file for file in sorted(FILES) if file.name != "packages.toml"}
SAMPLE = ["shell", "musl", "sqlite", "valkey", "nginx", "postgresql"]
TEMPORARY = [OUT, Path("/dev/shm")]


class Failed(Exception):
    """A scenario does not show what it should."""


def log_of(scenario: Path) -> Path:
    return OUT / "logs" / f"{scenario.stem}.log"


def check_rounds(scenario: Path) -> None:
    """Fails if a client has worked on only one side of the faults, which the scenario's own checks cannot tell."""
    faults = tomllib.loads(scenario.read_text())["faults"]
    begin = min(fault["at_ms"][0] for fault in faults) / 1000
    end = max(fault["at_ms"][-1] + fault["duration_ms"] for fault in faults) / 1000
    printed = install.PRINTED.finditer(log_of(scenario).read_text(errors="replace"))
    times = [float(line["time"]) for line in printed if re.fullmatch(r"round \d+ is done", line["line"])]
    if not times or min(times) >= begin or max(times) <= end:
        raise Failed(f"expected a round before {begin} s and one after {end} s, but they were done at {times}")


def run(scenario: Path, seed: int, turn: int = 0) -> dict[str, Any]:
    """Returns the summary of a run that holds. The turn decides its user and its TMPDIR."""
    user = NOBODY if os.geteuid() == 0 and turn % 4 in (1, 2) else None
    setting = f"seed {seed} as user {user or os.geteuid()} with TMPDIR in {TEMPORARY[turn % 2]}"
    command = [install.simulator(), "run", str(scenario), f"--seed={seed}", "--json", "--no-save"]
    with tempfile.TemporaryDirectory(dir=TEMPORARY[turn % 2]) as folder, log_of(scenario).open("w") as log:
        if user:
            os.chown(folder, user, user)
            command = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", *command]
        env = os.environ | {"TMPDIR": folder}
        command.append("--log=programs=info")
        done = subprocess.run(command, env=env, stdout=subprocess.PIPE, stderr=log, check=False)
    summary: dict[str, Any] = json.loads(done.stdout) if done.stdout.startswith(b"{") else {}
    if done.returncode or not summary:
        why = summary.get("why") or log_of(scenario).read_text(errors="replace").splitlines()[-10:]
        raise Failed("\n  ".join([f"{setting} ends with code {done.returncode}", *why]))
    if scenario.parent in (HERE / "libraries", HERE / "servers"):
        check_rounds(scenario)
    return summary | {"setting": setting}


def repeat(scenario: Path, expected: str, runs: int) -> None:
    with subprocess.Popen(["sha1sum", "/dev/zero"]) as busy:
        try:
            for turn in range(1, runs + 1):
                if (summary := run(scenario, 1, turn))["hash"] != expected:
                    raise Failed(f"{summary['setting']} has the hash {summary['hash']} instead of {expected}")
        finally:
            busy.kill()
    if run(scenario, 2)["hash"] == expected:
        raise Failed("seeds 1 and 2 have the same hash")


def holds(scenario: Path, runs: int) -> bool:
    try:
        summary = run(scenario, 1)
        if runs:
            repeat(scenario, summary["hash"], runs)
    except Failed as failure:
        print(f"FAILED {scenario.stem}: {failure}\n  The log is {log_of(scenario)}.", file=sys.stderr)
        return False
    seconds = f"{summary['simulated_ms'] // 1000} | {summary['wall_ms'] / 1000:.1f}"
    print(f"| {scenario.stem} | {seconds} | {summary['hash']} | {runs} |", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask guests")
    parser.add_argument("names", nargs="*")
    parser.add_argument("--repeat", type=int, default=0)
    parser.add_argument("--install", action="store_true")
    parser.add_argument("--list", action="store_true")
    options = parser.parse_args()
    if options.list:
        print("\n".join(SCENARIOS))
        return
    if options.repeat < 0:
        parser.error("--repeat must not be negative")
    names = [name for given in options.names or SCENARIOS for name in (SAMPLE if given == "sample" else [given])]
    if unknown := [name for name in names if name not in SCENARIOS and not Path(name).is_file()]:
        parser.error(f"there is no scenario {unknown[0]}; choose from sample, {', '.join(SCENARIOS)}")
    scenarios = [SCENARIOS.get(name, Path(name).resolve()) for name in names]
    (OUT / "logs").mkdir(parents=True, exist_ok=True)
    if options.repeat and TEMPORARY[0].stat().st_dev == TEMPORARY[1].stat().st_dev:
        sys.exit(f"--repeat needs two file systems, but {TEMPORARY[0]} and {TEMPORARY[1]} are on the same one")
    for scenario in scenarios:
        for package in re.findall(r"target/ecosystem-guests/([\w-]+)", scenario.read_text()):
            if package in install.PACKAGES:
                install.ensure(package)
    if options.install:
        return
    print("| Scenario | Simulated seconds | Real seconds | Hash | Repetitions |\n|---|---:|---:|---|---:|", flush=True)
    passed = sum(holds(scenario, options.repeat) for scenario in scenarios)
    print(f"\n{passed} of {len(scenarios)} scenarios pass")
    sys.exit(passed < len(scenarios))


if __name__ == "__main__":
    main()
