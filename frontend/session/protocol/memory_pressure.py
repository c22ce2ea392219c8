"""The choice of statements, sessions and HTTP connections to end above `memory_bytes` (`deploy.server.node.memory`)."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from time import perf_counter
from typing import TYPE_CHECKING, NamedTuple

from frontend.errors import SqlError
from frontend.services.plans.plan_cache import text_bytes
from frontend.session.state.client import Client, clients_of
from frontend.session.state.listen import WAITING_BYTES_MAX
from frontend.sql.executor.state import size_of
from storage.local.write_spill import in_memory

if TYPE_CHECKING:
    from frontend.services.node_state import Services

logger = logging.getLogger(__name__)

VICTIM_BYTES_MIN = 1 << 20
_SUSPECTED_AFTER_SECONDS = 0.2
_WRITE_BYTES = 200  # Python's overhead for a buffered write
_LOCK_BYTES = 100


class _Holder(NamedTuple):
    size_bytes: int
    kind: str
    process_id: int | None
    end: Callable[[SqlError], object]


def end_largest(services: Services, excess_bytes: int, worker_bytes: Mapping[int, int]) -> int:
    """End the work that holds the most memory with 53200, until `excess_bytes` are covered. Return how much was ended.

    A statement in a forked worker fails, and its session goes on. A session that itself holds the memory is terminated.
    So is an HTTP connection, such as a stalled change stream. A session that is committing is left alone.

    Args:
        worker_bytes: The private memory of each forked worker, by process ID.
    """
    in_workers = {worker.tasks: worker_bytes.get(worker.process.pid, 0) for worker in services.workers.running}
    clients = [client for client in clients_of(services) if not _is_committing(client)]
    holders = [_session(client) for client in clients]
    holders += [
        _Holder(each.held_bytes, "HTTP connection", None, each.terminate)
        for each in services.sessions.http_connections()
    ]
    holders += [_statement(client, in_workers[client.tasks]) for client in clients if client.tasks in in_workers]
    holders = sorted((each for each in holders if each[0] >= VICTIM_BYTES_MIN), key=lambda each: -each[0])
    began = perf_counter() - _SUSPECTED_AFTER_SECONDS
    working = [client for client in clients if client.tasks.is_working and client.statement_began < began]
    working = [client for client in working if client.tasks not in in_workers]
    if working and sum(each.size_bytes for each in holders) < excess_bytes:
        # The memory of a statement in the node's own process is only estimated. Suspect the one that has grown most.
        holders = [_statement(max(working, key=lambda client: client.tasks.grown_bytes), excess_bytes)]
    count = 0
    for size, what, process_id, end in holders:
        whose = "a client" if process_id is None else f"process {process_id}"
        logger.warning("memory_bytes is exceeded: ending the %s of %s (%d MiB)", what, whose, size >> 20)
        error = SqlError(
            "53200",
            "out of memory",
            detail=f"The node has reached memory_bytes, and this {what} was among those that used the most.",
            hint="Try again later, do less in one statement or transaction, or raise memory_bytes.",
        )
        end(error)
        count += 1
        if (excess_bytes := excess_bytes - size) <= 0:
            break
    return count


def _session(client: Client) -> _Holder:
    return _Holder(_held_bytes(client), "session", client.connection.startup.process_id, client.connection.terminate)


def _statement(client: Client, size_bytes: int) -> _Holder:
    return _Holder(size_bytes, "statement", client.connection.startup.process_id, client.tasks.interrupt)


def _is_committing(client: Client) -> bool:
    transaction = client.block.transaction  # COMMIT and short statements usually run without a task
    return client.tasks.uninterruptible or (transaction is not None and transaction.proposed)


def _held_bytes(client: Client) -> int:
    """Estimate the memory of a session's buffered writes, portals, prepared statements, notifications and output."""
    size = client.portals.held_bytes + round(client.inbox.used * WAITING_BYTES_MAX)
    size += client.connection.stalled_bytes + (0 if client.sender is None else client.sender.held_bytes)
    for portal in client.portals.by_name.values():
        size += sum(map(size_of, portal.parameters)) + (portal.state.kept_bytes if portal.state is not None else 0)
    size += sum(text_bytes(statement.sql) for statement in client.statements.by_name.values())
    if (transaction := client.block.transaction) is not None:
        buffer = transaction.buffer
        size += buffer.bytes if buffer.overflow is None else min(buffer.bytes, buffer.overflow.memory_bytes_max)
        locks = transaction.locked_keys
        size += _WRITE_BYTES * len(in_memory(buffer.writes))
        size += _LOCK_BYTES * (len(locks) if isinstance(locks, list) else locks.in_memory_count)
    return size
