"""The outcome of a statement in a body, which the session needs before the compilers are imported."""

from __future__ import annotations

from typing import Any, NamedTuple

from storage.encoding.records import Record

ALL = -1
"""In place of a number of rows to keep."""


class Result(NamedTuple):
    """The outcome of a statement.

    Attributes:
        rows: The rows that were to be kept. They may have spilled to disk.
        processed: The number of rows returned or written. For CALL, the OID of the procedure.
        record: The class whose fields are the result columns, or None if the statement has no result.
    """

    rows: list[Any]
    processed: int
    record: type[Record] | None
