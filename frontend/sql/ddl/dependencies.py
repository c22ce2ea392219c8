"""Dependency tracking for DROP: the 2BP01 error of RESTRICT and the notices of CASCADE.

Dependencies are not stored. They are derived from the catalog records when an object is dropped. Messages describe
objects as PostgreSQL does ("constraint c on table t"). A dropped object has three kinds of dependents:

- Its own parts (a table's indexes and constraints, sequences owned by its columns), which are dropped silently.
- Other objects that need it (views, foreign keys of other tables, defaults that use a sequence). RESTRICT raises an
  error for them; CASCADE drops them with a notice.
- The contents of a schema, which are treated like the previous kind.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from collections.abc import Sequence as Items
from dataclasses import dataclass
from functools import partial

import msgspec

from frontend.builtin.extensions import EXTENSION_CLASSES
from frontend.builtin.installed_extensions import contents_of, installed_functions
from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import written_name
from frontend.builtin.procs import proc_by_oid
from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.evaluation.ddl_report import Address
from frontend.sql.binder.definitions import attributes_of
from frontend.sql.binder.references import known_references
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment
from frontend.sql.ddl.extension_members import extension_of
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.stored.attributes import dropped_column, refresh_column_fields, with_column
from frontend.sql.ddl.stored.definitions import record_of
from frontend.sql.ddl.table_parts import constraints, partition_keys
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.dependencies import PART_CLASSES
from frontend.sql.system_catalog.identities import address_of
from frontend.sql.system_catalog.members import member_name
from frontend.sql.system_catalog.object_ddl import qualified_name
from frontend.sql.system_catalog.publications import needed_columns
from frontend.sql.system_catalog.relations import ATTRDEF_OID, CLASS_OID, default_oid, extension_class
from frontend.sql.system_catalog.triggers import all_triggers
from frontend.sql.text_search import objects as text_search
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    TRAITS,
    AnyView,
    CatalogObject,
    Collation,
    Column,
    CompositeType,
    Constraint,
    Domain,
    Extension,
    Index,
    KeyPart,
    MaterializedView,
    Policy,
    Publication,
    Relation,
    Routine,
    SchemaMember,
    Table,
    TextSearchConfiguration,
    Trigger,
    UserCast,
    UserRange,
    UserType,
    View,
)
from storage.catalog.partitions import partitions_of, references_to, with_orphans_local
from storage.catalog.references import (
    SEPARATOR,
    ColumnReference,
    Definition,
    Reference,
    definitions_of,
    references_of,
    used_oids,
)
from storage.catalog.type_oids import element_of

NOTICE_LINES_MAX = 100
_WHOLE_OBJECTS = {traits.family for traits in TRAITS.values()}


@dataclass(frozen=True)
class DropTarget:
    """An object to drop, or a part of one: a column, constraint, default, publication entry or extension function.

    Attributes:
        part: Depends on `kind`. The attribute number of a column or default; the OID of a constraint, policy, function
            or publication entry; or the type OID of an operator class.
    """

    # The `Traits.family` of a whole object, or one of: attribute, function, operator class, column, constraint, policy,
    # trigger, default, publication entry.
    kind: str
    oid: int
    part: int = 0

    @staticmethod
    def of(item: CatalogObject) -> DropTarget:
        """Return the target for a whole object."""
        return DropTarget(TRAITS[type(item)].family, item.oid)


def _oldest_first(item: DropTarget) -> int:
    """Return the sort key for dependents. PostgreSQL lists them in OID order."""
    return item.part if item.kind in ("constraint", "policy", "trigger", "publication entry") else item.oid


def _key_parts(item: CatalogObject) -> tuple[KeyPart, ...]:
    """Return the key of an index or of a partitioned table."""
    if isinstance(item, Table) and item.partition_key is not None:
        return item.partition_key.parts
    return item.key if isinstance(item, Index) else ()


def users_of(catalog: Catalog, used: int | tuple[int, int], name: str = "") -> list[DropTarget]:
    """Return what has a definition that uses an object, or a column given as (OID, attribute number).

    Args:
        name: The object's name, if it has no record.
    """
    if not name:
        name = (
            attributes_of(catalog.objects[used[0]])[used[1] - 1]
            if isinstance(used, tuple)
            else catalog.relation_of_type(used) or catalog.objects[used]
        ).name
    word = re.split(r"""["'\\]""", name)[0]
    oid = used[0] if isinstance(used, tuple) else used
    relation = catalog.relation_of_type(oid)
    found = [
        _target(holder, definition)
        for holder in catalog.mentioning(oid if relation is None else relation.oid)
        for definition in definitions_of(holder)
        if used in _uses(catalog, references_of(definition.stored))
    ]
    for holder in catalog.naming([word]):
        for definition in definitions_of(holder):
            if SEPARATOR not in definition.stored and "." in definition.stored and word in definition.stored:
                references = known_references(catalog, registry, plain_context(catalog), holder, definition)
                found += [_target(holder, definition)] * (used in _uses(catalog, references))
    return found


def _uses(catalog: Catalog, references: Items[Reference]) -> set[int | tuple[int, int]]:
    """Return the OIDs of the objects, with element types for array types, and the columns as (OID, number)."""
    found: set[int | tuple[int, int]] = set()
    for oid in used_oids(references):
        relation = catalog.relation_of_type(oid)
        found.add(element_of(oid) or oid if relation is None else relation.type)
    return found | {(each.oid, each.number) for each in references if isinstance(each, ColumnReference) and each.oid}


def _target(item: CatalogObject, definition: Definition) -> DropTarget:
    """Return what is dropped together with an object that a definition of `item` uses."""
    return DropTarget(definition.part, item.oid, definition.number) if definition.number else DropTarget.of(item)


class Removal:
    """One DROP operation: collects the dependents of its targets, rejects or reports them, and drops everything.

    Args:
        cascade: Also drop the objects that depend on the targets. If False, such objects cause error 2BP01.
    """

    def __init__(self, environment: DdlEnvironment, *, cascade: bool) -> None:
        self.environment = environment
        self.cascade = cascade
        self.catalog = environment.draft.catalog
        self._targets: list[DropTarget] = []
        self._chosen: dict[DropTarget, None] = {}  # In order of discovery.
        self._silent: set[DropTarget] = set()
        self._causes: dict[DropTarget, DropTarget] = {}

    def add(self, target: DropTarget) -> None:
        """Add an object that the statement names explicitly."""
        self._targets.append(target)
        self._chosen[target] = None
        self._silent.add(target)

    def run(self, *targets: DropTarget) -> None:
        """Drop these and the added targets with their dependents. Without `cascade`, dependents raise 2BP01."""
        for target in targets:
            self.add(target)
        for target in self._targets:
            if (extension := self._extension(target)) and extension not in self._chosen:
                raise names.required_by(self.describe(target), self.describe(extension))
        self._collect()

        # Parts and named targets need no mention. Anything else requires CASCADE, and is then reported.
        others = [item for item in self._chosen if item not in self._silent and not self._covered(item)]
        if others and not self.cascade:
            raise self._refusal(others)
        if others:
            self._announce(others)

        if DropTarget("extension", running := self.environment.draft.extension) in self._chosen:
            name = self.catalog.objects[running].name
            raise SqlError("55000", f'cannot drop extension "{name}" because it is being modified')
        for item in self._chosen:
            relation = self.catalog.objects.get(item.oid) if item.kind == "relation" else None
            if isinstance(relation, Table):
                names.require_no_pending(self.environment, relation, "DROP TABLE")

        # Event triggers learn of every dropped object, and whether the statement named it.
        if (report := self.environment.report) is not None:
            named = set(self._targets)
            for item in self._chosen:
                report.removed.setdefault(self._address(item), item in named)
        self._execute()

    def _collect(self) -> None:
        """Add to `_chosen` all that must go with the targets, breadth first."""
        waiting = list(self._targets)
        while waiting:
            cause = waiting.pop(0)
            for part in (parts := [*self._parts(cause)]):
                if part not in self._chosen:
                    self._chosen[part] = None
                    waiting.append(part)
                self._silent.add(part)

            # A member of an extension can only be dropped with the whole extension, which is then the dependent.
            dependents = [self._extension(each) or each for each in self._dependents(cause)]
            dependents += filter(None, map(self._extension, parts))
            for dependent in sorted(dependents, key=partial(self._place, cause)):
                if dependent not in self._chosen and not self._covered(dependent):
                    self._chosen[dependent] = None
                    self._causes[dependent] = cause
                    waiting.append(dependent)

    def _address(self, item: DropTarget) -> Address:
        """Return the address of a target. What a built-in extension provides has that of the extension."""
        record = self.catalog.objects[item.oid]
        if item.kind in ("column", "attribute"):
            return CLASS_OID, record.relation if isinstance(record, CompositeType) else item.oid, item.part
        if item.kind == "default":
            return ATTRDEF_OID, default_oid(item.oid, item.part), 0
        return (PART_CLASSES[item.kind], item.part, 0) if item.kind in PART_CLASSES else address_of(record)

    def _extension(self, item: DropTarget) -> DropTarget | None:
        """Return the extension without which `item` cannot be dropped, or None. Its own script can drop a member."""
        found = extension_of(self.catalog, item.oid) if item.kind in _WHOLE_OBJECTS else None
        return None if found is None or found.oid == self.environment.draft.extension else DropTarget.of(found)

    def _covered(self, item: DropTarget) -> bool:
        """Check whether `item` is part of a relation or type that is being dropped as a whole."""
        if item.kind == "attribute":
            return DropTarget("type", item.oid) in self._chosen
        return (
            item.kind in ("column", "constraint", "policy", "trigger", "default")
            and DropTarget("relation", item.oid) in self._chosen
        )

    # ── dependency graph ───────────────────────────────────────────────────────────────────────────────────────────

    def _parts(self, item: DropTarget) -> Iterator[DropTarget]:
        """Yield the parts of `item`, which are dropped with it without a notice."""
        match item.kind:
            case "relation":
                yield from self._relation_parts(item)
            case "type":
                yield from self._type_parts(item)
            case "extension":
                yield from self._extension_parts(item)
            case "constraint" if not isinstance(self.catalog.objects[item.oid], Domain):
                yield from self._constraint_parts(item)
            case "column":
                yield from self._column_parts(item)

    def _relation_parts(self, item: DropTarget) -> Iterator[DropTarget]:
        relation = self.catalog.objects[item.oid]
        # A constraint trigger on another table goes with the relation that its FROM clause names.
        yield from self._triggers(item, lambda _, trigger: trigger.foreign_table == item.oid)
        if isinstance(relation, Table | View):
            yield from self._owned(relation.oid, None)
        if isinstance(relation, Table):
            for oid in relation.indexes:
                yield DropTarget("relation", oid)
            for constraint in relation.constraints:
                yield DropTarget("constraint", relation.oid, constraint.oid)
            yield from self._attachments(relation, None)
            for partition in relation.partitions:
                yield DropTarget("relation", partition.table)
        elif isinstance(relation, Index):
            # An index takes its constraint along, and its copies on the partitions. An exclusion constraint that was
            # found as a dependent is not a part, so that it is still reported.
            owning = DropTarget("constraint", relation.table, relation.constraint)
            if relation.constraint and not (relation.operators and owning in self._causes):
                yield owning
            for child in partitions_of(self.catalog, self.catalog.table(relation.table)):
                copies = [index for index in self.catalog.indexes_of(child) if index.parent == item.oid]
                yield from [DropTarget("relation", index.oid) for index in copies]

    def _type_parts(self, item: DropTarget) -> Iterator[DropTarget]:
        made = self.catalog.objects[item.oid]
        if isinstance(made, UserRange):
            yield DropTarget("type", made.multirange)
        elif isinstance(made, Domain):
            yield from [DropTarget("constraint", made.oid, each.oid) for each in made.constraints]

    def _extension_parts(self, item: DropTarget) -> Iterator[DropTarget]:
        objects = self.catalog.objects
        extension = objects[item.oid]
        assert isinstance(extension, Extension)
        yield from self._functions(item.oid)
        yield from [DropTarget.of(objects[each.oid]) for each in extension.members if each.oid in objects]
        for _, type_oid in contents_of(extension).types:
            if type_oid in objects:
                yield DropTarget("type", type_oid)
        for relation_oid in extension.relations:
            yield DropTarget("relation", relation_oid)
        for class_oid in sorted({class_oid for _, class_oid in self._classed_indexes(item.oid)}):
            yield DropTarget("operator class", item.oid, class_oid)

    def _constraint_parts(self, item: DropTarget) -> Iterator[DropTarget]:
        """Yield the index of a primary key, unique or exclusion constraint, and the copies on the partitions."""
        constraint = self._constraint(item)
        if constraint.kind in "pux":
            yield DropTarget("relation", constraint.index)
        owner = self.catalog.objects[item.oid]
        for child in partitions_of(self.catalog, owner) if isinstance(owner, Table) else ():
            yield from [
                DropTarget("constraint", child.oid, each.oid) for each in child.constraints if each.parent == item.part
            ]

    def _column_parts(self, item: DropTarget) -> Iterator[DropTarget]:
        """Yield what a table defines on one column, even if that involves other columns too."""
        table = self.catalog.objects[item.oid]
        if not isinstance(table, Table):
            return
        yield from self._owned(table.oid, item.part)
        yield from self._attachments(table, item.part)
        for constraint in table.constraints:
            if item.part in constraint.columns and constraint.kind != "x":
                yield DropTarget("constraint", table.oid, constraint.oid)
        for index in self.catalog.indexes_of(table):
            used = {part.number for part in index.key} | set(index.include)
            if item.part in used or (not index.operators and item.part in self._expression_columns(table, index)):
                yield DropTarget("relation", index.oid)
        yield DropTarget("default", table.oid, item.part)

    def _functions(self, extension: int) -> Iterator[DropTarget]:
        """Yield the functions that an extension provides."""
        for owner, proc in installed_functions(self.catalog):
            if owner.oid == extension:
                yield DropTarget("function", extension, proc.oid)

    def _owned(self, table: int, column: int | None) -> Iterator[DropTarget]:
        for item in self.catalog.owned_sequences(table):
            if column in (None, item.owned_by_column):
                yield DropTarget("relation", item.oid)

    def _attachments(self, table: Table, column: int | None) -> Iterator[DropTarget]:
        """Yield the schema members that are defined on a table, or those that read one of its columns."""
        for item in self.catalog.attachments_of(table.oid):
            parts = [KeyPart(number=0, expression=text) for text in item.expressions]
            read = [partition_keys.part_columns(self.environment, table, part) for part in parts]
            if column is None or column in set(item.numbers).union(*read):
                yield DropTarget("member", item.oid)

    def _expression_columns(self, table: Table, index: Index) -> set[int]:
        texts = filter(None, [*(part.expression for part in index.key), index.predicate])
        return {number for text in texts for number in expressions.columns_of_text(self.environment, text, table)}

    def _dependents(self, item: DropTarget) -> Iterator[DropTarget]:
        """Yield the objects that depend on `item` and are not part of it."""
        objects = self.catalog.objects
        # Triggers depend on their function, and on the columns of UPDATE OF and WHEN.
        if item.kind in ("member", "function"):
            function = item.oid if item.kind == "member" else item.part
            yield from self._triggers(item, lambda _, trigger: trigger.function == function)
            yield from [
                DropTarget.of(each) for each in self.catalog.event_triggers.values() if each.function == function
            ]
        elif item.kind == "column":
            yield from self._triggers(item, lambda oid, each: oid == item.oid and item.part in each.columns_used)

        if item.kind in ("member", "extension"):
            yield from self._text_search_users(objects[item.oid])
        yield from self._routine_dependencies(item)
        yield from self._cast_dependencies(item)

        # Stored definitions that name the object, such as defaults, checks and view queries.
        if item.kind in ("relation", "schema", "type", "member", "extension"):
            yield from users_of(self.catalog, item.oid)
        elif item.kind in ("column", "attribute"):  # The table's own indexes and constraints are parts of the column.
            users = users_of(self.catalog, (item.oid, item.part))
            yield from [each for each in users if item.oid not in (each.oid, getattr(objects[each.oid], "table", 0))]

        # The remaining dependencies are fields of the catalog records.
        match item.kind:
            case "schema":
                for other in self._mentioning(item):
                    if getattr(other, "schema", 0) == item.oid and not isinstance(other, Index):
                        yield DropTarget.of(other)
            case "member" if isinstance(collation := objects[item.oid], Collation):
                yield from self._collation_users(collation)
            case "type":
                yield from self._type_users(item.oid)
            case "function":
                yield from users_of(self.catalog, item.part, written_name(self.catalog, proc_by_oid(item.part))[1])
            case "extension":
                for extension in self.catalog.extensions.values():
                    if objects[item.oid].name in contents_of(extension).requires:
                        yield DropTarget.of(extension)
            case "operator class":
                for index, class_oid in self._classed_indexes(item.oid):
                    if class_oid == item.part:
                        yield DropTarget("relation", index)
            case "relation":
                yield from self._relation_dependents(item)
            case "constraint":  # A view may select ungrouped columns because it groups by this primary key.
                for other in self._mentioning(item):
                    if isinstance(other, AnyView) and item.part in other.grouped_keys:
                        yield DropTarget("relation", other.oid)
            case "column":
                yield from self._column_dependents(item)

    def _relation_dependents(self, item: DropTarget) -> Iterator[DropTarget]:
        """Yield the views and policies that read a relation, its children, and the foreign keys that need it."""
        relation = self.catalog.objects[item.oid]
        for other in self._mentioning(item):
            if isinstance(other, AnyView) and item.oid in other.depends_on:
                yield DropTarget("relation", other.oid)
            elif isinstance(other, Table) and other.oid != item.oid:
                for policy in other.policies:
                    if item.oid in policy.depends_on:
                        yield DropTarget("policy", other.oid, policy.oid)

        # Unlike a partition, an inheritance child is not a part of its parent. A self-reference is a part.
        if isinstance(relation, Table):
            yield from [DropTarget("relation", child) for child in relation.children]
            for referencing, constraint in references_to(self.catalog, relation, only_enforced=False):
                if referencing.oid != item.oid:
                    yield DropTarget("constraint", referencing.oid, constraint.oid)
        if isinstance(relation, Table | View):
            yield from self._row_type_users(relation)
        if isinstance(relation, Index):  # A foreign key needs the unique index that it looks its parents up in.
            yield from self._foreign_keys_on(self.catalog.table(relation.table), relation.oid)

    def _column_dependents(self, item: DropTarget) -> Iterator[DropTarget]:
        """Yield the views and policies that read a column, and what else needs it without being a part of it."""
        table = self.catalog.objects[item.oid]
        for other in self._mentioning(item):
            if isinstance(other, AnyView) and (item.oid, item.part) in other.column_uses:
                yield DropTarget("relation", other.oid)
            elif isinstance(other, Table):
                for policy in other.policies:
                    if (item.oid, item.part) in policy.column_uses:
                        yield DropTarget("policy", other.oid, policy.oid)
        if not isinstance(table, Table):
            return
        yield from self._publication_entries(table, item.part)

        # An exclusion constraint is a dependent if it uses the column other than as a plain key.
        for constraint in table.constraints:
            parts = self.catalog.index(constraint.index).key if constraint.kind == "x" else ()
            if parts and item.part in set(constraint.columns) - {part.number for part in parts}:
                yield DropTarget("constraint", table.oid, constraint.oid)

        # A partition key cannot be dropped without its table.
        if item.part in partition_keys.key_columns(self.environment, table):
            yield DropTarget("relation", table.oid)

        # Foreign keys that reference the column, and generated columns that are computed from it.
        for oid in table.referenced_by:
            for constraint in self.catalog.table(oid).constraints:
                if constraint.foreign_table == table.oid and item.part in constraint.foreign_columns:
                    yield DropTarget("constraint", oid, constraint.oid)
        for column in table.columns:
            if column.generated and column.number != item.part and not column.dropped:
                text = column.default or ""
                if item.part in expressions.columns_of_text(self.environment, text, table):
                    yield DropTarget("column", table.oid, column.number)

    def _mentioning(self, item: DropTarget) -> list[CatalogObject]:
        """Return the objects that can depend on `item`."""
        return self.catalog.mentioning(item.part if item.kind in ("constraint", "function") else item.oid)

    def _triggers(self, item: DropTarget, is_wanted: Callable[[int, Trigger], bool]) -> list[DropTarget]:
        """Return the triggers that can depend on `item`, and for which `is_wanted(relation OID, trigger)` is true."""
        triggers = all_triggers(self._mentioning(item))
        return [DropTarget("trigger", on.oid, each.oid) for on, each in triggers if is_wanted(on.oid, each)]

    def _routine_dependencies(self, item: DropTarget) -> Iterator[DropTarget]:
        """Yield the routines that depend on `item`, and if that is a routine, the objects that call it."""
        catalog = self.catalog
        used = catalog.objects.get(item.oid) if item.kind in ("member", "relation", "type") else None
        for routine in [each for each in self._mentioning(item) if isinstance(each, Routine)]:
            if used is None:
                is_user = (item.kind == "column" and (item.oid, item.part) in routine.column_uses) or (
                    item.kind == "constraint" and item.part in routine.constraint_uses
                )
            else:
                kinds = [routine.type, *[each.type for each in routine.parameters], *dict(routine.state_types).values()]
                owners = [catalog.user_type(oid) or catalog.relation_of_type(oid) for oid in kinds]
                is_user = used in owners or item.oid in (*routine.depends_on, *dict(routine.support).values())
            if is_user:
                yield DropTarget("member", routine.oid)

    def _cast_dependencies(self, item: DropTarget) -> Iterator[DropTarget]:
        """Yield the casts that use `item` as a type or function, and the range types that use it as SUBTYPE_DIFF."""
        oid = item.part or item.oid
        for other in self._mentioning(item) if item.kind in ("member", "function", "relation", "type") else ():
            used = [other.difference] if isinstance(other, UserRange) else []
            if isinstance(other, UserCast):
                used = [other.function, other.source_type, other.target_type]
            if any(record_of(self.catalog, each) == oid for each in used):
                yield DropTarget.of(other)

    def _text_search_users(self, item: CatalogObject) -> Iterator[DropTarget]:
        """Yield the objects that use `item`, if it is a text search object or the extension unaccent."""
        is_unaccent = isinstance(item, Extension) and item.name == "unaccent"
        oid = text_search.UNACCENT_OID if is_unaccent else item.oid
        for other in text_search.outside_pg_catalog(self.catalog):
            if other.oid == oid:
                yield from users_of(self.catalog, oid, other.name)
            elif (
                oid in other.dictionaries
                if isinstance(other, TextSearchConfiguration)
                else (is_unaccent and other.template == "unaccent")
            ):
                yield DropTarget("member", other.oid)

    def _classed_indexes(self, extension: int) -> Iterator[tuple[int, int]]:
        """Yield (index OID, operator class OID) for each index key that needs an operator class of the extension."""
        for other in self.catalog.all_of(Index):
            for part in other.key:
                found = extension_class(self.catalog, part.operator_class, part.type, other.method)
                if found is not None and found.extension == self.catalog.objects[extension].name:
                    yield other.oid, found.oid

    def _publication_entries(self, table: Table, column: int) -> Iterator[DropTarget]:
        """Yield the publication entries whose column list or row filter uses the column."""
        for publication in self.catalog.publications:
            for entry in publication.tables:
                if entry.table == table.oid and column in needed_columns(self.catalog, entry):
                    yield DropTarget("publication entry", publication.oid, entry.oid)

    def _foreign_keys_on(self, table: Table, index_oid: int) -> Iterator[DropTarget]:
        for oid in table.referenced_by:
            for constraint in self.catalog.table(oid).constraints:
                if constraint.kind == "f" and constraint.index == index_oid:
                    yield DropTarget("constraint", oid, constraint.oid)

    def _row_type_users(self, relation: Table | View) -> Iterator[DropTarget]:
        yield from users_of(self.catalog, relation.type) if relation.type else ()
        for other in self.catalog.mentioning(relation.oid):
            if isinstance(other, Table) and other.oid != relation.oid:
                for column in other.columns:
                    if not column.dropped and column.type in (relation.type, relation.array_type) and relation.type:
                        yield DropTarget("column", other.oid, column.number)

    def _collation_users(self, collation: Collation) -> Iterator[DropTarget]:
        """Yield the objects that have a collation."""
        for other in self.catalog.mentioning(collation.oid):
            columns = other.attributes if isinstance(other, CompositeType) else getattr(other, "columns", ())
            numbers = [column.number for column in columns if column.collation == collation.oid and not column.dropped]
            if isinstance(other, AnyView):
                yield from [DropTarget("relation", other.oid)] * bool(numbers)
            elif isinstance(other, Domain | UserRange) and other.collation == collation.oid:
                yield DropTarget("type", other.oid)
            elif any(part.collation == collation.oid for part in _key_parts(other)):
                yield DropTarget("relation", other.oid)
            else:
                kind = "attribute" if isinstance(other, CompositeType) else "column"
                yield from [DropTarget(kind, other.oid, number) for number in numbers]

    def _type_users(self, oid: int) -> Iterator[DropTarget]:
        """Yield the objects that use a user-defined type or its array type."""
        record = self.catalog.user_type(oid)
        assert record is not None

        def is_of_type(column: Column) -> bool:
            return not column.dropped and self.catalog.user_type(column.type) is record

        for other in self.catalog.mentioning(record.oid):
            match other:
                case CompositeType():
                    for attribute in filter(is_of_type, other.attributes):
                        yield DropTarget("attribute", other.oid, attribute.number)
                case UserRange() if self.catalog.user_type(other.subtype) is record:
                    yield DropTarget("type", other.oid)
                case Domain() if self.catalog.user_type(other.type) is record:
                    yield DropTarget("type", other.oid)
                case View() | MaterializedView():  # before Table, of which MaterializedView is a subclass
                    if any(map(is_of_type, other.columns)):
                        yield DropTarget("relation", other.oid)
                case Table():
                    for column in filter(is_of_type, other.columns):
                        yield DropTarget("column", other.oid, column.number)

    def _constraint(self, item: DropTarget) -> Constraint:
        for constraint in self.catalog.table(item.oid).constraints:
            if constraint.oid == item.part:
                return constraint
        raise KeyError(item.part)

    def _policy(self, item: DropTarget) -> Policy:
        return next(policy for policy in self.catalog.table(item.oid).policies if policy.oid == item.part)

    # ── messages ───────────────────────────────────────────────────────────────────────────────────────────────────

    def describe(self, item: DropTarget) -> str:
        """Describe an object for a message, such as "view v" or "constraint c on table t"."""
        # An extension's operator classes and functions have no records of their own.
        if item.kind == "operator class":
            named = next(each for each in EXTENSION_CLASSES if each.oid == item.part)
            return f"operator class {named.name} for access method {named.method}"
        if item.kind == "function":
            proc = proc_by_oid(item.part)
            shown = ",".join([Types(self.catalog).name(oid) for oid in proc.argument_types])
            return f"function {quote_identifier(written_name(self.catalog, proc)[1])}({shown})"

        # Anything else is a whole record, or a part of one. Domains, composite types and publications each have only
        # one kind of part.
        relation = self.catalog.objects[item.oid]
        whole = describe_relation(self.environment, relation)
        if item.kind in _WHOLE_OBJECTS:
            return whole
        if isinstance(relation, Domain):
            name = next(each.name for each in relation.constraints if each.oid == item.part)
            return f"constraint {quote_identifier(name)}"
        if isinstance(relation, CompositeType):
            return f"column {quote_identifier(relation.attributes[item.part - 1].name)} of composite {whole}"
        if isinstance(relation, Publication):
            entry = next(entry for entry in relation.tables if entry.oid == item.part)
            return f"publication of {describe_relation(self.environment, self.catalog.table(entry.table))} in {whole}"

        # The parts of a table or view.
        if item.kind == "constraint":
            return f"constraint {quote_identifier(self._constraint(item).name)} on {whole}"
        if item.kind == "policy":
            return f"policy {quote_identifier(self._policy(item).name)} on {whole}"
        assert isinstance(relation, Table | View)
        if item.kind == "trigger":
            name = next(each.name for each in relation.triggers if each.oid == item.part)
            return f"trigger {name} on {whole}"
        column = f"column {quote_identifier(relation.columns[item.part - 1].name)} of {whole}"
        return f"default value for {column}" if item.kind == "default" else column

    def _row_type_used(self, cause: DropTarget, item: DropTarget) -> int:
        """Return the OID of the row type if `item` is a routine or view that needs only that of `cause`, or else 0."""
        user, used = self.catalog.objects.get(item.oid), self.catalog.objects.get(cause.oid)
        if isinstance(user, UserCast) and isinstance(used, Table | View):
            return used.type
        if cause.kind != "relation" or not isinstance(used, Table | View) or not isinstance(user, Routine | AnyView):
            return 0
        is_typed = cause.oid not in user.depends_on and (
            isinstance(user, Routine) or item in users_of(self.catalog, used.type)
        )
        return used.type if is_typed else 0

    def _place(self, cause: DropTarget, item: DropTarget) -> int:
        return self._row_type_used(cause, item) or _oldest_first(item)

    def _describe_cause(self, item: DropTarget) -> str:
        if oid := self._row_type_used(self._causes[item], item):
            return f"type {Types(self.catalog).written(oid, self.environment.context.search_path)}"
        return self.describe(self._causes[item])

    def _refusal(self, others: list[DropTarget]) -> SqlError:
        lines = [f"{self.describe(item)} depends on {self._describe_cause(item)}" for item in others]
        if len(lines) > NOTICE_LINES_MAX:
            extra = len(lines) - NOTICE_LINES_MAX
            lines = [
                *lines[:NOTICE_LINES_MAX],
                f"and {extra} other object{'s' if extra > 1 else ''} (see server log for list)",
            ]
        if len(self._targets) == 1:
            message = f"cannot drop {self.describe(self._targets[0])} because other objects depend on it"
        else:
            message = "cannot drop desired object(s) because other objects depend on them"
        return SqlError(
            "2BP01",
            message,
            detail="\n".join(lines),
            hint="Use DROP ... CASCADE to drop the dependent objects too.",
        )

    def _announce(self, others: list[DropTarget]) -> None:
        lines = [f"drop cascades to {self.describe(item)}" for item in others]
        if len(lines) == 1:
            self.environment.context.notice("00000", lines[0])
            return
        self.environment.context.notice(
            "00000", f"drop cascades to {len(lines)} other objects", detail="\n".join(lines[:NOTICE_LINES_MAX])
        )

    # ── execution ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _execute(self) -> None:
        """Drop the collected items: parts first, then whole objects."""
        draft = self.environment.draft
        self._drop_parts()
        gone = [item.oid for item in self._chosen if item.kind in _WHOLE_OBJECTS]
        for oid in gone:
            self._unlink(oid, gone)
        draft.drop(*gone)

        # What a child inherited only from a dropped column or constraint becomes its own.
        for oid in {item.oid for item in self._chosen if item.kind in ("column", "constraint")}:
            for child in getattr(draft.catalog.objects.get(oid), "children", ()):
                draft.put(with_orphans_local(draft.catalog, draft.catalog.table(child)))

        self._drop_attributes()
        self._unpublish(gone)

        # Default privileges that were set for a schema end with it.
        database = draft.catalog.database
        defaults = tuple([item for item in database.default_acls if item.schema not in gone])
        if defaults != database.default_acls:
            draft.put(msgspec.structs.replace(database, default_acls=defaults))

    def _drop_parts(self) -> None:
        """Remove the chosen parts from the relations that remain."""
        draft = self.environment.draft
        for item in self._chosen:
            if self._covered(item):
                # The part goes with its relation, but the table that a foreign key references has a link to it.
                if item.kind == "constraint":
                    self._forget_reference(item)
                continue
            match item.kind:
                case "constraint":
                    self._drop_constraint(item)
                case "policy":
                    secured = draft.catalog.table(item.oid)
                    kept = tuple([policy for policy in secured.policies if policy.oid != item.part])
                    draft.put(msgspec.structs.replace(secured, policies=kept))
                case "trigger":
                    fired = draft.catalog.objects[item.oid]
                    assert isinstance(fired, Table | View)
                    triggers = tuple([each for each in fired.triggers if each.oid != item.part])
                    draft.put(msgspec.structs.replace(fired, triggers=triggers))
                case "default":
                    self._change_column(item, default=True)

        # Columns go last, when the constraints and defaults that use them are gone.
        for item in self._chosen:
            if item.kind == "column" and not self._covered(item):
                self._change_column(item, default=False)

    def _unlink(self, oid: int, gone: Items[int]) -> None:
        """Remove a dropped index, partition or inheritance child from the tables that list it and that remain."""
        draft = self.environment.draft
        dropped = draft.catalog.objects.get(oid)
        if isinstance(dropped, Index) and dropped.table not in gone:
            table = draft.catalog.objects.get(dropped.table)
            if isinstance(table, Table):
                remaining = tuple(other for other in table.indexes if other != oid)
                draft.put(msgspec.structs.replace(table, indexes=remaining))
        elif isinstance(dropped, Table) and dropped.parent and dropped.parent not in gone:
            parent = draft.catalog.table(dropped.parent)
            others = tuple([each for each in parent.partitions if each.table != oid])
            draft.put(msgspec.structs.replace(parent, partitions=others))
        elif isinstance(dropped, Table):
            for parent in [draft.catalog.table(each) for each in dropped.inherits if each not in gone]:
                children = tuple([each for each in parent.children if each != oid])
                draft.put(msgspec.structs.replace(parent, children=children))

    def _drop_attributes(self) -> None:
        draft = self.environment.draft
        targets = [item for item in self._chosen if item.kind == "attribute"]
        for item in targets:
            record = draft.catalog.objects.get(item.oid)
            if isinstance(record, CompositeType):
                attributes = list(record.attributes)
                attributes[item.part - 1] = dropped_column(attributes[item.part - 1])
                draft.put(msgspec.structs.replace(record, attributes=tuple(attributes)))
        if targets:
            refresh_column_fields(self.environment)

    def _unpublish(self, gone: list[int]) -> None:
        """Remove dropped tables and schemas from publications, and the entries that used a dropped column."""
        draft = self.environment.draft
        gone = gone + [item.part for item in self._chosen if item.kind == "publication entry"]
        for publication in list(draft.catalog.publications):
            tables = [entry for entry in publication.tables if entry.table not in gone and entry.oid not in gone]
            schemas = [entry for entry in publication.schemas if entry.schema not in gone]
            draft.put(msgspec.structs.replace(publication, tables=tuple(tables), schemas=tuple(schemas)))

    def _drop_constraint(self, item: DropTarget) -> None:
        draft = self.environment.draft
        table = draft.catalog.objects.get(item.oid)
        if isinstance(table, Domain):
            kept = tuple([each for each in table.constraints if each.oid != item.part])
            draft.put(msgspec.structs.replace(table, constraints=kept))
        if not isinstance(table, Table):
            return
        constraint = next((each for each in table.constraints if each.oid == item.part), None)
        if constraint is None:
            return
        changed = msgspec.structs.replace(
            table, constraints=tuple(each for each in table.constraints if each.oid != item.part)
        )
        draft.put(changed)
        referenced = [each.foreign_table for each in changed.constraints if each.kind == "f"]
        if constraint.kind == "f" and constraint.foreign_table not in referenced:
            constraints.forget_reference(self.environment, table.oid, constraint.foreign_table)

    def _forget_reference(self, item: DropTarget) -> None:
        """Remove a dropped table from `referenced_by` of the table that its foreign key references."""
        constraint = self._constraint(item)
        if constraint.kind != "f" or DropTarget("relation", constraint.foreign_table) in self._chosen:
            return
        constraints.forget_reference(self.environment, item.oid, constraint.foreign_table)

    def _change_column(self, item: DropTarget, *, default: bool) -> None:
        draft = self.environment.draft
        relation = draft.catalog.objects.get(item.oid)
        if not isinstance(relation, Table | View):
            return
        column = relation.columns[item.part - 1]
        if not default:
            draft.put(with_column(relation, dropped_column(column)))
        elif not column.generated:
            draft.put(with_column(relation, msgspec.structs.replace(column, default=None)))


def describe_relation(environment: DdlEnvironment, relation: CatalogObject) -> str:
    """Describe a relation or other catalog object for a message, such as "table t".

    The name is schema-qualified if the object is not visible in the search path.
    """
    catalog = environment.draft.catalog
    if isinstance(relation, SchemaMember):
        kind = "function" if isinstance(relation, Routine) else relation.kind_name
        return f"{kind} {member_name(catalog, relation, environment.context.search_path)}"
    if isinstance(relation, UserCast):
        written = partial(Types(catalog).written, search_path=environment.context.search_path)
        return f"cast from {written(relation.source_type)} to {written(relation.target_type)}"
    if isinstance(relation, UserType):
        return f"type {Types(catalog).written(relation.oid, environment.context.search_path)}"
    if not isinstance(relation, Relation):
        return f"{relation.kind_name} {quote_identifier(relation.name)}"
    found = catalog.relation_in(environment.context.search_path, relation.name)
    is_visible = found is not None and found.oid == relation.oid
    name = quote_identifier(relation.name) if is_visible else qualified_name(catalog, relation)
    return f"{relation.kind_name} {name}"
