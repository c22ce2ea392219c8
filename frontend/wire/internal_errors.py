"""Conversion of exceptions other than SqlError into errors that can be sent to the client."""

from __future__ import annotations

import logging

from frontend.errors import Interrupted, SqlError, invalid_encoding
from journal.errors import BorealError

logger = logging.getLogger(__name__)


def as_sql_error(error: BaseException, process_id: int) -> SqlError:
    """Convert an exception to the SqlError that the client receives. An unexpected one is logged and becomes XX000.

    A `BorealError` that is not marked `deterministic` is re-raised instead, which stops the node.
    """
    if isinstance(error, SqlError):
        return error
    if isinstance(error, Interrupted):
        return error.error
    if isinstance(error, BorealError):
        if not error.deterministic:
            raise error  # reaches the event loop's exception handler, which stops the node
        return SqlError(error.sqlstate, str(error))
    if isinstance(error, UnicodeDecodeError):  # from a parameter value; names and SQL text are validated when parsed
        return invalid_encoding(error.object, error.start)
    if isinstance(error, MemoryError):
        return SqlError("53200", "out of memory")
    if isinstance(error, RecursionError):
        return SqlError("54001", "stack depth limit exceeded")
    logger.error("internal error in a session of process %s", process_id, exc_info=error)
    return SqlError("XX000", f"internal error: {type(error).__name__}: {error}")
