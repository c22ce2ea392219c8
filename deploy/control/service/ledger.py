"""The usage on this host that is not in the tables of `bills` yet.

    node ──Metered──▶ open batch ──every second──▶ DIR/usage.ledger ──about every minute──▶ tables

A batch is stored in the same commit as its number, and no longer changes once that commit has been attempted. Neither
a retry nor an old disk image therefore counts it twice. A bill adds the batches of all hosts, so it is up to date.
"""

from __future__ import annotations

import asyncio
import logging
import sqlite3
from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime

import msgspec

from deploy.control import machine
from deploy.control.service import model
from deploy.control.service.accounts import SIZES, Size
from deploy.control.service.bills import (
    BACKUPS,
    DELETED_TS,
    MONTHS_KEPT,
    NO_WORK,
    POSTED,
    Batch,
    Books,
    Work,
    add_work,
    month_of,
)
from deploy.control.service.clusters import SYSTEM, Cluster, ClusterStore
from deploy.control.service.named_clusters import NAME_TAG
from deploy.control.service.operations import Caller, Response
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.tables import Tables
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT
from journal.durable_files import replace_file
from journal.errors import BorealError
from journal.process_time import trusted_time

logger = logging.getLogger(__name__)

FILE_NAME = "usage.ledger"
POST_SECONDS = (60, 900)
"""The (minimum, maximum) interval between two commits. Between those, it follows from `POSTED_BYTES_PER_SECOND`."""
POSTED_BYTES_PER_SECOND = 500
CLOSE_SECONDS_MAX = 5.0


class Ledger:
    """Collects this host's usage, and answers GetBill.

    Attributes:
        gather: Returns the batches of all hosts, and the names of the hosts that have not answered.
        has_silent_hosts: Checks whether a host of the fleet is not connected.
    """

    def __init__(self, settings: ServiceSettings, store: ClusterStore, tables: Tables) -> None:
        self.gather: Callable[[], Awaitable[tuple[list[Batch], list[str]]]] = self._gather_here
        self.has_silent_hosts: Callable[[], bool] = bool
        self._settings = settings
        self._store = store
        self._accounts = store.accounts
        self._tables = tables
        self._path = settings.directory / FILE_NAME
        self._name, self._batches = machine.secret_hex(8), list[Batch]()
        self._saving = asyncio.Lock()
        self._open: Batch | None = None
        try:
            if self._path.exists():
                self._name, self._batches = msgspec.msgpack.decode(
                    self._path.read_bytes(), type=tuple[str, list[Batch]]
                )
        except ValueError as error:
            logger.error("%s is damaged, so the bill lacks this host's last minutes: %s", self._path, error)
        self._saved = msgspec.msgpack.encode((self._name, self._batches))
        for batch in self._batches:
            self._accounts.sizes |= batch.sizes

    def _batch(self) -> Batch:
        if self._open is None:  # after an old disk image, only the clock is ahead of the numbers that have been used
            used = [self._tables.read(POSTED).get(self._name, 0), *(each.number for each in self._batches)]
            self._open = Batch(self._name, max(round(trusted_time() * 1e6), max(used) + 1))
            self._batches.append(self._open)
        return self._open

    def add_work(self, record: Cluster, work: Work) -> None:
        """Count work that the node of a record has just done."""
        key, batch = (record.account, record.journal_key, int(trusted_time()) // 3600), self._batch()
        batch.work[key] = add_work(batch.work.get(key, NO_WORK), work)

    def set_size(self, record: Cluster, commit_ts: int, size_bytes: int) -> None:
        """Note the logical size that the node of a record has just measured, unless a later one is known."""
        key = record.journal_key
        size = Size(commit_ts, round(trusted_time(), 3), size_bytes, record.account, 1 + len(record.peers))
        if commit_ts >= self._accounts.size(key).commit_ts:
            self._accounts.sizes[key] = self._batch().sizes[key] = size

    def set_backup_sizes(self, sizes: Mapping[str, int]) -> None:
        """Note the bytes of each account in the backup target. An account that is missing has none."""
        known = {key: size for key, size in self._tables.read(SIZES).items() if key.startswith(BACKUPS)}
        for batch in self._batches:
            known |= {key: size for key, size in batch.sizes.items() if key.startswith(BACKUPS)}
        now = round(trusted_time(), 3)
        for account in {*sizes, *(size.account for size in known.values())}:
            old, size_bytes = known.get(BACKUPS + account, Size()), sizes.get(account, 0)
            if size_bytes != old.size_bytes:
                self._batch().sizes[BACKUPS + account] = Size(old.commit_ts + 1, now, size_bytes, account)

    def batches(self) -> list[Batch]:
        """Return the batches that may not be stored yet, including the deletions up to now."""
        sizes = self._tables.read(SIZES)
        for key in sizes.keys() - self._accounts.clusters.keys():
            is_noted = any(each.sizes.get(key, Size()).commit_ts == DELETED_TS for each in self._batches)
            if not (is_noted or key.startswith(BACKUPS)):
                self._batch().sizes[key] = Size(DELETED_TS, trusted_time(), 0, sizes[key].account)
        return self._batches

    async def _gather_here(self) -> tuple[list[Batch], list[str]]:
        return self.batches(), []

    async def save(self) -> None:
        """Write the batches to the file if they have changed. After a failure, the next call tries again."""
        if (content := msgspec.msgpack.encode((self._name, self._batches))) != self._saved:
            try:
                async with self._saving:
                    await asyncio.to_thread(replace_file, self._path, content)
                self._saved = content
            except OSError as error:
                logger.warning("could not save the usage: %s", error)

    async def post(self) -> int:
        """Store the batches in the tables, and return the size of the commit in bytes. Log a failure."""
        if len(self.batches()) == 1:  # otherwise an earlier attempt has failed, and batches must not pile up
            self._open = None
        closed = [each for each in self._batches if each is not self._open]
        size_bytes = len(msgspec.json.encode(list(Books(self._accounts, closed).changes.values())))
        try:
            await self._tables.change(lambda: Books(self._accounts, closed).changes)
            self._batches = [each for each in self._batches if each not in closed]
        except (BorealError, OSError, sqlite3.Error) as error:
            logger.warning("could not store the usage yet: %s", error)
        return size_bytes

    async def run(self) -> None:
        """Post until the task is canceled."""
        size_bytes, (shortest, longest) = 0, POST_SECONDS
        while True:
            # After old disk images, any commit keeps a silent host from bringing back changes that only it knows.
            for seconds in range(shortest, longest + 1, shortest):
                await asyncio.sleep(shortest)
                if seconds * POSTED_BYTES_PER_SECOND >= size_bytes and not self.has_silent_hosts():
                    break
            size_bytes = await self.post()
            await self.save()

    async def close(self) -> None:
        """Save the batches after the nodes have stopped. Post them if the host is empty, because it may not return."""
        await self.save()
        if self._batches and all(each.identifier == SYSTEM for each in self._store.all()):
            self._open = None
            try:
                await asyncio.wait_for(self.post(), CLOSE_SECONDS_MAX)
            except TimeoutError:
                logger.warning("the bill lacks this host's last minutes until it runs again")

    async def get_bill(self, request: model.GetBill, caller: Caller) -> Response:
        """Authorize and answer a request. The operator's keys may see all accounts. Raise ApiError."""
        arn, own, now = self._settings.cluster_arn, caller.key.account, trusted_time()
        caller.require("GetBill", arn(own, "*"))
        is_for_all = caller.may("GetFleet", arn(DEFAULT_ACCOUNT, "*")) and not request.hourly
        if (account := request.account or ("" if is_for_all else own)) != own:
            caller.require("GetFleet", arn(DEFAULT_ACCOUNT, "*"))
        month = int(request.month[:4]) * 12 + int(request.month[5:]) - 1 if request.month else month_of(now)
        if not 0 <= month_of(now) - month < MONTHS_KEPT:
            today = datetime.fromtimestamp(machine.wall_seconds())
            raise model.invalid(f"month must be one of the last {MONTHS_KEPT}, such as {today:%Y-%m}")
        batches, silent = await self.gather()
        try:
            await self._tables.refresh()  # afterwards, so that a batch that has just been stored is not missed
        except BorealError as error:
            raise model.ApiError("InternalServerException", str(error)) from error
        bill = Books(self._accounts, batches).bill(account, month, now, is_hourly=request.hourly)
        for line in bill["clusters"]:
            cluster = self._accounts.clusters.get(line["cluster"])
            line["name"] = cluster.tags.get(NAME_TAG, "") if cluster else ""
        return bill | {"silent_hosts": len(silent)}
