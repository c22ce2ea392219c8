"""RESTORE TABLE brings back tables that a transaction dropped or truncated, from the snapshot just before it.

A dropped table gets copies of its records under new identifiers, because every node deletes the old keys when they
expire. In both cases the rows are then inserted again, so indexes, constraints and CDC treat them as any new rows.
No trigger fires. Nothing has protected the objects that a dropped table used, so they are compared with their records
of that time.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from frontend.access.acl import named_roles
from frontend.access.privileges import denied
from frontend.builtin.installed_extensions import installed_functions
from frontend.builtin.lookup import column_shapes, with_inner_types
from frontend.errors import SqlError, unsupported
from frontend.locks.modes import ACCESS_EXCLUSIVE
from frontend.sql.ddl import names
from frontend.sql.ddl.administration.templates import Renumbering, new_numbers, oids_in
from frontend.sql.ddl.environment import DdlEnvironment, Steps, Work, executes
from frontend.sql.ddl.sequence_allocator import position_in, state_key
from frontend.sql.ddl.stored.definitions import record_of, with_references
from frontend.sql.ddl.table_parts import constraints, sequences, table_rewrite
from frontend.sql.parser.commands.restore import RestoreTable
from frontend.sql.plan.required_privileges import check_functions
from frontend.sql.system_catalog.relations import extension_class
from frontend.transaction.schema_checks import row_range
from frontend.transaction.transaction import make_readable
from storage.catalog.catalog import Catalog
from storage.catalog.differences import emptied_tables, other_changes
from storage.catalog.objects import (
    AclEntry,
    CatalogObject,
    CompositeType,
    Constraint,
    Domain,
    Extension,
    Index,
    Relation,
    Sequence,
    Table,
    View,
)
from storage.catalog.partitions import with_descendants
from storage.catalog.references import definitions_of, references_of, used_oids
from storage.encoding.messages import ERASURE_KEY
from storage.encoding.rows import table_decoder


@executes(RestoreTable)
def restore_table(environment: DdlEnvironment, node: RestoreTable) -> Steps:
    """Execute RESTORE TABLE."""
    draft, position = environment.draft, node.journal_position
    # Compare the catalogs just before and after that commit. Each table brings the descendants that it lost too.
    snapshot = environment.commit_ts(position) - 1
    then, after = environment.catalog_at(snapshot), environment.catalog_at(snapshot + 1)
    emptied, chosen = emptied_tables(then, after), dict[int, Table]()
    for name in map(names.relation_name, node.tables):
        names.check_database(environment, name)
        found = then.relation_in([name.schema] if name.schema else environment.context.search_path, name.name)
        if found is None or found.oid not in emptied:
            message = f'no table "{names.written(name)}" was dropped or truncated at position {position}'
            raise SqlError("42P01", message, hint="Find the position in sys.schema_changes or sys.journal.")
        chosen |= {each.oid: each for each in with_descendants(then, emptied[found.oid]) if each.oid in emptied}
    for table in chosen.values():
        environment.context.principal.require_owner(table)
    # An erasure that is requested before COMMIT must not be followed by new copies of its rows.
    environment.transaction.reads.ranges.append((ERASURE_KEY, ERASURE_KEY + b"\1"))

    # Create the dropped tables again, under new OIDs (`numbers`). The truncated ones still exist.
    restoration = _Restoration(environment, then, snapshot, position)
    numbers = restoration.create([table for oid, table in chosen.items() if oid not in after.objects])
    for table in chosen.values():
        if table.oid not in numbers:
            yield from restoration.prepare_truncated(table)

    # Copy the rows of all tables before any foreign key is enforced, since they may reference each other.
    pairs = [(old, draft.catalog.table(numbers.get(oid, oid))) for oid, old in chosen.items()]
    for old, table in pairs:
        was, now = (
            f"{then.objects[old.schema].name}.{old.name}",
            f"{names.schema_of(environment, table).name}.{table.name}",
        )
        if was != now:
            environment.context.notice("00000", f'table "{was}" is now named "{now}"')
        yield from table_rewrite.as_owner(environment, table, restoration.insert_rows(old, table, numbers))
    for old, table in pairs:
        for key in [each for each in table.constraints if each.kind == "f"]:
            yield from constraints.begin_enforcing(environment, table, key, validates=_must_hold(key, old, table))
    for change in other_changes(then, after, chosen):
        environment.context.notice("00000", f"this change at position {position} is not undone: {change}")
    return "RESTORE TABLE"


class _Restoration:
    """The steps of one statement. `then` is the catalog at `snapshot` (µs), just before the journal `position`."""

    def __init__(self, environment: DdlEnvironment, then: Catalog, snapshot: int, position: int) -> None:
        self._environment, self._draft = environment, environment.draft
        self._then, self._snapshot, self._position = then, snapshot, position

    def _refusal(self, item: CatalogObject, reason: str) -> SqlError:
        hint = f"The table's rows can still be read with SELECT ... AS OF POSITION {self._position - 1}."
        return SqlError("55000", f'cannot restore {item.kind_name} "{item.name}" because {reason}', hint=hint)

    def create(self, tables: list[Table]) -> dict[int, int]:
        """Create dropped tables with their indexes and sequences, but without rows. Map their old OIDs to the new."""
        environment, draft, then = self._environment, self._draft, self._then
        parts: list[Relation] = [each for table in tables for each in then.indexes_of(table)]
        parts += [each for table in tables for each in then.owned_sequences(table.oid)]
        parts = [each for each in parts if each.oid not in draft.catalog.objects]  # A sequence may have been disowned.
        own = {each.oid for each in parts}.union(*map(_own_oids, tables))
        items = [with_references(then, self._without_lost_links(each, own)) for each in (*tables, *parts)]
        for item in items:
            self._require_dependencies(item, own)
        numbers = new_numbers(draft, own)
        renumbering = Renumbering(then, numbers)
        copies: dict[int, Any] = {item.oid: renumbering.record(item) for item in items}
        for table in tables:
            self._require_creatable(table, own)
            copies[table.oid] = replace(copies[table.oid], storage=draft.new_storage_id(numbers[table.oid]))
        for part in parts:
            if isinstance(part, Sequence):
                last, is_called = self._sequence_position(part)
                copies[part.oid] = replace(copies[part.oid], first=last, first_is_called=is_called)
            if draft.catalog.relation(part.schema, part.name) is not None:  # A renamed table keeps such names.
                is_taken = names.relation_is_taken(environment, part.schema, [each.name for each in copies.values()])
                name = names.choose_name(part.name, None, "restored", is_taken)
                environment.context.notice("00000", f'{part.kind_name} "{part.name}" is restored as "{name}"')
                copies[part.oid] = replace(copies[part.oid], name=name)
                if isinstance(part, Index) and part.constraint:
                    renamed = replace(names.require_constraint(copies[part.table], part.name), name=name)
                    copies[part.table] = constraints.with_replaced(copies[part.table], renamed)
        draft.put(*copies.values())
        for table in [copies[each.oid] for each in tables]:
            for oid in [each.foreign_table for each in table.constraints if each.kind == "f"]:
                draft.put(constraints.referenced_by(draft.catalog.table(oid), table.oid))
        return numbers

    def _without_lost_links(self, item: Relation, own: set[int]) -> Relation:
        """Remove dropped roles, and the links to other tables that were cut when this one was dropped."""
        gone = named_roles(item) - self._draft.catalog.objects.keys() - {0}
        acls = [each.acl or () for each in (item, *getattr(item, "columns", ()))]
        # The other grantors may have had their grant options from the dropped one.
        if lost_grantor := any(entry[1] in gone for acl in acls for entry in acl):
            message = f'only the owner\'s grants on "{item.name}" are restored, because a grantor was dropped'
            self._environment.context.notice("00000", message)

        def kept(acl: tuple[AclEntry, ...] | None) -> tuple[AclEntry, ...] | None:
            return acl and tuple(
                [each for each in acl if each[0] not in gone and (each[1] == item.owner or not lost_grantor)]
            )

        # A table cannot return without its parent. It keeps only the children that return with it (`own`).
        if not isinstance(item, Table):
            return replace(item, acl=kept(item.acl))
        for oid in sorted({item.parent, *item.inherits} - own - {0}):
            raise unsupported(
                f'restoring table "{item.name}" without its parent "{self._then.table(oid).name}"',
                hint=self._refusal(item, "").hint,
            )
        policies = [  # A policy goes if none of its roles remains.
            replace(each, roles=tuple([oid for oid in each.roles if oid not in gone])) for each in item.policies
        ]
        return replace(
            item,
            policies=tuple([each for each in policies if each.roles]),
            acl=kept(item.acl),
            columns=tuple([replace(each, acl=kept(each.acl)) for each in item.columns]),
            referenced_by=(),
            disabled_constraints=tuple([oid for oid in item.disabled_constraints if oid in own]),
            children=tuple([oid for oid in item.children if oid in own]),
            partitions=tuple([each for each in item.partitions if each.table in own]),
        )

    def _require_dependencies(self, item: CatalogObject, own: set[int]) -> None:
        """Raise 55000 unless the objects that a record uses, apart from those with the OIDs `own`, still fit it."""
        then, catalog = self._then, self._draft.catalog

        # Collect what the record used at the old snapshot: directly, in its stored texts, and through extensions. An
        # extension's functions and operator classes have no records, so the extension stands for them.
        used = {*oids_in(item), *named_roles(item)}
        for definition in definitions_of(item):
            used |= {*used_oids(references_of(definition.stored)), *oids_in(references_of(definition.stored))}
        used |= {extension.oid for extension, proc in installed_functions(then) if proc.oid in used}
        if isinstance(item, Index):
            classes = [extension_class(then, part.operator_class, part.type, item.method) for part in item.key]
            needed = {each.extension for each in classes if each is not None}
            used |= {each.oid for each in then.all_of(Extension) if each.name in needed}

        # Each must still exist with the same column types. `rely_on` makes concurrent DDL on it conflict.
        for old in filter(None, [then.objects.get(record_of(then, oid)) for oid in sorted(used - own)]):
            now = catalog.objects.get(old.oid)
            if now is None:
                raise self._refusal(item, f'{old.kind_name} "{old.name}" was dropped')
            if not _column_types(old) <= _column_types(now):
                raise self._refusal(item, f'the columns of {old.kind_name} "{old.name}" have changed')
            if catalog.user_type(old.oid) and "U" not in self._environment.context.principal.type_privileges(old.oid):
                raise denied("type", now.name)
            self._draft.rely_on(old.oid)

    def _require_same_types(self, table: Table, own: set[int]) -> None:
        """Raise 55000 unless the stored values of a table are still valid for their types."""
        for old in with_inner_types(self._then, [each.type for each in table.columns if not each.dropped]):
            if old.oid not in own:
                if _value_rules(old) != _value_rules(self._draft.catalog.objects.get(old.oid)):
                    raise self._refusal(table, f'type "{old.name}" has changed')
                self._draft.rely_on(old.oid)

    def _require_creatable(self, table: Table, own: set[int]) -> None:
        """Raise the errors that the role would get now if it created the table with its foreign keys and triggers."""
        environment, catalog = self._environment, self._draft.catalog
        principal = environment.context.principal
        self._require_same_types(table, own)
        for privilege in ("U", "C"):
            principal.require_schema(names.schema_of(environment, table), privilege)
        if catalog.relation(table.schema, table.name) is not None:
            hint = "If it is not the restored table, rename it first with ALTER TABLE ... RENAME TO."
            raise SqlError("42P07", f'relation "{table.name}" already exists', hint=hint)
        names.require_no_type(environment, table.schema, table.name)
        check_functions(environment.context, {each.function for each in table.triggers})
        for key in table.constraints:
            if key.kind == "f" and key.foreign_table not in own:
                parent = catalog.table(key.foreign_table)
                principal.require_schema(names.schema_of(environment, parent), "U")
                constraints.require_references(
                    environment, parent, [parent.columns[n - 1] for n in key.foreign_columns]
                )
                constraints.check_persistence(table, parent)
                if not catalog.index(key.index).immediate:
                    raise self._refusal(table, f'the key of table "{parent.name}" has become deferrable')

    def prepare_truncated(self, old: Table) -> Work:
        """Lock a truncated table, check that it can take its old rows, and move its sequences past them."""
        environment, draft = self._environment, self._draft
        table = draft.catalog.objects.get(old.oid)
        if not isinstance(table, Table):
            raise self._refusal(old, "it was dropped later")
        environment.context.principal.require_schema(names.schema_of(environment, table), "U")
        names.require_no_pending(environment, table, "RESTORE TABLE")
        environment.lock_tables([table], ACCESS_EXCLUSIVE)
        draft.hold(table)
        if not _column_types(table) <= _column_types(old):
            raise self._refusal(old, "columns were added or changed later")
        self._require_same_types(table, set())
        # Only a key keeps a second RESTORE from inserting every row again.
        if table.primary_key is None and not (yield from table_rewrite.is_empty(environment, table)):
            raise self._refusal(old, "it has rows again, and no primary key")
        for earlier in self._then.owned_sequences(old.oid):
            for sequence in draft.catalog.owned_sequences(old.oid):
                is_successor = earlier.oid not in draft.catalog.objects and sequence.oid not in self._then.objects
                if sequence.oid == earlier.oid or (
                    is_successor and sequence.owned_by_column == earlier.owned_by_column
                ):
                    draft.put(sequences.advanced(environment, sequence, *self._sequence_position(earlier)))

    def _sequence_position(self, sequence: Sequence) -> tuple[int, bool]:
        row = self._environment.transaction.store.get(state_key(sequence.oid, sequence.generation), self._snapshot)
        return position_in(sequence, row)[:2]

    def insert_rows(self, old: Table, table: Table, numbers: dict[int, int]) -> Work:
        """Insert the rows of `old` into `table`, with the new OIDs in `numbers`. Check all but foreign keys."""
        environment, transaction = self._environment, self._environment.transaction
        enforced = [each for each in table.constraints if each.kind != "c" or _must_hold(each, old, table)]
        columns = tuple([replace(each, generated=False) for each in table.columns])  # Keep their values.
        writer = table_rewrite.table_writer(environment, replace(table, constraints=tuple(enforced), columns=columns))
        decode, scan = table_decoder(old.columns), transaction.store.scan(*row_range(old.storage), self._snapshot)
        values = Renumbering(self._then, numbers)
        renumberers = [
            (each.number - 1, found)
            for each in columns
            if numbers and not each.dropped and (found := values.renumberer(each.type))
        ]
        while not scan.done:
            stored = [decode(value) for _, value in scan.fetch(table_rewrite.CHUNK_ROWS)]
            environment.require_retained(self._snapshot)
            rows = [[None if each.dropped else row[each.number - 1] for each in columns] for row in stored]
            for place, renumber in renumberers:
                for row in rows:
                    row[place] = renumber(row[place])
            writer.insert_many(transaction, rows, environment.context)
            yield []
        for _ in make_readable(transaction):
            yield []
        for index in self._draft.catalog.indexes_of(table):
            if index.is_maintained:
                yield from table_rewrite.check_distinct(environment, table, index)


def _must_hold(constraint: Constraint, old: Table, table: Table) -> bool:
    """Check whether the rows of `old` must meet a constraint of `table`. They may violate one that was NOT VALID."""
    is_new = old.oid == table.oid and all(each.oid != constraint.oid for each in old.constraints)
    return constraint.validated or (is_new and constraint.enforced)


def _own_oids(table: Table) -> Iterator[int]:
    yield from filter(None, (table.oid, table.type, table.array_type))
    for parts in (table.all_constraints, table.policies, table.triggers):
        yield from [each.oid for each in parts]


def _column_types(item: CatalogObject) -> set[tuple[int, ...]]:
    shapes = column_shapes(item) if isinstance(item, Table | View | CompositeType) else []
    return {(number, oid, typmod, collation) for oid, typmod, number, _, collation in shapes}


def _value_rules(item: CatalogObject | None) -> object:
    """Return what decides whether a stored value is valid for a type. An enum never loses a label."""
    if isinstance(item, Domain):
        return item.not_null, item.constraints
    if isinstance(item, Table | View | CompositeType):
        return column_shapes(item), len(item.attributes if isinstance(item, CompositeType) else item.columns)
    return item is None
