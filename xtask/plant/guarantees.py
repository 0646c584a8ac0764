"""Reads which files keep a guarantee, and which scenarios attack it. As a program, prints gamma.toml with the files of one guarantee."""

import json
import re
import sys
import tomllib
from pathlib import Path
from typing import NamedTuple

PAGE = Path(__file__).parents[2] / "docs/reference/guarantees.md"


class Guarantee(NamedTuple):
    title: str
    files: list[str]
    scenarios: list[str]


def read(number: str) -> Guarantee:
    sections = re.findall(r"^## (\d+)\. (.*?)\n(.*?)(?=^## |\Z)", PAGE.read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL)
    for own, title, text in sections:
        if own == number:
            return Guarantee(title, names(text, "Kept by"), names(text, "Attacked by"))
    sys.exit(f"cargo xtask plant: there is no guarantee {number!r}; expected a number of docs/reference/guarantees.md, from 1 to {len(sections)}")


def names(text: str, label: str) -> list[str]:
    """Those of one item of the list. It may go on in indented lines."""
    item = re.search(rf"^- {label}: (.*(?:\n  .*)*)", text, re.MULTILINE)
    if not item:
        sys.exit(f"cargo xtask plant: the guarantee has no item '- {label}:' in docs/reference/guarantees.md; add one")
    return re.findall(r"`([^`]+)`", item[1])


if __name__ == "__main__":
    settings = tomllib.loads(Path(__file__).with_name("gamma.toml").read_text(encoding="utf-8"))
    for name, value in (settings | {"files": read(sys.argv[1]).files}).items():
        print(f"{name} = {json.dumps(value)}")
