"""Validates the expressions and queries in DDL, and converts them to the canonical text that the catalog stores.

The binder resolves names and types and checks what is allowed in each context; `canonical.py` prints a bound
expression. This module combines the two. It also compiles stored expressions to row functions, for validating and
rewriting tables.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import may_call_routine
from frontend.builtin.procs import all_operators
from frontend.errors import SqlError, unsupported
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.sql.binder.collations import collation_of_column
from frontend.sql.binder.definitions import casts_of, stored_expression
from frontend.sql.binder.queries import bind_query
from frontend.sql.binder.scopes import TableSource
from frontend.sql.binder.statement import ResolvedShorthand, StatementBinding
from frontend.sql.binder.stored_expressions import (
    STORED_PATH,
    BoundExpression,
    ExpressionKind,
    bind_expression,
    is_immutable,
)
from frontend.sql.binder.types import POLYMORPHIC, Types
from frontend.sql.compiler.row_functions import row_values
from frontend.sql.ddl.stored.canonical import canonical_text, casts_suffix, spell_out, write_types
from frontend.sql.ddl.stored.definitions import with_same_calls
from frontend.sql.ddl.stored.view_text import qualify_view
from frontend.sql.deparse.statements import deparse_query
from frontend.sql.deparse.stored_text import private_tree
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import check_functions
from frontend.sql.plan.walk import walk
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.members import member_name
from frontend.types import oids
from frontend.types.pg_type import pg_type_rows
from storage.catalog.objects import FIRST_USER_OID, Column, Routine, Table
from storage.catalog.references import USES_CASTS

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment


class BoundText(NamedTuple):
    """A bound expression in the form that the catalog stores.

    Attributes:
        columns: The attribute numbers of the columns that it reads.
        volatility: "i" (immutable), "s" (stable) or "v" (volatile), for the most volatile function that it calls.
        is_null: Whether it is the constant NULL. As a default, that is the same as no default.
    """

    text: str
    type: int
    typmod: int
    columns: frozenset[int]
    volatility: str
    is_null: bool
    collation: int


class BoundView(NamedTuple):
    """A view's query in the form that the catalog stores. `relations` lists the relations it names directly."""

    text: str
    columns: tuple[logical.Column, ...]
    relations: tuple[int, ...]
    column_uses: tuple[tuple[int, int], ...]
    grouped_keys: tuple[int, ...]


def stored(environment: DdlEnvironment, text: str) -> ast.Expression:
    """Return the shared syntax tree of a stored expression."""
    return stored_expression(environment.draft.catalog, text)


def with_typed_literals(environment: DdlEnvironment, text: str, before: Table, after: Table) -> ast.Expression:
    """Return the tree of a stored expression, with casts on the literals that new column types would change.

    Raises:
        SqlError: 0A000 if such a literal has several types.
    """
    tree: ast.Expression = private_tree(environment.draft.catalog, text)
    strings = {each.position for each in ast.nodes(tree) if isinstance(each, ast.Constant) and each.kind == "string"}
    for call in ast.nodes(tree):
        if isinstance(call, ast.FunctionCall) and call.syntax in ("extract", "normalize", "is normalized"):
            strings.discard(call.arguments[0 if call.syntax == "extract" else -1].position)  # It is a keyword.

    def literals(table: Table) -> set[tuple[int, int]]:
        found = walk(_bind(environment, tree, "USING", table=table, search_path=STORED_PATH, text=text).expression)
        return {(one.position, one.type) for one in found if type(one) is logical.Constant and one.position in strings}

    changed = old = literals(before)
    with suppress(SqlError):  # If binding fails, cast every literal. The caller reports any remaining error.
        changed = old ^ literals(after)
    positions = dict(changed)
    typed = [pair for pair in old if pair[0] in positions]
    if len(dict(typed)) < len(typed):
        raise unsupported("changing a type of a stored literal that is compared with values of different types")
    write_types(tree, dict(typed), Types(environment.draft.catalog))
    _warn_of_overloads(environment, tree, before, after)
    return tree


def _warn_of_overloads(environment: DdlEnvironment, tree: ast.Expression, before: Table, after: Table) -> None:
    """Warn of each call for which PostgreSQL might select another overload because a column's type changes.

    The call is not resolved again to find out, since that could run the code of a role that has added an overload.
    """
    catalog, old_types = environment.draft.catalog, {each.number: each.type for each in before.columns}
    changed = {each.name for each in after.columns if each.type != old_types.get(each.number)}
    for call in ast.nodes(tree):
        if isinstance(call, ast.FunctionCall) and isinstance(routine := catalog.objects.get(call.oid), Routine):
            used = {name for each in ast.nodes(call) if isinstance(each, ast.ColumnReference) for name in each.names}
            if used & changed and len(catalog.members(Routine, routine.schema, routine.name)) > 1:
                called = member_name(catalog, routine, environment.context.search_path)
                message = f'a definition on table "{after.name}" still calls {called}, which has other overloads'
                environment.context.notice("01000", message, severity="WARNING")


def _bind(
    environment: DdlEnvironment,
    node: ast.Expression,
    kind: ExpressionKind,
    *,
    table: Table | None = None,
    target: Column | None = None,
    search_path: Sequence[str] | None = None,
    text: str | None = None,
) -> BoundExpression:
    return bind_expression(
        node,
        environment.draft.catalog,
        environment.context.search_path if search_path is None else search_path,
        environment.context,
        kind,
        table=table,
        target=None if target is None else (target.name, target.type, target.typmod),
        system=registry,
        stored=text,
    )


def bind_stored(environment: DdlEnvironment, text: str, table: Table, target: Column | None = None) -> BoundExpression:
    """Bind the stored text of an expression over a table row."""
    return _bind(
        environment, stored(environment, text), "USING", table=table, target=target, search_path=STORED_PATH, text=text
    )


def require_same_casts(environment: DdlEnvironment, text: str, table: Table | None, action: str, hint: str) -> None:
    """Raise 0A000 for `action` if a stored expression would apply other casts as part of a new definition."""
    catalog, node = environment.draft.catalog, stored(environment, text)

    def applied(source: str | None) -> list[object]:
        bound = _bind(environment, node, "USING", table=table, search_path=STORED_PATH, text=source)
        return [each.path for each in walk(bound.expression) if isinstance(each, logical.Cast) and each.path.is_defined]

    if (catalog.casts or casts_of(catalog, text)) and applied(text) != applied(None):
        raise unsupported(f"{action} whose casts have been created or dropped since its definition", hint=hint)


def _described(
    bound: BoundExpression, node: ast.Expression, environment: DdlEnvironment, table: Table | None
) -> BoundText:
    expression = bound.expression
    columns = {} if table is None else {column.number: column.name for column in table.columns}
    catalog, path = environment.draft.catalog, environment.context.search_path
    text = with_same_calls(catalog, node, casts_suffix(expression))
    text = text or canonical_text(expression, columns, catalog, node, path)
    is_null = isinstance(expression, logical.Constant) and expression.value is None
    return BoundText(
        text,
        expression.type,
        expression.typmod,
        frozenset(bound.columns_used),
        _volatility(expression),
        is_null,
        bound.collation,
    )


def _volatility(expression: logical.Expression) -> str:
    calls = {item.volatile for item in walk(expression) if isinstance(item, logical.Call)}
    if "v" in calls:
        return "v"
    return "i" if is_immutable(expression) else "s"


def bind_default(
    environment: DdlEnvironment, node: ast.Expression, column: Column, source: Column | None = None
) -> BoundText:
    """Bind a DEFAULT expression for the column, and return it in the form that the catalog stores.

    Args:
        source: The column before a type change. If given, `node` is its stored default, whose names are already
            qualified, and is bound with only pg_catalog in the search path.
    """
    path = None if source is None else STORED_PATH
    bound = _bind(environment, node, "DEFAULT", target=column, search_path=path)
    return _described(bound, node, environment, None)


def parameter_default(environment: DdlEnvironment, node: ast.Expression, type_oid: int) -> str:
    """Bind the default of a routine's parameter, and return the text that the catalog stores."""
    is_untyped = isinstance(node, ast.Cast) and node.type.names[-1] == "unknown"
    literal = node.operand if isinstance(node, ast.Cast) and is_untyped else node
    if type_oid in POLYMORPHIC and isinstance(literal, ast.Constant) and literal.kind == "null":
        return "NULL::unknown"
    bound = _bind(environment, node, "DEFAULT")
    if type_oid not in POLYMORPHIC:
        try:
            bound = _bind(environment, node, "DEFAULT", target=Column(number=1, name="", type=type_oid))
        except SqlError as error:
            wanted, given = map(Types(environment.draft.catalog).name, (type_oid, bound.expression.type))
            message = f"argument of DEFAULT must be type {wanted}, not type {given}"
            raise SqlError("42804", message, position=node.position) if error.sqlstate == "42804" else error from None
    return _described(bound, node, environment, None).text


def value_for(environment: DdlEnvironment, node: ast.Expression, table: Table, column: Column) -> Any:
    """Evaluate an expression without column references now, and cast it to the type of `column`."""
    bound = _bind(environment, node, "DEFAULT", target=column)
    if isinstance(bound.expression, logical.Constant):
        return bound.expression.value
    check_functions(environment.context, bound.functions)
    return row_values(table, [bound.expression], environment.context)(())[0]


def bind_row_expression(
    environment: DdlEnvironment,
    node: ast.Expression,
    table: Table,
    kind: ExpressionKind,
    column: Column | None,
) -> BoundText:
    """Bind a CHECK, generation expression (of `column`), index key or index predicate over a table row."""
    return _described(_bind(environment, node, kind, table=table, target=column), node, environment, table)


def require_built_in(environment: DdlEnvironment, node: ast.Expression, table: Table) -> None:
    """Raise 0A000 if a virtual column's expression uses a function or type that is not built in, as PostgreSQL does."""
    bound = _bind(environment, node, "GENERATED AS", table=table)
    for each in walk(bound.expression):
        is_own_call = isinstance(each, logical.Call) and each.proc_oid >= FIRST_USER_OID
        if is_own_call or (isinstance(each, logical.Expression) and each.type not in pg_type_rows()):
            what = "function" if is_own_call else "type"
            detail = f"Virtual generated columns that make use of user-defined {what}s are not yet supported."
            raise SqlError("0A000", f"generation expression uses user-defined {what}", detail=detail)


def refuse_virtual_columns(
    environment: DdlEnvironment, table: Table, numbers: Iterable[int], texts: Iterable[str | None], message: str
) -> None:
    """Raise 0A000 if one of these columns is virtual, or one of these stored expressions reads such a column."""
    if virtual := {each.number for each in table.columns if each.is_virtual}:
        used = set(numbers).union(*[columns_of_text(environment, text, table) for text in texts if text])
        if used & virtual:
            raise SqlError("0A000", message)


def bind_using(
    environment: DdlEnvironment, node: ast.Expression, table: Table, target: Column, *, explicit: bool
) -> BoundText:
    """Bind the USING expression of ALTER COLUMN … TYPE, or the column itself if `explicit` is False.

    Raises:
        SqlError: 42804 if there is no assignment cast to the target type.
    """
    try:
        bound = _bind(environment, node, "USING", table=table, target=target)
    except SqlError as error:
        if error.sqlstate != "42804":
            raise
        type_name = Types(environment.draft.catalog).name(target.type, target.typmod)
        if explicit:
            raise SqlError(
                "42804",
                f'result of USING clause for column "{target.name}" cannot be cast automatically to type {type_name}',
                hint="You might need to add an explicit cast.",
            ) from None
        raise SqlError(
            "42804",
            f'column "{target.name}" cannot be cast automatically to type {type_name}',
            hint=f'You might need to specify "USING {quote_identifier(target.name)}::{type_name}".',
        ) from None
    return _described(bound, node, environment, table)


def columns_of_text(environment: DdlEnvironment, text: str, table: Table) -> set[int]:
    """Return the attribute numbers of the table columns that a stored expression reads."""
    return set(bind_stored(environment, text, table).columns_used)


def volatility_of_text(environment: DdlEnvironment, text: str, column: Column) -> str:
    """Return the volatility of a stored default: "i" (immutable), "s" (stable) or "v" (volatile)."""
    bound = _bind(environment, stored(environment, text), "DEFAULT", target=column, search_path=STORED_PATH, text=text)
    return _volatility(bound.expression)


def row_function(
    environment: DdlEnvironment, texts: Sequence[str], table: Table, targets: Sequence[Column] | None = None
) -> Callable[[Sequence[Any]], tuple[Any, ...]]:
    """Compile stored expressions to a function that maps a row (a list in attribute order) to their values.

    Args:
        targets: The columns that the values are assigned to, if the values must be cast to the column types.
    """
    bound = [
        bind_stored(environment, text, table, None if targets is None else targets[place])
        for place, text in enumerate(texts)
    ]
    check_functions(environment.context, {oid for one in bound for oid in one.functions})
    return row_values(table, [one.expression for one in bound], environment.context)


def is_stored_immutable(environment: DdlEnvironment, text: str, table: Table) -> bool:
    """Check whether the value of a stored expression depends only on the table's row."""
    return _volatility(bind_stored(environment, text, table).expression) == "i"


def calls_function(environment: DdlEnvironment, text: str, table: Table) -> bool:
    """Check whether a stored expression calls any function other than that of a built-in operator or cast."""
    bound = bind_stored(environment, text, table)
    called = {item.proc_oid for item in walk(bound.expression) if isinstance(item, logical.Call)}
    return not called <= {each.function for each in all_operators()} or may_call_routine(
        environment.draft.catalog, text
    )


def bind_view(environment: DdlEnvironment, query: ast.Select) -> BoundView:
    """Validate a view's query by binding it, and return its qualified text, columns and dependencies."""
    catalog, context = environment.draft.catalog, environment.context
    if query.into is not None:
        raise SqlError("0A000", "views must not contain SELECT INTO")
    binding = StatementBinding(catalog, context.search_path, registry, context)
    binding.row_security, binding.warns_of_path = False, True
    bound = bind_query(binding, deepcopy(query), None)
    plan = bound.finish()
    if binding.parameters:
        raise SqlError("42P02", "there is no parameter $1")
    binding.check_literals()
    tree = deepcopy(query)
    relations = qualify_view(tree, environment)
    spelling = StatementBinding(catalog, context.search_path, registry, context)
    spelling.row_security, spelling.spelling = False, ResolvedShorthand()
    bind_query(spelling, tree, None).finish()
    spell_out(tree, spelling)
    uses = named_columns(binding, relations)
    environment.draft.rely_on(*[oid for oid, _ in binding.row_fields if oid in catalog.objects])
    columns = tuple(
        logical.Column(
            id=column.id,
            name=column.name,
            type=oids.TEXT if column.type == oids.UNKNOWN else column.type,
            typmod=column.typmod,
            collation=collation_of_column(binding, column),
        )
        for column in plan.columns
    )
    keys = tuple(sorted(binding.constraints))
    text = deparse_query(tree) + USES_CASTS * bool(spelling.spelling.casts)
    return BoundView(text, columns, tuple(relations), tuple(sorted(uses)), keys)


def named_columns(binding: StatementBinding, relations: Container[int]) -> set[tuple[int, int]]:
    """Return the OID and number of each row field, and of each column of `relations`, that a statement names."""
    return binding.row_fields | {
        (source.table.oid, number)
        for source, number in binding.provenance.values()
        if isinstance(source, TableSource) and number > 0 and number in source.named and source.table.oid in relations
    }


SUSPENDABLE.add(row_function)  # The job that validates a constraint calls it without a session.
