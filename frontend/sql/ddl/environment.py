"""What the DDL executor needs from the session that runs a statement.

    session ──execute_ddl(statement, environment)──▶ generator ──yields [] ──▶ a yield: let others run, look at cancel
                                                        └─ returns ──▶ the command tag ("CREATE TABLE")

A statement that touches no rows yields nothing. Everything it does goes to the transaction's write buffer, so an error in the
middle leaves nothing behind but what the session undoes anyway.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from functools import wraps
from typing import TYPE_CHECKING, Any, NamedTuple, ParamSpec, Protocol, TypeVar

from frontend.sql.executor.state import Sleep

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.ddl.draft import CatalogDraft
    from frontend.sql.parser import syntax
    from frontend.sql.plan import logical
    from frontend.transaction.transaction import Transaction
    from storage.catalog.databases import Catalogs
    from storage.mvcc.index_jobs import Job

Batch = list[tuple[Any, ...]]
Steps = Generator[Batch | Sleep, None, str]
"""A running statement: a yield is an empty batch, or a pause; the return value is the command tag."""

Work = Generator[Batch, None, None]
"""A part of a statement that may take long: it yields now and then."""

Parameters = ParamSpec("Parameters")
Result = TypeVar("Result")


def at_once(function: Callable[Parameters, Result]) -> Callable[Parameters, Generator[Batch, None, Result]]:
    """A statement, or a part of one, that touches no rows: written as a function, run like the others, without a yield."""

    @wraps(function)
    def steps(*arguments: Parameters.args, **keywords: Parameters.kwargs) -> Generator[Batch, None, Result]:
        yield from ()
        return function(*arguments, **keywords)

    return steps


class QueryRun(NamedTuple):
    """A query in progress: what it produces, and its rows in batches (an empty batch is a yield)."""

    columns: Sequence[logical.Column]
    batches: Iterator[Batch]


class DdlEnvironment(Protocol):
    """The session's side of a DDL statement."""

    @property
    def transaction(self) -> Transaction: ...

    @property
    def draft(self) -> CatalogDraft: ...

    @property
    def submitted(self) -> list[Job]:
        """What the statement leaves to be done when it has committed; it is put here."""

    @property
    def context(self) -> Context:
        """Its `catalog` is `draft.catalog`."""

    @property
    def catalogs(self) -> Catalogs:
        """Those of all databases, as the transaction's snapshot has them."""

    @property
    def has_several(self) -> bool:
        """Whether other statements may follow in this transaction."""

    def waits_for_commit(self, table: int) -> bool:
        """Whether the transaction has written rows of the table that deferred constraints have yet to look at."""

    def run_query(self, query: syntax.Statement, *, stored: bool = False) -> QueryRun:
        """Bind, plan and run a query (or EXECUTE) for CREATE TABLE AS; against `draft.catalog` of this moment. `stored`: as a view's, by its owner."""
