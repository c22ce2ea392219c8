"""The bound on a node's memory: the shares of `memory_bytes`, and the guard that enforces it.

Every cache and buffer has a limit of its own, but their number depends on the clients. The guard therefore measures
what the node and its other processes really use. Above the limit it first stops DuckDB or Faiss, which only have
copies, then collects garbage, and then ends the statements and sessions that hold the most
(`frontend.session.protocol.memory_pressure`).
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import time
from collections.abc import Callable, Iterator

import msgspec

from deploy.server.config import ConfigError, LimitSettings
from journal.settings import KEYS_MAX_DEFAULT
from journal.system import (
    anonymous_bytes,
    host_memory_bytes,
    limit_malloc_arenas,
    malloc_trim,
    own_memory_gauge,
    private_bytes,
)
from storage.view import WRITE_BUFFER_BYTES

logger = logging.getLogger(__name__)

SHARES = {"cache_bytes": 8, "transaction_memory_bytes": 32, "temporary_bytes_max": 4, "forked_worker_bytes_max": 2}
"""For each setting, the divisor that gives its share of `memory_bytes`. At 2 GiB the shares equal the defaults."""
PLAN_SHARE = 32
WORK_SHARE = 16
ANALYTICS_SHARE = 4
VECTOR_INDEX_SHARE = 4
VALUE_SHARE = 16
WRITE_BUFFER_SHARE = 32
HOST_SHARE = 0.8
MEMORY_BYTES_MIN = 256 << 20
CALM_SECONDS, TENSE_SECONDS = 1.0, 0.1
"""The interval between two measurements: normally, and with forked workers or above half of the limit."""
RELIEF_SECONDS = 0.5
"""How long ended sessions get to free their memory, which they do in steps."""
COLLECTION_SECONDS_MIN, TRIM_SECONDS_MIN = 60.0, 10.0
COLLECTION_PAUSE_FACTOR = 1000
"""The time between two routine garbage collections or trims, as a multiple of the CPU time that the last one took."""
SCARCE_SHARE, SCARCE_TRIM_FACTOR = 0.7, 20
"""Above this share of the limit, trims are this many times as frequent.

A forked worker is charged for every page that it changes. Once it runs, the node cannot make room for it, because the
worker keeps the pages that the node returns.
"""
REPORTED_SECONDS = 600.0

Relieve = Callable[[int, dict[int, int]], int]
"""Given the excess and each forked worker's bytes by process ID, ends work and returns the number of ended items."""


def window_keys_max(limits: LimitSettings) -> int:
    """Return how many keys of the conflict window may stay in memory. The number shrinks below 2 GiB."""
    return min(KEYS_MAX_DEFAULT * limits.memory_bytes // (2 << 30), KEYS_MAX_DEFAULT) or KEYS_MAX_DEFAULT


def write_buffer_bytes(limits: LimitSettings) -> int:
    """Return the size of a member's memtable, which shrinks below 512 MiB. A bulk load fills three at a time."""
    return min(limits.memory_bytes // WRITE_BUFFER_SHARE, WRITE_BUFFER_BYTES) or WRITE_BUFFER_BYTES


def with_memory_shares(limits: LimitSettings, processes: int = 1) -> LimitSettings:
    """Return the limits of each of a node's processes: `memory_bytes` resolved, and defaults lowered to their share.

    Raises:
        ConfigError: `memory_bytes` is too small, or `cache_bytes` does not fit in it.
    """
    node_bytes = limits.memory_bytes or max(round(HOST_SHARE * host_memory_bytes()), MEMORY_BYTES_MIN)
    limit_bytes = node_bytes // processes
    if limit_bytes < MEMORY_BYTES_MIN and processes > 1:
        raise ConfigError(
            f"processes {processes}: each needs {MEMORY_BYTES_MIN >> 20} MiB, but memory_bytes allows "
            f"{node_bytes >> 20} MiB in all"
        )
    if limit_bytes < MEMORY_BYTES_MIN:
        raise ConfigError(f"memory_bytes: must be 0 or at least {MEMORY_BYTES_MIN}")
    defaults = LimitSettings()
    lowered = {
        name: min(getattr(limits, name), limit_bytes // divisor)
        for name, divisor in SHARES.items()
        if getattr(limits, name) == getattr(defaults, name)
    }
    limits = msgspec.structs.replace(limits, memory_bytes=limit_bytes, **lowered)
    # RocksDB allocates the cache's hash table up front, so a huge cache would fail immediately.
    if limits.cache_bytes > (allowed_bytes := min(limit_bytes, host_memory_bytes())):
        raise ConfigError(
            f"cache_bytes {limits.cache_bytes} is more than the {allowed_bytes} bytes that memory_bytes and this "
            "host's memory allow"
        )
    return limits


class MemoryGuard:
    """Keeps the memory of the node and its forked workers within `limit_bytes`.

    Attributes:
        worker_ids, relieve: Set by a node that runs SQL.
        cache_ids, shed: The IDs of processes that only cache data, and a function that stops them if there are any.
        ended_count: The statements and sessions that were ended to free memory.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.worker_ids: Callable[[], list[int]] = list
        self.relieve: Relieve = lambda excess_bytes, workers: 0
        self.cache_ids: Callable[[], list[int]] = list
        self.shed: Callable[[], bool] = bool
        self.ended_count = 0
        self._own_bytes = own_memory_gauge()
        self._tolerated_bytes = limit_bytes
        self._exceeded_at = self._collected_at = -REPORTED_SECONDS
        self._collection_seconds = self._trimmed_at = self._trim_pause_seconds = 0.0
        limit_malloc_arenas()

    def used_bytes(self) -> int:
        """Return the memory of the node, plus what its other processes do not share with it."""
        own_bytes = sum(map(anonymous_bytes, [os.getpid(), *self.cache_ids()]))
        return own_bytes + sum(map(private_bytes, self.worker_ids()))

    def free_bytes(self) -> int:
        """Return the limit less the memory of the node's own process. This takes a few microseconds."""
        return self.limit_bytes - self._own_bytes()

    def problems(self) -> Iterator[str]:
        """Yield a message for the operator if the limit was exceeded recently."""
        if time.monotonic() - self._exceeded_at < REPORTED_SECONDS or self._tolerated_bytes > self.limit_bytes:
            yield (
                f"This node has exceeded memory_bytes ({self.limit_bytes >> 20} MiB) in the last "
                f"{REPORTED_SECONDS / 60:.0f} minutes. The log names the statements and sessions that it has ended. "
                "Raise memory_bytes, or lower cache_bytes, forked_workers_max or connections_max."
            )

    async def run(self) -> None:
        """Measure and enforce the limit until the task is canceled."""
        self._collected_at = time.monotonic()
        while True:
            # This sum is cheap, and too high because it counts shared pages once per process.
            workers = self.worker_ids()
            estimate_bytes = sum(map(anonymous_bytes, [os.getpid(), *self.cache_ids(), *workers]))
            self._tolerated_bytes = min(self._tolerated_bytes, self._with_margin(estimate_bytes))
            if estimate_bytes > self._tolerated_bytes and self.used_bytes() > self._tolerated_bytes:
                self._enforce()
                await asyncio.sleep(RELIEF_SECONDS)
                continue
            # Python would start a full collection only after 20 million allocations (`tune_garbage_collection`). Until
            # then, evicted plans and ended sessions would stay in memory, because they contain reference cycles.
            pause_seconds = max(COLLECTION_SECONDS_MIN, COLLECTION_PAUSE_FACTOR * self._collection_seconds)
            if gc.get_count()[2] and not workers and time.monotonic() - self._collected_at > pause_seconds:
                self._collect()
            elif self._is_trim_due(estimate_bytes):
                self._trim()
            await asyncio.sleep(TENSE_SECONDS if workers or 2 * estimate_bytes > self.limit_bytes else CALM_SECONDS)

    def _is_trim_due(self, used_bytes: int) -> bool:
        factor = SCARCE_TRIM_FACTOR if used_bytes > SCARCE_SHARE * self.limit_bytes else 1
        return (time.monotonic() - self._trimmed_at) * factor > self._trim_pause_seconds

    def _with_margin(self, used_bytes: int) -> int:
        return self.limit_bytes if used_bytes <= self.limit_bytes else used_bytes + self.limit_bytes // 10

    def _enforce(self) -> None:
        if self.shed():
            logger.warning("memory_bytes is exceeded: the DuckDB or the Faiss process has been stopped")
            return
        # A collection writes to every object, and so would copy the pages that are shared with forked workers.
        if not self.worker_ids() and time.monotonic() - self._collected_at > 10 * self._collection_seconds:
            self._collect()
        else:
            self._trim()  # The commit of a large transaction frees tens of megabytes a second.
        workers = {pid: private_bytes(pid) for pid in self.worker_ids()}
        used_bytes = anonymous_bytes(os.getpid()) + sum(workers.values())
        if used_bytes <= self._tolerated_bytes:
            return
        self._exceeded_at = time.monotonic()
        count = self.relieve(used_bytes - self._tolerated_bytes, workers)
        self.ended_count += count
        if not count:
            # Nothing is left to end, so the rest is fragmentation or caches. New work may reuse that memory, and must
            # not fail for it.
            self._tolerated_bytes = self._with_margin(used_bytes)
            logger.warning("the node uses %d MiB, more than memory_bytes, and cannot free any", used_bytes >> 20)

    def _collect(self) -> None:
        """Free unreachable objects, and return free memory to the kernel."""
        began = time.thread_time()
        gc.collect()
        self._trim()
        self._collected_at, self._collection_seconds = time.monotonic(), time.thread_time() - began

    def _trim(self) -> None:
        """Return the free pages of the C heap to the kernel. Under a steady load they come to half of the heap."""
        began = time.thread_time()
        if malloc_trim is not None:
            malloc_trim(0)
        self._trimmed_at = time.monotonic()
        self._trim_pause_seconds = max(TRIM_SECONDS_MIN, COLLECTION_PAUSE_FACTOR * (time.thread_time() - began))
