#!/usr/bin/env python3
"""Tests pods that run: cargo xtask pods [NAME...]

  etcd            a StatefulSet keeps its keys through an eviction and a power loss
  kubelet         volumes, probes, restarts, the grace period, Services, exec and logs work
  operator        Helm installs an operator with webhooks, and a search finds the permission that it lacks
  clients         the clients of four languages accept the kubeconfig
  kuberay         KubeRay passes a test of its own while it is killed
  cloudnative-pg  CloudNativePG adds an instance of PostgreSQL while it is killed

Without names, all are tested. With --search, each of the named scenarios is swept with all its single faults instead.

DETCD_SIM_BIN names the simulator; without it, cargo builds one.
"""

import argparse
import json
import os
import re
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True
import install
from install import HERE, OUT, ROOT

SCENARIOS: dict[str, Path] = {
    file.stem: file
    for folder in [ROOT / "examples/kubernetes", HERE / "pods", HERE / "operators"]
    for file in sorted(folder.glob("*.toml"))
}
# Seed 1 must fail with these words, and must hold in the other scenarios.
FAILURES = {"operator": 'lacks the permission to delete resource "configmaps"'}
# The example finds these packages through PATH.
IN_PATH = ["kubernetes", "etcd-3-4-23"]


def simulate(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    env = os.environ | {"PATH": ":".join([*(str(OUT / name / "bin") for name in IN_PATH), os.environ["PATH"]])}
    return subprocess.run([install.simulator(), *arguments], env=env, stdout=subprocess.PIPE, text=True, check=False)


def test(name: str) -> bool:
    """Runs seed 1 twice, and returns whether it has the expected result and repeats."""
    first, second = (simulate("run", SCENARIOS[name], "--seed=1", "--json", "--no-save").stdout for _ in range(2))
    if not first or not second:
        sys.exit(f"{SCENARIOS[name]} has ended without a report")
    summary = json.loads(first)
    why = "\n".join(summary["why"])
    is_expected = summary["result"] == ("violated" if name in FAILURES else "holds") and FAILURES.get(name, "") in why
    repeats = summary["hash"] == json.loads(second)["hash"]
    if not is_expected:
        print(f"FAILED {name} is {summary['result']}: {why}", flush=True)
    else:
        print(f"ok     {name}" if repeats else f"FAILED {name} does not repeat", flush=True)
    return bool(is_expected and repeats)


def search(name: str) -> bool:
    listed = re.search(r"the seeds (1\.\.\d+)", simulate("run", SCENARIOS[name], "--dry-run").stdout)
    if not listed:
        sys.exit(f"{SCENARIOS[name]} cannot be searched")
    done = simulate("sweep", SCENARIOS[name], f"--seeds={listed[1]}", f"--results={OUT / 'pods' / name}")
    print(done.stdout, flush=True)
    return done.returncode == 0


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask pods")
    parser.add_argument("names", nargs="*")
    parser.add_argument("--search", action="store_true")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in SCENARIOS]:
        parser.error(f"there is no scenario {unknown[0]}; choose from {', '.join(SCENARIOS)}")
    if options.search and not options.names:
        parser.error("--search needs the name of a scenario, such as kuberay")
    results = []
    for name in options.names or SCENARIOS:
        for package in IN_PATH + re.findall(r"target/ecosystem-guests/([\w-]+)", SCENARIOS[name].read_text()):
            install.ensure(package)
        results.append(search(name) if options.search else test(name))
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
