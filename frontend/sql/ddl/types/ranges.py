"""CREATE TYPE … AS RANGE, which creates a range type and its multirange type."""

from __future__ import annotations

from frontend.access.privileges import denied
from frontend.builtin import catalog_rows
from frontend.builtin.lookup import functions_named
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.types import POLYMORPHIC, Types
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.routine_names import rely_on_function, shown_signature
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.table_parts.columns import require_usage, resolve_collation
from frontend.sql.ddl.types.user_types import require_free_name
from frontend.sql.executor.key_types import has_ordered_keys
from frontend.sql.parser import ast
from frontend.sql.parser.ast import TypeName
from frontend.sql.system_catalog.relations import ACCESS_METHODS, default_operator_class
from frontend.types import oids
from frontend.types.casts import is_binary_coercible
from frontend.types.characters import truncate_name
from frontend.types.collations import key_locale
from storage.catalog import type_oids
from storage.catalog.objects import Schema, UserMultirange, UserRange
from storage.encoding.keys import is_indexable

_OPTIONS = ("subtype", "subtype_opclass", "collation", "canonical", "subtype_diff", "multirange_type_name")
_BYTEWISE_CLASSES = ("text_pattern_ops", "varchar_pattern_ops")
_JSONB_FORMS = (oids.JSONB, 3807)
"""jsonb and its array, whose index keys ignore the collation by which their strings are compared."""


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
    is_bytewise = "subtype_opclass" in options and options["subtype_opclass"].names[-1] in _BYTEWISE_CLASSES
    locale = None if is_bytewise else key_locale(draft.catalog, collation_oid, subtype)
    if "canonical" in options:
        raise SqlError(
            "42P17",
            "cannot specify a canonical function without a pre-created shell type",
            hint=(
                "Create the type as a shell type, then create its canonicalization function, then do a full CREATE "
                "TYPE."
            ),
        )
    difference = _difference(environment, subtype, options.get("subtype_diff"))
    forms = None if locale else type_oids.range_forms(subtype)
    has_keys = is_indexable(subtype) and has_ordered_keys(subtype) and type_oids.form_of(subtype) not in _JSONB_FORMS
    if not (forms or has_keys):
        raise unsupported(f"a range over type {types.name(subtype)}")
    range_form, multirange_form = forms or (type_oids.PLAIN_RANGE, type_oids.PLAIN_MULTIRANGE)
    multirange_schema, multirange_name = _multirange_name(environment, schema, name.name, options)
    oid, multirange = draft.new_type_oid(range_form), draft.new_type_oid(multirange_form)
    owner = names.current_role_oid(environment)
    acl = initial_acl(draft.catalog, "T", owner, schema.oid)
    draft.put(
        UserRange(
            oid=oid, name=name.name, schema=schema.oid, owner=owner, acl=acl, subtype=subtype, multirange=multirange,
            operator_class=operator_class, difference=difference,
            collation=collation_oid, has_keyed_bounds=forms is None, locale=locale,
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
            if not is_binary_coercible(types.base(subtype)[0], input_type):
                raise SqlError("42804", f'operator class "{name}" does not accept data type {types.name(subtype)}')
            is_own = is_default and oid == default_operator_class(types.plain(subtype))
            is_text = type_oids.form_of(subtype) in (oids.TEXT, oids.VARCHAR)
            if not is_own and not (is_text and name in (*_BYTEWISE_CLASSES, "varchar_ops")):
                raise unsupported(f"operator class {name} for a range type")
            return int(oid)
    raise SqlError("42704", f'operator class "{name}" does not exist for access method "btree"')


def _difference(environment: DdlEnvironment, subtype: int, named: TypeName | None) -> int:
    """Return the OID of the SUBTYPE_DIFF function, or 0 if none is given.

    The function is only stored and shown. PostgreSQL uses it for index types that Boreal does not have.
    """
    if named is None:
        return 0
    procs = functions_named(environment.draft.catalog, environment.context.search_path, named.names)
    proc = next((proc for proc in procs if proc.argument_types == (subtype, subtype) and proc.kind != "p"), None)
    signature = shown_signature(environment, named.names, (subtype, subtype))
    if proc is None:
        raise SqlError("42883", f"function {signature} does not exist")
    if proc.result_type != oids.FLOAT8:
        raise SqlError("42P17", f"range subtype diff function {signature} must return type double precision")
    if proc.volatility != "i":
        raise SqlError("42P17", f"range subtype diff function {signature} must be immutable")
    if not environment.context.principal.may_execute(proc.oid):
        raise denied("function", named.names[-1])
    rely_on_function(environment, proc.oid)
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
