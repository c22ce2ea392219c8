"""Goal: a member keeps the election timeout that it has promised across a restart, even if its file is damaged.

Method: promise the longest extension, restart immediately, and follow a short round trip on a clock that the test
advances.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from journal.raft.timeouts import EXTENSION_SECONDS_MAX, FILE_NAME, TimeoutExtension
from journal.runtime.host import SystemDisk
from journal.settings import ReplicaSettings


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_restarted_member_keeps_its_promise(tmp_path: Path, is_damaged: bool) -> None:
    settings, now = ReplicaSettings(directory=str(tmp_path)), 100.0
    before = TimeoutExtension(SystemDisk(), settings, lambda: now)
    before.follow(1.0)
    assert before.promised_seconds == EXTENSION_SECONDS_MAX
    promised_until = now + settings.election_seconds_min + before.promised_seconds
    if is_damaged:
        (tmp_path / FILE_NAME).write_bytes(b"damaged")

    after = TimeoutExtension(SystemDisk(), settings, lambda: now)
    while now < promised_until:
        after.follow(0.0)
        assert after.seconds == EXTENSION_SECONDS_MAX
        now += 0.05

    now += 0.05
    assert after.follow(0.0)
    assert after.seconds == TimeoutExtension(SystemDisk(), settings, lambda: now).seconds == 0
