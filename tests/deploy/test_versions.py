"""Release compatibility: a release opens older data directories, and writes nothing an older release cannot read.

Method: `tests.deploy.kept` has saved a data directory of each release, and the layouts of its records and messages.
deploy/DESIGN.md states the rule and its rationale.
"""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

import pytest

from tests.deploy.kept import ASKED, DIRECTORY, SMALL, shapes
from tests.server import Server

RELEASES = sorted(file.stem for file in DIRECTORY.glob("*.json"))

READ_ONLY = {"journal.feeds.base_transfer.BaseWanted: SYSTEM_FILES = 3"}  # sent as FILES and a new field
"""Enum members that this release can read but does not write yet. The next release may write them."""

GATED = {"journal.event.WriteKind: DERIVE = 14"}  # see tests/cluster/test_derived_indexes.py
"""Enum members that are written only if all members read them, and the user's DDL has already ruled out a downgrade."""

NEW_PROTOCOL = {"journal.event.LockStrength: SHARE = 15"}  # see tests/cluster/test_mixed_catch_up.py
"""Enum members that came with a new `PROTOCOL_VERSION`, so that no node without them is in the cluster."""


@pytest.mark.parametrize("release", RELEASES)
def test_data_of_an_earlier_release(release: str, tmp_path: Path) -> None:
    with tarfile.open(DIRECTORY / f"{release}.tar.xz") as tar:
        tar.extractall(tmp_path)
    server = Server(tmp_path, **SMALL)
    with server, server.connect() as connection:
        for question, answer in ASKED.items():
            found = connection.execute(question).fetchone()
            assert found is not None
            assert found[0] == answer, question
    assert server.verify()["ok"]


@pytest.mark.parametrize("release", RELEASES)
def test_an_earlier_release_can_read_what_this_one_writes(release: str) -> None:
    """Structs gain fields only at the end, which an old reader ignores. New enum members are not written yet."""
    now = shapes()
    for name, before in json.loads((DIRECTORY / f"{release}.json").read_text()).items():
        assert name in now, f"{name} is gone; {release} still sends it"
        grown = now[name][len(before) :]
        assert now[name][: len(before)] == before, f"{name} has changed where {release} reads it"
        if grown and " = " in grown[0]:
            unknown = {f"{name}: {member}" for member in grown} - READ_ONLY - GATED - NEW_PROTOCOL
            assert not unknown, f"{release} does not know {grown} of {name}"
