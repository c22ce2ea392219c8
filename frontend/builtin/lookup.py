"""Lookup of the functions of one database: built in, from its extensions, and user-defined.

All are described as `Proc`s. Those of user-defined routines are built on each lookup, and must not be cached by name or
OID, because they belong to one version of one catalog.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Literal

from frontend.builtin.installed_extensions import schema_of
from frontend.builtin.keywords import quote_identifier
from frontend.builtin.procs import Proc, builtin_element, proc_by_oid, procs_by_name
from storage.catalog import objects
from storage.catalog.catalog import Catalog
from storage.catalog.dependencies import RecordingCatalog
from storage.catalog.objects import FIRST_USER_OID, Domain, Index, Routine, Schema, Table, UserType, View, is_temporary
from storage.catalog.references import SEPARATOR, USES_CASTS, references_of, used_oids, written_text
from storage.catalog.type_oids import element_of, is_user_type

_VARIADIC_ELEMENTS = {2276: 2276, 2277: 2283, 5078: 5077}
"""The element types of the pseudo-types that can be VARIADIC: "any", anyarray and anycompatiblearray."""

_SYSTEM_SCHEMAS = {
    name: Schema(oid=oid, name=name)
    for name, oid in (("sys", objects.SYS_SCHEMA_OID), ("information_schema", objects.INFORMATION_SCHEMA_OID))
}
"""The schemas without a record that need USAGE. pg_catalog is always searched, so a check would protect nothing."""

_CAST_TO_USER_TYPE = re.compile(r'::(?:[\w$]+|(?:"[^"]*")+)\.')


class SearchPath(tuple[str, ...]):
    """The schemas that a session searches. A name that is looked up with it needs USAGE on the schema that it names.

    Stored definitions are bound with a plain tuple, because their names were checked when they were stored.

    Attributes:
        require_schema: `Principal.require_schema` of the session's current role.
        require_current: Under an outdated catalog, a function that may refuse a possibly qualified name.
        depend_on: `SessionContext.depend_on_names`, for the names that no plan records.
    """

    depend_on: Callable[[frozenset[tuple[str, ...]]], None]
    require_schema: Callable[[Schema, Literal["U"]], None]
    require_current: Callable[[Sequence[str]], None] | None = None


def searched_schemas(
    catalog: Catalog, search_path: Sequence[str], names: Sequence[str]
) -> Iterator[tuple[str, Schema | None]]:
    """Yield the schemas in which to look for a possibly qualified name, as (name, record of a user schema or None).

    Raises:
        SqlError: 42501 or 40001, as `SearchPath` describes.
    """
    if isinstance(search_path, SearchPath):
        if len(names) > 1 and (schema := catalog.schema(names[-2]) or _SYSTEM_SCHEMAS.get(names[-2])) is not None:
            search_path.require_schema(schema, "U")
        if search_path.require_current is not None:
            search_path.require_current(names)
        if type(catalog) is RecordingCatalog:
            catalog.dependencies.names.add((*names,))
        else:
            search_path.depend_on(frozenset([(*names,)]))
    for name in names[-2:-1] or search_path:
        yield name, catalog.schema(name)


def meaning_of(catalog: Catalog, search_path: Sequence[str], names: Sequence[str]) -> list[int]:
    """Return the OIDs of the functions and user-defined objects of any kind that a name can mean, in search order."""
    found = [
        item.oid
        for _, schema in searched_schemas(catalog, search_path, names)
        if schema is not None
        for name in (names[-1], names[-1].removeprefix("_"))  # It may be an array type.
        for item in catalog.in_schema(schema.oid, name)
    ]
    return found + [proc.oid for proc in functions_named(catalog, search_path, names)]


def is_redefined(then: Catalog, now: Catalog, oids: Iterable[int]) -> bool:
    """Check whether a routine could mean something else with the earlier definitions of these relations and types.

    A missing column need not be an error, because its name can also mean a parameter, an outer column or a function.
    Lost labels, triggers and constraints count too, and so do the types of columns, elements and bounds.
    """
    for old in with_inner_types(then, oids):
        new: Any = now.objects.get(old.oid)
        if new is None or column_shapes(old) != column_shapes(new) or (isinstance(old, Domain) and old != new):
            return True
        for part in ("labels", "triggers", "constraints") if old is not new else ():
            if set(map(repr, getattr(old, part, ()))) - set(map(repr, getattr(new, part, ()))):
                return True
    return False


def with_inner_types(catalog: Catalog, oids: Iterable[int]) -> Iterator[Table | View | UserType]:
    """Yield the relations and user-defined types among `oids`, and those of their columns, elements and bounds."""
    todo, seen = set(oids), {0}
    while todo:
        seen.add(oid := todo.pop())
        item = catalog.user_type(oid) or catalog.relation_of_type(oid) or catalog.objects.get(oid)
        if isinstance(item, Table | View | UserType):
            yield item
            inner = {getattr(item, name, 0) for name in ("type", "subtype", "range")}
            todo |= inner.union([column[0] for column in column_shapes(item)]) - seen


def column_shapes(item: Table | View | UserType) -> list[tuple[int, int, int, str, int]]:
    """Return (type, typmod, number, name, collation) for each column or attribute that is not dropped."""
    columns = item.columns if isinstance(item, Table | View) else getattr(item, "attributes", ())
    return [(each.type, each.typmod, each.number, each.name, each.collation) for each in columns if not each.dropped]


def is_routine(oid: int) -> bool:
    """Check whether a pg_proc OID belongs to a user-defined routine."""
    return oid >= FIRST_USER_OID


def functions_named(
    catalog: Catalog, search_path: Sequence[str], names: Sequence[str], *, with_hidden: bool = False
) -> list[Proc]:
    """Return the functions that a possibly qualified name can mean, in the order of the search path.

    As in PostgreSQL, the temporary schema is searched only if the name specifies it.

    Args:
        with_hidden: Include an extension's function even if a routine in its schema has the same signature. The routine
            then predates the release that added the function to the extension, and so its calls keep their meaning.
    """
    name = names[-1]
    found: list[Proc] = []
    for schema_name, schema in searched_schemas(catalog, search_path, names):
        if schema_name == "pg_catalog":
            found += procs_by_name(name) if "." not in name else ()
        elif schema_name in ("sys", "information_schema") and len(names) > 1:
            found += procs_by_name(f"{schema_name}.{name}")
        elif schema is not None:
            if len(names) == 1 and is_temporary(schema.oid):
                continue
            routines = [proc_of(catalog, routine) for routine in catalog.members(Routine, schema.oid, name)]
            for extension in catalog.extensions.values():
                if extension.schema == schema.oid:
                    taken = () if with_hidden else [each.argument_types for each in routines]
                    added = procs_by_name(f"{extension.name}.{name}")
                    found += [each for each in added if each.argument_types not in taken]
            found += routines
    return found


def function_by_oid(catalog: Catalog, oid: int) -> Proc:
    """Return the function with this pg_proc OID. Raise KeyError if there is none."""
    routine = catalog.objects.get(oid)
    return proc_of(catalog, routine) if isinstance(routine, Routine) else proc_by_oid(oid)


def written_name(catalog: Catalog, proc: Proc) -> tuple[str | None, str]:
    """Return the (schema, name) that identifies a function under any search path.

    The schema is None for functions in pg_catalog.
    """
    routine = catalog.objects.get(proc.oid)
    if isinstance(routine, Routine):
        return catalog.objects[routine.schema].name, routine.name
    owner, _, name = proc.name.rpartition(".")
    return (schema_of(catalog, owner) if owner in catalog.extensions else owner or None), name


def proc_of(catalog: Catalog, routine: Routine, *, with_outputs: bool = False) -> Proc:
    """Describe a routine as a row of pg_proc.

    Args:
        with_outputs: Describe OUT parameters as inputs, because CALL takes an argument for each.
    """
    every = routine.parameters
    inputs = every if with_outputs else routine.inputs
    defaults = [written_text(parameter.default) for parameter in inputs if parameter.default is not None]
    variadic_type = variadic_element(catalog, inputs[-1].type) if inputs and inputs[-1].mode == "v" else 0

    # As in pg_proc, the lists of all types and modes are NULL if every parameter is a plain input, and the list of
    # names is NULL if no parameter has one.
    all_types = modes = names = None
    if not with_outputs and any(parameter.mode != "i" for parameter in every):
        all_types = tuple([parameter.type for parameter in every])
        modes = tuple([parameter.mode for parameter in every])
    if any(parameter.name for parameter in every):
        names = tuple([parameter.name for parameter in every])

    return Proc(
        routine.oid,
        routine.name,
        routine.kind,
        variadic_type,
        routine.is_strict,
        routine.returns_set,
        routine.volatility,
        len(inputs),
        len(defaults),
        routine.type,
        tuple([parameter.type for parameter in inputs]),
        all_types,
        modes,
        names,
        routine.body,
        ", ".join(defaults) or None,
    )


def variadic_element(catalog: Catalog, oid: int) -> int:
    """Return the type of the separate arguments of a VARIADIC parameter of type `oid`, or 0 if it is not an array."""
    relation = catalog.relation_of_type(oid)
    if relation is not None:
        return relation.type if relation.array_type == oid else 0
    return _VARIADIC_ELEMENTS.get(oid) or element_of(oid) or builtin_element(oid)


def index_calls_routine(catalog: Catalog, index: Index) -> bool:
    """Check whether an index's entries may depend on a user-defined function, which runs only in a session."""
    return any(may_call_routine(catalog, text) for text in (index.predicate, *[part.expression for part in index.key]))


CHECK_DOMAINS = frozenset({
    "json_populate_record", "json_populate_recordset", "json_to_record", "json_to_recordset", "jsonb_populate_record",
    "jsonb_populate_recordset", "jsonb_to_record", "jsonb_to_recordset", "pg_input_error_info", "pg_input_is_valid",
    "jsonb_populate_record_valid", "hstore.populate_record",
})  # fmt: skip
"""The built-in functions that call the input function of a type that their caller chooses."""

_CALLS_INDIRECTLY = re.compile("pg_input_|populate_record|_to_record|#=|ts_stat|ts_rewrite|crosstab|connectby")
"""Matches the built-in functions and operators that can check any domain, or run a query."""
_USES_SESSION = re.compile(r"\b(lo(_\w+|read|write)|pg_(clear|restore)_\w+_stats)\(")
"""Matches calls of the functions for large objects and imported statistics, which run like routines."""


def _names_user_type(catalog: Catalog, stored: str) -> bool:
    return any(is_user_type(oid) or catalog.relation_of_type(oid) for oid in used_oids(references_of(stored)))


def _may_use_session(catalog: Catalog, stored: str) -> bool:
    texts = [stored]
    if _CALLS_INDIRECTLY.search(stored) or _names_user_type(catalog, stored):
        domains = [item for item in catalog.types if isinstance(item, Domain)]
        texts += [check.expression or "" for domain in domains for check in domain.constraints]
    return any(map(_USES_SESSION.search, texts))


def may_call_routine(catalog: Catalog, stored: str | None) -> bool:
    """Return False if a stored definition certainly calls no user-defined routine. This does not parse the text."""
    if stored is not None and _may_use_session(catalog, stored):
        return True
    if stored is None or not catalog.has_members(Routine):
        return False

    def calls(text: str) -> bool:
        if _CALLS_INDIRECTLY.search(text) or USES_CASTS in text:
            return True
        if SEPARATOR in text:
            return any(isinstance(catalog.objects.get(oid), Routine) for oid in used_oids(references_of(text)))
        return "." in text and any(f".{quote_identifier(each.name)}(" in text for each in catalog.all_members(Routine))

    if SEPARATOR in stored:
        is_cast = _names_user_type(catalog, stored)
    else:
        constructors = [f".{quote_identifier(each.name)}(" for each in catalog.types]
        is_cast = bool(_CAST_TO_USER_TYPE.search(stored)) or any(each in stored for each in constructors)
    # The type of a cast may be, or contain, a domain.
    domains = [item for item in catalog.types if isinstance(item, Domain)] if is_cast else ()
    return calls(stored) or any(calls(check.expression or "") for domain in domains for check in domain.constraints)
