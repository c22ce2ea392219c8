"""A node's part in an erasure (`deploy.server.data.erasure`), and the admin request that starts one.

    event log, Raft log ─▶ storage views ─▶ statistics ─▶ base snapshot ─▶ no other copies ─▶ recorded as finished

Each step can be repeated, so a node that was killed starts again from the first. A step waits for whatever still needs
the history, and the node's report names that. A witness has no storage view from which to read the request, so the
other members tell it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
import shutil
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from deploy.server.admin.api import ControlError, ErasureOrder, ErasureStatus, NodeErasure
from deploy.server.backup.status_file import read_record
from deploy.server.data.branches import listed_branches
from deploy.server.data.erasure import (
    Report,
    load_finished,
    read_reports,
    remarks,
    report_write,
    request_writes,
    requested_us,
    save_finished,
)
from deploy.server.data.view_consumer import BASE_NAME, COLUMNS_NAME
from deploy.server.data_directory import ASIDE_NAME, RECENT_STATEMENTS_NAME, SECONDARIES_NAME
from deploy.server.monitoring.status import utc_text
from deploy.server.node.journal_part import JournalPart
from deploy.server.node.member import Member
from frontend.services.node_leases import gateway_formats
from journal.callbacks import result_of
from journal.errors import CorruptData
from storage.erasure import RETRY_SECONDS, erase_view, erased_us
from storage.ranges.range_map import RangeMap
from storage.view import StorageView
from storage.wrong_times import objection_to, read_wrong_times

if TYPE_CHECKING:
    from deploy.server.node.sql_part import SqlPart

POLL_SECONDS = 1.0
_FILE_WITH_ROWS = re.compile(r"\d+\.sst|(events|raft)-\d+\.log|\d+-\d+\.parquet")
_OWN_NAMES = (BASE_NAME, COLUMNS_NAME, SECONDARIES_NAME, "journal", "transactions")
"""Directories that are not copies. Spilled writes belong to open transactions, which are newer than what is erased, and
each secondary process erases its own files and reports under its own name.
"""
_COPY_SUFFIXES = (ASIDE_NAME, "encrypting", "upload")
"""What earlier releases and an interrupted `boreal auth key encrypt` append to the name of a data directory."""
_ARRIVAL = "the transactions up to that time to arrive"
_SLOTS = "replication slots or webhooks that have not confirmed older changes"

logger = logging.getLogger(__name__)

Step = AsyncGenerator[str]
"""Does some work, and yields what it is waiting for."""


class _Known(NamedTuple):
    """The request and the reports at a journal position."""

    position: int = 0
    before_us: int = 0
    reports: dict[str, Report] = {}


class _SupersededError(Exception):
    """A later time has been requested."""


class Eraser:
    """Erases a node's history whenever the journal asks for more than the node's files show as done."""

    def __init__(self, journal: JournalPart, sql: SqlPart | None) -> None:
        self._journal = journal
        self._member = journal if isinstance(journal, Member) else None
        self._sql = sql
        self._directory = journal.context.directory
        self._finished = load_finished(self._directory)
        self._known = _Known()
        if self._member is not None and journal.view is None:
            self._member.replica.on_note = self._on_note

    async def run(self) -> None:
        """Follow the requests until canceled. Raises NodeFatal."""
        while True:
            if before_us := self._refresh():
                try:
                    await self._erase(before_us)
                except _SupersededError:
                    continue
                except OSError as error:
                    await self._report(f"failed, and will try again: {error}")
                    await asyncio.sleep(RETRY_SECONDS)
            await asyncio.sleep(POLL_SECONDS)

    def _refresh(self) -> int:
        """Read the request and the reports, pass them on to the witnesses, and return the requested time."""
        view = self._journal.view
        if view is not None and (before_us := requested_us(view)):
            self._known = _Known(view.frontier.position, before_us, read_reports(view))
            if self._member is not None:
                self._member.replica.broadcast_note(msgspec.msgpack.encode(self._known), to_witnesses=True)
            archiver, reports = self._journal.context.archiver, self._known.reports.values()
            if archiver is not None and self._finished.erased_us >= before_us:  # a node that has left never finishes
                # Erased values expire from the archive only behind a base snapshot without them.
                archiver.request_base(1000 * max([each.finished_us for each in reports], default=0))
        return self._known.before_us

    def _on_note(self, note: bytes) -> None:
        known = msgspec.msgpack.decode(note, type=_Known)
        if known.position >= self._known.position:
            self._known = known

    async def _report(self, doing: str) -> None:
        """Store this node's report if it has changed. Without a quorum, the next call does so."""
        name, backup = self._journal.name, read_record(self._directory)
        target, origin = backup.target if backup else "", _origin(self._journal, name)
        branches = listed_branches(self._directory)
        report = msgspec.structs.replace(self._finished, doing=doing, backup=target, origin=origin, branches=branches)
        if report != self._known.reports.get(name):
            with suppress(ConnectionError):
                verdict = await self._journal.commit([report_write(name, report)])
                if verdict.committed:
                    logger.info("erasure before %s: %s", utc_text(self._known.before_us), doing or "finished")
                    self._known = self._known._replace(position=verdict.position, reports={name: report})

    async def _erase(self, before_us: int) -> None:
        if self._member is not None and self._finished.erased_us < before_us:
            # This comes first because it ends the abandoned large transactions, whose rows are in the storage views.
            await self._step("erasing the journal", self._erase_events(self._member, before_us), before_us)
        while pending := [view for view in self._views() if erased_us(view) < before_us]:
            title = f"erasing the tables ({len(pending)} to do)" if len(pending) > 1 else "erasing the tables"
            await self._step(title, self._erase_view(pending[0], before_us), before_us)
        if self._finished.erased_us < before_us:
            if self._sql is not None:
                await self._sql.erase(before_us)
            (self._directory / RECENT_STATEMENTS_NAME).unlink(missing_ok=True)
            with suppress(FileNotFoundError):  # A node that no longer serves SQL may have saved columns too.
                shutil.rmtree(self._directory / COLUMNS_NAME)
            if self._member is not None:
                await self._step("erasing the base snapshot", self._member.retention.erase_base(before_us), before_us)
            await self._step("checking for other copies", self._await_copies(before_us), before_us)
            if any(erased_us(view) < before_us for view in self._views()):
                return  # a copy has become a replica
            now_us = 0 if self._journal.config.node.kind == "gateway" else self._journal.clock.trusted_us()
            finished = Report(before_us, now_us)
            save_finished(self._directory, finished)
            self._finished = finished
        await self._report("")

    async def _step(self, title: str, step: Step, before_us: int) -> None:
        await self._report(title)
        async with aclosing(step):
            async for holder in step:
                await self._report(f"{title}: waiting for {holder}")
                await asyncio.sleep(POLL_SECONDS)
                if self._refresh() != before_us:
                    raise _SupersededError

    def _views(self) -> list[StorageView]:
        own = self._journal.view
        return [] if own is None else [*(self._journal.range_views or ()), own]

    async def _erase_events(self, member: Member, before_us: int) -> Step:
        while member.replica.frontier.commit_ts < before_us:  # a witness is told of the request while it catches up
            yield _ARRIVAL
        while member.view is not None and await member.needed_us() < before_us:
            yield _SLOTS
        async for holder in member.retention.erase_events(before_us):
            yield holder

    async def _erase_view(self, view: StorageView, before_us: int) -> Step:
        while not view.is_closed and view.snapshot < before_us:
            yield _ARRIVAL
        while await self._journal.needed_us() < before_us:
            yield _SLOTS
        try:
            async for holder in erase_view(view, before_us, self._journal.oldest_snapshot):
                yield holder
        except CorruptData as error:
            self._journal.report_damage(view, error)

    async def _await_copies(self, before_us: int) -> Step:
        """Wait until the directory has no checkpoints, damaged ranges or other copies of tables or of a journal."""
        while self._journal.has_unerased_files(before_us):
            yield "the main process to replace its files, and scans of them to end (an open cursor keeps them)"
        while True:
            found = await asyncio.to_thread(_directories_with_rows, self._directory)
            own = [view.path for view in self._views()] + [self._directory / name for name in _OWN_NAMES]
            others = [path for path in found if not any(map(path.is_relative_to, own))]
            if not others:
                break
            yield f"{others[0]} to be deleted"
        # Whatever it reads, a forked worker has all files open that the node had open at the fork.
        running = self._sql.services.workers.running if self._sql is not None else set()
        earlier = set(running)
        while earlier := earlier & running:
            yield "statements in forked workers to end, which keep deleted files open (see pg_stat_activity)"


def _directories_with_rows(directory: Path) -> list[Path]:
    """Search a data directory, and add the places where other commands leave copies of one.

    Those are not searched, because they may belong to root or be encrypted with a key that is not loaded.
    """
    found = [Path(path) for path, _, names in os.walk(directory) if any(map(_FILE_WITH_ROWS.fullmatch, names))]
    places = [Path(f"{each}.{name}") for each in (directory.absolute(), directory.resolve()) for name in _COPY_SUFFIXES]
    return [*filter(_may_have_files, [directory / ASIDE_NAME, *places]), *sorted(found)]


def _may_have_files(directory: Path) -> bool:
    try:
        return any(directory.iterdir())
    except PermissionError:
        return True
    except FileNotFoundError, NotADirectoryError:
        return False


def _origin(journal: JournalPart, name: str) -> str:
    """Return a text that changes when a node's directory is restored from a backup, or a member's is replaced."""
    members = journal.replica.membership.configuration.members if isinstance(journal, Member) else ()
    return " ".join([journal.config.node.peer_cluster, *[str(each.added) for each in members if each.name == name]])


async def request_erasure(member: Member, order: ErasureOrder) -> ErasureStatus:
    """Commit a request unless one for that or a later time exists, and return the state of all nodes.

    Raises:
        ControlError: The time is in the future or among wrong timestamps, or there is no quorum.
    """
    replica, view, slots = member.replica, member.view, member.slot_retention
    assert view is not None
    if (refusal := await result_of(replica.reads.barrier)) is not None:
        raise ControlError(f"the state of the cluster is unknown: {refusal.reason}")
    names = [each.name for each in replica.membership.configuration.members]
    names += [*RangeMap.read(view.store, view.snapshot).nodes, *sorted(gateway_formats(view))]
    wanted_us = replica.clock.now_us() if order.before_us == "now" else order.before_us
    if wanted_us > replica.clock.present_us:
        raise ControlError("the time is in the future; use `now` or an earlier time")
    periods = [*read_wrong_times(view), *replica.clock.doubtful_periods()]
    if order.before_us != "now" and (doubt := objection_to(wanted_us, periods)):
        raise ControlError(f"cannot tell which history precedes that time; use `now` or another time. {doubt}")
    if wanted_us > requested_us(view):
        verdict = await member.commit(request_writes(view, wanted_us, names))
        if not verdict.committed:
            raise ControlError(f"the request may not have committed: {verdict.reason or verdict.outcome.name.lower()}")
        logger.warning("erasure of the history before %s has been requested", utc_text(wanted_us))
    before_us, reports = requested_us(view), read_reports(view)
    if view.snapshot < before_us:  # the leader's clock is behind this member's
        await replica.commit_nothing()
    if slots is not None and order.expires_slots:
        slots.invalidate_needing(before_us)
    nodes, branches = [], []
    for name in dict.fromkeys([*names, *reports]):
        report = reports.get(name, Report())
        if name in names and report.origin != _origin(member, name):
            report = Report()  # it is about another directory
        elif name == member.name:  # a restored single node has the same origin
            report = msgspec.structs.replace(report, erased_us=load_finished(member.context.directory).erased_us)
        paths = listed_branches(member.context.directory) if name == member.name else report.branches
        branches += [f"{name}:{path}" for path in paths]
        if report.erased_us >= before_us and not report.doing:
            nodes.append(NodeErasure(name, "finished"))
        elif name not in names:
            nodes.append(NodeErasure(name, "left"))
        else:
            nodes.append(NodeErasure(name, "working" if report.doing else "silent", report.doing))
    return ErasureStatus(
        before_us,
        max([report.finished_us for report in reports.values()], default=0),
        replica.events.first_position,
        nodes,
        [slot.name for slot in slots.needing(before_us)] if slots is not None else [],
        sorted({report.backup for report in reports.values()} - {""}),
        list(remarks(view, before_us)),
        branches,
    )
