"""CREATE TABLE, from column definitions, LIKE, INHERITS, PARTITION OF, or AS query.

The table is put into the draft without constraints as soon as its columns are known. Each constraint is then added by
the same function that ALTER TABLE uses. Expressions are bound after all columns exist.
"""

from __future__ import annotations

from collections.abc import Iterable
from collections.abc import Sequence as Items

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import TABLE_OPTIONS, checked_options, without_oids
from frontend.sql.ddl.environment import DdlEnvironment, QueryRun, Steps, executes
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.kinds import KINDS
from frontend.sql.ddl.table_parts import constraints, indexes, not_null, partition_keys
from frontend.sql.ddl.table_parts.columns import (
    COLUMNS_MAX,
    DefinedColumn,
    define_column,
    derived_collation,
    require_usage,
    stored_copy,
    table_constraints,
    with_default,
)
from frontend.sql.ddl.table_parts.sequences import owned_sequence
from frontend.sql.ddl.table_parts.table_rewrite import RowSink
from frontend.sql.ddl.tables import inheritance, partitions
from frontend.sql.ddl.types.composites import find_composite
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.types import oids
from frontend.types.collations import with_version
from storage.catalog.objects import (
    Column,
    CompositeType,
    Constraint,
    Index,
    KeyPart,
    Sequence,
    Table,
    View,
    is_temporary,
)
from storage.catalog.partitions import inheritable_check


@executes(ast.CreateTable)
def create_table(environment: DdlEnvironment, node: ast.CreateTable) -> Steps:
    """Execute CREATE TABLE or CREATE TABLE AS. The latter returns the command tag "SELECT <row count>"."""
    _refuse(node)
    run = None if node.query is None else environment.run_query(node.query)
    schema = names.creation_schema(environment, node.relation, node.persistence)
    if node.on_commit is not None and not is_temporary(schema.oid):
        raise SqlError("42P16", "ON COMMIT can only be used on temporary tables")
    if not names.check_free_name(environment, schema.oid, node.relation.name, skips=node.if_not_exists):
        return "CREATE TABLE" if node.query is None else "CREATE TABLE AS"
    names.require_no_type(environment, schema.oid, node.relation.name)
    draft = environment.draft
    oid = draft.new_oid(schema.oid)
    owner = names.current_role_oid(environment)
    table = Table(
        oid=oid,
        name=node.relation.name,
        schema=schema.oid,
        owner=owner,
        acl=initial_acl(draft.catalog, "r", owner, schema.oid),
        storage=0,
        columns=(),
        type=draft.new_oid(schema.oid),
        array_type=draft.new_oid(schema.oid),
        options=checked_options(without_oids(node.options), TABLE_OPTIONS),
        unlogged=node.persistence == "unlogged",
        on_commit="" if node.on_commit in (None, "preserve rows") else node.on_commit,
    )
    draft.rely_on(schema.oid)
    if run is not None:
        return (yield from _create_table_as(environment, table, node, run))
    yield from _define(environment, table, node)
    return "CREATE TABLE"


def _refuse(node: ast.CreateTable) -> None:
    if node.inherits and node.partition_by is not None:
        raise SqlError("42P17", "cannot create partitioned table as inheritance child")
    if node.partition_by is not None and node.query is not None:
        raise SqlError("42601", 'syntax error at or near "AS"')
    if node.partition_by is not None and node.options:
        raise SqlError(
            "42809",
            "cannot specify storage parameters for a partitioned table",
            hint="Specify storage parameters for its leaf partitions instead.",
        )
    if node.of_type is not None:
        raise unsupported("CREATE TABLE OF")
    if node.method not in (None, "heap"):
        raise SqlError("42704", f'access method "{node.method}" does not exist')
    if node.tablespace not in (None, "pg_default"):
        raise SqlError("42704", f'tablespace "{node.tablespace}" does not exist')


def _define(environment: DdlEnvironment, table: Table, node: ast.CreateTable) -> Steps:
    """Give a new table its columns, its place among partitions or children, and its constraints."""
    draft = environment.draft
    defined: list[DefinedColumn] = []
    wanted: list[ast.Constraint] = []
    likes: list[tuple[ast.TableLike, Table | View | CompositeType, dict[int, int]]] = []
    elements = node.elements

    # A partition has its parent's columns. Its own column definitions only add options to them.
    parent = None if node.partition_of is None else partitions.parent_of_new(environment, node.partition_of, table)
    if parent is not None:
        options = [element for element in elements if isinstance(element, ast.ColumnDefinition)]
        elements = [element for element in elements if isinstance(element, ast.Constraint)]
        defined = partitions.inherited_columns(environment, parent, table, options)
        wanted = [constraint for column in defined for constraint in column.constraints]

    # Collect the columns, and put the constraints aside (`wanted`) until all columns exist.
    for element in elements:
        number = len(defined) + 1
        if isinstance(element, ast.ColumnDefinition):
            column = define_column(environment, table, element, number)
            if column.sequence is not None:
                draft.put(column.sequence)  # Reserve the name, so that the next generated name avoids it.
            defined.append(column)
            wanted.extend(column.constraints)
        elif isinstance(element, ast.TableLike):
            source, copied, mapping = _like_columns(environment, table, element, number)
            for column in copied:
                if column.sequence is not None:
                    draft.put(column.sequence)
            defined.extend(copied)
            likes.append((element, source, mapping))
        else:
            wanted.append(element)
    _check_columns(defined)

    # Inherited columns come first, which renumbers the table's own, also in the mappings of LIKE.
    if parents := inheritance.parents_of_new(environment, node.inherits, table):
        written, defined = defined, inheritance.merged_columns(environment, parents, defined)
        _check_columns(defined)
        draft.put(*[item.sequence for item in defined if item.sequence is not None])
        numbers = {item.column.name: item.column.number for item in defined}
        for _, _, mapping in likes:
            mapping.update({theirs: numbers[written[mine - 1].column.name] for theirs, mine in mapping.items()})

    keys = sum(1 for item in wanted if item.kind == "primary key") + sum(
        "indexes" in like.including and isinstance(source, Table) and source.primary_key is not None
        for like, source, _ in likes
    )
    if keys > 1:
        raise SqlError("42P16", f'multiple primary keys for table "{table.name}" are not allowed')

    # Defaults, generation expressions and the partition key are bound against the finished columns.
    table = msgspec.structs.replace(
        table, storage=draft.new_storage_id(table.oid), columns=tuple(item.column for item in defined)
    )
    bound = tuple(with_default(environment, table, item.column, item.default) for item in defined)
    table = msgspec.structs.replace(table, columns=bound)
    key = None if node.partition_by is None else partition_keys.partition_key(environment, table, node.partition_by)
    draft.put(msgspec.structs.replace(table, partition_key=key))
    if parent is not None and node.partition_bound is not None:
        yield from partitions.attach(environment, parent.oid, table.oid, node.partition_bound, fresh=True)
    for each in parents:
        inheritance.link(environment, each.oid, table.oid)
    inheritance.inherit_checks(environment, parents, table.oid)

    # Foreign keys come last, because one may reference this table by a key that LIKE copies.
    references = [item for item in wanted if item.kind == "foreign key"]
    for item in _without_repeated_keys(table_constraints([item for item in wanted if item.kind != "foreign key"])):
        yield from constraints.add_constraint(environment, table.oid, item, fresh=True)
    for like, source, mapping in likes:
        _like_constraints(environment, table.oid, like, source, mapping)
    for item in references:
        yield from constraints.add_constraint(environment, table.oid, item, fresh=True)
    not_null.move_to_columns(environment, table.oid)
    not_null.require_distinct_names(draft.catalog.table(table.oid), not_null.given_names(node.elements))
    return "CREATE TABLE"


def _without_repeated_keys(wanted: Iterable[ast.Constraint]) -> list[ast.Constraint]:
    """Leave out each UNIQUE that repeats an earlier key, as PostgreSQL does. A key without a name takes its name."""
    kept: dict[object, ast.Constraint] = {}
    for place, item in enumerate(wanted):
        rule = tuple(item.columns), tuple(item.including), item.nulls_distinct, item.deferrable, item.initially_deferred
        key = (*rule, item.has_period) if item.kind in ("primary key", "unique") and item.index is None else place
        first = kept.get(key, item)
        kept[key] = msgspec.structs.replace(first, name=first.name or item.name)
    return list(kept.values())


def _check_columns(defined: list[DefinedColumn]) -> None:
    if len(defined) > COLUMNS_MAX:
        raise SqlError("54011", f"tables can have at most {COLUMNS_MAX} columns")
    seen: set[str] = set()
    for item in defined:
        if item.column.name in seen:
            raise SqlError("42701", f'column "{item.column.name}" specified more than once')
        seen.add(item.column.name)


# ── LIKE ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _like_source(environment: DdlEnvironment, node: ast.TableLike) -> Table | View | CompositeType:
    """Resolve the name in a LIKE clause, and check the privilege to copy its definition."""
    name = node.relation
    names.refuse_system_relation(environment, name, "LIKE")
    if composite := find_composite(environment, [name.name] if name.schema is None else [name.schema, name.name]):
        require_usage(environment, Types(environment.draft.catalog), composite.oid)
        return composite
    source = names.require_relation(environment, name)
    if not isinstance(source, Table | View):
        raise SqlError(
            "42809",
            f'relation "{source.name}" is invalid in LIKE clause',
            detail=names.unsupported_detail(source),
            position=node.position,
        )
    environment.context.principal.require_relation(source, "r")
    return source


def _like_columns(
    environment: DdlEnvironment, table: Table, node: ast.TableLike, number: int
) -> tuple[Table | View | CompositeType, list[DefinedColumn], dict[int, int]]:
    source = _like_source(environment, node)
    copied: list[DefinedColumn] = []
    mapping: dict[int, int] = {}
    for column in source.attributes if isinstance(source, CompositeType) else source.columns:
        if column.dropped:
            continue
        mapping[column.number] = number

        # The type and NOT NULL are always copied, and everything else only if INCLUDING names it.
        keeps_default = (
            "generated" in node.including if column.generated else "defaults" in node.including
        ) and column.default is not None
        new = Column(
            number=number,
            name=column.name,
            type=column.type,
            typmod=column.typmod,
            collation=column.collation,
            not_null=column.not_null,
            not_null_name=column.not_null_name,
            not_null_comment=column.not_null_comment if "comments" in node.including else None,
            default=column.default if keeps_default else None,
            generated=column.generated and keeps_default,
            is_virtual=column.is_virtual and keeps_default,
            comment=column.comment if "comments" in node.including else None,
            stored=column.stored if "storage" in node.including else "",
            compressed=column.compressed if "compression" in node.including else "",
        )

        # An identity column gets a sequence of its own, with the options of the original.
        sequence: Sequence | None = None
        if column.identity and "identity" in node.including:
            old = environment.draft.catalog.objects[column.sequence]
            assert isinstance(old, Sequence)
            fresh = owned_sequence(environment, table, column.name, number, column.type)
            sequence = msgspec.structs.replace(
                fresh,
                start=old.start,
                increment=old.increment,
                minimum=old.minimum,
                maximum=old.maximum,
                cache=old.cache,
                cycle=old.cycle,
            )
            new = msgspec.structs.replace(new, identity=column.identity, sequence=sequence.oid)
        copied.append(DefinedColumn(stored_copy(environment, new), sequence, None, [], "storage" in node.including))
        number += 1
    return source, copied, mapping


def _like_constraints(
    environment: DdlEnvironment,
    table_oid: int,
    node: ast.TableLike,
    source: Table | View | CompositeType,
    mapping: dict[int, int],
) -> None:
    """Copy the checks, keys and indexes that LIKE includes."""
    if not isinstance(source, Table):
        return
    draft = environment.draft
    with_comments = "comments" in node.including

    for constraint in source.constraints:
        if constraint.is_not_null or (constraint.kind == "c" and "constraints" in node.including):
            copied = msgspec.structs.replace(
                constraint,
                oid=draft.new_oid(table_oid),
                columns=tuple(mapping[number] for number in constraint.columns),
                comment=constraint.comment if with_comments else None,
                parent=0,
                is_local=True,
                validated=constraint.validated or constraint.is_not_null,
            )
            table = draft.catalog.table(table_oid)
            # The table has also inherited a check of this name.
            if (same := inheritable_check(table, copied.name)) is not None and not same.is_local:
                constraints.merge_check(environment, table, same, copied)
                merged = msgspec.structs.replace(same, is_local=True, comment=copied.comment)
                draft.put(constraints.with_replaced(table, merged))
            else:
                draft.put(constraints.with_constraint(table, copied))

    # Objects that are attached to the table, such as extended statistics, are copied by their own kinds.
    for kind in [kind for kind in KINDS.values() if kind.keyword in node.including]:
        kind.copy_like(environment, source.oid, draft.catalog.table(table_oid), mapping, with_comments=with_comments)

    # INCLUDING INDEXES also copies the primary key, unique and exclusion constraints that own them.
    if "indexes" in node.including:
        for index in draft.catalog.indexes_of(source):
            owner = next((item for item in source.constraints if item.oid == index.constraint), None)
            _copy_index(environment, draft.catalog.table(table_oid), index, owner, mapping, with_comments)


def _copy_index(
    environment: DdlEnvironment,
    table: Table,
    index: Index,
    owner: Constraint | None,
    mapping: dict[int, int],
    with_comments: bool,
) -> None:
    """Copy an index for LIKE, and its constraint `owner`, if any. `mapping` gives the new number of each column."""
    draft = environment.draft
    numbers = tuple(mapping[part.number] if part.number else 0 for part in index.key)
    include = tuple(mapping[number] for number in index.include)
    constraint_oid = draft.new_oid(table.oid) if owner is not None else 0
    parts: list[KeyPart] = [
        msgspec.structs.replace(part, number=number, locale=part.locale and with_version(part.locale))
        for part, number in zip(index.key, numbers, strict=True)
    ]

    # The copy gets a generated name, with PostgreSQL's suffix for its kind.
    if index.is_declared_primary:
        label = "pkey"
    elif index.operators and not index.temporal_key:
        label = "excl"
    else:
        label = "key" if owner is not None else "idx"
    name = indexes.choose_copy_name(environment, table, parts, include, label)

    # The new table is empty, so its primary key can hold the rows, even if the source got its key later.
    copied = msgspec.structs.replace(
        index,
        oid=draft.new_oid(table.oid),
        name=name,
        owner=table.owner,
        schema=table.schema,
        table=table.oid,
        index_id=0 if index.primary else table.next_index_id,
        holds_rows=index.primary,
        primary_added_later=False,
        key=tuple(parts),
        include=include,
        constraint=constraint_oid,
        comment=index.comment if with_comments else None,
        version=0,
        acl=None,
        valid=True,
        parent=0,
        immediate=index.immediate or not index.valid,
    )
    if owner is not None:
        constraint = msgspec.structs.replace(
            owner,
            oid=constraint_oid,
            name=name,
            columns=tuple([mapping[number] for number in owner.columns]),
            index=copied.oid,
            comment=None,
            parent=0,
            is_detached_copy=False,
        )
        table = constraints.with_constraint(table, constraint)
    if index.primary:
        table = msgspec.structs.replace(constraints.with_not_null(table, copied), row_key=numbers)
    indexes.attach(environment, table, copied)


# ── AS query ────────────────────────────────────────────────────────────────────────────────────────────────────────


def query_columns(
    environment: DdlEnvironment, written: Items[str], produced: Items[logical.Column]
) -> tuple[Column, ...]:
    """Return the columns of a table that holds a query's result.

    Args:
        written: Column names given in the statement, which apply to the leading columns.
    """
    if len(written) > len(produced):
        raise SqlError("42601", "too many column names were specified")
    columns: list[Column] = []
    types = Types(environment.draft.catalog)
    for place, source in enumerate(produced):
        name = written[place] if place < len(written) else source.name
        type_oid = oids.TEXT if source.type == oids.UNKNOWN else source.type
        if types.fact(type_oid).kind == "p":
            raise SqlError("42P16", f'column "{name}" has pseudo-type {types.name(type_oid)}')
        if any(column.name == name for column in columns):
            raise SqlError("42701", f'column "{name}" specified more than once')
        message = f'no collation was derived for column "{name}" with collatable type {types.name(type_oid)}'
        collation = derived_collation(environment, source, message)
        column = Column(number=place + 1, name=name, type=type_oid, typmod=source.typmod, collation=collation)
        columns.append(stored_copy(environment, column))
    if len(columns) > COLUMNS_MAX:
        raise SqlError("54011", f"tables can have at most {COLUMNS_MAX} columns")
    return tuple(columns)


def _create_table_as(environment: DdlEnvironment, table: Table, node: ast.CreateTable, run: QueryRun) -> Steps:
    columns = query_columns(environment, node.columns, run.columns)
    table = msgspec.structs.replace(table, storage=environment.draft.new_storage_id(table.oid), columns=columns)
    environment.draft.put(table)
    if not node.with_data:
        return "CREATE TABLE AS"
    with RowSink(environment, table) as sink:
        for batch in run.batches:
            if not isinstance(batch, list):
                yield batch
                continue
            sink.insert_many(list(batch))
            yield []
    return f"SELECT {sink.count}"
