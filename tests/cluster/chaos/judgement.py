"""Final checks of a chaos run: all members agree, no acknowledged commit is lost, and every read was correct."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import msgspec
import psycopg

from deploy.server.data.verify import verify_directory, verify_storage_node
from journal.errors import BorealError
from journal.event import Event
from journal.log.event_log import EventLog
from journal.runtime.host import real_environment
from tests.checker.anomalies import check
from tests.checker.bank import check_bank
from tests.checker.chain import check_chain, decode_events
from tests.checker.history import (
    Content,
    History,
    JournalEvent,
    Key,
    Outcome,
    ReadList,
    ReadRegister,
    Transaction,
    save_history,
)
from tests.checker.proof import prove
from tests.checker.report import Report
from tests.cluster.chaos import clients, tpcb
from tests.cluster.chaos.recorder import Attempt, Recorder
from tests.local_cluster import LocalCluster

CONVERGE_SECONDS_MAX = 15.0
PREFIXES = {"list": "l", "register": "r", "account": "a"}
_decode_row = msgspec.msgpack.decode


class Decoder:
    """Translates the writes of a journal event into the keys and values of the workload.

    Args:
        tables: Maps the first six bytes of each table's row keys to that table's key prefix in the history.
    """

    def __init__(self, tables: dict[bytes, str]) -> None:
        self._tables = tables

    @classmethod
    def of(cls, connection: psycopg.Connection[tuple[object, ...]]) -> Decoder:
        """Build a decoder from the storage ids of the workload's tables."""
        rows = connection.execute("SELECT DISTINCT table_name, storage_id FROM sys.storage").fetchall()
        return cls(
            {
                int(str(storage)).to_bytes(4, "big") + b"\0\0": PREFIXES[str(name)]
                for name, storage in rows
                if name in PREFIXES
            }
        )

    def __call__(self, event: Event) -> Iterator[tuple[Key, Content]]:
        """Yield (key, content) for each workload row that `event` writes. See `tests.checker.chain.Decoder`."""
        for key, value, _ in event.writes:
            prefix = self._tables.get(key[:6])
            if prefix is not None and value:
                number, content = _decode_row(value)
                yield f"{prefix}{number}", tuple(content) if isinstance(content, list) else content


def converge(cluster: LocalCluster) -> list[str]:
    """Wait until every node has every event so far. Return a list of problems, which is empty on success.

    Ranges keep moving, which adds events, so nodes that are asked in turn may never report the same position.
    """
    deadline, goal = time.monotonic() + CONVERGE_SECONDS_MAX, 0
    while True:
        statuses = [cluster.status(node.name, CONVERGE_SECONDS_MAX) for node in cluster.nodes]
        found = [
            {status.journal_position, status.journal_position if status.kind == "witness" else status.position}
            for status in statuses
            if status is not None
        ]
        if len(found) == len(cluster.nodes):
            positions = set[int]().union(*found)
            goal = goal or max(positions)
            if min(positions) >= goal:
                return []
        if time.monotonic() > deadline:
            return [f"positions (journal, view) have not reached {goal} in {CONVERGE_SECONDS_MAX:g} s: {found}"]
        time.sleep(0.05)


def ask_gateways(
    cluster: LocalCluster, recorder: Recorder, keys: Iterable[int], pgbench: Sequence[tpcb.Pgbench]
) -> list[str]:
    """Read the final state at every gateway and return the problems found.

    The totals are checked here. The reads of the last lists and registers are added to the recorded history.
    """
    problems = []
    acknowledged = sum(each.acknowledged for each in pgbench)
    lost = sum(each.lost for each in pgbench)
    for node in cluster.nodes:
        if not node.runs_sql:
            continue
        with psycopg.connect(node.dsn, autocommit=True, connect_timeout=5) as connection:
            rows = connection.execute("SELECT count(*), sum(balance) FROM account").fetchone()
            if rows != (clients.ACCOUNTS, clients.TOTAL):
                problems.append(f"{node.name}: (accounts, total) is {rows}")
            count, *sums = (int(str(value)) for value in connection.execute(tpcb.SUMS).fetchone() or ())
            if len(set(sums)) != 1:
                problems.append(f"{node.name}: TPC-B sums of history, accounts, tellers, branches differ: {sums}")
            if not acknowledged <= count <= acknowledged + lost:
                problems.append(
                    f"{node.name}: {count} rows of TPC-B history; pgbench was told of {acknowledged} and lost {lost} "
                    "connections"
                )
            read_all(connection, node.name, recorder, keys)
    return problems


def read_all(
    connection: psycopg.Connection[tuple[object, ...]], node: str, recorder: Recorder, keys: Iterable[int]
) -> None:
    attempt = Attempt(f"last reader of {node}", 0, node)
    with connection.transaction():
        connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        wanted = list(keys)
        lists = dict(connection.execute("SELECT id, elements FROM list WHERE id = ANY(%s)", [wanted]).fetchall())
        registers = dict(connection.execute("SELECT id, value FROM register WHERE id = ANY(%s)", [wanted]).fetchall())
        for key in wanted:
            attempt.operations.append(ReadList(f"l{key}", tuple(lists.get(key, ()))))  # type: ignore[arg-type]
            attempt.operations.append(ReadRegister(f"r{key}", registers.get(key)))  # type: ignore[arg-type]
        facts = connection.execute(clients.FACTS).fetchone()
        assert facts is not None
        attempt.txid, attempt.snapshot_us = int(str(facts[0])), int(str(facts[1]))
    recorder.ended(attempt, Outcome.COMMITTED, bank=False)


def position(cluster: LocalCluster) -> int:
    """Return the lowest journal position of any member."""
    statuses = [cluster.status(node.name, CONVERGE_SECONDS_MAX) for node in cluster.nodes if node.is_member]
    return min(status.journal_position for status in statuses if status is not None)


def compare_logs(cluster: LocalCluster, asked: int) -> tuple[list[Event], list[str]]:
    """Return the first member's events and the problems found by comparing the other members with it.

    The nodes must be stopped.

    Args:
        asked: The position that every member must have reached. Logs may differ in length beyond it, because
            a node releases its reserved sequence values while other nodes are already shutting down.
    """
    problems = []
    reference: list[Event] = []
    for node in cluster.nodes:
        directory = cluster.data(node.name)
        verify = verify_directory if node.is_member else verify_storage_node
        try:
            if node.kind not in ("witness", "gateway") and not (report := verify(directory)).ok:
                problems.append(f"{node.name}: {report.to_text()}")
            if not node.is_member:
                continue
            log = EventLog(real_environment().disk, str(directory / "journal" / "events"))
            try:
                if not reference:
                    reference = list(log.read(1))
                    continue
                if min(log.position, reference[-1].position) < asked or not _same(reference, log):
                    problems.append(_difference(node.name, reference, log))
            finally:
                log.close()
        except (BorealError, OSError, IndexError) as error:
            problems.append(f"{node.name}: {error!r}")
    return reference, problems


def _same(reference: Sequence[Event], log: EventLog) -> bool:
    """Check whether both logs have the same events, up to the end of the shorter one."""
    return all(mine.hash == other.hash for mine, other in zip(log.read(1), reference, strict=False))


def _difference(name: str, reference: Sequence[Event], log: EventLog) -> str:
    for mine, other in zip(log.read(1), reference, strict=False):
        if mine.hash != other.hash:
            return f"{name}: event {other.position} is another one than on the first member"
    return f"{name}: ends at event {log.position}, the first member at {reference[-1].position}"


def judge(
    recorder: Recorder, events: Sequence[Event], decode: Decoder, generations: Sequence[int]
) -> tuple[list[tuple[str, Report]], tuple[JournalEvent, ...]]:
    """Run every checker. Return (name, report) for each, and the decoded journal that they checked."""
    journal = decode_events(events, decode)
    verdicts = [("hash chain", check_chain(events))]
    verdicts += [
        (f"isolation of generation {number}", check(of_generation))
        for number, of_generation in enumerate(_by_generation(recorder.keyed, generations), 1)
    ]
    accounts = [f"a{number}" for number in range(1, clients.ACCOUNTS + 1)]
    verdicts.append(("bank", check_bank(recorder.bank, accounts, clients.TOTAL)))
    verdicts.append(("proof", prove([*recorder.keyed, *recorder.bank], journal)))
    return verdicts, journal


def _by_generation(transactions: Sequence[Transaction], first_keys: Sequence[int]) -> list[list[Transaction]]:
    """Group transactions by the generation of their keys, omitting those without operations."""
    parts: list[list[Transaction]] = [[] for _ in first_keys]
    for transaction in transactions:
        if transaction.operations:
            key = int(str(transaction.operations[0].key)[1:])
            place = max(place for place, first in enumerate(first_keys) if first <= key)
            parts[place].append(transaction)
    return parts


def unknown_fates(recorder: Recorder, journal: Sequence[JournalEvent]) -> tuple[int, int]:
    """Return (number of writing transactions with unknown outcome, number of those that committed)."""
    committed = {event.txid for event in journal}
    unknown = [each for each in (*recorder.keyed, *recorder.bank) if each.outcome is Outcome.UNKNOWN and each.writes]
    return len(unknown), sum(each.txid in committed for each in unknown)


def save(directory: Path, recorder: Recorder, journal: tuple[JournalEvent, ...], note: str) -> None:
    """Save both histories for `python -m tests.checker`. The bank history needs its `--bank` option."""
    save_history(History(tuple(recorder.keyed), journal, note), directory / "history.jsonl")
    save_history(History(tuple(recorder.bank), journal, note), directory / "bank.jsonl")
