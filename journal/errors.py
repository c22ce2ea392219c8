"""Base classes of Boreal's exceptions.

    BorealError                deterministic = True   every replica gets the same error, and the node continues
      ├─ NodeFatal             deterministic = False  the node must stop: disk failure or a violated invariant
      │    ├─ CorruptData      a CRC, hash chain or format check failed
      │    │    └─ DamagedEntry   that happened to the Raft log of a running node, which restarts to repair it
      │    ├─ HistoryDiffers   the node and its peers have committed different transactions
      │    ├─ DirectoryLost    the node's vote belongs to another data directory
      │    └─ MemberRemoved    the node is no longer a member of its cluster
      ├─ DamagedHistory                               old events cannot be read; only their reader fails
      ├─ LinuxOnly                                    a feature is not available on this operating system
      └─ frontend.errors.SqlError                     an error reported to a client

There is no third category: any error that is not a deterministic result stops the node.
"""

from __future__ import annotations

import logging

EXTRAS_HINT = "In Boreal's source directory, run `pipx install --force '.[all]'` or `pip install '.[all]'`."
"""What to do about an optional dependency that is missing."""


class BorealError(Exception):
    """Base class of every exception that Boreal raises deliberately."""

    sqlstate: str = "XX000"
    deterministic: bool = True


class StatementFailed(BorealError):
    """An error from below the SQL layer that a client or a routine's exception handler receives like any other."""

    hint: str | None = None


class NodeFatal(BorealError):
    """The node cannot continue without risking wrong results. It logs the error and exits."""

    sqlstate = "58000"
    deterministic = False


class MemberRemoved(NodeFatal):
    """This node has been removed from the cluster and must stop."""

    sqlstate = "57P01"


class HistoryDiffers(NodeFatal):
    """This member and others have committed different transactions, because some have run from old disk images."""

    next_step = "Keep all data directories, and follow docs/reference/recovery.md#old-disk-images."


class DirectoryLost(NodeFatal):
    """This voter has another data directory than before, and must be replaced by a new member."""


class RestartWanted(NodeFatal):
    """The node stops as part of normal operation and restarts automatically."""


class CorruptData(NodeFatal):
    """A file does not contain what was written. The message gives the file, the offset and the failed check."""

    sqlstate = "XX001"


class DamagedEntry(CorruptData, RestartWanted):
    """A running node cannot read an entry of its Raft log. Its next start drops the entry or fetches it."""


class DamagedHistory(StatementFailed):
    """A record of the event log is damaged. The node continues, and looks for a sound copy."""

    sqlstate = "XX001"
    hint = "The node repairs its journal if a sound copy exists. Retry shortly, and check `boreal status`."


class LinuxOnly(BorealError):
    """A command or a setting is available only on Linux."""

    sqlstate = "0A000"
    next_step = "Run Boreal in a Linux container or virtual machine."


def stop_log_level(error: BaseException) -> int:
    """Return the level at which to log an error that stops a node. The removal of a member is no failure."""
    return logging.WARNING if isinstance(error, MemberRemoved) else logging.CRITICAL
