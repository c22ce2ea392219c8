"""Webhook delivery. Each webhook has one sender, on one node, which sends its messages sequentially.

    Reader ────Parts──▶ LineEncoder ──Lines──▶ signed message ──POST──▶ 2xx: the slot advances past the message
                                                      ▲                 ╲ otherwise: retry with backoff; after the
                                                      └─────────────────┘ last attempt, store in sys.webhook_failures

Senders run only on the node that runs the cluster's jobs, and only while it knows that no other node can. Each webhook
therefore has a single sender. After a failover, the next node resumes from the position in the webhook's replication
slot. Changes sent since the slot was last written (about one second's worth) are sent again, with the same cursors and
in the same order.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import random
import socket
import time
from collections.abc import Callable, Sequence
from functools import partial
from urllib.parse import urlsplit

import aiohttp
import msgspec

from frontend.access.memberships import LoggedIn
from frontend.errors import SqlError, truncated
from frontend.services.node_state import Services
from frontend.stream.changes import Part
from frontend.stream.cursors import Cursor
from frontend.stream.destinations import SETTING
from frontend.stream.jsonlines import Format, Line, LineEncoder
from frontend.stream.selection import Selection, parse_tables
from frontend.stream.slots import PROGRESS_SECONDS, Slot
from frontend.stream.tail import ChangeReader, JournalTailer
from frontend.stream.webhooks import (
    FAILURES_MAX,
    Failure,
    Webhook,
    decode_webhook,
    encode_failure,
    encode_webhook,
    failure_key,
    failures_of,
    message_identifier,
    signature,
)
from journal.callbacks import result_of
from journal.errors import DamagedHistory, NodeFatal
from journal.event import Proposal, Verdict, Write, WriteKind
from journal.log.lookup import position_at_lsn
from storage import waiting
from storage.before_images import HistoryRemoved

logger = logging.getLogger(__name__)

RECONCILE_SECONDS = 0.5
POST_SECONDS_MAX = 30.0
MESSAGE_BYTES = 4 << 20
"""A message ends with the transaction, or the part of one, that takes it beyond this size."""
RETRY_SECONDS = 0.5
RETRY_SECONDS_MAX = 600.0
RESTART_SECONDS = 10.0
"""Delay before a sender restarts after an error that the receiver did not cause."""
SILENT_BYTES_MAX = 16 << 20
"""Journal bytes after which the slot advances even though nothing was delivered.

Writing the slot after every unrelated transaction would never end, because that write is itself a transaction.
"""
SILENT_SECONDS_MAX = 3600.0
"""The time after which it advances past an unrelated transaction, so that retention goes on with few writes too."""
ERROR_CHARACTERS_MAX = 200


class WebhookSenders:
    """Starts and stops the webhook senders of one node.

    Args:
        version: The node's software version.
        is_in_charge: Returns True if this node runs the cluster's jobs and no other node can.
    """

    def __init__(self, services: Services, tail: JournalTailer, version: str, is_in_charge: Callable[[], bool]) -> None:
        self._services = services
        self._tail = tail
        self._version = version
        self._is_in_charge = is_in_charge
        self._slots = services.slots
        self._working: dict[tuple[str, int], tuple[WebhookSender, asyncio.Task[None]]] = {}

    def due_seconds(self) -> float:
        """Return the time until a webhook next has work: 0 if one has work now, and infinity if all are caught up."""
        working, start_seconds = self._working, 0.0 if self._services.may_deliver else RETRY_SECONDS_MAX
        return min(
            (working[key][0].due_seconds() if key in working else start_seconds for key in self._active()),
            default=math.inf,
        )

    async def run(self) -> None:
        """Keep the set of running senders up to date until the task is canceled."""
        try:
            while True:
                self._reconcile()
                await asyncio.sleep(RECONCILE_SECONDS)
        finally:
            for _, task in self._working.values():
                task.cancel()

    def _active(self) -> dict[tuple[str, int], Slot]:
        return {(slot.name, slot.created_us): slot for slot in self._slots.all() if slot.is_active_webhook}

    def _sender(self, slot: Slot) -> WebhookSender:
        return WebhookSender(self._services, self._tail, slot, self._version, self._is_in_charge)

    def _reconcile(self) -> None:
        """Start a sender for each active webhook that lacks one, and cancel all other senders."""
        may_deliver = self._services.may_deliver and not self._services.sessions.draining
        wanted = self._active() if may_deliver and self._is_in_charge() else {}
        for key in self._working.keys() - wanted.keys():
            self._working.pop(key)[1].cancel()
        for key, slot in wanted.items():
            if key not in self._working or self._working[key][1].done():
                sender = self._sender(slot)
                self._working[key] = sender, asyncio.create_task(sender.run())


class WebhookSender:
    """Delivers the messages of one webhook, in order."""

    _session: aiohttp.ClientSession  # during `run`

    def __init__(
        self,
        services: Services,
        tail: JournalTailer,
        slot: Slot,
        version: str,
        is_in_charge: Callable[[], bool],
    ) -> None:
        self._services = services
        self._tail = tail
        self._slots = services.slots
        self._slot = slot
        self._webhook: Webhook = decode_webhook(slot.definition)
        self._version = version
        self._is_in_charge = is_in_charge
        self._reached = self._confirmed = slot.confirmed_lsn
        self._has_delivered = False
        self._silent_until = math.inf
        self._confirm_due = self._resend_due = 0.0
        self._done_before = 0  # no event before this journal position needs any more work
        self._retry_at = 0.0

    def due_seconds(self) -> float:
        """Return the time until this sender next has work: 0 if it has work now, and infinity if it is caught up."""
        if self._retry_at:
            return max(self._retry_at - time.monotonic(), 0.0)
        return math.inf if self._done_before > self._tail.view.frontier.position else 0.0

    async def run(self) -> None:
        """Deliver messages until canceled.

        After an error, record it and return after `RESTART_SECONDS`, so that the replacement sender starts with a
        delay.
        """
        try:
            async with aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(socket_factory=self._socket),
                timeout=aiohttp.ClientTimeout(total=POST_SECONDS_MAX),
                headers={"Content-Type": "application/json", "User-Agent": f"Boreal/{self._version}"},
                cookie_jar=aiohttp.DummyCookieJar(),
            ) as self._session:
                await self._deliver_all()
        except NodeFatal as error:
            asyncio.get_running_loop().call_exception_handler(
                {"message": "fatal error during webhook delivery", "exception": error}
            )
        except (SqlError, IndexError, HistoryRemoved, DamagedHistory, waiting.ReadFailed) as error:
            await self._note(self._webhook.attempts, truncated(str(error)))
        except Exception:
            logger.exception("the sender of webhook %s failed", self._slot.name)
            await self._note(self._webhook.attempts, "internal error; see the log")
        # Such errors rarely pass by themselves, so a node that can sleep need not stay awake for the restart.
        self._retry_at = time.monotonic() + RETRY_SECONDS_MAX
        await asyncio.sleep(RESTART_SECONDS)

    def _socket(self, resolved: aiohttp.AddrInfoType) -> socket.socket:
        """Return a socket for one address. An earlier check could get another answer from DNS than the connection."""
        host = urlsplit(self._webhook.url).hostname or ""
        if not self._services.options.webhook_destinations.allows(host, resolved[4][0]):
            raise PermissionError(errno.EACCES, f"the setting {SETTING} does not allow its address")
        return socket.socket(*resolved[:3])

    def _open(self, position: int, begin: Cursor) -> tuple[LineEncoder, ChangeReader]:
        """Return the encoder and the reader for the changes after `begin`, the first of which is at `position`."""
        hook, tail = self._webhook, self._tail
        tables = parse_tables(hook.tables) if hook.tables else None
        selection = Selection(tail.view, LoggedIn(self._slot.owner, self._slot.database), tables)
        encoder = LineEncoder(Format(hook.form), selection, begin, self._version)
        return encoder, tail.follow(position, self._slot.database, before_images=True, tables=tables)

    async def _deliver_all(self) -> None:
        position = await waiting.call(position_at_lsn, self._tail.log, self._slot.confirmed_lsn)
        encoder, change_reader = self._open(position, Cursor(self._slot.confirmed_lsn - 1))
        try:
            while True:
                parts = await change_reader.next(PROGRESS_SECONDS)
                left = list(reversed(parts))
                while left:
                    lines, last = await waiting.call(encoder.encode_some, left, MESSAGE_BYTES, math.inf)
                    self._reached = max(self._reached, _end_of(last))
                    if lines:
                        await self._deliver(message_identifier(self._slot.name, self._reached), lines)
                self._has_delivered |= any(part.is_erasure for part in parts)  # so that the slot moves
                if self._silent_until == math.inf and not all(part.is_silent for part in parts):
                    self._silent_until = asyncio.get_running_loop().time() + SILENT_SECONDS_MAX
                await self._confirm()
                if await self._resend() and not self._has_delivered:
                    self._done_before = change_reader.position
        finally:
            change_reader.close()

    # ── Message delivery ─────────────────────────────────────────────────────────────────────────────────────────────

    async def _deliver(self, identifier: str, lines: Sequence[Line]) -> None:
        """Send one message, retrying with exponential backoff until it is delivered or stored as a failure."""
        body = b"[" + b",\n".join([line.body for line in lines]) + b"]"
        # The first message continues the backoff of the previous sender, unless that one stored it as a failure.
        attempts, self._webhook = self._webhook.attempts, msgspec.structs.replace(self._webhook, attempts=0)
        if attempts >= self._webhook.attempts_max and len(failures_of(self._tail.view, self._slot.name)) < FAILURES_MAX:
            attempts = 0
        while (error := await self._post(identifier, body)) is not None:
            attempts += 1
            if attempts >= self._webhook.attempts_max and await self._store_failure(identifier, body, attempts, error):
                return
            await self._back_off(attempts, error)
        self._has_delivered = True

    async def _back_off(self, attempts: int, error: str) -> None:
        """Record a failed attempt, and wait for the next one."""
        await self._note(attempts, error)
        pause = min(RETRY_SECONDS * 2 ** min(attempts - 1, 20), RETRY_SECONDS_MAX) * random.uniform(0.8, 1.2)
        self._retry_at = time.monotonic() + pause
        await asyncio.sleep(pause)
        self._retry_at = 0.0

    def _require_charge(self) -> None:
        slot = self._slots.find(self._slot.name)
        if not self._is_in_charge() or slot is None or slot.created_us != self._slot.created_us:
            raise asyncio.CancelledError  # another node has taken over, or the webhook was dropped

    async def _post(self, identifier: str, body: bytes) -> str | None:
        """Send one signed POST request. Return None on a 2xx response, or else a description of the error.

        A redirect counts as an error, because the message was signed for the configured URL.
        """
        self._require_charge()
        timestamp = int(time.time())
        headers = {
            "webhook-id": identifier,
            "webhook-timestamp": str(timestamp),
            "webhook-signature": signature(self._webhook.secret, identifier, timestamp, body),
        }
        try:
            async with self._session.post(
                self._webhook.url, data=body, headers=headers, allow_redirects=False
            ) as response:
                if 200 <= response.status < 300:
                    return None
                failure = f"{response.status} {response.reason}"
        except TimeoutError:
            return f"no response within {POST_SECONDS_MAX:g} s"
        except aiohttp.ClientResponseError, aiohttp.ServerDisconnectedError:  # These quote what the server has sent.
            return "no valid HTTP response"
        except (aiohttp.ClientError, OSError, ValueError) as error:
            failure = str(error) or type(error).__name__
        return "".join([each if each.isprintable() else "?" for each in failure[:ERROR_CHARACTERS_MAX]])

    async def _store_failure(self, identifier: str, body: bytes, attempts: int, error: str) -> bool:
        """Store an undeliverable message as a failure and advance the slot past it, in one transaction.

        Return False if the webhook already has `FAILURES_MAX` failures or the write failed.
        """
        name = self._slot.name
        if len(failures_of(self._tail.view, name)) >= FAILURES_MAX:
            return False
        failure = Failure(name, identifier, body, time.time_ns() // 1000, attempts, error)
        write = (failure_key(failure), encode_failure(failure), int(WriteKind.INSERT))
        return await self._change(attempts, error, also=(write,))

    async def _resend(self) -> bool:
        """Resend, in order, the failed messages marked for redelivery.

        Check at most every `PROGRESS_SECONDS`, and return whether this call checked.
        """
        now = asyncio.get_running_loop().time()
        if now < self._resend_due:
            return False
        self._resend_due = now + PROGRESS_SECONDS
        for failure in failures_of(self._tail.view, self._slot.name):
            if not failure.is_due:
                continue
            error = await self._post(failure.identifier, failure.body)
            if error is None:
                await self._write(failure_key(failure), b"", WriteKind.DELETE)
            else:
                again = msgspec.structs.replace(failure, is_due=False, attempts=failure.attempts + 1, error=error)
                await self._write(failure_key(failure), encode_failure(again), WriteKind.UPDATE)
        return True

    # ── Persistent state ─────────────────────────────────────────────────────────────────────────────────────────────

    async def _confirm(self) -> None:
        """Persist the receiver's progress in the slot, at most every `PROGRESS_SECONDS`.

        If nothing was delivered since the last write, wait until the slot is `SILENT_BYTES_MAX` or
        `SILENT_SECONDS_MAX` behind.
        """
        now = asyncio.get_running_loop().time()
        is_silent = not self._has_delivered and self._reached - self._confirmed < SILENT_BYTES_MAX
        if self._reached == self._confirmed or (is_silent and now < self._silent_until) or now < self._confirm_due:
            return
        self._confirm_due = now + PROGRESS_SECONDS
        if await self._change(0, ""):
            self._has_delivered, self._silent_until = False, math.inf

    async def _note(self, attempts: int, error: str) -> None:
        """Record the attempt count and the last error for sys.webhooks, without advancing the slot."""
        await self._change(attempts, error, moves=False)

    async def _change(self, attempts: int, error: str, *, moves: bool = True, also: tuple[Write, ...] = ()) -> bool:
        """Update the slot's row. Return False if the write failed or the webhook was dropped."""
        created_us, reached = self._slot.created_us, self._reached

        def make(before: Slot | None) -> Slot | None:
            if before is None or before.created_us != created_us:
                raise SqlError("42704", "the webhook was dropped")
            hook = msgspec.structs.replace(decode_webhook(before.definition), attempts=attempts, error=error)
            confirmed = max(before.confirmed_lsn, reached) if moves else before.confirmed_lsn
            return msgspec.structs.replace(before, confirmed_lsn=confirmed, definition=encode_webhook(hook))

        result: SqlError | Verdict = await result_of(partial(self._slots.change, self._slot.name, make, also=also))
        is_written = not isinstance(result, SqlError)
        if is_written and moves:
            self._confirmed = max(self._confirmed, reached)
        return is_written

    async def _write(self, key: bytes, value: bytes, kind: WriteKind) -> None:
        """Update or delete the row of a failed message.

        The verdict is ignored: if the row was dropped concurrently or the write failed, the next `_resend` reads its
        state again.
        """
        services = self._services
        proposal = Proposal(services.backend.next_transaction_id(), services.view.snapshot, [(key, value, int(kind))])
        await result_of(partial(services.backend.journal.propose, proposal))


def _end_of(part: Part) -> int:
    """Return the LSN that follows the last change in `part`, or the transaction's end for its last part."""
    if not part.more:
        return part.end_lsn
    return (part.changes[-1].lsn if part.changes else part.lsn + 1) + 1
