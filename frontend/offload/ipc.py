"""The kinds of message between a node and its forked worker (`frontend.offload.channel`).

    worker ──▶ node   ALIVE      the startup read succeeded
                      OUTPUT     complete wire protocol messages for the client
                      REQUEST    (verb, arguments); the worker blocks until the response arrives
                      READS      at the end: additions to the read set
                      LOCKS, WRITES, RESULT   on success: acquired locks, writes, and the return value
                      FAILURE    on failure: the error, preceded by LOCKS if the statement may be retried
    node ──▶ worker   ANSWER     (True, value) or (False, error)

**Complete messages.** A worker may be killed at any time. If the client had received half a message, it would read the
error that follows as part of a row. The node therefore buffers a long message until all of it has arrived.

All payloads except OUTPUT are pickled, which is safe because both ends are the same program, as parent and child.
"""

from __future__ import annotations

from typing import Any

from frontend.errors import SqlError

OUTPUT, REQUEST, ANSWER, LOCKS, READS, WRITES, RESULT, FAILURE, ALIVE = b"o?!cswrfa"

Described = tuple[type[Exception], tuple[Any, ...], dict[str, Any]]


def describe_error(error: Exception) -> Described:
    """Return a picklable (type, args, attributes) form of an error.

    Exceptions whose constructors take more than `args` cannot be pickled directly.
    """
    return type(error), error.args, dict(error.__dict__)


def rebuild_error(described: Described) -> Exception:
    """Rebuild an error from the result of `describe_error`."""
    kind, arguments, attributes = described
    error = kind.__new__(kind, *arguments)
    error.args = arguments
    error.__dict__.update(attributes)
    return error


def out_of_memory() -> SqlError:
    """Return PostgreSQL's 53200 error, for a worker that exceeded its memory limit."""
    return SqlError(
        "53200", "out of memory", detail="The statement has used the memory that forked_worker_bytes_max allows."
    )
