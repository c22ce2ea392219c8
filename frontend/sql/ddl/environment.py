"""The interface between the DDL executor and the session that runs a statement.

    session ──execute_ddl(statement, environment)──▶ generator ──yields [] ──▶ run other sessions, check for cancel
                                                        └─ returns ──▶ the command tag ("CREATE TABLE")

A statement that touches no rows never yields. All its effects go to the transaction's write buffer, so the session's
normal rollback undoes a statement that fails partway.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from functools import wraps
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from frontend.sql.executor.state import ExecutionState

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.evaluation.ddl_report import DdlReport
    from frontend.sql.ddl.draft import CatalogDraft
    from frontend.sql.parser import ast
    from frontend.sql.plan import logical
    from frontend.transaction.transaction import Transaction
    from journal.event import Write
    from storage.catalog.catalog import Catalog
    from storage.catalog.databases import Catalogs
    from storage.catalog.objects import CatalogObject, Table
    from storage.mvcc.index_jobs import Job

Batch = list[tuple[Any, ...]]
Steps = Generator[Batch | float, None, str]
"""A running DDL statement. It yields an empty batch or seconds to sleep, and returns the command tag."""

Work = Generator[Batch | float]
"""A potentially long part of a DDL statement. It yields periodically so that other sessions can run."""


def as_generator[**Parameters, Result](
    function: Callable[Parameters, Result],
) -> Callable[Parameters, Generator[Batch, None, Result]]:
    """Wrap a plain function as a generator that never yields, for DDL that touches no rows."""

    @wraps(function)
    def steps(*arguments: Parameters.args, **keywords: Parameters.kwargs) -> Generator[Batch, None, Result]:
        yield from ()
        return function(*arguments, **keywords)

    return steps


Executor = Callable[["DdlEnvironment", Any], Steps]

EXECUTORS: dict[type[ast.Statement], Executor] = {}
"""The function for each type of DDL statement. It is complete when all modules of this package are imported."""


def executes[Registered: Executor](*statements: type[ast.Statement]) -> Callable[[Registered], Registered]:
    """Register the decorated function in `EXECUTORS`."""

    def register(function: Registered) -> Registered:
        assert EXECUTORS.keys().isdisjoint(statements)
        EXECUTORS.update(dict.fromkeys(statements, function))
        return function

    return register


class QueryRun(NamedTuple):
    """A running query: its output columns, and its rows in batches.

    An empty batch marks a point at which the caller should let other sessions run.
    """

    columns: Sequence[logical.Column]
    batches: Iterator[Batch | float]


class Copier(Protocol):
    """Commits the rows of a statement's rewrites in batches (`frontend.session.commands.rewrite_jobs`)."""

    def prepare(self, before: Table, after: Table) -> Generator[Batch, None, int]:
        """Begin or resume the copy of a locked table, and return the storage id that `after` must get."""

    def chunks(self, before: Table, after: Table) -> Iterator[tuple[Transaction, list[tuple[bytes, bytes]]]]:
        """Yield the remaining (key, encoded row) pairs in chunks, each with the transaction for their copies."""


class DdlEnvironment(Protocol):
    """The session state and services that a DDL statement uses."""

    @property
    def transaction(self) -> Transaction: ...

    @property
    def draft(self) -> CatalogDraft: ...

    @property
    def submitted(self) -> list[Job]:
        """Return the list to which the statement appends background jobs that start after commit."""

    @property
    def later(self) -> list[ast.Reindex] | None:
        """Return the list of steps that follow in transactions of their own, or None if the statement has only one."""

    @property
    def copier(self) -> Copier | None:
        """Return None unless a rewrite job runs the statement."""

    @property
    def report(self) -> DdlReport | None:
        """Return the report for the statement's event triggers, or None if no trigger can ask for it."""

    @property
    def context(self) -> Context:
        """Return the context for evaluating expressions. Its catalog includes this transaction's uncommitted DDL."""

    @property
    def catalogs(self) -> Catalogs:
        """Return the catalogs of all databases at the transaction's snapshot."""

    @property
    def has_several(self) -> bool:
        """Return True if further statements may follow in this transaction."""

    def commit_ts(self, position: int) -> int:
        """Return the commit timestamp (µs) of a journal position. Raise 22023 unless the transaction can see it."""

    def require_retained(self, snapshot: int) -> None:
        """Raise 72000 if row versions of a snapshot (µs) have expired, or if their erasure has been requested."""

    def catalog_at(self, snapshot: int) -> Catalog:
        """Return the database's catalog at an earlier snapshot (µs). Raise as `require_retained` does."""

    def has_deferred_checks(self, table: int) -> bool:
        """Check whether the transaction has pending deferred constraint checks on rows of the table."""

    @property
    def locks_changes(self) -> bool:
        """Return False if the caller will hide the statement's changes from writers (`index_jobs.defer`)."""

    def lock_tables(self, relations: Iterable[CatalogObject], mode: int) -> None:
        """Lock relations in a mode of `frontend.locks.modes` until the transaction ends.

        Raises:
            LockConflict: The statement must start over, so it should lock all tables before it scans the first.
        """

    def room_bytes(self) -> float:
        """Return how much one transaction can write through a stateless gateway. Infinity at a node with tables."""

    def types_in_other_sessions(self) -> list[int]:
        """Return the OIDs of the column types in the temporary tables of this node's other sessions."""

    def execution(self) -> ExecutionState:
        """Return a new execution state in the current transaction, for firing triggers."""

    def derive_index(self, first: Write) -> Generator[float, None, bool]:
        """Try to have the storage views compute a new index's entries, and return whether they have.

        Args:
            first: The result of `storage.mvcc.derived_indexes.first_step`.
        """

    def run_query(self, query: ast.Statement, *, stored: str = "") -> QueryRun:
        """Bind, plan and run a query (or EXECUTE) for CREATE TABLE AS. It sees the transaction's uncommitted DDL.

        Args:
            stored: The stored definition, if the query is that of a view, run by the view's owner.
        """
