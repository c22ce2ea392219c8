"""Routines in the language SQL: a list of statements, of which the last gives the result."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from frontend.builtin.lookup import is_routine
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.evaluation.routines import CallUse
from frontend.evaluation.safepoints import STATEMENT_METHODS
from frontend.sql import binder
from frontend.sql.binder.coercion import can_coerce, coerce_to, unknown_to_text
from frontend.sql.binder.definitions import stored_tree
from frontend.sql.binder.statement import Query, StatementBinding, reference
from frontend.sql.binder.types import Types
from frontend.sql.parser import ast
from frontend.sql.parser.ast.plpgsql import Namespace, Sql, Variable
from frontend.sql.parser.statements import parse, parse_standard_body
from frontend.sql.plan import logical
from frontend.sql.plan.walk import walk
from frontend.sql.routines import conversions, sites
from frontend.sql.routines.results import ALL, ONE_BY_ONE, WITHOUT_QUERIES, Result
from frontend.sql.routines.signatures import Body, CallTypes
from frontend.sql.system_catalog import registry
from frontend.types import oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Routine
from storage.catalog.references import written_text

_NO_RESULT = "Function's final statement must be SELECT or INSERT/UPDATE/DELETE RETURNING."


def parsed_body(catalog: Catalog, routine: Routine, *, is_stored: bool = False) -> list[ast.Statement]:
    """Parse the body of a routine. The positions refer to the whole body."""
    if routine.is_standard_body:
        return (
            stored_tree(catalog, routine.body, parse_standard_body) if is_stored else parse_standard_body(routine.body)
        )
    return [parsed.statement for parsed in parse(routine.body)]


def _namespace(label: str, inputs: Sequence[logical.Column]) -> tuple[list[Variable], Namespace]:
    variables = [Variable(number, column.name) for number, column in enumerate(inputs)]
    namespace = Namespace(None, label)
    for variable in variables:
        namespace = Namespace(Namespace(namespace, f"${variable.number + 1}", variable), variable.name, variable)
    return variables, namespace


def queries_of(routine: Routine, types: CallTypes, *, is_stored: bool = False) -> list[sites.Query]:
    """Return the statements of a body. Each is passed the values of all input parameters."""
    inputs = [column for column, each in zip(types.parameters, routine.parameters, strict=True) if each.mode in "ibv"]
    variables, namespace = _namespace(routine.name, inputs)
    statements = parsed_body(types.binding.catalog, routine, is_stored=is_stored)
    queries = []
    for place, statement in enumerate(statements, 1):
        if place < len(statements) or types.result == oids.VOID:
            rows_max, computed_max = 0, ALL
        elif routine.returns_set:
            rows_max, computed_max = ALL, ALL
        else:
            rows_max, computed_max = 1, 1 if _may_stop_early(statement) else ALL
        layout = sites.Layout(inputs, sites.Validity(), stored=routine.body if is_stored else "")
        sql = Sql(statement, written_text(routine.body), namespace)
        described = f'SQL function "{routine.name}" statement {place}'
        queries.append(sites.Query(layout, sql, rows_max, variables, described, computed_max=computed_max))
    return queries


def _may_stop_early(node: ast.Statement) -> bool:
    """Check whether a last statement computes only the rows that the caller reads: it is a query without DML."""
    if not isinstance(node, ast.Select):
        return False
    return node.with_ is None or all(isinstance(table.query, ast.Select) for table in node.with_.tables)


def validate(context: Context, routine: Routine, types: CallTypes) -> None:
    """Bind the statements of a new routine, and raise 42P13 if the last one does not return its result type."""
    queries = queries_of(routine, types)
    bound = None
    for query in queries:
        bound = None
        if query.is_planned:
            variables = query.binder_variables(None)
            binding = StatementBinding(context.definitions, context.search_path, registry, context, variables=variables)
            binding.row_security = False
            bound = binder.bind_statement(binding, query.node)
    if types.result == oids.VOID:
        return
    level = Query(types.binding)
    if bound is None or not (bound.columns or bound.command == "SELECT"):
        raise _mismatch(level, types.result, _NO_RESULT)
    values = bound.plan.expressions if isinstance(bound.plan, logical.Project) else ()
    is_record = [each.type for each in values] == [oids.RECORD] and types.binding.types.fields(types.result)
    if is_record and isinstance(values[0], logical.RowConstructor | logical.Call):
        try:
            coerce_to(binding, values[0], types.result, -1, "a")
        except SqlError as error:  # Only ROW(…) with the right fields can be cast.
            error.position = None
            raise
    try:
        result_of(routine.kind, types.result, types.fields, level, [reference(each) for each in bound.plan.columns])
    except sites.UnknownFields:
        return


def result_of(
    kind: str, result: int, fields: conversions.Fields | None, query: Query, values: list[logical.Expression]
) -> logical.Expression:
    """Convert the columns of the last statement to the result, by assignment casts. Raise 42P13 if they do not fit."""
    binding, types = query.binding, query.binding.types
    if not types.is_row(result):
        if len(values) != 1:
            raise _mismatch(query, result, "Final statement must return exactly one column.")
        converted = coerce_to(binding, values[0], result, -1, "a")
        if converted is None:
            raise _mismatch(query, result, f"Actual return type is {types.name(values[0].type)}.")
        return converted
    if len(values) == 1 and kind != "p" and values[0].type != oids.UNKNOWN and types.is_row(values[0].type):
        if fields is None:
            return conversions.self_describing(query, values[0])
        if oids.RECORD in (values[0].type, result):
            return conversions.by_fields(query, values[0], partial(_row, query, result, fields))
        if can_coerce(binding, values[0].type, result, "a"):
            return conversions.assigned(query, values[0], result)
    return _row(query, result, fields, values)


def _row(
    query: Query, result: int, fields: conversions.Fields | None, values: list[logical.Expression]
) -> logical.Expression:
    types = query.binding.types
    if fields is None:
        values = [unknown_to_text(query.binding, value) for value in values]
        fields = [
            logical.Column(id=0, name=f"f{place}", type=value.type, typmod=value.typmod)
            for place, value in enumerate(values, 1)
        ]
    converted = []
    for place, (value, field) in enumerate(zip(values, fields, strict=False), 1):
        if value.type == oids.RECORD and types.is_row(field.type):
            cast: logical.Expression | None = conversions.assigned(query, value, field.type)
        else:
            cast = coerce_to(query.binding, value, field.type, field.typmod, "a")
        if cast is None:
            returns = f"{types.name(value.type)} instead of {types.name(field.type)}"
            raise _mismatch(query, result, f"Final statement returns {returns} at column {place}.")
        converted.append(cast)
    if len(values) != len(fields):
        amount = "many" if len(values) > len(fields) else "few"
        raise _mismatch(query, result, f"Final statement returns too {amount} columns.")
    return conversions.new_row(query, converted, fields, result)


def _mismatch(query: Query, result: int, detail: str) -> SqlError:
    message = f"return type mismatch in function declared to return {query.binding.types.name(result)}"
    return SqlError("42P13", message, detail=detail)


def _meaning(context: Context, query: sites.Query, arguments: Sequence[Any]) -> set[object]:
    """Bind a statement, and return the tables, functions, constants and result types that it has now."""
    has_query = ast.CreateTable, ast.CreateMaterializedView, ast.DeclareCursor
    node = query.node.query if isinstance(query.node, has_query) else query.node
    if not isinstance(node, sites.PLANNED):
        return set()
    variables = query.binder_variables(arguments)
    binding = StatementBinding(context.definitions, context.search_path, registry, context, variables=variables)
    try:
        plan = binder.bind_statement(binding, node).plan
    except SqlError as error:
        query.locate(error)
        raise
    found: set[object] = {tuple([column.type for column in plan.columns])}
    for item in walk(plan, logical.WriteTarget):
        match item:
            case logical.Scan() | logical.PartitionedScan():
                found.add(item.table.oid)
            case logical.Insert() | logical.Update() | logical.Delete() | logical.Merge():
                found.add(item.target.table.oid)
            case logical.Call() | logical.SetReturningCall() | logical.AggregateCall() | logical.WindowCall():
                found.add(item.proc_oid)
            case logical.Constant() if item.value is not None and not binding.literal_context.is_time_dependent:
                found.add(repr(item.value))
    return found


def _current_meaning(session: sites.Session, query: sites.Query, arguments: Sequence[Any]) -> object:
    found = query.compiled.get((session.scope(), "meaning"))
    if found is None:
        return query.obtain(session, ("meaning",), lambda context: (_meaning(context, query, arguments), True))
    return found


class _SqlFunction:
    """The compiled body of an SQL function or procedure."""

    def __init__(self, routine: Routine, types: CallTypes, use: CallUse) -> None:
        self._queries = queries_of(routine, types, is_stored=routine.is_standard_body)
        has_rows = types.result != oids.VOID and self._queries
        if use == "select list" and has_rows and _may_stop_early(self._queries[-1].node):
            self._queries[-1].rows_max = ONE_BY_ONE
        self._later = self._queries[1:]
        self._name, self._returns_set, self._result = routine.name, routine.returns_set, types.result
        self._takes_any = types.result == oids.RECORD and types.fields is None
        is_record = types.result == oids.RECORD and routine.kind != "p"
        self._row_type = conversions.RowType(types.fields) if is_record and types.fields else None
        has_callers_types = routine.is_security_definer and is_record and len(routine.outputs) < 2

        def finish(query: Query, values: list[logical.Expression]) -> logical.Expression:
            query.binding.casts = query.binding.catalog.casts  # The conversion is not part of a stored body.
            value = result_of(routine.kind, types.result, types.fields, query, values)
            for each in walk(value) if has_callers_types else ():  # The caller's domains would run as the owner.
                if isinstance(each, logical.Cast) and each.type >= oids.FIRST_USER_OID:
                    raise SqlError("42804", "function return row and query-specified return row do not match")
            return value

        layout = sites.Layout((), sites.Validity())
        self._value = sites.Conversion(layout, lambda query, value: finish(query, [value]))
        self._row = sites.Conversion(layout, lambda query, row: finish(query, conversions.field_values(query, row)))
        self.expression: sites.Evaluation | None = None
        if len(self._queries) == 1 and not routine.returns_set and types.result != oids.VOID:
            (only,) = self._queries
            assert only.sql is not None
            if not types.binding.types.is_row(types.result) and sites.only_expression(only.sql.statement) is not None:
                self.expression = sites.Evaluation(only.layout, only.sql, self._value.finish, only.variables)

    def run(self, session: sites.Session, context: Context, arguments: Sequence[Any]) -> Any:
        """Run the statements in order, and return the last one's result: a value, or the values of a set."""
        # PostgreSQL binds all statements before it runs the first, whereas here each is bound when it runs. If an
        # earlier statement changes what a later one means, the results would differ, so the call is refused.
        result = Result([], 0, None)
        meanings = self._start(session, arguments) if self._later else {}
        before = meanings and session.own_changes()
        for query in self._queries:
            if (
                query in meanings
                and session.own_changes() != before
                and _current_meaning(session, query, arguments) != meanings[query]
            ):
                what = "DDL or a setting such as search_path that affects a later statement of an SQL function"
                raise unsupported(what, hint="Write the function in PL/pgSQL, or give it a SET clause.")
            result = query.run(session, arguments)

        if self._result == oids.VOID:
            return [] if self._returns_set else None
        record, fetch = result.record, result.fetch
        rows = result.rows if fetch is None else self._fetched(fetch(False))
        if record is None:
            raise _mismatch(
                self._value.new_query(context, self._value.binder_variables(None)), self._result, _NO_RESULT
            )

        # A single column is the result itself. Several columns are the fields of a row, which is converted to the
        # declared type unless the function may return any record.
        if len(record.types) == 1 and not (self._takes_any and not Types(context.catalog).is_row(record.types[0])):
            if (row_type := self._row_type) and Types(context.catalog).is_row(record.types[0]):
                rows = ((row_type.unrounded(context, row[0]),) for row in rows)
            values = (self._value.apply(session, (), row[0], record.types[0]) for row in rows)
        elif self._takes_any:
            values = (record(row) for row in rows)
        else:
            values = (self._row.apply(session, (), record(row), oids.RECORD) for row in rows)

        # The conversions are lazy. A set that is fetched on demand stays so, and any other is stored, where it can
        # spill.
        if not self._returns_set:
            return next(values, None)
        if fetch is not None:
            return values
        store = session.new_rows()
        store.extend(values)
        return store.rows

    def _fetched(self, rows: Iterator[Any]) -> Iterator[Any]:
        yield from rows  # This frame gives errors and notices their CONTEXT.

    def _start(self, session: sites.Session, arguments: Sequence[Any]) -> dict[sites.Query, object]:
        """Bind the later statements before the first one runs, as PostgreSQL does, and return their meanings."""
        try:
            return {query: _current_meaning(session, query, arguments) for query in self._later}
        except SqlError as error:
            error.context = f'SQL function "{self._name}" during startup'
            raise

    def evaluate(self, session: sites.Session, context: Context, arguments: Sequence[Any]) -> Any:
        assert self.expression is not None
        return self.expression.evaluate(session, arguments)

    def context_line(self, error: SqlError) -> str:
        return f'SQL function "{self._name}" statement {len(self._queries)}'


STATEMENT_METHODS.add(_SqlFunction.evaluate, _SqlFunction._fetched)


def compile_body(context: Context, routine: Routine, types: CallTypes, use: CallUse) -> Body:
    """Compile an SQL function or procedure. Its statements are bound when they first run."""
    function = _SqlFunction(routine, types, use)
    if (expression := function.expression) is not None:
        try:
            query = expression.new_query(context, expression.binder_variables(None))
            if expression.bind_simple(query) is not None:
                body = function.evaluate
                if not any(map(is_routine, query.binding.functions)):
                    WITHOUT_QUERIES.add(body)
                return body
        except SqlError:
            return function.run  # It raises the error again, with its position.
    return function.run
