"""The node's metrics, served at `GET /metrics` and documented in the generated docs/reference/metrics.md.

**To add a metric**, add it to `METRICS` and run `python -m deploy.tools.cli.reference`. There is no other list.

- State that the node already has is read at scrape time: `value` receives the `Node`, from which everything is
  reachable.
- Occurrences are counted where they happen, in a plain attribute (`self.made += 1`) or, with a label, in a
  `collections.Counter` (`errors_sent[sqlstate] += 1`), which `value` reads. Session activity is counted in the shared
  `Services`; `SessionCommit._decided` is where a change is known to have committed. Counters live as long as the
  process, as Prometheus expects.
- Durations are recorded where they happen, in a `journal.histogram.Histogram` (`self.commits.observe(seconds)`), which
  `value` returns.
- With `labels`, `value` returns a mapping from label values to numbers: {"40001": 3}, or {("north", "n1"): 3} for
  several labels. Each label value is a time series, so keep the cardinality low (never use a key, free text or an
  address).
- If each process of a node with `processes` has its own value, set `combine`. Otherwise the main process's is reported.
"""

from __future__ import annotations

import math
import resource
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from operator import add
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple, Protocol, cast, get_args

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector

from deploy.server.backup.status_file import BackupRecord, read_record
from deploy.server.certificates import certificate_expiry_times
from deploy.server.monitoring.metric_history import count_lock_waiting
from frontend.session.state.client import clients_of
from frontend.transaction.dpu import Dpus
from frontend.transaction.region_waits import CAUSES
from frontend.wire.codec.messages import errors_sent
from journal.histogram import Histogram
from journal.process_time import trusted_time
from journal.system import resident_bytes
from storage import waiting

if TYPE_CHECKING:
    from deploy.server.backup.archiver import Archiver
    from deploy.server.config import Config
    from deploy.server.data.disk_space import DiskSpace
    from deploy.server.data.retention import RetainedEvents, Retention
    from deploy.server.data.scrub import Scrubber
    from deploy.server.data.version_limit import VersionLimit
    from deploy.server.monitoring.loop_lag import LoopLagMonitor
    from deploy.server.monitoring.samples import Samples
    from frontend.services.node_state import Services
    from frontend.services.usage import Totals
    from journal.runtime.replica import Replica
    from journal.runtime.report import MemberStatus
    from journal.trusted_time import ClockReport
    from storage.ranges.placer import Placer
    from storage.ranges.remote_store import RemoteStore
    from storage.ranges.reports import NodeOverview
    from storage.view import StorageView

Labelled = Mapping[str, float] | Mapping[tuple[str, ...], float]


class JournalPart(Protocol):
    """What metrics read of `deploy.server.node.journal_part.JournalPart`."""

    view: StorageView | None
    placer: Placer | None

    @property
    def lag_seconds(self) -> float | None:
        """Return how far a client of the members is behind them, or None on a member."""

    @property
    def versions(self) -> VersionLimit:
        """Return the disk's limit on old row versions."""

    @property
    def range_views(self) -> Sequence[StorageView] | None:
        """Return the views of a storage node's replicas, or None on any other node."""

    def clock_report(self) -> ClockReport:
        """Return what is wrong with this host's clock."""


class Memory(Protocol):
    """What metrics read of `deploy.server.node.memory.MemoryGuard`."""

    limit_bytes: int
    ended_count: int

    def used_bytes(self) -> int:
        """Return the memory of the node and its forked workers."""


class SecondaryProcesses(Protocol):
    """What metrics read of `deploy.server.node.secondary_supervisor.SecondaryProcesses`."""

    restarts_count: int

    @property
    def missing(self) -> list[int]:
        """Return the numbers of the secondary processes that take no new clients."""

    def samples(self) -> list[Samples]:
        """Return the secondary processes' last metrics."""


class Node(Protocol):
    """The parts of a node that metrics read."""

    config: Config
    loop_waiting: LoopLagMonitor

    @property
    def memory(self) -> Memory:
        """Return the guard of `memory_bytes`."""

    @property
    def secondaries(self) -> SecondaryProcesses | None:
        """Return the secondary processes, or None if the node has none."""

    @property
    def journal(self) -> JournalPart:
        """Return the node's access to the journal, with its views."""

    @property
    def replica(self) -> Replica:
        """Return the journal replica. The node must be a member."""

    @property
    def services(self) -> Services | None:
        """Return the state of the SQL sessions, or None if the node runs no SQL."""

    @property
    def disk(self) -> DiskSpace:
        """Return the space on the file system of the data directory."""

    @property
    def archiver(self) -> Archiver | None:
        """Return the archiver of a member that has an archive."""

    @property
    def retention(self) -> Retention | None:
        """Return the journal retention of a member."""

    @property
    def scrubber(self) -> Scrubber:
        """Return the scrubber."""

    @property
    def is_ready(self) -> bool:
        """Check whether the node is ready to serve clients."""


Kind = Literal["gauge", "counter", "histogram"]


class Metric(NamedTuple):
    """Definition of one metric.

    Attributes:
        name: The base name. `_total` is appended for a counter, and `_bucket`, `_sum` and `_count` for a histogram.
        help: Description for operators.
        value: Callback that returns the current value, or a mapping by label values. It returns None if the metric does
            not apply to the node (a witness has no sessions, for example).
        labels: The label names.
        combine: Combines the values of two of the node's processes. None means that only the main process's counts.
    """

    kind: Kind
    name: str
    help: str
    value: Callable[[Node], float | Labelled | Histogram | None]
    labels: tuple[str, ...] = ()
    combine: Callable[[float, float], float] | None = None

    @property
    def series(self) -> tuple[str, ...]:
        """Return the names of the metric's time series in Prometheus."""
        endings = {"gauge": ("",), "counter": ("_total",), "histogram": ("_bucket", "_sum", "_count")}
        return tuple(self.name + ending for ending in endings[self.kind])


gauge, counter, histogram = (partial(Metric, kind) for kind in get_args(Kind))


def transactions_open(services: Services) -> int:
    """Count the sessions that are inside a transaction block."""
    return sum(session.transaction_status != "I" for session in services.sessions.open)


def _outcomes(services: Services) -> dict[str, float]:
    counts = services.sessions.counts.values()
    return {
        "committed": sum(each.committed for each in counts),
        "rolled back": sum(each.rolled_back for each in counts),
    }


def _used(services: Services) -> Totals:
    services.usage.poll()
    return services.usage.totals


def _dpus(node: Node) -> dict[str, float] | None:
    if node.services is None:
        return None
    used = _used(node.services)
    return {kind: getattr(used, f"{kind}_dpu") for kind in Dpus._fields}


def _cpu_seconds(node: Node) -> float:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


def _backup(value: Callable[[BackupRecord], float]) -> Callable[[Node], float | None]:
    """Build a metric callback that reads the last backup's status, and returns None if there is none."""

    def read(node: Node) -> float | None:
        record = read_record(Path(node.config.node.data_directory))
        return None if record is None else value(record)

    return read


def _served(value: Callable[[Services], float | Labelled]) -> Callable[[Node], float | Labelled | None]:
    """Build a metric callback that reads the SQL services, and returns None on a node that runs no SQL."""
    return lambda node: None if node.services is None else value(node.services)


def _replicated(value: Callable[[Replica], float | Histogram]) -> Callable[[Node], float | Histogram | None]:
    """Build a metric callback that reads the journal replica, and returns None on a node that is not a member."""
    return lambda node: value(node.replica) if node.config.node.is_member else None


def _kept(value: Callable[[RetainedEvents], float]) -> Callable[[Node], float | None]:
    """Build a metric callback that reads the journal's retention state."""
    return lambda node: None if node.retention is None else value(node.retention.kept)


def _viewed(value: Callable[[StorageView], float]) -> Callable[[Node], float | None]:
    """Build a metric callback that reads the node's whole view or system view, and returns None on a witness."""
    return lambda node: None if node.journal.view is None else value(node.journal.view)


def _stored(name: str) -> Callable[[Node], float | None]:
    """Build a metric callback that adds up a RocksDB property of the node's storage views."""

    def total(node: Node) -> float | None:
        view, replicas = node.journal.view, node.journal.range_views or ()
        return None if view is None else sum(each.files.rocksdb_property(name) for each in (view, *replicas))

    return total


def _remote(value: Callable[[RemoteStore], float | Labelled]) -> Callable[[Node], float | Labelled | None]:
    """Build a metric callback that reads the store of a stateless gateway, and returns None on any other node."""

    def read(node: Node) -> float | Labelled | None:
        is_stateless = node.services is not None and node.config.node.kind == "gateway"
        return value(cast("RemoteStore", node.services.view.store)) if node.services and is_stateless else None

    return read


def _storage_nodes(value: Callable[[NodeOverview], float | None]) -> Callable[[Node], Labelled]:
    """Build a metric callback that returns one value per storage node, as seen from a member."""

    def values(node: Node) -> Labelled:
        nodes = node.journal.placer.nodes_overview() if node.journal.placer is not None else ()
        found = {each.name: value(each) for each in nodes if each.replicas or not each.is_draining}
        return {name: number for name, number in found.items() if number is not None}

    return values


def _ranges(node: Node) -> Labelled:
    placer = node.journal.placer
    return {} if placer is None else {str(serving): count for serving, count in placer.serving_counts().items()}


def _members(value: Callable[[MemberStatus], float | None]) -> Callable[[Node], Labelled]:
    """Build a metric callback that returns one value per cluster member, as seen from this node."""

    def values(node: Node) -> Labelled:
        members = node.replica.report().members if node.config.node.members and node.config.node.is_member else ()
        found = {each.name: value(each) for each in members}
        return {name: number for name, number in found.items() if number is not None}

    return values


METRICS: tuple[Metric, ...] = (
    gauge(
        "boreal_ready",
        "1 if the node is serving clients and can commit writes, otherwise 0.",
        lambda node: node.is_ready,
    ),
    gauge(
        "boreal_disk_size_bytes", "Size of the file system of the data directory.", lambda node: node.disk.total_bytes
    ),
    gauge(
        "boreal_disk_free_bytes",
        "Free space on the file system of the data directory, including the reserve.",
        lambda node: node.disk.free_bytes,
    ),
    gauge(
        "boreal_disk_room_bytes",
        "Free disk space beyond the reserve (`disk_reserve_bytes`). At 0, the disk counts as full.",
        lambda node: max(node.disk.room_bytes, 0),
    ),
    gauge(
        "boreal_disk_until_full_seconds",
        "Time until the disk is full, at the rate of the last hour. +Inf if the free space is not shrinking, and in "
        "a node's first five minutes unless the space is low.",
        lambda node: math.inf if (seconds := node.disk.seconds_until_full) is None else seconds,
    ),
    gauge(
        "boreal_disk_synchronization_seconds",
        "Recent average fsync latency of the Raft log. Every COMMIT waits for an fsync.",
        _replicated(lambda replica: replica.driver.disk_seconds),
    ),
    histogram(
        "boreal_log_synchronization_seconds",
        "Latency of each fsync of the Raft log. One fsync serves all COMMITs that are waiting for it.",
        _replicated(lambda replica: replica.driver.synchronizations),
    ),
    histogram(
        "boreal_commit_seconds",
        "Commit latency of write transactions: time spent waiting for the journal, including fsync, replication "
        "and queuing.",
        lambda node: None if node.services is None else node.services.committer.commits,
        combine=add,
    ),
    histogram(
        "boreal_replication_lag_seconds",
        "Time from a transaction's commit until this member applied it, by this host's clock. Sampled once per "
        "applied batch, for its newest transaction. Reported only by the members of a cluster.",
        lambda node: node.replica.reads.lag if node.config.node.members and node.config.node.is_member else None,
    ),
    gauge(
        "boreal_feed_lag_seconds",
        "On a gateway or storage node, the age of the latest instant up to which it is known to have every commit. An "
        "idle node learns this five times a second.",
        lambda node: node.journal.lag_seconds,
    ),
    counter(
        "boreal_row_cache_lookups",
        "Lookups in the row cache of a stateless gateway, by result: `hit` or `miss`. A statement that runs again "
        "after a miss then counts a hit as well.",
        _remote(lambda store: {"hit": store.lookups_count - store.misses_count, "miss": store.misses_count}),
        labels=("result",),
        combine=add,
    ),
    counter(
        "boreal_remote_reads",
        "Requests from a stateless gateway to storage nodes, without those of forked workers.",
        _remote(lambda store: store.router.requests_count),
        combine=add,
    ),
    counter(
        "boreal_remote_read_waits",
        "Times that a statement or a DDL job had to wait for such requests. Requests sent together count once.",
        _remote(lambda _: waiting.waits_count - waiting.background_waits_count),
        combine=add,
    ),
    counter(
        "boreal_remote_reads_repeated",
        "Times that such a request was sent again, because a replica was slow, behind or unreachable.",
        _remote(lambda store: store.router.repeats_count),
        combine=add,
    ),
    counter(
        "boreal_remote_reads_failed",
        "Requests to storage nodes that no replica answered in time, or whose snapshot was too old.",
        _remote(lambda store: store.router.failures_count),
        combine=add,
    ),
    gauge(
        "boreal_range_replicas",
        "Range replicas that this storage node has open. The `boreal_view_` metrics give their size.",
        lambda node: None if (views := node.journal.range_views) is None else len(views),
    ),
    gauge(
        "boreal_ranges",
        "Key ranges by their number of reachable replicas that serve reads. Reported by members.",
        _ranges,
        labels=("replicas",),
    ),
    gauge(
        "boreal_storage_node_reachable",
        "1 if the storage node answers this member. Not reported for a node that has been drained.",
        _storage_nodes(lambda each: each.is_reachable),
        labels=("node",),
    ),
    gauge(
        "boreal_storage_node_disk_free_ratio",
        "The free share of the storage node's disk, from 0 to 1. Reported by members. Add storage nodes as it falls.",
        _storage_nodes(
            lambda each: (each.disk_free_bytes or 0) / each.disk_total_bytes if each.disk_total_bytes else None
        ),
        labels=("node",),
    ),
    histogram(
        "boreal_loop_wait_seconds",
        "Event loop lag: how long a request waits before the node can start on it. Sampled four times a second, "
        "accurate to about a millisecond.",
        lambda node: node.loop_waiting.waits,
        combine=add,
    ),
    gauge(
        "boreal_certificate_expires_timestamp_seconds",
        "Expiry time of the certificate in each setting, in seconds since the Unix epoch.",
        lambda node: certificate_expiry_times(node.config),
        labels=("setting",),
    ),
    gauge(
        "boreal_scrub_timestamp_seconds",
        "When the scrub last read the tables, the journal or the archive in full, in seconds since the Unix epoch. Not "
        "reported before the first pass has ended.",
        lambda node: {str(each.place): each.read_at for each in node.scrubber.places if each.read_at},
        ("place",),
    ),
    gauge(
        "boreal_scrub_problems",
        "Damage that the scrub could not repair, plus 1 if its latest pass has failed. `boreal status` says more.",
        lambda node: {str(each.place): len(each.damage) + bool(each.error) for each in node.scrubber.places},
        ("place",),
    ),
    gauge(
        "boreal_backup_timestamp_seconds",
        "When this node's backup was last up to date with the journal, in seconds since the Unix epoch. Not "
        "reported if the node has never been backed up.",
        _backup(lambda record: record.at),
    ),
    gauge(
        "boreal_backup_overdue",
        "1 if the backup is overdue: about 10 minutes late with `--follow`, otherwise about 26.5 hours after the "
        "last backup.",
        _backup(lambda record: record.is_overdue(trusted_time())),
    ),
    gauge(
        "boreal_sessions",
        "Connected client sessions.",
        _served(lambda services: len(services.sessions.open)),
        combine=add,
    ),
    gauge("boreal_transactions_open", "Sessions inside a transaction block.", _served(transactions_open), combine=add),
    counter(
        "boreal_transactions",
        "Client transactions on this node, including read-only ones, by outcome: `committed` or `rolled back`.",
        lambda node: None if node.services is None else _outcomes(node.services),
        labels=("outcome",),
        combine=add,
    ),
    gauge(
        "boreal_followers",
        "Change stream (CDC) consumers on this node: HTTP streams and replication connections.",
        _served(lambda services: len(services.backend.stream.readers) if services.backend.stream is not None else 0),
        combine=add,
    ),
    counter(
        "boreal_errors",
        "Errors sent to clients, by SQLSTATE. `40001` is a serialization failure, which the client should retry.",
        lambda node: errors_sent,
        labels=("sqlstate",),
        combine=add,
    ),
    gauge("boreal_lock_waiting", "Sessions currently waiting for a lock.", _served(count_lock_waiting), combine=add),
    counter(
        "boreal_lock_waits",
        "Number of times a session has waited for a row lock, a DDL lock or an advisory lock.",
        _served(lambda services: services.row_locks.waits_count),
        combine=add,
    ),
    counter(
        "boreal_lock_round_trips",
        "Number of times a transaction has asked other nodes for a lock, and awaited the answer.",
        _served(lambda services: services.row_locks.round_trips_count),
        combine=add,
    ),
    counter(
        "boreal_cross_region_lock_round_trips",
        "Number of times a transaction has asked another region for a lock, and awaited the answer.",
        _served(lambda services: services.row_locks.distant_round_trips_count),
        combine=add,
    ),
    counter(
        "boreal_region_wait_seconds",
        "Time for which statements have waited because the cluster has other regions, by cause: "
        + ", ".join([f"`{cause}`" for cause in CAUSES])
        + ".",
        _served(lambda services: dict(zip(CAUSES, services.region_wait_seconds, strict=True))),
        labels=("cause",),
        combine=add,
    ),
    counter(
        "boreal_deadlocks",
        "Deadlocks detected. In each, one statement failed with `40P01`.",
        _served(lambda services: services.row_locks.deadlocks.total()),
        combine=add,
    ),
    counter(
        "boreal_view_position",
        "Position of the last event applied to the storage view, which is the number of write transactions "
        "committed since the database was created.",
        _viewed(lambda view: view.frontier.position),
    ),
    gauge(
        "boreal_view_commit_timestamp_seconds",
        "Commit timestamp of the last event applied to the storage view, in seconds since the Unix epoch.",
        _viewed(lambda view: view.frontier.commit_ts / 1e6),
    ),
    gauge(
        "boreal_journal_begins_position",
        "Position of the oldest event retained in the journal, or 0 if there is none.",
        _kept(lambda kept: kept.position),
    ),
    gauge(
        "boreal_journal_begins_timestamp_seconds",
        "Commit timestamp of the oldest event retained in the journal, in seconds since the Unix epoch.",
        _kept(lambda kept: kept.commit_ts / 1e6),
    ),
    gauge(
        "boreal_journal_event_bytes",
        "Total size of the events retained in the journal.",
        _kept(lambda kept: kept.byte_count),
    ),
    gauge(
        "boreal_archive_lag_seconds",
        "Age of the oldest commit that the archive is not known to have.",
        lambda node: None if node.archiver is None else node.archiver.lag_seconds,
    ),
    gauge(
        "boreal_archive_failing",
        "1 if the latest attempt to update or read the archive has failed. `boreal status` shows the reason.",
        lambda node: None if node.archiver is None else bool(node.archiver.state.error),
    ),
    gauge(
        "boreal_history_ratio",
        "Size of the journal or of the old row versions, compared with what the disk allows. Above 1, the oldest are "
        "given up.",
        lambda node: max(node.journal.versions.fill, node.retention.fill if node.retention is not None else 0),
        combine=max,
    ),
    gauge(
        "boreal_journal_held",
        "1 if events beyond the retention limits cannot be removed yet. `boreal status` shows the reason.",
        _kept(lambda kept: bool(kept.held_by)),
    ),
    gauge(
        "boreal_oldest_snapshot_age_seconds",
        "How far the oldest open snapshot is behind the newest one. Row versions superseded since then cannot be "
        "garbage-collected.",
        _served(lambda services: (services.view.snapshot - services.oldest_snapshot()) / 1e6),
        combine=max,
    ),
    gauge(
        "boreal_cached_plans",
        "Plans in the shared plan caches.",
        _served(lambda services: len(services.planner.plans.entries) + len(services.planner.prepared_plans.entries)),
        combine=add,
    ),
    gauge(
        "boreal_view_memtable_bytes",
        "Size of the storage views' RocksDB memtables (data not yet flushed to files).",
        _stored("rocksdb.cur-size-all-mem-tables"),
    ),
    gauge(
        "boreal_view_file_bytes", "Size of the storage views' live SST files.", _stored("rocksdb.live-sst-files-size")
    ),
    gauge(
        "boreal_view_keys_estimated",
        "RocksDB's estimate of the number of key versions in the storage views.",
        _stored("rocksdb.estimate-num-keys"),
    ),
    gauge(
        "boreal_reads_local",
        "1 if this node confirms strong reads by itself, as it does with the leader lease or a read lease.",
        _served(lambda services: services.backend.reads.path == "local"),
    ),
    gauge(
        "boreal_clock_trusted",
        "1 if comparison with the other members' clocks shows that this host's clock is within its error bound.",
        _replicated(lambda replica: replica.reads.clock_trusted),
    ),
    gauge(
        "boreal_clock_distrusted",
        "1 if comparison with the other members' clocks shows that this host's clock skew exceeds its error bound.",
        _replicated(lambda replica: replica.reads.clock_watch.distrusted),
    ),
    gauge(
        "boreal_clock_ahead_seconds",
        "How far this host's clock is ahead of the journal's time, or behind if negative. 0 if they agree.",
        lambda node: node.journal.clock_report().host_ahead_us / 1e6,
    ),
    gauge(
        "boreal_clock_expiry_lag_seconds",
        "How far the time by which history expires is held back, because the time of day has jumped ahead.",
        _replicated(lambda replica: replica.clock.report().expiry_lag_us / 1e6),
    ),
    gauge(
        "boreal_member_connected",
        "1 if this node can send to the member. Not reported by a single node, or for a disconnected non-voting "
        "member such as an idle gateway.",
        _members(lambda report: report.connected or (0 if report.voter else None)),
        labels=("member",),
    ),
    gauge(
        "boreal_member_slow",
        "1 if the member's network or disk is much slower than those of a majority.",
        _members(lambda report: report.is_slow),
        labels=("member",),
    ),
    gauge(
        "boreal_member_delayed",
        "1 if the member is slow, or has a slow link to the leader. It then gets no read lease.",
        _members(lambda report: report.is_delayed),
        labels=("member",),
    ),
    gauge(
        "boreal_member_round_trip_seconds",
        "Recent round trip from the member to its nearest majority of the voters.",
        _members(lambda report: None if report.round_trip_ms is None else report.round_trip_ms / 1000),
        labels=("member",),
    ),
    gauge(
        "boreal_member_entries_behind",
        "Journal entries that the member has not yet acknowledged. Only the leader reports this.",
        _members(lambda report: report.entries_behind if report.connected or report.voter else None),
        labels=("member",),
    ),
    gauge(
        "boreal_longest_slice_seconds",
        "Longest time that a single callback blocked the event loop in the last one to two minutes, measured in "
        "CPU time and accurate to about 8 ms.",
        _served(lambda services: services.watchdog.longest_slice_seconds if services.watchdog is not None else 0),
        combine=max,
    ),
    gauge(
        "boreal_copies",
        "Forked workers currently running. Each runs one long or expensive statement.",
        _served(lambda services: len(services.workers.running)),
        combine=add,
    ),
    counter(
        "boreal_copies_made",
        "Long or expensive statements that were offloaded to a forked worker.",
        _served(lambda services: services.workers.made),
        combine=add,
    ),
    counter(
        "boreal_copies_hung",
        "Forked workers that were killed because they stopped making progress.",
        _served(lambda services: services.workers.hung),
        combine=add,
    ),
    gauge(
        "boreal_vector_index_bytes",
        "Estimated memory of the vector indexes that are loaded.",
        _served(lambda services: services.vectors.size_bytes),
        combine=add,
    ),
    gauge(
        "boreal_vector_index_pending_rows",
        "Vectors that every search compares, because they have not been added to their graph or lists yet.",
        _served(lambda services: services.vectors.pending_count),
        combine=add,
    ),
    counter(
        "boreal_vector_index_searches",
        "Requests for candidates that a vector index has answered.",
        _served(lambda services: services.vectors.answered_count),
        combine=add,
    ),
    counter(
        "boreal_vector_index_refusals",
        "Searches that compared all rows because their index was not available, or not for their snapshot.",
        _served(lambda services: services.vectors.refused_count),
        combine=add,
    ),
    gauge(
        "boreal_columnar_tables",
        "Tables that the DuckDB process has as columns.",
        _served(lambda services: services.columns.table_count),
        combine=add,
    ),
    counter(
        "boreal_columnar_queries",
        "Queries that DuckDB has answered, wholly or in part.",
        _served(lambda services: services.columns.outcomes["answered"]),
        combine=add,
    ),
    counter(
        "boreal_columnar_refusals",
        "Attempts that DuckDB has not answered, because of an error, a limit or the snapshot.",
        _served(lambda services: services.columns.outcomes["refused"]),
        combine=add,
    ),
    counter(
        "boreal_dpus",
        "DPUs that this node's sessions have used: compute (CPU seconds), read, write and multi_region_write.",
        _dpus,
        labels=("kind",),
        combine=add,
    ),
    counter(
        "boreal_statement_read_bytes",
        "Bytes of rows and index entries that statements have read, cached or not.",
        _served(lambda services: _used(services).bytes_read),
        combine=add,
    ),
    counter(
        "boreal_statement_written_bytes",
        "Bytes of rows and index entries that statements have written, committed or not.",
        _served(lambda services: _used(services).bytes_written),
        combine=add,
    ),
    gauge(
        "boreal_sessions_over_budget",
        "Sessions whose statement is delayed because their role has exceeded `boreal.dpu_per_minute`.",
        _served(lambda services: sum(client.throttle.is_waiting for client in clients_of(services))),
        combine=add,
    ),
    gauge(
        "boreal_memory_used_bytes",
        "Memory of the node and its forked workers, without mapped files.",
        lambda node: node.memory.used_bytes(),
        combine=add,
    ),
    gauge("boreal_memory_limit_bytes", "The limit `memory_bytes`.", lambda node: node.memory.limit_bytes, combine=add),
    counter(
        "boreal_memory_victims",
        "Statements and sessions that were ended because the node exceeded `memory_bytes`.",
        lambda node: node.memory.ended_count,
        combine=add,
    ),
    gauge(
        "boreal_local_gateways_missing",
        "Secondary processes that take no new clients. Reported only if `processes` is more than 1.",
        lambda node: None if node.secondaries is None else len(node.secondaries.missing),
    ),
    counter(
        "boreal_local_gateway_restarts",
        "Times that a secondary process has ended or could not start, and was started again.",
        lambda node: None if node.secondaries is None else node.secondaries.restarts_count,
    ),
    gauge("process_resident_memory_bytes", "Resident memory.", lambda node: resident_bytes(), combine=add),
    counter("process_cpu_seconds", "Total user and system CPU time.", _cpu_seconds, combine=add),
)
"""All metrics, in output order."""


class NodeMetrics(Collector):
    """prometheus_client collector for `METRICS`, or for some of them."""

    def __init__(self, node: Node, metrics: Sequence[Metric] = METRICS) -> None:
        self._metrics = metrics
        self._node = node

    def collect(self) -> Iterator[CounterMetricFamily | GaugeMetricFamily | HistogramMetricFamily]:
        """Yield the current value of every metric that applies to the node."""
        # Secondary processes report their own samples, each under (metric name, label values).
        others: defaultdict[str, list[tuple[tuple[str, ...], float]]] = defaultdict(list)
        for samples in self._node.secondaries.samples() if self._node.secondaries is not None else ():
            for key, number in samples.items():
                others[key[0]].append((key[1:], number))

        for kind, name, text, read, labels, combine in self._metrics:
            if (value := read(self._node)) is None:
                continue

            # Only a metric with `combine` includes them. The others describe the node as a whole.
            series = _series(value)
            if combine is not None:
                for key, number in others[name]:
                    series[key] = combine(series.get(key, 0), number)

            # A histogram's series are its buckets, by upper bound, and its sum.
            if kind == "histogram":
                total = series.pop(("sum",))
                buckets = [(bound, count) for (bound,), count in series.items()]
                yield HistogramMetricFamily(name, text, buckets=buckets, sum_value=total)
                continue
            family = (CounterMetricFamily if kind == "counter" else GaugeMetricFamily)(name, text, labels=labels)
            for key, number in series.items():
                family.add_metric(key, number)
            yield family


def _series(value: float | Labelled | Histogram) -> dict[tuple[str, ...], float]:
    """Return a metric's numbers by their label values, as `Samples` describes them."""
    if isinstance(value, Histogram):
        return {**{(bound,): count for bound, count in value.buckets}, ("sum",): value.total}
    if isinstance(value, Mapping):
        return {(each,) if isinstance(each, str) else each: number for each, number in value.items()}
    return {(): value}


def secondary_samples(node: Node) -> tuple[Samples, Samples]:
    """Return what a secondary process adds to its node's metrics, as (counters and histograms, gauges)."""
    counters: dict[tuple[str, ...], float] = {}
    gauges: dict[tuple[str, ...], float] = {}
    for metric in METRICS:
        if metric.combine is not None and (value := metric.value(node)) is not None:
            samples = gauges if metric.kind == "gauge" else counters
            samples.update({(metric.name, *key): number for key, number in _series(value).items()})
    return counters, gauges
