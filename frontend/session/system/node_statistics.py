"""The cumulative statistics of a whole node, whose `processes` each count what their own sessions do.

A statement asks the node's other processes when it needs their counts, so its own earlier statements are always
included. The functions wait for the answers, and so must not run in a forked worker if `Region.siblings` is not empty.
`lock_moves` covers the whole region, because its nodes get lock tokens together.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING

from frontend.evaluation.system_information import DatabaseActivity, TableActivity
from frontend.session.state.region_requests import ask_region
from frontend.stream.slots import SlotCounters
from journal.channel import Kind
from storage.catalog.objects import Table

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.session.state.client import Client

_DATABASE = Kind[int, DatabaseActivity]("database activity")
_TABLE = Kind[tuple[int, int], list[TableActivity]]("table activity")
_SLOTS = Kind[int, dict[str, SlotCounters]]("slot counters")
_MOVES = Kind[int, dict[int, int]]("lock moves")


def serve_statistics(services: Services) -> None:
    """Answer the requests that this module sends from the node's other processes."""
    region = services.region

    def of_table(oid: int, storage: int) -> list[TableActivity]:
        table = services.view.catalogs.find(oid)
        return [services.statistics.activity(table)] if isinstance(table, Table) and table.storage == storage else []

    region.serve(_DATABASE, lambda link, database, reply: reply(_database_here(services, database)))
    region.serve(_TABLE, lambda link, wanted, reply: reply(of_table(*wanted)))
    region.serve(_SLOTS, lambda link, _, reply: reply(services.slots.counters))
    region.serve(_MOVES, lambda link, _, reply: reply(dict(services.row_locks.moves)))


def database_activity(client: Client, database: int) -> DatabaseActivity:
    """Return the counters of the database with this OID."""
    others = ask_region(client, _DATABASE, database, among=client.services.region.siblings).values()
    return DatabaseActivity(*map(sum, zip(_database_here(client.services, database), *others, strict=True)))


def _database_here(services: Services, database: int) -> DatabaseActivity:
    catalog = services.view.catalogs.of(database)
    if catalog is None:
        return DatabaseActivity()
    counts = services.sessions.counts_of(database)
    return DatabaseActivity(
        counts.committed,
        counts.rolled_back,
        counts.sessions,
        services.row_locks.deadlocks[database],
        counts.temporary_files,
        counts.temporary_bytes,
        *(() if services.region.main else services.view.sizes.row_writes_in(catalog)),  # each process sees all writes
    )


def table_activity(client: Client, table: Table) -> TableActivity:
    """Return a permanent table's counters in a secondary process, from the main process, which has counted longer."""
    main = client.services.region.main
    found = ask_region(client, _TABLE, (table.oid, table.storage), among={main}).get(main)
    return found[0] if found else client.services.statistics.activity(table)


def lock_moves(client: Client) -> Counter[int]:
    """Return how often the region's nodes have awaited another region for row locks, by the table's storage ID."""
    return sum(map(Counter, ask_region(client, _MOVES, 0).values()), client.services.row_locks.moves.copy())


def slot_counters(client: Client) -> defaultdict[str, SlotCounters]:
    """Return the counters of the replication slots by name."""
    services, totals = client.services, defaultdict[str, SlotCounters](SlotCounters)
    for counters in (*ask_region(client, _SLOTS, 0, among=services.region.siblings).values(), services.slots.counters):
        for name, counted in counters.items():
            totals[name].transaction_count += counted.transaction_count
            totals[name].byte_count += counted.byte_count
    return totals
