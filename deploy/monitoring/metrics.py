"""The node's metrics: `GET /metrics`, and the table that docs/reference/metrics.md is made of.

**To add one**, write a `Metric` into `METRICS`, and run `python -m deploy.cli.reference`. Nothing else lists them.

- What the node knows anyway is read when somebody asks: `value` gets the `Node`, from which everything can be reached.
- What happens is counted where it happens, in a plain attribute: `self.made += 1`, or, with a label, a `collections.Counter`:
  `errors_sent[sqlstate] += 1`. `value` reads it. What sessions do is counted in the `Gateway` that they share; that a change has committed is known in
  `TransactionBlock._decided`. Such a count lasts as long as the process, as Prometheus expects.
- How long something takes goes into a `journal.histogram.Histogram` where it happens: `self.commits.observe(seconds)`. `value` gives that.
- With `labels`, `value` gives a mapping from the labels' values to numbers: {"40001": 3}, or {("north", "n1"): 3} for several labels. Their
  values must be few (never a key, a text or an address): each one is a time series.
"""

from __future__ import annotations

import resource
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple, Protocol

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector

from deploy.backup.status_file import BackupRecord, read_record
from deploy.certificates import certificates_end
from frontend.session.state.client import clients_of
from frontend.wire.codec.messages import errors_sent
from journal.histogram import Histogram

if TYPE_CHECKING:
    from deploy.config import Config
    from deploy.data.retention import Kept, Retention
    from deploy.monitoring.loop_lag import LoopWaiting
    from frontend.gateway.node_state import Gateway
    from journal.runtime.replica import Replica
    from journal.runtime.report import MemberReport

Labelled = Mapping[str, float] | Mapping[tuple[str, ...], float]


class Node(Protocol):
    """A node's parts, of which metrics tell."""

    config: Config
    replica: Replica
    gateway: Gateway | None
    retention: Retention | None
    loop_waiting: LoopWaiting

    @property
    def is_ready(self) -> bool:
        """Whether it serves."""


class Metric(NamedTuple):
    """One metric.

    Attributes:
        name: a counter gets `_total` at its end by itself, a histogram `_bucket`, `_sum` and `_count`.
        help: a sentence, for people.
        value: its value now, or one for each value of its labels; None: not here (a witness has no sessions).
        labels: their names.
    """

    name: str
    kind: Literal["gauge", "counter", "histogram"]
    help: str
    value: Callable[[Node], float | Labelled | Histogram | None]
    labels: tuple[str, ...] = ()

    @property
    def series(self) -> tuple[str, ...]:
        """The names under which Prometheus has it."""
        endings = {"gauge": ("",), "counter": ("_total",), "histogram": ("_bucket", "_sum", "_count")}
        return tuple(self.name + ending for ending in endings[self.kind])


def resident_bytes() -> int:
    """Resident memory of this process; where there is no /proc, its highest value so far."""
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()
    except OSError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024


def transactions_open(gateway: Gateway) -> int:
    """Sessions inside a transaction block."""
    return sum(session.block.status != "I" for session in gateway.sessions)


def lock_waiting(gateway: Gateway) -> int:
    """Sessions that wait for a lock."""
    return sum(bool(client.lock_wait.kind) for client in clients_of(gateway))


def _outcomes(gateway: Gateway) -> dict[str, float]:
    counts = gateway.counts.values()
    return {
        "committed": sum(each.committed for each in counts),
        "rolled back": sum(each.rolled_back for each in counts),
    }


def _processor_seconds(node: Node) -> float:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


def _backup(value: Callable[[BackupRecord], float]) -> Callable[[Node], float | None]:
    """Of the last backup that was taken of this node."""

    def read(node: Node) -> float | None:
        record = read_record(Path(node.config.data_directory))
        return None if record is None else value(record)

    return read


def _served(value: Callable[[Gateway], float]) -> Callable[[Node], float | None]:
    """Of a node that serves clients; a witness has no gateway."""
    return lambda node: None if node.gateway is None else value(node.gateway)


def _kept(value: Callable[[Kept], float]) -> Callable[[Node], float | None]:
    """Of the events that the journal keeps."""
    return lambda node: None if node.retention is None else value(node.retention.kept)


def _stored(name: str) -> Callable[[Node], float | None]:
    """A property of RocksDB."""
    return _served(lambda gateway: gateway.view.rocksdb_property(name))


def _members(value: Callable[[MemberReport], float | None]) -> Callable[[Node], Labelled]:
    """Of each member of a cluster, as this node sees it."""

    def values(node: Node) -> Labelled:
        members = node.replica.report().members if node.config.members else ()
        found = {each.member.name: value(each) for each in members}
        return {name: number for name, number in found.items() if number is not None}

    return values


METRICS: tuple[Metric, ...] = (
    Metric(
        "boreal_ready",
        "gauge",
        "1 while the node serves, and what is written can be committed.",
        lambda node: node.is_ready,
    ),
    Metric(
        "boreal_disk_synchronization_seconds",
        "gauge",
        "How long the disk takes at present to make the log durable, on average; each COMMIT waits for it.",
        lambda node: node.replica.driver.disk_seconds,
    ),
    Metric(
        "boreal_log_synchronization_seconds",
        "histogram",
        "How long the disk took to make the log durable, each time. One synchronization serves all COMMITs that wait for it.",
        lambda node: node.replica.driver.synchronizations,
    ),
    Metric(
        "boreal_commit_seconds",
        "histogram",
        "How long COMMITs that wrote something waited for the journal: for disks, other members, and their turn.",
        lambda node: None if node.gateway is None else node.gateway.commits,
    ),
    Metric(
        "boreal_replication_lag_seconds",
        "histogram",
        "How old the newest transaction was when this member had applied it, by this host's clock; once for all that are applied together. None of a single node.",
        lambda node: node.replica.reads.lag if node.config.members else None,
    ),
    Metric(
        "boreal_loop_wait_seconds",
        "histogram",
        "How long whoever came had to wait until the node's event loop had time for him, give or take a millisecond; measured four times a second.",
        lambda node: node.loop_waiting.waits,
    ),
    Metric(
        "boreal_certificate_expires_timestamp_seconds",
        "gauge",
        "When the certificate that a setting names ends, seconds since the Unix epoch.",
        lambda node: certificates_end(node.config),
        labels=("setting",),
    ),
    Metric(
        "boreal_backup_timestamp_seconds",
        "gauge",
        "When a backup of this node last had everything that the journal had, seconds since the Unix epoch; none if there never was one.",
        _backup(lambda record: record.at),
    ),
    Metric(
        "boreal_backup_overdue",
        "gauge",
        "1 if the next backup should have been there for a while: 10 minutes with `--follow`, otherwise a day and some hours after the last one.",
        _backup(lambda record: record.is_overdue(time.time())),
    ),
    Metric("boreal_sessions", "gauge", "Client sessions connected.", _served(lambda gateway: len(gateway.sessions))),
    Metric("boreal_transactions_open", "gauge", "Sessions inside a transaction block.", _served(transactions_open)),
    Metric(
        "boreal_transactions",
        "counter",
        "Transactions of this node's clients, those that only read included: `committed` and `rolled back`.",
        lambda node: None if node.gateway is None else _outcomes(node.gateway),
        labels=("outcome",),
    ),
    Metric(
        "boreal_followers",
        "gauge",
        "Who follows the journal at this node: streams over HTTP and replication connections.",
        _served(lambda gateway: len(gateway.stream.followers) if gateway.stream is not None else 0),
    ),
    Metric(
        "boreal_errors",
        "counter",
        "Errors that clients were told. `40001`: transactions to be tried again.",
        lambda node: errors_sent,
        labels=("sqlstate",),
    ),
    Metric("boreal_lock_waiting", "gauge", "Sessions that wait for another one's lock.", _served(lock_waiting)),
    Metric(
        "boreal_lock_waits",
        "counter",
        "How often a session has waited for another one: for a row, a definition or an advisory lock.",
        _served(lambda gateway: gateway.claims.waits_count),
    ),
    Metric(
        "boreal_deadlocks",
        "counter",
        "Circles of sessions that waited for each other; one statement of each ended with `40P01`.",
        _served(lambda gateway: gateway.claims.deadlocks.total()),
    ),
    Metric(
        "boreal_view_position",
        "counter",
        "Position of the last event that the view has applied: committed transactions since the database was made.",
        _served(lambda gateway: gateway.view.frontier.position),
    ),
    Metric(
        "boreal_view_commit_timestamp_seconds",
        "gauge",
        "Commit timestamp of that event, seconds since the Unix epoch.",
        _served(lambda gateway: gateway.view.frontier.commit_ts / 1e6),
    ),
    Metric(
        "boreal_journal_begins_position",
        "gauge",
        "Position of the oldest event that the journal keeps; 0: there is none.",
        _kept(lambda kept: kept.position),
    ),
    Metric(
        "boreal_journal_begins_timestamp_seconds",
        "gauge",
        "Commit timestamp of that event, seconds since the Unix epoch.",
        _kept(lambda kept: kept.commit_ts / 1e6),
    ),
    Metric(
        "boreal_journal_event_bytes",
        "gauge",
        "Bytes of all events that the journal keeps.",
        _kept(lambda kept: kept.byte_count),
    ),
    Metric(
        "boreal_journal_held",
        "gauge",
        "1 while events are kept only because somebody needs them, whom `boreal status` names.",
        _kept(lambda kept: bool(kept.held_by)),
    ),
    Metric(
        "boreal_oldest_snapshot_age_seconds",
        "gauge",
        "How far the oldest open snapshot is behind the newest one; superseded rows newer than that are kept.",
        _served(lambda gateway: (gateway.view.snapshot - gateway.oldest_snapshot()) / 1e6),
    ),
    Metric(
        "boreal_cached_plans",
        "gauge",
        "Plans in the shared caches.",
        _served(lambda gateway: len(gateway.plans.entries) + len(gateway.prepared_plans.entries)),
    ),
    Metric(
        "boreal_view_memtable_bytes",
        "gauge",
        "Memory of the view that is not yet in files.",
        _stored("rocksdb.cur-size-all-mem-tables"),
    ),
    Metric("boreal_view_file_bytes", "gauge", "Size of the view's files.", _stored("rocksdb.live-sst-files-size")),
    Metric(
        "boreal_view_keys_estimated",
        "gauge",
        "Stored versions of keys in the view, as RocksDB estimates them.",
        _stored("rocksdb.estimate-num-keys"),
    ),
    Metric(
        "boreal_reads_by_clock",
        "gauge",
        "1 while the clock serves strong reads (read path `clock`); 0: they ask the leader, or need not.",
        _served(lambda gateway: gateway.reads.path == "clock"),
    ),
    Metric(
        "boreal_clock_trusted",
        "gauge",
        "1 while this host's clock is within its error bound as far as the other members' clocks tell.",
        _served(lambda gateway: gateway.reads.clock_trusted),
    ),
    Metric(
        "boreal_clock_distrusted",
        "gauge",
        "1 while the other members' clocks say that this host's is wrong by more than its error bound.",
        lambda node: node.replica.reads.clock_watch.distrusted,
    ),
    Metric(
        "boreal_member_connected",
        "gauge",
        "1 while this node can send to the member; none of a single node, nor of a gateway that has ended because nobody uses it.",
        _members(lambda report: report.connected or (0 if report.member.voter else None)),
        labels=("member",),
    ),
    Metric(
        "boreal_member_entries_behind",
        "gauge",
        "Entries of the journal that the member is not known to have; only the leader tells.",
        _members(lambda report: report.entries_behind if report.connected or report.member.voter else None),
        labels=("member",),
    ),
    Metric(
        "boreal_longest_slice_seconds",
        "gauge",
        "The longest that one callback of the event loop has kept all others waiting within the last one or two minutes, in "
        "processor time, 8 ms more or less.",
        _served(lambda gateway: gateway.watchdog.longest_slice_seconds if gateway.watchdog is not None else 0),
    ),
    Metric(
        "boreal_copies",
        "gauge",
        "Copies of the node at this moment: each runs a long or heavy statement.",
        _served(lambda gateway: len(gateway.copies.running)),
    ),
    Metric(
        "boreal_copies_made",
        "counter",
        "Long or heavy statements that went on in a copy of the node.",
        _served(lambda gateway: gateway.copies.made),
    ),
    Metric(
        "boreal_copies_hung",
        "counter",
        "Copies that were ended because they did not go on.",
        _served(lambda gateway: gateway.copies.hung),
    ),
    Metric("process_resident_memory_bytes", "gauge", "Resident memory.", lambda node: resident_bytes()),
    Metric("process_cpu_seconds", "counter", "Processor time, user and system.", _processor_seconds),
)
"""Every metric, in the order in which they are printed."""


class NodeMetrics(Collector):
    """Reads them for prometheus_client."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def collect(self) -> Iterator[CounterMetricFamily | GaugeMetricFamily | HistogramMetricFamily]:
        """See Collector."""
        for name, kind, text, read, labels in METRICS:
            value = read(self._node)
            if value is None:
                continue
            if isinstance(value, Histogram):
                yield HistogramMetricFamily(name, text, buckets=value.buckets, sum_value=value.total)
                continue
            family = (CounterMetricFamily if kind == "counter" else GaugeMetricFamily)(name, text, labels=labels)
            if isinstance(value, Mapping):
                for each, number in value.items():
                    family.add_metric((each,) if isinstance(each, str) else each, number)
            else:
                family.add_metric((), value)
            yield family
