"""Limits and timing settings of a journal replica."""

from __future__ import annotations

import math
from dataclasses import dataclass

WINDOW_US_DEFAULT = 5 * 60 * 1_000_000
WINDOWS_KEPT = 3
"""Number of adjudication windows of events that are retained, in log time, unless a floor has been committed.

The adjudicator may need one window (`Adjudicator.judge`). The others let clients look up the status of their
transactions.
"""
BULK_KEYS_MAX_DEFAULT = 100_000
KEYS_MAX_DEFAULT = 3_000_000

AppliedBy = tuple[tuple[str, tuple[int, int]], ...]


@dataclass(frozen=True)
class ReplicaSettings:
    """Limits and timing settings of a replica. Sizes in bytes refer to encoded data."""

    node: int = 0
    name: str = "node-0"
    cluster: str = "boreal"
    region: str = ""
    directory: str = "journal"
    base_directory: str = ""
    """Directory for a base snapshot received from another member (`journal.feeds.base_transfer`). If empty, this member
    either needs no base snapshot or stops when it does.
    """
    joining: bool = False
    """If True, a node with an empty directory copies the journal from its peers and waits to be added to the cluster.
    If False, it starts as a founding member.
    """
    witness: bool = False
    """Whether this node has only the journal role. A witness votes, but leads only if no other member can."""
    has_tables: bool = True
    """Whether this node needs a base snapshot with the tables, or only one with the system keys."""
    runs_sql: bool = True
    """Whether this node serves SQL, unless it is a witness."""
    window_us: int = WINDOW_US_DEFAULT
    bulk_keys_max: int = BULK_KEYS_MAX_DEFAULT
    window_keys_max: int = KEYS_MAX_DEFAULT
    """How many keys of the conflict window stay in memory. The adjudicator reloads older ones from the event log."""
    entry_bytes_max: int = 1 << 20
    """Maximum size of a batch or fragment. Larger proposals are split into fragments."""
    block_proposals_max: int = 1024
    turn_bytes_max: int = 4 << 20
    """Maximum size of the entries ordered between two fsyncs."""
    waiting_proposals_max: int = 20_000
    """Maximum number of proposals waiting to be ordered or, on a follower, forwarded and not yet decided."""
    waiting_bytes_max: int = 32 << 20
    transaction_bytes_max: int = 16 << 30
    staged_bytes_max: int = 32 << 30
    """Maximum total size of large transactions in progress. Their fragments prevent compaction of the Raft log."""
    raft_segment_bytes: int = 32 << 20
    event_segment_bytes: int = 64 << 20
    events_compressed: bool = False
    """Whether large records of the event log are written compressed."""
    compact_bytes: int = 64 << 20
    """The Raft log is compacted when it exceeds this size."""
    lagging_bytes_max: int = 1 << 30
    """Above this size, a lagging peer no longer delays compaction."""
    peer_bytes_in_flight_max: int = 8 << 20
    """Maximum size of the unacknowledged entries sent to one peer. At the limit, the peer receives only heartbeats."""
    event_log_sync_seconds: float = 2.0
    heartbeat_seconds: float = 0.1
    election_seconds_min: float = 0.6
    election_seconds_max: float = 1.2
    unknown_after_seconds: float = 10.0
    """A proposal whose leader was deposed or disconnected gets the verdict UNKNOWN after this time, or sooner if no
    leader is reachable.
    """
    read_timeout_seconds: float = 1.0
    """A strong read that cannot be confirmed within this time is rejected."""
    drain_seconds: float = 5.0
    transfer_seconds: float = 2.0
    """A leadership transfer that has not succeeded within this time is canceled."""
    leader_preferred: str = ""
    """Name of the member that should be the leader whenever possible."""
    stopped_at: float = math.inf
    """A monotonic time, in seconds, after which no earlier process of this member has run. Infinity if unknown. Leader
    leases are unsound if it is too early (journal/PROOFS.md).
    """
    applied_by: AppliedBy = ()
    """(member, (term, index)) of entries that members are known to have applied (`journal.runtime.histories`)."""
