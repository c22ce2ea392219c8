"""The messages between a member and the nodes that use its journal (`journal.remote.client`).

The kinds of messages are listed at the end. A request that needs no body sends 0.
A position in a reply is the member's frontier at the time of that reply.
"""

from __future__ import annotations

import msgspec

from journal.channel import Kind
from journal.configuration import Peer
from journal.event import Event, Fragment, Proposal, Verdict
from journal.log.event_log import EventPlace, LookupKey
from journal.log.timelines import Timelines
from journal.proposals.transaction_status import TransactionStatus
from journal.remote.shares import Interest

REMOVED = -1
"""The member no longer has the position."""
ABSENT = -2
"""A quorum has confirmed that the journal has not reached the position."""


class Decided(msgspec.Struct, array_like=True, gc=False):
    """A verdict, and the position that the client must have before it passes the verdict on."""

    verdict: Verdict
    position: int


class Confirmed(msgspec.Struct, array_like=True, gc=False):
    """The position that a strong read must see and the timestamp that is closed there, or the reason for a refusal.

    Attributes:
        last, keys: The number of the last entry in flight, or 0, and the new keys (`journal.remote.in_flight`).
    """

    refusal: Verdict | None
    position: int = 0
    closed_us: int = 0
    last: int = 0
    keys: list[bytes] = []


class Status(msgspec.Struct, array_like=True):
    """What a member knows about itself and the cluster.

    Attributes:
        is_ready: Whether it is in contact with a quorum, up to date, and not stopping.
        position, commit_ts: Its frontier.
        closed_us: No event after `position` has a commit timestamp at or below this.
        first_position: The oldest position in its event log.
        members: Each member with its region, or "" if that is not known yet.
        entry_bytes_max, transaction_bytes_max, bulk_keys_max: As in `journal.settings.ReplicaSettings`.
        member_formats, possible_sql_members: As in `journal.raft.transport`.
        has_holders: Whether members hold read leases.
        is_standby: Whether it has no vote in a cluster with several regions, and so learns of commits late.
        room_bytes: The free disk space of a quorum, beyond its reserve.
        pacing_bytes: As in `journal.raft.free_space`.
        trusted_us, expiry_us, doubtful_periods: As in `journal.trusted_time`. The times are 0 if it has none.
    """

    is_ready: bool
    is_stopping: bool
    leader: str | None
    position: int
    commit_ts: int
    closed_us: int
    first_position: int
    members: list[tuple[Peer, str]]
    entry_bytes_max: int
    transaction_bytes_max: int
    bulk_keys_max: int
    member_formats: dict[str, int]
    has_holders: bool = False
    is_standby: bool = False
    room_bytes: int = 0
    pacing_bytes: int = 0
    trusted_us: int = 0
    expiry_us: int = 0
    doubtful_periods: list[tuple[int, int]] = []
    possible_sql_members: list[str] = []


class Read(msgspec.Struct, array_like=True):
    """A request for the events from one part of one position on.

    Attributes:
        has_rows: False if the parts of large events are to be summarized (`journal.remote.feed_server.summarize`).
        follows: Whether the member is to push new events once a page has reached the end of its event log.
        interest: What the client needs.
        address: Where other receivers reach the client, or None if it neither is nor uses a relay.
        relay: The name of the relay that the client listens to, or "".
    """

    position: int
    part: int
    has_rows: bool
    follows: bool
    interest: Interest
    address: Peer | None = None
    relay: str = ""


class Page(msgspec.Struct, array_like=True):
    """The client's share of the events from the requested part on. An empty page may be followed by others.

    Attributes:
        events: An encoded list[Event], without hashes.
        is_last: Whether the page reaches the end of the event log.
        first_position: The oldest position in the event log. If the request was for an older one, the page is empty.
    """

    events: msgspec.Raw
    is_last: bool
    first_position: int


class Route(msgspec.Struct, array_like=True, gc=False):
    """A receiver in a relay tree.

    Attributes:
        name, port: Those of its address. The name alone is not unique, because a node's secondary processes have it
            too.
        share: The name of its share.
        shares: The names of the shares that it and the receivers below it need.
        below: An encoded list[Route] of the receivers that it feeds.
    """

    name: str
    port: int
    share: int
    shares: set[int]
    below: msgspec.Raw


class Delivery(msgspec.Struct, array_like=True, gc=False):
    """A batch of small events, for a receiver and all that are below it.

    Attributes:
        after: The position before the batch.
        share, below: Those of the receiver's `Route`.
        shares: See `journal.remote.shares.Divider.divide`.
    """

    after: int
    share: int
    shares: dict[int, msgspec.Raw]
    below: msgspec.Raw


class RelayedStatus(msgspec.Struct, array_like=True):
    """The status of the named member, for all that are below a receiver. `below` is that of the receiver's `Route`."""

    member: str
    status: Status
    below: msgspec.Raw


class Publish(msgspec.Struct, array_like=True):
    """The commit of a large transaction, for a client that may have staged its rows.

    Attributes:
        last: The event's last part, with the catalog changes of the first.
        fragments: The encoded writes of the last few fragments, if the client has not fetched them yet.
    """

    last: Event
    fragments: list[bytes]


class Staged(msgspec.Struct, array_like=True):
    """News of undecided large transactions.

    Attributes:
        ended: Those of the client's transactions that the member does not hold.
        fragment: (transaction id, number, encoded writes) of a fragment that the client lacks.
    """

    position: int
    ended: list[int]
    fragment: tuple[int, int, bytes] | None


SentRecord = tuple[int, int, int, int, bytes]
"""(kind, first position, last position, LSN after the record, payload)"""


class Find(msgspec.Struct, array_like=True, frozen=True):
    """A request for `EventLog.find`, as if the log ended with the position `through`."""

    through: int
    key: LookupKey
    value: int
    reads_damage: bool = False
    """Whether the sender knows `Answer.damage`. Release 0.2.0 would take such an answer for the end of the log."""


class Records(msgspec.Struct, array_like=True, frozen=True):
    """A request for about `size` bytes of the records that have events from `position` to `through`.

    Records that end at or before `after_lsn` are left out. There are none if `position` is not retained.
    """

    through: int
    position: int
    after_lsn: int
    size: int
    reads_damage: bool = False


class Extent(msgspec.Struct, array_like=True, frozen=True):
    """The attributes of the same names of a member's `EventLog`."""

    first_position: int
    first_lsn: int
    retained_after: int
    written_lsn: int
    timelines: Timelines


class Answer[Found](msgspec.Struct, array_like=True, frozen=True):
    """The reply to `Find` and `Records`. If `damage` describes a damaged record, `found` has no meaning."""

    extent: Extent
    found: Found
    damage: str = ""


# Answered by `journal.remote.port`.
STATUS = Kind[int, Status]("journal.status")
BARRIER = Kind[int, Confirmed]("barrier")  # also answered by relays
PROPOSE = Kind[Proposal, Decided]("propose")
STAGE = Kind[list[Fragment], Decided]("journal.stage")  # COMMITTED once they are in the log
ABANDON = Kind[int, None]("journal.abandon")  # transaction id
RESOLVE = Kind[tuple[int, bool], tuple[TransactionStatus, int]]("journal.resolve")  # id, fences -> status, position

# Answered by `journal.remote.in_flight`.
BARRIER_BY_KEY = Kind[int, Confirmed]("barrier by key")  # the number of the last entry whose keys are known
FINISHED = Kind[list[int], tuple[list[int], int]]("finished")  # numbers -> snapshots of the leading ones, position

# Answered by `journal.remote.feed_server`, which sends the last four.
COMMIT_TS = Kind[int, int]("journal.commit_ts")  # position -> commit timestamp, `REMOVED` or `ABSENT`
READ = Kind[Read, Page]("journal.read")
UNFOLLOW = Kind[int, None]("journal.unfollow")
FRAGMENT = Kind[dict[int, int], Staged]("journal.fragment")  # {id: fragments}; answered as soon as there is news
EVENTS = Kind[list[Event], None]("events")
PUBLISH = Kind[Publish, None]("journal.publish")
DELIVERY = Kind[Delivery, None]("journal.delivery")  # also sent by relays
RELAYED_STATUS = Kind[RelayedStatus, None]("journal.relayed_status")  # the same

# Answered by receivers (`journal.remote.relays`), with whether the connection to the relay stands.
ATTACH = Kind[Peer, bool]("journal.attach")  # from the member, which names a relay
ADOPT = Kind[int, bool]("journal.adopt")  # from a receiver to that relay, with the receiver's port

# Answered by `journal.remote.log_server`.
FIND = Kind[Find, Answer[EventPlace]]("log.find")
RECORDS = Kind[Records, Answer[list[SentRecord]]]("log.records")

# Answered by `journal.remote.sql_node_services`.
TRANSACTION_ID = Kind[int, int]("transaction id")  # one id for a node that has no number
SQL_MEMBERS = Kind[str, dict[str, Peer]]("SQL members")  # of a region
JOB_LEASE = Kind[bool, bool]("job lease")  # True asks for the lease, and False returns it
