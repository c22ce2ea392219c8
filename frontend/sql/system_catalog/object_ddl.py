"""The DDL text of catalog objects, as PostgreSQL's pg_get_constraintdef, pg_get_indexdef and pg_get_viewdef print it.

A name is schema-qualified if it is not visible in the search path, and wherever PostgreSQL always qualifies it (the
table of an index).
"""

from __future__ import annotations

import re
from collections.abc import Sequence as Items

from msgspec.structs import replace

from frontend.access.acl import HISTORY
from frontend.builtin.extensions import EXTENSION_CLASSES
from frontend.builtin.installed_extensions import schema_of
from frontend.builtin.keywords import quote_identifier, quote_string
from frontend.builtin.lookup import functions_named
from frontend.evaluation.context import Context
from frontend.settings.profiles import profile_of
from frontend.sql.binder.types import Types
from frontend.sql.deparse.statements import deparse_expression, is_call
from frontend.sql.deparse.stored_text import current_text, parsed_expression, private_tree
from frontend.sql.parser import ast
from frontend.sql.parser.ast import FunctionCall, Node, TableItem
from frontend.sql.parser.nonstandard_strings import as_shown
from frontend.sql.system_catalog.operator_schemas import (
    operator_text,
    qualify_operators,
    resolved_names,
    with_qualified_operators,
)
from frontend.sql.text_search import objects as text_search
from frontend.types.collations import written_collation
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    AnyView,
    Column,
    Constraint,
    Domain,
    Index,
    KeyPart,
    Relation,
    Routine,
    Schema,
    Sequence,
    Table,
    UserRange,
    UserType,
    View,
)

_ACTIONS = {"a": "", "r": "RESTRICT", "c": "CASCADE", "n": "SET NULL", "d": "SET DEFAULT"}
_REG_CONSTANT = re.compile(r""""[^"]*"|(\bE)?'((?:[^']|'')*)'(::reg\w+)?""")
"""Matches a string, with its cast if that is to a reg* type. Also matches quoted names, to skip them."""
_NAME_PART = re.compile(r'"((?:[^"]|"")*)"|([^".]+)')


def schema_name(catalog: Catalog, item: Relation | UserType) -> str:
    """Return the name of the schema that contains a relation or type."""
    schema = catalog.objects[item.schema]
    assert isinstance(schema, Schema)
    return schema.name


def qualified_name(catalog: Catalog, item: Relation | UserType) -> str:
    """Return the schema-qualified name, quoted where necessary."""
    return f"{quote_identifier(schema_name(catalog, item))}.{quote_identifier(item.name)}"


def is_visible(context: Context, item: Relation) -> bool:
    """Check whether the relation's unqualified name resolves to it under the search path."""
    found = context.catalog.relation_in(context.search_path, item.name)
    return found is not None and found.oid == item.oid


def relation_text(context: Context, item: Relation) -> str:
    """Return the relation's name as SQL text, schema-qualified unless it is visible in the search path."""
    if is_visible(context, item):
        return quote_identifier(item.name)
    return qualified_name(context.catalog, item)


def column_list(columns: Items[Column], numbers: Items[int]) -> str:
    """Return the quoted names of the columns with these attribute numbers, separated by commas."""
    return ", ".join(quote_identifier(columns[number - 1].name) for number in numbers)


_CAST_TO_QUALIFIED = re.compile(
    r"""'(?:[^']|'')*'|"(?:[^"]|"")*"|::((?:"(?:[^"]|"")*"|[\w$]+)\.(?:"(?:[^"]|"")*"|[\w$]+))"""
)
"""Matches the schema-qualified type of a cast. Also matches string literals and quoted names, to skip them."""


_VALUE = re.compile(r"""'(?:[^']|'')*'|"(?:[^"]|"")*"|\bvalue\b""")
"""Matches `value` in a domain's CHECK expression. Also matches string literals and quoted names, to skip them."""


def _with_short_types(context: Context, text: str) -> str:
    names = {}
    for item in context.catalog.types if any(_CAST_TO_QUALIFIED.findall(text)) else ():
        qualified = qualified_name(context.catalog, item)
        if qualified in text:
            names[qualified] = type_text(context, item.oid)

    if not names:
        return text
    return _CAST_TO_QUALIFIED.sub(lambda cast: "::" + names[cast[1]] if cast[1] in names else cast[0], text)


def type_text(context: Context, oid: int, typmod: int | None = None) -> str:
    """Return a type's name as format_type does, schema-qualified unless it is visible in the search path."""
    return Types(context.catalog).written(oid, context.search_path, typmod)


def expression_text(context: Context, text: str, holder: object = None) -> str:
    """Return a stored expression without the schema qualifiers that the search path makes unnecessary.

    This applies to types, regclass constants and functions.

    Args:
        holder: The relation or domain whose columns the expression uses, if any. Extension operators get the schemas
            that the search path makes necessary.
    """
    catalog = context.catalog
    text = current_text(catalog, text)
    if catalog.extensions:
        text = with_qualified_operators(context, text, holder if isinstance(holder, Table | View | Domain) else None)
    if "." in text and (
        catalog.extensions or catalog.has_members(Routine) or any(isinstance(item, UserRange) for item in catalog.types)
    ):
        text = _without_schemas(context, text)
    if "\\" in text:
        text = _QUOTED.sub(lambda found: found[1].replace("\\\\", "\\") if found[1] else found[0], text)
    return as_shown(context, shortened(context, text))


_QUOTED = re.compile(r"""\bE('(?:[^'\\]|''|\\\\)*')|\bE'(?:[^'\\]|''|\\.)*'|'[^']*'|"[^"]*\"""")
"""Matches quoted text. Group 1 is an escape string whose only escapes are doubled backslashes, without its E."""


def shortened(context: Context, text: str) -> str:
    """Remove unnecessary schemas from the types and regclass constants in an expression or query."""
    text = _with_short_types(context, text)
    if "'::reg" not in text:
        return text
    made = {
        text_search.constant(context.catalog, each): each for each in text_search.outside_pg_catalog(context.catalog)
    }

    def shortened(match: re.Match[str]) -> str:
        if match[0] in made:
            return quote_string(text_search.written_name(context, made[match[0]])) + match[3]
        if match[3] != "::regclass":
            return match[0]
        parts = _NAME_PART.findall(match[2].replace("''", "'"))
        names = [plain or quoted.replace('""', '"') for quoted, plain in parts]
        schema = context.catalog.schema(names[0]) if len(names) == 2 else None
        item = None if schema is None else context.catalog.relation(schema.oid, names[1])
        if not isinstance(item, Sequence):
            return match.group(0)
        return (match[1] or "") + "'" + relation_text(context, item).replace("'", "''") + "'::regclass"

    return _REG_CONSTANT.sub(shortened, text)


def _without_schemas(context: Context, text: str) -> str:
    """Remove unnecessary schemas from function calls, leaving the rest of the text exactly as it is."""
    places = [
        (node.position - 5, f"{quote_identifier(node.names[0])}.")
        for node in ast.nodes(parsed_expression(f"ROW({text})"))  # pg_proc.proargdefaults is a list
        if isinstance(node, FunctionCall) and is_function_visible(context, node.names)
    ]
    for place, qualifier in sorted(places, reverse=True):
        if text.startswith(qualifier, place):
            text = text[:place] + text[place + len(qualifier) :]
    return text


def is_function_visible(context: Context, names: Items[str]) -> bool:
    """Check whether a qualified function or range constructor also resolves without its schema."""
    if len(names) != 2:
        return False
    if own := functions_named(context.catalog, (), names):
        visible = {
            proc.argument_types: proc for proc in functions_named(context.catalog, context.search_path, names[1:])[::-1]
        }
        return all(visible.get(proc.argument_types) == proc for proc in own)
    schema = context.catalog.schema(names[0])
    made = None if schema is None else context.catalog.type(schema.oid, names[1])
    return made is not None and type_text(context, made.oid) == quote_identifier(made.name)


# ── constraints ─────────────────────────────────────────────────────────────────────────────────────────────────────


def constraint_definition(
    context: Context, table: Table | Domain, constraint: Constraint, *, readable: bool = False
) -> str:
    """Return a constraint's definition, as pg_get_constraintdef does. `readable` selects pretty-printing."""
    validity = " NOT VALID" * (not constraint.validated) if constraint.enforced else " NOT ENFORCED"
    if constraint.is_not_null:
        assert isinstance(table, Table)
        text = f"NOT NULL {column_list(table.columns, constraint.columns)}"
        return text + " NO INHERIT" * constraint.no_inherit + validity

    # A check is never deferrable. As in PostgreSQL, its condition has its own parentheses unless it is a call.
    if constraint.kind == "c":
        condition = expression_text(context, constraint.expression or "", table)
        if not (condition.endswith(")") and isinstance(parsed_expression(condition), FunctionCall)):
            condition = parenthesised(condition)
        if readable:
            condition = pretty(condition)
        if isinstance(table, Domain):  # Pretty-printing turns VALUE into lowercase, like a column name.
            condition = _VALUE.sub(lambda match: match[0].upper() if match[0] == "value" else match[0], condition)
        return f"CHECK ({condition})" + " NO INHERIT" * constraint.no_inherit + validity

    timing = " DEFERRABLE" * constraint.deferrable + " INITIALLY DEFERRED" * constraint.initially_deferred
    if constraint.kind == "t":
        return "TRIGGER" + timing
    assert isinstance(table, Table)
    catalog = context.catalog

    # The constraints with an index, and foreign keys. Defaults, such as MATCH SIMPLE and NO ACTION ("a"), are omitted.
    match constraint.kind:
        case "p" | "u":
            text = "PRIMARY KEY" if constraint.kind == "p" else "UNIQUE"
            index = catalog.objects.get(constraint.index)
            if isinstance(index, Index) and index.nulls_not_distinct:
                text += " NULLS NOT DISTINCT"
            text += f" ({column_list(table.columns, constraint.columns)})"
            if isinstance(index, Index):
                text += _included(table, index) + _options(index)
        case "x":
            text = _exclusion_definition(context, table, catalog.index(constraint.index), readable=readable)
        case _:
            target = catalog.table(constraint.foreign_table)
            own = _key_columns(table, constraint.columns, has_period=constraint.has_period)
            referenced = _key_columns(target, constraint.foreign_columns, has_period=constraint.has_period)
            text = f"FOREIGN KEY ({own}) REFERENCES {relation_text(context, target)}({referenced})"
            if constraint.match_full:
                text += " MATCH FULL"
            if constraint.on_update != "a":
                text += f" ON UPDATE {_ACTIONS[constraint.on_update]}"
            if constraint.on_delete != "a":
                text += f" ON DELETE {_ACTIONS[constraint.on_delete]}"
                if constraint.on_delete_columns:
                    text += f" ({column_list(table.columns, constraint.on_delete_columns)})"
    return text + timing + validity


def _key_columns(table: Table, numbers: tuple[int, ...], *, has_period: bool) -> str:
    if not has_period:
        return column_list(table.columns, numbers)
    return f"{column_list(table.columns, numbers[:-1])}, PERIOD {column_list(table.columns, numbers[-1:])}"


def _exclusion_definition(context: Context, table: Table, index: Index, *, readable: bool) -> str:
    if index.temporal_key:
        kind = (
            "PRIMARY KEY" if index.temporal_key == "p" else "UNIQUE" + " NULLS NOT DISTINCT" * index.nulls_not_distinct
        )
        columns = column_list(table.columns, [part.number for part in index.key])
        return f"{kind} ({columns} WITHOUT OVERLAPS){_included(table, index)}{_options(index)}"
    parts = [
        f"{key_definition(context, table, part, index.method, readable=readable)}"
        f" WITH {operator_text(context, operator, part.type)}"
        for part, operator in zip(index.key, index.operators, strict=True)
    ]
    text = f"EXCLUDE USING {index.method} ({', '.join(parts)}){_included(table, index)}{_options(index)}"
    return (
        text if index.predicate is None else f"{text} WHERE ({_condition(context, table, index.predicate, readable)})"
    )


def _included(table: Table, index: Index) -> str:
    return f" INCLUDE ({column_list(table.columns, index.include)})" if index.include else ""


def _condition(context: Context, table: Table, stored: str, readable: bool) -> str:
    """Return an index's predicate, in parentheses unless it is a single column or function call."""
    text = expression_text(context, stored, table)
    node = parsed_expression(text)
    if not (isinstance(node, ast.ColumnReference) or is_call(node)):
        text = parenthesised(text)
    return pretty(text) if readable else text


def parenthesised(text: str) -> str:
    """Return the expression enclosed in parentheses, adding a pair only if it has none."""
    return text if _is_parenthesised(text) else f"({text})"


def pretty(text: str) -> str:
    """Return a stored expression without redundant parentheses, as PostgreSQL's pretty-printing does."""
    return deparse_expression(parsed_expression(text), pretty=True)


def _is_parenthesised(text: str) -> bool:
    """Check whether the text starts with a parenthesis that is closed by its last character."""
    if not text.startswith("(") or not text.endswith(")"):
        return False
    depth = 0
    quote = ""
    for place, character in enumerate(text):
        if quote:
            if character == quote:
                quote = ""
        elif character in "'\"":
            quote = character
        elif character == "(":
            depth += 1
        elif character == ")":
            depth -= 1
            if depth == 0:
                return place == len(text) - 1
    return False


def _options(index: Index) -> str:
    listed = ", ".join(f"{name}={_option_value(value)}" for name, value in index.options.items())
    return f" WITH ({listed})" if listed else ""


def _option_value(value: str) -> str:
    if re.match(r"[a-z_][a-z0-9_]*\Z", value):
        return value
    return "'" + value.replace("'", "''") + "'"


# ── indexes ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def index_column_definition(context: Context, index: Index, position: int, *, readable: bool = False) -> str:
    """Return a key or included column without its options, as pg_get_indexdef does for a 1-based `position`."""
    table = context.catalog.table(index.table)
    if position <= len(index.key):
        return _key_text(context, table, index.key[position - 1], readable=readable)
    place = position - len(index.key) - 1
    return quote_identifier(table.columns[index.include[place] - 1].name) if place < len(index.include) else ""


def _key_text(context: Context, table: Table, part: KeyPart, *, readable: bool = False) -> str:
    if part.expression is None:
        return quote_identifier(table.columns[part.number - 1].name)
    text = expression_text(context, part.expression, table)
    if readable:
        text = pretty(text)
    return text if is_call(parsed_expression(text)) else f"({text})"


def _operator_class_text(context: Context, part: KeyPart, method: str) -> str:
    catalog, text = context.catalog, quote_identifier(part.operator_class or "")
    for each in EXTENSION_CLASSES:
        if (each.name, each.method) == (part.operator_class, method) and each.extension in catalog.extensions:
            schema = schema_of(catalog, each.extension)
            text = text if schema in context.search_path else f"{quote_identifier(schema)}.{text}"
    options = ", ".join([f"{name}='{value}'" for name, value in part.class_options])
    return f"{text} ({options})" if options else text


def key_definition(context: Context, table: Table, part: KeyPart, method: str, *, readable: bool = False) -> str:
    """Return one part of an index key or partition key, with its collation, operator class and order."""
    text = _key_text(context, table, part, readable=readable)
    if part.collation:
        text += f" COLLATE {written_collation(context.catalog, part.collation, context.search_path)}"
    if part.written_class:
        text += f" {_operator_class_text(context, part, method)}"
    if part.descending:
        text += " DESC"
        if not part.nulls_first:
            text += " NULLS LAST"
    elif part.nulls_first:
        text += " NULLS FIRST"
    return text


def _as_in_dsql(table: Table, index: Index) -> Index:
    """Return an index as DSQL shows it. A primary key stores the rows there, so it includes all other columns."""
    if table.primary_key is None or table.primary_key.index != index.oid:
        return index
    key = {part.number for part in index.key}
    others = [column.number for column in table.columns if not column.dropped and column.number not in key]
    return replace(index, include=tuple(others))


def index_definition(context: Context, index: Index, *, qualified: bool = True) -> str:
    """Return the CREATE INDEX statement of an index, as pg_get_indexdef does.

    With `qualified` False, return the pretty-printed form, which qualifies the table name only if necessary.
    """
    catalog = context.catalog
    table = catalog.table(index.table)
    name = qualified_name(catalog, table) if qualified else relation_text(context, table)
    if table.partition_key is not None:
        name = f"ONLY {name}"
    keys = [key_definition(context, table, part, index.method, readable=not qualified) for part in index.key]
    # Without quotes, the statement would be read as CREATE INDEX ASYNC.
    index_name = '"async"' if index.name == "async" else quote_identifier(index.name)
    method: str = index.method
    if method == "btree" and profile_of(context).is_strict:
        method, index = "btree_index", _as_in_dsql(table, index)

    unique = "UNIQUE " if index.unique or index.temporal_key else ""
    text = f"CREATE {unique}INDEX {index_name} ON {name} USING {method} ({', '.join(keys)})"
    text += _included(table, index) + " NULLS NOT DISTINCT" * index.nulls_not_distinct + _options(index)
    if index.predicate is not None:
        text += f" WHERE {_condition(context, table, index.predicate, not qualified)}"
    return text


# ── views ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def view_definition(context: Context, view: AnyView, *, readable: bool = False) -> str:
    """Return a view's query as pg_get_viewdef does: schemas only where needed, and a final semicolon."""
    from frontend.sql.deparse.layout import deparse_view, name_columns

    query = private_tree(context.catalog, view.query, "query")
    qualify_operators(context, query)
    names = [column.name for column in view.columns]
    query = name_columns(query, names, lambda: resolved_names(context, query, view.query))
    tables = remove_visible_schemas(context, query)
    text = deparse_view(query, lambda item: tables.get(id(item), ()), pretty=readable)
    return as_shown(context, shortened(context, text + ";"))


def remove_visible_schemas(context: Context, tree: Node) -> dict[int, list[str]]:
    """Unqualify in place what the search path finds. Return the column names of each table, by its node's `id`."""

    catalog = context.catalog
    tables: dict[int, list[str]] = {}
    with_names = {node.name for node in ast.nodes(tree) if isinstance(node, ast.CommonTable)}
    for node in ast.nodes(tree):
        if isinstance(node, TableItem) and node.relation.schema is not None:
            found = catalog.relation_in([node.relation.schema], node.relation.name)
            if isinstance(found, Table | View):
                tables[id(node)] = [column.name for column in found.columns if not column.dropped]
            is_found = (found is not None and is_visible(context, found)) or node.relation.schema == "pg_catalog"
            if is_found and node.relation.name not in with_names:
                node.relation.schema = None
        elif isinstance(node, FunctionCall) and is_function_visible(context, node.names):
            node.names = node.names[1:]
    return tables


def acl_texts(catalog: Catalog, acl: Items[tuple[int, int, str]] | None) -> list[str] | None:
    """Format an ACL as aclitem strings, omitting the HISTORY privilege. Return None for a default ACL."""
    if acl is None:
        return None
    return [
        f"{'' if grantee == 0 else _role_name(catalog, grantee)}={letters}/{_role_name(catalog, grantor)}"
        for grantee, grantor, stored in acl
        if (letters := stored.partition(HISTORY)[0])  # HISTORY is always the last privilege code of an entry.
    ]


def _role_name(catalog: Catalog, oid: int) -> str:
    role = catalog.objects.get(oid)
    return str(oid) if role is None else quote_identifier(role.name)
