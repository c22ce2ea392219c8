"""What the commands for storage nodes say, and what they leave behind. No node runs."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest
from rich.console import Console

from deploy.server.backup.journal_reader import JournalReader
from deploy.server.backup.range_copies import scratch_directory
from deploy.server.backup.target import BackupError
from deploy.server.data_directory import SCRATCH_PREFIX, remove_abandoned_scratch
from deploy.server.monitoring.status import _storage_tables
from deploy.tools.cli.errors import exit_on_sigterm, explain
from journal.errors import NodeFatal
from storage.ranges.reports import NodeOverview, Overview, RangeOverview


def node(name: str, region: str, *, is_reachable: bool = True) -> NodeOverview:
    size_bytes = 5 if is_reachable else None
    return NodeOverview(
        name=name, region=region, address="", is_reachable=is_reachable, is_draining=False, replicas=1,
        size_bytes=size_bytes, disk_free_bytes=size_bytes, disk_total_bytes=size_bytes,
    )  # fmt: skip


def test_status_explains_what_it_does_not_know() -> None:
    ranges = [RangeOverview(name, "", 1, []) for name in ("r1", "r2")]
    console = Console(width=200)
    with console.capture() as shown:
        console.print(*_storage_tables(Overview(ranges, [node("s1", "a", is_reachable=False)])))
    assert shown.get().count("unknown") == 3
    assert shown.get().index("(first range)") < shown.get().index("(dropped table)")


def test_copies_are_deleted_after_sigterm_and_after_a_kill(tmp_path: Path) -> None:
    with pytest.raises(SystemExit), exit_on_sigterm(), scratch_directory(tmp_path):
        signal.raise_signal(signal.SIGTERM)
    assert not list(tmp_path.iterdir())
    with scratch_directory(tmp_path) as used:
        (left := tmp_path / f"{SCRATCH_PREFIX}killed").mkdir()
        for each in (used, left):
            os.utime(each, (0, 0))
        remove_abandoned_scratch(tmp_path)
        assert list(tmp_path.iterdir()) == [used]


def test_a_backup_without_a_journal_points_to_a_member(tmp_path: Path) -> None:
    with pytest.raises(BackupError, match="run the command on a member"):
        JournalReader(tmp_path)


def test_the_log_does_not_blame_the_arguments() -> None:
    assert explain(NodeFatal("it failed")).endswith("troubleshoot.md.")
    assert explain(RuntimeError("it failed")) == "it failed."
