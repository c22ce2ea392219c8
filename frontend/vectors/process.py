"""The Faiss process. A node starts it with exec, and never imports this module.

One thread handles the requests in order, and builds the indexes in short steps between them. The process opens no file,
so killing it erases all vectors that it has had.
"""

from __future__ import annotations

import os
import time
from concurrent.futures import ThreadPoolExecutor

from frontend.offload.channel import Channel
from frontend.vectors import messages
from frontend.vectors.index import VersionedIndex
from journal import system

TRAINING_POLL_SECONDS = 0.02


class Server:
    """The indexes of the process, which together take at most `bytes_max`."""

    def __init__(self, node: Channel, bytes_max: int) -> None:
        self._node = node
        self._bytes_max = bytes_max
        self._indexes: dict[int, VersionedIndex] = {}  # by serial number, the least recently searched first
        self._pending: dict[int, VersionedIndex] = {}
        self._trainer = ThreadPoolExecutor(1)

    def serve(self) -> None:
        """Handle requests until the node closes the socket. While they keep arriving, builds get half of the time."""
        build_at = 0.0
        while True:
            began = time.monotonic()
            if self._pending and (began >= build_at or not self._node.has_input()):
                self._build()
                build_at = 2 * time.monotonic() - began
            elif (request := self._node.read()[0]) is None:
                return
            else:
                self._handle(request)

    def _build(self) -> None:
        for serial, index in self._pending.items():
            if index.build_step():
                self._report(serial, index)
                return
        self._node.has_input(TRAINING_POLL_SECONDS)

    def _handle(self, request: messages.Request) -> None:
        serial, index = request.serial, self._indexes.get(request.serial)
        if isinstance(request, messages.Search):
            began = time.thread_time()
            keys, ranks = ([], []) if index is None else index.search(request)
            self._node.send(messages.Found(serial, request.number, keys, ranks, time.thread_time() - began))
            if index is not None:
                self._indexes[serial] = self._indexes.pop(serial)
        elif isinstance(request, messages.Create):
            self._indexes[serial] = VersionedIndex(request, self._trainer)
        elif index is None:
            return  # The node has not yet read that it was dropped.
        elif isinstance(request, messages.Drop):
            self._drop(serial)
        else:
            if isinstance(request, messages.BeginScan):
                index.begin_scan()
            elif isinstance(request, messages.EndScan):
                index.end_scan(request.commit_ts)
            else:
                index.change(request.versions)
            self._report(serial, index)
            self._make_room(serial, index)

    def _report(self, serial: int, index: VersionedIndex) -> None:
        """Send an index's status, and queue its next step. A search is waiting for a scan, so that goes first."""
        self._pending.pop(serial, None)
        if index.pending_count and index.unlisted is None:
            self._pending[serial] = index
        self._node.send(messages.Status(serial, index.size_bytes, index.pending_count))

    def _make_room(self, serial: int, changed: VersionedIndex) -> None:
        if changed.is_mostly_old or changed.size_bytes > self._bytes_max:
            self._drop(serial)
            self._node.send(messages.Dropped(serial, lacks_memory=not changed.is_mostly_old))
        while sum([index.size_bytes for index in self._indexes.values()]) > self._bytes_max:
            self._drop(oldest := next(iter(self._indexes)))
            self._node.send(messages.Dropped(oldest, lacks_memory=True))

    def _drop(self, serial: int) -> None:
        del self._indexes[serial]
        self._pending.pop(serial, None)


def main(bytes_max: int) -> None:
    """Serve the node that has started this process, and exit when it closes the channel."""
    if system.IS_LINUX:
        system.raise_oom_score()
    try:
        Server(Channel.to_parent(messages.PROCESS_CODEC), bytes_max).serve()
    except ConnectionError:
        pass  # The node has ended.
    os._exit(0)  # without waiting for a training
