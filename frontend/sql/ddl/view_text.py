"""Makes a view's query independent of the search path and of columns that are added later.

Relation names are schema-qualified and `*` is expanded. The names of WITH queries are left unchanged where they are in
scope.
"""

from __future__ import annotations

from copy import deepcopy
from typing import TYPE_CHECKING

from frontend.errors import SqlError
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
    bind_query(binding, query, None)
    if query.with_ is not None and not all(isinstance(table.query, ast.Select) for table in query.with_.tables):
        raise SqlError("0A000", "views must not contain data-modifying statements in WITH")
    writer = _Qualifier(environment, binding.spelling)
    writer.query(query, ())
    return list(writer.relations)


def qualify_expression(expression: ast.Node, environment: DdlEnvironment, spelling: ResolvedShorthand) -> list[int]:
    """Qualify the names in an expression's subqueries in place. Return the OIDs of the user relations named.

    `spelling` records how the binder resolved each name, and must come from binding this same tree object.
    """
    writer = _Qualifier(environment, spelling)
    writer.inside(expression, ())
    return list(writer.relations)


class _Qualifier:
    def __init__(self, environment: DdlEnvironment, spelling: ResolvedShorthand) -> None:
        self.environment = environment
        self.spelling = spelling
        self.relations: dict[int, None] = {}

    def query(self, node: ast.Select, scope: Scope) -> None:
        """Qualify a query and everything nested in it."""
        scope = self.with_queries(node.with_, scope)
        for branch in (node.left, node.right):
            if branch is not None:
                self.query(branch, scope)
        for item in node.from_:
            self.item(item, scope)
        node.targets = [expanded for target in node.targets for expanded in self.target(node, target)]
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
        elif isinstance(value, ast.FromItem):
            self.item(value, scope)
        elif isinstance(value, ast.Node):
            if isinstance(value, ast.Row):
                targets = [each for element in value.elements for each in self.target(None, ast.Target(element))]
                value.elements = [each.expression for each in targets]
            for name in value.__struct_fields__:
                self.inside(getattr(value, name), scope)
        elif isinstance(value, list):
            for element in value:
                self.inside(element, scope)

    def item(self, item: ast.FromItem, scope: Scope) -> None:
        """Qualify one FROM item."""
        match item:
            case ast.TableItem():
                self.relation(item, scope)
                self.inside(item.sample, scope)
            case ast.SubqueryItem():
                self.query(item.query, scope)
            case ast.JoinItem():
                self.item(item.left, scope)
                self.item(item.right, scope)
                self.inside(item.condition, scope)
            case _:
                for name in item.__struct_fields__:
                    self.inside(getattr(item, name), scope)

    def relation(self, item: ast.TableItem, scope: Scope) -> None:
        """Add the schema to a relation name, unless the name refers to a WITH query."""
        name = item.relation
        if name.schema is None and any(table.name == name.name for table in scope):
            return
        catalog = self.environment.draft.catalog
        path = (name.schema,) if name.schema is not None else tuple(self.environment.context.search_path)
        for candidate in path:
            schema = catalog.schema(candidate)
            found = None if schema is None else catalog.relation(schema.oid, name.name)
            if isinstance(found, Table | View | Sequence):
                self.relations[found.oid] = None
            elif registry.find(candidate, name.name) is None and found is None:
                continue
            name.schema = candidate
            return

    # ── stars ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def target(self, query: ast.Select | None, target: ast.Target) -> list[ast.Target]:
        """Return a target unchanged, or a star expanded to the columns that the binder resolved for it."""
        node = target.expression
        if id(node) not in self.spelling.stars:
            return [target]
        level, columns = self.spelling.stars[id(node)]
        names = [name for name, _ in columns]
        if isinstance(node, ast.FieldSelection):
            return [
                ast.Target(expression=ast.FieldSelection(operand=deepcopy(node.operand), name=name)) for name in names
            ]
        assert isinstance(node, ast.ColumnReference)
        leaves = [leaf for item in (query.from_ if query else ()) for leaf in _leaves(item)]
        if node.names or (len(leaves) == 1 and leaves[0] is not None):
            return _columns(node.names, names)
        if None in leaves:
            types = Types(self.environment.draft.catalog)
            return [_spelled(level, name, value, names.count(name) > 1, types) for name, value in columns]
        items = {item.name: item for item in level.namespace if item.relation_visible}
        return [
            column
            for leaf in leaves
            for column in _columns([leaf or ""], [column.name for column in items[leaf].columns])
        ]


def _spelled(level: Query, column: str, found: logical.Expression, ambiguous: bool, types: Types) -> ast.Target:
    """Return the explicit target for one column of `SELECT *`.

    A column that a join merges from two columns or types cannot be qualified itself, but its parts can.
    """

    def expression(value: logical.Expression) -> ast.Expression | None:
        qualifier = qualifier_of(level, column, value)
        if qualifier is not None:
            return ast.ColumnReference(names=[qualifier, column])
        if isinstance(value, logical.Cast):
            operand = expression(value.operand)
            # A join casts only between built-in types.
            name = ast.TypeName(["pg_catalog", types.fact(value.type).name])
            return None if operand is None else ast.Cast(operand, name)
        if not isinstance(value, logical.Coalesce):
            return None
        parts = [expression(item) for item in value.arguments]
        return None if None in parts else ast.Coalesce([part for part in parts if part is not None])

    spelled = expression(found)
    is_merged = not isinstance(spelled, ast.ColumnReference)
    if spelled is None or (is_merged and not ambiguous):
        return _column([column])
    return ast.Target(expression=spelled, alias=column if is_merged else None)


def _columns(qualifier: list[str], names: list[str]) -> list[ast.Target]:
    """Return the targets for the columns of one FROM item.

    If two columns have the same name, the star is kept. Such an item is not a table, so it never gains columns.
    """
    if len(set(names)) < len(names):
        return [ast.Target(expression=ast.ColumnReference(names=qualifier, star=True))]
    return [_column([*qualifier, name]) for name in names]


def _column(names: list[str]) -> ast.Target:
    return ast.Target(expression=ast.ColumnReference(names=names))


def _leaves(item: ast.FromItem) -> list[str | None]:
    """Return the names that can qualify a FROM item's columns, with None for a join that merges columns."""
    match item:
        case ast.TableItem(alias=alias, relation=relation):
            return [relation.name if alias is None else alias.name]
        case ast.SubqueryItem(alias=ast.Alias(name=name)) | ast.FunctionItem(alias=ast.Alias(name=name)):
            return [name]
        case ast.JoinItem(natural=False, using=[], alias=None, left=left, right=right):
            return [*_leaves(left), *_leaves(right)]
    return [None]
