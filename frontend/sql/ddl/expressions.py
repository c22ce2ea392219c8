"""Expressions and queries that definitions contain: checked, and turned into the canonical text that the catalog keeps.

Binding (names, types, what may stand where) is the binder's; printing a bound expression is `canonical.py`'s. What is here
joins the two, and compiles stored texts to functions of a row for validating and rewriting tables.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import deepcopy
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.builtin.keywords import quote_identifier
from frontend.errors import SqlError
from frontend.sql.binder.queries import bind_query
from frontend.sql.binder.scopes import TableSource
from frontend.sql.binder.statement import Spelling, StatementBinding
from frontend.sql.binder.stored_expressions import (
    BoundExpression,
    ExpressionKind,
    bind_expression,
    is_immutable,
    parse_stored,
)
from frontend.sql.compiler.row_functions import row_values
from frontend.sql.ddl.canonical import canonical_text, qualify_functions, settle_literals
from frontend.sql.ddl.view_text import qualify_view
from frontend.sql.deparse.statements import deparse_query
from frontend.sql.parser import syntax
from frontend.sql.plan import logical
from frontend.sql.plan.walk import walk
from frontend.sql.system_catalog import registry
from frontend.types import oids
from storage.catalog.objects import Column, Table

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment

STORED_PATH = ("pg_catalog",)
"""The search path under which stored texts are bound: they name everything else with its schema."""


class BoundText(NamedTuple):
    """An expression as it will be stored.

    Attributes:
        columns: attribute numbers that it reads.
        volatility: i, s or v, the worst of what it calls.
        is_null: it is the NULL constant, which as a default is no default.
    """

    text: str
    type: int
    typmod: int
    columns: frozenset[int]
    volatility: str
    is_null: bool


class BoundView(NamedTuple):
    """A view's query as it will be stored; `relations` are those that it names itself."""

    text: str
    columns: tuple[logical.Column, ...]
    relations: tuple[int, ...]
    column_uses: tuple[tuple[int, int], ...]
    grouped_keys: tuple[int, ...]


def parse_expression(text: str) -> syntax.Expression:
    """A stored expression as a tree of its own."""
    return deepcopy(parse_stored(text))


def _bind(
    environment: DdlEnvironment,
    node: syntax.Expression,
    kind: ExpressionKind,
    *,
    table: Table | None = None,
    target: tuple[str, int, int] | None = None,
    search_path: Sequence[str] | None = None,
) -> BoundExpression:
    return bind_expression(
        node,
        environment.draft.catalog,
        environment.context.search_path if search_path is None else search_path,
        environment.context,
        kind,
        table=table,
        target=target,
        system=registry,
    )


def _described(
    bound: BoundExpression, node: syntax.Expression, environment: DdlEnvironment, table: Table | None
) -> BoundText:
    expression = bound.expression
    columns = {} if table is None else {column.number: column.name for column in table.columns}
    text = canonical_text(expression, columns, environment.draft.catalog, node, environment.context.search_path)
    is_null = isinstance(expression, logical.Constant) and expression.value is None
    return BoundText(
        text, expression.type, expression.typmod, frozenset(bound.columns_used), _volatility(expression), is_null
    )


def _volatility(expression: logical.Expression) -> str:
    calls = {item.volatile for item in walk(expression) if isinstance(item, logical.Call)}
    if "v" in calls:
        return "v"
    return "i" if is_immutable(expression) else "s"


def bind_default(
    environment: DdlEnvironment, node: syntax.Expression, column: Column, source: Column | None = None
) -> BoundText:
    """A DEFAULT for the column; `source`: the column before its type changed, for a default that is stored already."""
    path = None if source is None else STORED_PATH
    bound = _bind(environment, node, "DEFAULT", target=(column.name, column.type, column.typmod), search_path=path)
    return _described(bound, node, environment, None)


def bind_row_expression(
    environment: DdlEnvironment,
    node: syntax.Expression,
    table: Table,
    kind: ExpressionKind,
    column: Column | None,
    target: tuple[int, int] | None = None,
) -> BoundText:
    """A check, generation expression (of `column`), index key or predicate over a row of the table."""
    del target  # CHECK and index predicates are booleans by their kind
    wanted = None if column is None else (column.name, column.type, column.typmod)
    return _described(_bind(environment, node, kind, table=table, target=wanted), node, environment, table)


def bind_using(
    environment: DdlEnvironment, node: syntax.Expression, table: Table, target: Column, *, explicit: bool
) -> BoundText:
    """ALTER TYPE … USING, or the column itself without USING; 42804 where it does not convert by assignment."""
    try:
        bound = _bind(environment, node, "USING", table=table, target=(target.name, target.type, target.typmod))
    except SqlError as error:
        if error.sqlstate != "42804":
            raise
        from frontend.sql.binder.types import Types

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
    """The attribute numbers that a stored expression of the table reads."""
    bound = _bind(environment, parse_stored(text), "USING", table=table, search_path=STORED_PATH)
    return set(bound.columns_used)


def volatility_of_text(environment: DdlEnvironment, text: str, column: Column) -> str:
    """i, s or v for a stored default."""
    target = (column.name, column.type, column.typmod)
    return _volatility(
        _bind(environment, parse_stored(text), "DEFAULT", target=target, search_path=STORED_PATH).expression
    )


def row_function(
    environment: DdlEnvironment, texts: Sequence[str], table: Table, targets: Sequence[Column] | None = None
) -> Callable[[Sequence[Any]], tuple[Any, ...]]:
    """A function from a row (a list by attribute number) to the values of stored expressions over it.

    `targets`: the columns that the values are assigned to, where they have to be converted.
    """
    bound = []
    for place, text in enumerate(texts):
        column = None if targets is None else targets[place]
        target = None if column is None else (column.name, column.type, column.typmod)
        bound.append(
            _bind(environment, parse_stored(text), "USING", table=table, target=target, search_path=STORED_PATH)
        )
    return row_values(table, [one.expression for one in bound], environment.context)


def is_stored_immutable(environment: DdlEnvironment, text: str, table: Table) -> bool:
    """Check whether the value of a stored expression depends on nothing but the table's row."""
    bound = _bind(environment, parse_stored(text), "USING", table=table, search_path=STORED_PATH)
    return _volatility(bound.expression) == "i"


def _spell_out(tree: syntax.Select, binding: StatementBinding) -> None:
    """Say of each column whose it is, and what NATURAL joins compare: columns that are added later must change nothing. Nor must
    other settings, so dates and times are written out."""
    binding.spelling = Spelling()
    bind_query(binding, tree, None).finish()
    settle_literals(tree, binding.spelling.literals, binding.catalog, binding.search_path)
    qualify_functions(tree, binding.spelling.functions)
    for node, qualifier, query in binding.spelling.columns:
        alone = query.parent is None and len(query.sources) < 2  # nothing can come between them
        if len(node.names) == 1 and not alone:
            node.names = [qualifier, *node.names]
    for item, using in binding.spelling.natural:
        item.natural = False
        item.using = using
        if not using and item.kind != "inner":
            item.condition = syntax.Constant(kind="boolean", value="true")


def bind_view(environment: DdlEnvironment, query: syntax.Select) -> BoundView:
    """A view's query: bound to see that it is right, then qualified and printed."""
    catalog, context = environment.draft.catalog, environment.context
    if query.into is not None:
        raise SqlError("0A000", "views must not contain SELECT INTO")
    binding = StatementBinding(catalog, context.search_path, registry, context)
    binding.row_security = False
    bound = bind_query(binding, deepcopy(query), None)
    plan = bound.finish()
    if binding.parameters:
        raise SqlError("42P02", "there is no parameter $1")
    tree = deepcopy(query)
    relations = qualify_view(tree, environment)
    spelling = StatementBinding(catalog, context.search_path, registry, context)
    spelling.row_security = False
    _spell_out(tree, spelling)
    uses = {
        (source.table.oid, attribute)
        for source, attribute in binding.provenance.values()
        if isinstance(source, TableSource)
        and attribute > 0
        and attribute in source.named
        and source.table.oid in relations
    }
    columns = tuple(
        logical.Column(
            id=column.id,
            name=column.name,
            type=oids.TEXT if column.type == oids.UNKNOWN else column.type,
            typmod=column.typmod,
        )
        for column in plan.columns
    )
    keys = tuple(sorted(binding.grouped_keys))
    return BoundView(deparse_query(tree), columns, tuple(relations), tuple(sorted(uses)), keys)
