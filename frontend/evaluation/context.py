"""The interface through which expressions access the session and transaction that evaluate them.

Compiled plans, type input/output, and SQL functions receive one `Context`, which is their only access to external
state: time comes from the transaction, randomness from the session, and settings are read by name. The session
implements the interface; tests use a small fake. A function that needs no context does not receive one (see
`builtin/registry.py`), so the hot path has no overhead.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Protocol, cast

from frontend.access.privileges import Principal
from frontend.errors import SqlError
from storage.catalog.objects import BOOTSTRAP_ROLE_OID

if TYPE_CHECKING:
    import random
    from collections.abc import Generator, Sequence
    from contextlib import AbstractContextManager

    from frontend.evaluation.routines import Routines
    from frontend.evaluation.system_information import SystemInformation
    from frontend.evaluation.trigger_data import TriggerData
    from storage.catalog.catalog import Catalog
    from storage.catalog.objects import Sequence as SequenceRecord


class SequenceFunctions(Protocol):
    """The sequence functions of a session, which check the privileges of its current role."""

    def next_sequence_value(self, sequence_oid: int) -> int: ...

    def next_identity_value(self, sequence_oid: int) -> int:
        """Return the next value of an identity column's sequence, which any role that may insert can use."""

    def current_sequence_value(self, sequence_oid: int) -> int: ...

    def last_sequence_value(self) -> int: ...

    def set_sequence_value(self, sequence_oid: int, value: int, is_called: bool) -> int: ...

    def is_last_statement(self) -> bool:
        """Check whether the transaction is known to end with the running statement."""

    def prepare_sequence_change(self, before: SequenceRecord, after: SequenceRecord, *, restarts: bool) -> None:
        """Keep other transactions from drawing values until this one ends. Raises `LockConflict`."""

    def sequence_catalog(self, sequence_oid: int) -> Catalog:
        """Return the catalog from which to read the definition of a sequence."""


class Context(Protocol):
    """Session state available during expression evaluation. Timestamps are microseconds since 2000-01-01 UTC."""

    @property
    def transaction_timestamp(self) -> int:
        """Return the start time of the transaction (now(), current_timestamp)."""

    @property
    def statement_timestamp(self) -> int:
        """Return the time at which the current statement was received."""

    def clock_timestamp(self) -> int:
        """Return the current wall-clock time."""

    def observe_clock(self) -> int:
        """Return `clock_timestamp` for SQL to see. Later READ COMMITTED statements see all commits up to that time."""

    @property
    def catalog(self) -> Catalog:
        """Return the catalog that this transaction sees, including its own DDL."""

    @property
    def definitions(self) -> Catalog:
        """Return the catalog in which statements are bound: `catalog` with the routines and views of `authority`."""

    @property
    def principal(self) -> Principal:
        """Return the current role, for privilege checks against the newest catalog plus this transaction's DDL."""

    @property
    def random(self) -> random.Random:
        """Return the session's random number generator, which setseed reseeds."""

    @property
    def session_user(self) -> str:
        """Return the name of the session user (SET SESSION AUTHORIZATION). Raise 42704 if the role was dropped."""

    @property
    def current_user(self) -> str:
        """Return the name of the role used for privilege checks (SET ROLE). Raise 42704 if the role was dropped."""

    @property
    def role_oid(self) -> int:
        """Return the OID of the role used for privilege checks. A dropped role has only PUBLIC's privileges."""

    @property
    def session_role_oid(self) -> int:
        """Return the OID of the session user."""

    @property
    def authority(self) -> Catalog:
        """Return the catalog used for privilege checks.

        This is the newest catalog plus the transaction's own DDL, even if the transaction reads AS OF an earlier time
        or at an older snapshot.
        """

    def acting_as(self, role: int, *, restricted: bool = False) -> AbstractContextManager[None]:
        """Return a context manager that switches to `role`.

        Objects that a statement creates inside the context belong to `role`, and SET ROLE is refused.

        Args:
            restricted: Also set `is_restricted`.
        """

    @property
    def is_acting(self) -> bool:
        """Check whether the running code has a role that the client did not choose, as under SECURITY DEFINER."""

    @property
    def is_restricted(self) -> bool:
        """Check whether a maintenance command is running the code of a relation's owner.

        In such a *security-restricted operation*, that code may leave nothing in the session that would later run with
        the caller's privileges, such as a temporary table, a prepared statement or a deferred trigger.
        """

    def settings_undone(self) -> AbstractContextManager[None]:
        """Return a context manager that, if its block succeeds, undoes the settings that were changed in it."""

    @property
    def is_read_only_session(self) -> bool:
        """Check whether the session started with boreal.read_only_session = on or rollback."""

    @property
    def tries_changes(self) -> bool:
        """Check whether a read-only session may write: it is rollback-only, or asked for that on a disposable node."""

    @property
    def is_rollback_only(self) -> bool:
        """Check whether the session started with boreal.read_only_session = rollback."""

    @property
    def reads_history(self) -> bool:
        """Check whether the transaction reads at a client-chosen timestamp, which needs extra privileges."""

    @property
    def database_name(self) -> str: ...

    @property
    def firing(self) -> list[TriggerData | None]:
        """Return the stack of triggers whose functions are running, outermost first. None is a foreign key action."""

    @property
    def backend_pid(self) -> int: ...

    @property
    def transaction_id(self) -> int:
        """Return the transaction ID, assigning one on first use."""

    @property
    def transaction_id_if_assigned(self) -> int | None:
        """Return the transaction ID if the transaction has one or has written; otherwise None."""

    @property
    def search_path(self) -> Sequence[str]:
        """Return the existing schemas in resolution order, including pg_catalog if it is searched implicitly."""

    def get_setting(self, name: str) -> str | None:
        """Return a setting's value as SHOW prints it, or None if there is no such setting.

        Raises:
            SqlError: 42501 if the current role may not read the setting.
        """

    def check_setting(self, name: str, value: str | None) -> None:
        """Raise the SqlError that SET (RESET if `value` is None) would raise, without changing the setting."""

    def set_setting(self, name: str, value: str, is_local: bool) -> str:
        """Execute SET [LOCAL] and return the new value as SHOW prints it. Raise SqlError as SET does."""

    @property
    def time_zone(self) -> str:
        """Return the TimeZone setting: an IANA name or a POSIX specification."""

    @property
    def date_style(self) -> tuple[str, str]:
        """Return the DateStyle setting as (ISO | SQL | Postgres | German, MDY | DMY | YMD)."""

    @property
    def interval_style(self) -> str:
        """Return the IntervalStyle setting: postgres, postgres_verbose, sql_standard, or iso_8601."""

    @property
    def extra_float_digits(self) -> int: ...

    @property
    def bytea_output(self) -> str:
        """Return the bytea_output setting: hex or escape."""

    @property
    def sequence_functions(self) -> SequenceFunctions: ...

    @property
    def system(self) -> SystemInformation:
        """Return the runtime state that the system catalog shows, such as settings, sessions, and sizes."""

    def overridden(self, settings: Sequence[tuple[str, str]]) -> AbstractContextManager[None]:
        """Return a context manager that applies the SET clauses of a routine."""

    @property
    def known_scope(self) -> int:
        """Return the session's scope while a routine runs, or 0 if it may have changed since it was last computed."""

    @property
    def routines(self) -> Routines:
        """Return the part of the session that runs user-defined routines."""

    def notice(
        self,
        sqlstate: str,
        message: str,
        *,
        severity: str = "NOTICE",
        detail: str | None = None,
        hint: str | None = None,
    ) -> None:
        """Queue a NoticeResponse for the client."""


class _PlainContext:
    """A context with fixed settings, which produce text forms that every session parses the same way."""

    time_zone = "UTC"
    date_style = ("ISO", "MDY")
    interval_style = "postgres"
    extra_float_digits = 1
    bytea_output = "hex"
    search_path = ("pg_catalog",)
    reads_history = is_read_only_session = False
    firing = ()
    sequence_functions = property(lambda self: self)  # so that the error names the function

    def __init__(self, catalog: Catalog | None = None, role: int = BOOTSTRAP_ROLE_OID) -> None:
        if catalog is not None:
            self.catalog = self.authority = self.definitions = catalog
            self.principal = Principal(catalog, role)

    def __getattr__(self, name: str) -> object:
        if name.startswith("_"):
            raise AttributeError(name)
        raise SqlError("0A000", f"the {name.replace('_', ' ')} is not available outside a session")


class StreamContext(_PlainContext):
    """A plain context that formats stored values of any size in the node. It must not evaluate expressions."""


PLAIN_CONTEXT = cast("Context", _PlainContext())
"""The context for converting values outside a session. Accessing anything but its fixed settings raises 0A000."""


def plain_context(catalog: Catalog, role: int = BOOTSTRAP_ROLE_OID) -> Context:
    """Return a context for evaluating immutable stored expressions outside a session.

    It provides fixed settings and name lookup in `catalog`. Accessing anything else raises 0A000.

    Args:
        role: OID of the role whose privileges apply. A node that evaluates a table's expressions must pass its owner,
            because a domain's CHECK can call any function.
    """
    return cast("Context", _PlainContext(catalog, role))


def stream_context(catalog: Catalog) -> Context:
    """Return a `StreamContext` that looks up names in `catalog`."""
    return cast("Context", StreamContext(catalog))


class _WithCatalog:
    def __init__(self, context: Context, catalog: Catalog) -> None:
        self._context = context
        self.catalog = self.authority = self.definitions = catalog

    def __getattr__(self, name: str) -> object:
        return getattr(self._context, name)


def output_context(context: Context, catalog: Catalog) -> Context:
    """Return a context that formats values with a session's settings and an earlier catalog. It must run no SQL."""
    return cast("Context", _WithCatalog(context, catalog))


def steps_as[Step, Result](
    context: Context, role: int, steps: Generator[Step, None, Result], *, restricted: bool = False
) -> Generator[Step, None, Result]:
    """Run a generator as `role`. The role is not held across yields, where an interruption may abandon a generator."""
    with closing(steps):
        while True:
            with context.acting_as(role, restricted=restricted):
                try:
                    step = next(steps)
                except StopIteration as end:
                    return cast("Result", end.value)
            yield step


def is_plain(context: Context) -> bool:
    """Check whether a context is outside any session, and therefore has no client."""
    return isinstance(context, _PlainContext)
