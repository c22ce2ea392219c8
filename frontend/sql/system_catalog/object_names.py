"""Text input and output of the reg* types: regclass, regnamespace, regrole, regtype, regprocedure, regoper and others.

As in PostgreSQL, `regclass` prints a name without its schema if it is visible in the search path. Importing this module
installs the resolvers in the type registry.
"""

from __future__ import annotations

import re
from functools import cache

from frontend.builtin import catalog_rows
from frontend.builtin.installed_extensions import schema_of
from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import functions_named, searched_schemas, written_name
from frontend.builtin.procs import Operator, Proc, operator_by_oid, operators_by_name
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.binder.missing_members import refuse_missing
from frontend.sql.binder.types import Types
from frontend.sql.parser.statements import parse_type
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.object_ddl import relation_text, type_text
from frontend.sql.system_catalog.routines import find_proc
from frontend.types.arrays import VECTOR_ELEMENTS
from frontend.types.collations import collation_by_oid, require_collation, written_collation
from frontend.types.reg_types import set_name_resolver
from frontend.types.registry import format_type, is_known_type
from storage.catalog.objects import PG_CATALOG_OID, CompositeType, Relation, Role, Schema
from storage.encoding.ascii_case import lower_ascii

_NAME_PART = re.compile(r'\s*+(?:"((?>[^"]++|"")++)"|([^\s."][^\s.]*+))\s*+(\.|\Z)')


def split_name(text: str) -> list[str]:
    """Split a possibly qualified and quoted name into its parts. Raise 42602 if it is malformed."""
    parts: list[str] = []
    place = 0
    while found := _NAME_PART.match(text, place):
        parts.append(found[1].replace('""', '"') if found[1] else lower_ascii(found[2]))
        if not found[3]:
            return parts
        place = found.end()
    raise SqlError("42602", "invalid name syntax")


# ── regclass ────────────────────────────────────────────────────────────────────────────────────────────────────────


def composite_of(relation: int, context: Context) -> CompositeType | None:
    """Return the composite type whose pg_class entry has the OID `relation`, or None."""
    for made in context.catalog.types:
        if isinstance(made, CompositeType) and made.relation == relation:
            return made
    return None


def relation_to_text(oid: int, context: Context) -> str | None:
    """Return a relation's name, qualified if it is not visible in the search path, or None if unknown."""
    item = context.catalog.objects.get(oid)
    if item is not None:
        return relation_text(context, item) if isinstance(item, Relation) else None
    composite = composite_of(oid, context)
    if composite is not None:
        return type_text(context, composite.oid)
    system = registry.find_by_oid(oid)
    if system is None:
        return None
    if system.schema in context.search_path and find_relation_oid([system.name], context) == oid:
        return quote_identifier(system.name)
    return f"{system.schema}.{quote_identifier(system.name)}"


def find_relation_oid(parts: list[str], context: Context) -> int | None:
    """Return the OID of the relation with this dotted name, or None if there is none.

    Raises:
        SqlError: 42501 if the name has a schema on which the current role lacks USAGE.
    """
    catalog = context.catalog
    for schema_name, schema in searched_schemas(catalog, context.search_path, parts):
        system = registry.find(schema_name, parts[-1])
        if system is not None:
            return system.oid
        found = None if schema is None else catalog.relation(schema.oid, parts[-1])
        if found is not None:
            return found.oid
        made = None if schema is None else catalog.type(schema.oid, parts[-1])
        if isinstance(made, CompositeType):
            return made.relation
    return None


def relation_from_text(text: str, context: Context) -> int:
    """Return the OID of the relation with this name. Raise 42P01 if there is none."""
    parts = split_name(text)
    if len(parts) > 3:
        raise SqlError("42601", f"improper relation name (too many dotted names): {text}")
    oid = find_relation_oid(parts, context)
    if oid is None:
        shown = ".".join(parts[-2:])
        raise SqlError("42P01", f'relation "{shown}" does not exist')
    return oid


# ── regnamespace, regrole, regcollation ─────────────────────────────────────────────────────────────────────────────


def _unqualified(text: str) -> str:
    name, *others = split_name(text)
    if others:
        raise SqlError("42602", "invalid name syntax")
    return name


def schema_to_text(oid: int, context: Context) -> str | None:
    """Return the name of the schema with this OID, or None."""
    for name, system_oid in registry.SYSTEM_SCHEMAS.items():
        if system_oid == oid:
            return name
    item = context.catalog.objects.get(oid)
    return quote_identifier(item.name) if isinstance(item, Schema) else None


def schema_from_text(text: str, context: Context) -> int:
    """Return the OID of the schema with this name. Raise 3F000 if there is none."""
    name = _unqualified(text)
    if name in registry.SYSTEM_SCHEMAS:
        return registry.SYSTEM_SCHEMAS[name]
    schema = context.catalog.schema(name)
    if schema is None:
        raise SqlError("3F000", f'schema "{name}" does not exist')
    return schema.oid


def role_to_text(oid: int, context: Context) -> str | None:
    """Return the name of the role with this OID, or None."""
    item = context.authority.objects.get(oid)
    return quote_identifier(item.name) if isinstance(item, Role) else None


def role_from_text(text: str, context: Context) -> int:
    """Return the OID of the role with this name. Raise 42704 if there is none."""
    name = _unqualified(text)
    role = context.authority.role(name)
    if role is None:
        raise SqlError("42704", f'role "{name}" does not exist')
    return role.oid


def collation_to_text(oid: int, context: Context) -> str | None:
    """Return the name of the collation with this OID, or None."""
    found = collation_by_oid(context.catalog, oid)
    return None if found is None else written_collation(context.catalog, oid, context.search_path)


def collation_from_text(text: str, context: Context) -> int:
    """Return the OID of the collation with this name. Raise 42704 if there is none."""
    return require_collation(context.catalog, context.search_path, split_name(text)).oid


# ── regtype ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def type_to_text(oid: int, context: Context) -> str | None:
    """Return a type's name as format_type does without a modifier, or None if the OID is unknown.

    A row type has the name of its relation.
    """
    if (name := system_type_text(oid, context)) is not None:
        return name
    if is_known_type(oid):
        return format_type(oid)
    if context.catalog.user_type(oid) is None and context.catalog.relation_of_type(oid) is None:
        return None
    return type_text(context, oid)


def system_type_text(oid: int, context: Context) -> str | None:
    """Return the name of a system relation's row type, an information_schema domain or an array of one, or None."""
    if (found := _system_types().get(oid)) is None:
        return None
    schema, name, is_array = found
    qualifier = "" if schema == "pg_catalog" or schema in context.search_path else f"{schema}."
    return qualifier + quote_identifier(name) + "[]" * is_array


@cache
def _system_types() -> dict[int, tuple[str, str, bool]]:
    """Return (schema, name, whether it is the array of that type) by OID, for the types that only pg_type lists."""
    place = {name: index for index, (name, *_) in enumerate(catalog_rows.catalog_relations()["pg_type"].columns)}
    found: dict[int, tuple[str, str, bool]] = {}
    for row in catalog_rows.builtin_rows("pg_type"):
        if not is_known_type(row[0]) and (array := row[place["typarray"]]):
            schema = "pg_catalog" if row[place["typnamespace"]] == PG_CATALOG_OID else "information_schema"
            found[row[0]], found[array] = (schema, row[1], False), (schema, row[1], True)
    return found


def type_from_text(text: str, context: Context) -> int:
    """Return the OID of the type that this text names in a cast. Raise 42704 if there is none, or 42601."""
    try:
        return _find_type(text, context)
    except SqlError as error:
        error.position = None  # It is one in `text`, not in the statement.
        raise


def _find_type(text: str, context: Context) -> int:
    if not text.strip() or (node := parse_type(text)).setof:
        raise SqlError("42601", f'invalid type name "{text}"')
    types, (*schemas, name) = Types(context.catalog), node.names
    if (oid := types.lookup(node.names, context.search_path)) is not None:
        types.modifier(oid, node)  # It may be invalid.
        is_array = bool(types.element(oid)) and types.fact(oid).length == -1 and oid not in VECTOR_ELEMENTS
        if not node.dimensions or is_array:
            return oid
        if array := types.array(oid):
            return array

    schema = schemas[-1] if schemas else "pg_catalog"
    if schema not in registry.SYSTEM_SCHEMAS and context.catalog.schema(schema) is None:
        raise SqlError("3F000", f'schema "{schema}" does not exist')
    searched = schemas[-1:] or ("pg_catalog", *context.search_path)
    for oid, (known_schema, known, is_array) in _system_types().items():
        if known_schema in searched and (known, is_array) == (name, bool(node.dimensions)):
            return oid
    refuse_missing(context.catalog, "type", name)
    raise SqlError("42704", f'type "{".".join(node.names)}{"[]" * bool(node.dimensions)}" does not exist')


# ── functions and operators ─────────────────────────────────────────────────────────────────────────────────────────


def procedure_to_text(oid: int, context: Context) -> str | None:
    """Format a regprocedure as `name(argument types)`, or return None if the OID is unknown."""
    proc = find_proc(context, oid)
    if proc is None:
        return None
    visible = functions_named(context.catalog, context.search_path, written_name(context.catalog, proc)[1:])
    name = _function_name(context, proc, [each for each in visible if each.argument_types == proc.argument_types][:1])
    return f"{name}({','.join([type_text(context, item) for item in proc.argument_types])})"


def function_to_text(oid: int, context: Context) -> str | None:
    """Format a regproc as a name, which is qualified if it is overloaded. Return None if the OID is unknown."""
    proc = find_proc(context, oid)
    if proc is None:
        return None
    name = written_name(context.catalog, proc)[1:]
    return _function_name(context, proc, functions_named(context.catalog, context.search_path, name))


def _function_name(context: Context, proc: Proc, visible: list[Proc]) -> str:
    """Return a function's name, with its schema unless it is the only one in `visible`."""
    schema, name = written_name(context.catalog, proc)
    qualifier = "" if [each.oid for each in visible] == [proc.oid] else f"{quote_identifier(schema or 'pg_catalog')}."
    return qualifier + quote_identifier(name)


def procedure_from_text(text: str, context: Context) -> int:
    """Parse a regprocedure: return the OID of the function with this signature, or raise 42883."""
    name, separator, rest = text.partition("(")
    if not separator or not rest.rstrip().endswith(")"):
        raise SqlError("22P02", "expected a left parenthesis")
    wanted = tuple(type_from_text(part, context) for part in rest.rstrip()[:-1].split(",") if part.strip())
    for proc in functions_named(context.catalog, context.search_path, split_name(name)):
        if proc.argument_types == wanted:
            return proc.oid
    refuse_missing(context.catalog, "function", split_name(name)[-1])
    raise SqlError("42883", f'function "{text}" does not exist')


def function_from_text(text: str, context: Context) -> int:
    """Parse a regproc: return the function's OID. Raise 42883 if there is none, 42725 if it is overloaded."""
    found = functions_named(context.catalog, context.search_path, split_name(text))
    if not found:
        refuse_missing(context.catalog, "function", split_name(text)[-1])
        raise SqlError("42883", f'function "{text}" does not exist')
    if len({proc.argument_types for proc in found}) > 1:
        raise SqlError("42725", f'more than one function named "{text}"')
    return found[0].oid


def _operator(oid: int, context: Context) -> tuple[str, Operator] | None:
    """Return (schema, operator) for a built-in operator or one of an installed extension, or else None."""
    try:
        operator = operator_by_oid(oid)
        return schema_of(context.catalog, operator.name) if "." in operator.name else "pg_catalog", operator
    except KeyError:
        return None


def _operators_named(text: str, context: Context) -> list[Operator]:
    """Return the operators that a possibly qualified name can mean."""
    *qualifiers, name = split_name(text)
    catalog, schemas = context.catalog, qualifiers[-1:] or ["pg_catalog", *context.search_path]
    keys = [f"{each}.{name}" for each in catalog.extensions if schema_of(catalog, each) in schemas]
    return [each for key in [name] * ("pg_catalog" in schemas) + keys for each in operators_by_name(key)]


def operator_to_text(oid: int, context: Context) -> str | None:
    """Format a regoper as the operator's name, qualified if overloaded. Return None if the OID is unknown."""
    if (found := _operator(oid, context)) is None:
        return None
    schema, operator = found
    is_unique = _operators_named(operator.symbol, context) == [operator]
    return operator.symbol if is_unique else f"{quote_identifier(schema)}.{operator.symbol}"


def operator_from_text(text: str, context: Context) -> int:
    """Parse a regoper: return the operator's OID. Raise 42883 if there is none, 42725 if it is overloaded."""
    found = _operators_named(text, context)
    if not found:
        raise SqlError("42883", f"operator does not exist: {text}")
    if len(found) > 1:
        raise SqlError("42725", f"more than one operator named {text}")
    return found[0].oid


def signature_to_text(oid: int, context: Context) -> str | None:
    """Format a regoperator as `name(left,right)`, or return None if the OID is unknown."""
    if (found := _operator(oid, context)) is None:
        return None
    schema, operator = found
    prefix = "" if schema in ("pg_catalog", *context.search_path) else f"{quote_identifier(schema)}."
    left = type_text(context, operator.left) if operator.left else "NONE"
    return f"{prefix}{operator.symbol}({left},{type_text(context, operator.right)})"


def signature_from_text(text: str, context: Context) -> int:
    """Parse a regoperator: return the OID of the operator on exactly these types, or raise 42883."""
    name, _, rest = text.partition("(")
    types = [part.strip() for part in rest.rstrip().removesuffix(")").split(",")]
    if len(types) != 2:
        raise SqlError("42P02", "missing argument", hint="Use NONE to denote the missing argument of a unary operator.")
    left = 0 if types[0].upper() == "NONE" else type_from_text(types[0], context)
    operands = left, type_from_text(types[1], context)
    found = next((each for each in _operators_named(name, context) if (each.left, each.right) == operands), None)
    if found is None:
        raise SqlError("42883", f"operator does not exist: {text}")
    return found.oid


set_name_resolver("regclass", relation_to_text, relation_from_text)
set_name_resolver("regnamespace", schema_to_text, schema_from_text)
set_name_resolver("regrole", role_to_text, role_from_text)
set_name_resolver("regcollation", collation_to_text, collation_from_text)
set_name_resolver("regtype", type_to_text, type_from_text)
set_name_resolver("regproc", function_to_text, function_from_text)
set_name_resolver("regprocedure", procedure_to_text, procedure_from_text)
set_name_resolver("regoper", operator_to_text, operator_from_text)
set_name_resolver("regoperator", signature_to_text, signature_from_text)
