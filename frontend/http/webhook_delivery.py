"""Webhooks are delivered: each has a courier at one node, who sends one message after the other.

    Follower ──Parts──▶ LineEncoder ──Lines──▶ a message, signed ──POST──▶ 2xx: the slot goes on behind it
                                                      ▲                 ╲ else: again, later and later; in the end into sys.webhook_failures
                                                      └─────────────────┘

Couriers work at the node that leads the journal and knows that no other one can. So there is one of each, and when a node is gone the next leader's go on
from what the slots say. What was sent since that was written, a second's worth, comes again, with the same cursors in the same order.
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Callable, Sequence

import aiohttp
import msgspec

from frontend.access.memberships import LoggedIn
from frontend.errors import SqlError
from frontend.gateway.node_state import Gateway
from frontend.stream.changes import Part
from frontend.stream.cursors import Cursor
from frontend.stream.jsonlines import Format, Line, LineEncoder
from frontend.stream.selection import Selection, parse_tables
from frontend.stream.slots import PROGRESS_SECONDS, Slot
from frontend.stream.tail import Tail
from frontend.stream.webhooks import (
    FAILURES_MAX,
    PLUGIN,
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
from journal.errors import NodeFatal
from journal.event import Proposal, Verdict, Write, WriteKind
from journal.log.lookup import position_behind
from storage.before_images import HistoryRemoved

logger = logging.getLogger(__name__)

LOOK_SECONDS = 0.5
POST_SECONDS_MAX = 30.0
RETRY_SECONDS = 0.5
RETRY_SECONDS_MAX = 600.0
RESTART_SECONDS = 10.0
"""After a fault that is not the receiver's."""
SILENT_BYTES_MAX = 16 << 20
"""A slot whose receiver gets nothing is moved on after so much. A write for each transaction of others would have no end."""
ERROR_CHARACTERS_MAX = 200


class Couriers:
    """Of one node.

    Args:
        version: of the node.
        is_in_charge: whether this node leads, and no other one can.
    """

    def __init__(self, gateway: Gateway, tail: Tail, version: str, is_in_charge: Callable[[], bool]) -> None:
        self._gateway = gateway
        self._tail = tail
        self._version = version
        self._is_in_charge = is_in_charge
        self._slots = gateway.slots
        self._working: dict[tuple[str, int], asyncio.Task[None]] = {}

    async def run(self) -> None:
        """Look after them until somebody ends it."""
        timeout = aiohttp.ClientTimeout(total=POST_SECONDS_MAX)
        headers = {"Content-Type": "application/json", "User-Agent": f"Boreal/{self._version}"}
        async with aiohttp.ClientSession(timeout=timeout, headers=headers) as session:
            try:
                while True:
                    self._look(session)
                    await asyncio.sleep(LOOK_SECONDS)
            finally:
                for task in self._working.values():
                    task.cancel()

    def _look(self, session: aiohttp.ClientSession) -> None:
        """One courier for each webhook that there is, and none for others."""
        wanted = {}
        if self._is_in_charge() and not self._gateway.draining:
            slots = [slot for slot in self._slots.all() if not slot.is_paused]
            wanted = {(slot.name, slot.created_us): slot for slot in slots if slot.plugin == PLUGIN and not slot.lost}
        for key in self._working.keys() - wanted.keys():
            self._working.pop(key).cancel()
        for key, slot in wanted.items():
            task = self._working.get(key)
            if task is None or task.done():
                courier = Courier(self._gateway, self._tail, slot, session, self._version, self._is_in_charge)
                self._working[key] = asyncio.create_task(courier.run())


class Courier:
    """Of one webhook."""

    def __init__(
        self,
        gateway: Gateway,
        tail: Tail,
        slot: Slot,
        session: aiohttp.ClientSession,
        version: str,
        is_in_charge: Callable[[], bool],
    ) -> None:
        self._gateway = gateway
        self._tail = tail
        self._slots = gateway.slots
        self._slot = slot
        self._webhook: Webhook = decode_webhook(slot.definition)
        self._session = session
        self._version = version
        self._is_in_charge = is_in_charge
        self._reached = self._confirmed = slot.confirmed_lsn
        self._has_delivered = False
        self._confirm_due = self._resend_due = 0.0

    async def run(self) -> None:
        """Deliver until somebody ends it; a fault is noted, and the next courier begins a little later."""
        try:
            await self._deliver_all()
        except NodeFatal as error:
            asyncio.get_running_loop().call_exception_handler({"message": "a webhook cannot go on", "exception": error})
        except (SqlError, IndexError, HistoryRemoved) as error:
            await self._note(self._webhook.attempts, str(error))
            await asyncio.sleep(RESTART_SECONDS)
        except Exception:
            logger.exception("the courier of webhook %s has failed", self._slot.name)
            await asyncio.sleep(RESTART_SECONDS)

    async def _deliver_all(self) -> None:
        hook, tail = self._webhook, self._tail
        tables = parse_tables(hook.tables) if hook.tables else None
        selection = Selection(tail.view, LoggedIn(self._slot.owner, self._slot.database), tables)
        begin = Cursor(self._slot.confirmed_lsn - 1)
        encoder = LineEncoder(Format(hook.form), selection, begin, self._version)
        position = position_behind(tail.log, self._slot.confirmed_lsn)
        follower = tail.follow(position, self._slot.database, before_images=True, tables=tables)
        try:
            while True:
                parts = await follower.next(PROGRESS_SECONDS)
                lines = [line for part in parts for line in encoder.encode(part)]
                if parts:
                    self._reached = max(self._reached, _end_of(parts[-1]))
                if lines:
                    await self._deliver(message_identifier(self._slot.name, self._reached), lines)
                await self._confirm()
                await self._resend()
        finally:
            follower.close()

    # ── messages ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def _deliver(self, identifier: str, lines: Sequence[Line]) -> None:
        """Until the receiver has it, or it is given up."""
        body = b"[" + b",\n".join([line.body for line in lines]) + b"]"
        attempts = 0
        while (error := await self._post(identifier, body)) is not None:
            attempts += 1
            if attempts >= self._webhook.attempts_max and await self._give_up(identifier, body, attempts, error):
                return
            await self._note(attempts, error)
            pause = min(RETRY_SECONDS * 2 ** min(attempts - 1, 20), RETRY_SECONDS_MAX)
            await asyncio.sleep(pause * random.uniform(0.8, 1.2))
        self._has_delivered = True

    async def _post(self, identifier: str, body: bytes) -> str | None:
        """What was wrong, if something was. Who redirects is wrong: the address is what was signed for."""
        slot = self._slots.find(self._slot.name)
        if not self._is_in_charge() or slot is None or slot.created_us != self._slot.created_us:
            raise asyncio.CancelledError  # another node's courier has taken over, or the webhook was dropped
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
                return None if 200 <= response.status < 300 else f"{response.status} {response.reason}"
        except TimeoutError:
            return f"no answer within {POST_SECONDS_MAX:g} s"
        except (aiohttp.ClientError, OSError, ValueError) as error:
            return (str(error) or type(error).__name__)[:ERROR_CHARACTERS_MAX]

    async def _give_up(self, identifier: str, body: bytes, attempts: int, error: str) -> bool:
        """Put it aside, and go on behind it, both in one transaction. Not where too much lies there already."""
        name = self._slot.name
        if len(failures_of(self._tail.view, name)) >= FAILURES_MAX:
            return False
        failure = Failure(name, identifier, body, time.time_ns() // 1000, attempts, error)
        write = (failure_key(failure), encode_failure(failure), int(WriteKind.INSERT))
        return await self._change(attempts, error, also=(write,))

    async def _resend(self) -> None:
        """What somebody wants to be sent again, in order. Looks now and then."""
        now = asyncio.get_running_loop().time()
        if now < self._resend_due:
            return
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

    # ── what is written ────────────────────────────────────────────────────────────────────────────────────────────

    async def _confirm(self) -> None:
        """How far the receiver is, now and then, and only if it has got something since."""
        now = asyncio.get_running_loop().time()
        is_silent = not self._has_delivered and self._reached - self._confirmed < SILENT_BYTES_MAX
        if self._reached == self._confirmed or is_silent or now < self._confirm_due:
            return
        self._confirm_due = now + PROGRESS_SECONDS
        if await self._change(0, ""):
            self._has_delivered = False

    async def _note(self, attempts: int, error: str) -> None:
        """For sys.webhooks."""
        await self._change(attempts, error, moves=False)

    async def _change(self, attempts: int, error: str, *, moves: bool = True, also: tuple[Write, ...] = ()) -> bool:
        """The slot's row; False where it could not be written, or is gone."""
        created_us, reached = self._slot.created_us, self._reached

        def make(before: Slot | None) -> Slot | None:
            if before is None or before.created_us != created_us:
                raise SqlError("42704", "the webhook was dropped")
            hook = msgspec.structs.replace(decode_webhook(before.definition), attempts=attempts, error=error)
            confirmed = max(before.confirmed_lsn, reached) if moves else before.confirmed_lsn
            return msgspec.structs.replace(before, confirmed_lsn=confirmed, definition=encode_webhook(hook))

        decided: asyncio.Future[SqlError | Verdict] = asyncio.get_running_loop().create_future()
        self._slots.change(self._slot.name, make, lambda result: _settle(decided, result), also=also)
        is_written = not isinstance(await decided, SqlError)
        if is_written and moves:
            self._confirmed = max(self._confirmed, reached)
        return is_written

    async def _write(self, key: bytes, value: bytes, kind: WriteKind) -> None:
        """A row of a failure. One that was dropped meanwhile, or could not be written, is looked at again."""
        gateway = self._gateway
        decided: asyncio.Future[SqlError | Verdict] = asyncio.get_running_loop().create_future()
        proposal = Proposal(gateway.next_transaction_id(), gateway.view.snapshot, [(key, value, int(kind))])
        gateway.journal.propose(proposal, lambda verdict: _settle(decided, verdict))
        await decided


def _settle(future: asyncio.Future[SqlError | Verdict], result: SqlError | Verdict) -> None:
    if not future.done():
        future.set_result(result)


def _end_of(part: Part) -> int:
    """The LSN behind what the part tells."""
    if not part.more:
        return part.end_lsn
    return (part.changes[-1].lsn if part.changes else part.lsn + 1) + 1
