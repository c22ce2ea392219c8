"""Streaming to one client of PostgreSQL's logical replication.

    Tail ──Parts──▶ pgoutput ──XLogData──▶ client        keepalives between: everything before this LSN was sent, or is of no interest
                                 ◀──status── client      everything before this LSN is safe there: the slot's position, written now and then

The LSN in a keepalive may lie behind transactions in which nothing is published, so that an idle table never holds a slot back. Progress is written only
where a transaction has been passed that was more than somebody's progress; otherwise two consumers would give each other something to confirm, for ever.
"""

from __future__ import annotations

import asyncio
import logging
import time
from struct import Struct
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.offload.stream_catch_up import send_backlog
from frontend.stream.lag import Lag
from frontend.stream.pgoutput import POSTGRES_EPOCH_US, PgOutput, empty_transaction
from frontend.stream.privileges import Permission
from frontend.stream.slots import PROGRESS_SECONDS, Done, Slot, lost, removed
from frontend.wire.auth.admission import credential_revoked
from frontend.wire.codec import messages
from journal.errors import BorealError
from journal.log.lookup import position_behind
from storage.before_images import HistoryRemoved
from storage.catalog.objects import Role

if TYPE_CHECKING:
    from frontend.session.state.slots import SessionSlots
    from frontend.settings.settings import Settings
    from frontend.stream.changes import Part
    from frontend.stream.output_options import OutputOptions
    from frontend.stream.tail import Follower

logger = logging.getLogger(__name__)

LOOK_SECONDS = 0.25
KEEPALIVE_SECONDS = 5.0
"""The client hears something at least so often, also in the middle of a large transaction."""
DRAIN_SECONDS_MAX = 1.0
"""A node that stops goes on sending what it has, but not for ever what others commit meanwhile."""

_KEEPALIVE = Struct("!ciBqqB").pack
_STATUS = Struct("!cQQQqB")


class Sender:
    """Streams from a slot, from `start` (an LSN) on, until `stop`.

    Attributes:
        slot: as it was when the session got it.
        sent_lsn: everything before was sent, or is of no interest.
        written_lsn, flushed_lsn, replayed_lsn: everything before the client has got, has safely, has applied.
        write_lag, flush_lag, replay_lag: how long that took.
        replied_us: when it said so last, µs since the Unix epoch.
    """

    def __init__(
        self, session: SessionSlots, settings: Settings, slot: Slot, start: int, options: OutputOptions
    ) -> None:
        self.slot = slot
        self._gateway = session.gateway
        self._settings = settings
        self._connection = session.connection
        self._tail = tail = session.tail
        self._slots = session.slots
        self._counters = self._slots.counters[slot.name]
        self._process = session.process_id
        context = session.context
        self._role = context.login_role_oid
        self._checked_catalogs: object = None
        self._output = PgOutput(
            options.publications,
            binary=options.binary,
            messages=options.messages,
            newest=lambda: context.block.newest.catalog,
            permission=Permission(tail.view, slot.database, lambda: context.session_role_oid),
        )
        self._follower: Follower | None = None
        self._start = start
        self.sent_lsn = self.written_lsn = self.flushed_lsn = self.replayed_lsn = slot.confirmed_lsn
        self.write_lag, self.flush_lag, self.replay_lag = Lag(), Lag(), Lag()
        self.replied_us = 0
        self._confirmed_lsn = slot.confirmed_lsn  # as the slot has it
        self._loud_lsn = slot.confirmed_lsn  # behind the last transaction that was more than progress
        self._has_skipped = False  # nothing of that transaction is published
        self._writes_progress = False
        self._progress_at = 0.0
        self._drains_since = 0.0
        self._is_catching_up = False
        self._has_untold = True  # nobody has told the client how far it is
        self._heard_at = self._told_at = time.monotonic()
        self._batches = self._connection.batches
        self._can_write = asyncio.Event()
        self._can_write.set()
        loop = asyncio.get_running_loop()
        self._task = loop.create_task(self._run())
        self._timer = loop.call_later(LOOK_SECONDS, self._look_around)

    @property
    def is_at_end(self) -> bool:
        """Whether it has lately sent everything that there was."""
        return self._follower is not None and self._follower.is_at_end

    # ── what the session tells ─────────────────────────────────────────────────────────────────────────────────────

    def pause(self) -> None:
        """The client does not read."""
        self._can_write.clear()

    def go_on(self) -> None:
        """It reads again."""
        self._can_write.set()

    def stop(self) -> None:
        """Send no more."""
        self._task.cancel()
        self._timer.cancel()
        if self._follower is not None:
            self._follower.close()
            self._follower = None

    def release(self, done: Done) -> None:
        """Give the slot back, with what the client has confirmed."""
        self._slots.release(self.slot.name, self.flushed_lsn, self._process, done)

    def hear(self, data: bytes) -> None:
        """A status message, or feedback for a physical standby, which means nothing here."""
        kind = data[:1]
        if kind == b"h":
            return
        if kind != b"r":
            said = kind.decode(errors="replace")
            raise messages.protocol_violation(f'unexpected message type "{said}"', severity="FATAL")
        if len(data) < _STATUS.size:
            raise messages.protocol_violation("insufficient data left in message")
        _, written, flushed, applied, _, wants_answer = _STATUS.unpack_from(data)
        # A client may confirm what it was not sent (the next byte), and some go back: neither concerns the slot.
        # What a copy of the node has sent is only known when that has ended.
        sent = self._tail.log.written_lsn if self._is_catching_up else self.sent_lsn
        now = time.monotonic()
        self.written_lsn = max(self.written_lsn, min(written, sent))
        self.flushed_lsn = max(self.flushed_lsn, min(flushed, sent))
        self.replayed_lsn = max(self.replayed_lsn, min(applied, sent))
        self.write_lag.heard(self.written_lsn, now)
        self.flush_lag.heard(self.flushed_lsn, now)
        self.replay_lag.heard(self.replayed_lsn, now)
        self.replied_us = _now_us()
        if wants_answer:
            self._keepalive()
            self._connection.flush()

    # ── sending ────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _run(self) -> None:
        try:
            await self._stream()
        except SqlError as error:
            self._connection.resume(error)
        except (IndexError, HistoryRemoved) as error:
            self._connection.resume(removed(self.flushed_lsn, f"{error}."))
        except BorealError as error:
            self._connection.terminate(SqlError(error.sqlstate, str(error)))
        except Exception as error:
            logger.exception("streaming from slot %s ended", self.slot.name)
            self._connection.terminate(SqlError("XX000", f"internal error: {type(error).__name__}: {error}"))

    async def _stream(self) -> None:
        self._follower = follower = self._tail.follow(position_behind(self._tail.log, self._start), self.slot.database)
        while True:
            if self._has_untold:
                self._keepalive()
            self._connection.flush()
            await self._can_write.wait()
            await self._catch_up(follower)
            parts = await follower.next(PROGRESS_SECONDS)
            if self._gateway.view.catalogs is not self._checked_catalogs:
                self._require_login()
            for part in parts:
                if not part.number and not follower.before_images and self._output.compares_rows(part.catalog):
                    follower.close()
                    self._follower = follower = self._tail.follow(part.position, self.slot.database, before_images=True)
                    break
                self._send(part)
            now = time.monotonic()
            for lag in (self.write_lag, self.flush_lag, self.replay_lag):
                lag.sent(self.sent_lsn, now)

    async def _catch_up(self, follower: Follower) -> None:
        """A client that is far behind is sent to from another core."""
        copies, send = self._gateway.copies, self._connection.send
        self._is_catching_up = True
        try:
            passed = await send_backlog(copies, self._tail, follower, self.sent_lsn, self._encode, send)
        finally:
            self._is_catching_up = False
        if passed is not None:
            self._output.forget()
            self.sent_lsn = passed.end_lsn
            self._loud_lsn = max(self._loud_lsn, passed.loud_lsn)
            self._has_skipped = not passed.transactions
            self._told_at = time.monotonic()
            self._counters.byte_count += passed.byte_count
            self._counters.transaction_count += passed.transactions

    def _encode(self, part: Part) -> bytes:
        """Nothing of what the client has not asked for."""
        return self._output.encode(part) if part.commit_lsn >= self._start else b""

    def _send(self, part: Part) -> None:
        """HOT: once a transaction."""
        data = self._encode(part)
        if data:
            self._connection.send(data)
            self._told_at = time.monotonic()
            self._counters.byte_count += len(data)
        if not part.more:
            self.sent_lsn = part.end_lsn
            if not part.is_silent:
                self._loud_lsn = part.end_lsn
                self._has_skipped = not data
            if data:
                self._counters.transaction_count += 1
            self._has_untold = not data

    # ── now and then ───────────────────────────────────────────────────────────────────────────────────────────────

    def _look_around(self) -> None:
        """Whether the client is still there, the slot still this session's, and the node not about to stop. Also while the client does not read."""
        self._timer = self._connection.loop.call_later(LOOK_SECONDS, self._look_around)
        now = time.monotonic()
        try:
            self._require_login()
            self._look_at_client(now)
            if now - self._progress_at >= PROGRESS_SECONDS:
                self._progress_at = now
                self._look_at_slot()
            if self._gateway.draining:
                self._drains_since = self._drains_since or now
                if self.is_at_end or now - self._drains_since > DRAIN_SECONDS_MAX:
                    raise messages.admin_shutdown()
        except SqlError as error:
            self._connection.resume(error)  # which calls `stop`

    def _require_login(self) -> None:
        """Unlike a session, a stream ends with its credential: it would never have to log in again."""
        self._checked_catalogs = catalogs = self._gateway.view.catalogs
        role = catalogs.first.objects.get(self._role)
        if not (isinstance(role, Role) and role.login) or self._connection.startup.is_revoked():
            raise credential_revoked()

    def _look_at_client(self, now: float) -> None:
        if self._batches != self._connection.batches:
            self._batches, self._heard_at = self._connection.batches, now
        silence = now - self._heard_at
        timeout = self._settings.amount("wal_sender_timeout") / 1000
        if timeout and silence > timeout:
            raise SqlError("57P01", "terminating walsender process due to replication timeout", severity="FATAL")
        is_worried = bool(timeout) and silence > timeout / 2
        if self._can_write.is_set() and now - self._told_at > (PROGRESS_SECONDS if is_worried else KEEPALIVE_SECONDS):
            self._keepalive(wants_answer=is_worried)
            self._connection.flush()

    def _keepalive(self, *, wants_answer: bool = False) -> None:
        now = _now_us() - POSTGRES_EPOCH_US
        self._connection.send(_KEEPALIVE(b"d", 22, ord("k"), self.sent_lsn, now, wants_answer))
        self._told_at = time.monotonic()
        self._has_untold = False

    # ── the slot ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _look_at_slot(self) -> None:
        """Once a second: whether it is still this session's, and whether there is progress to be written."""
        name = self.slot.name
        slot = self._slots.find(name)
        if slot is not None and slot.lost:
            raise lost(slot)
        if slot is None or (slot.node, slot.pid) != (self._gateway.node_id, self._process):
            raise SqlError("57P01", f'replication slot "{name}" is used by another connection now', severity="FATAL")
        if self._has_skipped and self.is_at_end and self.flushed_lsn < self._loud_lsn <= self.written_lsn:
            # The client has heard in keepalives that there is nothing for it, and does not confirm that. Debezium and others only confirm
            # transactions, and where only other tables change their slot would hold back ever more.
            self._has_skipped = False
            self._connection.send(empty_transaction(self._loud_lsn, _now_us()))
            self._connection.flush()
        if self._writes_progress or not self._confirmed_lsn < min(self._loud_lsn, self.flushed_lsn):
            return
        self._writes_progress = True
        confirmed = self.flushed_lsn

        def written(result: object) -> None:
            self._writes_progress = False
            if not isinstance(result, SqlError):  # without a majority it is tried again
                self._confirmed_lsn = confirmed

        self._slots.confirm(name, confirmed, self._process, written)


def _now_us() -> int:
    return time.time_ns() // 1000
