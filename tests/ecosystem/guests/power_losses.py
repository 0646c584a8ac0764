#!/usr/bin/env python3
"""Cuts the power of released stores and of the detcd daemon: cargo xtask stores [NAME...]

An example must first lose data with its unsafe setting. Each store then runs with its safe setting, and must hold in
every run. The runs go on until enough power losses have taken something that was not synced, or for ten seeds if the
scenario is not about that.

  --quick   runs only two seeds with the safe setting

DETCD_SIM_BIN names the simulator; without it, cargo builds one.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
import install
from install import HERE, OUT, ROOT
from known_bugs import cpu_seconds, simulate

SEEDS = 10
QUICK_SEEDS = 2
SEEDS_MAX = 1_000
# In a search, each seed from here on injects a series of faults.
FIRST_SEED = 100_000


@dataclass
class Store:
    scenario: Path
    package: str | None = None
    # The unsafe setting in the scenario, and the safe one.
    fix: tuple[str, str] | None = None
    # The number of power losses that have to take something.
    losses: int = 500


SQLITE = ROOT / "examples/stores/sqlite/orders.toml"
BARRIER = ('WRITE_BARRIER = "no"', 'WRITE_BARRIER = "yes"')
STORES = {
    "sqlite": Store(SQLITE, fix=("synchronous = OFF", "synchronous = EXTRA")),
    "sqlite-wal": Store(SQLITE, fix=("synchronous = OFF", "journal_mode = WAL; PRAGMA synchronous = FULL")),
    "nats": Store(ROOT / "examples/stores/nats/stream.toml", "nats-2-12", ('"2m"', '"always"'), losses=0),
    "valkey": Store(ROOT / "examples/stores/valkey/failover.toml", "valkey", ('REPLICAS = "0"', 'REPLICAS = "1"'), losses=0),
    "postgresql": Store(HERE / "stores/postgresql.toml", "postgresql"),
    "detcd": Store(HERE / "stores/detcd.toml"),
    "redis": Store(HERE / "stores/redis.toml", "redis", losses=100),
    "minio": Store(HERE / "stores/minio.toml", "minio", BARRIER, losses=100),
    "git": Store(HERE / "stores/git.toml", fix=BARRIER, losses=100),
    "mariadb": Store(HERE / "stores/mariadb.toml", "mariadb", losses=100),
    "mysql": Store(HERE / "stores/mysql.toml", "mysql", losses=10),
    "rocksdb": Store(HERE / "stores/rocksdb.toml", "rocksdb", ('SYNC = "no"', 'SYNC = "yes"'), losses=100),
    "zookeeper": Store(HERE / "stores/zookeeper.toml", "zookeeper", losses=100),
}


def run(scenario: Path, seed: int, surveys: str, expected: str) -> dict[str, Any]:
    """Returns the summary of a run. Exits if the run has another result, or does not repeat."""
    done = simulate(surveys, "run", scenario, f"--seed={seed}", "--json", f"--runs={OUT / 'stores/runs'}")
    summary: dict[str, Any] = json.loads(done.stdout or sys.exit(f"{scenario} has ended without a report:\n{done.stderr}"))
    repeats = all(row["result"] == "holds" for row in summary["checkers"] if row["name"] == "repetition")
    if summary["result"] != expected or not repeats:
        sys.exit("\n  ".join([f"{scenario} with seed {seed}: expected {expected}, got {summary['result']}", *summary["why"]]))
    return summary


def try_store(name: str, is_quick: bool, surveys: str) -> None:
    store = STORES[name]
    if store.package:
        install.ensure(store.package)
        os.environ["PATH"] += f":{OUT / store.package / 'bin'}"
    text = store.scenario.read_text()
    for package in re.findall(r"target/ecosystem-guests/([\w-]+)", text):
        install.ensure(package)
    if "target/debug/detcd" in text and "DETCD_BIN" not in os.environ:
        subprocess.run(["cargo", "build", "--bin", "detcd"], cwd=ROOT, check=True)
    if store.fix:
        why = run(store.scenario, 1, surveys, "violated")["why"][0]
        if "every acknowledged element" not in why:
            sys.exit(f"{store.scenario} should lose an acknowledged write, but fails in another way: {why}")
        text = text.replace(*store.fix)
    safe = OUT / "stores" / f"{name}.toml"
    safe.parent.mkdir(parents=True, exist_ok=True)
    safe.write_text(f"folder = {json.dumps(str(store.scenario.parent))}\n{text}")
    begin = cpu_seconds()
    losses = 0
    runs = 0
    runs_max = QUICK_SEEDS if is_quick else SEEDS_MAX if store.losses else SEEDS
    while runs < runs_max and (losses < store.losses or not store.losses):
        runs += 1
        losses += run(safe, FIRST_SEED + runs, surveys, "holds")["losses"]
    if store.losses and losses < (1 if is_quick else store.losses):
        sys.exit(f"only {losses} power losses have taken anything from {name}")
    print(f"| {name} | {runs} | {losses} | {cpu_seconds() - begin:.0f} s |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask stores")
    parser.add_argument("names", nargs="*")
    parser.add_argument("--quick", action="store_true")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in STORES]:
        parser.error(f"there is no store {unknown[0]}; choose from {', '.join(STORES)}")
    install.simulator()
    print("| Store | Runs that held | Power losses that took something | CPU time |\n|---|---:|---:|---:|", flush=True)
    with tempfile.TemporaryDirectory() as surveys:
        for name in options.names or STORES:
            try_store(name, options.quick, surveys)


if __name__ == "__main__":
    main()
