"""Turns a stored definition into a syntax tree in which every object and column has its current name.

    stored text ──parse──▶ tree as written ──references, catalog──▶ tree with current names ──▶ binder, or deparser

`storage.catalog.references` describes the stored form. A qualified name identifies a relation, type or collation, and a
call carries its function's OID. Names of columns and FROM items depend on their scope, so a new name could capture
another one. Where it could, the tree keeps the old names through aliases, as PostgreSQL's ruleutils does. The printed
definition therefore means the same as the bound one.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import count
from typing import Any, TypeVar

from frontend.builtin.lookup import function_by_oid, is_routine, written_name
from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.sql.binder.column_names import label
from frontend.sql.binder.types import Types
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse, parse_expression, parse_standard_body
from frontend.types.registry import type_by_oid
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column, CompositeType, Table, UserCast, View
from storage.catalog.references import (
    SEPARATOR,
    USES_CASTS,
    CastReference,
    ColumnList,
    ColumnReference,
    ConstraintReference,
    ItemReference,
    ObjectReference,
    Reference,
    ValueReference,
    references_of,
    written_text,
)
from storage.encoding.rows import table_decoder

Tree = TypeVar("Tree")
Names = tuple[Any, ...]
"""For each reference of a definition, what it is called now. None stands for an object that does not exist."""
Casts = Mapping[tuple[int, int], UserCast | CastReference]
"""User-defined casts by (source type, target type)."""
_Columns = tuple[tuple[int, str], ...]

ADDED_FIELD = 1 << 30
"""The text position of the NULL that a stored row gets for a field which its type has gained. No text is that long."""


class StoredLiteral(str):
    """A string literal of a stored definition. It passed the checks of domains and schemas when it was stored."""

    has_cast = True
    """False if it takes its type from the surrounding expression, so that DDL may since have changed that type."""


def parse_query(text: str) -> ast.Select:
    """Parse the text of a view's query."""
    statement = parse(text)[0].statement
    assert isinstance(statement, ast.Select)
    return statement


PARSERS: dict[str, Callable[[str], Any]] = {"query": parse_query, "body": parse_standard_body}
"""The parser for each `Definition.part` that is not an expression."""


def stored_expression(catalog: Catalog, stored: str) -> ast.Expression:
    """Return `stored_tree` of an expression."""
    return stored_tree(catalog, stored, parse_expression)


def stored_tree[Tree](catalog: Catalog, stored: str, parser: Callable[[str], Tree]) -> Tree:
    """Return a definition's syntax tree with the names of `catalog`. The tree is shared; do not modify it.

    Raises:
        SqlError: 42704 if an object does not exist, which another session's temporary object cannot prevent.
    """
    names = current_names(catalog, stored) if SEPARATOR in stored else ()
    if None in names:
        raise SqlError("42704", "a stored definition refers to an object that no longer exists")
    tree: Tree = _shared_tree(stored, parser, names)
    return tree


def casts_of(catalog: Catalog, stored: str) -> Casts:
    """Return the user-defined casts with which a definition is bound. Later CREATE and DROP CAST do not affect them."""
    return catalog.casts if written_text(stored).endswith(USES_CASTS) else _copied_casts(stored)


@lru_cache(maxsize=4000)
def _copied_casts(stored: str) -> Casts:
    copies = [each for each in references_of(stored) if isinstance(each, CastReference)]
    return {(each.source_type, each.target_type): each for each in copies}


def current_names(catalog: Catalog, stored: str) -> Names:
    """Look up the references of a definition."""
    return tuple([_current(catalog, each) for each in references_of(stored)])


def renamed_tree[Tree](stored: str, parser: Callable[[str], Tree], names: Names) -> Tree:
    """Return a new syntax tree of a definition, with these names. An object that does not exist keeps its old one."""
    tree = parser(written_text(stored))
    if names:
        _Renaming(tree).apply([pair for pair in zip(references_of(stored), names, strict=True) if pair[1] is not None])
    nodes = list(ast.nodes(tree))
    casts = {id(node.operand) for node in nodes if isinstance(node, ast.Cast) and node.type.names[-1] != "unknown"}
    for node in nodes:
        if isinstance(node, ast.Constant) and node.kind == "string":
            node.value = literal = StoredLiteral(node.value)
            literal.has_cast = id(node) in casts or node is nodes[0]
    return tree


_shared_tree = lru_cache(maxsize=4000)(renamed_tree)


def attributes_of(item: object) -> Sequence[Column]:
    """Return the columns of a table or view or the attributes of a composite type, including dropped ones."""
    if isinstance(item, CompositeType):
        return item.attributes
    return item.columns if isinstance(item, Table | View) else ()


def value_column(catalog: Catalog, type_oid: int) -> Column:
    """Return the column as which a `ValueReference` of this type is encoded."""
    return Column(number=1, name="", type=type_oid, fields=Types(catalog).stored_fields(type_oid))


def _current(catalog: Catalog, reference: Reference) -> Hashable:
    """Return what a reference stands for in this catalog: the current names or text. None means that it is gone."""
    objects = catalog.objects
    match reference:
        case ColumnReference(oid=0):  # A whole row, which has no name of its own.
            return ""
        case ColumnReference(oid=oid, number=number):
            found = attributes_of(objects.get(oid))[number - 1 : number]
            return (objects[oid].name, found[0].name) if found and not found[0].dropped else None
        # FROM items and rows depend on whole lists of columns. A list without an owner cannot change.
        case ItemReference(row=ColumnList(oid=oid)):
            return (live_columns(objects.get(oid)),)
        case ItemReference(lists=lists):
            return tuple([live_columns(objects.get(each.oid)) if each.oid else each.columns for each in lists])
        # Objects have a schema and a name. A built-in function has no record, and always exists.
        case ObjectReference(kind="function", oid=oid):
            exists = oid in objects or not is_routine(oid)
            return written_name(catalog, function_by_oid(catalog, oid)) if exists else None
        case ObjectReference(kind="type" | "constructor", oid=oid):
            record = catalog.user_type(oid) or catalog.relation_of_type(oid)
            return record and (*Types(catalog).qualified_name(oid), record.name)
        case ObjectReference(kind=kind, oid=oid):
            item: Any = objects.get(oid)
            if kind == "row":
                return item and (item.name, live_columns(item))
            return item and (objects[item.schema].name, item.name)
        case ConstraintReference(oid=oid, constraint=constraint):
            table = objects.get(oid)
            constraints = table.constraints if isinstance(table, Table) else ()
            return next((each.name for each in constraints if each.oid == constraint), None)
        # The cast is not named in the text, so only the existence of its function matters.
        case CastReference(function=oid):
            return "" if oid in objects or not is_routine(oid) else None
        # A literal, such as an enum label, is printed again from its value.
        case ValueReference(type=type_oid, value=value):
            try:
                if isinstance(value, str):
                    value = table_decoder((value_column(catalog, type_oid),))(bytes.fromhex(value))[0]
                return type_by_oid(type_oid).output(value, plain_context(catalog))
            except SqlError:  # The type or one of its labels is missing.
                return None


def live_columns(item: object) -> _Columns:
    """Return (number, name) for those of `attributes_of(item)` that are not dropped."""
    return tuple([(column.number, column.name) for column in attributes_of(item) if not column.dropped])


def unused_name(name: str, used: set[str]) -> str:
    """Return `name` with the first numeric suffix that is not in `used`, and add it there."""
    fresh = next(each for number in count(1) if (each := f"{name[:55]}_{number}") not in used)
    used.add(fresh)
    return fresh


_COLUMN_NODES = (ast.ColumnReference, ast.FieldSelection, ast.FunctionCall, ast.InsertColumn, ast.IndexElement)


class _Renaming:
    """Puts current names into a syntax tree."""

    def __init__(self, tree: object) -> None:
        self.tree = tree
        self.nodes = list(ast.nodes(tree))
        self.by_position: dict[int, list[Any]] = {}
        for node in self.nodes:
            self.by_position.setdefault(node.position, []).append(node)
        self.whole_rows: list[ast.ColumnReference] = []
        self.fields_left: dict[int, Iterator[int]] = {}  # by an assignment's position: the steps still to be renamed
        # The name by which the text refers to each FROM item and target.
        self.ranges: list[tuple[Any, str]] = [(node, name) for node in self.nodes if (name := range_name(node))]

    def at(self, position: int, kinds: Any) -> Any:
        """Return the innermost node of these kinds that has the position."""
        return [node for node in self.by_position[position] if isinstance(node, kinds)][-1]

    def of(self, kinds: Any) -> list[Any]:
        return [node for node in self.nodes if isinstance(node, kinds)]

    def apply(self, references: Sequence[tuple[Reference, Any]]) -> None:
        """Rewrite the tree with the current names. `references` pairs each reference with the result of `_current`."""
        # First note what the renames could disturb, while the tree still has the old names.
        unnamed = [(node, label(node.expression, {})) for node in self.of(ast.Target) if not node.alias]
        columns = [(each, now) for each, now in references if isinstance(each, ColumnReference)]
        self.whole_rows = [self.at(each.position, ast.ColumnReference) for each, _ in columns if not each.oid]
        items = [(each, now) for each, now in references if isinstance(each, ItemReference) and each.lists]
        changed = [(each, now) for each, now in items if now != tuple([one.columns for one in each.lists])]
        aliased = self._alias_columns(changed, [each for each, _ in columns if each.oid]) if changed else set()
        column_names = {name for _, now in items for listed in now for _, name in listed}

        # `bare` has the unqualified column names that will change. A new name could be captured by another table.
        own: dict[str, str] = {}
        outer = [(self.at(each.position, _COLUMN_NODES), now) for each, now in columns if each.oid and not each.item]
        bare = [
            (node, table)
            for node, (table, name) in outer
            if isinstance(node, ast.ColumnReference) and len(node.names) == 1 and node.names != [name]
        ]

        # Rename the objects and columns. The definition's own table or routine (`own`) is renamed in the qualifiers.
        for reference, now in references:
            if isinstance(reference, ObjectReference) and reference.kind == "row":
                own[reference.name] = now[0]
                column_names.update([name for _, name in now[1]])
            elif not isinstance(reference, ColumnReference) or (reference.oid and reference.item not in aliased):
                self._rename(reference, now)
        self._rename_ranges({old: new for old, new in own.items() if old != new})

        # Keep the meaning: qualify those names, distinguish a whole row from a column that now has its name, and give
        # an alias to each output column whose default name has changed.
        for node, table in bare:
            self._qualify(node, table, {id(each) for each, _ in outer})
        for node in self.whole_rows:
            if len(node.names) == 1 and not node.star and node.names[0] in column_names:
                node.star = True
                replace_node(self.nodes, node, ast.Coalesce([node]))  # In a list, a bare star would be expanded.
        for target, name in unnamed:
            if label(target.expression, {}) != name and not ast.is_star(target.expression):
                target.alias = name

    def _rename(self, reference: Reference, now: Any) -> None:
        position = reference.position
        match reference:
            case ObjectReference(kind="relation"):
                name = self.at(position, ast.RelationName)
                for node in self.of(ast.ColumnReference):
                    if _qualifier(node)[-2:] == [name.schema, name.name]:
                        node.names[len(_qualifier(node)) - 2] = now[0]
                name.catalog, (name.schema, name.name) = None, now
            case ObjectReference(kind="type"):
                written = self.at(position, ast.TypeName)
                written.names = [now[0], now[2]]
                if now[1] != now[2]:  # Another type can take the name of an array type.
                    written.dimensions = [-1]
            case ObjectReference(kind="function" | "constructor"):
                call = self.at(position, ast.FunctionCall)
                call.names, call.oid, call.shown_casts = list(now[:2]), reference.oid, reference.shown_casts
            case ObjectReference(kind="collation"):
                ast.collation_of(self.at(position, (ast.Collate, ast.RecordColumn)))[:] = now
            case ObjectReference(kind="operator"):
                operator = self.at(position, (ast.Operator, ast.Quantified, ast.OperatorName))
                operator.schema = operator.schema and now[0]
            case ConstraintReference():
                self.at(position, ast.ConflictTarget).constraint = now
            case ValueReference():
                self.at(position, ast.Constant).value = now
            case ItemReference(row=ColumnList(columns=columns)) if dict(columns).keys() != dict(now[0]).keys():
                row = self.at(position, ast.Row)
                elements = dict(zip(dict(columns), row.elements, strict=True))
                added = ast.Constant("null", position=ADDED_FIELD)
                row.elements, row.explicit = [elements.get(number, added) for number, _ in now[0]], True
            case ColumnReference(is_step=True):
                steps = self.at(position, ast.InsertColumn).steps
                fields = (place for place, step in enumerate(steps) if isinstance(step, str))
                steps[next(self.fields_left.setdefault(position, fields))] = now[1]
            case ColumnReference():
                node = self.at(position, _COLUMN_NODES)
                if isinstance(node, ast.ColumnReference):
                    node.names[-1] = now[1]
                elif not isinstance(node, ast.FunctionCall):
                    node.name = now[1]
                elif node.names != [now[1]]:  # The new name may be that of a function.
                    replace_node(self.nodes, node, ast.FieldSelection(node.arguments[0], now[1]))

    def _qualify(self, column: ast.ColumnReference, table: str, own: set[int]) -> None:
        """Qualify a renamed column of a policy's row or a statement's target, which cannot have column aliases.

        FROM items that hide the qualifier get another name. `own` has the `id` of all column names of such rows.
        """
        around = [each for each in self.of(ast.Statement) if any(node is column for node in ast.nodes(each))]
        writes = [getattr(each, "target", each) for each in around if not isinstance(each, ast.Select)]
        if not any(map(from_items, around)) or not (writes or isinstance(self.tree, ast.Expression)):
            return
        name = (writes and range_name(writes[-1])) or table
        column.names.insert(0, name)
        hiding = next((each for each in around if name in map(range_name, ast.nodes(from_items(each)))), None)
        fresh = unused_name(name, {range_name(item) or "" for item, _ in self.ranges})
        for node in list(ast.nodes(hiding)):
            if isinstance(node, ast.ColumnReference) and id(node) not in own:
                width = len(_qualifier(node)) or sum(node is each for each in self.whole_rows)
                if node.names[:width][-1:] == [name]:
                    node.names[:width] = [fresh]
            elif isinstance(node, ast.Locking):
                node.relations = [ast.RelationName(fresh) if each.name == name else each for each in node.relations]
            elif range_name(node) == name and not any(node is each for each in writes):
                self._name_item(node, fresh)

    def _name_item(self, item: Any, name: str) -> None:
        if isinstance(item, ast.JoinItem) and item.alias is None:
            item.using_alias = name
        else:
            item.alias = ast.Alias(name, item.alias.columns if item.alias else [])

    def _alias_columns(
        self, changed: Sequence[tuple[ItemReference, Sequence[_Columns]]], columns: Iterable[ColumnReference]
    ) -> set[int]:
        """Give column aliases to the FROM items whose new names could be misread, and return their positions."""
        followed = {each.position for each in columns}
        written = self.of(ast.ColumnReference | ast.FieldSelection)
        # These names do not follow a rename, and only these can be captured by a new column.
        fixed = {name for join in self.of(ast.JoinItem) for name in join.using}
        fixed |= {
            node.name for node in written if isinstance(node, ast.FieldSelection) and node.position not in followed
        }
        every = fixed | {label(node, {}) for node in written}
        has_several_rows = len(self.ranges) > 1 or isinstance(self.tree, ast.Expression)  # A policy has its own.
        exposed = fixed | {
            node.names[-1]
            for node in self.of(ast.ColumnReference)
            if node.names and (node.position not in followed or (len(node.names) == 1 and has_several_rows))
        }
        labels = {target.alias or label(target.expression, {}) for target in self.of(ast.Target)}
        joins = [(join.alias, join_leaves(join)) for join in self.of(ast.JoinItem) if join.alias is not None]
        # The items that are read as a whole. "" stands for all.
        whole = {"".join(node.names[-1:]) for node in self.of(ast.ColumnReference) if node.star}
        whole.update([node.names[0] for node in self.whole_rows])
        aliased = set()
        for reference, now in changed:
            item, name = next(pair for pair in self.ranges if _item_position(pair[0]) == reference.position)
            known = [dict(each.columns) for each in reference.lists]
            pairs = [(old.get(number), new) for old, listed in zip(known, now, strict=True) for number, new in listed]
            renamed = [(old, new) for old, new in pairs if old != new]
            around = [alias for alias, leaves in joins if any(leaf is item for leaf in leaves)]
            # The row of a join or of several functions has no named type that could gain fields.
            records = {alias.name for alias in around} | ({name} if len(known) > 1 else set())
            is_record = bool(records) and not whole.isdisjoint({"", *records})
            may_be_hidden = sum(other == name for _, other in self.ranges) > 1
            if not (
                around
                or is_record
                or (may_be_hidden and any(old in exposed for old, _ in renamed))
                or (item.alias is not None and item.alias.columns)
                or any(old in fixed or new in exposed or (old and new in labels) for old, new in renamed)
            ):
                continue
            aliased.add(reference.position)
            used = every | {old for listed in known for old in listed.values()}
            shown = [old or (new if new not in used else unused_name(new, used)) for old, new in pairs]
            used.update(shown)
            item.alias = ast.Alias(self._distinct_name(item, name) if may_be_hidden else name, shown)
            then = {(at, number): old for at, listed in enumerate(known) for number, old in listed.items()}
            keys = [(at, number) for at, listed in enumerate(now) for number, _ in listed]
            if keys != list(then) and (is_record or any(alias.columns for alias in around)):  # Positions matter.
                shown[:] = [unused_name(each, used) if each in shown[:at] else each for at, each in enumerate(shown)]
                inner = dict(zip(keys, shown, strict=True))
                self._keep_columns(item, list(then.values()), [inner.get(key) for key in then])
        return aliased

    def _distinct_name(self, item: Any, name: str) -> str:
        """Return a name for an item's alias. Only without aliases can `s1.t` and `s2.t` be in one FROM clause."""
        if not isinstance(item, ast.TableItem) or item.alias is not None:
            return name
        for statement in self.of(ast.Statement):
            items = [
                getattr(statement, "target", None),
                *[leaf for each in from_items(statement) for leaf in join_leaves(each, into_aliases=False)],
            ]
            if any(each is item for each in items) and list(map(range_name, items)).count(name) > 1:
                # Another table in the item's statement has the same name, so the item needs an unused one.
                fresh = unused_name(name, {each for _, each in self.ranges})
                self.ranges = [(each, fresh if each is item else old) for each, old in self.ranges]
                # An alias hides the table's name, so `schema.table.column` must become `alias.column`.
                for node in ast.nodes(statement):
                    if isinstance(node, ast.ColumnReference) and _qualifier(node)[-2:] == [item.relation.schema, name]:
                        node.names[: len(_qualifier(node))] = [fresh]
                return fresh
        return name

    def _keep_columns(
        self, item: ast.TableItem | ast.FunctionItem, names: Sequence[str], sources: Sequence[str | None]
    ) -> None:
        """Replace a FROM item with a subquery that has exactly the columns that the item once had."""
        assert item.alias is not None
        values = [ast.ColumnReference([name]) if name else ast.Constant("null") for name in sources]
        query = ast.Select(targets=list(map(ast.Target, values, names, strict=False)), from_=[item])
        wrapped = ast.SubqueryItem(query, ast.Alias(item.alias.name), lateral=isinstance(item, ast.FunctionItem))
        replace_node(self.nodes, item, wrapped)
        self.ranges.append((wrapped, item.alias.name))

    def _rename_ranges(self, forced: dict[str, str]) -> None:
        """Make qualifiers follow the renames of relations where that is unambiguous, and add aliases elsewhere.

        Renaming every FROM item and qualifier of one name to an unused name never changes the meaning.

        Args:
            forced: The old and new name of the definition's own table or routine, which cannot have an alias.
        """
        # Collect the names that refer to FROM items: qualifiers, whole rows, and FOR UPDATE OF.
        qualified = [
            (node.names, len(_qualifier(node)) - 1) for node in self.of(ast.ColumnReference) if _qualifier(node)
        ]
        qualified += [(node.names, 0) for node in self.whole_rows if not _qualifier(node)]
        locked = [name for clause in self.of(ast.Locking) for name in clause.relations]
        needed = {names[0] for names, place in qualified if not place} | {each.name for each in locked}
        used = needed | {name for _, name in self.ranges}

        # Choose the new names. An item follows its relation if the name is free and all items of the old name agree.
        mapping = dict(forced)
        mapping.update({new: unused_name(new, used) for new in forced.values() if new in used})
        used.update(forced.values())
        for item, old in self.ranges:
            new = _own_name(item)
            is_alone = all(_own_name(other) == new for other, name in self.ranges if name == old)
            if not isinstance(item, ast.FunctionItem) and new not in used and old not in mapping and new and is_alone:
                mapping[old] = new
                used.add(new)

        # An item whose name now differs from its relation's needs an alias, which also replaces `schema.table`.
        for item, old in self.ranges:
            name, own = mapping.get(old, old), _own_name(item)
            if own is None or (name != own and (isinstance(item, ast.FunctionItem) or old in needed or own in used)):
                self._name_item(item, name)
            relation: Any = getattr(item, "relation", None)
            for names, place in qualified if relation is not None else ():
                if place and names[place - 1 : place + 1] == [relation.schema, old]:
                    names[: place + 1] = [old] if item.alias else [relation.schema, relation.name]

        for names, _ in qualified:
            if len(names) <= 2 or names[0] in forced:
                names[0] = mapping.get(names[0], names[0])
        for each in locked:
            each.name = mapping.get(each.name, each.name)


def replace_node(parents: Iterable[ast.Node], old: ast.Node, new: ast.Node) -> None:
    """Replace a child of any of these nodes."""
    for parent in parents:
        for field in parent.__struct_fields__:
            setattr(parent, field, _replaced(getattr(parent, field), old, new))


def from_items(node: ast.Node) -> list[ast.FromItem]:
    """Return the FROM or USING list of a statement, or [] for other nodes."""
    if isinstance(node, ast.Merge):
        return [node.source]
    return node.using if isinstance(node, ast.Delete) else getattr(node, "from_", [])


def _replaced(value: object, old: ast.Node, new: ast.Node) -> object:
    if isinstance(value, list):
        value[:] = [_replaced(each, old, new) for each in value]
    return new if value is old else value


def _qualifier(node: ast.ColumnReference) -> list[str]:
    return node.names if node.star else node.names[:-1]


def _own_name(item: Any) -> str | None:
    """Return the name that a FROM item or target has of itself, or None if it has an alias or no name."""
    if item.alias is not None:
        return None
    if isinstance(item, ast.FunctionItem):
        return label(item.calls[0].call, {})
    return item.relation.name if isinstance(item, ast.TableItem | ast.Insert) else None


def range_name(node: Any) -> str | None:
    """Return the name that qualifies the columns of a FROM item or an INSERT's target, or None for other nodes."""
    if not isinstance(node, ast.FromItem | ast.Insert):
        return None
    item: Any = node
    return item.alias.name if item.alias is not None else _own_name(item) or getattr(item, "using_alias", None)


def _item_position(item: Any) -> int:
    position: int = item.relation.position if isinstance(item, ast.TableItem | ast.Insert) else item.position
    return 0 if isinstance(item, ast.JoinItem) else position


def join_leaves(item: ast.FromItem, *, into_aliases: bool = True) -> list[ast.FromItem]:
    """Return the items that a FROM item joins, or the item itself. `into_aliases` also opens a join with an alias."""
    if isinstance(item, ast.JoinItem) and (into_aliases or item.alias is None):
        return [leaf for side in (item.left, item.right) for leaf in join_leaves(side, into_aliases=into_aliases)]
    return [item]
