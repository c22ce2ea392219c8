"""Delivers the changes of one stream to Kinesis, as a webhook that never gives up on a message.

The sender signs its own requests, so that a cluster's process does not have to load botocore on every wake-up.

Sources: "Understanding CDC records" in the Aurora DSQL User Guide, and PutRecords in the Kinesis API Reference.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import get_args

import aiohttp
import msgspec

from deploy import VERSION
from deploy.control import machine
from deploy.control.service.kinesis_fragments import split_record
from deploy.control.service.streams import Credentials, Stream, StreamError
from deploy.server.node.sql_part import SqlPart
from frontend.http.webhook_delivery import MESSAGE_BYTES, RETRY_SECONDS, WebhookSender
from frontend.stream.cursors import Cursor
from frontend.stream.jsonlines import ClusterEncoder, Line
from frontend.stream.slots import Slot
from frontend.stream.tail import ChangeReader
from frontend.wire.auth.sigv4 import sign_request
from journal.process_time import trusted_time

logger = logging.getLogger(__name__)

RECORDS_MAX = 500
RECORD_BYTES = (1_000_000, 9 << 20)
"""The size of a record that every Kinesis stream accepts, and the size above which DSQL splits a record."""
_ERRORS_BY_PREFIX: dict[str, StreamError] = {
    "ProvisionedThroughputExceeded": "KINESIS_THROUGHPUT_EXCEEDED",
    "LimitExceeded": "KINESIS_THROUGHPUT_EXCEEDED",
    "KMSThrottling": "KINESIS_THROUGHPUT_EXCEEDED",
    "KMS": "KINESIS_KMS_ACCESS_DENIED",
    "ResourceNotFound": "KINESIS_STREAM_NOT_FOUND",
    "AccessDenied": "KINESIS_ACCESS_DENIED",
}


class _Result(msgspec.Struct, rename="pascal"):
    error_code: str | None = None


class _Response(msgspec.Struct, rename={"records": "Records", "error": "__type"}):
    records: list[_Result] = []
    error: str = ""


class _Refused(Exception):
    def __init__(self, code: StreamError, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code


class KinesisSender(WebhookSender):
    """The sender of one stream. `ask` gets new credentials from the service."""

    def __init__(
        self,
        sql: SqlPart,
        slot: Slot,
        stream: Stream,
        ask: Callable[[], Awaitable[Credentials | StreamError]],
    ) -> None:
        assert sql.services.backend.stream is not None
        super().__init__(sql.services, sql.services.backend.stream, slot, VERSION, sql.is_in_charge)
        self._stream = stream
        self._ask = ask
        self._credentials: Credentials | None = None
        self._attempts = self._webhook.attempts

    def _socket(self, resolved: aiohttp.AddrInfoType) -> machine.Socket:
        return machine.new_socket(*resolved[:3])  # The service has chosen the URL.

    def _open(self, position: int, begin: Cursor) -> tuple[ClusterEncoder, ChangeReader]:
        reader = self._tail.follow(position, None, before_images=True)
        reader.is_net = True  # Records arrive in any order, so a row can have only one for each timestamp.
        return ClusterEncoder(self._stream.cluster, begin), reader

    async def _deliver_all(self) -> None:
        if self._webhook.error:  # a new or impaired stream must become ACTIVE even if there is nothing to deliver
            await self._until_accepted(lambda: self._call("DescribeStreamSummary", {}))
        await super()._deliver_all()

    async def _deliver(self, identifier: str, lines: Sequence[Line]) -> None:
        left = deque(b"{" + line.body.partition(b",")[2] for line in lines)  # DSQL has no member "cursor"
        while left:
            await self._until_accepted(lambda: self._put_some(left))
            # Until the slot moves, a success may only repeat what was sent before the previous sender's failures.
            self._attempts = self._webhook.attempts if self._confirmed == self._slot.confirmed_lsn else 0

    async def _note(self, attempts: int, error: str) -> None:
        if error not in get_args(StreamError):  # the status shows only INTERNAL_ERROR
            logger.warning("stream %s: %s", self._stream.identifier, error)
        await super()._note(attempts, error)

    async def _until_accepted(self, request: Callable[[], Awaitable[object]]) -> None:
        while True:
            try:
                await request()
                break
            except _Refused as error:
                logger.warning("stream %s: %s", self._stream.identifier, error)
                self._attempts += 1
                await self._back_off(self._attempts, error.code)
        self._has_delivered = True

    async def _put_some(self, left: deque[bytes]) -> None:
        """Send the first lines, and remove those that Kinesis has stored. Raise _Refused if it has stored none."""
        batch: list[bytes] = []
        size = 0
        for line in left:
            if batch and (len(batch) == RECORDS_MAX or size + len(line) > MESSAGE_BYTES):
                break
            batch.append(line)
            size += len(line)
        records = [{"Data": line, "PartitionKey": machine.secret_hex(8)} for line in batch]
        longest = max(batch, key=len)
        try:
            if len(longest) > RECORD_BYTES[1]:
                raise _Refused("KINESIS_OVERSIZE_RECORD", f"a record has {len(longest)} bytes")
            results = await self._call("PutRecords", {"Records": records}, len(longest))
        except _Refused as error:
            if error.code != "KINESIS_OVERSIZE_RECORD":
                raise
            left.remove(longest)
            left.extendleft(reversed(await split_record(longest)))
            return
        if len(results) != len(batch):
            raise _Refused("INTERNAL_ERROR", f"Kinesis has answered for {len(results)} of {len(batch)} records")
        if all(each.error_code for each in results):
            raise _refusal(results[0].error_code or "")
        failed = [line for result in results if (line := left.popleft()) and result.error_code]
        if failed:  # a shard is at its limit
            left.extendleft(reversed(failed))
            await asyncio.sleep(RETRY_SECONDS)

    async def _call(self, operation: str, members: dict[str, object], longest_bytes: int = 0) -> list[_Result]:
        """Call an operation on the target, and return the results for its records. Raise _Refused."""
        body = msgspec.json.encode({"StreamARN": self._stream.target_arn, **members})
        try:
            if (key := self._credentials) is None or trusted_time() > key.renew_at:
                if not isinstance(granted := await self._ask(), Credentials):
                    raise _Refused(granted, "the service has given no credentials")
                key = self._credentials = granted
            self._require_charge()
            headers = {
                "content-type": "application/x-amz-json-1.1",
                "x-amz-security-token": key.token,
                "x-amz-target": f"Kinesis_20131202.{operation}",
            }
            region = self._stream.region
            headers |= sign_request(key.key_id, key.secret, region, "POST", key.url, body, "kinesis", headers.items())
            async with self._session.post(key.url, data=body, headers=headers, allow_redirects=False) as response:
                answer = msgspec.json.decode(await response.read(), type=_Response)
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise _Refused("INTERNAL_ERROR", str(error) or type(error).__name__) from error
        if response.status != 200:
            self._credentials = None  # the role's sessions may have been revoked
            raise _refusal(answer.error.rpartition("#")[2] or f"status {response.status}", longest_bytes)
        return answer.records


def _refusal(name: str, longest_bytes: int = 0) -> _Refused:
    """Translate the name of an error of Kinesis, given the size of the request's longest record."""
    if name in ("ValidationException", "InvalidArgumentException") and longest_bytes > RECORD_BYTES[0]:
        return _Refused("KINESIS_OVERSIZE_RECORD", f"a record has {longest_bytes} bytes")
    for prefix, code in _ERRORS_BY_PREFIX.items():
        if name.startswith(prefix):
            return _Refused(code, name)
    return _Refused("INTERNAL_ERROR", name)
