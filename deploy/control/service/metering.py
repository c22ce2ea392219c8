"""Measures what each account uses, and tells the running nodes how much more they may take.

    node ──Metered──▶ this host ◀──Use of each running journal──▶ other hosts
         ◀──Limits───     └──▶ ledger

Bytes have two limits. The *logical* size of the tables falls with DELETE and DROP, and is normally reached first. The
*disk* share also covers history, copies and temporary files. A journal's leader enforces the lowest limits of all its
hosts (`journal.raft.free_space`).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import msgspec

from deploy.control import machine
from deploy.control.service.accounts import HINT, QUOTAS, Size
from deploy.control.service.backup_shares import BackupShares
from deploy.control.service.channel import Limits, Metered
from deploy.control.service.clusters import DATA_NAME, SYSTEM, Cluster, ClusterStore
from deploy.control.service.ledger import Ledger
from deploy.control.service.lifecycle import Lifecycle
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Supervisor
from deploy.control.service.tables import Tables
from deploy.server.data.disk_space import default_reserve_bytes
from frontend.errors import SqlError
from journal.errors import BorealError
from journal.raft.free_space import UNLIMITED

logger = logging.getLogger(__name__)

INTERVAL_SECONDS = 1.0
MEASURE_SECONDS = 10.0
"""How often the files of running nodes are measured if no quota depends on them."""
TRIM_SECONDS = 60.0
"""How long a sleeping cluster is run so that it gives up history."""
TRIM_BYTES_MIN = 32 << 20
FILES_MAX = 200_000
"""How many files of one node are measured."""
DISK_COPIES = 4
"""How often a member may store a row: in both logs, the tables and the base snapshot."""


class Use(msgspec.Struct, frozen=True, array_like=True):
    """A journal's nodes on one host, and the `limits` that follow from that host's disk."""

    account: str
    size: Size
    connection_count: int
    is_awake: bool
    limits: Limits


class Metering:
    """The use of one host.

    Attributes:
        others: The latest reports of the other connected hosts, each by `Cluster.journal_key`.
        publish: Sends this host's report to them.
    """

    def __init__(
        self,
        settings: ServiceSettings,
        store: ClusterStore,
        supervisor: Supervisor,
        lifecycle: Lifecycle,
        tables: Tables,
    ) -> None:
        self.ledger = Ledger(settings, store, tables)
        self.backups = BackupShares(settings, store.accounts, self.ledger.set_backup_sizes)
        self.others: dict[str, dict[str, Use]] = {}
        self.publish: Callable[[dict[str, Use]], None] = lambda _: None
        self._directory = settings.directory
        self._store = store
        self._supervisor = supervisor
        self._accounts = store.accounts
        self._accounts.read = tables.read
        self._own: dict[str, Use] = {}
        self._metered: dict[str, Metered] = {}  # by identifier, like the next two
        self._file_bytes: dict[str, int] = {}
        self._changed: set[str] = set()
        self._disk_bytes, self._local_bytes, self._stored_bytes = Counter[str](), Counter[str](), Counter[str]()
        self._room_bytes, self._measure_at = UNLIMITED, 0.0
        self._is_wanted, self._measuring = asyncio.Event(), asyncio.Lock()
        lifecycle.require_room = self._require_room

    def note(self, record: Cluster, metered: Metered) -> None:
        """Take the report of a node on this host."""
        if record.identifier != SYSTEM:
            self._metered[record.identifier] = metered
            self._is_wanted.set()
            if any(metered.work):
                self.ledger.add_work(record, metered.work)
            if metered.size is not None:
                self.ledger.set_size(record, *metered.size)

    def receive(self, host: str, uses: dict[str, Use]) -> None:
        """Take another host's report."""
        self.others[host] = uses
        self._accounts.sizes |= {key: max(use.size, self._accounts.size(key)) for key, use in uses.items()}

    def _records(self) -> list[Cluster]:
        return [each for each in self._store.all() if each.identifier != SYSTEM]

    async def run(self) -> None:
        """Work until the task is canceled."""
        await asyncio.gather(self._meter(), self._trim_sleepers())

    async def _trim_sleepers(self) -> None:
        """Wake the cluster whose history is furthest over its limit, because only a running node removes any."""
        tried: dict[str, int] = {}  # the room after the last attempt
        while True:
            await asyncio.sleep(TRIM_SECONDS / 4)
            if not self._own:  # nothing runs that could need the space
                continue
            try:
                await self.measure()
                tried = {name: room for name, room in tried.items() if name in self._file_bytes}
                if (name := self._most_in_excess(tried)) and (record := self._store.get(name)):
                    tried[name] = self._room_of(record)
                    async with self._supervisor.awake(name):
                        await asyncio.sleep(TRIM_SECONDS)
                    await self.measure()
                    tried[name] = self._room_of(record)
            except (BorealError, OSError) as error:
                logger.warning("could not have a sleeping cluster give up history: %s", error)

    def _room_of(self, record: Cluster) -> int:
        return max(min(self._room_bytes, self._disk_limits(record).room_bytes), 0)

    def _most_in_excess(self, tried: dict[str, int]) -> str:
        found = [(0, "")]
        for record in self._records():
            name, size_bytes = record.identifier, self._bytes_of(record) - self._table_bytes(record)
            if size_bytes > TRIM_BYTES_MIN and record.takes_clients and not self._supervisor.is_running(name):
                room_bytes = self._room_of(record)
                if 2 * room_bytes < tried.get(name, UNLIMITED):
                    found.append((size_bytes - room_bytes, name))
        return max(found)[1]

    async def _meter(self) -> None:
        while True:
            self._is_wanted.clear()
            try:
                await self._step()
            except OSError as error:
                logger.warning("could not measure the use of the disk: %s", error)
            await asyncio.gather(self.ledger.save(), asyncio.sleep(INTERVAL_SECONDS))
            if not self._own:
                await self._is_wanted.wait()

    async def _step(self) -> None:
        accounts, supervisor = self._accounts, self._supervisor
        awake = [each for each in self._records() if supervisor.is_awake(each.identifier)]
        accounts.sizes = {key: size for key, size in accounts.sizes.items() if key in accounts.clusters}
        self._metered = {name: each for name, each in self._metered.items() if supervisor.is_awake(name)}
        if accounts.is_limited("") or accounts.read(QUOTAS) or not awake or machine.monotonic() > self._measure_at:
            self._measure_at = machine.monotonic() + MEASURE_SECONDS
            await self.measure()
        earlier, self._own = self._own, {}
        for record in awake:
            key, count = record.journal_key, self._connection_count(record)
            is_awake, limits = count > 0 or record.identifier in supervisor.in_use, self._disk_limits(record)
            if (other := self._own.get(key)) is not None:  # a host may have a member, a gateway and a storage node
                count, is_awake = count + other.connection_count, is_awake or other.is_awake
                limits = _lowest([limits, other.limits])
            self._own[key] = Use(record.account, accounts.size(key), count, is_awake, limits)
        if self._own or earlier:
            self.publish(self._own)
        for record in awake:
            if supervisor.is_running(record.identifier):  # a message would end a pause
                supervisor.send(record.identifier, self.limits(record))

    def _connection_count(self, record: Cluster) -> int:
        return self._metered.get(record.identifier, Metered()).connection_count

    async def measure(self) -> None:
        """Measure the files that may have changed, and add up each account's bytes. Raise OSError."""
        accounts, store = self._accounts, self._store
        async with self._measuring:
            records, known = self._records(), self._file_bytes
            names = [each.identifier for each in records]
            changed, self._changed = self._changed, {each.identifier for each in records if each.status == "CREATING"}
            stale = [name for name in names if name in changed or name in self._changed or name not in known]
            known = known | await asyncio.to_thread(lambda: {name: _bytes_in(store.directory(name)) for name in stale})
            self._file_bytes = {name: known[name] for name in names}
            for record in filter(None, map(store.get, stale)):
                self._guess_size(record)
            total, free = machine.disk_usage(self._directory)
            self._room_bytes = free - default_reserve_bytes(total)
            self._disk_bytes, self._local_bytes, self._stored_bytes = Counter(), Counter(), accounts.stored_bytes()
            for record in records:
                self._disk_bytes[record.account] += self._bytes_of(record)
                self._local_bytes[record.account] += self._table_bytes(record)

    def _guess_size(self, record: Cluster) -> None:
        """Give a size to a clone or an earlier release's cluster that has not run yet."""
        name, accounts = record.identifier, self._accounts
        is_unknown = name == record.journal_key and record.takes_clients and not accounts.size(name).at
        if is_unknown and not self._supervisor.is_awake(name) and (self._store.directory(name) / DATA_NAME).exists():
            self.ledger.set_size(record, 0, accounts.source_bytes(record) or self._file_bytes[name] // DISK_COPIES)

    def file_bytes(self, identifier: str) -> int:
        """Return the disk space of a tenant's node as last measured, or 0."""
        return self._file_bytes.get(identifier, 0)

    def _bytes_of(self, record: Cluster) -> int:
        name = record.identifier
        return self._file_bytes.get(name, 0) + self._metered.get(name, Metered()).temporary_bytes

    def _table_bytes(self, record: Cluster) -> int:
        return self._accounts.size(record.journal_key).size_bytes * _has_tables(record)

    def _disk_limits(self, record: Cluster) -> Limits:
        """Return what the account's share of this disk allows. A full disk must stop only this host's member."""
        accounts, account = self._accounts, record.account
        if not accounts.is_limited(account) or not 0 < self._room_bytes < UNLIMITED:
            return Limits()
        own, used = self._disk_bytes[account], self._disk_bytes.total()
        share, size_bytes = accounts.share(account, self._room_bytes + used, used - own), UNLIMITED
        if accounts.quotas(account).bytes is None and _has_tables(record):
            others = max(self._local_bytes[account] - self._table_bytes(record), 0)
            size_bytes = accounts.share(account, self._room_bytes + used) // DISK_COPIES - others
        return Limits(size_bytes, share - own, share + share // 8 - own)

    def _uses(self, account: str) -> list[tuple[str, Use]]:
        reports = (self._own, *self.others.values())
        return [(key, use) for report in reports for key, use in report.items() if use.account == account]

    def limits(self, record: Cluster) -> Limits:
        """Return the limits of a node that starts or runs, and have its files measured again."""
        if record.identifier == SYSTEM:
            return Limits()
        self._changed.add(record.identifier)
        self._is_wanted.set()
        key, quotas = record.journal_key, self._accounts.quotas(record.account)
        found = [self._disk_limits(record), *(each[key].limits for each in self.others.values() if key in each)]
        if quotas.bytes is not None:
            others = max(self._stored_bytes[record.account] - self._accounts.size(key).size_bytes, 0)
            found.append(Limits(size_bytes=quotas.bytes - others))
        if (room_bytes := self.backups.room_bytes(record.account)) < UNLIMITED:
            found.append(Limits(size_bytes=self._accounts.size(key).size_bytes + room_bytes if room_bytes > 0 else 0))
        if self._awake_refusal(record):  # its clients were admitted before those of another cluster had logged in
            found.append(Limits(connections=0))
        if quotas.connections is not None:
            others = sum(use.connection_count for _, use in self._uses(record.account)) - self._connection_count(record)
            found.append(Limits(connections=quotas.connections - max(others, 0)))
        if record.is_suspended:  # its index builds may still run
            found.append(Limits(room_bytes=0, may_deliver=False))
        return _lowest(found)

    def _awake(self, account: str) -> set[str]:
        here = filter(None, map(self._store.get, self._supervisor.in_use))
        keys = {each.journal_key for each in here if each.owner == account}
        return keys.union(key for key, use in self._uses(account) if use.is_awake)

    def admit(self, record: Cluster) -> None:
        """Raise SqlError 53300 if a quota does not allow a client to wake this node."""
        if refusal := self._awake_refusal(record):
            raise SqlError("53300", refusal, hint=HINT)

    def _awake_refusal(self, record: Cluster) -> str:
        if (most := self._accounts.quotas(record.owner).awake_clusters) is not None:
            awake = self._awake(record.account)
            if record.journal_key not in awake and len(awake) >= most:
                return f"unable to accept connection, the account may have at most {most} clusters awake"
        return ""

    async def _require_room(self, clone: Cluster) -> None:
        await self.measure()
        self._is_wanted.set()
        limits, size_bytes = self._disk_limits(clone), self._accounts.source_bytes(clone)
        if size_bytes >= min(limits.size_bytes, limits.room_bytes):
            raise SqlError("53100", f"the clone does not fit in the account's share of the disk. {HINT}")
        if self._room_bytes <= 0:
            raise SqlError("53100", "the host's disk is full")

    def use_by_account(self) -> dict[str, dict[str, int]]:
        """Return what each account has now, by the name of the quota."""
        accounts = self._accounts
        stored, clusters = accounts.stored_bytes(), Counter(each.account for each in accounts.clusters.values())
        backups = self.backups.used_bytes()
        return {
            name: {
                "bytes": stored[name],
                "backup_bytes": backups[name],
                "clusters": clusters[name],
                "awake_clusters": len(self._awake(name)),
                "connections": sum(use.connection_count for _, use in self._uses(name)),
            }
            for name in sorted(accounts.all().union(accounts.read(QUOTAS), backups))
        }

    async def full_disk(self) -> str:
        """Return a sentence about this host's disk if its clusters count it as full, or else "". Raise OSError."""
        total, free = machine.disk_usage(self._directory)
        if free >= default_reserve_bytes(total) * 5 // 4:  # nodes also count what they have yet to write
            return ""
        await self.measure()
        text = f"the disk of {self._directory} is full, with {free >> 20} of {total >> 20} MB free"
        if (largest := max(self._records(), key=self._bytes_of, default=None)) is None:
            return text
        return (
            f"{text}; cluster {largest.journal_key} of account {largest.account} takes the most, "
            f"{self._bytes_of(largest) >> 20} MB. Add space, or use `boreal fleet delete-cluster`"
        )

    def warnings(self) -> list[str]:
        """Return a sentence for each account that has used up its share of this host's disk."""
        largest = {each.account: each for each in sorted(self._records(), key=self._bytes_of)}
        return [
            f"account {account} has used up its share of the disk, mostly with cluster {record.journal_key}"
            for account, record in largest.items()
            if (limits := self._disk_limits(record)).room_bytes <= 0 or limits.size_bytes <= self._table_bytes(record)
        ]


def _has_tables(record: Cluster) -> bool:
    return record.membership is None or (record.membership.role == "full" and not record.membership.is_ranged)


def _lowest(found: list[Limits]) -> Limits:
    return Limits(*map(min, zip(*map(msgspec.structs.astuple, found), strict=True)))


def _bytes_in(directory: Path) -> int:
    """Return the disk space below a directory. A file that branches share is divided among them."""
    total, count, pending = 0, 0, [str(directory)]
    while pending and count < FILES_MAX:
        with contextlib.suppress(OSError), os.scandir(pending.pop()) as entries:  # the node keeps changing its files
            for entry in entries:
                count += 1
                with contextlib.suppress(FileNotFoundError):
                    if entry.is_dir(follow_symlinks=False):
                        pending.append(entry.path)
                    else:
                        found = entry.stat(follow_symlinks=False)
                        total += found.st_blocks * 512 // max(found.st_nlink, 1)
    return total
