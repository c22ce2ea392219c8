"""Index catalog records, ALTER INDEX, and index entries for existing rows.

An index is built in one transaction, in time slices. The table's key range is added to the transaction's checked reads,
so a concurrent write to the table causes a conflict, never a missing entry, and the build does not have to wait. With
CONCURRENTLY or ASYNC, the transaction creates only the catalog record and a background job (index_jobs.py).
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from frontend.builtin import catalog_rows as system_facts
from frontend.builtin.extensions import VECTOR_METHODS
from frontend.builtin.lookup import index_calls_routine
from frontend.builtin.procs import proc_by_oid, type_named
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.collations import CONFLICT
from frontend.sql.binder.operations import make_operator
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.binder.stored_expressions import STORED_PATH
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import checked_options
from frontend.sql.ddl.environment import DdlEnvironment, Work
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.table_parts import index_jobs, table_rewrite, vector_indexes
from frontend.sql.ddl.table_parts.columns import SYSTEM_COLUMN_NAMES, resolve_collation
from frontend.sql.executor.key_types import has_same_equality, is_key_compatible
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.relations import (
    ACCESS_METHODS,
    default_operator_class,
    extension_class,
    operator_family_name,
)
from frontend.types import oids
from frontend.types.casts import is_binary_coercible
from frontend.types.collations import collation_names, key_locale
from frontend.types.ranges import is_multirange, is_range
from storage.catalog.catalog import Catalog
from storage.catalog.objects import SPATIAL_CLASSES, Column, Index, IndexMethod, IndexStructure, KeyPart, Locale, Table
from storage.catalog.type_oids import CUBE, CUBE_OID, LTREE, form_of
from storage.encoding import keys

KEY_COLUMNS_MAX = 32
_SEARCH_TYPES = (oids.TSVECTOR, oids.TSQUERY)
_INVERTED_BY = ("bloom", "hstore", "intarray", "pg_trgm")
"""The extensions whose operator classes make an inverted index."""
_STRING_CLASSES = {
    **dict.fromkeys(("text_ops", "text_pattern_ops", "varchar_ops", "varchar_pattern_ops", "gist_text_ops"), oids.TEXT),
    **dict.fromkeys(("bpchar_ops", "bpchar_pattern_ops", "gist_bpchar_ops"), oids.BPCHAR),
}


def _constraint_kind(index: Index) -> str:
    """Return the keywords of the constraint that a unique or exclusion index enforces."""
    if index.is_declared_primary:
        return "PRIMARY KEY"
    return "UNIQUE" if index.unique or index.temporal_key else "EXCLUDE"


def check_unique_index(table: Table, index: Index) -> None:
    """Raise 0A000 unless equal keys of the index lie in one partition, which can then enforce uniqueness alone."""
    if table.partition_key is None or not (index.unique or index.operators):
        return
    kind = _constraint_kind(index)
    operators = index.operators or ("=",) * len(index.key)
    for part in table.partition_key.parts:
        if part.expression is not None:
            raise SqlError(
                "0A000",
                f"unsupported {kind} constraint with partition key definition",
                detail=f"{kind} constraints cannot be used when partition keys include expressions.",
            )
        matching = [
            operator
            for each, operator in zip(index.key, operators, strict=True)
            if each.number == part.number and has_same_equality(each.locale, part.locale) and not each.compared_as
        ]
        if "=" not in matching:
            column = table.columns[part.number - 1].name
            if matching:
                message = f'cannot match partition key to index on column "{column}" using non-equal operator'
                raise SqlError("0A000", f'{message} "{matching[0]}"')
            raise SqlError(
                "0A000",
                "unique constraint on partitioned table must include all partitioning columns",
                detail=f'{kind} constraint on table "{table.name}" lacks column "{column}" which is part of the '
                "partition key.",
            )


def rebuild_index(environment: DdlEnvironment, oid: int, *, concurrently: bool) -> Work:
    """Rebuild an index from its table's rows. Raise 23505 if a unique index finds duplicates."""
    index = environment.draft.catalog.index(oid)
    table = environment.draft.catalog.table(index.table)
    concurrently = concurrently and not index_calls_routine(environment.draft.catalog, index)
    # A failed build clears `immediate`; a deferrable constraint keeps its value.
    immediate = index.immediate or not index.valid
    index = msgspec.structs.replace(index, index_id=table.next_index_id, valid=not concurrently, immediate=immediate)
    index = _with_entry_lists(environment, table, index)
    table = msgspec.structs.replace(table, next_index_id=index.index_ids.stop)
    environment.draft.put(table, index)
    if concurrently:
        index_jobs.submit(environment, table, index, "REINDEX CONCURRENTLY")
    else:
        yield from table_rewrite.build_index(environment, table, index)


def check_method(method: str | None, *, unique: bool = False) -> None:
    """Raise 42704 for an unknown access method, or 0A000 if it cannot enforce uniqueness."""
    if method in (None, "btree"):
        return
    if method not in ACCESS_METHODS:
        raise SqlError("42704", f'access method "{method}" does not exist')
    if unique:
        raise SqlError("0A000", f'access method "{method}" does not support unique indexes')


def check_features(method: IndexMethod, elements: Sequence[ast.IndexElement], including: Sequence[object]) -> None:
    """Raise 0A000 if the statement uses an index feature that the non-btree access method lacks."""
    if method == "btree":
        return
    refused = None
    if including and method not in ("gist", "spgist"):
        refused = "included columns"
    elif len(elements) > 1 and method in ("hash", "spgist", *VECTOR_METHODS):
        refused = "multicolumn indexes"
    elif any(element.descending for element in elements):
        refused = "ASC/DESC options"
    elif any(element.nulls_first is not None for element in elements):
        refused = "NULLS FIRST/LAST options"
    if refused is not None:
        raise SqlError("0A000", f'access method "{method}" does not support {refused}')


def require_period(environment: DdlEnvironment, column: Column) -> None:
    """Raise 42804 unless the column can be the last of a key WITHOUT OVERLAPS."""
    base = Types(environment.draft.catalog).base(column.type)[0]
    if not (is_range(base) or is_multirange(base)):
        raise SqlError("42804", f'column "{column.name}" in WITHOUT OVERLAPS is not a range or multirange type')


def check_exclusion(environment: DdlEnvironment, index: Index) -> None:
    """Raise 42883 or 42809 unless each operator of an exclusion constraint is commutative and fits the index."""
    binding = StatementBinding(environment.draft.catalog, STORED_PATH, registry, environment.context)
    binding.casts = {}
    for part, name in zip(index.key, index.operators, strict=False):
        if part.compared_as:
            raise unsupported("an exclusion constraint with an operator class of another type")
        value = logical.CaseValue(type=part.type)
        call = make_operator(binding, name, value, value, 0)
        types = (
            [binding.types.name(oid) for oid in proc_by_oid(call.proc_oid).argument_types]
            if isinstance(call, logical.Call)
            else []
        )
        shown = f"{name}({','.join(types)})"
        if name not in ("=", "<>", "&&", "-|-", "~=", "?#", "?-", "?|"):
            detail = "Only commutative operators can be used in exclusion constraints."
            raise SqlError("42809", f"operator {shown} is not commutative", detail=detail)
        has_class = bool(default_operator_class(part.type, "gist"))
        is_member = name == "=" or not (index.method in ("btree", "hash") or (has_class and name == "<>"))
        if (spatial_type := SPATIAL_CLASSES.get(part.operator_class or "")) is not None:
            is_member = name in ("&&", "=" if spatial_type == CUBE_OID else "~=")
        if not is_member:
            family = operator_family_name(environment.draft.catalog, part, index.method)
            raise SqlError(
                "42809",
                f'operator {shown} is not a member of operator family "{family}"',
                detail="The exclusion operator must be related to the index operator class for the constraint.",
            )
        if not (spatial_type or keys.is_indexable(part.type)) or part.operator_class == "gist_trgm_ops":
            raise unsupported(f"an exclusion constraint with operator {shown}")


def attach(environment: DdlEnvironment, table: Table, index: Index) -> Table:
    """Add the index to the table, write both catalog records in this transaction, and return the updated table."""
    check_unique_index(table, index)
    kind = _constraint_kind(index) if index.constraint else ""
    what = {"PRIMARY KEY": "primary keys", "UNIQUE": "unique constraints"}.get(kind, "indexes")
    numbers = [*index.include, *[part.number for part in index.key]]
    texts = [index.predicate, *[part.expression for part in index.key]]
    message = f"{what} on virtual generated columns are not supported"
    expressions.refuse_virtual_columns(environment, table, numbers, texts, message)
    index = _with_entry_lists(environment, table, index)
    changed = msgspec.structs.replace(
        table, indexes=(*table.indexes, index.oid), next_index_id=max(table.next_index_id, index.index_ids.stop)
    )
    environment.draft.put(changed, index)
    return changed


def _with_entry_lists(environment: DdlEnvironment, table: Table, index: Index) -> Index:
    """Give an index that has no entries yet entry lists, unless its entries depend only on built-in operators."""
    texts = [text for text in (index.predicate, *[part.expression for part in index.key]) if text is not None]
    needs_lists = index.structure != "none" and any(
        expressions.calls_function(environment, each, table) for each in texts
    )
    return msgspec.structs.replace(index, has_entry_lists=needs_lists)


def index_record(
    environment: DdlEnvironment,
    table: Table,
    elements: Sequence[ast.IndexElement],
    *,
    name: str | None,
    label: str,
    including: Sequence[ast.IndexElement] = (),
    unique: bool = False,
    nulls_not_distinct: bool = False,
    predicate: ast.Expression | None = None,
    options: dict[str, str] | None = None,
    primary: bool = False,
    constraint: int = 0,
    immediate: bool = True,
    method: IndexMethod = "btree",
) -> Index:
    """Build the catalog record of a new index. If `name` is None, generate one by PostgreSQL's rules."""
    environment.context.principal.require_schema(names.schema_of(environment, table), "C")
    if len(elements) + len(including) > KEY_COLUMNS_MAX:
        raise SqlError("54011", f"cannot use more than {KEY_COLUMNS_MAX} columns in an index")
    parts = [
        key_part(environment, table, element, method, needs_keys=unique or bool(constraint)) for element in elements
    ]
    included = [_included(table, element) for element in including]
    where = None if predicate is None else _predicate_text(environment, table, predicate)
    if name is None:
        name = choose_index_name(environment, table, elements, including, label)
    else:
        names.check_free_name(environment, table.schema, name)
    return Index(
        oid=environment.draft.new_oid(table.oid),
        name=name,
        owner=table.owner,
        schema=table.schema,
        table=table.oid,
        index_id=table.next_index_id,
        key=tuple(parts),
        include=tuple(included),
        unique=unique,
        nulls_not_distinct=nulls_not_distinct,
        primary_added_later=primary,
        predicate=where,
        constraint=constraint,
        options=options or {},
        immediate=immediate,
        method=method,
        structure=_structure(environment.draft.catalog, method, parts),
    )


def _structure(catalog: Catalog, method: IndexMethod, parts: Sequence[KeyPart]) -> IndexStructure:
    """Choose how to store an index whose access method Boreal does not implement itself.

    A B-tree answers the comparisons that BRIN, and GiST on scalar types, are used for. An inverted index answers
    spatial and pattern searches, containment, and the equality on any columns that Bloom is used for. Nothing speeds up
    the search for overlapping ranges or networks, and keys cannot hold tsvector or tsquery, so such an index has no
    entries.
    """
    others = [part for part in parts if part.operator_class not in SPATIAL_CLASSES]
    if len(others) < len(parts):
        has_items = all(keys.is_indexable(part.type) or form_of(part.type) == oids.TSVECTOR for part in others)
        return "inverted" if has_items else "none"
    has_keys = all(keys.is_indexable(part.type) for part in parts)
    if method not in ("gist", "spgist", "bloom"):
        return "none" if method in VECTOR_METHODS or not (has_keys or method == "gin") else ""
    classes = [extension_class(catalog, part.operator_class, part.type, method) for part in parts]
    owners = [each and each.extension for each in classes]
    pairs = zip(owners, parts, strict=True)
    if all(owner in _INVERTED_BY or form_of(part.type) == oids.TSVECTOR for owner, part in pairs):
        return "inverted"
    is_scalar = owners[0] == "btree_gist" or form_of(parts[0].type) == LTREE
    if method == "spgist":
        is_scalar = not parts[0].operator_class and not default_operator_class(parts[0].type, "gist")
    return "" if is_scalar and has_keys else "none"


def _predicate_text(environment: DdlEnvironment, table: Table, predicate: ast.Expression) -> str:
    bound = expressions.bind_row_expression(environment, predicate, table, "index predicate", None)
    if bound.volatility != "i":
        raise SqlError("42P17", "functions in index predicate must be marked IMMUTABLE")
    return bound.text


def rebound_index(environment: DdlEnvironment, index: Index, before: Table, after: Table, retyped: set[int]) -> Index:
    """Return the index with its key and predicate bound again after ALTER COLUMN … TYPE.

    Args:
        retyped: The attribute numbers of the columns whose types differ between `before` and `after`.

    Raises:
        SqlError: The error that CREATE INDEX would raise for the new types.
    """

    def is_affected(text: str | None) -> bool:
        return text is not None and not retyped.isdisjoint(expressions.columns_of_text(environment, text, before))

    def tree_of(text: str) -> ast.Expression:
        return expressions.with_typed_literals(environment, text, before, after)

    if index.temporal_key:
        require_period(environment, after.columns[index.key[-1].number - 1])

    def rebound(part: KeyPart) -> KeyPart:
        if part.number not in retyped and not is_affected(part.expression):
            return part
        element = ast.IndexElement(
            name=after.columns[part.number - 1].name if part.expression is None else None,
            expression=None if part.expression is None else tree_of(part.expression),
            opclass=[part.written_class] if part.written_class else [],
            descending=part.descending,
            nulls_first=part.nulls_first,
        )
        if part.collation and (part.expression is not None or after.columns[part.number - 1].collation):
            element.collation = collation_names(environment.draft.catalog, part.collation)
        made = key_part(environment, after, element, index.method, needs_keys=index.unique or bool(index.operators))
        if not part.class_options:
            return made
        return msgspec.structs.replace(made, operator_class=part.operator_class, class_options=part.class_options)

    key, predicate = tuple([rebound(part) for part in index.key]), index.predicate
    if predicate is not None and is_affected(predicate):
        predicate = _predicate_text(environment, after, tree_of(predicate))
    structure = index.structure  # An earlier release may have chosen another, and the entries may be kept.
    if [part.type for part in key] != [part.type for part in index.key]:
        structure = "" if index.operators else _structure(environment.draft.catalog, index.method, key)
    index = msgspec.structs.replace(index, key=key, predicate=predicate, structure=structure)
    check_exclusion(environment, index)
    return index


def choose_index_name(
    environment: DdlEnvironment,
    table: Table,
    elements: Sequence[ast.IndexElement],
    including: Sequence[ast.IndexElement],
    label: str,
) -> str:
    """Generate an index name as PostgreSQL's ChooseIndexName does: t_pkey, t_a_b_key, t_a_lower_idx."""
    is_relation = names.relation_is_taken(environment, table.schema)

    def is_taken(name: str) -> bool:
        return is_relation(name) or (label != "idx" and names.has_constraint(environment, table.schema, name))

    if label == "pkey":
        return names.choose_name(table.name, None, label, is_taken)
    columns: list[str] = []
    for element in (*elements, *including):
        base = element.name if element.name is not None else _expression_name(element.expression)
        candidate, suffix = base, 1
        while candidate in columns:
            candidate, suffix = f"{names.clipped(base, names.NAME_BYTES_MAX - len(str(suffix)))}{suffix}", suffix + 1
        columns.append(candidate)
    return names.choose_name(table.name, names.index_name_addition(columns), label, is_taken)


def choose_copy_name(
    environment: DdlEnvironment, table: Table, key: Sequence[KeyPart], include: Sequence[int], label: str
) -> str:
    """Choose the name for a copy of another table's index. The column numbers are those of `table`."""
    elements = [
        element_of(table.columns[part.number - 1].name)
        if part.expression is None
        else ast.IndexElement(expression=expressions.stored(environment, part.expression))
        for part in key
    ]
    including = [element_of(table.columns[number - 1].name) for number in include]
    return choose_index_name(environment, table, elements, including, label)


def _expression_name(expression: ast.Expression | None) -> str:
    """Return an expression's part of a generated index name: its function, the cast column, or "expr"."""
    match expression:
        case ast.FunctionCall(names=parts):
            return parts[-1]
        case ast.ColumnReference(names=parts) if parts:
            return parts[-1]
        case ast.Cast(operand=operand, type=type_name):
            inner = _expression_name(operand)
            return type_name.names[-1] if inner == "expr" else inner
        case ast.Coalesce():
            return "coalesce"
        case ast.MinMax(kind=kind):
            return kind
        case ast.NullIf():
            return "nullif"
        case ast.Case():
            return "case"
        case ast.Collate(operand=operand):
            return _expression_name(operand)
    return "expr"


def key_part(
    environment: DdlEnvironment,
    table: Table,
    element: ast.IndexElement,
    method: IndexMethod,
    *,
    needs_keys: bool = True,
) -> KeyPart:
    """Resolve one column or expression of an index or of a partition key.

    Args:
        needs_keys: Raise 0A000 for a type that only an index without entries, or an inverted one, can have.
    """

    # As in PostgreSQL, `(column)` and `(column COLLATE c)` count as columns, not as expressions.
    expression: str | None = None
    name, node = element.name, element.expression
    written = element.collation
    while isinstance(node, ast.Collate):
        written, node = written or node.names, node.operand
    if isinstance(node, ast.ColumnReference) and len(node.names) == 1 and not node.star:
        name, node = node.names[0], None

    # `own` is the collation that the column or expression has without a COLLATE clause.
    if name is not None:
        column = names.find_column(table, name)
        if column is None:
            if name in SYSTEM_COLUMN_NAMES:
                raise SqlError("0A000", "index creation on system columns is not supported")
            raise SqlError("42703", f'column "{name}" does not exist')
        number, type_oid, typmod, own = column.number, column.type, column.typmod, column.collation
    else:
        assert node is not None
        bound = expressions.bind_row_expression(environment, node, table, "index expression", None)
        if bound.volatility != "i":
            raise SqlError("42P17", "functions in index expression must be marked IMMUTABLE")
        number, type_oid, typmod, expression = 0, bound.type, bound.typmod, bound.text
        own = bound.collation
    collation = resolve_collation(environment, type_oid, written) if written else own
    if collation == CONFLICT:
        hint = "Use the COLLATE clause to set the collation explicitly."
        raise SqlError("42P22", "could not determine which collation to use for index expression", hint=hint)

    # Vector and spatial indexes check the type themselves. Other methods need a type that can be encoded in a key.
    catalog, options = environment.draft.catalog, dict[str, str]()
    if method in VECTOR_METHODS:
        operator_class = vector_indexes.checked_class(catalog, element, method, type_oid, typmod)
    elif (operator_class := _spatial_class(catalog, element, type_oid, method)) is None:
        operator_class, options = _operator_class(catalog, element, type_oid, method)
        if not keys.is_indexable(type_oid) and (needs_keys or form_of(type_oid) not in _SEARCH_TYPES):
            use = "a constraint or partition key" if needs_keys else f"a {method.replace('btree', 'B-tree')} index"
            raise unsupported(f"{use} on values of type {Types(catalog).name(type_oid)}")
    if (added := extension_class(catalog, operator_class, type_oid, method)) is not None:
        environment.draft.rely_on(catalog.extensions[added.extension].oid)

    compared_as = _compared_as(catalog, operator_class, type_oid) if needs_keys else 0
    return KeyPart(
        number=number,
        expression=expression,
        type=type_oid,
        typmod=typmod,
        descending=element.descending,
        # NULL sorts as the largest value by default.
        nulls_first=element.descending if element.nulls_first is None else element.nulls_first,
        operator_class=operator_class,
        collation=collation if written and collation != own else 0,
        locale=_key_locale(environment, element, method, collation, compared_as or type_oid),
        class_options=tuple(options.items()),
        compared_as=compared_as,
    )


def _compared_as(catalog: Catalog, operator_class: str | None, type_oid: int) -> int:
    """Return `KeyPart.compared_as`. Among binary-coercible types, only the strings differ in which values are equal."""
    wanted = _STRING_CLASSES.get(operator_class or "", 0)
    return 0 if is_key_compatible(wanted, Types(catalog).base(type_oid)[0]) else wanted


def _spatial_class(catalog: Catalog, element: ast.IndexElement, type_oid: int, method: IndexMethod) -> str | None:
    """Return the name of the element's operator class if it is one of `SPATIAL_CLASSES`, and otherwise None."""
    base = Types(catalog).base(type_oid)[0]
    if base not in SPATIAL_CLASSES.values() or method == "btree":
        return None
    if name := _operator_class(catalog, element, base, method)[0]:
        return name if name in SPATIAL_CLASSES else None
    if (added := extension_class(catalog, None, base, method)) is not None:
        return added.name if added.name in SPATIAL_CLASSES else None
    default = default_operator_class(base, method)
    return str(next(row[2] for row in system_facts.builtin_rows("pg_opclass") if row[0] == default))


def _key_locale(
    environment: DdlEnvironment, element: ast.IndexElement, method: IndexMethod, collation: int, type_oid: int
) -> Locale | None:
    """Return the locale of an index part's keys. Hash indexes and the pattern operator classes need only equality."""
    locale = key_locale(environment.draft.catalog, collation, type_oid) if method not in ("gin", "bloom") else None
    by_pattern = bool(element.opclass) and element.opclass[-1].endswith("_pattern_ops")
    if locale is not None and by_pattern and not locale.is_deterministic:
        raise unsupported(f'a nondeterministic collation with the operator class "{element.opclass[-1]}"')
    is_exact = locale is not None and locale.is_deterministic and not locale.folding
    return None if is_exact and (by_pattern or method == "hash") else locale


def _operator_class(
    catalog: Catalog, element: ast.IndexElement, type_oid: int, method: IndexMethod
) -> tuple[str | None, dict[str, str]]:
    """Return the name of the element's operator class, or None if it is the type's default, and its parameters.

    Raises:
        SqlError: 42704 if the class does not exist, 42804 if it does not accept the type, 22023 for a parameter.
    """
    types = Types(catalog)
    default, base = extension_class(catalog, None, type_oid, method), types.base(type_oid)[0]
    if not element.opclass:
        # ltree and cube have their representations in common with types that have other operator classes.
        is_foreign = form_of(base) == CUBE or (form_of(base) == LTREE and method != "hash")
        if default is None and (is_foreign or not default_operator_class(types.plain(type_oid), method)):
            raise vector_indexes.no_default_class(types.name(type_oid), method)
        return None, {}
    name = element.opclass[-1]
    if (added := extension_class(catalog, name, type_oid, method)) is not None:
        if not is_binary_coercible(base, type_named(added.type)):
            raise SqlError("42804", f'operator class "{name}" does not accept data type {types.name(type_oid)}')
        if element.opclass_options and not added.options:
            raise SqlError("22023", f"operator class {name} has no options")
        options = checked_options(element.opclass_options, dict(added.options or {}))
        return None if added is default and not options else name, options
    if element.opclass_options and method in ("gist", "brin"):
        raise unsupported(f'a parameter of the operator class "{name}"', hint="Omit the parameters in parentheses.")
    for row in system_facts.builtin_rows("pg_opclass"):
        oid, method_oid, class_name, _, _, _, input_type, is_default, _ = row
        if method_oid != ACCESS_METHODS[method] or class_name != name:
            continue
        if not is_binary_coercible(base, input_type):
            raise SqlError("42804", f'operator class "{name}" does not accept data type {types.name(type_oid)}')
        if element.opclass_options:
            raise SqlError("22023", f"operator class {name} has no options")
        if name in ("bpchar_ops", "oid_ops"):  # They also accept types whose default is another class.
            is_default = oid == default_operator_class(base, method)
        return None if is_default and default is None else name, {}
    raise SqlError("42704", f'operator class "{name}" does not exist for access method "{method}"')


def _included(table: Table, element: ast.IndexElement) -> int:
    if element.name is None or element.expression is not None:
        raise SqlError("0A000", "expressions are not supported in included columns")
    if element.opclass:
        raise SqlError("0A000", "including column does not support an operator class")
    if element.collation:
        raise SqlError("0A000", "including column does not support a collation")
    if element.descending:
        raise SqlError("0A000", "including column does not support ASC/DESC options")
    if element.nulls_first is not None:
        raise SqlError("0A000", "including column does not support NULLS FIRST/LAST options")
    column = names.find_column(table, element.name)
    if column is None:
        raise SqlError("42703", f'column "{element.name}" does not exist')
    return column.number


def element_of(name: str) -> ast.IndexElement:
    """Return an index element for the plain column `name`."""
    return ast.IndexElement(name=name)
