"""Exit statuses of a node. After status 2 systemd leaves the node down for an operator; other failures restart it."""

from __future__ import annotations

import errno

from journal.errors import CorruptData, NodeFatal, RestartWanted

EXIT_ERROR = 1
"""Invalid settings, or a port or data directory in use. For `verify`, a failed check."""
EXIT_JOURNAL = 2
"""The journal is damaged, cannot be written, or belongs to a removed member. Restarting does not help until an operator
intervenes.
"""
EXIT_VIEW = 3
"""The storage view is damaged. The next start rebuilds it from the journal."""
EXIT_AGAIN = -1
"""Not a real exit status: the node restarts within the process, using tables that it has received or rebuilt."""
EXIT_FAILURE = 4
"""Any other failure: out of memory or descriptors, an unwritable storage view, or a bug. The journal is intact."""

_SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EAGAIN)


def exit_status(error: BaseException, *, is_member: bool = True) -> int:
    """Return the exit status for a node that was stopped by `error`.

    This is 2 if the journal is damaged or unusable, 3 if the storage view is damaged, and otherwise 4. The special
    value `EXIT_AGAIN` means that the node has received or rebuilt a copy of its tables and restarts within the
    process. A gateway or a storage node can always start again from the others' data, so its status is 4.
    """
    if not is_member:
        return EXIT_FAILURE
    from storage.encoding.versions import (
        DamagedView,  # imported lazily: it loads storage code that other commands do not need
        ViewUnavailable,
    )

    causes = [error]
    while (cause := causes[-1].__cause__) is not None:
        causes.append(cause)
    if any(isinstance(each, DamagedView) for each in causes):
        return EXIT_VIEW
    if any(isinstance(each, CorruptData) for each in causes):
        return EXIT_JOURNAL
    if isinstance(error, RestartWanted):
        return EXIT_AGAIN
    if isinstance(error, ViewUnavailable):
        return EXIT_FAILURE
    root = causes[-1]
    if isinstance(root, OSError):
        return EXIT_FAILURE if root.errno in _SHORTAGES or not isinstance(error, NodeFatal) else EXIT_JOURNAL
    return EXIT_JOURNAL if isinstance(root, NodeFatal) else EXIT_FAILURE
