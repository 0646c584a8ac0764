"""An mdBook preprocessor for links that leave docs/, such as those to source files and reports.

Such a link works on a git host, but its target is not part of the book. If BOOK_SOURCE_URL is set, the link goes to the
file below that URL. Otherwise the link becomes plain text that names the file's path in the repository.
"""

import json
import os
import posixpath
import re
import sys
from typing import Any

# Code comes first, so that nothing in it is taken for a link.
PATTERN = re.compile(
    r"^ *```.*?^ *```|`[^`]*`|!?\[(?P<text>(?:`[^`]*`|[^\[\]`])*)\]\((?P<target>[^()\s]+)\)",
    re.DOTALL | re.MULTILINE,
)


def rewrite(match: re.Match[str], folder: str) -> str:
    """Returns the book's form of a link on a page in this folder of the repository."""
    text = match["text"]
    target = match["target"]
    if not target or target.startswith("#") or ":" in target:
        return match[0]
    relative, mark, anchor = target.partition("#")
    path = posixpath.normpath(posixpath.join(folder, relative))
    if path == "docs/README.md":
        # mdBook renames this page, but does not change the links to it.
        return f"[{text}]({target.replace('README.md', 'index.md')})"
    if path.startswith("docs/") and os.path.isfile(path):
        return match[0]
    if url := os.environ.get("BOOK_SOURCE_URL"):
        return f"[{text}]({url.rstrip('/')}/{path}{mark}{anchor})"
    return f"`{path}`" if path.endswith(text.strip("`")) else f"{text} (`{path}` in the repository)"


def visit(item: dict[str, Any]) -> None:
    """Rewrites the links of a chapter, and of the chapters below it."""
    folder = posixpath.join("docs", posixpath.dirname(item["path"]))
    item["content"] = PATTERN.sub(lambda match: rewrite(match, folder), item["content"])
    for chapter in chapters(item["sub_items"]):
        visit(chapter)


def chapters(items: list[Any]) -> list[dict[str, Any]]:
    return [item["Chapter"] for item in items if "Chapter" in item]


def main() -> None:
    # mdBook first asks with `supports html` whether to run this script, and exit code 0 means yes.
    if len(sys.argv) > 1:
        return
    _, book = json.load(sys.stdin)
    for chapter in chapters(book["items"]):
        visit(chapter)
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
