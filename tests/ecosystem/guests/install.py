"""Installs the programs that run as guests, each into a folder of its own below target/ecosystem-guests."""

import functools
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
OUT = ROOT / "target/ecosystem-guests"
PACKAGES = tomllib.loads((HERE / "packages.toml").read_text())
PYTHON_SUITES: list[str] = PACKAGES["cpython-tests"]["suites"]
GO_SUITES: list[str] = PACKAGES["go-tests"]["suites"]
# With the flags of tests/reference-etcd/build.sh, Go finds many libraries in its cache.
GO_ENV = {"CGO_ENABLED": "0", "GOFLAGS": "-buildvcs=false -trimpath -gcflags=all=-dwarf=false"}
# This is the user and group without privileges.
NOBODY = 65534
# This matches a line of the simulator's `--log programs=info`.
PRINTED = re.compile(r" *(?P<time>[\d.]+)s +INFO programs: (?P<machine>\S+) ?(?P<line>.*)")


@functools.cache
def simulator() -> str:
    if given := os.environ.get("DETCD_SIM_BIN"):
        return os.path.abspath(shutil.which(given) or sys.exit(f"DETCD_SIM_BIN names {given}, which is no program"))
    subprocess.run(["cargo", "build", "--bin", "detcd-sim"], cwd=ROOT, check=True)
    return str(ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/detcd-sim")


def stamp(name: str) -> Path:
    return OUT / name / ".installed"


def ensure(name: str) -> None:
    """Installs an entry of packages.toml, unless it and its sources are unchanged since the last installation."""
    package, folder = PACKAGES[name], OUT / name
    sources = [(HERE / source).read_bytes() for source in package.get("sources", [])]
    version = hashlib.sha256(repr((package, sources, str(folder))).encode()).hexdigest()
    if stamp(name).exists() and stamp(name).read_text() == version:
        return
    print(f"installing {name}", file=sys.stderr)
    env = os.environ | GO_ENV | {"HERE": str(HERE), "SUITES": " ".join(package.get("suites", []))}

    def call(*command: str | Path) -> None:
        if not shutil.which(command[0]):
            sys.exit(f"{name} needs {command[0]}, which is not in PATH")
        cwd = folder if folder.exists() else ROOT
        if subprocess.run(command, cwd=cwd, env=env, stdout=sys.stderr, umask=0o022, check=False).returncode:
            sys.exit(f"cannot install {name}: {command[0]} has failed")

    shutil.rmtree(folder, ignore_errors=True)
    if conda := package.get("conda"):
        call("micromamba", "create", "-qy", "--prefix", folder, "--override-channels", "--channel=conda-forge", *conda)
    folder.mkdir(parents=True, exist_ok=True)
    if debian := package.get("debian"):
        call("apt-get", "download", "-qq", *debian)
        for archive in sorted(folder.glob("*.deb")):
            call("dpkg-deb", "--extract", archive, folder)
            archive.unlink()
    if pip := package.get("pip"):
        # The Python in PATH may lie in a home folder, which other users cannot read.
        call("/usr/bin/python3", "-m", "venv", folder)
        call(folder / "bin/pip", "install", "--quiet", "--disable-pip-version-check", *pip)
    if script := package.get("script"):
        call("bash", "-euc", script)
    stamp(name).write_text(version)
