"""A node's side of change streams (`streams.py`). The node in charge keeps a slot and a sender for each live stream.

SQL cannot touch these slots: their names are not valid for new slots, the slot functions refuse a slot that has a
definition, and the webhook functions one with another plugin.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import sys
from functools import partial
from typing import cast, get_args

from deploy import VERSION
from deploy.control import machine
from deploy.control.service.kinesis_sender import KinesisSender
from deploy.control.service.streams import (
    Credentials,
    Grant,
    GrantWanted,
    Stream,
    StreamError,
    StreamOrders,
    StreamReport,
    StreamState,
)
from deploy.server.node.context import keep_running
from deploy.server.node.sql_part import SqlPart
from frontend.errors import SqlError
from frontend.http.webhook_delivery import POST_SECONDS_MAX, RECONCILE_SECONDS, WebhookSenders
from frontend.offload.channel import Channel
from frontend.stream.slots import Slot, point_now
from frontend.stream.webhooks import Webhook, decode_webhook, encode_webhook
from journal.callbacks import result_of
from journal.event import Verdict
from storage import waiting
from storage.catalog.objects import BOOTSTRAP_ROLE_OID

logger = logging.getLogger(__name__)

PLUGIN = "kinesis"
FAILURES_HIDDEN = 2
"""A stream keeps its status during this many failed attempts in a row."""
_UNCHECKED = "the target has not been checked"
_DEFINITION = encode_webhook(Webhook("", "", "", "dsql", sys.maxsize, error=_UNCHECKED))


class StreamAgent:
    """Exchanges the messages about streams with the service. It accepts them while the node is still starting."""

    def __init__(self, channel: Channel, orders: StreamOrders) -> None:
        self.channel = channel
        self.orders = orders
        self.has_new_orders = asyncio.Event()
        self._wanted: dict[str, asyncio.Future[Credentials | StreamError]] = {}
        self._senders: _StreamSenders | None = None

    def start(self, sql: SqlPart | None) -> None:
        """Follow the orders until the node stops. A node without SQL has nothing to do."""
        if sql is not None:
            self._senders = _StreamSenders(sql, self)
            sql.context.spawn(keep_running(self._senders.follow_orders))

    def due_seconds(self) -> float:
        """Return the time until a stream needs this node to run: 0 if one does now, infinity if none will."""
        return self._senders.due_seconds() if self._senders is not None and self.orders.streams else math.inf

    def receive(self, message: StreamOrders | Grant) -> None:
        """Apply a message of the service."""
        if isinstance(message, StreamOrders):
            self.orders = message
            self.has_new_orders.set()
        elif (answer := self._wanted.pop(message.stream, None)) is not None:
            answer.set_result(message.result)

    async def credentials(self, stream: str) -> Credentials | StreamError:
        """Ask the service for the credentials of a stream. Raise TimeoutError if it does not answer."""
        answer = self._wanted[stream] = asyncio.Future[Credentials | StreamError]()
        try:
            async with asyncio.timeout(POST_SECONDS_MAX):
                while not answer.done():
                    self.channel.offer(GrantWanted(stream))
                    await asyncio.wait([answer], timeout=RECONCILE_SECONDS)
        finally:
            self._wanted.pop(stream, None)
        return answer.result()


class _StreamSenders(WebhookSenders):
    def __init__(self, sql: SqlPart, agent: StreamAgent) -> None:
        assert sql.services.backend.stream is not None
        super().__init__(sql.services, sql.services.backend.stream, VERSION, sql.is_in_charge)
        self._sql = sql
        self._agent = agent
        self._is_sending = False

    def due_seconds(self) -> float:
        if self._sql.config.node.members and not self._sql.leads():
            return math.inf
        return 0.0 if self._changed_states() else super().due_seconds()

    async def follow_orders(self) -> None:
        agent = self._agent
        while True:
            agent.has_new_orders.clear()
            if agent.orders.streams and not self._is_sending:
                self._sql.context.spawn(self.run())
                self._is_sending = True
            if self._is_in_charge():
                await self._update_slots()
                await self._report()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RECONCILE_SECONDS if agent.orders.streams or self._own_slots() else None):
                    await agent.has_new_orders.wait()

    def _name(self, number: int) -> str:
        return f"stream-{self._agent.orders.journal}-{number}"

    def _live(self) -> dict[str, Stream]:
        return {self._name(each.number): each for each in self._agent.orders.streams if each.is_live}

    def _own_slots(self) -> list[Slot]:
        return [slot for slot in self._slots.all() if slot.plugin == PLUGIN and slot.definition]

    def _active(self) -> dict[tuple[str, int], Slot]:
        slots = filter(None, map(self._slots.find, self._live()))
        return {(slot.name, slot.created_us): slot for slot in slots if not (slot.lost or slot.is_paused)}

    def _sender(self, slot: Slot) -> KinesisSender:
        stream = self._live()[slot.name]
        return KinesisSender(self._sql, slot, stream, partial(self._agent.credentials, stream.identifier))

    async def _update_slots(self) -> None:
        """Create the slots of new streams. Drop those of ended streams, and those that a clone has inherited."""
        for slot in self._own_slots():
            number = int(slot.name.rpartition("-")[2])
            is_newer = slot.name == self._name(number) and number > self._agent.orders.last_number
            if slot.name not in self._live() and not is_newer:
                await self._write(slot.name, None)
        for name, stream in self._live().items():
            if stream.state.status == "CREATING" and self._slots.find(name) is None:
                lsn, now_us = (await waiting.call(point_now, self._tail)).lsn, machine.wall_us()
                await self._write(name, Slot(name, PLUGIN, lsn, BOOTSTRAP_ROLE_OID, now_us, definition=_DEFINITION))

    async def _write(self, name: str, new: Slot | None) -> None:
        """Create a slot unless it exists, or drop it if `new` is None. The next round repeats a failed write."""
        change = partial(self._slots.change, name, lambda old: None if new is None else old or new)
        result: SqlError | Verdict = await result_of(change)
        if isinstance(result, SqlError):
            logger.warning("could not write replication slot %s: %s", name, result)

    async def _report(self) -> None:
        orders, reads = self._agent.orders, self._services.backend.reads
        # A slot is missing only if a strong read that began after the orders had arrived does not find it.
        is_current = self._changed_states() and (not reads.waits or await result_of(reads.barrier) is None)
        if is_current and orders is self._agent.orders:
            self._agent.channel.offer(StreamReport(self._changed_states()))

    def _changed_states(self) -> dict[str, StreamState]:
        streams = self._agent.orders.streams
        return {each.identifier: state for each in streams if (state := self._state(each)) != each.state}

    def _state(self, stream: Stream) -> StreamState:
        slot, status = self._slots.find(self._name(stream.number)), stream.state.status
        if slot is None and status == "DELETING":
            return StreamState("DELETED")
        if not stream.is_live or (slot is None and status == "CREATING"):
            return stream.state
        if slot is None or slot.lost or slot.is_paused:
            return StreamState("FAILED", "INTERNAL_ERROR")
        hook = decode_webhook(slot.definition)
        is_from_target = hook.error in get_args(StreamError)
        if hook.error == _UNCHECKED or (is_from_target and hook.attempts <= FAILURES_HIDDEN):
            return stream.state
        if hook.error:
            return StreamState("IMPAIRED", cast("StreamError", hook.error) if is_from_target else "INTERNAL_ERROR")
        return StreamState("ACTIVE")
