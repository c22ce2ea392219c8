"""The messages between a node and its DuckDB process. They are msgpack, so that they cannot carry code.

The process handles requests in order, so a query sees all changes that were sent before it without an acknowledgment.
A table is named by its storage id.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from frontend.offload.channel import Codec
from storage.encoding.large_values import whole_bytes

NEVER = 2**63 - 1
"""The `until` of a version without a successor."""

FREE_SCALE = 6
"""The decimal places that are kept of a numeric column without a declared scale."""

Version = tuple[int, bytes, bytes]
"""(commit timestamp, row key without its prefix, stored row or b"" for a deletion)"""


def version_bytes(version: Version) -> int:
    """Estimate the memory that a version takes in the node once its large values are filled in."""
    return 150 + len(version[1]) + whole_bytes(version[2])


class ColumnFormat(msgspec.Struct, frozen=True):
    """How the stored values of one column become those of the DuckDB column `a<number>`.

    Attributes:
        conversion: "padded" removes trailing blanks. "scaled" multiplies a numeric by 10 ** `scale`. "free" does too,
            and keeps each value's display scale in `d<number>`.
        missing: The encoded value of the column in rows that are older than it.
    """

    number: int
    type: str
    conversion: Literal["", "padded", "scaled", "free", "float"] = ""
    scale: int = 0
    missing: bytes | None = None


class _Message(msgspec.Struct, tag=True):
    pass


class Create(_Message):
    """Create an empty table that is valid from the snapshot `since`. `serial` tells it from its predecessors."""

    storage: int
    serial: int
    formats: list[ColumnFormat]
    since: int


class Restore(_Message):
    """Fill an empty table from a file in the process's directory, which a statement of `save_statement` has written."""

    storage: int
    name: str


class Change(_Message):
    """Add versions in commit order. With `is_load`, their keys are known to be new."""

    storage: int
    versions: list[Version]
    is_load: bool


class Compact(_Message):
    """Remove the versions that no snapshot from `since` on can see."""

    storage: int
    since: int


class Drop(_Message):
    storage: int


class Query(_Message):
    """Run statements at a snapshot, for at most `cpu_seconds_max`. `columns` has the numbers read, by storage id."""

    number: int
    snapshot: int
    columns: dict[int, list[int]]
    statements: list[str]
    cpu_seconds_max: float


class Cancel(_Message):
    number: int


Failure = Literal["", "overflow", "error", "time", "busy", "memory", "size", "values", "snapshot", "unavailable"]


class Answer(_Message):
    """The reply to a `Query`: for each statement its rows, as msgpack arrays of a few hundred each.

    With the failure "values", `spoiled_storage` is the storage id of a table that has such a value.
    """

    number: int = 0
    failure: Failure = ""
    results: list[list[bytes]] = []
    cpu_seconds: float = 0.0
    spoiled_storage: int = 0


EVICTED = "analytics_bytes_max"
"""The reason for which a table is dropped to make room for others."""


class Dropped(_Message):
    """The process has dropped a table by itself, for lack of memory or after an error."""

    serial: int
    reason: str


Request = Create | Restore | Change | Compact | Drop | Query | Cancel
Reply = Answer | Dropped

NODE_CODEC = Codec(msgspec.msgpack.encode, msgspec.msgpack.Decoder(Reply).decode)
PROCESS_CODEC = Codec(msgspec.msgpack.encode, msgspec.msgpack.Decoder(Request).decode)


def save_statement(storage: int, snapshot: int, name: str) -> str:
    """Return the statement of a `Query` that writes a table's rows at a snapshot to a file."""
    rows = f"SELECT * REPLACE ({NEVER} AS until) FROM t{storage} WHERE since <= {snapshot} AND until > {snapshot}"
    return f"COPY ({rows}) TO '{name}' (FORMAT parquet, USE_TMP_FILE false)"
