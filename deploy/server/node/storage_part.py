"""A storage node: the replicas that the range map assigns to it, and the reads of gateways."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from deploy.server.data.table_scrub import read_ranges
from deploy.server.monitoring.status import NodeStatus
from deploy.server.node.client import Client, write_behind
from journal.errors import NodeFatal
from storage.ranges.range_map import StorageNodeRecord
from storage.ranges.read_server import ReadServer
from storage.ranges.storage_node import StorageLimits, StorageNode
from storage.ranges.system_view import open_system_view
from storage.view import Seed, StorageView

_POLL_SECONDS = 0.02


class StoragePart(Client):
    """The journal client of a storage node, with its replicas."""

    storage: StorageNode
    reads: ReadServer

    def _open_view(self, path: Path, seed: Seed) -> StorageView:
        return self.context.closing.enter_context(closing(open_system_view(path, seed, later=write_behind)))

    async def _follow(self) -> None:
        config, context = self.config, self.context
        reserve_bytes = context.disk.reserve_bytes if context.hosted_as else 0
        self.storage = StorageNode(
            self.endpoint,
            self.client,
            self.view,
            context.directory,
            StorageNodeRecord(
                config.node.name, config.node.region, self.address.host, self.address.port, zone=config.node.zone
            ),
            StorageLimits(
                config.limits.cache_bytes, config.ranges.range_bytes_max, context.retention_us, reserve_bytes
            ),
            self.needed_us,
        )
        if config.archive.archive and not config.archive.archive_encrypt_to:
            from deploy.server.node.archive_reader import ArchiveReader  # other nodes start sooner without it

            self.storage.archive = ArchiveReader(config)
        context.closing.push_async_callback(self.storage.stop)
        self.oldest_snapshot = self.storage.oldest_snapshot
        self.reads = ReadServer(self.endpoint, self.storage)
        context.closing.callback(self.reads.close)
        if config.archive.archive:
            from deploy.server.node.range_uploader import RangeUploader  # other nodes start sooner without it

            uploader = RangeUploader(self.endpoint, self.storage, config, lambda: context.may_upload)
            context.closing.push_async_callback(uploader.close)
        await self.storage.start()
        context.scrubber.add("tables", lambda: read_ranges(context.scrubber, self.storage))

    async def join(self) -> None:
        """Wait up to `join_seconds` for a quorum, and as long again until the replicas have caught up."""
        await super().join()
        deadline = time.monotonic() + self.config.consensus.join_seconds
        while self.has_joined and self.waiting_for and time.monotonic() < deadline:  # noqa: ASYNC110 - only at the start
            await asyncio.sleep(_POLL_SECONDS)

    @property
    def waiting_for(self) -> str:
        """Return what this node lacks to answer the reads that the range map sends to it, or ""."""
        name, storage, position = self.config.node.name, self.storage, self.view.frontier.position
        if name not in storage.range_map.nodes:
            return "its registration in the range map"
        served = (
            each
            for each in storage.range_map.ranges_of(name)
            if (name, "serving") in ((r.node, r.state) for r in each.replicas)
        )
        views = (storage.replica_for(each.low) for each in served)
        count = sum(view is None or view.frontier.position < position for view in views)
        return f"{count} of its replicas to catch up" if count else ""

    def run(self) -> None:
        """Start limiting old row versions. The storage node runs its other background work itself."""
        self.storage.forced_us = lambda: self.versions.forced_us
        self.limit_versions(lambda: self.storage.views, self.client.now_us)

    @property
    def range_views(self) -> Sequence[StorageView]:
        """Return the views of this node's replicas."""
        return list(self.storage.views)

    def report_damage(self, view: StorageView, error: NodeFatal) -> None:
        """Copy a damaged range again. Raise the error if it concerns the system view."""
        self.storage.report_damage(view, error)

    def describe(self, status: NodeStatus) -> None:
        """Fill in the connection to the members, and the replicas."""
        super().describe(status)
        status.replicas = len(self.range_views)
        status.replica_bytes = sum(
            view.files.rocksdb_property("rocksdb.live-sst-files-size") for view in self.range_views
        )
