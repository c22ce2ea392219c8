"""Reports the usage of a cluster's process to the service, and applies the limits that it gets (`metering`)."""

from __future__ import annotations

import asyncio
import dataclasses
import operator

from deploy.control import machine
from deploy.control.service.channel import Limits, Metered
from deploy.control.service.node_load import table_bytes
from deploy.server.node.server import Node
from frontend.offload.channel import Channel
from frontend.transaction.dpu import DPU_PER_BYTE_STREAMED
from journal.raft.free_space import COPIES, UNLIMITED

REPORT_SECONDS = 0.5
SPARE_BYTES_MIN = 64 << 10
SPARE_REFILL_BYTES = 2 << 10
"""The allowance for DROP, locks and leases when no other space is left, and how much of it each `Limits` restores."""


class QuotaAgent:
    """Works for a started node from `start` until `finish`."""

    _task: asyncio.Task[None]

    def __init__(self, node: Node, channel: Channel, earlier_bytes: int) -> None:
        self._node = node
        self._earlier_bytes = earlier_bytes
        self._channel = channel
        self._wire_limits = node.listener.limits if node.listener is not None else None
        self._sent = Metered()
        self._work = self._sent.work
        self._size: tuple[int, int] | None = None
        self._temporary_bytes = 0

    def start(self, limits: Limits) -> None:
        """Apply the first limits, and start reporting."""
        self.apply(limits)
        self._task = asyncio.create_task(self._run())

    def apply(self, limits: Limits) -> None:
        """Replace the limits. What the node writes from now on counts against them."""
        node, disk, services = self._node, self._node.disk, self._node.services
        self._is_limited = limits.room_bytes < UNLIMITED
        self._estimate_size()
        disk.measure()
        # The room of a suspended account is 0, which is no reason to give up its history.
        disk.share_room_bytes = limits.room_bytes if limits.may_deliver else limits.spare_bytes
        disk.share_reserve_bytes = limits.spare_bytes - disk.share_room_bytes
        if node.member is not None:
            size_bytes = (
                self._size[1] if self._size else self._earlier_bytes
            ) + node.replica.machine.staging.bytes_count
            # The second half of the reserve is left to the control plane.
            spare_bytes = min(limits.spare_bytes, disk.free_bytes - disk.reserve_bytes // 2)
            room_bytes = min(COPIES * (limits.size_bytes - size_bytes), limits.room_bytes)
            allowance = min(max(node.replica.space.spare_bytes, 0) + SPARE_REFILL_BYTES, SPARE_BYTES_MIN)
            node.replica.space.set_quota(room_bytes, max(spare_bytes, allowance))
        if services is not None:
            services.may_deliver = limits.may_deliver
        if services is not None and (overflow := services.options.overflow) is not None:
            overflow.quota_free_bytes_min = disk.free_bytes - limits.spare_bytes
        if node.listener is not None and (own := self._wire_limits) is not None:
            lower = dataclasses.replace(own, connection_count_max=limits.connections, superuser_reserved_count=0)
            node.listener.limits = lower if limits.connections < own.connection_count_max else own

    def _estimate_size(self) -> None:
        if (size_bytes := table_bytes(self._node)) is not None:
            self._size = self._node.replica.frontier.commit_ts, size_bytes

    async def _run(self) -> None:
        while True:
            if self._is_limited and (services := self._node.services) is not None:
                workers = [worker.process.pid for worker in services.workers.running]
                self._temporary_bytes = machine.temporary_bytes(workers)
            self.report()
            await self._channel.drain()
            await asyncio.sleep(REPORT_SECONDS)

    def report(self) -> None:
        """Send the work since the last report, unless nothing has changed. The node may have stopped."""
        work, state = self._work, Metered(self._size)
        if (services := self._node.services) is not None and (listener := self._node.listener) is not None:
            services.usage.poll()
            totals, tail = services.usage.totals, services.backend.stream
            streamed = tail.streamed_bytes * DPU_PER_BYTE_STREAMED if tail is not None else 0.0
            work = totals.compute_dpu, totals.read_dpu, totals.write_dpu, totals.multi_region_write_dpu, streamed
            state = Metered(self._size, len(listener.connections), self._temporary_bytes)
        if (state, work) != (self._sent, self._work):
            added = tuple([max(each, 0.0) for each in map(operator.sub, work, self._work, strict=False)])
            size = state.size if state.size != self._sent.size else None
            self._channel.send(Metered(size, state.connection_count, state.temporary_bytes, added))
            self._sent, self._work = state, work

    async def finish(self) -> None:
        """Report the exact size before the node stops, because that stays on the bill while the cluster sleeps."""
        self._task.cancel()
        self._estimate_size()
        if self._size and (sql := self._node.sql) and (sizes := await sql.usage_saver.measure()) is not None:
            self._size = self._size[0], sum(sizes.values())
        self.report()
