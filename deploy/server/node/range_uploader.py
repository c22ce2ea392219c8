"""Uploads a storage node's replicas to its own archive, at the request of the writer of a base snapshot.

    UPLOAD ──▶ is it the writer's target? ──▶ checkpoint ──▶ read every row ──▶ upload the new files ──▶ their list

The event loop only makes the checkpoint. The other steps run in a paced thread, which is abandoned when it stalls or
the writer leaves. The writer stores the manifest (`deploy.server.backup.range_uploads`), so such a thread can leave
nothing but unused files.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path

from deploy.server.backup.account_key import current_recipients
from deploy.server.backup.archive import open_archive
from deploy.server.backup.create import decode_mark, read_through
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.manifests import FileUploader
from deploy.server.backup.range_copies import STALL_SECONDS
from deploy.server.backup.target import BackupError
from deploy.server.backup.threads import PacedThread
from deploy.server.backup.upload_requests import UPLOAD, Refused, Uploaded, UploadRequest
from deploy.server.config import Config
from journal.channel import Channel, Endpoint, Reply
from journal.errors import BorealError, CorruptData, NodeFatal
from storage.base_snapshot import link_files
from storage.encoding.bounds import Bounds, range_name
from storage.encoding.versions import is_corruption
from storage.ranges.storage_node import StorageNode
from storage.ranges.transfer import RangeUnavailable
from storage.view import StorageView

logger = logging.getLogger(__name__)

UPLOADS_MAX = 3
"""The limit on requests, and on threads. A writer sends one request at a time, but a stalled thread cannot be ended."""
WAIT_SECONDS_MAX = 10.0
"""How long a request waits for the replica to catch up, and for the host's permission, as after a cluster has woken."""
TRANSFER_SECONDS_MAX = 1200.0
"""The limit for one listing or one object, which show no progress. A bucket's client notices a stall much sooner."""
POLL_SECONDS = 0.05
WATCH_SECONDS = 1.0


class RangeUploader:
    """Answers `UPLOAD` until it is closed.

    Args:
        may_upload: Checks whether the node's host allows it to write to the archive now.
    """

    def __init__(
        self, endpoint: Endpoint, storage: StorageNode, config: Config, may_upload: Callable[[], bool]
    ) -> None:
        self._endpoint = endpoint
        self._storage = storage
        self._config = config
        self._may_upload = may_upload
        self._tasks: set[asyncio.Task[None]] = set()
        self._threads: list[PacedThread] = []
        self._uploaders: dict[Channel, tuple[tuple[str, ...], FileUploader]] = {}
        endpoint.serve(UPLOAD, self._on_request)

    async def close(self) -> None:
        """End the uploads and delete their checkpoints. A thread that waits for the archive ends at its next step."""
        self._endpoint.serve(UPLOAD, lambda channel, request, reply: channel.close())
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for thread in self._threads:  # the process must not exit while one of them has a storage view open
            await asyncio.to_thread(thread.join, WAIT_SECONDS_MAX / 10)

    def _on_request(self, channel: Channel, request: UploadRequest, reply: Reply) -> None:
        def cancel(_: Channel) -> None:
            task.cancel()

        def forget(_: object) -> None:
            self._tasks.remove(task)
            channel.on_closed.remove(cancel)

        self._threads = [thread for thread in self._threads if thread.is_alive()]
        if max(len(self._tasks), len(self._threads)) >= UPLOADS_MAX:
            reply(Refused(f"{UPLOADS_MAX} of its uploads are still running", cannot_upload=True))
            return
        task = asyncio.ensure_future(self._answer(channel, request, reply))
        self._tasks.add(task)
        channel.on_closed.append(cancel)
        task.add_done_callback(forget)

    async def _answer(self, channel: Channel, request: UploadRequest, reply: Reply) -> None:
        try:
            reply(await self._upload(channel, request))
            logger.info("uploaded the range %s for %s", range_name(request.key), channel.name)
        except RangeUnavailable as error:
            reply(Refused(str(error), cannot_upload=False))
        except Exception as error:  # the writer reports it
            if not isinstance(error, BorealError | OSError):
                logger.exception("could not upload a range")
            reply(Refused(str(error) or repr(error), cannot_upload=True))

    async def _upload(self, channel: Channel, request: UploadRequest) -> Uploaded:
        """Raise RangeUnavailable without a sound replica, and any other error if the node cannot upload it."""
        target = await self._in_thread(partial(self._open_archive, request), STALL_SECONDS)
        if not await _wait_until(self._may_upload):
            raise BackupError("its host has not confirmed that the cluster's rows may be stored in its backup_target")
        files = await self._files_for(channel, target)

        view, path = await self._find_replica(request), self._storage.unused_path()
        try:
            async with asyncio.timeout(STALL_SECONDS):
                await link_files(view, path)
            return await self._in_thread(
                partial(_put_checkpoint, files, path, view.bounds, request), TRANSFER_SECONDS_MAX
            )
        except NodeFatal as error:
            if isinstance(error, CorruptData) and is_corruption(error):  # the replica has the same files
                logger.error("%s; replacing the replica of range %s", error, view.bounds)
                self._storage.replace_damaged(view)
                raise RangeUnavailable(f"its replica is damaged: {error}") from error
            if view.is_closed:
                raise RangeUnavailable("its replica has just been replaced") from error
            raise
        finally:
            await asyncio.to_thread(shutil.rmtree, path, ignore_errors=True)  # an erasure waits for this

    def _open_archive(self, request: UploadRequest) -> EncryptingTarget:
        """Return the node's archive with the keys that its marker records. Raise BackupError if the writer's differ."""
        target, cluster = open_archive(self._config, decrypts=False), self._config.node.peer_cluster
        if not target.is_intact(request.system_manifest):
            raise BackupError(f"its archive, {target}, is not the target of this backup")
        mark = decode_mark(target)
        if mark.database != cluster:
            raise BackupError(f"{target} is the archive of {mark.database!r}, not of {cluster!r}")

        # The writer's host may be behind this one in a rotation, or ahead of it.
        directory = Path(self._config.node.data_directory)
        recipients, wanted = (current_recipients(directory, each) for each in (mark.recipients, request.recipients))
        if wanted != recipients or target.recipients not in ((), mark.recipients):
            raise BackupError(f"its archive_encrypt_to, the backup and {target} do not have the same keys")
        target.recipients = recipients
        return target

    async def _files_for(self, channel: Channel, target: EncryptingTarget) -> FileUploader:
        """Return an uploader that knows the archive's files. They are listed once for each writer, which takes long."""
        recipients, files = self._uploaders.get(channel, ((), None))
        if files is None or recipients != target.recipients:
            files = await self._in_thread(partial(FileUploader, target), TRANSFER_SECONDS_MAX)
            if channel not in self._uploaders:
                channel.on_closed.append(self._forget)
            self._uploaders[channel] = target.recipients, files
        return files

    def _forget(self, channel: Channel) -> None:
        del self._uploaders[channel]

    async def _find_replica(self, request: UploadRequest) -> StorageView:
        def is_ready() -> bool:
            view = self._storage.replica_for(request.key)
            return view is None or view.frontier.position >= request.position_min

        await _wait_until(is_ready)
        view = self._storage.current_view(request.key)
        if view is None or view.frontier.position < request.position_min:
            raise RangeUnavailable(f"it has no replica that has reached position {request.position_min}")
        return view

    async def _in_thread[Result](self, work: Callable[[], Result], stall_seconds: float) -> Result:
        """Run blocking work in a paced thread. Raise BackupError when that has taken no step for `stall_seconds`."""

        def run() -> None:
            try:
                outcome.set_result(work())
            except Exception as error:
                outcome.set_exception(error)

        outcome: Future[Result] = Future()
        outcome.set_running_or_notify_cancel()
        self._threads.append(thread := PacedThread(run, threading.Event()))
        thread.start()
        finished = asyncio.wrap_future(outcome)
        try:
            while (await asyncio.wait([finished], timeout=WATCH_SECONDS))[1]:
                if time.monotonic() - thread.stepped_at >= stall_seconds:
                    raise BackupError(f"its upload has made no progress for {stall_seconds:g} s")
            return finished.result()
        finally:
            finished.cancel()
            thread.stopped.set()


def _put_checkpoint(files: FileUploader, path: Path, bounds: Bounds, request: UploadRequest) -> Uploaded:
    try:
        frontier = read_through(path, bounds)
        return Uploaded(bounds.high, frontier.position, frontier.commit_ts, files.put_files(path, request.begun_ns))
    finally:
        shutil.rmtree(path, ignore_errors=True)  # an abandoned thread may have created the directory again


async def _wait_until(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition() and time.monotonic() < deadline:  # noqa: ASYNC110 - rare, and there is no event
        await asyncio.sleep(POLL_SECONDS)
    return condition()
