"""The messages between the service and its processes (`frontend.offload.channel`).

    service ──a socket──▶ fork server ──fork──▶ a process that reads `Start` from that socket
    service ──Client, PeerSocket, Wake, Sleep, …, end of file──▶ cluster ──Forked, Status, Stopping, Stopped──▶ service

End of file asks a cluster to stop, and tells the service that the process has exited. A tenant may have taken over
its cluster, so the service validates what a cluster sends, and never unpickles it.
"""

from __future__ import annotations

import math
from typing import Annotated, Literal, get_args

import msgspec

from deploy.control.service.detours import Detours, NodeAddresses
from deploy.control.service.streams import Grant, GrantWanted, StreamOrders, StreamReport
from deploy.server.config import Config
from deploy.server.confinement import Confinement
from deploy.server.node.secondary_messages import LocalTables
from frontend.offload.channel import PICKLE, Codec
from frontend.wire.handover import Client as Client
from frontend.wire.handover import Move as Move
from frontend.wire.handover import PeerEndpoint
from journal.configuration import MEMBERS_MAX
from journal.raft.free_space import UNLIMITED
from journal.settings import AppliedBy

BUSY_SHARES = (0.3, 0.7)
"""A gateway retires if the serving nodes use less than the first on average, and one is added above the second."""
MOVES_MAX = 16
"""How many sessions of one process may be looking for a node at a time."""
Demand = Literal["starting", "active", "suspended", "ending", "none"]
Time = Annotated[float, msgspec.Meta(ge=0)]  # which excludes NaN
Label = Annotated[str, msgspec.Meta(max_length=200)]
_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 54)]
_Dpus = Annotated[float, msgspec.Meta(ge=0, le=1e12)]
MESSAGE_BYTES_MAX = 16 << 20


class Limits(msgspec.Struct, frozen=True):
    """What the quotas of its account leave to a node.

    Attributes:
        size_bytes: The logical size that its tables may have.
        room_bytes, spare_bytes: The further disk space for new rows, and for anything, such as deletions and sorts.
        may_deliver: Its webhooks and streams may send.
    """

    size_bytes: int = UNLIMITED
    room_bytes: int = UNLIMITED
    spare_bytes: int = UNLIMITED
    connections: int = UNLIMITED
    may_deliver: bool = True


class Upload(msgspec.Struct, frozen=True):
    """Write to the archive for this long, if that is in this folder of the backup target."""

    folder: str
    seconds: float


class Metered(msgspec.Struct, frozen=True):
    """What a SQL node or a member uses.

    Attributes:
        size: A member's latest commit timestamp (µs) and the logical size of its tables, if those have changed.
        work: The DPUs since its previous message, in the order of `bills.KINDS`.
    """

    size: tuple[_Count, _Count] | None = None
    connection_count: _Count = 0
    temporary_bytes: _Count = 0
    work: Annotated[tuple[_Dpus, ...], msgspec.Meta(min_length=5, max_length=5)] = (0.0,) * 5


class Start(msgspec.Struct, frozen=True):
    """Run a node. This is the first message to a new process.

    Attributes:
        has_demand: False if the node starts only because others hold it.
        due_at: When the node's previous process expected work, on the monotonic clock.
        stopped_at, applied_by: See `ReplicaSettings`.
        confinement: None unless accounts are isolated.
        size_bytes: The last known size of the tables. It counts against `limits` until all ranges have reported theirs.
        service_directory: That of the service, to which the node also sends its log.
        survivor_position: See `Membership`.
        tables: See `Node`.
    """

    config: Config
    number: int
    idle_seconds: float
    has_demand: bool = True
    due_at: float = math.inf
    stopped_at: float = math.inf
    streams: StreamOrders = StreamOrders()
    confinement: Confinement | None = None
    applied_by: AppliedBy = ()
    peers: tuple[PeerEndpoint, ...] = ()
    limits: Limits = Limits()
    size_bytes: int = 0
    detours: Detours = {}
    service_directory: str = ""
    addresses: NodeAddresses = {}
    survivor_position: int | None = None
    tables: LocalTables | None = None


class Reroute(msgspec.Struct, frozen=True):
    """Reach these hosts through others from now on, and all the rest directly. Find these nodes at these addresses."""

    detours: Detours
    addresses: NodeAddresses


class PeerSocket(msgspec.Struct, frozen=True):
    """Serve the attached socket of another node, from which nothing has been read. The node may still be starting."""


class Wake(msgspec.Struct, frozen=True):
    """End a pause, and take up demand if it is a caller that needs the node and not a hold."""

    has_demand: bool


class Cancel(msgspec.Struct, frozen=True):
    """A client's CancelRequest."""

    process_id: int
    secret: int


class Reload(msgspec.Struct, frozen=True):
    """Load the server certificate again."""


class Sleep(msgspec.Struct, frozen=True):
    """Stop, unless `Status.sleep_at` has changed from this value. The service sends no client until it knows which.

    A node with peers or sessions refuses and ends its demand first. Without demand, a node with sessions pauses.

    Attributes:
        is_pause: The cluster's idle time has not ended, and all its nodes stay. The node refuses, and only suspends its
            demand or, without demand, pauses.
    """

    sleep_at: float
    is_pause: bool = False


class Leave(msgspec.Struct, frozen=True):
    """Stop as at the end of file, but move the sessions to the node's successor or to other nodes."""


class Shed(msgspec.Struct, frozen=True):
    """Move up to `count` sessions, active ones first. `target` is that of `Move`."""

    count: int
    target: int = 0


class Evacuate(msgspec.Struct, frozen=True):
    """The node cannot commit, so give up each session when it has no transaction.

    Attributes:
        may_move: Another node of the region can take them. Those that do not move end, and their clients reconnect.
            If only its disk is full, the node keeps those that are unable to move.
    """

    may_move: bool


class Forked(msgspec.Struct, frozen=True):
    """The first message of a process."""

    pid: int


class StorageState(msgspec.Struct, frozen=True):
    """A storage node as a member sees it. It `is_complete` if it answers, and its region has all its replicas.

    It `is_safe` if its region serves every range from two zones.
    """

    replica_count: int = 0
    is_reachable: bool = False
    is_draining: bool = False
    is_complete: bool = False
    is_safe: bool = False


class NodeLoad(msgspec.Struct, omit_defaults=True):
    """What the fleet scales a cluster and routes its clients by. Only members report on the journal and the tables.

    Attributes:
        busy: The share of its time, from 0 to 1, in which the node has run or waited for a core.
        is_ready: It can commit, and read all tables.
        is_stranded: It is not ready, and has just been refused a strong read, as any of its clients would be.
        active_count: Its clients, without the sessions that have been idle since the last report.
        size_bytes: The approximate size of all tables and indexes.
        uses_columns: It has recently run an analytic query on columns.
        storage: The storage nodes in the range map, by name.
        voters: The names of the voting members, according to its log.
        is_current: A quorum has just confirmed that it has every commit. Its disk may be full.
        is_archived: Every key can be restored from the archive.
        awaits_base: Its archive has no base snapshot by range, or is getting one.
        has_archive_error: Its latest attempt to update the archive has failed.
        has_slow_disk: Its disk is much slower than those of a majority (`journal.raft.slowness`).
        has_slow_network: It needs a link that is slow, loses packets or keeps failing to reach a majority.
        has_been_slow: It still counts as slow for either reason, although it may have been idle or quick since.
        cores, cores_max: The share of a core that it has used, and that its CPU quota lets it use. A node of release
            0.2.0 reports neither.
        commits_per_second: The write transactions of its own sessions.
    """

    busy: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.0
    client_count: int = 0
    is_ready: bool = False
    active_count: int = 0
    size_bytes: int = 0
    uses_columns: bool = False
    storage: dict[str, StorageState] = {}
    voters: Annotated[frozenset[Label], msgspec.Meta(max_length=MEMBERS_MAX)] = frozenset()
    is_current: bool = False
    has_tables: bool = True
    is_archived: bool = False
    awaits_base: bool = False
    is_stranded: bool = False
    has_archive_error: bool = False
    has_slow_disk: bool = False
    has_slow_network: bool = False
    has_been_slow: bool = False
    cores: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.0
    cores_max: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.0
    commits_per_second: Annotated[float, msgspec.Meta(ge=0, le=1e9)] = 0.0

    @property
    def used(self) -> float:
        """Return the share of its capacity that it has used. Unlike `busy`, that falls when its host is overloaded."""
        return min(self.cores / self.cores_max, 1.0) if self.cores_max else self.busy


class Status(msgspec.Struct, frozen=True):
    """The cluster is ready. Sent after every change, and regularly as a heartbeat.

    Attributes:
        sleep_at: When the cluster's idle time ends, on the monotonic clock. None while it is in use or has work to do.
        private_bytes: The memory that the process and its forked workers do not share with other clusters.
        is_refusal: This is the answer to `Sleep`: the cluster stays awake.
        demand: Whether the node needs its peers. While that is starting, it waits for them and takes no clients.
            While it is suspended, they must stay but may pause. While it is ending, the node makes its last commits.
        is_paused: The node does nothing until one of its sessions or the service sends something.
        suspend_at: From when its demand may be suspended, on the monotonic clock, or None if it may not.
    """

    sleep_at: Time | None
    private_bytes: int
    is_refusal: bool = False
    demand: Demand = "active"
    is_paused: bool = False
    load: NodeLoad | None = None
    suspend_at: Time | None = None


class Login(msgspec.Struct, frozen=True):
    """A login, which was refused if it has a `reason`. What is unknown is empty."""

    role: str
    database: str
    address: str
    principal: str
    reason: str


LOGINS_MAX = 1000
COUNTERS = (
    "boreal_transactions", "boreal_errors", "boreal_lock_waits", "boreal_region_wait_seconds",
    "boreal_cross_region_lock_round_trips", "boreal_dpus", "boreal_statement_read_bytes",
    "boreal_statement_written_bytes", "boreal_commit_seconds",
)  # fmt: skip
GAUGES = ("boreal_sessions", "boreal_transactions_open", "boreal_memory_used_bytes", "boreal_view_file_bytes")
HOST_COUNTERS = (
    "boreal_log_synchronization_seconds", "boreal_loop_wait_seconds", "boreal_replication_lag_seconds",
    "boreal_remote_reads", "boreal_remote_reads_repeated", "process_cpu_seconds",
)  # fmt: skip
"""These are added up over all nodes of a host. Like `OPERATOR_GAUGES`, they are hidden from tenants."""
OPERATOR_GAUGES = (
    "boreal_ready", "boreal_disk_synchronization_seconds", "boreal_member_connected", "boreal_member_entries_behind",
    "boreal_feed_lag_seconds", "boreal_ranges", "boreal_storage_node_reachable", "boreal_storage_node_disk_free_ratio",
    "boreal_clock_distrusted", "boreal_journal_held", "boreal_journal_event_bytes", "boreal_lock_waiting",
    "boreal_oldest_snapshot_age_seconds", "process_resident_memory_bytes", "boreal_archive_lag_seconds",
    "boreal_archive_failing", "boreal_history_ratio", "boreal_clock_ahead_seconds", "boreal_clock_expiry_lag_seconds",
    "boreal_member_slow", "boreal_member_delayed", "boreal_scrub_problems", "boreal_scrub_timestamp_seconds",
)  # fmt: skip
Series = tuple[Label, Annotated[tuple[tuple[Label, Label], ...], msgspec.Meta(max_length=8)]]
"""The name of a time series, and the names and values of its labels."""


class Activity(msgspec.Struct, frozen=True):
    """What has happened in a cluster since its previous `Activity`.

    Attributes:
        logins: At most `LOGINS_MAX` distinct logins, and how often each has occurred.
        increases, gauges: By how much the counters above have risen, and the current values of the gauges.
    """

    logins: list[tuple[Login, int]]
    increases: list[tuple[Series, float]]
    gauges: list[tuple[Series, float]]


class Stopping(msgspec.Struct, frozen=True):
    """The cluster takes no more clients."""


class LoggedIn(msgspec.Struct, frozen=True):
    """A `Client` has logged in, so its cluster's account pays for it from now on."""

    address: Label
    port: int


class Locked(msgspec.Struct, frozen=True):
    """The node cannot start, because its KMS key is inaccessible."""


class Stopped(msgspec.Struct, frozen=True):
    """The cluster has stopped cleanly. It must be woken at the Unix time `wake_at`, unless that is None.

    If it `is_forwarding`, its process stays for the clients of moved sessions, but no longer uses the node's files.
    """

    wake_at: Time | None
    is_forwarding: bool = False


Message = (
    Start | Client | PeerSocket | Wake | Cancel | Reload | Sleep | Leave | Shed | Evacuate | Move | Reroute
    | Forked | Status | Activity | Stopping | Locked | LoggedIn | Stopped
    | StreamOrders | Grant | StreamReport | GrantWanted | Limits | Metered | Upload
)  # fmt: skip
_FROM_CLUSTER = {kind.__name__: kind for kind in get_args(Message) if kind not in (Start, Reroute)}


def _decode_from_cluster(body: bytes) -> object:
    name, fields = msgspec.msgpack.decode(body, type=tuple[Label, msgspec.Raw])
    if name not in _FROM_CLUSTER:
        raise ValueError(f"there is no message {name!r}")
    return msgspec.msgpack.decode(fields, type=_FROM_CLUSTER[name])


SERVICE_CODEC = Codec(PICKLE.encode, _decode_from_cluster, MESSAGE_BYTES_MAX)
CLUSTER_CODEC = Codec(lambda message: msgspec.msgpack.encode((type(message).__name__, message)), PICKLE.decode)
