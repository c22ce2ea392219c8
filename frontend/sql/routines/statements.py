"""The parts of PL/pgSQL statements that compiled bodies call: RAISE, EXECUTE, cursors and loops."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from itertools import chain, repeat
from typing import Any

from frontend.builtin.keywords import quote_string
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import check_element_count
from frontend.settings.settings import parse_boolean
from frontend.sql.binder.types import Types
from frontend.sql.executor.array_assignment import assign_element
from frontend.sql.functions.other_types.arrays import array_append, array_cat
from frontend.sql.functions.text_output import output_text
from frontend.sql.parser import ast
from frontend.sql.parser.ast import plpgsql as tree
from frontend.sql.parser.fingerprint import fingerprint
from frontend.sql.parser.nonstandard_strings import require_standard
from frontend.sql.parser.plpgsql import SQLSTATE, sqlstates_of
from frontend.sql.plan import logical
from frontend.sql.routines import conversions, sites
from frontend.sql.routines.results import ALL, ON_DEMAND, Nesting, Result
from frontend.sql.routines.sites import Session, Values
from frontend.sql.routines.stack import add_stack
from frontend.types import oids
from frontend.types.arrays import SUBSCRIPTS_END, flatten, lower_bounds, with_bounds
from storage.catalog.objects import Routine
from storage.encoding.records import Record
from storage.optimizations import ENABLED

ROUNDS_PER_TICK = 256
"""The number of rounds of a loop after which it checks for cancellation and the end of its time slice."""

DYNAMIC_TEXTS_MAX = 16
DYNAMIC_TEXT_KEPT_MAX = 2000
"""The number and the length, in characters, of the texts whose sites one EXECUTE keeps."""


# ── loops ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def forever(session: Session) -> Iterator[None]:
    """Return an endless iterator that ticks regularly. Between ticks, a round runs no Python code of its own."""

    def chunks() -> Iterator[Iterator[None]]:
        while True:
            session.tick()
            yield repeat(None, ROUNDS_PER_TICK)

    return chain.from_iterable(chunks())


def counted(session: Session, numbers: range) -> Iterator[int]:
    """Return an iterator over `numbers` that ticks regularly."""

    def chunks() -> Iterator[range]:
        for start in range(0, len(numbers), ROUNDS_PER_TICK):
            session.tick()
            yield numbers[start : start + ROUNDS_PER_TICK]

    return chain.from_iterable(chunks())


def numbers_of(first: int | None, last: int | None, step: int | None, reverse: bool) -> range:
    """Return the values of an integer FOR loop. Raise 22004 for NULL, and 22023 for a step that is not positive."""
    if first is None or last is None or step is None:
        what = ("lower bound", "upper bound", "BY value")[(first, last, step).index(None)]
        raise SqlError("22004", f"{what} of FOR loop cannot be null")
    if step <= 0:
        raise SqlError("22023", "BY value of FOR loop must be greater than zero")
    return range(first, last - 1, -step) if reverse else range(first, last + 1, step)


def slices_of(context: Context, array: Record, dimensions: int, target: int) -> tuple[list[Any], int]:
    """Return the elements or slices that FOREACH visits, and their type.

    Args:
        array: A record whose only field is the array.
        dimensions: The number after SLICE.
        target: The type OID of the loop variable.
    """
    types, (value,), (type_oid,) = Types(context.catalog), array, array.types
    if value is None:
        raise SqlError("22004", "FOREACH expression must not be null")
    element = types.element(type_oid)
    if not element:
        raise SqlError("42804", f"FOREACH expression must yield an array, not type {types.name(type_oid)}")
    bounds = lower_bounds(value)
    depth = len(bounds)
    if dimensions > depth:
        raise SqlError("2202E", f"slice dimension ({dimensions}) is out of the valid range 0..{depth}")
    if bool(dimensions) != bool(types.element(target)):
        what = "FOREACH ... SLICE loop variable must" if dimensions else "FOREACH loop variable must not"
        raise SqlError("42804", f"{what} be of an array type")

    # Without SLICE, the loop visits the elements in storage order, whatever the number of dimensions.
    if not dimensions:
        return list(flatten(value)), element

    # Each pass removes one outer dimension. The slices keep the lower bounds of the dimensions that remain.
    parts = [list(value)]
    for _ in range(depth - dimensions):
        parts = [part for each in parts for part in each]
    return [with_bounds(part, bounds[-dimensions:]) for part in parts], types.base(type_oid)[0]


def _references_of_a_local() -> int:
    array: list[Any] = []
    return sys.getrefcount(array)


_UNSHARED = _references_of_a_local()


def with_element(references: int, array: Any, number: int | None, value: Any) -> Any:
    """Return the array with one element replaced or added. It is copied unless nothing else refers to it.

    Args:
        references: `sys.getrefcount` of the variable that holds the array.
    """
    if references == _UNSHARED and array and type(array[0]) is not list and number is not None:
        place = number - (1 if type(array) is list else array.lower_bounds[0])
        if 0 <= place <= len(array) and number < SUBSCRIPTS_END:
            array[place : place + 1] = (value,)
            return array
    return assign_element(array, (number,), value)


def with_addition(references: int, array: Any, new: Any) -> Any:
    """Return the result of an assignment that may append to `array`, which is copied as in `with_element`.

    Args:
        new: (True, an element to append), (False, an array to append), or else the result itself.
    """
    if not isinstance(new, tuple):
        return new
    is_element, value = new
    added = [value] if is_element else value
    if (
        references != _UNSHARED
        or not array
        or not added
        or list in (type(array[0]), type(added[0]))
        or (type(array) is not list and array.lower_bounds[0] + len(array) + len(added) > SUBSCRIPTS_END)
    ):
        return array_append(array, value) if is_element else array_cat(array, value)
    check_element_count(len(array) + len(added))
    array += added
    return array


# ── errors and notices ──────────────────────────────────────────────────────────────────────────────────────────────


def failure(sqlstate: str, message: str, hint: str | None = None) -> SqlError:
    """Return a new error, for generated code to raise."""
    return SqlError(sqlstate, message, hint=hint)


def not_null(value: Any, name: str) -> Any:
    """Return the value for a variable that is declared NOT NULL. Raise 22004 if it is NULL."""
    if value is None:
        raise SqlError("22004", f'null value cannot be assigned to variable "{name}" declared NOT NULL')
    return value


def raise_or_send(session: Session, node: tree.Raise, arguments: Sequence[str | None], values: Values) -> None:
    """Run RAISE, given the texts of its arguments and of its options."""
    # The format and the condition name count as the options MESSAGE and ERRCODE, so USING may not repeat those.
    options: dict[str, str] = {}
    if node.format is not None:
        texts = iter(["<NULL>" if text is None else text for text in arguments])
        # `%%` is a percent sign, and `%` takes the next argument.
        pieces = [piece.split("%") for piece in node.format.split("%%")]
        options["message"] = "%".join(first + "".join(next(texts) + each for each in rest) for first, *rest in pieces)
    if node.condition is not None:
        options["errcode"] = node.condition[0]
    for (name, _), value in zip(node.options, values, strict=True):
        if value is None:
            raise SqlError("22004", "RAISE statement option cannot be null")
        if name in options:
            raise SqlError("42601", f"RAISE option already specified: {name.upper()}")
        options[name] = value

    # The condition is an SQLSTATE or a name, and also the default message. An error cannot have the code of success.
    condition = options.pop("errcode", None) or {"ERROR": "P0001", "WARNING": "01000"}.get(node.severity, "00000")
    sqlstate = condition if SQLSTATE.fullmatch(condition) else sqlstates_of(condition)[0]
    if sqlstate == "00000" and node.severity == "ERROR":
        sqlstate = "P0001"
    error = SqlError(sqlstate, options.pop("message", condition), severity=node.severity, routine="exec_stmt_raise")
    for name, value in options.items():  # DETAIL, HINT, COLUMN and the others are fields of the error.
        setattr(error, name, value)
    error.is_from_raise = True
    if node.severity == "ERROR":
        raise error
    session.send(error)


def is_on(context: Context, setting: str, default: bool) -> bool:
    """Return the value of one of PL/pgSQL's Boolean settings."""
    value = parse_boolean(context.get_setting(setting) or "")
    return default if value is None else value


def current_context() -> str:
    """Return the call stack, for PG_CONTEXT."""
    holder = SqlError("00000", "")
    add_stack(holder, sys._getframe())
    return holder.context or ""


# ── statements with results ─────────────────────────────────────────────────────────────────────────────────────────


def require_no_rows(result: Result, is_query: bool) -> int:
    """Return the row count of a statement without INTO. Raise 42601 if it has a result."""
    if result.record is not None:
        hint = "If you want to discard the results of a SELECT, use PERFORM instead." if is_query else None
        raise SqlError("42601", "query has no destination for result data", hint=hint)
    return result.processed


def first_row(result: Result) -> Record:
    """Return the row for INTO, whose fields are NULL if there is none. Raise 42601 if the statement has no result."""
    if result.record is None:
        raise SqlError("42601", "INTO used with a command that cannot return data")
    for row in result.rows:
        return result.record(row)
    return result.record((None,) * len(result.record.types))


def require_one_row(result: Result, is_strict: bool, is_dynamic: bool, detail: str | None) -> None:
    """Raise P0003 if a statement has returned several rows, and with `is_strict` P0002 if it has returned none."""
    if result.record is None:
        return  # `first_row` reports that.
    if result.processed > 1:
        hint = None if is_dynamic else "Make sure the query returns a single row, or use LIMIT 1."
        raise SqlError("P0003", "query returned more than one row", detail=detail, hint=hint)
    if is_strict and not result.processed:
        raise SqlError("P0002", "query returned no rows", detail=detail)


def shown_parameters(context: Context, columns: Sequence[logical.Column], values: Values) -> str | None:
    """Return the detail that #print_strict_params adds to an error."""
    shown = [
        f"{column.name} = {'NULL' if value is None else quote_string(output_text(value, column.type, context))}"
        for column, value in zip(columns, values, strict=True)
    ]
    return f"parameters: {', '.join(shown)}" if shown else None


def record_class_of(result: Result, is_returned: bool = False) -> type[Record]:
    """Return the class of the rows that a loop or RETURN QUERY reads. Raise 42P11 or 42601 if there is no result."""
    if result.record is None and is_returned:
        raise SqlError("42601", "query does not return tuples")
    if result.record is None:
        raise SqlError("42P11", "cannot open a statement that returns no rows as cursor")
    return result.record


class Dynamic:
    """An EXECUTE. Without USING, texts that differ only in their literals share a plan, as those of clients do."""

    def __init__(self, layout: sites.Layout, rows_max: int) -> None:
        self._layout = layout
        self._rows_max = rows_max
        self._nesting = Nesting(layout.relation, layout.transition_tables)
        self._queries: dict[tuple[str, tuple[int, ...]], list[sites.Query]] = {}

    def queries(self, session: Session, text: str | None, arguments: Sequence[Record]) -> list[sites.Query]:
        """Return the statements of a text. Each of `arguments` is a record whose only field is a value of USING."""
        if text is None:
            raise SqlError("22004", "query string argument of EXECUTE is null")
        require_standard(session.context, text)

        # The plans depend on the types of the parameters, so those are part of the cache key.
        key = text, tuple([argument.types[0] for argument in arguments])
        found = self._queries.get(key)
        if found is not None:
            return found

        # The statement sees the values of USING as $1, $2 and so on, and none of the routine's variables.
        variables = [tree.Variable(number, f"${number + 1}") for number in range(len(arguments))]
        namespace = tree.Namespace(None, "")
        for variable in variables:
            namespace = tree.Namespace(namespace, variable.name, variable)
        layout = self._layout._replace(columns=using_columns(arguments), versions=frozenset())
        try:
            statements = session.parse(text)
        except SqlError as error:  # The position refers to the dynamic text, not to the client's query.
            error.internal_query, error.internal_position, error.position = text, error.position, None
            raise
        if self._rows_max == ON_DEMAND and len(statements) > 1:
            raise SqlError("42P11", "cannot open multi-query plan as cursor")
        found = [
            sites.Query(layout, tree.Sql(parsed.statement, text, namespace), self._rows_max, variables)
            for parsed in statements
        ]

        # A loop can generate any number of texts, so the cache is bounded in both their number and their length.
        if len(self._queries) >= DYNAMIC_TEXTS_MAX:
            self._queries.clear()
        if len(text) <= DYNAMIC_TEXT_KEPT_MAX:
            self._queries[key] = found
        return found

    def run(self, session: Session, text: str | None, arguments: Sequence[Record]) -> Result:
        """Run the statements of a text, and return the result of the last."""
        if text and not arguments and ENABLED.literal_lifting:
            key, literals = fingerprint(text)
            if literals:
                require_standard(session.context, text)
                if session.is_planned(key, self._nesting) or [
                    each.is_planned for each in self.queries(session, text, ())
                ] == [True]:
                    return sites.LiftedQuery(text, key, self._nesting, self._rows_max).run(session, literals)
        result, values = Result([], 0, None), [argument[0] for argument in arguments]
        for query in self.queries(session, text, arguments):
            if isinstance(query.node, ast.Transaction):
                raise SqlError("0A000", "EXECUTE of transaction commands is not implemented")
            # A loop reports instead that the statement returns no rows.
            if isinstance(query.node, ast.CreateTable) and query.node.is_select_into and self._rows_max != ON_DEMAND:
                hint = "You might want to use EXECUTE ... INTO or EXECUTE CREATE TABLE ... AS instead."
                raise SqlError("0A000", "EXECUTE of SELECT ... INTO is not implemented", hint=hint)
            result = query.run(session, values) if query.is_planned else session.atomically(query, values)
        return result

    def open(
        self, session: Session, name: str | None, scroll: bool | None, text: str | None, arguments: Sequence[Record]
    ) -> str:
        """Run OPEN … FOR EXECUTE, and return the cursor's name."""
        queries = self.queries(session, text, arguments)
        if len(queries) != 1:
            raise SqlError("42P11", "cannot open multi-query plan as cursor")
        return open_cursor(session, name, scroll, queries[0], [argument[0] for argument in arguments])


def run_script(session: Session, context: Context, arguments: Sequence[Any]) -> None:
    """Run an extension's script as the body of a routine, whose arguments are its text and the plan scope."""
    text, plan_scope = arguments
    layout, namespace = sites.Layout([], sites.Validity(session.scope(), plan_scope)), tree.Namespace(None, "")
    try:
        statements = session.parse(text)
    except SqlError as error:
        line = text.count("\n", 0, error.position) + 1
        error.context, error.position = f"line {line} of an extension script", None
        raise
    for parsed in statements:
        if isinstance(parsed.statement, ast.Transaction):
            raise SqlError("0A000", "transaction control statements are not allowed within an extension script")
        _ScriptStatement(layout, tree.Sql(parsed.statement, parsed.source, namespace), ALL).run(session, [])


class _ScriptStatement(sites.Query):
    """A statement whose errors, as in PostgreSQL, have no position and no line of CONTEXT."""

    def locate(self, error: SqlError) -> None:
        error.position = None

    def context_line(self, error: SqlError) -> None:
        return None


def using_columns(arguments: Sequence[Record]) -> list[logical.Column]:
    """Describe the values of USING as the parameters $1, $2 and so on."""
    return [logical.Column(id=0, name=f"${place}", type=each.types[0]) for place, each in enumerate(arguments, 1)]


class ProcedureCall:
    """A CALL, which assigns the procedure's output parameters to the variables that are their arguments.

    Attributes:
        variables: The variables whose values it is passed. The first `assigned` of them are whole arguments.
    """

    def __init__(self, layout: sites.Layout, sql: tree.Sql) -> None:
        assert isinstance(sql.statement, ast.Call)
        self._layout = layout
        self._targets: dict[int | str, tree.Target] = {}
        for place, argument in enumerate(sql.statement.call.arguments):
            value = argument.value if isinstance(argument, ast.NamedArgument) else argument
            names = [f"${value.number}"] if isinstance(value, ast.Parameter) else []
            names = value.names if isinstance(value, ast.ColumnReference) and not value.star else names
            if names and (found := sql.namespace.find(names)) is not None:
                key = argument.name if isinstance(argument, ast.NamedArgument) else place
                self._targets[key] = tree.Target(found[0], tuple(found[1]))
        self.assigned = list(dict.fromkeys([target.variable for target in self._targets.values()]))
        self._query = sites.Query(layout, sql, 1, self.assigned)
        self.variables = self._query.variables
        self._stores: dict[tuple[tree.Target, ...], sites.Conversion] = {}

    def run(self, session: Session, values: Values) -> list[Any]:
        """Run the procedure, and return the new values of the variables `assigned`."""
        new = dict(zip(self.assigned, values, strict=False))
        result = self._query.run(session, values)
        if result.record is None:
            return list(new.values())
        (row,) = result.rows
        targets = tuple(self._output_targets(session.context.definitions.objects.get(result.processed)))
        store = self._stores.get(targets) or self._stores.setdefault(targets, into(self._layout, targets, False))
        changed = store.apply(session, [new[variable] for variable in store.variables], row, oids.RECORD)
        new.update(zip(store.variables, changed, strict=True))
        return list(new.values())

    def _output_targets(self, routine: object) -> Iterator[tree.Target]:
        assert isinstance(routine, Routine)
        for place, parameter in enumerate(routine.parameters):
            if parameter.mode not in "ob":
                continue
            target = self._targets.get(place) or self._targets.get(parameter.name)
            if target is None:
                shown = f'"{parameter.name}"' if parameter.name else place + 1
                message = (
                    f"procedure parameter {shown} is an output parameter but corresponding argument is not writable"
                )
                raise SqlError("42601", message)
            if target.variable.is_constant:
                raise SqlError("22005", f'variable "{target.variable.name}" is declared CONSTANT')
            yield target


def into(layout: sites.Layout, targets: Sequence[tree.Target], as_whole: bool) -> sites.Conversion:
    """Return the conversion from a row to the new values of the targets' variables.

    Args:
        as_whole: There is one target, which takes the whole value instead of its first field.
    """

    def finish(query: Any, value: logical.Expression) -> logical.Expression:
        is_row = query.binding.types.is_row(value.type)
        if not (as_whole or is_row or value == conversions.NULL):
            raise SqlError("42804", "cannot assign non-composite value to a row variable")
        values = [value] if as_whole or not is_row else conversions.field_values(query, value)
        wholes = conversions.stored(query, targets, values)
        return logical.RowConstructor(type=oids.RECORD, fields=tuple(wholes), names=("",) * len(wholes))

    return sites.Conversion(layout, finish, [target.variable for target in targets])


# ── cursors ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def open_cursor(session: Session, name: str | None, scroll: bool | None, query: sites.Query, values: Values) -> str:
    """Run OPEN, and return the cursor's name, which is generated if `name` is None."""
    node = query.node
    if isinstance(node, ast.Explain | ast.Show | ast.Fetch):
        raise unsupported(f"a cursor for {type(node).__name__.upper()}")
    if not isinstance(node, ast.Select | ast.Execute) and not getattr(node, "returning", None):
        raise SqlError("42P11", f"cannot open {query.text.split()[0].upper()} query as cursor")
    name = session.unused_cursor_name() if name is None else name
    declare = ast.DeclareCursor(name, node, scroll=scroll, source=query.text)  # type: ignore[arg-type]  # also DML
    try:
        session.command(declare, query.text, query.binder_variables(values), values)
    except SqlError as error:
        query.locate(error)
        if error.sqlstate == "42P03":
            error.message = f'cursor "{name}" already in use'
        raise
    return name


def _cursor_name(variable: tree.Variable, name: str | None) -> str:
    if name is None:
        raise SqlError("22004", f'cursor variable "{variable.name}" is null')
    return name


def fetch(session: Session, node: tree.Fetch, name: str | None, count: int | None) -> Result:
    """Run FETCH or MOVE."""
    name = _cursor_name(node.variable, name)
    if count is None and node.count is not None:
        raise SqlError("22004", "relative or absolute cursor position is null")
    return session.command(ast.Fetch(name, node.direction, count, move=not node.targets), "FETCH", None, ())


def close(session: Session, variable: tree.Variable, name: str | None) -> None:
    """Run CLOSE."""
    session.command(ast.CloseCursor(_cursor_name(variable, name)), "CLOSE", None, ())
