"""Makes a view's query independent of the search path and of columns that are added later.

Relation names are schema-qualified and `*` is expanded. The names of WITH queries are left unchanged where they are in
scope.
"""

from __future__ import annotations

from copy import deepcopy
from typing import TYPE_CHECKING

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.definitions import from_items, range_name, unused_name
from frontend.sql.binder.queries import bind_query
from frontend.sql.binder.scopes import qualifier_of
from frontend.sql.binder.statement import Query, ResolvedShorthand, StatementBinding
from frontend.sql.binder.types import Types
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.system_catalog import registry
from storage.catalog.objects import Sequence, Table, View

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment

Scope = tuple[ast.CommonTable, ...]
"""The WITH queries in scope at a point in the query, outermost first."""


def qualify_view(query: ast.Select, environment: DdlEnvironment) -> list[int]:
    """Qualify a view's query in place. Return the OIDs of the user relations it names, in order."""
    context = environment.context
    binding = StatementBinding(environment.draft.catalog, context.search_path, registry, context)
    binding.row_security = False
    binding.spelling = ResolvedShorthand()
    name_subqueries(query)
    bind_query(binding, query, None)
    if query.with_ is not None and not all(isinstance(table.query, ast.Select) for table in query.with_.tables):
        raise SqlError("0A000", "views must not contain data-modifying statements in WITH")
    expand_stars(query, binding)
    writer = _Qualifier(environment)
    writer.query(query, ())
    return list(writer.relations)


def qualify_expression(expression: ast.Node, environment: DdlEnvironment) -> list[int]:
    """Qualify the names in an expression's subqueries in place. Return the OIDs of the user relations named."""
    writer = _Qualifier(environment)
    writer.inside(expression, ())
    return list(writer.relations)


class _Qualifier:
    def __init__(self, environment: DdlEnvironment) -> None:
        self.environment = environment
        self.relations: dict[int, None] = {}

    def query(self, node: ast.Select, scope: Scope) -> None:
        """Qualify a query and everything nested in it."""
        scope = self.with_queries(node.with_, scope)
        for branch in (node.left, node.right):
            if branch is not None:
                self.query(branch, scope)
        self.inside(node.from_, scope)
        for name in node.__struct_fields__:
            if name not in ("with_", "left", "right", "from_", "position"):
                self.inside(getattr(node, name), scope)

    def with_queries(self, node: ast.With | None, scope: Scope) -> Scope:
        """Qualify a WITH clause, and return the scope of the statement that has it."""
        names = () if node is None else tuple(node.tables)
        for place, table in enumerate(names):
            self.inside(table.query, scope + (names if node is not None and node.recursive else names[:place]))
        return scope + names

    def modification(self, node: ast.Insert | ast.Update | ast.Delete, scope: Scope) -> None:
        """Qualify an INSERT, UPDATE or DELETE, whose target is never a WITH query."""
        scope = self.with_queries(node.with_, scope)
        self.relation(ast.TableItem(relation=node.relation) if isinstance(node, ast.Insert) else node.target, ())
        for name in node.__struct_fields__:
            if name not in ("with_", "target"):
                self.inside(getattr(node, name), scope)

    def inside(self, value: object, scope: Scope) -> None:
        """Qualify the queries nested in an expression."""
        if isinstance(value, ast.Select):
            self.query(value, scope)
        elif isinstance(value, ast.Insert | ast.Update | ast.Delete):
            self.modification(value, scope)
        elif isinstance(value, ast.TableItem):
            self.relation(value, scope)
            self.inside(value.sample, scope)
        elif isinstance(value, ast.Node):
            for name in value.__struct_fields__:
                self.inside(getattr(value, name), scope)
        elif isinstance(value, list):
            for element in value:
                self.inside(element, scope)

    def relation(self, item: ast.TableItem, scope: Scope) -> None:
        """Add the schema to a relation name, unless the name refers to a WITH query."""
        name = item.relation
        if name.schema is None and any(table.name == name.name for table in scope):
            return
        catalog = self.environment.draft.catalog
        path = (name.schema,) if name.schema is not None else tuple(self.environment.context.search_path)
        for candidate in path:
            found = catalog.relation_in([candidate], name.name)
            if isinstance(found, Table | View | Sequence):
                self.relations[found.oid] = None
            elif registry.find(candidate, name.name) is None and found is None:
                continue
            name.schema = candidate
            return


def name_subqueries(tree: ast.Node) -> None:
    """Give an alias to each subquery in FROM that has none, so that its columns can be qualified."""
    used = {range_name(node) or "" for node in ast.nodes(tree)}
    for node in ast.nodes(tree):
        if isinstance(node, ast.SubqueryItem) and node.alias is None:
            name = "unnamed_subquery"
            node.alias = ast.Alias(unused_name(name, used) if name in used else name)
            used.add(name)


def expand_stars(tree: ast.Node, binding: StatementBinding) -> None:
    """Replace the stars in a tree that `binding` has bound with the columns that they stand for."""

    def targets(written: list[ast.Target], items: list[ast.FromItem]) -> list[ast.Target]:
        return [each for target in written for each in _expanded(binding, items, target)]

    def values(written: list[ast.Expression]) -> list[ast.Expression]:
        return [each.expression for each in targets(list(map(ast.Target, written)), [])]

    for node in reversed(list(ast.nodes(tree))):  # The operand of `(…).*` must be expanded before it is copied.
        match node:
            case ast.Row():
                node.elements = values(node.elements)
            case ast.Select():
                node.targets = targets(node.targets, node.from_)
                node.values = node.values and list(map(values, node.values))
            case ast.Insert():
                node.returning = targets(node.returning, [ast.TableItem(node.relation)])
            case ast.Update() | ast.Delete():
                node.returning = targets(node.returning, [node.target, *from_items(node)])


def _expanded(binding: StatementBinding, sources: list[ast.FromItem], target: ast.Target) -> list[ast.Target]:
    """Return a target unchanged, or a star expanded to the columns that the binder resolved for it."""
    assert binding.spelling is not None
    node = target.expression
    if id(node) not in binding.spelling.stars:
        return [target]
    level, columns = binding.spelling.stars[id(node)]
    names = [name for name, _ in columns]

    # `(row).*` becomes one selection per field, unless two fields have the same name.
    if isinstance(node, ast.FieldSelection):
        if len(set(names)) < len(names):
            return [target]
        return [ast.Target(ast.FieldSelection(deepcopy(node.operand), name)) for name in names]

    # `t.*`, or a `*` over a single FROM item, has one qualifier for all columns.
    assert isinstance(node, ast.ColumnReference)
    leaves = [leaf for item in sources for leaf in _leaves(item)]
    if node.names or (len(leaves) == 1 and leaves[0] is not None):
        return _columns(node.names, names)

    # With USING, NATURAL or a repeated item name, each column needs its own spelling.
    if None in leaves or len(set(leaves)) < len(leaves):
        return [_spelled(level, name, value, names.count(name) > 1, binding.types) for name, value in columns]

    # Otherwise `*` is the columns of each item in turn.
    items = {item.name: item for item in level.namespace if item.relation_visible}
    return [each for leaf in leaves for each in _columns([leaf or ""], [column.name for column in items[leaf].columns])]


def _spelled(level: Query, column: str, found: logical.Expression, ambiguous: bool, types: Types) -> ast.Target:
    """Return the explicit target for one column of `SELECT *`.

    A column that a join merges from two columns or types cannot be qualified itself, but its parts can.
    """

    def expression(value: logical.Expression) -> ast.Expression | None:
        qualifier = qualifier_of(level, column, value)
        if qualifier is not None:
            return ast.ColumnReference(names=[qualifier, column])
        if isinstance(value, logical.Cast) and not value.path.is_defined:
            operand = expression(value.operand)
            # A join casts only between built-in types.
            name = ast.TypeName(["pg_catalog", types.fact(value.type).name])
            return None if operand is None else ast.Cast(operand, name)
        if not isinstance(value, logical.Coalesce):
            return None
        parts = [expression(item) for item in value.arguments]
        return None if None in parts else ast.Coalesce([part for part in parts if part is not None])

    spelled = expression(found)
    if spelled is None and ambiguous:
        feature = f'a stored * that includes columns named "{column}" which no qualifier distinguishes'
        raise unsupported(feature, hint="Give the FROM items or their columns aliases.")
    is_merged = not isinstance(spelled, ast.ColumnReference)
    if spelled is None or (is_merged and not ambiguous):
        return _column([column])
    return ast.Target(expression=spelled, alias=column if is_merged else None)


def _columns(qualifier: list[str], names: list[str]) -> list[ast.Target]:
    """Return the targets for the columns of one FROM item.

    If two columns have the same name, the star is kept. `stored_tree` hides the columns that such an item gains.
    """
    if len(set(names)) < len(names):
        return [ast.Target(expression=ast.ColumnReference(names=qualifier, star=True))]
    return [_column([*qualifier, name]) for name in names]


def _column(names: list[str]) -> ast.Target:
    return ast.Target(expression=ast.ColumnReference(names=names))


def _leaves(item: ast.FromItem) -> list[str | None]:
    """Return the names that can qualify a FROM item's columns, with None for a join that merges columns."""
    if isinstance(item, ast.JoinItem) and item.alias is None:
        return [None] if item.natural or item.using else [*_leaves(item.left), *_leaves(item.right)]
    return [range_name(item)]
