"""The statements and expressions of a compiled body, each of which is bound when it first runs.

A body may create the table that its next statement uses, and the fields of a record variable are known only from its
value. A *site* therefore keeps what it has compiled by the session's scope and the classes of its records. It is passed
the values of the variables that it names (`Site.variables`), which are its parameters.

    Query         a statement                        run(session, values) ──▶ Result
    Conversion    code that takes one more value     apply(session, values, value, type) ──▶ converted value
    Evaluation    an expression and its conversion   evaluate(session, values) ──▶ converted value

DDL changes the scope. A query then finds its plan in the node's plan cache, and other code is kept if its recorded
dependencies hold. Sites are shared by all sessions that share the body.

Hot path: `Query.run`, `Conversion.apply`, `Evaluation.evaluate`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol

from frontend.builtin.lookup import is_routine
from frontend.errors import SqlError, unsupported
from frontend.evaluation.safepoints import STATEMENT_METHODS
from frontend.sql.binder import statement as binder
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.recording import ScopedContext, is_reusable, recorded
from frontend.sql.binder.transaction_ids import check_versions
from frontend.sql.binder.variables import parameter_value
from frontend.sql.compiler.plan import can_run_inline
from frontend.sql.compiler.row_writer import expression_function
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse
from frontend.sql.plan import logical, walk
from frontend.sql.plan.required_privileges import check_functions
from frontend.sql.planner.rewrite import simplify_tree
from frontend.sql.routines.results import ALL, Nesting, Result, limited
from frontend.sql.system_catalog import registry
from frontend.types import oids
from frontend.types.records import field_types, field_typmods
from storage.catalog.dependencies import CatalogDependencies
from storage.encoding.records import Record

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.parser.ast.plpgsql import Sql, Variable
    from frontend.sql.parser.statements import Parsed

VARIANTS_MAX = 16
"""The number of scopes and record classes for which a site keeps code."""

PLANNED = (ast.Select, ast.Insert, ast.Update, ast.Delete, ast.Merge)

Values = Sequence[Any]
Finish = Callable[[binder.Query, logical.Expression], logical.Expression]
"""Binds the conversion of a value. It raises `UnknownFields` if that depends on the fields of a record."""


class UnknownFields(Exception):
    """The fields of a record are needed, and will be known only when it has been computed."""


class RowStore(Protocol):
    """A list of rows or values that spills to disk beyond work_mem."""

    rows: list[Any]

    def extend(self, rows: Iterable[Any]) -> None: ...


class Session(Protocol):
    """What a compiled body needs from the session (`frontend.session.commands.routines`)."""

    @property
    def context(self) -> ScopedContext: ...

    def scope(self) -> int:
        """Return a number that is equal exactly for sessions with the same name resolution and privileges."""

    def own_changes(self) -> object:
        """Return a value that changes when this session changes a setting or the schema."""

    def parse(self, text: str) -> list[Parsed]: ...

    def is_planned(self, key: str, nesting: Nesting) -> bool:
        """Check whether a text with this fingerprint has been planned, which shows that it is a query or DML."""

    def execute(self, query: Query | LiftedQuery, values: Values) -> Result:
        """Plan and run a query or DML statement."""

    def command(self, node: ast.Statement, text: str, variables: binder.Variables | None, values: Values) -> Result:
        """Run a utility statement."""

    def call_procedure(self, arguments: Record) -> Result:
        """Run a procedure, given the value of `ast.ProcedureArguments`. Its output parameters are the only row."""

    def atomically(self, query: Query, values: Values) -> Result:
        """Run a statement that may not end the transaction, even if it is a CALL or DO."""

    def end_transaction(self, commits: bool, chains: bool) -> None:
        """Run COMMIT or ROLLBACK, and begin a new transaction. Raise 2D000 where that is not allowed."""

    def begin_block(self) -> int:
        """Set the savepoint of a block with exception handlers, and return a number for `catch` and `end_block`."""

    def catch(self, error: BaseException, level: int, handlers: Sequence[frozenset[str]]) -> tuple[int, SqlError]:
        """Roll back to the block's savepoint and return (index of the handler, error), or raise the error again.

        Args:
            handlers: The SQLSTATEs of each handler, and perhaps "others".
        """

    def end_block(self, level: int) -> None:
        """Release the block's savepoint."""

    def unused_cursor_name(self) -> str: ...

    def new_rows(self) -> RowStore: ...

    def send(self, notice: SqlError) -> None:
        """Send a notice, waiting while the client is not reading."""

    def tick(self) -> None:
        """Let other sessions run if the time slice is over. Raise 57014 if the statement has been canceled."""


@dataclass(slots=True)
class Validity:
    """The scopes in which a compiled body is valid.

    Attributes:
        scope: The latest such scope that a session has had. The default is no session's.
        plan_scope, dependencies: What all of them have in common.
    """

    scope: int = -1
    plan_scope: int = -1
    dependencies: CatalogDependencies | None = None

    def holds(self, context: ScopedContext) -> bool:
        """Check whether the body would be compiled in the same way now."""
        scope = context.scope()
        if scope != self.scope:
            if context.plan_scope != self.plan_scope or not (
                self.dependencies and is_reusable(context, self.dependencies)
            ):
                return False
            self.scope = scope
        return True


class Layout(NamedTuple):
    """What the sites of one body share.

    Attributes:
        columns: The name and type of each variable, by number.
        versions: The result of `find_version_variables`.
    """

    columns: Sequence[logical.Column]
    validity: Validity
    conflict: str = "use_column"
    relation: int = 0
    transition_tables: tuple[str, ...] = ()
    stored: str = ""
    versions: frozenset[tuple[int, str]] = frozenset()


def record_fields(value: tuple[Any, ...]) -> tuple[logical.Column, ...]:
    """Return the names, types and collations of a record's fields."""
    types = field_types(value)
    names = getattr(value, "names", ()) or [f"f{place}" for place in range(1, len(types) + 1)]
    fields = zip(names, types, field_typmods(value), getattr(value, "collations", ()) or [0] * len(types), strict=True)
    return tuple(
        logical.Column(id=0, name=name, type=oid, typmod=typmod, collation=collation)
        for name, oid, typmod, collation in fields
    )


class Site:
    """A place in a body that uses variables.

    Args:
        sql: The text whose names are looked up, if there is any.
        given: Variables that are passed even if the text does not name them, and come first.
        more: Further syntax nodes whose names are looked up like those of `sql`.

    Attributes:
        variables: The variables whose values the site must be passed, in order.
    """

    def __init__(self, layout: Layout, sql: Sql | None, given: Iterable[Variable] = (), more: object = None) -> None:
        self.layout = layout
        self.sql = sql
        numbers = {variable: place for place, variable in enumerate(dict.fromkeys(given), 1)}
        self._references: dict[tuple[str, ...], tuple[int, tuple[str, ...]]] = {}
        for node in () if sql is None else ast.nodes([sql.statement, more]):
            names = [f"${node.number}"] if isinstance(node, ast.Parameter) else []
            names = node.names if isinstance(node, ast.ColumnReference) else names
            if sql is not None and names and (found := sql.namespace.find(names)) is not None:
                self._references[tuple(names)] = numbers.setdefault(found[0], len(numbers) + 1), tuple(found[1])
        self.variables = list(numbers)
        self._columns = [layout.columns[variable.number] for variable in numbers]
        self._records = [place for place, column in enumerate(self._columns) if column.type == oids.RECORD]
        self.compiled: dict[object, Any] = {}
        self._lasting: dict[object, tuple[CatalogDependencies, Any]] = {}

    def classes(self, values: Values) -> object:
        """Return the classes of the records among `values`, which determine their fields."""
        return tuple([type(values[place]) for place in self._records]) if self._records else ()

    def keep(self, key: object, compiled: Any) -> None:
        """Add an entry to `compiled`, which is emptied when it is full."""
        if len(self.compiled) >= VARIANTS_MAX:
            self.compiled.clear()
        self.compiled[key] = compiled

    def obtain(
        self, session: Session, variant: tuple[object, ...], build: Callable[[Context], tuple[Any, bool]]
    ) -> Any:
        """Return what `compiled` lacks for (scope, *variant): that of an earlier scope if it is valid, or a new one.

        Args:
            build: Returns (the result, whether it may be kept). It must use only the context that it is given.
        """
        context = session.context
        scope, key = context.scope(), (context.plan_scope, variant)
        dependencies, found = self._lasting.get(key, (None, None))
        if dependencies is None or not is_reusable(context, dependencies):
            (found, may_keep), dependencies = recorded(context, build)
            if not may_keep:
                return found
            if len(self._lasting) >= VARIANTS_MAX:
                self._lasting.clear()
            self._lasting[key] = dependencies, found
        self.keep((scope, *variant), found)
        return found

    def binder_variables(self, values: Values | None, last: logical.Column | None = None) -> binder.Variables:
        """Describe the variables to the binder. Without `values`, the fields of records are unknown.

        Args:
            last: Describes one more value, which follows those of the variables.
        """
        columns, layout = self._columns if last is None else [*self._columns, last], self.layout
        shapes = {
            place: record_fields(value)
            for place, (column, value) in enumerate(zip(columns, values or (), strict=False), 1)
            if column.type == oids.RECORD and value is not None
        }
        return binder.Variables(
            columns,
            self._references,
            shapes,
            layout.conflict,
            layout.relation,
            layout.transition_tables,
            layout.stored,
            tuple(self._versions(shapes)) if layout.versions else (),
        )

    def _versions(self, shapes: Mapping[int, Sequence[logical.Column]]) -> Iterator[tuple[int, int | None]]:
        """Yield the entries of `Variables.versions`, given the fields of the records."""
        for number, variable in enumerate(self.variables, 1):
            fields = [(index, field.name) for index, field in enumerate(shapes.get(number, ()))]
            for index, name in [(None, ""), *fields]:
                if (variable.number, name) in self.layout.versions:
                    yield number, index

    def new_query(self, context: Context, variables: binder.Variables) -> binder.Query:
        """Return a query level at which to bind expressions over the variables."""
        path = context.search_path
        binding = binder.StatementBinding(context.definitions, path, registry, context, variables=variables)
        binding.follows_path = True
        return binder.Query(binding)

    def locate(self, error: SqlError) -> None:
        """Make an error's position refer to the site's text, because it does not refer to the client's statement."""
        if error.position is not None and self.sql is not None:
            error.internal_query, error.internal_position = self.sql.text, max(error.position - self.sql.offset, 1)
        error.position = None


class Query(Site):
    """A statement.

    Args:
        rows_max: The number of rows to keep, or `ALL`.
        described: The statement's line of CONTEXT, if it is not the usual one.
        computed_max: The number of rows after which a query stops, or `ALL`. It limits side effects and ROW_COUNT.
    """

    is_lifted: Literal[False] = False

    def __init__(
        self,
        layout: Layout,
        sql: Sql,
        rows_max: int,
        given: Iterable[Variable] = (),
        described: str | None = None,
        *,
        computed_max: int = ALL,
    ) -> None:
        super().__init__(layout, sql, given)
        node = limited(sql.statement, computed_max)
        self._is_call = isinstance(node, ast.Call) and not ast.is_job_wait(node)
        self.node = ast.query_of_call(node) if isinstance(node, ast.Call) and self._is_call else node
        self.text = sql.text
        self.rows_max = rows_max
        self.is_planned = isinstance(node, PLANNED)
        self._described = described or f'SQL statement "{sql.text}"'

    def run(self, session: Session, values: Values) -> Result:
        """Run the statement."""
        try:
            if self.is_planned:
                return session.execute(self, values)
            if self._is_call:
                return session.call_procedure(session.execute(self, values).rows[0][0])
            return session.command(self.node, self.text, self.binder_variables(values), values)
        except SqlError as error:
            self.locate(error)
            raise

    def context_line(self, error: SqlError) -> str | None:
        """Return the statement's line of CONTEXT, or None if the error already quotes it."""
        return None if error.internal_query is self.text and self.text in self._described else self._described


@dataclass(slots=True)
class LiftedQuery:
    """One execution of a dynamic query or DML statement. Its values are its literals, and `key` is its fingerprint."""

    text: str
    key: str
    nesting: Nesting
    rows_max: int
    is_lifted: Literal[True] = True

    @property
    def node(self) -> ast.Statement:
        """Parse the statement with its literals in place."""
        return parse(self.text)[0].statement

    def binder_variables(self, values: Values) -> binder.Variables:
        """Describe the routine to the binder."""
        relation, transition_tables = self.nesting
        return binder.Variables((), {}, {}, relation=relation, transition_tables=transition_tables)

    def run(self, session: Session, literals: Values) -> Result:
        """Run the statement."""
        try:
            return session.execute(self, literals)
        except SqlError as error:
            if error.position is not None:
                error.internal_query, error.internal_position, error.position = self.text, error.position, None
            raise

    def context_line(self, error: SqlError) -> str | None:
        """Return the statement's line of CONTEXT, or None if the error already quotes it."""
        return None if error.internal_query is self.text else f'SQL statement "{self.text}"'


STATEMENT_METHODS.add(Query.run, LiftedQuery.run)


class Conversion(Site):
    """Code that converts a value, such as a row for INTO. It is compiled for each type of value that it is given."""

    def __init__(
        self,
        layout: Layout,
        finish: Finish,
        given: Iterable[Variable] = (),
        sql: Sql | None = None,
        more: object = None,
    ) -> None:
        super().__init__(layout, sql, given, more)
        self.finish = finish

    def apply(self, session: Session, values: Values, value: Any, type_oid: int) -> Any:
        """Convert `value`, which has the type `type_oid`."""
        context, kind = session.context, type(value) if type_oid == oids.RECORD else type_oid
        key = context.known_scope or session.scope(), kind, self.classes(values)
        function = self.compiled.get(key)
        if function is None:
            function = self.obtain(session, key[1:], partial(self._conversion, values, value, type_oid))
        return function(context, *values, value)

    def _conversion(self, values: Values, value: Any, type_oid: int, context: Context) -> tuple[Any, bool]:
        last = logical.Column(id=0, name="", type=type_oid)
        query = self.new_query(context, self.binder_variables((*values, value), last))
        given: logical.Expression = parameter_value(query.binding, len(values) + 1)
        if value is None and type_oid == oids.RECORD:
            given = logical.Constant(type=oids.UNKNOWN, value=None)
        try:
            return self._compile(query, self.finish(query, given))
        except UnknownFields:
            raise unsupported("conversion of a nested record to a composite type") from None
        except SqlError as error:
            self.locate(error)
            raise

    def _compile(self, query: binder.Query, expression: logical.Expression) -> tuple[Callable[..., Any], bool]:
        binding = query.binding
        if not is_simple(query, expression):
            raise unsupported("a subquery in the subscript of an assignment")
        check_functions(binding.context, binding.functions)
        binding.check_literals()
        columns = [logical.ColumnRef(type=oid, id=number) for number, oid in enumerate(binding.parameters, 1)]
        function = expression_function(as_columns(expression, range(1, len(columns) + 1)), *columns)
        return function, not binding.literal_context.is_time_dependent


class Evaluation(Conversion):
    """An expression. One without subqueries is compiled together with its conversion; any other runs as a query.

    Attributes:
        in_place: What the body has compiled into its own code, if anything, for the scope in which it began.
    """

    def __init__(
        self, layout: Layout, sql: Sql, finish: Finish, given: Iterable[Variable] = (), more: object = None
    ) -> None:
        super().__init__(layout, finish, given, sql, more)
        kind = "SQL expression" if more is None else "PL/pgSQL assignment"
        self._query = Query(layout, sql, 2, self.variables, f'{kind} "{sql.text}"', computed_max=2)
        self.in_place: logical.Expression | None = None

    def bind_in_place(self, context: Context) -> logical.Expression | None:
        """Bind the expression over the body's variables, or return None if the body cannot compute it by itself."""
        query = self.new_query(context, self.binder_variables(None))
        binding = query.binding
        try:
            expression = self.bind_simple(query)
            if expression is None or not is_simple(query, expression):
                return None
            if binding.literal_context.is_time_dependent or any(map(is_routine, binding.functions)):
                return None
            if binding.unchecked_literals:
                return None
            check_functions(context, binding.functions)
            return as_columns(expression, [variable.number for variable in self.variables])
        except SqlError:
            return None  # `evaluate` raises the error again, if it still applies when the expression runs.

    def holds(self, session: Session) -> bool:
        """Check whether the expression still means `in_place`. Otherwise the body must call `evaluate`."""
        scope = session.context.known_scope or session.scope()
        validity = self.layout.validity
        found: bool | None = scope == validity.scope or self.compiled.get((scope,))
        if found is None:
            return validity.holds(session.context) or bool(self.obtain(session, (), self._binds_in_place))
        return found

    def _binds_in_place(self, context: Context) -> tuple[bool, bool]:
        return self.bind_in_place(context) == self.in_place, True

    def bind_simple(self, query: binder.Query) -> logical.Expression | None:
        """Bind the expression and its conversion, or return None if it must run as a query."""
        assert self.sql is not None
        node = only_expression(self.sql.statement)
        if node is None:
            return None
        value = bind(query, node)
        if self.layout.versions:
            check_versions(value, query.binding.variables)
        try:
            return self.finish(query, value) if is_simple(query, value) else None
        except UnknownFields:
            return None

    def evaluate(self, session: Session, values: Values) -> Any:
        """Return the converted value. Raise 42601 or 21000 if the query has several columns or rows."""
        context = session.context
        key = context.known_scope or session.scope(), self.classes(values)
        function = self.compiled.get(key) or self.obtain(session, key[1:], partial(self._prepare, values))
        if function is not self._query:
            return function(context, *values)
        rows, _, record, _ = self._query.run(session, values)
        assert record is not None
        if len(record.types) != 1:
            raise SqlError("42601", f"query returned {len(record.types)} columns", context=f"query: {self._query.text}")
        if len(rows) > 1:
            raise SqlError("21000", "query returned more than one row", context=f"query: {self._query.text}")
        return self.apply(session, values, rows[0][0] if rows else None, record.types[0])

    def _prepare(self, values: Values, context: Context) -> tuple[Any, bool]:
        query = self.new_query(context, self.binder_variables(values))
        try:
            expression = self.bind_simple(query)
        except SqlError as error:
            error.context = self._query.context_line(error) if error.position is None else None
            self.locate(error)
            raise
        return (self._query, True) if expression is None else self._compile(query, expression)


def only_expression(node: ast.Statement) -> ast.Expression | None:
    """Return the expression of a query that is nothing but `SELECT expression`, or else None."""
    if not isinstance(node, ast.Select) or len(node.targets) != 1:
        return None
    found = node.targets[0].expression
    if ast.is_star(found) or node != ast.Select(targets=node.targets, position=node.position):
        return None
    return None if any(isinstance(item, ast.Select) for item in ast.nodes(found)) else found


def is_simple(query: binder.Query, expression: logical.Expression) -> bool:
    """Check whether an expression can be computed by a plain function: no subqueries, sets, aggregates or waits."""
    if query.aggregates or query.windows or query.set_returning or query.groupings:
        return False
    return can_run_inline(expression) and not walk.contains(expression, logical.Plan)


def as_columns(expression: logical.Expression, ids: Sequence[int]) -> logical.Expression:
    """Fold constants, and replace each parameter by a reference to the column with the corresponding id."""

    def column(item: logical.Expression) -> logical.Expression | None:
        if not isinstance(item, logical.ParameterRef):
            return None
        return logical.ColumnRef(type=item.type, typmod=item.typmod, collation=item.collation, id=ids[item.number - 1])

    simplified = simplify_tree(walk.rewrite(expression, column))
    assert isinstance(simplified, logical.Expression)
    return simplified
