"""Reads and changes the control state, which the system cluster stores.

    any host ──COMMIT(base version, rows)──▶ a host with a member of the system cluster ──SQL──▶ that member
    any host ──ROWS──▶ any host whose presence shows a later version

A commit succeeds only if there has been none since its base version, so decisions on all hosts are serializable.
Until a second host joins there is no system cluster, and a commit is a write to the only host's own file.

After old disk images, a copy may have changes that the system cluster has lost. They are committed again if there has
been no other change. Otherwise the host sets its copy aside, and takes the system cluster's.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from pathlib import Path

from deploy.control import machine
from deploy.control.fleet.links import Links, Unavailable
from deploy.control.fleet.state import DIGEST_KEY, PAGE_ROWS, Changes, Digest, Row, State
from deploy.control.fleet.tasks import Tasks
from deploy.control.service.accounts import Accounts
from deploy.control.service.clusters import SYSTEM
from deploy.control.service.tables import Record, Table
from deploy.server.admin.api import read_control_file
from journal import system
from journal.channel import Kind
from journal.errors import HistoryDiffers

logger = logging.getLogger(__name__)

REFRESH_SECONDS_MAX = 10.0
"""How long a host looks for a member of the system cluster that has a quorum."""
SQL_SECONDS_MAX = 15.0
TRANSACTION_SECONDS_MAX = 40.0
TURN_SECONDS_MAX = 2.0
SPREAD_SECONDS_MAX = 6.0
"""How long a change waits for the other hosts. It exceeds the time after which a silent host is disconnected."""
_PAUSE_SECONDS = 0.1

_COMMIT = Kind[tuple[int, list[Row]], tuple[bool, int]]("commit")
"""(base version, rows) gives (whether they were committed, the current version). Without rows it only reads."""
_REFRESH = Kind[bool, bool]("refresh")
_ROWS = Kind[tuple[int, str], list[Row]]("rows")

_base: ContextVar[int] = ContextVar("base")


class Conflict(Exception):
    """The state has changed since a transaction read it."""


class DiskFull(Unavailable):
    """The only host of a fleet has no room for a commit, which has not happened."""

    next_step = "Free disk space, or delete a cluster."


class _Differs(Unavailable):
    """Neither of two copies continues the other."""

    def __init__(self) -> None:
        super().__init__("two hosts have different copies of the fleet's state")


class _NotSeeded(Exception):
    """The system cluster has no tables yet."""


class Control:
    """Keeps this host's copy of the state current, and commits its changes.

    Args:
        system_data: The data directory of this host's member of the system cluster, if it has one.

    Attributes:
        on_rows: Callbacks that get the rows that have been applied to the copy.
        need_system: Called before each use of this host's member of the system cluster, which may have paused.
        is_outdated: The latest attempt to store newer rows has failed.
        differs_from: A host whose copy contradicts this one, until the system cluster has decided; otherwise "".
    """

    def __init__(self, state: State, links: Links, tasks: Tasks, system_data: Path, accounts: Accounts) -> None:
        self._accounts = accounts
        self.state = state
        self.on_rows: list[Callable[[Sequence[Row]], None]] = []
        self.need_system: Callable[[], None] = lambda: None
        self.is_outdated = False
        self.differs_from = ""
        self._links = links
        self._tasks = tasks
        self._system_data = system_data
        self._sql_threads = machine.thread_pool(4)
        self._applying, self._writing = asyncio.Lock(), asyncio.Lock()
        self._server = links.name
        links.serve(_COMMIT, self._serve_commit)
        links.serve(_REFRESH, self._serve_refresh)
        links.announce(digest=state.digest.value)
        links.serve(_ROWS, lambda cursor: state.rows_after(*cursor))
        links.on_change.append(tasks.repeat("copy the fleet's state", self._follow))

    def read(self, table: Table[Record]) -> Mapping[str, Record]:
        """Return this host's copy of a table, by name."""
        return self.state.read(table)

    async def refresh(self) -> None:
        """Bring the copy up to every commit that has been acknowledged. Raise Unavailable if there is no quorum."""
        reason = "none of its hosts has answered"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REFRESH_SECONDS_MAX):
                # Any member of the system cluster can confirm the version. The one that does so also gets the next
                # commit.
                while not self._commits_locally:
                    for host in self._system_hosts():
                        try:
                            await self._refresh_from(host)
                        except Unavailable as error:
                            reason = str(error)
                        else:
                            self._server = host
                            return
                    await asyncio.sleep(_PAUSE_SECONDS)
                return
        raise Unavailable(f"the fleet's system cluster is unavailable: {reason}")

    @property
    def _commits_locally(self) -> bool:
        # An old disk image may believe that it is alone, until a host that has joined later connects to it.
        return self.state.is_alone and len(self._links.present) == 1

    def _system_hosts(self) -> list[str]:
        """Return the working hosts that may have a member of the system cluster, starting with the last one used."""
        if (system := self.state.placements.get(SYSTEM)) is not None:
            hosts = [node.host for node in system.nodes if node.state != "joining"]
        else:
            hosts = [name for name in self._links.present if name != self._links.name and self.state.is_alone]
        return sorted(filter(self._links.is_up, hosts), key=lambda each: each != self._server)

    async def transact[Result](self, work: Callable[[], Awaitable[Result]]) -> Result:
        """Run `work` on a current copy, and again whenever its one call of `commit` conflicts.

        Raises:
            Unavailable: The system cluster has no quorum or is too busy. The change may have been committed.
        """
        deadline, is_retry = machine.monotonic() + TRANSACTION_SECONDS_MAX, False
        async with self._turn():
            while machine.monotonic() < deadline:
                if not is_retry:  # a conflict brings the copy up to date, and much sooner
                    await self.refresh()

                # The version is taken before `work` reads anything, so a change of the copy while it waits is a
                # conflict too. The random pause keeps two hosts from conflicting again.
                _base.set(self.state.version)
                with contextlib.suppress(Conflict):
                    return await work()
                is_retry = True
                await asyncio.sleep(machine.random_fraction() * _PAUSE_SECONDS)
        raise Unavailable("too many changes are waiting for the fleet's system cluster")

    @contextlib.asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Keep this host's transactions from conflicting, but let none that waits for a KMS delay the others.

        Only one transaction of each account waits for the host's lock, so the accounts take turns.
        """
        with contextlib.ExitStack() as turn:
            for lock in (self._accounts.change_queue(), self._writing):
                await lock.acquire()
                turn.callback(lock.release)

            # The locks are only an optimization, so a slow transaction gives them up and continues.
            turn.callback(asyncio.get_running_loop().call_later(TURN_SECONDS_MAX, turn.close).cancel)
            yield

    async def commit(self, changes: Changes) -> None:
        """Commit the changes of the function that `transact` is running, and apply them to the copy."""
        if not changes:
            return

        # The digest lets every host check that these rows continue its own copy.
        host, base = self._server, _base.get()
        rows = self.state.encode(base + 1, changes)
        if all(row.body for row in rows):  # a deletion is never throttled
            self._accounts.charge_change(sum(len(row.body) for row in rows))
        rows.append(Row(rows[0].version, DIGEST_KEY, str(self.state.digest.value_with(rows))))

        if self._commits_locally:
            await asyncio.shield(self._commit_locally(base, rows))
            return

        # After a conflict, the copy catches up first, or the retry would have the same base.
        is_committed, version = await self._links.call(host, _COMMIT, (base, rows))
        if not is_committed:
            await self._fetch(host, version)
            raise Conflict
        await self._apply(rows)

    async def _commit_locally(self, base: int, rows: list[Row]) -> None:
        """Commit to this host's file. It must not be canceled, which would leave the file ahead of the memory."""
        async with self._applying:
            if self.state.version != base:
                raise Conflict
            assert all(row.version == base + 1 for row in rows)

            try:
                await self.state.apply(rows)
            except sqlite3.Error as error:
                kind = DiskFull if error.sqlite_errorcode == sqlite3.SQLITE_FULL else Unavailable
                raise kind(f"could not store the fleet's state: {error}") from error
            self._announce(rows)

    async def change(self, decide: Callable[[], Changes]) -> None:
        """Commit what `decide` returns for a current copy, unless it finds nothing to do in the present copy."""
        if decide():
            await self.transact(lambda: self.commit(decide()))

    async def adopt(self, rows: list[Row]) -> None:
        """Take the later rows of a whole state that no other host has sent. Raise Unavailable if it differs."""
        await self._apply(rows)

    async def spread(self) -> list[str]:
        """Wait until the connected hosts have put this copy's version into effect. Return the hosts that have not."""
        version, present = self.state.version, self._links.present

        def behind() -> list[str]:
            return [name for name in self.state.hosts if name not in present or present[name].applied_version < version]

        def is_saved() -> bool:  # or a restore could undo a revocation that has been acknowledged
            return all((each.saved_version or version) >= version for each in present.values())

        await self._links.wait_until(lambda: present.keys().isdisjoint(behind()) and is_saved(), SPREAD_SECONDS_MAX)
        return behind()

    async def _follow(self) -> None:
        """Copy from the newest host. If two copies differ, have both hosts ask the system cluster."""
        present = self._links.present

        # Among equal versions, one with another digest is preferred, so that a difference is noticed.
        newest = max(present.values(), key=lambda each: (each.version, each.digest not in (0, self.state.digest.value)))
        try:
            await self._fetch(newest.name, newest.version)
        except _Differs:
            self.differs_from = newest.name
            await self.refresh()
            await self._links.call(newest.name, _REFRESH, True)
            raise
        self.differs_from = ""

    async def _serve_refresh(self, _: bool) -> bool:
        await self.refresh()
        return True

    async def _refresh_from(self, host: str) -> None:
        """Make the copy equal to that of a host which has just read the system cluster."""
        known = self.state.version
        _, version = await self._links.call(host, _COMMIT, (0, []))

        # Normally the host is at least as far as this copy was before the request, and continues it.
        with contextlib.suppress(_Differs):
            if version >= known or host == self._links.name:
                await self._fetch(host, version)
                return

        # Otherwise one of the two comes from an old disk image. The host reads the system cluster again, and all its
        # rows are compared with this copy.
        known = self.state.version
        await self._links.call(host, _COMMIT, (0, []))
        if await self._reconcile(await self._rows_of(host, 0), known):
            raise Unavailable(f"host {host} has yet to copy this host's later changes")

    async def _fetch(self, host: str, version: int) -> None:
        """Copy a host's later rows. Raise _Differs if its copy does not continue this one."""
        if version > self.state.version:
            await self._apply(await self._rows_of(host, self.state.version + 1))

        # Equal versions prove nothing, because a system cluster from old disk images uses versions a second time.
        theirs = self._links.present.get(host)
        if theirs and theirs.version == self.state.version and theirs.digest not in (0, self.state.digest.value):
            raise _Differs

    async def _rows_of(self, host: str, first_version: int) -> list[Row]:
        # A row that changes meanwhile moves to the end, so the pages add up to the state as of the last one.
        rows = page = await self._links.call(host, _ROWS, (first_version, ""))
        while len(page) == PAGE_ROWS:
            page = await self._links.call(host, _ROWS, (page[-1].version, page[-1].key))
            rows = rows + page
        return rows

    async def _apply(self, rows: list[Row]) -> None:
        """Store the rows that are later than the copy. Raise _Differs if they do not continue it."""

        async def apply() -> None:
            async with self._applying:
                # Another task may have applied some of the rows while this one waited.
                if newer := [row for row in rows if row.version > self.state.version]:
                    if not self.state.is_continued_by(newer):
                        raise _Differs
                    try:
                        await self.state.apply(newer)
                    finally:
                        self.is_outdated = self.state.version < newer[-1].version
                    self._announce(newer)

        # A caller's timeout must not leave the file ahead of the memory.
        await asyncio.shield(self._tasks.spawn(apply()))

    def _announce(self, rows: list[Row]) -> None:
        """Tell this host's parts, and then the other hosts, of rows that the copy has stored."""
        for callback in self.on_rows:
            callback(rows)
        self._links.announce(version=self.state.version, digest=self.state.digest.value)

    async def _reconcile(self, rows: list[Row], known: int) -> list[Row]:
        """Compare the copy with all rows of the system cluster, which were read when the copy had version `known`.

        Return the rows that the system cluster lacks if the copy continues it. Replace a copy that contradicts it.
        """
        state, version, lacking = self.state, rows[-1].version, list[Row]()

        async def reconcile() -> None:
            async with self._applying:
                if state.version != known or not state.has_generation_of(version):
                    raise Unavailable("this host has learned of a later state")

                # The two agree if the later one continues the other.
                own = await state.rows_after(version + 1, "", -1)
                newer = [row for row in rows if row.version > known]
                is_consistent = (
                    state.is_continued_by(newer) if newer else Digest(rows + own).value == state.digest.value
                )
                if is_consistent:
                    lacking.extend(own)
                    return

                # The system cluster wins. If the copy cannot be replaced, the host stays outdated and takes no clients.
                self.is_outdated = True
                kept = await state.set_aside(rows)
                self.is_outdated = False
                logger.error("%s has changes that the fleet has lost. %s", kept, HistoryDiffers.next_step)
                self._announce(rows)

        await asyncio.shield(self._tasks.spawn(reconcile()))
        await self._apply(rows)
        return lacking

    async def _serve_commit(self, request: tuple[int, list[Row]]) -> tuple[bool, int]:
        """Serve `_COMMIT` on this host's member of the system cluster, and bring this host's copy up to that."""

        def run(seed: list[Row], base: int, rows: list[Row], first_version: int) -> Awaitable[tuple[bool, list[Row]]]:
            self.need_system()
            work = machine.in_thread(self._sql_threads, _run_sql, self._system_data, seed, base, rows, first_version)
            return asyncio.wait_for(work, SQL_SECONDS_MAX)

        # A base before this copy's version is certain to conflict, which saves the SQL.
        state, known, digest = self.state, self.state.version, self.state.digest.value
        if request[1] and request[0] < known:
            return False, known

        # A new system cluster is empty, and gets this copy with the first request.
        try:
            try:
                is_committed, rows = await run([], *request, known)
            except _NotSeeded:
                is_committed, rows = await run(await state.rows_after(0, "", -1), *request, known)
        except Conflict:
            return False, state.version

        # The result starts at this copy's version. Normally it confirms the copy's digest, or continues the copy.
        with contextlib.suppress(_Differs):
            if rows and all(row.body == str(digest) for row in rows if (row.version, row.key) == (known, DIGEST_KEY)):
                await self._apply(rows)
                return is_committed, state.version

        # Otherwise the system cluster is behind this copy or contradicts it, which only all its rows can tell.
        known = state.version
        _, rows = await run([], 0, [], 0)
        if lacking := await self._reconcile(rows, known):
            logger.warning("the system cluster has lost changes that this host knows: committing them again")
            with contextlib.suppress(Conflict):
                if (await run([], rows[-1].version, lacking, known))[0]:
                    return is_committed, state.version
            raise Unavailable("another host has changed the system cluster")
        return is_committed, state.version


def _run_sql(data: Path, seed: list[Row], base: int, rows: list[Row], first_version: int) -> tuple[bool, list[Row]]:
    """Commit rows if the version is `base`. Return whether it was, and all rows from `first_version` on."""
    # A fleet of one host never gets here, and saves the driver's start time and memory.
    import psycopg

    from deploy.server.sql_connection import LoginRejected, SqlConnection

    control = read_control_file(data)
    if not control.pg_port:
        raise Unavailable("its member is waiting for a quorum")
    try:
        connection = SqlConnection(SQL_SECONDS_MAX)
        with system.short_path(data / f".s.PGSQL.{control.pg_port}") as path:
            login = {"user": "postgres", "dbname": "postgres", "sslmode": "disable"}
            connection.open({"host": str(Path(path).parent), "port": str(control.pg_port), **login})
        with connection:
            connection.run("BEGIN")
            if seed:
                connection.run("CREATE TABLE records (version bigint, key text PRIMARY KEY, body text)")
                connection.run("CREATE INDEX ON records (version)")
                connection.run(f"CREATE TABLE head AS SELECT {seed[-1].version:d}::bigint AS version")

            # All writers update this row, so only one of several with the same base can commit.
            advance = (
                f"UPDATE head SET version = {rows[-1].version if rows else 0:d} WHERE version = {base:d} RETURNING 1"
            )
            is_committed = bool(rows and connection.run(advance))

            # A seed is the whole state. With a statement for each row, it would outlast its callers on a busy host.
            latest = {row.key: row for row in seed + (rows if is_committed else [])}
            for page in itertools.batched(latest.values(), PAGE_ROWS, strict=False):
                values = ", ".join(f"(${at}, ${at + 1}, ${at + 2})" for at in range(1, 3 * len(page), 3))
                connection.run(
                    f"INSERT INTO records VALUES {values} "
                    "ON CONFLICT (key) DO UPDATE SET version = excluded.version, body = excluded.body",
                    *(str(field) for row in page for field in row),
                )

            # The same transaction reads, so the result is the state as of one commit.
            later = connection.run(f"SELECT * FROM records WHERE version >= {first_version:d} ORDER BY version")
            connection.run("COMMIT")
            return is_committed, [Row(int(version), key, body) for version, key, body in later]
    except LoginRejected as error:
        raise Unavailable(str(error)) from error
    except psycopg.Error as error:
        # These are undefined_table and serialization_failure.
        if error.sqlstate == "42P01":
            raise _NotSeeded from error
        if error.sqlstate == "40001" and rows:
            raise Conflict from error
        raise Unavailable(error.diag.message_primary or "its member does not respond") from error
    except OSError as error:
        raise Unavailable("its member does not respond") from error
