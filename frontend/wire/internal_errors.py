"""Errors that are no SqlError, as the client is told of them."""

from __future__ import annotations

import logging

from frontend.errors import SqlError
from frontend.wire.codec import messages
from journal.errors import BorealError

logger = logging.getLogger(__name__)


def as_sql_error(error: Exception, process_id: int) -> SqlError:
    """What the client of a session is told; whatever stops the node is raised again."""
    if isinstance(error, BorealError):
        if not error.deterministic:
            raise error  # stops the node: it leaves through the event loop's exception handler
        return SqlError(error.sqlstate, str(error))
    if isinstance(error, UnicodeDecodeError):  # of a parameter: names and texts are checked where they are read
        return messages.invalid_encoding(error.object, error.start)
    if isinstance(error, MemoryError):
        return SqlError("53200", "out of memory")
    if isinstance(error, RecursionError):
        return SqlError("54001", "stack depth limit exceeded")
    logger.error("internal error in a session of process %s", process_id, exc_info=error)
    return SqlError("XX000", f"internal error: {type(error).__name__}: {error}")
