"""Finds the references of a definition, by binding its text and recording what each name means.

`storage.catalog.references` describes them, and `definitions.py` applies them.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from itertools import groupby
from typing import Any

from frontend.builtin.procs import Operator
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.sql import binder
from frontend.sql.binder.coercion import coerce_to
from frontend.sql.binder.definitions import PARSERS, attributes_of, casts_of, live_columns, stored_tree, value_column
from frontend.sql.binder.scopes import FunctionSource
from frontend.sql.binder.statement import ResolvedShorthand, StatementBinding, Variables
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from frontend.sql.plan import logical
from frontend.sql.plan.virtual_relations import SystemRelations
from frontend.types import oids
from frontend.types.collations import find_collation
from storage.catalog import type_oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import FIRST_USER_OID, CatalogObject, CompositeType, Domain, Index, Routine, Table, View
from storage.catalog.references import (
    SEPARATOR,
    CastReference,
    ColumnList,
    ColumnReference,
    ConstraintReference,
    Definition,
    ItemReference,
    ObjectReference,
    Reference,
    ValueReference,
    references_of,
    written_text,
)
from storage.encoding.arrays import ShiftedArray
from storage.encoding.rows import row_encoder

OBJECT_TYPES = frozenset(
    {oids.REGCLASS, oids.REGTYPE, oids.REGPROC, oids.REGPROCEDURE, oids.REGNAMESPACE, oids.REGCOLLATION}
    | {oids.REGCONFIG, oids.REGDICTIONARY, oids.REGROLE}
)
"""The types whose values are the OIDs of objects that can be renamed."""


def parameters_of(routine: Routine, tree: object) -> Variables:
    """Describe a routine's parameters, and the names in a stored statement that begin with one, to the binder."""
    numbers = {each.name: number for number, each in enumerate(routine.inputs, 1) if each.name}
    references: dict[tuple[str, ...], tuple[int, tuple[str, ...]]] = {
        (f"${number}",): (number, ()) for number in range(1, len(routine.inputs) + 1)
    }
    for names in [
        tuple(node.names) for node in ast.nodes(tree) if isinstance(node, ast.ColumnReference) and node.names
    ]:
        own = names[1:] if names[0] == routine.name and len(names) > 1 and names[1] in numbers else names
        if own[0] in numbers:
            references[names] = numbers[own[0]], own[1:]
    columns = [logical.Column(id=0, name=each.name, type=each.type) for each in routine.inputs]
    return Variables(columns, references, {}, stored=routine.body)


def known_references(
    catalog: Catalog, system: SystemRelations, context: Context, holder: CatalogObject, definition: Definition
) -> Sequence[Reference]:
    """Return a definition's references. Find them if it has none, as far as its text can still be bound."""
    if SEPARATOR in definition.stored:
        return references_of(definition.stored)
    tree = stored_tree(catalog, definition.stored, PARSERS.get(definition.part, parse_expression))
    bindings = bind_definition(catalog, system, context, holder, definition, tree)
    return find_references(holder, definition, catalog, bindings)


def bind_definition(
    catalog: Catalog,
    system: SystemRelations,
    context: Context,
    holder: CatalogObject,
    definition: Definition,
    tree: Any,
) -> list[Recording]:
    """Bind the tree of one of the definitions of `holder`, or each of its statements."""
    own = catalog.objects[definition.table] if definition.table else holder
    bindings = []
    for part in tree if isinstance(tree, list) else [tree]:
        variables = parameters_of(own, part) if definition.part == "body" and isinstance(own, Routine) else None
        binding = Recording(catalog, system, context, variables, part)
        binding.casts = casts_of(catalog, definition.stored)
        binding.error = binder.bind_stored(binding, own, part, is_trigger=definition.part == "trigger")
        if isinstance(part, ast.Expression if binding.casts else ast.Row | ast.ArrayConstructor) and not binding.error:
            try:
                for type_oid in set(_assigned_types(holder, definition)):
                    if binding.spelling.rows.get(part.position):
                        raise unsupported("one row as the default of different types", hint="Cast each row.")
                    coerce_to(binding, binding.spelling.values[id(part)][2], type_oid, -1, "a")
            except SqlError as error:
                binding.error = error
        bindings.append(binding)
    return bindings


def _assigned_types(holder: CatalogObject, definition: Definition) -> list[int]:
    """Return the types to which an expression is converted when it is used."""
    is_predicate = isinstance(holder, Index) and holder.predicate == definition.stored
    if is_predicate or definition.part in ("constraint", "policy", "trigger", "publication entry"):
        return [oids.BOOL]
    if isinstance(holder, Routine):
        text = written_text(definition.stored)
        return [each.type for each in holder.parameters if written_text(each.default or "") == text]
    if definition.part in ("default", "column"):
        return [attributes_of(holder)[definition.number - 1].type]
    return [holder.type] if isinstance(holder, Domain) else []


def find_references(
    holder: CatalogObject, definition: Definition, catalog: Catalog, bindings: Sequence[Recording]
) -> list[Reference]:
    """Return the references of a definition, given the result of `bind_definition`."""
    own = catalog.objects[definition.table] if definition.table else holder
    found = [each for binding in bindings for each in binding.references()]
    has_rows = any(isinstance(each, ColumnReference) and not each.oid for each in found)
    trees = [binding.tree for binding in bindings]
    if (definition.table or definition.part == "body") and (has_rows or _qualifies(trees, own.name)):
        found.append(ObjectReference(0, "row", own.oid, "" if definition.part == "trigger" else own.name))
    return found


def _qualifies(tree: object, name: str) -> bool:
    """Check whether a name qualifies a column."""
    return any(
        isinstance(node, ast.ColumnReference) and name in (node.names if node.star else node.names[:-1])
        for node in ast.nodes(tree)
    )


class Recording(StatementBinding):
    """A binding of stored text that can tell afterward what its names have meant."""

    spelling: ResolvedShorthand
    error: SqlError | None = None
    expands_views = False

    def __init__(
        self, catalog: Catalog, system: SystemRelations, context: Context, variables: Variables | None, tree: ast.Node
    ) -> None:
        super().__init__(catalog, (), system, context, variables=variables)
        self.row_security, self.spelling = False, ResolvedShorthand()
        self.tree = tree
        self.extensions: dict[int, int] = {}
        self.on_builtin_types: set[int] = set()  # No type makes the text depend on these operators' extensions.
        self.item_of: dict[int, tuple[int, int, int]] = {}

    def use_operator(self, operator: Operator, position: int) -> None:
        extension = self.catalog.extensions.get(operator.name.partition(".")[0])
        if extension is not None and not self.view_depth:
            self.extensions[position] = extension.oid
            if not any(map(type_oids.is_user_type, (operator.left, operator.right))):
                self.on_builtin_types.add(position)

    def meanings(self) -> dict[int, Hashable]:
        """Return, by text position, the results of binding that no change of a relation or type may affect."""
        spelling = self.spelling
        found: dict[int, Hashable] = {}
        for node in ast.nodes(self.tree):
            position = node.position
            if id(node) in spelling.stars:
                found[position] = tuple([name for name, _ in spelling.stars[id(node)][1]])
            elif position in spelling.rows:
                found[position] = tuple(dict(live_columns(self._row_owner(spelling.rows[position]))))
            elif isinstance(node, ast.FieldSelection):  # `(row).function` is a call unless there is such a field.
                found[-position] = isinstance(spelling.values.get(id(node), (None,))[-1], logical.Call)
            elif isinstance(node, ast.ColumnReference):
                # A name that is captured moves to another query level, or was no column before.
                value = spelling.values.get(id(node), (None,))[-1]
                level, depth = self.owners.get(value.id) if isinstance(value, logical.ColumnRef) else None, 0
                while level is not None:
                    level, depth = level.parent, depth + 1
                item, column = spelling.scoped.get(position, (None, None))
                is_call = column is None and len(node.names) > 1  # `join.function` passes the whole row.
                found[position] = depth, len(item.columns) if item and item.join and is_call else 0
        for position, (type_oid, literal) in spelling.literals.items():
            if (relation := self.catalog.relation_of_type(type_oid)) is not None:
                found[position] = tuple(dict(live_columns(relation))), repr(literal)
        return found

    def references(self) -> list[Reference]:
        """Return the references of the tree that has been bound."""
        nodes = list(ast.nodes(self.tree))
        targets = {id(node.target) for node in nodes if isinstance(node, ast.Update | ast.Delete)}
        items = [
            node for node in nodes if isinstance(node, ast.TableItem | ast.FunctionItem) and id(node) not in targets
        ]
        casts = [self.casts[pair] for pair in sorted(self.spelling.casts)]
        return [
            *[CastReference(0, c.source_type, c.target_type, c.function, c.context, c.method) for c in casts],
            *[each for item in items for each in self._item(item)],
            *[each for node in nodes for each in self._node(node)],
        ]

    def _relation(self, name: ast.RelationName) -> Any:
        schema = None if name.schema is None else self.catalog.schema(name.schema)
        return None if schema is None else self.catalog.relation(schema.oid, name.name)

    def _row_owner(self, type_oid: int) -> Table | View | CompositeType | None:
        """Return the object that defines the fields of a type, or None."""
        base = self.types.base(type_oid)[0]
        made = self.catalog.user_type(base)
        return made if isinstance(made, CompositeType) and made.oid == base else self.types.row_relation(base)

    def _item(self, item: ast.TableItem | ast.FunctionItem) -> Iterator[Reference]:
        """Yield the reference that records the columns of a FROM item, if a catalog object defines any of them."""
        position = item.relation.position if isinstance(item, ast.TableItem) else item.position
        source, scope = self.spelling.items.get(position, (None, []))

        # For each column, find the object that defines it, and its place among that object's columns. ROWS FROM can
        # combine several row types, and the extra entry is for WITH ORDINALITY.
        if isinstance(source, FunctionSource):
            owners = [(self._row_owner(type_oid), place) for type_oid, place in source.fields] + [(None, 0)]
        else:
            relation = self._relation(item.relation) if isinstance(item, ast.TableItem) else None
            owners = [(relation if attributes_of(relation) else None, place) for place in range(len(scope))]

        # `index - place` is where an owner's columns begin, which keeps two adjacent uses of one row type apart.
        described = []
        for index, (column, (owner, place)) in enumerate(zip(scope, owners, strict=False)):
            live = [each.number for each in attributes_of(owner) if not each.dropped]
            described.append(
                ((owner.oid if owner else 0, index - place), (live[place] if owner else place, column.name))
            )
            if owner is not None:
                self.item_of[id(column)] = owner.oid, live[place], position

        lists = [
            ColumnList(oid, tuple([column for _, column in group]))
            for (oid, _), group in groupby(described, key=lambda pair: pair[0])
        ]
        if any(each.oid for each in lists):
            yield ItemReference(position, tuple(lists))

    def _column(self, position: int, owner: Any, name: object, *, is_step: bool = False) -> Iterator[Reference]:
        for column in attributes_of(owner):
            if column.name == name and not column.dropped:
                yield ColumnReference(position, owner.oid, column.number, is_step=is_step)

    def _field(self, position: int, operand: ast.Expression, name: str | None) -> Iterator[Reference]:
        if id(operand) in self.spelling.values:
            yield from self._column(position, self._row_owner(self.spelling.values[id(operand)][2].type), name)

    def _node(self, node: ast.Node) -> Iterator[Reference]:
        """Yield the references that one syntax node makes by itself, without those of its children."""
        position, spelling = node.position, self.spelling
        # Built-in collations and types cannot be renamed or dropped, so they need no reference.
        if written := ast.collation_of(node):
            collation = find_collation(self.catalog, (), written)
            if collation is not None and collation.oid >= FIRST_USER_OID:
                yield ObjectReference(position, "collation", collation.oid)

        match node:
            case ast.RelationName() if (relation := self._relation(node)) is not None:
                yield ObjectReference(position, "relation", relation.oid)
            case ast.TypeName() if (oid := self.types.lookup(node.names, ()) or 0) >= FIRST_USER_OID:
                yield ObjectReference(position, "type", oid)
            # A call is one of three things: a function, a cast written as `type(x)`, or a field written as
            # `field(row)`.
            case ast.FunctionCall() if position in spelling.calls:
                if position in spelling.functions and node.names[-2:-1] not in (["sys"], ["information_schema"]):
                    yield ObjectReference(position, "function", spelling.calls[position], "", node.shown_casts)
            case ast.FunctionCall() if (oid := self.types.lookup(node.names, ()) or 0) >= FIRST_USER_OID:
                yield ObjectReference(position, "constructor", oid, "", node.shown_casts)
            case ast.FunctionCall(arguments=[operand]):
                yield from self._field(position, operand, node.names[-1])
            case ast.Operator() | ast.Quantified() | ast.OperatorName() if position in (
                self.extensions if node.schema else self.on_builtin_types
            ):
                yield ObjectReference(position, "operator", self.extensions[position])
            case ast.FieldSelection():
                yield from self._field(position, node.operand, node.name)
            case ast.ColumnReference():
                yield from self._column_reference(node)
            # A literal can name objects too, as a regclass value or an enum label does.
            case ast.Constant(kind="string") if position in spelling.literals:
                yield from self._value(position, *spelling.literals[position])
            # A ROW(…) that is converted to a named row type depends on the fields of that type.
            case ast.Row() if position in spelling.rows and not ast.has_star(node):
                if (owner := self._row_owner(spelling.rows[position])) is not None:
                    yield ItemReference(position, (), ColumnList(owner.oid, live_columns(owner)))
            # Target columns are not expressions, so no case above sees them.
            case ast.Insert():
                yield from self._targets(node.relation, node.columns, node.on_conflict)
            case ast.Update():
                yield from self._targets(node.target.relation, [c for each in node.assignments for c in each.columns])

    def _column_reference(self, node: ast.ColumnReference) -> Iterator[Reference]:
        value = self.spelling.values[id(node)][2] if id(node) in self.spelling.values else None
        item, column = self.spelling.scoped.get(node.position, (None, None))
        if id(column) in self.item_of:
            yield ColumnReference(node.position, *self.item_of[id(column)])
        elif item is not None and column is None:
            yield ColumnReference(node.position, 0, 0)
        elif item is not None and column is not None and (item.source or item.relation_oid):  # Not a join's alias.
            yield from self._column(
                node.position, self.catalog.objects.get(column.relation_oid or item.relation_oid), column.name
            )
        elif isinstance(value, logical.FieldSelect) and isinstance(value.operand, logical.ParameterRef):
            yield from self._column(node.position, self._row_owner(value.operand.type), node.names[-1])

    def _value(self, position: int, type_oid: int, value: Any) -> Iterator[Reference]:
        member = self.types.base(self.types.element(type_oid) or type_oid)[0]
        if member in OBJECT_TYPES and not isinstance(value, ShiftedArray):
            yield ValueReference(position, type_oid, value)
        elif member in OBJECT_TYPES or (type_oids.is_user_type(member) and type_oids.number_of(member)):
            encoded = row_encoder((value_column(self.catalog, type_oid),))([value])
            yield ValueReference(position, type_oid, encoded.hex())

    def _steps(self, target: ast.InsertColumn, type_oid: int) -> Iterator[Reference]:
        """Yield a reference for each field in the path of an assignment to a column of this type."""
        for name in [step for step in target.steps if isinstance(step, str)]:
            owner = self._row_owner(self.types.subscripted(type_oid) or type_oid)
            for field in attributes_of(owner):
                if field.name == name and not field.dropped:
                    yield from self._column(target.position, owner, name, is_step=True)
                    type_oid = field.type

    def _targets(
        self, name: ast.RelationName, columns: Sequence[ast.InsertColumn], conflict: ast.OnConflict | None = None
    ) -> Iterator[Reference]:
        """Yield references for the columns that an INSERT or UPDATE assigns to, and for the target of ON CONFLICT."""
        relation = self._relation(name)
        assignments = conflict.assignments or () if conflict else ()
        for target in (*columns, *[column for each in assignments for column in each.columns]):
            yield from self._column(target.position, relation, target.name)
            # `column.field = …` also names fields of the column's type.
            for column in attributes_of(relation) if target.steps else ():
                if column.name == target.name and not column.dropped:
                    yield from self._steps(target, column.type)

        # The conflict target names either columns or, with ON CONSTRAINT, a constraint.
        if conflict is not None and conflict.target is not None:
            for element in conflict.target.elements:
                yield from self._column(element.position, relation, element.name)
            for constraint in getattr(relation, "constraints", ()):
                if relation is not None and constraint.name == conflict.target.constraint:
                    yield ConstraintReference(conflict.target.position, relation.oid, constraint.oid)
