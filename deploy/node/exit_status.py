"""With which status the process ends, and so what systemd does: 2 stays down until somebody has looked, everything else starts again."""

from __future__ import annotations

import errno

from journal.errors import CorruptData, NodeFatal
from journal.feeds.base_transfer import BaseReceived

EXIT_ERROR = 1
"""Wrong settings, a port that is taken, a directory in use; for `verify`: something does not hold."""
EXIT_JOURNAL = 2
"""The journal cannot be trusted or written, or belongs to a member that was removed; starting again does not help before somebody has
looked."""
EXIT_VIEW = 3
"""The view was found damaged; the next start replays it."""
EXIT_AGAIN = -1
"""The process does not end: the node starts again by itself, with the base that it has received."""
EXIT_FAILURE = 4
"""Something else went wrong: memory or descriptors ran out, the view could not be written, a fault of the program. The journal is whole."""

_SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EAGAIN)


def exit_status(error: BaseException) -> int:
    """For a node that `error` has stopped."""
    from storage.encoding.versions import DamagedView  # with all that reads a view, which other commands do without

    causes = [error]
    while (cause := causes[-1].__cause__) is not None:
        causes.append(cause)
    if any(isinstance(each, DamagedView) for each in causes):
        return EXIT_VIEW
    if any(isinstance(each, CorruptData) for each in causes):
        return EXIT_JOURNAL
    if isinstance(error, BaseReceived):
        return EXIT_AGAIN
    root = causes[-1]
    if isinstance(root, OSError):
        return EXIT_FAILURE if root.errno in _SHORTAGES or not isinstance(error, NodeFatal) else EXIT_JOURNAL
    return EXIT_JOURNAL if isinstance(root, NodeFatal) else EXIT_FAILURE
