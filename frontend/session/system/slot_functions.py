"""The session side of PostgreSQL's replication slot functions.

Their SQL definitions are in `frontend.sql.functions.system.replication_slots`. A forked worker forwards these calls to
the session in the node, because they affect shared state.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.access.memberships import is_superuser
from frontend.errors import SqlError
from frontend.evaluation.system_information import Steps
from frontend.offload.tasks import until_done
from frontend.session.state.slots import POLL_SECONDS
from frontend.session.system.node_calls import Waiting, waits_in_node
from frontend.sql.executor.state import ELEMENT_BYTES, check_memory_limit, size_of
from frontend.stream import pgoutput
from frontend.stream.cursors import format_lsn
from frontend.stream.output_options import Option, OutputOptions, output_of
from frontend.stream.privileges import Permission
from frontend.stream.slots import Slot, lost, removed, require_database, snapshot_name
from journal.log.lookup import position_after, position_at_lsn
from storage import waiting
from storage.before_images import HistoryRemoved
from storage.catalog.objects import Role

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.stream.slots import Slots

EXPORTED_MAX = 100
"""Number of snapshots that a transaction keeps exported. Importing an older one counts as a historical read."""

ChangeRow = tuple[int, int, bytes]
"""A row of pg_logical_slot_get_binary_changes: LSN, 32-bit transaction ID, and message."""


def _at_node(method: Waiting) -> Waiting:
    return waits_in_node(method, "slots.")


class SlotFunctions:
    """The replication slot SQL functions (create, drop, advance, copy, read changes) of one session.

    It implements `frontend.evaluation.system_information.ReplicationSlots`.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._session = client.slots

    def _require_permission(self) -> None:
        """Raise 42501 unless the current role has the REPLICATION attribute or is a superuser."""
        context = self._client.context
        role = context.authority.objects.get(context.role_oid)
        if not (isinstance(role, Role) and (role.replication or is_superuser(context.authority, role.oid))):
            raise SqlError(
                "42501",
                "permission denied to use replication slots",
                detail="Only roles with the REPLICATION attribute may use replication slots.",
            )

    @property
    def _slots(self) -> Slots:
        return self._client.services.slots

    def _usable(self, name: str) -> Slot:
        """Return the slot. Raise 42704 if it does not exist, 55000 if it is lost, or 55006 if it is in use."""
        slot = self._slots.require(name)
        if slot.lost:
            raise lost(slot)
        self._slots.require_unused(slot, self._session.process_id)
        return slot

    @_at_node
    def create(self, name: str, plugin: str, *, temporary: bool) -> Steps[int]:
        """Create a logical slot and return its start LSN. Raise 25001 if the transaction has written."""
        self._require_permission()
        transaction = self._client.block.transaction
        if transaction is not None and transaction.must_propose:
            raise SqlError("25001", "cannot create logical replication slot in transaction that has performed writes")
        return (yield from self._session.create(name, plugin, temporary=temporary)).lsn

    @_at_node
    def drop(self, name: str) -> Steps[None]:
        """Drop a slot, without waiting if it is in use."""
        self._require_permission()
        yield from self._session.drop(name)

    @_at_node
    def advance(self, name: str, lsn: int) -> Steps[int]:
        """Advance a slot to `lsn`, or at most to the end of the journal, and return its new LSN.

        Raises:
            SqlError: 55000 if the slot is lost or already past `lsn`; 55006 if it is in use.
        """
        self._require_permission()
        slot = self._slots.require(name)
        if slot.lost:
            raise SqlError("55000", f'replication slot "{name}" cannot be advanced', detail=f"{slot.lost}.")
        if not lsn:
            raise SqlError("XX000", "invalid target WAL LSN")
        self._usable(name)
        wanted = min(self._session.on_timeline(lsn), (yield from self._session.end()))
        if wanted < slot.confirmed_lsn:
            minimum = format_lsn(slot.confirmed_lsn)
            raise SqlError("55000", f"cannot advance replication slot to {format_lsn(wanted)}, minimum is {minimum}")
        yield from self._session.wait_for_verdict(partial(self._slots.move, slot, wanted, self._session.process_id))
        self._session.unread.pop(name, None)
        self._client.context.audit("slot advanced", slot=name, lsn=format_lsn(wanted))
        return wanted

    @_at_node
    def copy(self, source: str, name: str, plugin: str | None, temporary: bool | None) -> Steps[int]:
        """Create a slot at the position of `source` and return its LSN. None arguments default to the source's."""
        self._require_permission()
        slot = self._slots.require(source)
        if slot.lost:
            raise SqlError("55000", "cannot copy a replication slot that doesn't reserve WAL")
        is_temporary = slot.is_temporary if temporary is None else temporary
        point = yield from self._session.create(
            name, slot.plugin if plugin is None else plugin, temporary=is_temporary, start=slot.confirmed_lsn
        )
        return point.lsn

    @_at_node
    def changes(
        self, name: str, upto_lsn: int | None, count_max: int | None, options: Sequence[Option], *, consumes: bool
    ) -> Steps[list[ChangeRow]]:
        """Return the slot's next transactions in pgoutput format, one row per message.

        If `consumes` is true, the slot advances past them. A retry of the statement reads them again nevertheless.
        """
        self._require_permission()
        yield from self._session.wait_for_changes(name)
        slot = self._usable(name)
        require_database(slot, self._session.database)
        output = output_of(options, name)
        upto_lsn = None if upto_lsn is None else self._session.on_timeline(upto_lsn)
        end = yield from self._session.end()
        self._client.limits.refresh()
        self._client.context.audit("stream", slot=name)
        unread = self._session.unread
        start = unread[name] if name in unread and unread[name].created_us == slot.created_us else slot
        reading = self._client.connection.loop.create_task(self._read(start, end, upto_lsn, count_max or 0, output))
        yield from until_done(self._client.tasks, reading)
        try:
            rows, reached = reading.result()
        except (IndexError, HistoryRemoved) as error:
            raise removed(slot.confirmed_lsn, f"{error}.") from None
        if consumes:
            self._client.block.statement.restorers.setdefault(("slot", name), partial(unread.__setitem__, name, start))
            unread.pop(name, None)
            if reached < slot.confirmed_lsn:
                unread[name] = replace(slot, confirmed_lsn=reached)
        if consumes and reached > slot.confirmed_lsn:
            yield from self._session.wait_for_verdict(
                partial(self._slots.move, slot, reached, self._session.process_id),
                partial(self._slots.revert, slot, replace(slot, confirmed_lsn=reached)),
            )
        return rows

    async def _read(
        self, slot: Slot, end: int, upto_lsn: int | None, count_max: int, options: OutputOptions
    ) -> tuple[list[ChangeRow], int]:
        """Return the change rows and the end LSN of the last transaction read.

        If all those transactions were only slot progress updates, the slot's own LSN is returned instead.
        """
        tail = self._session.tail
        context = self._client.context
        permission = Permission(tail.view, slot.database, lambda: context.role_oid, context.session_role_oid)
        output = pgoutput.PgOutput(
            options.publications,
            binary=options.binary,
            messages=options.messages,
            newest=lambda: context.block.newest.catalog,
            permission=permission,
        )
        rows: list[ChangeRow] = []
        warn = partial(context.notice, "01000", severity="WARNING")
        counters = self._slots.counters[slot.name]
        reached, is_silent, used = slot.confirmed_lsn, True, 0
        last = await waiting.call(position_at_lsn, tail.log, end) - 1
        first = await waiting.call(position_at_lsn, tail.log, slot.confirmed_lsn)
        change_reader = tail.follow(first, slot.database, before_images=True)
        try:
            while change_reader.position <= last:
                for part in await change_reader.next(POLL_SECONDS):
                    if part.position > last or (
                        not part.number and upto_lsn is not None and part.commit_lsn >= upto_lsn
                    ):
                        return rows, slot.confirmed_lsn if is_silent else reached
                    data = await waiting.call(output.encode, part)  # A row filter may have to wait.
                    counters.byte_count += len(data)
                    for row in pgoutput.messages_of(data, part.xid, warn):
                        rows.append(row)
                        used += size_of(row) + ELEMENT_BYTES
                    check_memory_limit(used)
                    is_silent = is_silent and part.is_silent
                    if part.more:
                        continue
                    reached = part.end_lsn
                    counters.transaction_count += bool(data)
                    if count_max and len(rows) >= count_max:
                        return rows, reached
        finally:
            change_reader.close()
        return rows, slot.confirmed_lsn if is_silent else reached

    @_at_node
    def export_snapshot(self) -> Steps[str]:
        """Return a name for this transaction's snapshot, usable in SET TRANSACTION SNAPSHOT on any node.

        Raises:
            SqlError: 25001 inside a subtransaction.
        """
        yield from self._session.end()
        block = self._client.block
        if block.savepoints:
            raise SqlError("25001", "cannot export a snapshot from a subtransaction")
        position = position_after(self._session.tail.log, block.settle(block.current().snapshot)) - 1
        exported = self._session.database, position
        if not block.is_historical and exported not in block.exported:
            block.exported, block.is_used = (*block.exported[-EXPORTED_MAX:], exported), True
        return snapshot_name(position)
