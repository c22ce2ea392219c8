"""The messages between a node and its Faiss process. They are msgpack, so that they cannot carry code.

The process handles requests in order, so a search sees all changes that were sent before it. The node gives each index
that it loads a new serial number. A vector has the form of its SQL value: little-endian float4, or a bit string.
"""

from __future__ import annotations

from typing import Any

import msgspec

from frontend.offload.channel import Codec

Vector = Any
"""`bytes` or `str`. msgpack tells them apart, but msgspec refuses their union."""

Version = tuple[int, bytes, Vector]
"""(commit timestamp, row key without its prefix, vector or None if the index no longer covers the row)"""


class _Message(msgspec.Struct, tag=True):
    serial: int


class Create(_Message):
    """Create an empty index. `metric` is the middle of the operator class's name, and `options` are those of WITH."""

    method: str
    metric: str
    dimensions: int
    options: dict[str, int]


class BeginScan(_Message):
    """The next changes list all rows of the table."""


class EndScan(_Message):
    """The rows that have not been listed since `BeginScan` were deleted by `commit_ts`."""

    commit_ts: int


class Change(_Message):
    """Add versions in commit order."""

    versions: list[Version]


class Drop(_Message):
    pass


class Search(_Message):
    """Find about the `count` nearest vectors at a snapshot.

    Attributes:
        breadth: The value of hnsw.ef_search or ivfflat.probes.
        probes_max: The number of lists to read at most, if `breadth` lists have too few vectors.
    """

    number: int
    snapshot: int
    vector: Vector
    count: int
    breadth: int
    probes_max: int


class Found(_Message):
    """The reply to a `Search`: row keys without their prefix, nearest first, and a rank that is equal for ties."""

    number: int
    keys: list[bytes]
    ranks: list[float]
    cpu_seconds: float


class Status(_Message):
    """The memory of an index, and how many of its vectors are still to be added to its graph or lists."""

    size_bytes: int
    pending_count: int


class Dropped(_Message):
    """The process has dropped an index by itself: for lack of memory, or else because most versions are old."""

    lacks_memory: bool


Request = Create | BeginScan | EndScan | Change | Drop | Search
Reply = Found | Status | Dropped

NODE_CODEC = Codec(msgspec.msgpack.encode, msgspec.msgpack.Decoder(Reply).decode)
PROCESS_CODEC = Codec(msgspec.msgpack.encode, msgspec.msgpack.Decoder(Request).decode)
