"""Non-Raft messages between replicas: forwarded proposals, reads, read leases, clock probes, notes of SQL nodes.

Raft's own messages are pysyncobj dictionaries and wait for the fsync (`journal.raft.transport`). These messages reflect
no state that a crash could undo, so they are sent immediately and handled on arrival.
"""

from __future__ import annotations

import enum

import msgspec

from journal.event import ChainEnd
from journal.raft.free_space import UNLIMITED

EntryId = tuple[int, int]
"""(term, index) of a Raft entry."""
FrameId = tuple[int, int]
"""(term, number) of a `Forward`."""


class ForwardedProposal(msgspec.Struct, array_like=True, gc=False):
    """One forwarded item: a proposal, or a complete Raft entry that holds a fragment or discards fragments.

    Attributes:
        txid: The transaction id.
        is_proposal: True if `data` is an encoded Proposal, False if it is a complete Raft entry.
        data: The encoded item.
    """

    txid: int
    is_proposal: bool
    data: bytes


class Forward(msgspec.Struct, array_like=True, tag=1):
    """A follower's request to order these items in sequence. Only the leader of `term` may order them.

    `term` and `number` identify the request. The numbers begin again when the follower restarts.

    Attributes:
        overdue: The number of the request and the transaction id of earlier proposals of `term` without a verdict. The
            leader rejects those that it has never received. Release 0.2.0 ignores them.
    """

    term: int
    parcels: list[ForwardedProposal]
    number: int
    overdue: list[tuple[int, int]] = []


class Refusal(msgspec.Struct, array_like=True, tag=2):
    """The leader's reply that forwarded items were not ordered and never will be.

    Attributes:
        txids: The transaction ids.
        outcome: The cause, as an `Outcome` value.
        reason: A human-readable explanation.
        frame: The `Forward` whose proposals are refused, or None if the items are not proposals.
    """

    txids: list[int]
    outcome: int
    reason: str
    frame: FrameId | None


class ReadRequest(msgspec.Struct, array_like=True, tag=3):
    """A ReadIndex request: asks the leader which index must be applied to see everything committed so far.

    Attributes:
        number: The request number, echoed in the response.
        for_clients: True if a client is waiting; False if the node is only checking that it can reach a quorum.
    """

    number: int
    for_clients: bool = True


class ReadAnswer(msgspec.Struct, array_like=True, tag=4):
    """A ReadIndex response with the Raft index to wait for, and its term. `refused` is the reason for failure."""

    number: int
    index: int
    refused: str = ""
    term: int = 0


class LeaseRequest(msgspec.Struct, array_like=True, tag=11):
    """A request for a read lease (`journal.runtime.leases`), with the sender's number of strong reads so far."""

    term: int
    number: int
    reads_count: int


class LeaseGrant(msgspec.Struct, array_like=True, tag=12):
    """A read lease for `seconds` after request `number`. Entries up to `index` may be visible without the holder."""

    term: int
    number: int
    index: int
    seconds: float


class LeaseRecall(msgspec.Struct, array_like=True, tag=13):
    """The leader's request for a `LeaseReturn`."""


class LeaseReturn(msgspec.Struct, array_like=True, tag=14):
    """The promise to use no read lease that the requests up to `number` have obtained, or will obtain."""

    number: int


class Behind(msgspec.Struct, array_like=True, tag=6):
    """Tells a follower to catch up from a feed, because the leader's compacted log starts at `first_index`."""

    first_index: int


class ClockQuestion(msgspec.Struct, array_like=True, tag=7):
    """A request for the peer's wall clock time."""

    number: int


class LinkState(enum.IntEnum):
    """What a member has found out about its link to a peer (`journal.raft.links`). A greater value is worse."""

    NORMAL = 0
    DOUBTFUL = 1
    """The latest round trip was late, or several recent ones were. The link may be about to turn out slow."""
    SILENT = 2
    """The peer has stopped answering."""
    SLOW = 3


class LinkReport(msgspec.Struct, array_like=True, frozen=True):
    """The state of a link, with the mean of its last few round trips and its usual round trip."""

    state: LinkState
    recent_seconds: float
    usual_seconds: float


class Health(msgspec.Struct, array_like=True, frozen=True):
    """A member's judgment of its own links and disk, and its load (`journal.raft.slowness`).

    Attributes:
        links: Its measured links, by the name of the peer.
        has_slow_disk: Whether its disk counts as slow.
        stall_seconds: The longest recent delay of its event loop.
        running_seconds: The time since its process started.
        received_bytes: How much that process has received from the member to which it reports.
    """

    links: dict[str, LinkReport]
    has_slow_disk: bool
    stall_seconds: float
    running_seconds: float
    received_bytes: int


class ClockAnswer(msgspec.Struct, array_like=True, tag=8):
    """The reply to a `ClockQuestion`. It also carries the member's health, which is needed once a second too.

    Attributes:
        number: The number of the request.
        wall_us: When the request was received and answered, in µs since the Unix epoch.
        error_us: The clock's self-reported error bound; -1 if unknown.
        disk_us: The fsync latency of the Raft log; -1 if unknown.
        room_bytes: The free disk space beyond the reserve (`journal.raft.free_space`).
        trusted_us: The trusted time as of `wall_us` (`journal.trusted_time`); 0 if it is not confirmed.
        health: None from release 0.2.0.
    """

    number: int
    wall_us: int
    error_us: int
    disk_us: int = -1
    room_bytes: int = UNLIMITED
    trusted_us: int = 0
    health: Health | None = None


class Note(msgspec.Struct, array_like=True, tag=9):
    """A best-effort message between SQL nodes, such as a forwarded cancel request."""

    data: bytes


class History(msgspec.Struct, array_like=True, tag=10):
    """What a member has, for comparison with the receiver (`journal.runtime.histories`).

    Attributes:
        end: The end of its event log.
        applied, last: Its last applied Raft entry, or (0, 0) if unknown, and the last entry of its Raft log.
        last_checksum: The CRC of that last entry, or None if unknown.
        term: Its current term.
        starts: The latest starts of its data directory, oldest first (`journal.raft.identity`).
        seen: (directory identity, latest start) that it remembers of the receiver, or (0, 0).
        commit_ts: The commit timestamp (µs) of the event at `end`, or 0.
        lost: The last entry that its Raft log had before it was damaged, or (0, 0).
        is_sticky: It would ignore a vote request, or its release does not tell.
    """

    end: ChainEnd
    applied: EntryId
    last: EntryId
    last_checksum: int | None
    term: int
    starts: list[int]
    seen: tuple[int, int]
    commit_ts: int = 0
    lost: EntryId = (0, 0)
    is_sticky: bool = True


SideMessage = (
    Forward
    | Refusal
    | ReadRequest
    | ReadAnswer
    | LeaseRequest
    | LeaseGrant
    | LeaseRecall
    | LeaseReturn
    | Behind
    | ClockQuestion
    | ClockAnswer
    | Note
    | History
)

encode_message = msgspec.msgpack.Encoder().encode
decode_message = msgspec.msgpack.Decoder(SideMessage).decode
"""Decodes a `SideMessage`. Raises msgspec.MsgspecError on invalid input."""
