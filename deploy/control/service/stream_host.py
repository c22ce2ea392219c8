"""The service's side of change streams (`streams.py`): it wakes nodes, saves their reports, and assumes roles.

A node names only the ID of a stream. The role and the target come from that node's record.
"""

from __future__ import annotations

import asyncio
import functools
import json
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.service.clusters import Cluster, ClusterStore
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.streams import Credentials, Grant, GrantWanted, Stream, StreamError, StreamReport
from deploy.control.service.supervisor import Supervisor
from frontend.errors import SqlError
from journal.errors import BorealError
from journal.process_time import trusted_time

logger = logging.getLogger(__name__)

PAUSE_SECONDS = 0.5
"""The least time between two saved reports of a node, and between two grants for a stream."""
RETRY_SECONDS = 10.0
SESSION_SECONDS = 900
"""The life of temporary credentials, which is the least that STS allows. They are renewed after half of it."""
STS_CALLS_MAX = 4
STS_SECONDS_MAX = 5


class StreamHost:
    """Serves the streams of all local nodes.

    Attributes:
        save: Applies a report, given the record of the node that has sent it. A fleet replaces it.
    """

    def __init__(self, settings: ServiceSettings, store: ClusterStore, supervisor: Supervisor) -> None:
        self.save: Callable[[Cluster, StreamReport], Awaitable[None]] = self._save
        self._settings = settings
        self._store = store
        self._supervisor = supervisor
        self._tasks: dict[tuple[str, str], asyncio.Task[None]] = {}
        self._sts_threads = machine.thread_pool(STS_CALLS_MAX)  # a silent STS must not block the threads that save
        self._is_stopped = False

    def follow(self, old: Cluster | None, new: Cluster) -> None:
        """Pass a saved record on to its node, and keep that awake while a stream is CREATING or DELETING."""
        if old is not None and old.stream_orders != new.stream_orders:
            self._supervisor.send(new.identifier, new.stream_orders)
        # A host that was cut off learns of a stream when that is ACTIVE, and its node may sleep with changes for it.
        has_new_stream = old is not None and old.last_stream_number < new.last_stream_number
        if has_new_stream or self._is_changing(new.identifier):
            self._spawn(new, "wake", lambda: self._keep_awake(new.identifier))

    async def stop(self) -> None:
        """Cancel all work. The next start of the service resumes it."""
        self._is_stopped = True
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
        self._sts_threads.shutdown(wait=False)

    def _spawn(self, cluster: Cluster, what: str, work: Callable[[], Awaitable[None]], pause: float = 0.0) -> None:
        """Start work, unless the same is in progress for this cluster or has ended less than `pause` seconds ago."""

        async def run() -> None:
            try:
                await work()
            except Exception as error:
                is_bug = not isinstance(error, BorealError | OSError)
                logger.error("cluster %s: could not %s: %s", *key, error, exc_info=is_bug)
            if pause:
                await asyncio.sleep(pause)
            del self._tasks[key]

        if (key := (cluster.identifier, what)) not in self._tasks:
            self._tasks[key] = asyncio.create_task(run())

    def _is_changing(self, identifier: str) -> bool:
        cluster = self._store.get(identifier)
        streams = cluster.streams if cluster is not None and cluster.takes_clients else ()
        return any(each.state.status in ("CREATING", "DELETING") for each in streams)

    async def _keep_awake(self, identifier: str) -> None:
        while True:
            try:
                async with self._supervisor.awake(identifier):
                    await asyncio.sleep(PAUSE_SECONDS)
            except SqlError as error:
                logger.warning("cluster %s: could not change its streams: %s", identifier, error)
                await asyncio.sleep(RETRY_SECONDS)
            if not self._is_changing(identifier):
                return

    def receive(self, identifier: str, message: StreamReport | GrantWanted) -> None:
        """Start the work that a node's message asks for, unless `stop` has been called."""
        if self._is_stopped or (cluster := self._store.get(identifier)) is None:
            return
        if isinstance(message, StreamReport):
            self._spawn(cluster, "save the status of a stream", lambda: self.save(cluster, message), PAUSE_SECONDS)
        elif (stream := cluster.stream(message.stream)) is not None and stream.is_live:
            what = f"assume the role of stream {stream.identifier}"
            self._spawn(cluster, what, lambda: self._grant(cluster, stream), PAUSE_SECONDS)

    async def _save(self, sender: Cluster, report: StreamReport) -> None:
        async with self._store.lock(sender.identifier):
            old = self._store.get(sender.identifier)
            if old is not None and old.takes_clients and (streams := report.apply(old.streams)) != old.streams:
                await self._store.save(new := replace(old, streams=streams))
                self.follow(old, new)

    async def _grant(self, cluster: Cluster, stream: Stream) -> None:
        result: Credentials | StreamError = "ROLE_ACCESS_DENIED"
        # The operator may have withdrawn the permission since the stream was created.
        if refusal := self._settings.stream_refusal(cluster.account, stream.target_arn, stream.role_arn):
            logger.warning("stream %s: %s", stream.identifier, refusal)
        else:
            arn = self._settings.cluster_arn(cluster.account, stream.cluster, stream.region)
            result = await machine.in_thread(self._sts_threads, _assume_role, stream, arn)
        self._supervisor.send(cluster.identifier, Grant(stream.identifier, result))


@functools.cache
def _clients(region: str) -> tuple[Any, str]:
    """Return a client of STS that has the service's credentials, and the URL of Kinesis."""
    import boto3
    from botocore.config import Config

    config = Config(connect_timeout=STS_SECONDS_MAX, read_timeout=STS_SECONDS_MAX, retries={"total_max_attempts": 1})
    session = boto3.Session(region_name=region)
    return session.client("sts", config=config), session.client("kinesis").meta.endpoint_url


def _assume_role(stream: Stream, cluster_arn: str) -> Credentials | StreamError:
    """Get credentials that can only write to the stream's target, whatever else its role may do."""
    from botocore.exceptions import BotoCoreError, ClientError

    writing = {"Action": ["kinesis:PutRecords", "kinesis:DescribeStreamSummary"], "Resource": stream.target_arn}
    for_target = {"StringEquals": {"kms:EncryptionContext:aws:kinesis:arn": stream.target_arn}}
    encrypting = {"Action": "kms:GenerateDataKey", "Resource": "*", "Condition": for_target}
    statements = [{"Effect": "Allow", **writing}, {"Effect": "Allow", **encrypting}]
    try:
        sts, url = _clients(stream.region)
        given = sts.assume_role(
            RoleArn=stream.role_arn,
            RoleSessionName=f"boreal-{stream.identifier}",
            ExternalId=cluster_arn,
            DurationSeconds=SESSION_SECONDS,
            Policy=json.dumps({"Version": "2012-10-17", "Statement": statements}),
        )["Credentials"]
    except (BotoCoreError, ClientError) as error:
        logger.warning("stream %s: could not assume %s: %s", stream.identifier, stream.role_arn, error)
        if isinstance(error, BotoCoreError):
            _clients.cache_clear()  # a client that was made without credentials never looks for them again
        elif error.response["ResponseMetadata"]["HTTPStatusCode"] == 403:
            return "ROLE_ACCESS_DENIED"
        return "INTERNAL_ERROR"
    renew_at = trusted_time() + SESSION_SECONDS / 2
    return Credentials(url, given["AccessKeyId"], given["SecretAccessKey"], given["SessionToken"], renew_at)
