"""The exit status tells whether restarting the node can help.

Goal: status 2, after which systemd does not restart the node, is used only when an operator must inspect the journal.

Method: build every kind of error that can stop a node, chained to its cause as in the real code.
"""

from __future__ import annotations

import errno
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from deploy.server.config import Config
from deploy.server.node.exit_status import EXIT_FAILURE, EXIT_JOURNAL, EXIT_VIEW, exit_status
from deploy.server.node.server import Node
from journal.errors import CorruptData, MemberRemoved, NodeFatal
from journal.event import UnknownFormat
from journal.runtime.lifecycle import Lifetime
from storage.encoding.versions import DamagedView


def caused(error: BaseException, cause: BaseException) -> BaseException:
    error.__cause__ = cause
    return error


CASES = {
    "failed fsync": (caused(NodeFatal("cannot fsync"), OSError(errno.EIO, "")), EXIT_JOURNAL),
    "full disk": (caused(NodeFatal("cannot write"), OSError(errno.ENOSPC, "")), EXIT_JOURNAL),
    "damaged file": (CorruptData("checksum mismatch"), EXIT_JOURNAL),
    "unknown format": (UnknownFormat("event"), EXIT_JOURNAL),
    "damaged file, met by accident": (caused(NodeFatal("journal"), CorruptData("")), EXIT_JOURNAL),
    "broken invariant": (NodeFatal("entry 7 does not follow entry 5"), EXIT_JOURNAL),
    "removed member": (MemberRemoved("n4"), EXIT_JOURNAL),
    "damaged view": (DamagedView("view"), EXIT_VIEW),
    "damaged view, met in the journal": (caused(NodeFatal("journal"), DamagedView("view")), EXIT_VIEW),
    "view that cannot be written": (caused(NodeFatal("view"), Exception("IO error")), EXIT_FAILURE),
    "no descriptor": (caused(NodeFatal("cannot create a segment"), OSError(errno.EMFILE, "")), EXIT_FAILURE),
    "no memory": (caused(NodeFatal("journal: MemoryError"), MemoryError()), EXIT_FAILURE),
    "fault of the program": (caused(NodeFatal("journal: TypeError"), TypeError()), EXIT_FAILURE),
    "fault in a task of the node's": (ValueError(), EXIT_FAILURE),
    "network": (OSError(errno.ENETDOWN, ""), EXIT_FAILURE),
}


@pytest.mark.parametrize("case", CASES)
def test_exit_status(case: str) -> None:
    error, expected = CASES[case]
    assert exit_status(error) == expected


@pytest.mark.parametrize("case", CASES)
def test_only_a_removal_is_not_critical(case: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    node = Mock(fatal=None, config=Config.of(data_directory=str(tmp_path)))
    lifetime = Lifetime(time.monotonic, lambda error: Node._fail(node, error))
    lifetime.failed = Mock(done=bool)
    lifetime.fail(CASES[case][0])
    assert "the node is stopping" in caplog.text
    assert [each.levelname for each in caplog.records].count("CRITICAL") == (0 if case == "removed member" else 2)
