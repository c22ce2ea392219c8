"""DSQL's change streams: their part of a cluster's record, and the messages about them.

    API ─▶ record ─▶ stream_host ──StreamOrders, Grant──▶ stream_agent ─▶ slot ─▶ kinesis_sender ─▶ Kinesis
              ▲───────────┘◀──StreamReport, GrantWanted───────┘

    CREATING ──▶ ACTIVE ◀──▶ IMPAIRED ──the slot is lost──▶ FAILED          DELETING ──the slot is dropped──▶ gone

The record says which streams exist and where they deliver. The journal has only their progress, in replication slots,
so neither SQL nor a copy of the cluster's files can cause a delivery. A stream leaves CREATING only after its slot has
been committed. Streams are numbered, so that a node with an outdated record can tell a new slot from an obsolete one.
"""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec.structs import replace

from deploy.control import machine

STREAMS_MAX = 5
"""The number of streams that a cluster can have."""

StreamError = Literal[
    "KINESIS_THROUGHPUT_EXCEEDED",
    "KINESIS_STREAM_NOT_FOUND",
    "ROLE_ACCESS_DENIED",
    "KINESIS_ACCESS_DENIED",
    "KINESIS_KMS_ACCESS_DENIED",
    "KINESIS_OVERSIZE_RECORD",
    "CLUSTER_CMK_INACCESSIBLE",
    "INTERNAL_ERROR",
]


class StreamState(msgspec.Struct, frozen=True):
    """A stream's status, and why it is IMPAIRED or FAILED. DELETED occurs only in reports."""

    status: Literal["CREATING", "ACTIVE", "IMPAIRED", "FAILED", "DELETING", "DELETED"]
    error: StreamError | None = None


class Stream(msgspec.Struct, frozen=True, kw_only=True):
    """One stream. Times are Unix times in seconds.

    Attributes:
        cluster: The ID of its cluster. The nodes of a multi-region cluster have the streams of all peers.
        number: Counts the streams that the cluster and its peers have had, from 1.
    """

    identifier: str
    cluster: str
    number: int
    target_arn: str
    role_arn: str
    created_at: float
    state: StreamState = StreamState("CREATING")
    updated_at: float = 0.0
    tags: dict[str, str] = {}

    @property
    def region(self) -> str:
        """Return the region of the target, which is also that of the cluster."""
        return self.target_arn.split(":")[3]

    @property
    def is_live(self) -> bool:
        """Check whether the stream should deliver changes."""
        return self.state.status in ("CREATING", "ACTIVE", "IMPAIRED")


class StreamOrders(msgspec.Struct, frozen=True):
    """All streams of a journal that exist and have a number up to `last_number`."""

    journal: str = ""
    last_number: int = 0
    streams: tuple[Stream, ...] = ()


class StreamReport(msgspec.Struct, frozen=True):
    """The states that differ from the orders, by stream ID. The node repeats it until its orders agree."""

    states: dict[str, StreamState]

    def apply(self, streams: tuple[Stream, ...]) -> tuple[Stream, ...]:
        """Return the streams with their new states. A late report cannot revive a stream."""
        result = []
        for stream in streams:
            state = self.states.get(stream.identifier, stream.state)
            if stream.is_live and state != stream.state and state.status in ("ACTIVE", "IMPAIRED", "FAILED"):
                result.append(replace(stream, state=state, updated_at=round(machine.wall_seconds(), 3)))
            elif (stream.state.status, state.status) != ("DELETING", "DELETED"):
                result.append(stream)
        return tuple(result)


class GrantWanted(msgspec.Struct, frozen=True):
    """Asks for credentials for the stream with this ID. The node repeats it until it has an answer."""

    stream: str


class Credentials(msgspec.Struct, frozen=True):
    """The URL of Kinesis, and temporary credentials for one target that must be renewed at the Unix time `renew_at`."""

    url: str
    key_id: str
    secret: str
    token: str
    renew_at: float


class Grant(msgspec.Struct, frozen=True):
    """The answer to `GrantWanted`."""

    stream: str
    result: Credentials | StreamError
