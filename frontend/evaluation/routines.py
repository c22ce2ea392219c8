"""The interface through which compiled plans call user-defined routines (`Context.routines`)."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Literal, Protocol

from msgspec import Struct

if TYPE_CHECKING:
    from frontend.builtin.registry import Accumulator
    from frontend.evaluation.ddl_report import DdlEvent
    from frontend.evaluation.trigger_data import Row, TriggerData
    from storage.catalog.catalog import Catalog
    from storage.catalog.objects import Table, View

ResultColumn = tuple[str, int, int]
"""(name, type OID, typmod)."""

CallUse = Literal["plain", "window", "moving window", "select list"]


class CallSite(Struct, eq=False):
    """A call of a routine, with all that its compiled body depends on besides the session's scope.

    Attributes:
        argument_types, result_type: Type OIDs, with polymorphic types resolved. A composite value that is passed as
            `record` has its own type.
        columns: The fields that the caller expects in a result of type record; empty if it takes any.
        relation: For a trigger function, the OID of the table or view.
        transition_tables: For a trigger function, the names of its transition tables.
        collation: The OID of the collation that parameters and variables inherit from the arguments, or 0.
        use: Where an aggregate or a set-returning function is called, if that affects how it runs.
        latest: The scope of the latest call and the body compiled for it, which saves a lookup in the node's cache.
    """

    oid: int
    argument_types: tuple[int, ...]
    result_type: int
    columns: tuple[ResultColumn, ...] = ()
    relation: int = 0
    transition_tables: tuple[str, ...] = ()
    collation: int = 0
    use: CallUse = "plain"
    latest: tuple[int, Any] = 0, None

    @property
    def key(self) -> Hashable:
        """Return a value that is equal for the calls that can share a compiled body."""
        types = self.argument_types, self.result_type, self.columns, self.collation
        return self.oid, types, self.relation, self.transition_tables, self.use


class Routines(Protocol):
    """Runs routines in a session. Each method raises the errors of the routine, with PostgreSQL's CONTEXT."""

    depth: int
    is_compiling: bool
    ddl_event: DdlEvent | None

    def call(self, site: CallSite, arguments: Sequence[Any]) -> Any:
        """Run a function and return its value. The caller has handled NULL arguments of a strict function."""

    def rows(self, site: CallSite, arguments: Sequence[Any]) -> Iterable[Any]:
        """Run a function to completion and return its rows. One that does not return a set has one row."""

    def rows_on_demand(self, site: CallSite, arguments: Sequence[Any]) -> Iterator[Any]:
        """Yield the rows of a function in a select list, where one in SQL computes each only when it is needed."""

    def query(self, text: str, types: Sequence[int]) -> Iterable[Sequence[Any]]:
        """Run a read-only query for a built-in function. Raises 42804 unless its columns have these types.

        If `types` is empty, any columns are accepted, and each row is a `Record` that carries their types.
        """

    def use_session(self, function: Callable[..., Any], arguments: Sequence[Any]) -> Any:
        """Return `function(session, *arguments)`, for the built-in functions that write rows of their own."""

    def run_script(self, text: str, extension: int, role: int | None) -> None:
        """Run a script of the extension with this OID inside the current statement, as `role` if that is given."""

    def mark_configuration(self, table: int, condition: str) -> None:
        """Execute pg_extension_config_dump() for the running script."""

    def accumulator(self, site: CallSite) -> Accumulator:
        """Return the initial state of a user-defined aggregate."""

    def trigger_function(
        self, oid: int, relation: Table | View
    ) -> Callable[[Any, TriggerData, Row | None, Row | None], Row | None]:
        """Return a function from (execution state, data, OLD, NEW) to the row that the trigger function returns."""

    def run_inline(self, run: Callable[[Any], Any], skips: list[int], state: Any) -> Any:
        """Return `run(state)`, an inline plan that calls routines. Outside a task, this is only an attempt.

        Args:
            skips: Has one element, which belongs to the plan: how many more executions make no such attempt.

        Raises:
            MustRetry: A routine has run for too long, or has to wait or to send a notice.
        """

    def abandon_attempt(self) -> None:
        """Raise `MustRetry` during an attempt of `run_inline`."""

    def steps(self, run: Callable[[Any], Iterator[Any]], state: Any) -> Iterator[Any]:
        """Yield the batches of `run(state)`, a plan that calls routines, while they run nested in it."""

    def open_cursor(self, run: Callable[[Any], Iterator[Any]], state: Any, tables: frozenset[int]) -> Iterator[Any]:
        """Return the batches of a cursor's plan, which makes each call of a routine a `cursor_step`.

        Until the iterator ends or is closed, this session cannot alter the tables with the OIDs `tables`.
        """

    def cursor_catalog(self, state: Any) -> Catalog:
        """Return the catalog with which `open_cursor` has started this execution."""

    def may_have_moved(self, key: bytes, snapshot: int) -> bool:
        """Check whether a cursor could miss a row that has left `key` since its snapshot, because it has a new key."""

    def cursor_step(self, attempt: Callable[[], Any]) -> Any:
        """Return `attempt()`, which waits for locks and is retried by itself, unless a function is fetching the row."""
