"""The WAL sender: streams changes to one client over PostgreSQL's logical replication protocol.

    tail ──Parts──▶ pgoutput ──XLogData──▶ client
                               ──keepalive─▶ client    everything before this LSN was sent or is not published
                               ◀──status─── client     everything before this LSN is durable on the client

The client's confirmed LSN is written to the slot periodically. The LSN in a keepalive can be past transactions that
publish nothing, so an idle table never holds a slot back. Progress is written only after passing a transaction that is
not itself a slot progress update. Otherwise two consumers would confirm each other's updates forever.
"""

from __future__ import annotations

import asyncio
import logging
import time
from struct import Struct
from typing import TYPE_CHECKING

from frontend.access.privileges import Principal
from frontend.errors import SqlError
from frontend.offload.stream_catch_up import SENT_BYTES, send_backlog
from frontend.stream.lag import Lag
from frontend.stream.pgoutput import POSTGRES_EPOCH_US, PgOutput, empty_transaction
from frontend.stream.privileges import Permission, require_connect
from frontend.stream.slots import PROGRESS_SECONDS, Done, Slot, lost, removed
from frontend.wire.auth.admission import credential_revoked
from frontend.wire.codec import messages
from journal.errors import BorealError, DamagedHistory
from journal.log.lookup import position_at_lsn
from storage import waiting
from storage.before_images import HistoryRemoved
from storage.catalog.objects import Role

if TYPE_CHECKING:
    from frontend.session.state.slots import SessionSlots
    from frontend.settings.settings import Settings
    from frontend.stream.changes import Part
    from frontend.stream.output_options import OutputOptions
    from frontend.stream.tail import ChangeReader

logger = logging.getLogger(__name__)

CHECK_SECONDS = 0.25
KEEPALIVE_SECONDS = 5.0
"""Maximum interval between messages to the client, even in the middle of a large transaction."""
DRAIN_SECONDS_MAX = 1.0
"""How long a node that is shutting down keeps streaming, since new commits could prolong it indefinitely."""

_KEEPALIVE = Struct("!ciBqqB").pack
_STATUS = Struct("!cQQQqB")


class WalSender:
    """Streams changes from a slot, beginning at the LSN `start`, until `stop` is called.

    Attributes:
        slot: The slot as it was when the session acquired it.
        sent_lsn: Everything before this LSN was sent or is not published.
        written_lsn, flushed_lsn, replayed_lsn: How far the client has received, flushed and applied the stream.
        write_lag, flush_lag, replay_lag: The replication lag for each of those LSNs.
        replied_us: Time of the client's last status message, in microseconds since the Unix epoch.
    """

    def __init__(
        self, session: SessionSlots, settings: Settings, slot: Slot, start: int, options: OutputOptions
    ) -> None:
        self.slot = slot
        self._services = session.services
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
        self._change_reader: ChangeReader | None = None
        self._start = start
        self.sent_lsn = self.written_lsn = self.flushed_lsn = self.replayed_lsn = slot.confirmed_lsn
        self.write_lag, self.flush_lag, self.replay_lag = Lag(), Lag(), Lag()
        self.replied_us = 0
        self._confirmed_lsn = slot.confirmed_lsn  # the value stored in the slot
        self._last_change_lsn = slot.confirmed_lsn  # end of the last transaction that was not just slot progress
        self._has_skipped = False  # that transaction published nothing
        self._writes_progress = False
        self._progress_at = 0.0
        self._drains_since = 0.0
        self._is_catching_up = False
        self._needs_keepalive = True  # the client has not been sent the current `sent_lsn`
        self._received_at = self._sent_at = time.monotonic()
        self._batches = self._connection.batches
        self._can_write = asyncio.Event()
        self._can_write.set()
        loop = asyncio.get_running_loop()
        self._task = loop.create_task(self._run())
        self._timer = loop.call_later(CHECK_SECONDS, self._periodic_check)

    @property
    def is_at_end(self) -> bool:
        """Return whether the sender had caught up with the journal at its last read."""
        return self._change_reader is not None and self._change_reader.is_at_end

    @property
    def held_bytes(self) -> int:
        """Estimate the memory of the decoded changes that are being sent."""
        return 0 if self._change_reader is None else self._change_reader.held_bytes

    # ── calls from the session ────────────────────────────────────────────────────────────────────────────────────────

    def pause(self) -> None:
        """Pause streaming because the client is not reading."""
        self._can_write.clear()

    def resume(self) -> None:
        """Resume streaming now that the client is reading again."""
        self._can_write.set()

    def stop(self) -> None:
        """Stop streaming and cancel the periodic checks."""
        self._task.cancel()
        self._timer.cancel()
        if self._change_reader is not None:
            self._change_reader.close()
            self._change_reader = None

    def release(self, done: Done) -> None:
        """Release the slot, saving the LSN that the client has confirmed as flushed."""
        self._slots.release(self.slot.name, self.flushed_lsn, self._process, done)

    def receive(self, data: bytes) -> None:
        """Handle a standby status update from the client. Hot standby feedback is ignored.

        Raises:
            SqlError: 08P01 for an unknown or truncated message.
        """
        kind = data[:1]
        if kind == b"h":
            return
        if kind != b"r":
            shown = kind.decode(errors="replace")
            raise messages.protocol_violation(f'unexpected message type "{shown}"', severity="FATAL")
        if len(data) < _STATUS.size:
            raise messages.protocol_violation("insufficient data left in message")
        _, written, flushed, applied, _, wants_answer = _STATUS.unpack_from(data)
        # Clients may confirm more than was sent (the next byte), and some move backward; neither may affect the slot.
        # How much a forked worker has sent is known only after it ends.
        sent = self._tail.log.written_lsn if self._is_catching_up else self.sent_lsn
        now = time.monotonic()
        self.written_lsn = max(self.written_lsn, min(written, sent))
        self.flushed_lsn = max(self.flushed_lsn, min(flushed, sent))
        self.replayed_lsn = max(self.replayed_lsn, min(applied, sent))
        self.write_lag.acknowledged(self.written_lsn, now)
        self.flush_lag.acknowledged(self.flushed_lsn, now)
        self.replay_lag.acknowledged(self.replayed_lsn, now)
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
        except (waiting.ReadFailed, DamagedHistory) as error:
            self._connection.resume(SqlError(error.sqlstate, str(error), hint=error.hint))
        except BorealError as error:
            self._connection.terminate(SqlError(error.sqlstate, str(error)))
        except Exception as error:
            logger.exception("streaming from slot %s ended", self.slot.name)
            self._connection.terminate(SqlError("XX000", f"internal error: {type(error).__name__}: {error}"))

    async def _stream(self) -> None:
        position = await waiting.call(position_at_lsn, self._tail.log, self._start)
        self._change_reader = change_reader = self._tail.follow(position, self.slot.database)
        left: list[Part] = []
        while True:
            if self._needs_keepalive:
                self._keepalive()
            self._connection.flush()
            await self._can_write.wait()
            if left:
                await asyncio.sleep(0)
            else:
                await self._catch_up(change_reader)
                left = list(reversed(await change_reader.next(PROGRESS_SECONDS)))
            if self._services.view.catalogs is not self._checked_catalogs:
                self._require_login()
            await waiting.call(self._send_some, change_reader, left)  # The watchdog can preempt such a call.
            if left and self._lacks_images(change_reader, left[-1]):
                change_reader.close()
                self._change_reader = change_reader = self._tail.follow(
                    left[-1].position, self.slot.database, before_images=True
                )
                left = []
            now = time.monotonic()
            for lag in (self.write_lag, self.flush_lag, self.replay_lag):
                lag.sent(self.sent_lsn, now)

    def _send_some(self, change_reader: ChangeReader, left: list[Part]) -> None:
        """Pop, encode and send parts, up to `SENT_BYTES`. Their output can be thousands of times their stored size."""
        size = 0
        while left and size <= SENT_BYTES and not self._lacks_images(change_reader, left[-1]):
            data = self._encode(part := left.pop())
            if self._change_reader is None:  # `stop` was called while the encoder was suspended.
                return
            self._send(part, data)
            size += len(data)

    async def _catch_up(self, change_reader: ChangeReader) -> None:
        """Send the backlog from a forked worker, on another core, if the client is far behind."""
        workers, send = self._services.workers, self._connection.send

        def encode(part: Part) -> bytes | None:
            return None if self._lacks_images(change_reader, part) else self._encode(part)

        self._is_catching_up = True
        try:
            passed = await send_backlog(workers, self._tail, change_reader, self.sent_lsn, encode, send)
        finally:
            self._is_catching_up = False
        if passed is not None:
            self._output.forget()
            self.sent_lsn = passed.end_lsn
            self._last_change_lsn = max(self._last_change_lsn, passed.non_silent_lsn)
            self._has_skipped = not passed.transactions
            self._sent_at = time.monotonic()
            self._counters.byte_count += passed.byte_count
            self._counters.transaction_count += passed.transactions

    def _lacks_images(self, change_reader: ChangeReader, part: Part) -> bool:
        """Check whether the output needs before-images from this transaction on, which the reader does not supply."""
        return not part.number and not change_reader.before_images and self._output.compares_rows(part.catalog)

    def _encode(self, part: Part) -> bytes:
        """Encode part of a transaction, or return b"" if it committed before the requested start LSN."""
        return self._output.encode(part) if part.commit_lsn >= self._start else b""

    def _send(self, part: Part, data: bytes) -> None:
        """Send an encoded part of a transaction and update the progress. Hot path: runs once per transaction."""
        if data:
            self._connection.send(data)
            self._sent_at = time.monotonic()
            self._counters.byte_count += len(data)
            self._has_skipped = False  # No empty transaction may be sent inside this one.
        if not part.more:
            self.sent_lsn = part.end_lsn
            if not part.is_silent:
                self._last_change_lsn = part.end_lsn
                self._has_skipped = not data
            if data:
                self._counters.transaction_count += 1
            self._needs_keepalive = not data

    # ── periodic checks ───────────────────────────────────────────────────────────────────────────────────────────────

    def _periodic_check(self) -> None:
        """Check that the client is alive, the session still owns the slot, and the node is not shutting down.

        This runs on a timer, even while the client is not reading.
        """
        self._timer = self._connection.loop.call_later(CHECK_SECONDS, self._periodic_check)
        now = time.monotonic()
        try:
            self._require_login()
            self._check_client(now)
            if now - self._progress_at >= PROGRESS_SECONDS:
                self._progress_at = now
                self._check_slot()
            if self._services.sessions.draining:
                self._drains_since = self._drains_since or now
                if self.is_at_end or now - self._drains_since > DRAIN_SECONDS_MAX:
                    raise messages.admin_shutdown()
        except SqlError as error:
            self._connection.resume(error)  # which calls `stop`

    def _require_login(self) -> None:
        """Raise an error if the role can no longer log in or its credential has been revoked.

        Unlike an ordinary session, a stream ends with its credential, because it would never have to log in again.
        """
        self._checked_catalogs = catalogs = self._services.view.catalogs
        role = catalogs.first.objects.get(self._role)
        if not (isinstance(role, Role) and role.login) or self._connection.startup.is_revoked():
            raise credential_revoked()
        if (catalog := catalogs.of(self.slot.database)) is not None:
            require_connect(Principal(catalog, self._role))

    def _check_client(self, now: float) -> None:
        if self._batches != self._connection.batches:
            self._batches, self._received_at = self._connection.batches, now
        silence = now - self._received_at
        timeout = self._settings.amount("wal_sender_timeout") / 1000
        if timeout and silence > timeout:
            raise SqlError("57P01", "terminating walsender process due to replication timeout", severity="FATAL")
        needs_reply = bool(timeout) and silence > timeout / 2
        if self._can_write.is_set() and now - self._sent_at > (PROGRESS_SECONDS if needs_reply else KEEPALIVE_SECONDS):
            self._keepalive(wants_answer=needs_reply)
            self._connection.flush()

    def _keepalive(self, *, wants_answer: bool = False) -> None:
        now = _now_us() - POSTGRES_EPOCH_US
        self._connection.send(_KEEPALIVE(b"d", 22, ord("k"), self.sent_lsn, now, wants_answer))
        self._sent_at = time.monotonic()
        self._needs_keepalive = False

    # ── the slot ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _check_slot(self) -> None:
        """Check that this session still owns the slot, and save the client's progress. Runs once per second."""
        name = self.slot.name
        slot = self._slots.find(name)
        if slot is not None and slot.lost:
            raise lost(slot)
        if slot is None or (slot.node, slot.pid) != (self._services.backend.node_id, self._process):
            raise SqlError("57P01", f'replication slot "{name}" is used by another connection now', severity="FATAL")
        if self._has_skipped and self.is_at_end and self.flushed_lsn < self._last_change_lsn <= self.written_lsn:
            # The client has received keepalives past unpublished changes but has not confirmed them. Debezium and
            # others confirm only transactions, so send an empty one. Otherwise the slot would retain more and more of
            # the journal while only other tables change.
            self._has_skipped = False
            self._connection.send(empty_transaction(self._last_change_lsn, _now_us()))
            self._connection.flush()
        if self._writes_progress or not self._confirmed_lsn < min(self._last_change_lsn, self.flushed_lsn):
            return
        self._writes_progress = True
        confirmed = self.flushed_lsn

        def written(result: object) -> None:
            self._writes_progress = False
            if not isinstance(result, SqlError):  # without a quorum, the write is retried later
                self._confirmed_lsn = confirmed

        self._slots.confirm(name, confirmed, self._process, written)


def _now_us() -> int:
    return time.time_ns() // 1000
