"""The session's implementation of `Context`, the interface that expression evaluation uses.

The search path is computed once per change of the settings. Timestamps are lazy: a statement that never calls now()
never reads the clock.
"""

from __future__ import annotations

import random
import sys
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, NoReturn

from frontend.access.audit import BUDGET, note
from frontend.access.memberships import is_superuser
from frontend.access.privileges import Principal
from frontend.builtin.lookup import SearchPath, is_redefined, meaning_of
from frontend.errors import SqlError
from frontend.evaluation.strong_reads import SHARED_SECONDS
from frontend.locks.table import MustRetry
from frontend.session.state import identity
from frontend.session.state.clock import postgres_now
from frontend.session.state.notices import Notices, is_shown
from frontend.session.state.sequence_functions import SessionSequenceFunctions
from frontend.session.state.transaction_modes import MODES
from frontend.settings import read_only
from frontend.settings.privileges import require_examinable, require_settable
from frontend.settings.settings import (
    IDENTITY,
    READ_ONLY_SESSION,
    TOKENS_VALID_FROM,
    refuse_nonstandard_strings,
    require_short,
    split_identifiers,
)
from frontend.sql.ddl.stored.definitions import with_calls_resolved
from frontend.sql.executor.concealment import is_concealed
from frontend.sql.plan.snapshot_privileges import newer_than_snapshot
from frontend.sql.routines.stack import add_stack
from frontend.sql.system_catalog.registry import SYSTEM_SCHEMAS
from frontend.sql.system_catalog.text_search import configuration_setting
from frontend.transaction.schema_checks import DEPENDENCIES_MAX, check_id, name_checks
from frontend.wire.codec import messages
from journal.event import FIRST_ORDERED_ID
from journal.reads.in_flight import Entry
from storage import waiting
from storage.catalog.objects import Role

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from frontend.evaluation.routines import Routines
    from frontend.evaluation.system_information import SystemInformation
    from frontend.evaluation.trigger_data import TriggerData
    from frontend.services.node_state import Services
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.settings.settings import Settings
    from frontend.sql.ddl.sequence_allocator import SessionSequences
    from frontend.wire.session_contract import Connection
    from journal.event import Provenance
    from storage.catalog.catalog import Catalog

Basis = tuple["Catalog", "Catalog", int]
"""What the privilege checks of a plan depend on: the snapshot's catalog, the current one, and the role."""


class SessionContext:
    """The session state that SQL expressions can read or change: time, roles, settings and sequences.

    It implements `frontend.evaluation.context.Context`.

    Attributes:
        statement_us: Statement start time in microseconds since 2000-01-01 UTC; 0 until it is first needed.
        connection, services, settings, block: The session components that the context reads.
        sequences: The session's nextval/currval state; in a forked worker, a proxy to the node.
        login_role_oid: The role that logged in. Roles are identified by OID, so a new role with the name of a dropped
            one is a different role.
        session_role_oid, role_oid: The roles set by SET SESSION AUTHORIZATION and SET ROLE.
        undone_oids: The OIDs that routines have allocated and rolled back, while variables or cursors may have them.

    Args:
        hold_back: `TaskRunner.hold_back`.
    """

    __slots__ = (
        "_acting_role", "_listed", "_path", "_path_key", "_principal", "_scope", "_scope_key", "block", "connection",
        "firing", "is_read_only_session", "is_restricted", "known_scope", "login_role_oid", "notices", "plan_scope",
        "random", "role_oid", "routines", "sequence_functions", "sequences", "services", "session_role_oid", "settings",
        "statement_us", "system", "transaction_us", "tries_changes", "undone_oids", "_hold_back",
    )  # fmt: skip

    system: SystemInformation
    routines: Routines

    def __init__(
        self,
        connection: Connection,
        services: Services,
        settings: Settings,
        block: TransactionBlock,
        sequences: SessionSequences,
        role: int,
        hold_back: Callable[[float], None],
    ) -> None:
        self._hold_back = hold_back
        self.connection = connection
        self.notices = Notices(connection)
        self.services = services
        self.settings = settings
        self.block = block
        self.sequences = sequences
        self.sequence_functions = SessionSequenceFunctions(self, block, services.workers)
        self.login_role_oid = self.session_role_oid = self.role_oid = role
        self.is_read_only_session = self.tries_changes = self.is_restricted = False
        self.random = random.Random()
        self.statement_us = 0
        self.transaction_us = 0
        self._path: tuple[str, ...] = ()
        self._listed: tuple[str, ...] = ()  # the path's schemas, including those that do not exist
        self._path_key: object = None
        self._acting_role = 0
        self._principal: Principal | None = None
        self.firing: list[TriggerData | None] = []
        self._scope = self.plan_scope = self.known_scope = 0
        self._scope_key: object = None
        self.undone_oids: list[int] = []

    # ── time ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def begin_statement(self, in_block: bool) -> None:
        """Reset the statement timestamp and, outside a transaction block, the transaction timestamp."""
        self.statement_us = 0
        if not in_block:
            self.transaction_us = 0

    def begin_transaction(self) -> None:
        """Fix the value of now() at BEGIN."""
        self.statement_us = self.transaction_us = postgres_now()

    def take_timestamps(self) -> None:
        """Read the clock for the current statement now, instead of when a timestamp is first needed."""
        self.statement_us = self.statement_timestamp

    @property
    def statement_timestamp(self) -> int:
        if not self.statement_us:
            self.statement_us = postgres_now()
            if not self.transaction_us:  # A later statement of an implicit transaction must not set it.
                self.transaction_us = self.statement_us
        return self.statement_us

    @property
    def transaction_timestamp(self) -> int:
        if not self.transaction_us:
            self.transaction_us = self.statement_timestamp
        return self.transaction_us

    def clock_timestamp(self) -> int:
        return postgres_now()

    def observe_clock(self) -> int:
        self.connection.fresh_until = 0.0
        return postgres_now()

    def catch_up(self, *, by_key: bool = True) -> None:
        """Wait for a read barrier before a statement, unless it can share one (`frontend.evaluation.strong_reads`).

        Args:
            by_key: The caller takes a new snapshot before it reads, so commits may stay in flight.

        Raises:
            SqlError: 57P03 if this node cannot confirm that it has all commits.
            MustRetry: The caller is not running as a task.
        """
        reads, connection = self.services.backend.reads, self.connection
        if not reads.waits or connection.loop.time() < connection.fresh_until:
            return
        if not waiting.can_wait():
            raise MustRetry
        pending, errors, in_flight = waiting.Pending(), [], list[Entry]()

        def done(error: SqlError | None) -> None:
            errors.append(error)
            pending.finish()

        self.block.read_barrier(done, by_key=by_key, deferred=in_flight)
        waiting.wait(pending)
        if errors[0] is not None:
            raise errors[0]
        if in_flight:
            self.block.include(in_flight[0])
        connection.fresh_until = connection.loop.time() + SHARED_SECONDS

    # ── identity ───────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def catalog(self) -> Catalog:
        return self.block.catalog

    @property
    def definitions(self) -> Catalog:
        block = self.block
        self.check_undone_oids()
        return block.catalog.with_protection_of(block.authority, with_calls_resolved, is_historical=block.is_historical)

    @property
    def is_rollback_only(self) -> bool:
        return self.block.modes.is_rollback_only

    def identity_changed(self) -> None:
        """Reload the role OIDs after SET ROLE, SET SESSION AUTHORIZATION, or a rollback of either."""
        self.session_role_oid, self.role_oid = identity.roles_of(self.settings, self.login_role_oid)
        self.role_oid = self._acting_role or self.role_oid
        self._principal = None

    @property
    def authority(self) -> Catalog:
        return self.block.authority

    @property
    def current_user(self) -> str:
        return self._require_name(self.role_oid)

    @property
    def session_user(self) -> str:
        return self._require_name(self.session_role_oid)

    def _require_name(self, oid: int) -> str:
        name = self.role_name(oid)
        if name is None:
            raise SqlError("42704", f"invalid role OID: {oid}")
        return name

    def role_name(self, oid: int) -> str | None:
        """Return the role's name, or None if the role has been dropped."""
        role = self.authority.objects.get(oid)
        return role.name if isinstance(role, Role) else None

    @property
    def principal(self) -> Principal:
        found, catalog = self._principal, self.block.authority
        if found is None or found.catalog is not catalog or found.role != self.role_oid:
            found = self._principal = Principal(catalog, self.role_oid, self.session_role_oid)
        return found

    @contextmanager
    def acting_as(self, role: int, *, restricted: bool = False) -> Iterator[None]:
        before = self.role_oid, self._acting_role, self.is_restricted
        self.role_oid = self._acting_role = role
        self.is_restricted |= restricted
        try:
            yield
        finally:
            self.role_oid, self._acting_role, self.is_restricted = before

    @property
    def is_acting(self) -> bool:
        return bool(self._acting_role)

    @contextmanager
    def settings_undone(self) -> Iterator[None]:
        mark = self.settings.mark()
        yield
        if len(self.settings.undo) > mark and (worker_side := self.services.workers.worker_side) is not None:
            worker_side.ask("undo_settings", mark)
        self.settings.rollback_to(mark)

    @property
    def database_name(self) -> str:
        return self.block.newest.catalog.database.name

    @property
    def backend_pid(self) -> int:
        return self.connection.startup.process_id

    @property
    def transaction_id(self) -> int:
        transaction = self.block.current()
        if transaction.assigned_id < FIRST_ORDERED_ID:
            transaction.assigned_id = self.system.assign_transaction_id()  # A forked worker has its own copy.
        return transaction.assigned_id

    @property
    def transaction_id_if_assigned(self) -> int | None:
        """Return the transaction ID if one is assigned or the transaction has written, else None.

        This implements txid_current_if_assigned().
        """
        transaction = self.block.transaction
        if transaction is None or not (transaction.assigned_id or transaction.must_propose):
            return None
        return self.transaction_id

    @property
    def has_snapshot(self) -> bool:
        """Return whether the transaction has taken its snapshot, which also determines its schema."""
        return self.block.transaction is not None

    @property
    def reads_history(self) -> bool:
        """Return whether the transaction reads at a historical snapshot that the client chose."""
        return self.block.is_historical

    def audit(self, event: str, *, reason: str | None = None, **facts: str | int | None) -> None:
        """Write an audit log entry for this session, and slow the session down if the log is over its budget.

        If `reason` is given, the entry records a denial.
        """
        note(
            event,
            refused=reason is not None,
            role=self.role_name(self.session_role_oid),
            acting_as=self.role_name(self.role_oid) if self.role_oid != self.session_role_oid else None,
            database=self.database_name,
            process=self.backend_pid,
            principal=self.connection.startup.principal,
            reason=reason,
            **facts,
        )
        if (seconds := BUDGET.delay_seconds()) and self.services.workers.worker_side is None:
            self._hold_back(seconds)

    def provenance(self) -> Provenance:
        """Return the node ID, session role name and application name to record with a commit."""
        return (
            self.services.backend.node_id,
            self.role_name(self.session_role_oid) or "",
            self.settings.get("application_name") or "",
        )

    @property
    def basis(self) -> Basis:
        return self.block.catalog, self.block.authority, self.role_oid

    def scope(self) -> int:
        """Return the scope in which plans and compiled routines are valid, and update `plan_scope` and `known_scope`.

        Two sessions get the same number exactly if they resolve names identically and have the same privileges.
        """
        block = self.block
        authority = block.newest.catalog if block.temporary is None else block.newest_catalog
        catalog = authority if block.transaction is None else block.snapshot_catalog
        if block.draft is not None:
            catalog, authority = block.draft.catalog, block.draft.over(authority)
        role = self.role_oid
        key = (
            catalog.version,
            authority.version,
            self.settings.version,
            role,
            self.services.statistics.version,
            block.is_historical,
        )
        if key != self._scope_key:
            self._scope_key = None  # planning can be interrupted between any two instructions
            self.check_undone_oids()
            self._scope, self.plan_scope = self.services.planner.scopes(
                catalog,
                authority.version,
                role,
                self.session_role_oid,
                tuple(self.search_path),
                self.settings,
                block.is_historical,
            )
            self._scope_key = key
        self.known_scope = self._scope
        return self._scope

    def check_undone_oids(self) -> None:
        """End the session with 57P01 if another node has given one of `undone_oids` to a type.

        A rolled-back OID is free on other nodes, and the values that outlived the rollback would assume the new type.
        """
        newest = self.block.newest.catalog
        for oid in self.undone_oids:
            if newest.user_type(oid) or newest.relation_of_type(oid):
                detail = "Another node has reused the OID of a type that a routine has created and rolled back."
                raise SqlError("57P01", "terminating connection due to concurrent DDL", detail=detail, severity="FATAL")

    @property
    def search_path(self) -> Sequence[str]:
        catalog = self.block.catalog
        principal = self.principal
        key = (
            self.settings.version,
            catalog.version,
            principal.catalog.version,
            self.role_oid,
            self.block.draft is not None and id(catalog),
        )
        if key != self._path_key:
            self._path, self._path_key = self._resolve_path(catalog, principal), key
        return self._path

    def _resolve_path(self, catalog: Catalog, principal: Principal) -> tuple[str, ...]:
        """Return the schemas in search_path that exist and on which the role has USAGE.

        The temporary schema and pg_catalog come first unless the path lists them.
        """
        names: list[str] = []
        listed: list[str] = []
        for part in split_identifiers(self.settings.get("search_path") or "") or ():
            name = self.role_name(self.role_oid) if part == "$user" else part
            if name == "pg_temp" and catalog.temporary_schema is not None:
                name = catalog.temporary_schema.name
            if name is None or name in names:
                continue
            listed.append(name)
            schema = catalog.schema(name)
            oid = SYSTEM_SCHEMAS.get(name) if schema is None else schema.oid
            if oid is not None and "U" in principal.schema_privileges(oid):
                names.append(name)
        if "pg_catalog" not in names:
            names.insert(0, "pg_catalog")
        if catalog.temporary_schema is not None and catalog.temporary_schema.name not in names:
            names.insert(0, catalog.temporary_schema.name)
        path = SearchPath(names)
        path.require_schema, path.depend_on, self._listed = principal.require_schema, self.depend_on_names, (*listed,)
        if catalog is not principal.catalog:
            path.require_current = self._require_current
        return path

    def _require_current(self, names: Sequence[str]) -> None:
        """Refuse a name in a routine's body if it has another meaning now than at the snapshot.

        The body is the current one, and its author relies on the current names. In the snapshot, the name may find a
        table that has been replaced, or one that the caller has put later in the search path.
        """
        if not (self.routines.depth or self.routines.is_compiling):
            return
        then, now = self.definitions, self.authority
        found = meaning_of(then, tuple(self.search_path), names)
        path = tuple(self._resolve_path(now, self.principal))
        if found != meaning_of(now, path, names) or is_redefined(then, now, found):
            self.refuse_snapshot(f'A function uses "{".".join(names)}", which has changed since the snapshot.')

    def depend_on_names(self, names: frozenset[tuple[str, ...]]) -> None:
        """Make a transaction with a fixed snapshot conflict with DDL that gives these dotted names another meaning."""
        transaction, database = self.block.transaction, self.block.newest.catalog.database_oid
        if transaction is not None and not transaction.is_read_committed:
            if len(transaction.dependencies) + len(names) * len(self._listed) < DEPENDENCIES_MAX:
                transaction.dependencies.update(name_checks(database, self._listed, names))
            else:
                transaction.dependencies[check_id(database)] = 0

    def refuse_snapshot(self, detail: str) -> NoReturn:
        """Raise `MustRetry` under READ COMMITTED, 42501 under AS OF, and otherwise 40001."""
        raise MustRetry if self.block.must_plan_again else newer_than_snapshot(self, detail)

    @property
    def is_superuser(self) -> bool:
        """Return whether the current role is a superuser."""
        return is_superuser(self.authority, self.role_oid)

    # ── settings ───────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def time_zone(self) -> str:
        return self.settings.formats.time_zone

    @property
    def date_style(self) -> tuple[str, str]:
        return self.settings.formats.date_style

    @property
    def interval_style(self) -> str:
        return self.settings.formats.interval_style

    @property
    def extra_float_digits(self) -> int:
        return self.settings.formats.extra_float_digits

    @property
    def bytea_output(self) -> str:
        return self.settings.formats.bytea_output

    def get_setting(self, name: str) -> str | None:
        require_examinable(self.principal, name)
        return self.settings.get(name)

    @contextmanager
    def overridden(self, settings: Sequence[tuple[str, str]]) -> Iterator[None]:
        with ExitStack() as stack:
            for name, value in settings:
                require_settable(self.principal, name)
                if self.is_read_only_session:
                    read_only.require_harmless(name, value, is_rollback_only=self.tries_changes)
                is_configuration = name == "default_text_search_config"
                stack.enter_context(
                    self.settings.overridden(name, configuration_setting(self, value) if is_configuration else value)
                )
            yield

    def check_setting(self, name: str, value: str | None) -> None:
        require_settable(self.principal, name)
        settings = self.settings
        if value is not None:
            refuse_nonstandard_strings(name, settings.normalize(name, value))
            if name.lower() == "default_text_search_config":
                try:
                    configuration_setting(self, value)
                except SqlError:  # As in PostgreSQL, it may be created before the setting is used.
                    self.notice("42704", f'text search configuration "{value}" does not exist')
        elif "." not in name:
            settings.show(name)

    def set_setting(self, name: str, value: str | None, is_local: bool) -> str:
        """Run SET [LOCAL], or RESET if `value` is None, and return the new value.

        This also applies the side effects of special parameters: transaction modes, role and session_authorization.
        """
        require_short(name, value or "")
        if self.routines.depth:
            refuse_nonstandard_strings(name, value)
        if self.is_read_only_session:
            read_only.require_harmless(name, value, is_rollback_only=self.tries_changes)
        if name.lower() == READ_ONLY_SESSION:
            if self.is_read_only_session and not self.tries_changes:
                return "on"
            hint = f"Connect with the option -c {READ_ONLY_SESSION}=on."
            raise SqlError("55P02", f'parameter "{name}" cannot be set after connection start', hint=hint)
        inside = self.services.workers.worker_side
        if inside is not None:
            inside.ask("set_parameter", name, value, is_local, self.settings.is_at_mark)
        lowered, block = name.lower(), self.block
        block.statement.remember_settings()
        self.known_scope = 0
        if lowered in MODES:
            value = block.modes.set(lowered, value)
            is_local = True  # a mode is reset at transaction end, however it was set
        elif lowered.startswith("default_transaction_") and (block.state.in_block or block.statement.compounds):
            block.modes.pin()
        elif lowered == "default_text_search_config" and value is not None:
            value = configuration_setting(self, value)
        if self._acting_role and lowered in IDENTITY:
            place = "security-restricted operation" if self.is_restricted else "security-definer function"
            raise SqlError("42501", f'cannot set parameter "{lowered}" within {place}')
        if lowered == "role":
            return identity.set_role(self, value, local=is_local)
        if lowered == "session_authorization":
            return identity.set_session_role(self, value, local=is_local)
        require_settable(self.principal, name)
        if lowered == TOKENS_VALID_FROM:
            hint = "Use ALTER ROLE … SET or ALTER DATABASE … SET."
            raise SqlError("55P02", f'parameter "{name}" cannot be set for a session', hint=hint)
        return self.settings.set(name, value, local=is_local, in_transaction=True)

    # ── messages ───────────────────────────────────────────────────────────────────────────────────────────────────

    def notice(
        self,
        sqlstate: str,
        message: str,
        *,
        severity: str = "NOTICE",
        detail: str | None = None,
        hint: str | None = None,
    ) -> None:
        self.send(SqlError(sqlstate, message, detail=detail, hint=hint, severity=severity))

    def send(self, notice: SqlError) -> None:
        """Send a NoticeResponse unless client_min_messages or a security barrier view suppresses it."""
        if is_shown(notice.severity, self.settings.get("client_min_messages")) and not is_concealed(sys._getframe()):
            if self.routines.depth:
                self.routines.abandon_attempt()
                add_stack(notice, sys._getframe())
            self.notices.send(messages.notice_response(notice))
