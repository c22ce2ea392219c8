"""Sessions of replication connections (`replication=database`).

    CREATE_REPLICATION_SLOT, IDENTIFY_SYSTEM, … ──▶ one row (`frontend.stream.replication_commands`)
    START_REPLICATION ──▶ CopyBoth: `WalSender` streams committed changes and receives the client's progress
    anything else ──▶ SQL, using the simple query protocol

The role needs the REPLICATION attribute to connect, and the SELECT privilege on the tables that it streams.
"""

from __future__ import annotations

from time import perf_counter
from typing import TYPE_CHECKING, NoReturn

from frontend.access.memberships import is_superuser
from frontend.errors import SqlError
from frontend.evaluation.system_information import Steps
from frontend.offload.offloadable import TEXT_HERE_MAX
from frontend.session.protocol.handlers import Session
from frontend.session.state import as_of
from frontend.session.state.block_state import FAILED
from frontend.session.state.prepared import in_failed_transaction
from frontend.session.state.walsender import WalSender
from frontend.sql.parser import ast
from frontend.stream import replication_commands
from frontend.stream.cursors import format_lsn
from frontend.stream.output_options import PLUGIN, output_of
from frontend.stream.slots import other_timeline, snapshot_name
from frontend.types import oids
from frontend.wire.codec import messages
from frontend.wire.codec.row_encoder import compile_row_encoder
from storage.catalog.objects import Role

if TYPE_CHECKING:
    from frontend.access.memberships import LoggedIn
    from frontend.services.node_state import Services
    from frontend.wire.session_contract import Connection
    from journal.event import Verdict

_QUERY = ord("Q")


def require_replication(role: Role, catalog_role_is_superuser: bool) -> None:
    """Raise FATAL 42501 unless the role has the REPLICATION attribute or is a superuser."""
    if not (role.replication or catalog_role_is_superuser):
        raise SqlError(
            "42501",
            "permission denied to start WAL sender",
            detail="Only roles with the REPLICATION attribute may start a WAL sender process.",
            severity="FATAL",
        )


class ReplicationSession(Session):
    """A session that also accepts replication commands. See `frontend.wire.session_contract.Session`."""

    def __init__(self, connection: Connection, services: Services, login: LoggedIn) -> None:
        record = services.view.catalogs.first.objects[login.role]
        assert isinstance(record, Role)  # the role has just logged in
        require_replication(record, is_superuser(services.view.catalogs.first, login.role))
        if services.backend.stream is None:
            raise SqlError("0A000", "change streaming is not available on this node", severity="FATAL")
        super().__init__(connection, services, login)
        self.read_barrier = None  # Replication commands read the journal itself, so no commit may stay in flight.

    def wants_snapshot(self, kind: int, body: bytes) -> bool:
        """Check whether this node must catch up with the latest commits before handling a message.

        Replication commands need this to read slots and positions.
        """
        if kind == _QUERY and replication_commands.is_command(body[:-1].decode(errors="replace")):
            return self.block.transaction is None
        return super().wants_snapshot(kind, body)

    # ── commands ───────────────────────────────────────────────────────────────────────────────────────────────────

    def query(self, sql: str) -> None:
        """Handle a Query message that contains either a replication command or SQL."""
        if not self.block.state.in_block:  # as in PostgreSQL, the export of a slot's snapshot ends here
            self.block.exported = ()
        if not replication_commands.is_command(sql):
            if self.connection.startup.replication != "database" and not self._only_shows(sql):
                raise SqlError("0A000", "cannot execute SQL commands in WAL sender for physical replication")
            super().query(sql)
            return
        if self.timer is not None:
            self.timer.begin(sql)
        self.current_sql = sql
        self.statement_began = perf_counter()
        self.tasks.deadline = 0.0  # statement_timeout applies only to SQL
        self.tasks.start(self._run(sql))

    def _with_standard_strings(self, sql: str) -> str:
        return sql if replication_commands.is_command(sql) else super()._with_standard_strings(sql)

    def _only_shows(self, sql: str) -> bool:
        if len(sql) > TEXT_HERE_MAX:  # The parser would block the node.
            return False
        return all(isinstance(each.statement, ast.Show) for each in self.services.planner.parse(sql))

    def _run(self, sql: str) -> Steps[None]:
        if self.block.state is FAILED:
            raise in_failed_transaction()
        command = replication_commands.read_command(sql)
        if isinstance(command, replication_commands.IdentifySystem):
            yield from self._identify()
        elif isinstance(command, replication_commands.ReadSlot):
            self._read_slot(command)
        elif isinstance(command, replication_commands.DropSlot):
            yield from self.slots.drop(command.name, waits=command.wait)
            self.connection.send(messages.command_complete("DROP_REPLICATION_SLOT"))
        elif self.connection.startup.replication != "database":
            raise SqlError("55000", "logical decoding requires a database connection")
        elif isinstance(command, replication_commands.CreateSlot):
            yield from self._create(command)
        else:
            yield from self._start(command)

    def _answer_row(self, names: tuple[str, ...], types: tuple[int, ...], row: tuple[object, ...], tag: str) -> None:
        columns = [
            messages.Column(name, 0, 0, oid, 8 if oid == oids.INT8 else -1, -1, 0)
            for name, oid in zip(names, types, strict=True)
        ]
        encode = compile_row_encoder([(oid, 0, None) for oid in types])
        self.connection.send(messages.row_description(columns) + encode([row]) + messages.command_complete(tag))

    def _identify(self) -> Steps[None]:
        database = self.connection.startup.database if self.connection.startup.replication == "database" else None
        end = yield from self.slots.end()
        row = (
            str(self.services.options.system_identifier),
            self.services.backend.timelines.number,
            format_lsn(end),
            database,
        )
        names = ("systemid", "timeline", "xlogpos", "dbname")
        self._answer_row(names, (oids.TEXT, oids.INT8, oids.TEXT, oids.TEXT), row, "IDENTIFY_SYSTEM")

    def _read_slot(self, command: replication_commands.ReadSlot) -> None:
        if self.services.slots.find(command.name) is not None:
            raise SqlError("0A000", "cannot use READ_REPLICATION_SLOT with a logical replication slot")
        names, types = ("slot_type", "restart_lsn", "restart_tli"), (oids.TEXT, oids.TEXT, oids.INT8)
        self._answer_row(names, types, (None, None, None), "READ_REPLICATION_SLOT")

    def _create(self, command: replication_commands.CreateSlot) -> Steps[None]:
        yield from self.slots.wait_for_changes(command.name)
        self.services.slots.require_new(command.name)
        refusal = self._snapshot_refusal(command.snapshot)
        if refusal:
            raise SqlError("XX000", f"CREATE_REPLICATION_SLOT ... (SNAPSHOT '{command.snapshot}') must {refusal}")
        point = yield from self.slots.create(command.name, command.plugin, temporary=command.temporary)
        if command.snapshot == "use":
            as_of.enter(self.context, point.snapshot, is_historical=False)
        exported = None
        if command.snapshot == "export":
            exported = snapshot_name(point.position)
            self.block.exported = ((self.login.database, point.position),)
        names = ("slot_name", "consistent_point", "snapshot_name", "output_plugin")
        row = (command.name, format_lsn(point.lsn), exported, PLUGIN)
        self._answer_row(names, (oids.TEXT,) * 4, row, "CREATE_REPLICATION_SLOT")

    def _snapshot_refusal(self, use: replication_commands.SnapshotUse) -> str:
        """Return why the slot's snapshot cannot be exported or used in this transaction, or "" if it can."""
        block, settings = self.block, self.settings
        if use == "export":
            return "not be called inside a transaction" if block.state.in_block else ""
        if use == "nothing":
            return ""
        if not block.state.in_block:
            return "be called inside a transaction"
        if settings.get("transaction_isolation") != "repeatable read":
            return "be called in REPEATABLE READ isolation mode transaction"
        if settings.get("transaction_read_only") != "on":
            return "be called in a read-only transaction"
        if block.transaction is not None:
            return "be called before any query"
        return "not be called in a subtransaction" if block.savepoints else ""

    # ── streaming ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _start(self, command: replication_commands.StartReplication) -> Steps[None]:
        if self.block.state.in_block:
            raise SqlError("25001", "START_REPLICATION cannot run inside a transaction block")
        self.services.slots.require_free(self.services.slots.require(command.name), self.slots.process_id)
        output = output_of(command.options, command.name)
        start_lsn, timelines = self.slots.on_timeline(command.lsn), self.services.backend.timelines
        # PostgreSQL waits for a future LSN. After a restore it more likely comes from another restore of the backup.
        if timelines.branches and start_lsn > (yield from self.slots.end()):
            raise other_timeline(command.lsn, timelines)
        slot = yield from self.slots.hold(command.name)
        self.connection.send(messages.message(b"W", b"\0\0\0"))
        self.connection.begin_copy_in()
        self.sender = WalSender(self.slots, self.settings, slot, max(start_lsn, slot.confirmed_lsn), output)

    def copy_data(self, data: bytes) -> None:
        """Handle a CopyData message, which carries the client's status while streaming."""
        if self.sender is not None:
            self.sender.receive(data)
        else:
            super().copy_data(data)

    def copy_done(self) -> None:
        """Handle CopyDone: stop streaming, release the slot without dropping it, and accept commands again."""
        sender, self.sender = self.sender, None
        if sender is None:
            super().copy_done()
            return
        self.connection.suspend()
        sender.stop()

        def released(result: SqlError | Verdict) -> None:
            copied, started = messages.command_complete("COPY 0"), messages.command_complete("START_REPLICATION")
            self.connection.send(messages.COPY_DONE + copied + started)
            self.connection.resume()

        sender.release(released)

    def copy_fail(self, message: str) -> None:
        """Handle CopyFail. While streaming, it is equivalent to CopyDone, as in PostgreSQL."""
        if self.sender is None:
            super().copy_fail(message)
        else:
            self.copy_done()

    def failed(self, error: SqlError) -> None:
        """Stop streaming, then clean up after the error as any session does."""
        self._end_sender()
        super().failed(error)

    def pause_writing(self) -> None:
        """Pause streaming because the client is not reading."""
        if self.sender is not None:
            self.sender.pause()
        super().pause_writing()

    def resume_writing(self) -> None:
        """Resume streaming now that the client is reading again."""
        if self.sender is not None:
            self.sender.resume()
        super().resume_writing()

    def connection_lost(self) -> None:
        """Close the session, releasing its slot immediately so that another connection can use it."""
        self._end_sender()
        super().connection_lost()

    def _end_sender(self) -> None:
        sender, self.sender = self.sender, None
        if sender is not None:
            sender.stop()
            sender.release(lambda result: None)

    # ── unsupported messages ──────────────────────────────────────────────────────────────────────────────────────────

    def parse(self, name: str, sql: str, parameter_types: object) -> NoReturn:
        """Reject Parse with 08P01, as PostgreSQL does."""
        raise SqlError("08P01", "extended query protocol not supported in a replication connection")

    def function_call(self, call: object) -> NoReturn:
        """Reject FunctionCall with 08P01, as PostgreSQL does."""
        raise SqlError("08P01", "fastpath function calls not supported in a replication connection")

    def bind(self, *arguments: object) -> NoReturn:
        """Reject Bind with 08P01, as PostgreSQL does."""
        raise SqlError("08P01", "extended query protocol not supported in a replication connection")

    def run_extended_batch(self, body: bytes, described: bool, *, permitted: bool) -> bytes | None:
        """Reject an extended-query batch with 08P01, as PostgreSQL does."""
        raise SqlError("08P01", "extended query protocol not supported in a replication connection")
