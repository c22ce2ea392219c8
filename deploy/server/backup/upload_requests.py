"""The request with which the writer of a base snapshot has a storage node upload a range, and the writer's channels.

The request names no target and no key that the node would use. The node writes only to its own archive, and only if it
finds there the part with the system keys, which the writer has just stored (`deploy.server.node.range_uploader`).
"""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future
from typing import Annotated

import msgspec

from deploy.server.admin.api import RangeLocations
from deploy.server.backup.listing import MANIFEST, RANGES
from deploy.server.backup.manifests import BaseFile
from deploy.server.backup.range_copies import endpoint_of
from journal.channel import Channel, Kind
from journal.configuration import Peer


class UploadRequest(msgspec.Struct, frozen=True):
    """A request for the files of the replica that has `key`, at `position_min` or later.

    Attributes:
        system_manifest: The name of the base snapshot's first manifest, which no other target has.
        recipients: The public keys to which the writer encrypts. The node refuses unless its archive has the same.
        begun_ns: The writer's Unix time, for the names of new files. Pruning compares it with those of manifests.
    """

    key: bytes
    position_min: int
    system_manifest: Annotated[str, msgspec.Meta(pattern=rf"^{RANGES}/\d+-\d+/{MANIFEST}-\d+_\w+\Z")]
    recipients: tuple[str, ...]
    begun_ns: int


class Uploaded(msgspec.Struct, frozen=True, tag="uploaded"):
    """The stored files of a storage view that has the keys from the requested one up to `high`, and its frontier."""

    high: bytes
    position: int
    commit_ts: int
    files: list[BaseFile]


class Refused(msgspec.Struct, frozen=True, tag="refused"):
    """The reason for which a node has not uploaded a range.

    Attributes:
        cannot_upload: The node may have a sound replica, which the writer can copy, but it cannot write to the target.
    """

    reason: str
    cannot_upload: bool


UPLOAD = Kind[UploadRequest, Uploaded | Refused]("upload range")
"""The node gives up when the channel closes. A node of release 0.2.0, or one without an archive, replies None."""


class UploadChannels:
    """One channel to each storage node. They have a thread of their own, because the caller blocks on its target."""

    def __init__(self, locations: RangeLocations) -> None:
        self._endpoint = endpoint_of(locations)
        self._channels: dict[Peer, Channel] = {}
        self._loop = asyncio.new_event_loop()
        self._is_closed = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="range uploads", daemon=True)
        self._thread.start()

    def request(self, peer: Peer, request: UploadRequest) -> Future[Uploaded | Refused]:
        """Send a request. Its future raises OSError if the node is unreachable or silent, and may be canceled."""
        return asyncio.run_coroutine_threadsafe(self._call(peer, request), self._loop)

    def close(self) -> None:
        """Close the channels, which ends the nodes' uploads."""
        self._loop.call_soon_threadsafe(self._is_closed.set)
        self._thread.join()

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._is_closed.wait())
            runner.run(self._endpoint.close())

    async def _call(self, peer: Peer, request: UploadRequest) -> Uploaded | Refused:
        channel = self._channels.get(peer)
        if channel is None or channel.is_closed:
            channel = self._channels[peer] = await self._endpoint.connect(peer)
        try:
            return await channel.call(UPLOAD, request)
        except asyncio.CancelledError:
            channel.close()
            raise
        except ConnectionError:
            if channel.is_closed:
                raise
            return Refused("it has no archive, or runs an earlier release", cannot_upload=True)
