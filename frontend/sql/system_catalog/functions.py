"""SQL functions over the system catalog: object definitions, sizes and statistics counters.

Like all other functions, these are registered under their pg_proc entries; `frontend.sql.functions.load` imports this
module.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Any, cast

from frontend.access.acl import access_of
from frontend.access.privileges import denied, object_kind
from frontend.builtin import catalog_rows
from frontend.builtin.keywords import BARE_LABELS, KEYWORDS, quote_identifier
from frontend.builtin.procs import Proc, procs_by_name
from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.evaluation.system_information import DatabaseActivity, TableActivity
from frontend.sql.executor.large_objects import LARGE_OBJECT_CLASS_OID
from frontend.sql.system_catalog import object_ddl, object_names, partitions, registry
from frontend.sql.system_catalog.information_schema import type_columns
from frontend.sql.system_catalog.large_objects import large_objects
from frontend.sql.system_catalog.members import member_name
from frontend.sql.system_catalog.privileges import PRIVILEGES_BY_CODE
from frontend.sql.system_catalog.publications import describe_entry
from frontend.sql.system_catalog.relations import (
    ACCESS_METHOD_OID,
    ATTRDEF_OID,
    BOUND_PREFIX,
    CAST_OID,
    CLASS_OID,
    CONSTRAINT_OID,
    NAMESPACE_OID,
    OPERATOR_CLASS_OID,
    OPERATOR_FAMILY_OID,
    OPERATOR_OID,
    POLICY_OID,
    PROC_OID,
    PUBLICATION_NAMESPACE_OID,
    PUBLICATION_REL_OID,
    REWRITE_OID,
    TRIGGER_OID,
    TYPE_OID,
    class_of,
    default_oid,
    rule_oid,
)
from frontend.sql.system_catalog.routines import LANGUAGE_CLASS_OID
from frontend.sql.system_catalog.sizes import database_size, table_sizes
from frontend.sql.system_catalog.statistics import analyze_count, postgres_time
from frontend.sql.system_catalog.text_search import TEMPLATE_CLASS_OID
from frontend.sql.system_catalog.updatability import is_updatable, writable_columns
from frontend.sql.text_search import objects as text_search
from frontend.types import oids
from frontend.types.arrays import flatten
from frontend.types.registry import is_known_type, type_by_oid
from storage.catalog.objects import (
    READ_ALL_STATS_ROLE_OID,
    AnyView,
    CatalogObject,
    Constraint,
    Database,
    Domain,
    EventTrigger,
    Extension,
    Index,
    MaterializedView,
    Publication,
    Role,
    SchemaMember,
    Sequence,
    Table,
    TextSearchConfiguration,
    TextSearchDictionary,
    UserType,
    View,
)
from storage.catalog.type_oids import array_of
from storage.encoding import keys
from storage.encoding.records import Record, record_class

# ── definitions ─────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("pg_get_constraintdef(oid)", "pg_get_constraintdef(oid,bool)", context=True)
def pg_get_constraintdef(context: Context, oid: int, pretty: bool = False) -> str | None:
    for item in context.catalog.candidates(_constraints_by_oid, [oid]):
        if isinstance(item, Table | Domain) and (found := _constraints_by_oid(item).get(oid)) is not None:
            return object_ddl.constraint_definition(context, item, found, readable=pretty)
    return None


def _constraints_by_oid(item: CatalogObject) -> dict[int, Constraint]:
    if not isinstance(item, Table | Domain):
        return {}
    own = item.all_constraints if isinstance(item, Table) else item.constraints
    return {constraint.oid: constraint for constraint in own}


@scalar("pg_get_indexdef(oid)", "pg_get_indexdef(oid,int4,bool)", context=True)
def pg_get_indexdef(context: Context, oid: int, column: int = 0, pretty: bool = False) -> str | None:
    item = context.catalog.objects.get(oid)
    if not isinstance(item, Index):
        return None
    if column:
        return object_ddl.index_column_definition(context, item, column, readable=pretty)
    return object_ddl.index_definition(context, item, qualified=not pretty)


@scalar("pg_get_viewdef(oid)", "pg_get_viewdef(oid,bool)", "pg_get_viewdef(oid,int4)", context=True)
def pg_get_viewdef(context: Context, oid: int, pretty: object = False) -> str | None:
    item = context.catalog.objects.get(oid)
    return object_ddl.view_definition(context, item, readable=bool(pretty)) if isinstance(item, AnyView) else None


@scalar("pg_get_viewdef(text)", "pg_get_viewdef(text,bool)", context=True)
def pg_get_viewdef_by_name(context: Context, name: str, pretty: bool = False) -> str | None:
    return pg_get_viewdef(context, object_names.relation_from_text(name, context), pretty)


@scalar("pg_get_expr(pg_node_tree,oid)", "pg_get_expr(pg_node_tree,oid,bool)", context=True)
def pg_get_expr(context: Context, text: str, relation: int, pretty: bool = False) -> str | None:
    """Return a stored expression without unnecessary schemas.

    The catalog stores SQL text where PostgreSQL stores a node tree, so the expression does not have to be deparsed.
    """
    if text == "<>":
        return None
    if text.startswith(BOUND_PREFIX):
        return partitions.bound_definition(context, int(text.removeprefix(BOUND_PREFIX).removesuffix("}")))
    if text.startswith("({QUERY"):
        raise SqlError("22023", "input is a query, not an expression")
    shown = object_ddl.expression_text(context, text, context.catalog.objects.get(relation))
    return object_ddl.pretty(shown) if pretty else shown


@scalar("pg_get_ruledef(oid)", "pg_get_ruledef(oid,bool)", context=True)
def pg_get_ruledef(context: Context, oid: int, pretty: bool = False) -> str | None:
    for item in context.catalog.objects.values():
        if isinstance(item, AnyView) and rule_oid(item.oid) == oid:
            name = object_ddl.qualified_name(context.catalog, item)
            query = object_ddl.view_definition(context, item).strip()
            return f'CREATE RULE "_RETURN" AS\n    ON SELECT TO {name} DO INSTEAD  {query}'
    return None


@scalar("pg_get_serial_sequence(text,text)", context=True)
def pg_get_serial_sequence(context: Context, table: str, column: str) -> str | None:
    catalog = context.catalog
    oid = object_names.relation_from_text(table, context)
    item = catalog.objects.get(oid)
    built_in = registry.find_by_oid(oid)
    if built_in is not None and any(name == column for name, _, _ in built_in.columns):
        return None
    found = None
    if isinstance(item, Table | View):
        found = next((each for each in item.columns if each.name == column and not each.dropped), None)
    if item is None or found is None:
        name = object_names.split_name(table)[-1]
        raise SqlError("42703", f'column "{column}" of relation "{name}" does not exist')
    owned = [each for each in catalog.owned_sequences(item.oid) if each.owned_by_column == found.number]
    return object_ddl.qualified_name(catalog, owned[0]) if owned else None


@scalar("gin_clean_pending_list(regclass)", context=True)
def gin_clean_pending_list(context: Context, oid: int) -> int:
    """Return 0. GIN entries are written together with their rows, so there is no pending list to clean."""
    index = context.catalog.objects.get(oid)
    if not isinstance(index, Index) or index.method != "gin":
        kind = "a GIN index" if isinstance(index, Index) else "an index"
        raise SqlError("42809", f'"{object_names.relation_to_text(oid, context) or oid}" is not {kind}')
    context.principal.require_owner(index)
    return 0


_KEYWORD_CATEGORIES = {
    "U": "unreserved",
    "C": "unreserved (cannot be function or type name)",
    "T": "reserved (can be function or type name)",
    "R": "reserved",
}


@set_returning("pg_get_keywords()")
def pg_get_keywords() -> Iterator[tuple[str, str, bool, str, str]]:
    for word, category in KEYWORDS.items():
        bare = word in BARE_LABELS
        described = "can be bare label" if bare else "requires AS"
        yield (word, category, bare, _KEYWORD_CATEGORIES[category], described)


@scalar("oidvectortypes(oidvector)", context=True)
def oidvectortypes(context: Context, types: list[int]) -> str:
    return ", ".join([object_ddl.type_text(context, oid) for oid in types])


# ── sizes ───────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("pg_relation_size(regclass)", "pg_relation_size(regclass,text)", "pg_table_size(regclass)", context=True)
def pg_relation_size(context: Context, oid: int, fork: str = "main") -> int | None:
    if fork not in ("main", "fsm", "vm", "init"):
        raise SqlError("22023", "invalid fork name", hint='Valid fork names are "main", "fsm", "vm", and "init".')
    item = context.catalog.objects.get(oid)
    if item is None:
        return 0 if oid < 16384 else None
    if fork != "main":
        return 0
    if isinstance(item, Table):
        return table_sizes(context, item)[keys.prefix(item.storage, 0)]
    if not isinstance(item, Index) or item.holds_rows:
        return 0
    table = context.catalog.table(item.table)
    sizes = table_sizes(context, table)
    return sum([sizes[keys.prefix(table.storage, index_id)] for index_id in item.index_ids])


@scalar("pg_indexes_size(regclass)", context=True)
def pg_indexes_size(context: Context, oid: int) -> int | None:
    item = context.catalog.objects.get(oid)
    if isinstance(item, Table):
        return sum([*table_sizes(context, item).values()][1:])
    return 0 if item is not None or oid < 16384 else None


@scalar("pg_total_relation_size(regclass)", context=True)
def pg_total_relation_size(context: Context, oid: int) -> int | None:
    item = context.catalog.objects.get(oid)
    if isinstance(item, Table):
        return sum(table_sizes(context, item).values())
    return pg_relation_size(context, oid)


@scalar("pg_database_size(name)", "pg_database_size(oid)", context=True)
def pg_database_size(context: Context, database: str | int) -> int | None:
    catalog = context.authority
    found = catalog.database_named(database) if isinstance(database, str) else catalog.objects.get(database)
    if not isinstance(found, Database):
        if isinstance(database, str):
            raise SqlError("3D000", f'database "{database}" does not exist')
        return None
    principal = context.principal
    if "c" not in principal.held(access_of(found)) and not principal.has_privileges_of(READ_ALL_STATS_ROLE_OID):
        raise denied("database", found.name)
    return database_size(context, found.oid)


@scalar("pg_tablespace_size(oid)", "pg_tablespace_size(name)", context=True)
def pg_tablespace_size(context: Context, tablespace: object) -> int:
    return sum([database_size(context, database.oid) for database in context.catalog.databases])


@scalar("pg_relation_filenode(regclass)", context=True)
def pg_relation_filenode(context: Context, oid: int) -> int | None:
    item = context.catalog.objects.get(oid)
    return item.storage if isinstance(item, Table) else None


@scalar("pg_relation_filepath(regclass)", "pg_tablespace_location(oid)")
def no_path(oid: int) -> str | None:
    """Return an empty path. Rows are kept in the storage view's database, not in per-relation files."""
    return ""


# ── relation properties ─────────────────────────────────────────────────────────────────────────────────────────────


@scalar("regclass(text)", context=True)
def text_to_regclass(context: Context, value: str) -> int:
    """Find a relation by name. Unlike the type's input function, the cast reports an unknown schema (3F000)."""
    parts = object_names.split_name(value)
    if len(parts) in (2, 3) and parts[-2] != "pg_temp":
        object_names.schema_from_text(quote_identifier(parts[-2]), context)
    oid: int = type_by_oid(oids.REGCLASS).input(value, -1, context)
    return oid


_EVENT_BITS = {"UPDATE": 4, "INSERT": 8, "DELETE": 16}
_ALL_EVENTS = sum(_EVENT_BITS.values())


@scalar("pg_relation_is_updatable(regclass,bool)", context=True)
def pg_relation_is_updatable(context: Context, oid: int, triggers: bool) -> int:
    item = context.catalog.objects.get(oid)
    if isinstance(item, View):
        return sum([bit for operation, bit in _EVENT_BITS.items() if is_updatable(context, item, operation, triggers)])
    return _ALL_EVENTS if isinstance(item, Table) and not isinstance(item, MaterializedView) else 0


@scalar("pg_column_is_updatable(regclass,int2,bool)", context=True)
def pg_column_is_updatable(context: Context, oid: int, number: int, triggers: bool) -> bool:
    item = context.catalog.objects.get(oid)
    if isinstance(item, View):
        if triggers and item.has_instead_trigger("UPDATE") and item.has_instead_trigger("DELETE"):
            return number > 0
        return 0 < number <= len(item.columns) and item.columns[number - 1].name in writable_columns(context, item)
    return isinstance(item, Table) and not isinstance(item, MaterializedView) and number > 0


@scalar("pg_sequence_last_value(regclass)", context=True)
def pg_sequence_last_value(context: Context, oid: int) -> int | None:
    item = context.catalog.objects.get(oid)
    if not isinstance(item, Sequence):
        return None
    if not context.principal.may_use_sequence(oid, "rU"):
        raise denied("sequence", item.name)
    return context.system.sequence_last_value(item)


_SequenceData = record_class((oids.INT8, oids.BOOL))


@scalar("pg_get_sequence_data(regclass)", context=True)
def pg_get_sequence_data(context: Context, oid: int) -> Record:
    """Return (last_value, is_called). Both are NULL unless the relation is a sequence that the role may read."""
    item = context.catalog.objects.get(oid)
    if isinstance(item, Sequence) and context.principal.may_use_sequence(oid, "r"):
        return _SequenceData(context.system.sequence_position(item))
    return _SequenceData((None, None))


@set_returning("pg_sequence_parameters(oid)", context=True)
def pg_sequence_parameters(context: Context, oid: int) -> Iterator[tuple[Any, ...]]:
    item = context.catalog.objects.get(oid)
    if isinstance(item, Sequence):
        if not context.principal.may_use_sequence(oid, "rwU"):
            raise denied("sequence", item.name)
        yield (item.start, item.minimum, item.maximum, item.increment, item.cycle, item.cache, item.type)


# ── properties of indexes (PostgreSQL's manual, tables 9.75 to 9.77) ────────────────────────────────────────────────

_METHOD_PROPERTIES = {
    "can_order": {"btree"},
    "can_unique": {"btree"},
    "can_multi_col": {"btree", "gist", "gin", "brin"},
    "can_exclude": {"btree", "hash", "gist", "spgist"},
    "can_include": {"btree", "gist", "spgist"},
}
_INDEX_PROPERTIES = {
    "clusterable": {"btree", "gist"},
    "index_scan": {"btree", "hash", "gist", "spgist"},
    "bitmap_scan": {"btree", "hash", "gist", "gin", "spgist", "brin", "bloom"},
    "backward_scan": {"btree", "hash"},
}
"""The access methods that have each property."""


@scalar("pg_indexam_has_property(oid,text)")
def pg_indexam_has_property(oid: int, name: str) -> bool | None:
    method = next((row[1] for row in catalog_rows.builtin_rows("pg_am") if row[0] == oid and row[3] == "i"), None)
    methods = _METHOD_PROPERTIES.get(name.lower())
    return None if method is None or methods is None else method in methods


@scalar("pg_index_has_property(regclass,text)", context=True)
def pg_index_has_property(context: Context, oid: int, name: str) -> bool | None:
    index, methods = context.catalog.objects.get(oid), _INDEX_PROPERTIES.get(name.lower())
    return index.method in methods if isinstance(index, Index) and methods is not None else None


@scalar("pg_index_column_has_property(regclass,int4,text)", context=True)
def pg_index_column_has_property(context: Context, oid: int, column: int, name: str) -> bool | None:
    index = context.catalog.objects.get(oid)
    if not isinstance(index, Index) or not 0 < column <= len(index.key) + len(index.include):
        return None
    is_btree, is_key = index.method == "btree", column <= len(index.key)
    properties = {"orderable": is_btree and is_key, "distance_orderable": False, "returnable": is_btree}
    if is_key:
        part = index.key[column - 1]
        properties |= {
            "asc": is_btree and not part.descending,
            "desc": is_btree and part.descending,
            "nulls_first": is_btree and part.nulls_first,
            "nulls_last": is_btree and not part.nulls_first,
            "search_array": is_btree,
            "search_nulls": is_btree,
        }
    return properties.get(name.lower())


# ── the helper functions of information_schema, which tools call in their own versions of its views ─────────────────


def _true_type(attribute: Record, kind: Record, of_domain: str, of_column: str) -> Any:
    column, row = dict(zip(attribute.names, attribute, strict=True)), dict(zip(kind.names, kind, strict=True))
    if of_column not in column or of_domain not in row:
        raise SqlError("42804", "the arguments must be rows of pg_attribute and pg_type")
    return row[of_domain] if row["typtype"] == "d" else column[of_column]


@scalar("information_schema._pg_truetypid(record,record)")
def pg_truetypid(attribute: Record, kind: Record) -> Any:
    return _true_type(attribute, kind, "typbasetype", "atttypid")


@scalar("information_schema._pg_truetypmod(record,record)")
def pg_truetypmod(attribute: Record, kind: Record) -> Any:
    return _true_type(attribute, kind, "typtypmod", "atttypmod")


def _type_column(column: str) -> Callable[[Context, int, int], Any]:
    return lambda context, oid, typmod: (
        type_columns(context.catalog, oid, typmod).get(column) if is_known_type(oid) else None
    )


for _helper, _column in {
    "char_max_length": "character_maximum_length",
    "char_octet_length": "character_octet_length",
    "numeric_precision": "numeric_precision",
    "numeric_precision_radix": "numeric_precision_radix",
    "numeric_scale": "numeric_scale",
    "datetime_precision": "datetime_precision",
}.items():
    scalar(f"information_schema._pg_{_helper}(oid,int4)", context=True)(_type_column(_column))


# ── the functions that PostgreSQL's system views are made of ────────────────────────────────────────────────────────

_VIEW_FUNCTIONS = {
    "pg_available_extension_versions": "pg_available_extension_versions",
    "pg_available_extensions": "pg_available_extensions",
    "pg_cursor": "pg_cursors",
    "pg_get_replication_slots": "pg_replication_slots",
    "pg_hba_file_rules": "pg_hba_file_rules",
    "pg_ident_file_mappings": "pg_ident_file_mappings",
    "pg_lock_status": "pg_locks",
    "pg_prepared_statement": "pg_prepared_statements",
    "pg_show_all_settings": "pg_settings",
    "pg_stat_get_archiver": "pg_stat_archiver",
    "pg_stat_get_recovery_prefetch": "pg_stat_recovery_prefetch",
    "pg_stat_get_wal": "pg_stat_wal",
    "pg_timezone_abbrevs": "pg_timezone_abbrevs",
    "pg_timezone_names": "pg_timezone_names",
}
"""Maps each function to its view. Unlike in PostgreSQL, the function is computed from the view's columns."""


def _register_view_function(proc: Proc, view: str) -> None:
    def rows(context: Context) -> Iterator[tuple[Any, ...]]:
        relation = registry.find("pg_catalog", view)
        assert relation is not None
        names = [name for name, _, _ in relation.columns]
        places = [names.index(name) for name, _ in proc.output_columns]
        record = record_class(tuple([kind for _, kind in proc.output_columns]), tuple([names[at] for at in places]))
        return (record([row[place] for place in places]) for row in relation.rows(context))

    if proc.returns_set:
        set_returning(f"{proc.name}()", context=True)(rows)
    else:
        scalar(f"{proc.name}()", context=True)(lambda context: next(rows(context)))


for _function, _view_name in _VIEW_FUNCTIONS.items():
    _register_view_function(procs_by_name(_function)[0], _view_name)


@set_returning("pg_stat_get_progress_info(text)")
def pg_stat_get_progress_info(command: str) -> Iterator[tuple[Any, ...]]:
    """Return no rows for VACUUM, which has no work to do. Raise 0A000 for other commands."""
    if command.upper() != "VACUUM":
        raise unsupported(f"pg_stat_get_progress_info for {command}")
    return iter(())


@set_returning("pg_ls_waldir()")
def pg_ls_waldir() -> Iterator[tuple[Any, ...]]:
    """Return no rows: there are no WAL files. The node's metrics report the size of the journal."""
    return iter(())


# ── privileges as rows ──────────────────────────────────────────────────────────────────────────────────────────────


@set_returning("aclexplode(_aclitem)", context=True)
def aclexplode(context: Context, items: list[str | None]) -> Iterator[tuple[int, int, str, bool]]:
    if not items or isinstance(items[0], list):
        raise SqlError("22023", "ACL arrays must be one-dimensional")
    if None in items:
        raise SqlError("22004", "ACL arrays must not contain null values")
    for item in cast(list[str], items):
        grantee, _, rest = item.rpartition("=")
        letters, _, grantor = rest.partition("/")
        grantee_oid = 0 if not grantee else _role_oid(context, grantee)
        for place, letter in enumerate(letters):
            if letter != "*":
                yield (
                    _role_oid(context, grantor),
                    grantee_oid,
                    PRIVILEGES_BY_CODE[letter],
                    letters[place + 1 : place + 2] == "*",
                )


def _role_oid(context: Context, name: str) -> int:
    role = context.catalog.role(object_names.split_name(name)[-1])
    return 0 if role is None else role.oid


@scalar("acldefault(char,oid)", context=True)
def acldefault(context: Context, kind: str, owner: int) -> list[str]:
    role = context.catalog.objects.get(owner)
    name = quote_identifier(role.name) if isinstance(role, Role) else str(owner)
    letters = {"r": "arwdDxt", "s": "rwU", "n": "UC", "d": "CTc", "f": "X", "T": "U", "l": "U", "L": "rw"}.get(kind)
    if letters is None:
        return []
    public = {"d": "=Tc/", "f": "=X/", "T": "=U/", "l": "=U/"}.get(kind)
    return [*([f"{public}{name}"] if public else []), f"{name}={letters}/{name}"]


# ── describing objects ──────────────────────────────────────────────────────────────────────────────────────────────


@scalar("pg_get_acl(oid,oid,int4)", context=True)
def pg_get_acl(context: Context, class_oid: int, oid: int, part: int) -> Any:
    """Return the ACL of the object with this address in pg_depend, or None if it has none or does not exist."""
    is_column = class_oid == CLASS_OID and part != 0
    if is_column or class_oid == LARGE_OBJECT_CLASS_OID:
        relation = registry.find("pg_catalog", "pg_attribute" if is_column else "pg_largeobject_metadata")
    else:
        relation = registry.find_by_oid(class_oid)
    if relation is None:
        if class_oid or oid:
            raise SqlError("22023", f"unrecognized class ID: {class_oid}")
        return None

    # Each of these relations has the object's OID as its first column, and at most one ACL.
    names = [name for name, *_ in relation.columns]
    place = next((place for place, name in enumerate(names) if name.endswith("acl")), None)
    if place is None:
        return None
    rows = relation.lookup(0, oid, context)
    return next((row[place] for row in rows if not is_column or row[names.index("attnum")] == part), None)


@scalar("pg_describe_object(oid,oid,int4)", context=True)
def pg_describe_object(context: Context, class_oid: int, oid: int, part: int) -> str | None:
    """Describe the object with this address in pg_depend. Return None if there is none.

    `class_oid` is the system relation that lists the object, and `part` a column number or 0.
    """
    # These classes are decided by `class_oid`, because their objects may be built in or part of another record.
    if class_oid in (PUBLICATION_REL_OID, PUBLICATION_NAMESPACE_OID):
        return describe_entry(context, oid)
    if class_oid == TYPE_OID:
        return next((text for found, text in _types(context) if found == oid), None)
    if class_oid in (CONSTRAINT_OID, ATTRDEF_OID, POLICY_OID, REWRITE_OID, TRIGGER_OID):
        text, on = next((each[2:] for each in _parts(context) if each[:2] == (class_oid, oid)), (None, None))
        return text if on is None else f"{text} {object_kind(on)} {object_ddl.relation_text(context, on)}"
    if class_oid == CAST_OID:
        casts = registry.find("pg_catalog", "pg_cast")
        assert casts is not None
        types = [object_ddl.type_text(context, each) for row in casts.lookup(0, oid, context) for each in row[1:3]]
        return f"cast from {' to '.join(types)}" if types else None
    if class_oid == LARGE_OBJECT_CLASS_OID:
        return f"large object {oid}" if large_objects(context).find(oid) else None
    if class_oid in _NAMED:
        kind, to_text = _NAMED[class_oid]
        name = to_text(oid, context)
        return None if name is None else f"{kind} {name}"
    searched = text_search.by_oid(context.catalog, TextSearchConfiguration, oid) or text_search.by_oid(
        context.catalog, TextSearchDictionary, oid
    )
    if searched is not None and class_of(searched) == class_oid:
        return f"{searched.kind_name} {text_search.written_name(context, searched)}"

    # The rest have catalog records of their own, except for system relations.
    item = context.catalog.objects.get(oid)
    if item is None:
        system = object_names.relation_to_text(oid, context) if class_oid == CLASS_OID else None
        kind = "composite type" if object_names.composite_of(oid, context) is not None else "table"
        return None if system is None else f"{kind} {system}"
    if isinstance(item, Role | Database | Publication | Extension | EventTrigger):
        return f"{item.kind_name} {item.name}"
    if isinstance(item, SchemaMember):
        return f"{item.kind_name} {member_name(context.catalog, item, context.search_path)}"
    if isinstance(item, UserType):
        return f"type {object_ddl.type_text(context, oid)}"
    name = object_names.relation_to_text(oid, context)
    if name is None:
        return None
    if part and isinstance(item, AnyView | Table):
        return f"column {item.columns[part - 1].name} of {object_kind(item)} {name}"
    return f"{object_kind(item)} {name}"


def _parts(context: Context) -> Iterator[tuple[int, int, str, Table | AnyView | None]]:
    """Yield (system relation, OID, description, the relation to name after it) for the parts of objects."""
    for item in context.catalog.objects.values():
        # Parts are stored in their owner's record. PostgreSQL names that owner too, unless it is a domain.
        for each in item.constraints if isinstance(item, Domain) else ():
            yield CONSTRAINT_OID, each.oid, f"constraint {each.name}", None
        if isinstance(item, Table):
            yield from [(CONSTRAINT_OID, each.oid, f"constraint {each.name} on", item) for each in item.constraints]
            yield from [(POLICY_OID, each.oid, f"policy {each.name} on", item) for each in item.policies]
        if isinstance(item, AnyView):  # The query of a view is a rule in PostgreSQL.
            yield REWRITE_OID, rule_oid(item.oid), "rule _RETURN on", item
        if isinstance(item, AnyView | Table):
            yield from [(TRIGGER_OID, each.oid, f"trigger {each.name} on", item) for each in item.triggers]
            for column in item.columns:
                if column.default is not None:
                    oid = default_oid(item.oid, column.number)
                    yield ATTRDEF_OID, oid, f"default value for column {column.name} of", item


def _types(context: Context) -> Iterator[tuple[int, str]]:
    types = [(item.oid, array_of(item.oid)) for item in context.catalog.types]
    types += [
        (item.type, item.array_type) for item in context.catalog.objects.values() if isinstance(item, AnyView | Table)
    ]
    for oid, array in types:
        text = f"type {object_ddl.type_text(context, oid)}"
        yield oid, text
        yield array, f"{text}[]"


def _listed(relation_name: str, oid: int, context: Context) -> str | None:
    """Return the name in the row of a system relation with this OID, and any access method, or None."""
    relation = registry.find("pg_catalog", relation_name)
    assert relation is not None
    row = next((row for row in relation.rows(context) if row[0] == oid), None)
    if row is None or isinstance(row[1], str):
        return None if row is None else quote_identifier(row[1])
    return f"{quote_identifier(row[2])} for access method {_listed('pg_am', row[1], context)}"


_NAMED: dict[int, tuple[str, Callable[[int, Context], str | None]]] = {
    OPERATOR_OID: ("operator", object_names.signature_to_text),
    PROC_OID: ("function", object_names.procedure_to_text),
    NAMESPACE_OID: ("schema", object_names.schema_to_text),
    LANGUAGE_CLASS_OID: ("language", partial(_listed, "pg_language")),
    ACCESS_METHOD_OID: ("access method", partial(_listed, "pg_am")),
    OPERATOR_CLASS_OID: ("operator class", partial(_listed, "pg_opclass")),
    OPERATOR_FAMILY_OID: ("operator family", partial(_listed, "pg_opfamily")),
    TEMPLATE_CLASS_OID: ("text search template", partial(_listed, "pg_ts_template")),
}
"""For objects that may be built in: by system relation, their kind and a function from an OID to a name."""


# ── counters ────────────────────────────────────────────────────────────────────────────────────────────────────────

_ZERO_COUNTERS = (
    "numscans", "tuples_returned", "tuples_fetched",
    "tuples_hot_updated", "tuples_newpage_updated", "dead_tuples", "ins_since_vacuum", "blocks_fetched",
    "blocks_hit", "vacuum_count", "autovacuum_count", "xact_numscans",
    "xact_tuples_returned", "xact_tuples_fetched", "xact_tuples_inserted", "xact_tuples_updated", "xact_tuples_deleted",
    "xact_tuples_hot_updated", "xact_tuples_newpage_updated", "xact_blocks_fetched", "xact_blocks_hit",
    "db_blocks_fetched", "db_blocks_hit", "db_tuples_returned", "db_tuples_fetched", "db_conflict_all",
    "db_conflict_bufferpin", "db_conflict_lock", "db_conflict_logicalslot", "db_conflict_snapshot",
    "db_conflict_startup_deadlock", "db_conflict_tablespace",
)  # fmt: skip
_NO_TIMES = ("lastscan", "last_vacuum_time", "last_autovacuum_time", "db_stat_reset_time")


scalar(*[f"pg_stat_get_{name}(oid)" for name in _ZERO_COUNTERS])(lambda oid: 0)
scalar(*[f"pg_stat_get_{name}(oid)" for name in _NO_TIMES])(lambda oid: None)


_ACTIVITY: dict[str, Callable[[TableActivity], int | None]] = {
    "live_tuples": lambda activity: activity.live,
    "tuples_inserted": lambda activity: activity.inserted,
    "tuples_updated": lambda activity: activity.updated,
    "tuples_deleted": lambda activity: activity.deleted,
    "mod_since_analyze": lambda activity: activity.changed,
    "analyze_count": analyze_count,
    "autoanalyze_count": lambda activity: activity.auto_analyze_count,
    "last_analyze_time": lambda activity: postgres_time(activity.analyzed_at),
    "last_autoanalyze_time": lambda activity: postgres_time(activity.auto_analyzed_at),
}
_NOTHING = TableActivity(0)


def _activity(read: Callable[[TableActivity], int | None], context: Context, oid: int) -> int | None:
    item = context.catalog.objects.get(oid)
    return read(context.system.table_activity(item) if isinstance(item, Table) else _NOTHING)


for _name, _read in _ACTIVITY.items():
    scalar(f"pg_stat_get_{_name}(oid)", context=True)(partial(_activity, _read))


@scalar("pg_stat_get_db_numbackends(oid)", context=True, blocking=True)
def pg_stat_get_db_numbackends(context: Context, oid: int) -> Generator[float, None, int]:
    yield from ()
    return sum(session.database == oid for node in context.system.activity() for session in node.sessions)


_DATABASE_ACTIVITY: dict[str, Callable[[DatabaseActivity], int]] = {
    "xact_commit": lambda activity: activity.committed,
    "xact_rollback": lambda activity: activity.rolled_back,
    "sessions": lambda activity: activity.sessions,
    "deadlocks": lambda activity: activity.deadlocks,
    "temp_files": lambda activity: activity.temporary_files,
    "temp_bytes": lambda activity: activity.temporary_bytes,
    "tuples_inserted": lambda activity: activity.inserted,
    "tuples_updated": lambda activity: activity.updated,
    "tuples_deleted": lambda activity: activity.deleted,
}


def _database_activity(read: Callable[[DatabaseActivity], int]) -> Callable[[Context, int], int]:
    return lambda context, oid: read(context.system.database_activity(oid))


for _name, _count in _DATABASE_ACTIVITY.items():
    scalar(f"pg_stat_get_db_{_name}(oid)", context=True)(_database_activity(_count))


@scalar("age(xid)", "mxid_age(xid)")
def age(xid: int) -> int:
    """Return 0. Transaction ids never wrap around, so their age does not matter."""
    return 0


@scalar("txid_current_if_assigned()", "pg_current_xact_id_if_assigned()", context=True)
def txid_current_if_assigned(context: Context) -> int | None:
    return context.transaction_id_if_assigned


@scalar("sys.transaction_status(int8)", context=True, blocking=True)
def transaction_status(context: Context, txid: int) -> Generator[float, None, str]:
    """Return a transaction's outcome: `committed`, `aborted`, `in progress` or `unknown`.

    An `aborted` transaction can never commit, so it is safe to retry. If its node does not answer within six seconds,
    the function aborts it. The result is `unknown` if the queried node cannot reach a quorum, or if the journal does
    not retain enough history.
    `txid_status` and `pg_xact_status` are PostgreSQL's names for this function, and return NULL instead of `unknown`.
    Get the transaction id from `txid_current()` before the commit, or from the DETAIL of error 40003 afterwards.
    """
    return context.system.transaction_status(txid)


@scalar("sys.wait_for_job(text)", context=True, blocking=True)
def wait_for_job(context: Context, job_id: str) -> Generator[float, None, bool]:
    """Wait until a job in `sys.jobs` completes, or raise an error with the reason why it failed.

    `CALL sys.wait_for_job(…)` is Aurora DSQL's form. It returns the column `succeeded`, which is false if the job
    failed, and sends the reason as a notice.
    """
    yield from context.system.wait_for_job(job_id)
    return True


@scalar("sys.dsql_major_version()")
def dsql_major_version() -> int:
    """Return 1, the major version of Aurora DSQL whose SQL Boreal accepts. Tools detect DSQL by this function."""
    return 1


@scalar("sys.current_session_id()", context=True)
def current_session_id(context: Context) -> str:
    """Return the session's identifier: 26 letters and digits. Unlike `pg_backend_pid()`, it is never reused."""
    return context.system.session_id()


@scalar("txid_status(int8)", "pg_xact_status(xid8)", context=True, blocking=True)
def pg_xact_status(context: Context, txid: int) -> Generator[float, None, str | None]:
    """Return the result of `sys.transaction_status`, with NULL instead of `unknown` as in PostgreSQL."""
    status = yield from context.system.transaction_status(txid)
    return None if status == "unknown" else status


@set_returning("pg_options_to_table(_text)")
def pg_options_to_table(options: list[str | None]) -> Iterator[tuple[str, str | None]]:
    for option in flatten(options):
        if option is None:
            raise SqlError("22004", "null array element not allowed in this context")
        name, separator, value = option.partition("=")
        yield (name, value if separator else None)
