"""Release compatibility: a release opens older data directories, and writes nothing an older release cannot read.

Method: `tests.deploy.kept` has saved each release's data directory, backup, and layouts of records and messages.
deploy/DESIGN.md states the rule and its rationale.
"""

from __future__ import annotations

import json
import tarfile
from itertools import product
from pathlib import Path

import pytest

from tests.deploy.control.fleet.fleets import boreal
from tests.deploy.kept import ASKED_SINCE, DIRECTORY, NEXT_ID, SMALL, shapes
from tests.server import Server

RELEASES = sorted(file.stem for file in DIRECTORY.glob("*.json"))

UNRELEASED = "0.1.0"
"""This build is never a peer, so it need not know new enum members. Its layouts are still those of data on disk."""

READ_ONLY: set[str] = set()
"""Enum members, as "module.Enum: NAME = 1", that this release can read but does not write yet. The next one may."""

RENAMED = {"journal.log.raft_log._SegmentHeader": "journal.log.raft_log.RaftHeader"}
"""The current names of structures. A name is not part of the encoding."""


@pytest.mark.parametrize(
    ("release", "source"), [each for each in product(RELEASES, ("data", "backup")) if each != (UNRELEASED, "backup")]
)
def test_data_of_an_earlier_release(release: str, source: str, tmp_path: Path) -> None:
    with tarfile.open(DIRECTORY / f"{release}.tar.xz") as tar:
        tar.extractall(tmp_path, [each for each in tar if each.name.startswith(source)])
    server = Server(tmp_path, **SMALL)
    asked = {query: result for since, each in ASKED_SINCE.items() if since <= release for query, result in each.items()}
    if source == "backup":
        boreal("data", "restore", tmp_path / source, "--data", server.data)
        # The running node had reserved sequence values.
        asked[f"{NEXT_ID} >= {asked.pop(NEXT_ID)}"] = True
    with server, server.connect() as connection:
        for question, answer in asked.items():
            found = connection.execute(question).fetchone()
            assert found is not None
            assert found[0] == answer, question
    assert server.verify()["ok"]


@pytest.mark.parametrize("release", RELEASES)
def test_an_earlier_release_can_read_what_this_one_writes(release: str) -> None:
    """Structs gain fields only at the end, which an old reader ignores. New enum members are not written yet."""
    now = shapes()
    for old_name, before in json.loads((DIRECTORY / f"{release}.json").read_text()).items():
        name = RENAMED.get(old_name, old_name)
        assert name in now, f"{name} is gone; {release} still sends it"
        grown = now[name][len(before) :]
        assert now[name][: len(before)] == before, f"{name} has changed where {release} reads it"
        if grown and " = " in grown[0] and release != UNRELEASED:
            unknown = {f"{name}: {member}" for member in grown} - READ_ONLY
            assert not unknown, f"{release} does not know {grown} of {name}"
