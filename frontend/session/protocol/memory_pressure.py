"""The choice of statements and sessions to end when the node has exceeded `memory_bytes` (`deploy.node.memory`)."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.gateway.plan_cache import text_bytes
from frontend.session.state.client import Client, clients_of
from frontend.session.state.clock import postgres_now
from frontend.session.state.listen import WAITING_BYTES_MAX
from frontend.sql.executor.state import size_of
from storage.local.write_spill import in_memory

if TYPE_CHECKING:
    from frontend.gateway.node_state import Gateway

logger = logging.getLogger(__name__)

VICTIM_BYTES_MIN = 1 << 20
_SUSPECTED_AFTER_US = 200_000
_WRITE_BYTES = 300  # Python's overhead for a buffered write, with its row lock and undo entry


def end_largest(gateway: Gateway, excess_bytes: int, worker_bytes: Mapping[int, int]) -> int:
    """End the work that holds the most memory with 53200, until `excess_bytes` are covered. Return how much was ended.

    A statement in a forked worker fails, and its session goes on. A session that itself holds the memory is terminated.
    A session that is committing is left alone.

    Args:
        worker_bytes: The private memory of each forked worker, by process ID.
    """
    in_workers = {worker.tasks: worker_bytes.get(worker.pid, 0) for worker in gateway.workers.running}
    clients = [client for client in clients_of(gateway) if not _is_committing(client)]
    holders = [(_held_bytes(client), False, client) for client in clients]
    holders += [(in_workers[client.tasks], True, client) for client in clients if client.tasks in in_workers]
    holders = sorted((each for each in holders if each[0] >= VICTIM_BYTES_MIN), key=lambda each: -each[0])
    began_us = postgres_now() - _SUSPECTED_AFTER_US
    working = [client for client in clients if client.tasks.is_working and client.state_changed_us < began_us]
    working = [client for client in working if client.tasks not in in_workers]
    if working and sum(size for size, _, _ in holders) < excess_bytes:
        # The memory of a statement in the node's own process is only estimated. Suspect the one that has grown most.
        holders = [(excess_bytes, True, max(working, key=lambda client: client.tasks.grown_bytes))]
    count = 0
    for size, is_statement, client in holders:
        what = "statement" if is_statement else "session"
        process_id = client.connection.startup.process_id
        logger.warning("memory_bytes is exceeded: ending the %s of process %d (%d MiB)", what, process_id, size >> 20)
        error = SqlError(
            "53200",
            "out of memory",
            detail=f"The node has reached memory_bytes, and this {what} was among those that used the most.",
            hint="Try again later, do less in one statement or transaction, or raise memory_bytes.",
        )
        (client.tasks.interrupt if is_statement else client.connection.terminate)(error)
        count += 1
        if (excess_bytes := excess_bytes - size) <= 0:
            break
    return count


def _is_committing(client: Client) -> bool:
    transaction = client.block.transaction  # COMMIT and short statements usually run without a task
    return client.tasks.uninterruptible or (transaction is not None and transaction.proposed)


def _held_bytes(client: Client) -> int:
    """Estimate the memory of a session's buffered writes, portals, prepared statements and queued notifications."""
    size = client.portals.held_bytes + round(client.inbox.used * WAITING_BYTES_MAX)
    for portal in client.portals.by_name.values():
        size += sum(map(size_of, portal.parameters)) + (portal.state.kept_bytes if portal.state is not None else 0)
    size += sum(text_bytes(statement.sql) for statement in client.statements.by_name.values())
    if (transaction := client.block.transaction) is not None:
        size += min(transaction.bytes, client.gateway.transaction_bytes_max)
        size += _WRITE_BYTES * len(in_memory(transaction.writes))
    return size
