"""CREATE TYPE … AS RANGE, which creates a range type and its multirange type."""

from __future__ import annotations

from frontend.builtin import catalog_rows
from frontend.builtin.procs import procs_by_name
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.types import POLYMORPHIC, Types
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.table_parts.columns import require_usage, resolve_collation
from frontend.sql.ddl.types.user_types import require_free_name
from frontend.sql.parser import ast
from frontend.sql.parser.ast import TypeName
from frontend.sql.system_catalog.relations import ACCESS_METHODS, default_operator_class
from frontend.types import oids
from frontend.types.casts import is_binary_coercible
from frontend.types.characters import truncate_name
from frontend.types.collations import key_locale
from storage.catalog import type_oids
from storage.catalog.objects import Schema, UserMultirange, UserRange

_OPTIONS = ("subtype", "subtype_opclass", "collation", "canonical", "subtype_diff", "multirange_type_name")


@executes(ast.CreateRange)
@as_generator
def create_range(environment: DdlEnvironment, node: ast.CreateRange) -> str:
    """Execute CREATE TYPE … AS RANGE (…)."""
    draft, types = environment.draft, Types(environment.draft.catalog)
    name = names.relation_name(node.names)
    schema = names.creation_schema(environment, name)
    require_free_name(environment, schema.oid, name.name)
    options = _options(node)
    if "subtype" not in options:
        raise SqlError("42601", 'type attribute "subtype" is required')
    subtype, _ = types.resolve(options["subtype"], environment.context.search_path)
    if types.fact(subtype).kind == "p" or subtype in POLYMORPHIC:
        raise SqlError("42804", f"range subtype cannot be {types.name(subtype)}")
    require_usage(environment, types, subtype)
    operator_class = _operator_class(types, subtype, options.get("subtype_opclass"))
    collation = options.get("collation")
    if collation is not None and not types.fact(subtype).collation:
        raise SqlError("42809", "range collation specified but subtype does not support collation")
    collation_oid = resolve_collation(environment, subtype, [] if collation is None else collation.names)
    if key_locale(environment.draft.catalog, collation_oid, subtype) is not None:
        raise unsupported("a range type with a collation other than C", hint='Add the option COLLATION = "C".')
    if "canonical" in options:
        raise SqlError(
            "42P17",
            "cannot specify a canonical function without a pre-created shell type",
            hint=(
                "Create the type as a shell type, then create its canonicalization function, then do a full CREATE "
                "TYPE."
            ),
        )
    difference = _difference(types, subtype, options.get("subtype_diff"))
    try:
        range_form, multirange_form = type_oids.range_forms(subtype)
    except KeyError:
        raise unsupported(f"a range over type {types.name(subtype)}") from None
    multirange_schema, multirange_name = _multirange_name(environment, schema, name.name, options)
    oid, multirange = draft.new_type_oid(range_form), draft.new_type_oid(multirange_form)
    owner = names.current_role_oid(environment)
    acl = initial_acl(draft.catalog, "T", owner, schema.oid)
    draft.put(
        UserRange(
            oid=oid, name=name.name, schema=schema.oid, owner=owner, acl=acl, subtype=subtype, multirange=multirange,
            operator_class=operator_class, difference=difference,
            collation=collation_oid,
        ),
        UserMultirange(
            oid=multirange, name=multirange_name, schema=multirange_schema.oid, owner=owner, acl=acl, range=oid,
        ),
    )  # fmt: skip
    return "CREATE TYPE"


def _options(node: ast.CreateRange) -> dict[str, TypeName]:
    found: dict[str, TypeName] = {}
    for option in node.options:
        if option.name not in _OPTIONS:
            raise SqlError("42601", f'type attribute "{option.name}" not recognized')
        if option.name in found:
            raise SqlError("42601", "conflicting or redundant options")
        found[option.name] = option.value
    return found


def _operator_class(types: Types, subtype: int, named: TypeName | None) -> int:
    if named is None:
        found = default_operator_class(types.plain(subtype))
        if not found:
            hint = (
                "You must specify an operator class for the range type or define a default operator class for the "
                "subtype."
            )
            message = f'data type {types.name(subtype)} has no default operator class for access method "btree"'
            raise SqlError("42704", message, hint=hint)
        return found
    name = named.names[-1]
    for oid, method, class_name, _, _, _, input_type, is_default, _ in catalog_rows.builtin_rows("pg_opclass"):
        if method == ACCESS_METHODS["btree"] and class_name == name:
            if not is_binary_coercible(subtype, input_type):
                raise SqlError("42804", f'operator class "{name}" does not accept data type {types.name(subtype)}')
            is_own = is_default and oid == default_operator_class(types.plain(subtype))
            if not is_own and name not in (
                "text_pattern_ops",
                "varchar_ops",
            ):  # These two classes sort text in the same order that Boreal always uses.
                raise unsupported(f"operator class {name} for a range type")
            return int(oid)
    raise SqlError("42704", f'operator class "{name}" does not exist for access method "btree"')


def _difference(types: Types, subtype: int, named: TypeName | None) -> int:
    """Return the OID of the SUBTYPE_DIFF function, or 0 if none is given.

    The function is only stored and shown. PostgreSQL uses it for index types that Boreal does not have.
    """
    if named is None:
        return 0
    shown = types.name(subtype)
    proc = next((proc for proc in procs_by_name(named.names[-1]) if proc.argument_types == (subtype, subtype)), None)
    if proc is None:
        raise SqlError("42883", f"function {'.'.join(named.names)}({shown}, {shown}) does not exist")
    signature = f"{proc.name}({shown}, {shown})"
    if proc.result_type != oids.FLOAT8:
        raise SqlError("42P17", f"range subtype diff function {signature} must return type double precision")
    if proc.volatility != "i":
        raise SqlError("42P17", f"range subtype diff function {signature} must be immutable")
    return proc.oid


def _multirange_name(
    environment: DdlEnvironment, schema: Schema, range_name: str, options: dict[str, TypeName]
) -> tuple[Schema, str]:
    """Return (schema, name) of the multirange type: as specified, or derived from the range type's name."""
    named = options.get("multirange_type_name")
    if named is not None:
        name = names.relation_name(named.names)
        schema = names.creation_schema(environment, name)
        require_free_name(environment, schema.oid, name.name)
        return schema, name.name
    before, found, behind = range_name.partition("range")
    made = truncate_name(f"{before}multirange{behind}" if found else f"{range_name}_multirange")
    try:
        require_free_name(environment, schema.oid, made)
    except SqlError as error:
        error.detail = f'Failed while creating a multirange type for type "{range_name}".'
        error.hint = 'You can manually specify a multirange type name using the "multirange_type_name" attribute.'
        raise
    return schema, made
