"""The phases of an import. Each one continues from the stored progress, so a new process can resume any of them.

    check ─▶ schema ─▶ slot ─▶ copy ─▶ indexes ─▶ catch up ─▶ foreign keys ─▶ rehearsal ─▶ follow ─▶ cut-over ─▶ compare

An exported snapshot does not outlive its process. Each table therefore has the LSN of the snapshot at which it was
copied, and the applier skips the table's earlier changes. The tables agree once it has passed all those LSNs.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass

import psycopg

from deploy.tools.importer import large_objects, progress, source
from deploy.tools.importer.check import RECOMPUTED, Severity, check
from deploy.tools.importer.follow import FOREVER, ChangeApplier, RefusedValue
from deploy.tools.importer.pgoutput import Stream
from deploy.tools.importer.progress import Plan, Position, ProgressStore, Replaced
from deploy.tools.importer.rows import checksum, delete_rows, disable_triggers, read_batches, write_batch
from deploy.tools.importer.schema import Definition, Published, Table, dump_definitions, read_tables
from deploy.tools.importer.sessions import (
    DUPLICATE_ERRORS,
    PREFIX,
    START_OVER,
    ImportFailure,
    Session,
    adopt_settings,
    column,
    computing,
    connect_source,
    connect_target,
    default_settings,
    error_text,
    is_transient,
    literal,
    parse_lsn,
    value,
)
from deploy.tools.importer.source import Snapshot, take_snapshot

RETRY_SECONDS = (0.2, 1, 2, 4, 8, 15, 30)
"""The pauses after consecutive transient errors. An attempt that lasts longer than all of them resets the count."""
SNAPSHOTS_MAX = 10
"""How often a table's copy is attempted while the source keeps truncating or rewriting it."""
LAG_SECONDS_MAX = 2.0
STATUS_SECONDS = 10.0
SCHEMA_CHECK_SECONDS = 60.0
_NAMES_SHOWN_MAX = 20
_STOPPED = "Until then nothing follows the source, and its slot keeps WAL."
_WRITERS = f"""
SELECT pid, datname, coalesce(extract(epoch FROM now() - xact_start)::int::text, '?') FROM pg_stat_activity
WHERE backend_xid IS NOT NULL AND (xact_start < now() - interval '1 s') IS NOT FALSE
ORDER BY xact_start LIMIT {_NAMES_SHOWN_MAX}
"""

ReportBytes = Callable[[str, int, int], None]
"""Takes the name of a progress bar, and the bytes that are done and expected."""


@dataclass(frozen=True)
class Options:
    """The arguments of `boreal data import`. `source` and `target` are libpq connection strings."""

    source: str
    target: str
    pg_dump: str
    batch_bytes: int
    cuts_over: bool
    compares: bool
    skips_unsupported: bool
    ignores_schema_changes: bool
    say: Callable[[str], None]
    progress_bars: Callable[[], AbstractContextManager[ReportBytes]]


@contextmanager
def _sessions(options: Options) -> Iterator[tuple[Session, Session]]:
    """Yield sessions of the source and of Boreal. Closing them rolls back what is open."""
    with closing(connect_source(options.source)) as origin, closing(connect_target(options.target)) as target:
        for name in adopt_settings(target, default_settings(options.source)):
            options.say(f"Boreal refuses the source's value of {name}. Values that depend on it may differ.")
        yield origin, target


def check_only(options: Options) -> None:
    """Print the report. Raise ImportFailure if the import would not start."""
    with _sessions(options) as (origin, target):
        if progress.exists(target):
            raise ImportFailure(
                "an import into this database has started", "Run the command without --check to resume."
            )
        _make_plan(options, origin, target)
    options.say("The database can be imported.")


def abort(options: Options) -> None:
    """Stop the import, and remove its slot, publications and progress. The imported objects stay."""
    with _sessions(options) as (origin, target):
        if not progress.exists(target):
            hint = "Name the database with -d or --into."
            if slots := column(origin, f"SELECT slot_name FROM pg_replication_slots WHERE slot_name ~ '^{PREFIX}'"):
                hint += f" If it was dropped, remove its slot ({_listed(set(slots))}) by hand:"
                hint += " see docs/reference/import.md."
            raise ImportFailure(f'the database "{target.info.dbname}" of Boreal has no import', hint)
        plan, token = _stored_plan(options, target), secrets.token_hex(8)
        progress.claim(target, token)
        source.drop_slot(origin, plan)
        ProgressStore(target, token).drop()
    options.say("Removed the slot and the publications from the source. Boreal keeps the tables that were created.")


def run(options: Options) -> None:
    """Start or resume the import, and follow the source until the cut-over or until another process takes over.

    Raises:
        ImportFailure: The operator must act.
        psycopg.Error: A server has reported an error, or a transient one has persisted.
    """
    token = secrets.token_hex(8)
    with _sessions(options) as (origin, target):
        if progress.exists(target):
            options.say("Resuming the import.")
            plan = _stored_plan(options, target)
            progress.claim(target, token)
        else:
            plan = _start(options, origin, target, token)
    pauses = iter(RETRY_SECONDS)
    while True:
        started = time.monotonic()
        try:
            with _sessions(options) as (origin, target), ExitStack() as stack:
                return _Attempt(options, plan, origin, target, ProgressStore(target, token), stack).run()
        except Replaced:
            return options.say("Another `boreal data import` has taken over.")
        except psycopg.Error as error:
            if time.monotonic() - started > sum(RETRY_SECONDS):
                pauses = iter(RETRY_SECONDS)
            if not is_transient(error) or (pause_seconds := next(pauses, None)) is None:
                raise
            options.say(f"Interrupted by {error_text(error)}. Continuing in {pause_seconds:g} s.")
            time.sleep(pause_seconds)


def _stored_plan(options: Options, target: Session) -> Plan:
    plan = progress.read_plan(target)
    if source.identify(options.source) != plan.source:
        system, _, database = plan.source.partition("/")
        hint = f'Name the database "{database}" of the server with the system identifier {system}, or another target.'
        raise ImportFailure("this database of Boreal has an import from another source", hint)
    return plan


def _make_plan(options: Options, origin: Session, target: Session) -> tuple[Plan, list[Definition]]:
    """Print the report, and return the plan and the definitions that precede the copy."""
    definitions, tables = dump_definitions(options.pg_dump, options.source), read_tables(origin)
    options.say(f'Checking {len(definitions)} definitions and {len(tables)} tables for "{target.info.dbname}".')
    report = check(origin, target, definitions, tables)
    ours = default_settings(options.target)
    report.add(
        Severity.NOTE,
        "These settings differ in Boreal. The import computes values and index entries with those of the source, so "
        "set them with ALTER DATABASE before the application starts.",
        *[
            f"{name} = {setting}" if "." not in name else name  # A custom setting may be a secret.
            for name, setting in default_settings(options.source).items()
            if ours.get(name) != setting
        ],
    )

    # The whole report is printed before any refusal, so that the user can correct everything in one round.
    for line in report.lines():
        options.say(line)
    if report.has(Severity.ERROR):
        raise ImportFailure("the import cannot start; nothing was changed", "Correct what is listed above.")
    if report.has(Severity.UNSUPPORTED) and not options.skips_unsupported:
        hint = "Change or drop these objects on the source, or import the rest with --skip-unsupported."
        raise ImportFailure("Boreal does not support everything in the source; nothing was changed", hint)

    # Indexes and constraints are created after the rows. Checking a foreign key is a join, whose plan needs statistics,
    # so ANALYZE comes before the first one.
    later = [each for each in report.definitions if each.follows_rows]
    first_key = next((number for number, each in enumerate(later) if each.kind == "FK CONSTRAINT"), len(later))
    later.insert(first_key, Definition("STATISTICS", "of all tables", "ANALYZE"))

    # The plan records the source's definitions, by which a later run notices schema changes, and what was left out.
    plan = Plan(
        name=f"{PREFIX}_{secrets.token_hex(4)}",
        source=source.identify(options.source),
        digests=frozenset((each.title, each.digest) for each in definitions),
        source_tables=tables,
        skipped=frozenset({table.oid for table in tables} - {table.oid for table in report.tables}),
        left_out=frozenset({each.title for each in {*definitions} - {*report.definitions}}),
        steps=later,
        views=[each.name for each in report.definitions if each.kind == "MATERIALIZED VIEW"],
        triggers=[],
    )
    return plan, [each for each in report.definitions if not each.follows_rows]


def _start(options: Options, origin: Session, target: Session, token: str) -> Plan:
    """Check the source, and create the schema and the progress in one transaction."""
    plan, definitions = _make_plan(options, origin, target)
    options.say("Creating the schema.")
    with target.transaction():
        progress.create_tables(target)
        for definition in definitions:
            target.execute(definition.sql)
        plan.triggers.extend(disable_triggers(target))
        progress.store_plan(target, plan, token)
    return plan


class _Attempt:
    """The phases after the creation of the schema, on one pair of sessions. `stack` closes any further ones."""

    def __init__(
        self, options: Options, plan: Plan, origin: Session, target: Session, store: ProgressStore, stack: ExitStack
    ) -> None:
        self._options, self._plan, self._store, self._stack = options, plan, store, stack
        self._source, self._target, self._say = origin, target, options.say

    def run(self) -> None:
        """Run the remaining phases."""
        if self._store.progress.cut_over_us:
            self._say("The cut-over is complete.")
            return self._finish(self._stack.enter_context(self._snapshot()))
        try:
            started = time.monotonic()
            lsn = self._open_slot()
            if not (self._store.progress.is_rehearsed and self._options.cuts_over):  # the cut-over checks it too
                self._check_schema()
            self._copy_tables()
            self._build(stops_at="FK CONSTRAINT")
            session = self._stack.enter_context(closing(connect_source(self._options.source, for_replication=True)))
            stream = Stream(session, self._plan.name, source.publications(self._plan), lsn)
            applier = ChangeApplier(stream, self._target, self._store, self._plan.tables, self._options.batch_bytes)
            if not self._store.progress.is_rehearsed:
                self._rehearse(applier)
                started = time.monotonic()
            if not self._options.cuts_over:
                self._follow(applier)
            snapshot = self._cut_over(applier)
        except RefusedValue as refused:
            self._check_schema()
            self._target.execute("ROLLBACK")
            with self._store.transaction():  # a newer copy makes the applier skip the change
                self._store.set_copied(refused.table, None)
            hint = f"Correct the row on the source, and run the command again, which copies the table again. {_STOPPED}"
            raise ImportFailure(str(refused), hint) from None
        except psycopg.Error as error:
            if not is_transient(error):
                self._check_schema()  # DDL is the likely cause, for example a new label of an enum
            raise
        self._say(f"The cut-over took {time.monotonic() - started:.1f} s. The application can now use Boreal.")
        return self._finish(snapshot)

    def _snapshot(self) -> AbstractContextManager[Snapshot]:
        """Say which older transactions of the source a new snapshot must wait for, and return `take_snapshot`."""
        for process, database, age_seconds in self._source.execute(_WRITERS):
            self._say(f'Waiting for process {process} in "{database}", whose transaction began {age_seconds} s ago.')
        return take_snapshot(self._options.source)

    def _open_slot(self) -> int:
        """Create the slot or take it over, and return the LSN at which the stream continues."""
        position = self._store.progress.position
        if position is None:
            self._say(f"Creating the slot {self._plan.name}, after the source's open transactions have ended.")
            with self._store.transaction():  # another process must not replace the slot meanwhile
                position = Position(source.create_slot(self._source, self._plan))
                self._store.update(position=position)
        confirmed = source.release_slot(self._source, self._plan)
        if confirmed is None or confirmed > position.lsn:
            problem = "has been dropped or invalidated" if confirmed is None else "has been read by another client"
            raise ImportFailure(f"changes are missing, because the slot {self._plan.name} {problem}", START_OVER)
        return position.lsn

    def _check_schema(self) -> None:
        """Raise ImportFailure if the source's schema is not the one that was imported."""
        changed = {table.name for table in set(read_tables(self._source)) ^ set(self._plan.source_tables)}
        if changed:
            message = f"tables, columns or keys have changed on the source: {_listed(changed)}"
            raise ImportFailure(
                message, f"If the change only added or renamed something, undo it. Otherwise: {START_OVER}"
            )
        if not self._options.ignores_schema_changes:
            now = {(each.title, each.digest) for each in dump_definitions(self._options.pg_dump, self._options.source)}
            if changed := {title for title, _ in now ^ self._plan.digests}:
                hint = f"Undo it, or repeat it in Boreal and add --ignore-schema-changes from now on. {_STOPPED}"
                raise ImportFailure(f"the schema has changed on the source: {_listed(changed)}", hint)

    def _copy_tables(self) -> None:
        """Copy the tables that have no complete copy."""
        remaining = [table for table in self._plan.tables if table.oid not in self._store.copied]
        if not remaining:
            return
        self._say(f"Copying {len(remaining)} of {len(self._plan.tables)} tables.")
        with self._bar("copy", remaining) as advance:
            for _ in range(SNAPSHOTS_MAX):
                with self._snapshot() as snapshot:
                    remaining = [table for table in remaining if not self._copy(snapshot, table, advance)]
                if not remaining:
                    return
        names = _listed({table.name for table in remaining})
        raise ImportFailure(
            f"the source keeps truncating or rewriting {names}", "Pause that, and run the command again."
        )

    def _copy(self, snapshot: Snapshot, table: Table, advance: Callable[[Table, int | None], None]) -> bool:
        """Replace the rows of a table, in a transaction for each batch. Return False if it needs a newer snapshot."""
        with snapshot.reading(table) as is_readable:
            if not is_readable:
                return False
            self._store.begin()
            self._store.set_copied(table, None)
            delete_rows(self._target, table)
            for batch in read_batches(snapshot.session, table.copy_out, self._options.batch_bytes):
                write_batch(self._target, table, batch)
                advance(table, len(batch))
                if len(batch) >= self._options.batch_bytes:
                    self._target.execute("COMMIT")
                    self._store.begin()
            self._store.set_copied(table, snapshot.lsn)
            self._target.execute("COMMIT")
        advance(table, None)
        return True

    @contextmanager
    def _bar(self, name: str, tables: list[Table]) -> Iterator[Callable[[Table, int | None], None]]:
        """Yield a function that advances a progress bar by bytes of a table, or by the rest of it for None."""
        oids = ",".join(str(table.oid) for table in tables)
        sizes = f"SELECT oid, coalesce(pg_table_size(oid), 0) FROM unnest('{{{oids}}}'::oid[]) AS oid"
        left: dict[int, int] = dict(self._source.execute(sizes).fetchall())
        total, done = sum(left.values()), 0
        with self._options.progress_bars() as report:

            def advance(table: Table, size_bytes: int | None) -> None:
                nonlocal done
                step = left[table.oid] if size_bytes is None else min(size_bytes, left[table.oid])
                left[table.oid] -= step
                done += step
                report(name, done, total)

            report(name, 0, total)
            yield advance

    def _build(self, stops_at: str = "") -> None:
        """Create the remaining indexes and constraints, up to the first of the kind `stops_at`."""
        steps = self._plan.steps
        while (number := self._store.progress.steps) < len(steps) and steps[number].kind != stops_at:
            self._say(f"Creating {steps[number].title} ({number + 1} of {len(steps)}).")
            # Boreal builds an index several times faster in a transaction that does nothing else. A process can
            # therefore have been killed after it created the object, and before it stored the count.
            with computing(self._target), suppress(*DUPLICATE_ERRORS):
                self._target.execute(steps[number].sql)
            self._store.save(steps=number + 1)

    def _rehearse(self, applier: ChangeApplier) -> None:
        """Catch up, and do everything that could make the cut-over fail, while the source is still in use."""
        self._say("Applying the changes since the copy.")
        with self._snapshot() as snapshot:
            self._catch_up(applier, snapshot.lsn)
            self._copy_unpublished(snapshot)
            self._build()  # foreign keys hold only now that all tables are at one snapshot
            self._refresh_views()
            if self._options.compares:
                self._compare(snapshot, [table for table in self._plan.tables if table.published is Published.ALL])
        self._store.save(is_rehearsed=True)
        self._keep_up(applier)

    def _source_lsn(self) -> int:
        return parse_lsn(value(self._source, "SELECT pg_current_wal_flush_lsn()"))

    def _catch_up(self, applier: ChangeApplier, lsn: int) -> None:
        while not applier.apply_until(lsn, seconds_max=STATUS_SECONDS):
            self._say_lag(applier)

    def _keep_up(self, applier: ChangeApplier) -> None:
        """Apply changes until Boreal is at most `LAG_SECONDS_MAX` behind the source."""
        while True:
            started = time.monotonic()
            self._catch_up(applier, self._source_lsn())
            if time.monotonic() - started <= LAG_SECONDS_MAX:
                return

    def _say_lag(self, applier: ChangeApplier) -> None:
        lag_bytes = max(0, self._source_lsn() - applier.lsn)
        self._say(f"Applied {applier.applied:,} changes; {lag_bytes / 1000:,.0f} kB of WAL behind the source.")

    def _follow(self, applier: ChangeApplier) -> None:
        """Apply changes until an exception ends the attempt."""
        self._keep_up(applier)
        self._say("Ready for the cut-over. Stop the application's writes, and run the command again with --cut-over.")
        while True:
            for _ in range(int(SCHEMA_CHECK_SECONDS / STATUS_SECONDS)):
                applied = applier.applied
                applier.apply_until(FOREVER, seconds_max=STATUS_SECONDS)
                if applier.applied > applied:
                    self._say_lag(applier)
            self._check_schema()

    def _cut_over(self, applier: ChangeApplier) -> Snapshot:
        """Make Boreal equal to the source, which must be idle. Return a snapshot of the source with the same rows."""
        self._check_schema()
        with self._snapshot() as snapshot:
            self._catch_up(applier, snapshot.lsn)
            self._copy_unpublished(snapshot)
        self._set_sequences()
        self._refresh_views()
        applied = applier.applied
        final = self._stack.enter_context(self._snapshot())
        self._catch_up(applier, final.lsn)
        if applier.applied > applied:
            hint = f"Stop all writes to the source, and run the command again. {_STOPPED}"
            raise ImportFailure("the source was written to during the cut-over", hint)
        with self._store.transaction():
            for statement in self._plan.triggers:
                self._target.execute(statement)
            self._store.update(cut_over_us=int(value(self._target, "SHOW boreal.snapshot")))
        return final

    def _copy_unpublished(self, snapshot: Snapshot) -> None:
        """Copy the large objects, and the tables whose changes are not all published, if they differ."""
        large_objects.copy_differing(snapshot.session, self._target, self._store, self._options.batch_bytes)
        for table in self._plan.tables:
            if table.published is not Published.ALL and self._difference(snapshot, table):
                self._say(f"Copying {table.name} again.")
                self._copy(snapshot, table, lambda _table, _bytes: None)

    def _difference(self, snapshot: Snapshot, table: Table) -> str | None:
        """Describe how a table differs from the snapshot. Return "" if it does not, or None if it is unreadable."""
        with snapshot.reading(table) as is_readable:
            if not is_readable:
                return None
            wanted, found = checksum(snapshot.session, table), checksum(self._target, table)
        return "" if wanted == found else f"{wanted.rows:,} rows on the source, {found.rows:,} in Boreal"

    def _set_sequences(self) -> None:
        for states in source.sequence_states(self._source):
            rows = ", ".join(f"({literal(name)}, '{last}'::int8, {is_called})" for name, last, is_called in states)
            with self._store.transaction():  # to_regclass is NULL for a skipped sequence, and setval then does nothing
                self._target.execute(f"SELECT setval(to_regclass(a), b, c) FROM (VALUES {rows}) AS states (a, b, c)")

    def _refresh_views(self) -> None:
        """Refresh the materialized views that are populated on the source, and empty the others."""
        listing = """SELECT translate(nspname || '.' || relname, E'\\n\\r', '  '), c.oid::regclass::text, relispopulated
                     FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'm'"""
        views = [row for row in self._source.execute(listing) if row[0] in self._plan.views]
        for _, name, is_populated in sorted(views, key=lambda row: self._plan.views.index(row[0])):
            started = time.monotonic()
            with self._store.transaction(), computing(self._target):
                self._target.execute(f"REFRESH MATERIALIZED VIEW {name} {'' if is_populated else 'WITH NO DATA'}")
            self._say(f"Refreshed {name} in {time.monotonic() - started:.1f} s.")

    def _compare(self, snapshot: Snapshot, tables: list[Table]) -> None:
        """Raise ImportFailure if one of the tables differs from the snapshot."""
        self._say(f"Comparing {len(tables)} tables.")
        is_final = bool(self._store.progress.cut_over_us)
        differences, compared = set(), set()
        with self._bar("compare", tables) as advance:
            for table in tables:
                difference = self._difference(snapshot, table)
                if difference is not None:
                    compared.add(table.oid)
                if difference or (difference is None and is_final):
                    differences.add(f"{table.name} ({difference or 'truncated or rewritten on the source'})")
                advance(table, None)
        if is_final:
            differences |= {f"large object {oid}" for oid, _ in large_objects.differing(snapshot.session, self._target)}
        if differences:
            hint = (
                "A client may have written to Boreal before the cut-over, or to the source after it. Reconcile these "
                "tables, or return to the source. --abort ends the import as it is."
            )
            raise ImportFailure(
                f"the contents of tables differ: {_listed(differences)}", hint if is_final else START_OVER
            )
        others = {f"table {table.name}" for table in self._plan.source_tables if table.oid not in compared}
        if others := others.union(column(self._source, RECOMPUTED)):
            self._say(f"The compared values match. Not compared: {_listed(others)}")
        else:
            self._say("The tables are equal.")

    def _finish(self, snapshot: Snapshot) -> None:
        """Clean up the source, and compare it with Boreal as of the cut-over, before the application's writes."""
        source.drop_slot(self._source, self._plan)
        if self._options.compares:
            self._target.execute(f"BEGIN AS OF SYSTEM TIME {self._store.progress.cut_over_us}")
            self._compare(snapshot, self._plan.tables)
            self._target.execute("COMMIT")
        self._store.drop()
        if self._plan.left_out:
            self._say(f"Not imported, because Boreal does not support them: {_listed(set(self._plan.left_out))}")
        self._say("The import is complete. The slot and the publications have been removed from the source.")


def _listed(names: set[str]) -> str:
    more = f" and {len(names) - _NAMES_SHOWN_MAX} more" if len(names) > _NAMES_SHOWN_MAX else ""
    return ", ".join(sorted(names)[:_NAMES_SHOWN_MAX]) + more
