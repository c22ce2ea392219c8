"""The quotas of accounts, and their shares of what all accounts use together.

An account exists as soon as it has an access key or a cluster. It has a record only if the operator has set a quota.
The default shares apply only while there are several accounts.

An account pays only for clients that have logged in, and for calls that it has signed. Until then the source address
pays (`proxy_slots`, `journal.pending_connections`, `Accounts.wait_for_address`).
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import types
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Generator, Iterator, Mapping
from functools import partial
from typing import Annotated, Any, Protocol

import msgspec

from deploy.control import machine
from deploy.control.service.model import ApiError, over_quota
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.tables import Table, TableCache
from frontend.errors import SqlError
from frontend.wire.auth.access_keys import AccessKeyError, AccessKeys
from journal.allowances import Allowances
from journal.pending_connections import network_of

CALLS_PER_SECOND = 100
CALLS_BURST_SECONDS = 10
CPU_SECONDS_PER_CALL = 0.0025
"""An account's calls may use this much CPU time for each call that it may make: by default a quarter of a core."""
ADDRESS_CPU_SHARE = 0.1
"""The part of a core that the requests from one address may use before their signatures have been accepted."""
ADDRESS_WAIT_SECONDS_MAX = 10.0
CHANGED_BYTES_PER_SECOND = 4 << 10
"""The rate at which an account's calls on one host may write to a fleet's system cluster."""
CHANGES_BURST_SECONDS = 1000
RECOUNT_SECONDS = 1.0
HINT = "The operator can change that with `boreal fleet quota`."

_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 60)] | None


class Quotas(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The limits of one account. None means the default. docs/reference/quotas.md describes them."""

    bytes: _Count = None
    clusters: _Count = None
    backup_bytes: _Count = None
    awake_clusters: _Count = None
    connections: _Count = None
    calls_per_second: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)] | None = None
    share_percent: Annotated[int, msgspec.Meta(ge=1, le=100)] | None = None


class Size(msgspec.Struct, frozen=True, order=True, array_like=True):
    """The logical size of a journal's tables after a commit (µs), as measured at a Unix time. Later ones sort last."""

    commit_ts: int = 0
    at: float = 0.0
    size_bytes: int = 0
    account: str = ""
    region_count: int = 1


QUOTAS = Table("quotas", Quotas)
BACKUP_QUOTAS = Table("backup quota", int)
"""`Quotas.backup_bytes`. Hosts of release 0.2.0 cannot read a record of `QUOTAS` that has this field."""
SIZES = Table("size", Size)
"""The sizes that have been billed, by `Cluster.journal_key`."""


class _Cluster(Protocol):
    """What quotas and bills need of `clusters.Cluster`, whose module imports this one."""

    @property
    def account(self) -> str: ...
    @property
    def status(self) -> str: ...
    @property
    def tags(self) -> Mapping[str, str]: ...
    @property
    def journal_key(self) -> str: ...
    @property
    def origin(self) -> tuple[str, int]: ...


class Accounts:
    """Decides on one host what each account may take.

    Attributes:
        clusters: The clusters of the service, or of the whole fleet.
        read: `Tables.read`.
        sizes: The latest reports from all hosts, which may be newer than `SIZES`.
    """

    def __init__(self, settings: ServiceSettings, clusters: Mapping[str, _Cluster]) -> None:
        self.clusters = clusters
        self.read = TableCache().read
        self.sizes: dict[str, Size] = {}
        self._settings = settings
        self._keys = AccessKeys(settings.access_keys_file)
        self._count, self._counted_at = 1, -math.inf
        self._slots: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._calls, self._cpu = Allowances(CALLS_BURST_SECONDS), Allowances(CALLS_BURST_SECONDS)
        self._address_cpu = Allowances(CALLS_BURST_SECONDS)
        self._changes = Allowances(CHANGES_BURST_SECONDS)
        self._queues: defaultdict[tuple[str, str], asyncio.Lock] = defaultdict(asyncio.Lock)  # by purpose and account
        self._starting = asyncio.Lock()
        self._thread = machine.thread_pool(1)  # tenants' work must not occupy the threads that save changes
        self._acting: dict[object, str] = {}  # by task

    def all(self) -> set[str]:
        """Return the accounts that have a valid access key or a cluster."""
        names = {each.account for each in self.clusters.values()}
        with contextlib.suppress(AccessKeyError):  # every call and login reports that
            names.update(key.account for key in self._keys.all() if key.revoked_at is None)
        self._count, self._counted_at = len(names), machine.monotonic()
        return names

    def quotas(self, account: str) -> Quotas:
        """Return what the operator has set for an account."""
        quotas, backup_bytes = self.read(QUOTAS).get(account) or Quotas(), self.read(BACKUP_QUOTAS).get(account)
        return quotas if backup_bytes is None else msgspec.structs.replace(quotas, backup_bytes=backup_bytes)

    def is_limited(self, account: str) -> bool:
        """Check whether an account's share is less than the whole."""
        if machine.monotonic() > self._counted_at + RECOUNT_SECONDS:
            self.all()
        percent = self.quotas(account).share_percent
        return self._count > 1 if percent is None else percent < 100

    def share(self, account: str, capacity: int, used_by_others: int = 0) -> int:
        """Return how much of a resource an account may have.

        By default that is half. So that two accounts cannot take everything, the last eighth is only for those that
        have less than an equal part.
        """
        if not self.is_limited(account):
            return capacity
        if (percent := self.quotas(account).share_percent) is not None:
            return math.ceil(capacity * percent / 100)
        return math.ceil(min(capacity / 2, max(capacity / self._count, capacity * 7 / 8 - used_by_others)))

    def size(self, journal_key: str) -> Size:
        """Return the latest known size of a journal's tables."""
        return max(self.sizes.get(journal_key) or Size(), self.read(SIZES).get(journal_key) or Size())

    def stored_bytes(self) -> Counter[str]:
        """Return the logical size of each account's clusters. A clone that has not run yet has that of its source."""
        totals: Counter[str] = Counter()
        for key, cluster in self.clusters.items():
            if key == cluster.journal_key and cluster.status not in ("FAILED", "DELETING"):
                size = self.size(key)
                totals[cluster.account] += size.size_bytes if size.at else self.source_bytes(cluster)
        return totals

    def source_bytes(self, clone: _Cluster) -> int:
        """Return the logical size of a cluster's source, or 0 if it has none."""
        identifier, size_bytes = clone.origin
        source = self.clusters.get(identifier)
        return size_bytes or self.size(source.journal_key if source else identifier).size_bytes

    def require_clusters(self, account: str, count: int) -> None:
        """Raise ServiceQuotaExceededException unless an account may have `count` more clusters."""
        total, capacity = len(self.clusters), self._settings.clusters_max
        if total + count > capacity:
            message = f"the service has {total} clusters: delete one, or raise the setting clusters_max"
            raise over_quota("*", "clusters_max", message)
        self.all()
        own, most = sum(each.account == account for each in self.clusters.values()), self.quotas(account).clusters
        if own + count > (most := self.share(account, capacity, total - own) if most is None else most):
            raise over_quota("*", "clusters", f"account {account} may have at most {most} clusters. {HINT}")

    def require_bytes(self, account: str, size_bytes: int) -> None:
        """Raise ServiceQuotaExceededException unless a clone of this size fits an account's quota."""
        if (most := self.quotas(account).bytes) is not None and self.stored_bytes()[account] + size_bytes > most:
            raise over_quota("*", "bytes", f"account {account} may store at most {most} bytes. {HINT}")

    def take_connection(self, kind: str, capacity: int, identifier: str) -> Callable[[], None]:
        """Count one of this host's `capacity` connections of a kind for a cluster's account, or raise SqlError 53300.

        Return the function that releases it.
        """
        account = cluster.account if (cluster := self.clusters.get(identifier)) else ""
        if not self._has_slot(kind, capacity, account):
            raise SqlError("53300", f"unable to accept connection, the account has too many {kind}", hint=HINT)
        self._slots[kind][account] += 1
        return lambda: self._slots[kind].subtract([account])

    def _has_slot(self, kind: str, capacity: int, account: str) -> bool:
        own, total = self._slots[kind][account], self._slots[kind].total()
        return total < capacity and own < self.share(account, capacity, total - own)

    @contextlib.contextmanager
    def calling(self, account: str, capacity: int) -> Iterator[None]:
        """Count one of at most `capacity` concurrent API calls during the block, or raise ThrottlingException."""
        if not self._has_slot("calls", capacity, account):
            raise ApiError("ThrottlingException", "too many calls are already in progress: try again")
        if rate := self.quotas(account).calls_per_second or CALLS_PER_SECOND * self.is_limited(account):
            _require(self._calls, account, f"account {account} may make {rate} calls per second")
            self._calls.charge(account, 1, rate)
        self._require_cpu(account)
        self._slots["calls"][account] += 1
        try:
            with self.acting_for(account):
                yield
        finally:
            self._slots["calls"][account] -= 1

    def queue(self, purpose: str, account: str) -> asyncio.Lock:
        """Return an account's own lock in front of a shared queue, which then has one waiter from each account."""
        return self._queues[purpose, account]

    async def take_turn(self, account: str) -> None:
        """Wait until a call may start. One starts in each event loop iteration, and the accounts alternate.

        Raise ThrottlingException if the account's earlier calls have used up its CPU time.
        """
        async with self.queue("start", account), self._starting:
            await asyncio.sleep(0)
        self._require_cpu(account)

    async def wait_for_address(self, address: str) -> None:
        """Wait until an address has paid for its unauthenticated requests, or raise ThrottlingException.

        A refusal is the last resort. It costs nearly as much as the request, and clients with a key may be behind the
        same proxy.
        """
        if self._is_address_refused(address):
            refusal = f"unauthenticated requests from {address} have used too much CPU time: try again later"
            raise ApiError("ThrottlingException", refusal)
        if seconds := self._address_cpu.delay_seconds(network_of(address)):
            await asyncio.sleep(seconds)

    def _is_address_refused(self, address: str) -> bool:
        return self._address_cpu.delay_seconds(network_of(address)) > ADDRESS_WAIT_SECONDS_MAX

    @types.coroutine
    def metered[Result](
        self, payer: Callable[[], str | None], work: Awaitable[Result], address: str = ""
    ) -> Generator[Any, Any, Result]:
        """Await `work`, and charge the CPU time of each of its steps on the event loop to the account `payer()`.

        While there is no such account, the source `address` pays.
        """
        steps = work.__await__()
        resume: Callable[[], object] = steps.__next__
        while True:
            began = machine.cpu_seconds()
            try:
                awaited = resume()
            except StopIteration as end:
                result: Result = end.value
                return result
            finally:
                seconds = machine.cpu_seconds() - began
                if account := payer():
                    self._charge_cpu(account, seconds)
                elif not self._is_address_refused(address):  # otherwise refusals alone would keep it refused
                    self._address_cpu.charge(network_of(address), seconds, ADDRESS_CPU_SHARE)
            try:
                yield awaited
                resume = steps.__next__
            except BaseException as error:  # a cancellation belongs to the work
                resume = partial(steps.throw, error)

    async def compute[Result](self, account: str, work: Callable[[], Result]) -> Result:
        """Run slow work in a thread, and charge its CPU time to an account.

        Each account has at most one piece of work in the thread's queue, so the accounts alternate. Raise
        ThrottlingException if the account has used up its CPU time.
        """
        seconds = 0.0

        def timed() -> Result:
            nonlocal seconds
            began = machine.cpu_seconds()
            try:
                return work()
            finally:
                seconds = machine.cpu_seconds() - began

        async with self.queue("compute", account):
            self._require_cpu(account)
            try:
                return await machine.in_thread(self._thread, timed)
            finally:
                self._charge_cpu(account, seconds)

    def _charge_cpu(self, account: str, seconds: float) -> None:
        if self.is_limited(account):
            rate = max(self.quotas(account).calls_per_second or 0, CALLS_PER_SECOND)
            self._cpu.charge(account, seconds, rate * CPU_SECONDS_PER_CALL)

    def _require_cpu(self, account: str) -> None:
        _require(self._cpu, account, f"the calls of account {account} have used too much CPU time")

    @contextlib.contextmanager
    def acting_for(self, account: str) -> Iterator[None]:
        """Attribute the current task's changes of a fleet's control state to an account during the block."""
        with contextlib.ExitStack() as closing:
            if (task := asyncio.current_task()) not in self._acting:
                self._acting[task] = account
                closing.callback(self._acting.pop, task)
            yield

    def change_queue(self) -> asyncio.Lock:
        """Return the lock at which the changes of the current task's account wait. The host's own have one too."""
        return self.queue("change", self._acting.get(asyncio.current_task(), ""))

    def charge_change(self, size_bytes: int) -> None:
        """Count bytes that the current task is about to commit, or raise ThrottlingException."""
        if (account := self._acting.get(asyncio.current_task())) and self.is_limited(account):
            _require(self._changes, account, f"account {account} has changed too many or too large records")
            self._changes.charge(account, size_bytes, CHANGED_BYTES_PER_SECOND)


def _require(allowances: Allowances, account: str, refusal: str) -> None:
    if allowances.is_exhausted(account):
        raise ApiError("ThrottlingException", f"{refusal}: try again later")
