"""`boreal data verify`: checks the event log, compares the storage view with a replay, and checks table integrity.

1. Every record of the event log is checked for its CRC, contiguous positions, increasing timestamps, and an unbroken
   hash chain from the first event.
2. The records of the Raft log are checked.
3. The events are replayed into a fresh storage view in a temporary directory, up to the frontier of the node's own
   storage view, and the two are compared version by version. If old events were removed, the replay starts from a copy
   of the base snapshot, which includes them (`storage.base_snapshot`). After a kill, the storage view may be a few
   events ahead of the event log, which is written after the verdicts. Those events are in the Raft log and the next
   start writes them, so they are left out of the comparison.
4. Indexes, constraints and row counts are checked against the rows (`frontend.sql.ddl.maintenance.integrity`).

A witness has neither a storage view nor a base snapshot, and skips steps 3 and 4. A member without tables has only
system keys to compare, and skips step 4. A storage node has no journal, so each of its ranges is only read through, and
its counts are checked. `deploy.server.backup.verify_cluster` compares the ranges' rows.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from deploy.server.data.view_consumer import BASE_NAME, FetchBase, archive_of, require_history
from deploy.server.data_directory import VERIFY_PREFIX, lock, remove_verification_copies
from frontend.sql.ddl.maintenance.integrity import NAMED_MAX, Integrity, check_integrity
from journal.errors import CorruptData
from journal.event import Event
from journal.log.event_log import EventLog
from journal.runtime.host import real_environment
from journal.runtime.recovery import verify_journal
from storage.base_snapshot import copy_durably
from storage.comparison import Difference, apply_all, compare, contents, miscounts
from storage.encoding.bounds import ALL_KEYS, NO_KEYS
from storage.ranges.range_map import range_name
from storage.ranges.replica_files import RANGES_NAME
from storage.view import StorageView


@dataclass
class Report:
    """The result of verifying a data directory.

    Attributes:
        begins: Position of the first event in the journal.
        events: Position of the last event. All events up to it were checked.
        base: Position of the base snapshot from which the replay started, or 0 if it started empty.
        frontier: Position of the storage view. If it differs from the event log's, the next start catches up whichever
            is behind.
        differences: Up to ten differences between the storage view and the replay.
        integrity: Violations of indexes, constraints and row counts.
        has_tables: False on a member without tables.
        has_view: False on a witness.
    """

    begins: int
    events: int
    base: int
    frontier: int
    hash: str
    differences: list[Difference] = field(default_factory=list)
    integrity: Integrity = field(default_factory=Integrity)
    has_tables: bool = True
    has_view: bool = True

    @property
    def ok(self) -> bool:
        """Check whether verification found no differences and no violations."""
        return not self.differences and not self.integrity.violations

    def to_dict(self) -> dict[str, object]:
        """Return the report as printed by `--json`."""
        return {
            "ok": self.ok,
            "events": self.events - self.begins + 1,
            "begins": self.begins,
            "base_position": self.base,
            "view_position": self.frontier,
            "hash": self.hash,
            "differences": [difference.key.hex() for difference in self.differences],
            **_integrity_fields(self.integrity),
        }

    def to_text(self) -> str:
        """Return the report as human-readable text."""
        count = self.events - self.begins + 1
        since = f" from position {self.begins} on" if self.begins > 1 else ""
        replay = f"the base snapshot at position {self.base} and the replay" if self.base else "the replay"
        lines = [
            f"journal: {count} events{since}, hash chain intact, ends in {self.hash[:16]}…",
            f"view: at position {self.frontier}" + ("" if self.differences else f", equal to {replay} of the journal"),
        ]
        if not self.has_view:
            return f"{lines[0]}\nview: none, and no base snapshot, as on a witness; only the journal was checked"
        lines += [f"view differs from the journal at key {difference.key.hex()}" for difference in self.differences]
        if not self.has_tables:
            return "\n".join([*lines, "tables: none on this member; `boreal data verify --cluster` checks the ranges"])
        return "\n".join([*lines, *_integrity_lines(self.integrity)])


@dataclass
class RangesReport:
    """The result of verifying the ranges of a storage node or of a cluster.

    Attributes:
        passed, problems: One line for each range without problems, and for each problem.
        has_wrong: Whether some replica is known to be wrong.
        is_undecided: Whether replicas disagree, and nothing says which is right.
        integrity: None unless indexes and constraints were checked.
    """

    passed: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    has_wrong: bool = False
    is_undecided: bool = False
    integrity: Integrity | None = None

    def add_wrong(self, replica: str, problems: list[str]) -> None:
        """Record the problems, if any, that show a replica to be wrong."""
        self.problems += [f"{replica}: {problem}" for problem in problems]
        self.has_wrong |= bool(problems)

    @property
    def ok(self) -> bool:
        """Check whether verification found no problems and no violations."""
        return not self.problems and not (self.integrity is not None and self.integrity.violations)

    def to_dict(self) -> dict[str, object]:
        """Return the report as printed by `--json`."""
        more = _integrity_fields(self.integrity) if self.integrity is not None else {}
        return {"ok": self.ok, "ranges": self.passed, "problems": self.problems, **more}

    def to_text(self) -> str:
        """Return the report as human-readable text."""
        lines = [*self.passed, *self.problems] or ["no ranges"]
        if self.is_undecided:
            lines.append("To learn which replica is wrong, add --backup TARGET.")
        if self.has_wrong:
            lines.append(
                "To replace a wrong replica, stop its node, delete the range's directory (`boreal data verify` on that "
                'node names it), and start the node. See "Verifying ranges" in docs/reference/corruption.md.'
            )
        return "\n".join([*lines, *(_integrity_lines(self.integrity) if self.integrity is not None else ())])


def _integrity_fields(integrity: Integrity) -> dict[str, object]:
    return {
        "tables": integrity.table_count,
        "rows": integrity.row_count,
        "violation_count": integrity.counts.total(),
        "violations": [violation._asdict() for violation in integrity.violations],
        "skipped_constraints": integrity.skipped,
    }


def _integrity_lines(integrity: Integrity) -> Iterator[str]:
    count = integrity.counts.total()
    verdict = f"{count} violations" if count else "indexes, constraints and row counts hold"
    yield f"tables: {integrity.table_count} with {integrity.row_count} rows; {verdict}"
    for violation in sorted(integrity.violations, key=lambda violation: violation[:4]):
        yield ": ".join(filter(None, violation))
    for group, group_count in integrity.counts.items():
        if group_count > NAMED_MAX:
            yield ": ".join([*group, f"{group_count - NAMED_MAX} more"])
    for name in integrity.skipped:
        yield f"{name}: not checked, because it calls a user-defined function or one that is not immutable"
    for database, table in integrity.tables_to_reindex:
        yield f"To repair the index entries, run in database {database}: REINDEX TABLE {table};"
    if count:
        yield 'See "Repairing violations" in docs/reference/corruption.md.'


def verify_directory(directory: Path, fetch_base: FetchBase | None = None) -> Report:
    """Verify a stopped member's data directory. It needs `fetch_base` if an archive replaces its base snapshot.

    Raises:
        CorruptData: The journal itself is damaged. The message names the file and offset.
        OSError: The directory does not exist or cannot be read.
    """
    if not (directory / "journal").is_dir():
        raise FileNotFoundError(
            f"{directory} holds no journal; run `boreal data verify --data DIR` with a node's data directory"
        )

    # The files are closed before the directory is unlocked, because a node may be waiting to open them.
    with lock(directory), closing(verify_journal(real_environment().disk, str(directory / "journal"))) as log:
        remove_verification_copies(directory)
        if _has_only_journal(directory, log):
            return Report(log.first_position, log.position, 0, 0, log.hash.hex(), has_tables=False, has_view=False)
        with closing(StorageView(directory / "view", bounds=NO_KEYS)) as view:
            return _verify(directory, log, view, fetch_base)


def is_storage_node(directory: Path) -> bool:
    """Check whether a data directory belongs to a storage node."""
    return (directory / RANGES_NAME).is_dir() and not (directory / "journal").is_dir()


def verify_storage_node(directory: Path) -> RangesReport:
    """Verify the ranges in a stopped storage node's data directory. Raise OSError if it cannot be read."""
    report = RangesReport()
    with lock(directory):
        for path in sorted((directory / RANGES_NAME).iterdir()):
            if path.suffix:
                continue  # not in use (`storage.ranges.replica_files`)
            try:
                if not (path / "CURRENT").exists():  # RocksDB would create an empty database
                    raise CorruptData("it has no file CURRENT")
                with closing(StorageView(path, bounds=NO_KEYS)) as view:
                    name = f"range {range_name(view.bounds.low)} in {path}"
                    version_count = sum(1 for _ in contents(view))
                    report.add_wrong(name, problems := replica_problems(view))
                    if not problems:
                        position = view.frontier.position
                        report.passed.append(f"{name}: at position {position}, {version_count} versions intact")
            except CorruptData as error:
                report.add_wrong(f"the range in {path}", [f"it is damaged: {error}"])
    return report


def replica_problems(view: StorageView) -> list[str]:
    """Describe the row counts and sizes of a range's storage view that do not match its rows."""
    return [
        f"the counter {each.key.hex()} is {int(each.in_view or 0)}, but a scan finds {int(each.in_replay or 0)}"
        for each in miscounts(view, view)
    ]


def _verify(directory: Path, log: EventLog, view: StorageView, fetch_base: FetchBase | None) -> Report:
    with tempfile.TemporaryDirectory(prefix=VERIFY_PREFIX, dir=directory) as temporary:
        fresh = Path(temporary) / "view"
        if fetch_base is not None and (address := archive_of(directory)):
            first, last = log.first_position - 1, min(view.frontier.position, log.position)
            require_history(
                log, fetch_base(address, view.bounds, fresh, first, last if last >= first else log.position)
            )
        elif (directory / BASE_NAME).exists():
            copy_durably(directory / BASE_NAME, fresh)

        with closing(StorageView(fresh, bounds=view.bounds)) as replayed:
            for _ in replayed.trim(*view.bounds):  # the member may have been killed while it gave up its tables
                pass
            base = replayed.frontier.position
            if base < log.first_position - 1:
                raise CorruptData(
                    f"{directory / BASE_NAME} is at position {base}, and the journal begins at {log.first_position}"
                )
            apply_all(replayed, _between(log, base, view.frontier.position))
            differences = compare(view, replayed)

        has_tables = view.bounds == ALL_KEYS
        integrity = check_integrity(view, Path(temporary) / "keys") if has_tables else Integrity()
    return Report(
        log.first_position,
        log.position,
        base,
        view.frontier.position,
        log.hash.hex(),
        differences,
        integrity,
        has_tables,
    )


def _has_only_journal(directory: Path, log: EventLog) -> bool:
    if (directory / BASE_NAME).exists() or archive_of(directory):
        return False
    if not (directory / "view").exists():
        return True
    with closing(StorageView(directory / "view", bounds=NO_KEYS)) as view:
        # The `boreal data verify` of earlier releases left an empty storage view on a witness.
        return view.frontier.position == 0 and log.first_position > 1


def _between(log: EventLog, after: int, last: int) -> Iterator[Event]:
    for event in log.read(after + 1):
        if event.position > last:
            return
        yield event
