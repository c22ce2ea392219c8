"""What the frontend needs of the journal, of storage and of the rest of its node."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from frontend.evaluation.strong_reads import StrongReads
from frontend.services.index_derivation import BeginLarge
from frontend.services.node_leases import gateway_formats
from frontend.services.region import Region
from frontend.stream.tail import JournalTailer
from frontend.transaction.proposer import Proposer
from journal.event import Proposal, Verdict
from journal.log.timelines import Timelines
from journal.proposals.large_transaction import Chunk, LargeTransaction
from storage.ranges.range_map import read_nodes
from storage.ranges.reports import Overview

if TYPE_CHECKING:
    from storage.ranges.gateway_view import GatewayView
    from storage.view import StorageView

Foresee = Callable[
    [
        int,
        int,
        Mapping[bytes, tuple[bytes, int]],
        Mapping[bytes, int],
        Sequence[tuple[bytes, bytes]],
        Mapping[int, int],
    ],
    Verdict | None,
]


class Journal(Proposer, Protocol):
    """The part of `journal.runtime.replica.Replica` that the frontend uses."""

    def propose_large(
        self,
        proposal: Proposal,
        chunks: Iterator[Chunk],
        callback: Callable[[Verdict], None],
        begun: LargeTransaction | None,
    ) -> None:
        """Submit a transaction that is too large for one journal batch, and pass the verdict to `callback`.

        Its writes are supplied separately, as `chunks`, and follow any that `begun` has sent. If it commits, the
        callback runs after this node's storage view has applied it.
        """

    @property
    def predict_conflict(self) -> Foresee:
        """Return a function that predicts, from this node's adjudicator state, whether a transaction would conflict.

        The function returns the rejecting verdict, or None if no conflict is known. Do not cache it: catching up
        replaces the adjudicator.
        """

    def resolve(self, txid: int, callback: Callable[[str], None], *, fences: bool) -> None:
        """Pass the status of a transaction to `callback`: committed, aborted, in progress or unknown.

        A transaction that is not in the journal is in progress, unless the request `fences` it. The two then race to
        decide the outcome, and a transaction that loses can never commit.
        """


class History(Protocol):
    """The journal information that AS OF reads need."""

    def commit_ts(self, position: int) -> int | None:
        """Return the commit timestamp of the event at `position`, or None if it is no longer retained.

        The timestamp is in microseconds since the Unix epoch.

        Args:
            position: Between 1 and the storage view's frontier.
        """

    def closed_us(self) -> int | None:
        """Return the timestamp at or before which all commits are in the storage view, or None if the node has stopped.

        No later commit will get such a timestamp. The unit is microseconds since the Unix epoch.
        """

    def doubtful_periods(self) -> list[tuple[int, int]]:
        """Return the periods whose timestamps may be wrong, besides the stored ones (`journal.trusted_time`)."""

    def host_ahead_us(self) -> int:
        """Return how far this host's clock is ahead of the journal's time, or behind if negative. 0 if they agree."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Backend:
    """What `Services` is built on. No field has a default, so that none can be forgotten.

    Attributes:
        remote: What a stateless gateway knows of the storage nodes. None if `view` has the tables.
        next_transaction_id, several_ids: Return one unique 63-bit id, and the requested number of them.
        node_id: The id of this node, which is part of row ids.
        stream: The journal tail that serves change streams. None: change streams are unavailable.
        region: The other SQL nodes of this node's region.
        hurry: Asks the journal to bring `view` up to date now.
        member_formats: Returns the record format that each member reads, by name.
        possible_sql_members: Returns the names of the members that may serve SQL, whether or not they can be reached.
        begin_derivation, member_room_bytes: See `frontend.services.index_derivation`.
        leads: Returns whether this node runs the cluster-wide jobs.
        in_background: Schedules one step of a job. While clients are using the event loop, each step is followed by a
            pause of about its own length (`journal.pacing`), so that the job does not starve them.
        later: Schedules a callback after a number of seconds.
        monotonic: A monotonic clock, in seconds; virtual in simulations.
    """

    view: StorageView
    remote: GatewayView | None
    journal: Journal
    history: History
    next_transaction_id: Callable[[], int]
    several_ids: Callable[[int], Iterable[int]]
    node_id: int
    reads: StrongReads
    stream: JournalTailer | None
    region: Region
    hurry: Callable[[], None]
    is_multi_region: Callable[[], bool]
    member_formats: Callable[[], Mapping[str, int]]
    possible_sql_members: Callable[[], Iterable[str]]
    begin_derivation: BeginLarge
    member_room_bytes: Callable[[], int]
    fetch_ranges: Callable[[], Coroutine[Any, Any, Overview | None]]
    leads: Callable[[], bool]
    in_background: Callable[[Callable[[], None]], object]
    later: Callable[[float, Callable[[], None]], object]
    monotonic: Callable[[], float]

    @property
    def timelines(self) -> Timelines:
        """Return the timeline history: the restores from which this database descends."""
        return self.stream.log.timelines if self.stream is not None else Timelines()

    def node_formats(self) -> dict[str, int]:
        """Return the record format that each node reads, by name (`frontend.sql.ddl.format_gate`)."""
        view = self.view
        storage = {each.name: each.record_format for each in read_nodes(view.store, view.snapshot)}
        return {**gateway_formats(view), **storage, **self.member_formats()}
