#!/usr/bin/env python3
"""Rebuilds etcd-directories.tar.gz from tests/data/etcd-files, for the fault `takeover_drill`: cargo xtask pack

This archive is compiled into the simulator. To keep it small, it leaves out etcd's temporary files and the
preallocated space at the end of each WAL segment and `db`.
`CLUSTER/expected.json` says what the cluster served last, and `CLUSTER/MEMBER` is a data directory.
"""

import base64
import gzip
import io
import json
import struct
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
SOURCE = HERE.parent.parent / "tests/data/etcd-files"
BLOCK_BYTES = 4096
# Where both meta pages of a `db` have the number of its pages.
PAGE_COUNT_OFFSETS = (56, BLOCK_BYTES + 56)

File = tuple[str, bytes]


def files(archive: Path) -> Iterator[File]:
    with tarfile.open(archive) as tar:
        for entry in tar:
            file = tar.extractfile(entry)
            if file is None or entry.name.endswith(".tmp"):
                continue
            content = file.read()
            if entry.name.endswith(".wal"):
                used = len(content.rstrip(b"\0"))
                content = content[: (used // BLOCK_BYTES + 2) * BLOCK_BYTES]
            elif entry.name.endswith("/db"):
                pages = max(struct.unpack_from("<Q", content, offset)[0] for offset in PAGE_COUNT_OFFSETS)
                content = content[: (pages + 2) * BLOCK_BYTES]
            yield entry.name.removeprefix("./"), content


def expected(members: list[dict[str, Any]], keys: dict[str, str], is_part: bool) -> File:
    return "expected.json", json.dumps({"members": members, "keys": keys, "is_part": is_part}).encode()


def whole_cluster(archive: Path) -> list[File]:
    all_files = dict(files(archive))
    served = json.loads(all_files.pop("expected.json"))
    members = [
        {"id": int(it["id"], 16), "name": it["name"], "peer_url": it["peerURLs"][0], "is_learner": it["isLearner"]}
        for it in served["members"]
    ]
    return [expected(members, served["keys"], is_part=False), *all_files.items()]


def one_member(folder: Path) -> list[File]:
    own = next(it for it in json.loads((folder / "members.json").read_bytes()) if it["name"] == "n1")
    member = {"id": int(own["id"], 16), "name": "n1", "peer_url": own["peer_urls"][0], "is_learner": False}
    rows = json.loads((folder / "keys.json").read_bytes())["kvs"]
    keys = {row["key"]: base64.b64decode(row["value_base64"]).decode(errors="replace") for row in rows}
    return [expected([member], keys, is_part=True), *files(folder / "data-dir.tar.xz")]


def main() -> None:
    clusters = {path.name.removesuffix(".tar.xz"): whole_cluster(path) for path in SOURCE.glob("clusters/*.tar.xz")}
    clusters |= {path.parent.name: one_member(path.parent) for path in SOURCE.glob("*/data-dir.tar.xz")}
    for path in SOURCE.glob("*/compacted.db"):
        compacted = dict(clusters[path.parent.name]) | {"n1/member/snap/db": path.read_bytes()}
        clusters[f"{path.parent.name}-compacted"] = list(compacted.items())
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for cluster, content in sorted(clusters.items()):
            for name, data in sorted(content):
                entry = tarfile.TarInfo(f"{cluster}/{name}")
                entry.size = len(data)
                tar.addfile(entry, io.BytesIO(data))
    (HERE / "etcd-directories.tar.gz").write_bytes(gzip.compress(packed.getvalue(), mtime=0))


if __name__ == "__main__":
    main()
