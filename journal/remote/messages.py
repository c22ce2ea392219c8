"""The messages between a member's port (`journal.remote.port`) and its clients (`journal.remote.client`).

| kind        | sent by | body            | reply                                         |
| ----------- | ------- | --------------- | --------------------------------------------- |
| `STATUS`    | client  | 0               | `Status`                                      |
| `PROPOSE`   | client  | `Proposal`      | `Decided`                                     |
| `STAGE`     | client  | list[Fragment]  | `Decided`; COMMITTED once they are in the log |
| `ABANDON`   | client  | transaction id  |                                               |
| `RESOLVE`   | client  | transaction id  | (`TransactionStatus`, position)               |
| `BARRIER`   | client  | 0               | `Confirmed`                                   |
| `COMMIT_TS` | client  | position        | commit timestamp, `REMOVED` or `ABSENT`       |
| `READ`      | client  | `Read`          | `Page`                                        |
| `UNFOLLOW`  | client  | 0               |                                               |
| `FRAGMENT`  | client  | {id: fragments} | `Staged`, as soon as there is any news        |
| `EVENTS`    | member  | list[Event]     |                                               |
| `PUBLISH`   | member  | `Publish`       |                                               |

A position in a reply is the member's frontier at the time of that reply.
"""

from __future__ import annotations

import msgspec

from journal.configuration import Peer
from journal.event import Event, Verdict

STATUS = "journal.status"
PROPOSE = "propose"
STAGE = "journal.stage"
ABANDON = "journal.abandon"
RESOLVE = "journal.resolve"
BARRIER = "barrier"
COMMIT_TS = "journal.commit_ts"
READ = "journal.read"
UNFOLLOW = "journal.unfollow"
FRAGMENT = "journal.fragment"
EVENTS = "events"
PUBLISH = "journal.publish"

REMOVED = -1
"""The member no longer has the position."""
ABSENT = -2
"""A quorum has confirmed that the journal has not reached the position."""


class Decided(msgspec.Struct, array_like=True, gc=False):
    """A verdict, and the position that the client must have before it passes the verdict on."""

    verdict: Verdict
    position: int


class Confirmed(msgspec.Struct, array_like=True, gc=False):
    """The position that a strong read must see and the timestamp that is closed there, or the reason for a refusal."""

    refusal: Verdict | None
    position: int = 0
    closed_us: int = 0


class Status(msgspec.Struct, array_like=True):
    """What a member knows about itself and the cluster.

    Attributes:
        is_ready: Whether it is in contact with a quorum, up to date, and not stopping.
        position, commit_ts: Its frontier.
        closed_us: No event after `position` has a commit timestamp at or below this.
        first_position: The oldest position in its event log.
        members: Each member with its region, or "" if that is not known yet.
        entry_bytes_max, transaction_bytes_max, bulk_keys_max: As in `journal.settings.ReplicaSettings`.
        member_formats: As in `journal.raft.transport`. None from a release that reads only format 1. Releases up to
            format 3 leave out the member itself.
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
    member_formats: dict[str, int] | None = None


class Read(msgspec.Struct, array_like=True):
    """A request for the events from one part of one position on.

    Attributes:
        has_rows: False if the parts of large events are to be summarized (`journal.remote.feed_server.summarize`).
        follows: Whether the member is to push new events once a page has reached the end of its event log.
    """

    position: int
    part: int
    has_rows: bool
    follows: bool


class Page(msgspec.Struct, array_like=True):
    """Consecutive events from the requested part on. An empty page may be followed by others.

    Attributes:
        events: An encoded list[Event], without hashes.
        is_last: Whether the page reaches the end of the event log.
        first_position: The oldest position in the event log. If the request was for an older one, the page is empty.
    """

    events: msgspec.Raw
    is_last: bool
    first_position: int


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
