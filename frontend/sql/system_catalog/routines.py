"""The definitions of functions (pg_get_functiondef and others), and the catalog rows of user-defined routines."""

from __future__ import annotations

from collections.abc import Iterator

from frontend.builtin.keywords import quote_identifier, quote_string
from frontend.builtin.lookup import function_by_oid, proc_of, written_name
from frontend.builtin.procs import Proc, operator_named
from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.settings.settings import split_identifiers
from frontend.sql.deparse.stored_text import current_text, shown
from frontend.sql.parser.nonstandard_strings import as_shown
from frontend.sql.system_catalog.object_ddl import acl_texts, expression_text, type_text
from frontend.sql.system_catalog.registry import Row
from frontend.sql.system_catalog.relations import CONSTRAINT_OID, PROC_OID, TYPE_OID, class_of
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Routine

LANGUAGE_CLASS_OID = 2612
LANGUAGES = {"internal": 12, "sql": 14, "plpgsql": 12760}
"""The OIDs in pg_language."""

_MODE_WORDS = {"i": "", "o": "OUT ", "b": "INOUT ", "v": "VARIADIC "}
_VOLATILITIES = {"i": " IMMUTABLE", "s": " STABLE", "v": ""}
_PARALLEL = {"s": " PARALLEL SAFE", "r": " PARALLEL RESTRICTED", "u": ""}


def find_proc(context: Context, oid: int) -> Proc | None:
    """Return the built-in or user-defined function with this OID, or None."""
    try:
        return function_by_oid(context.catalog, oid)
    except KeyError:
        return None


def parameters_of(context: Context, proc: Proc) -> list[tuple[str, int, str, str | None]]:
    """Return (name, type OID, mode, default) for each parameter of a function."""
    routine = context.catalog.objects.get(proc.oid)
    if isinstance(routine, Routine):
        return [
            (each.name, each.type, each.mode, each.default and expression_text(context, each.default))
            for each in routine.parameters
        ]
    types = proc.all_argument_types or proc.argument_types
    modes = proc.argument_modes or ("i",) * (len(types) - bool(proc.variadic)) + ("v",) * bool(proc.variadic)
    texts = proc.default_expressions.split(", ") if proc.default_expressions else []
    defaults = iter([*[None] * (proc.argument_count - len(texts)), *texts])
    named = zip(proc.argument_names or ("",) * len(types), types, modes, strict=True)
    return [(name, oid, mode, next(defaults) if mode in "ibv" else None) for name, oid, mode in named]


def _arguments(context: Context, oid: int, *, with_defaults: bool) -> str | None:
    proc = find_proc(context, oid)
    if proc is None:
        return None
    parts = []
    for name, type_oid, mode, default in parameters_of(context, proc):
        if mode != "t":
            word = _MODE_WORDS[mode] or ("IN " if proc.kind == "p" else "")
            text = f"{word}{quote_identifier(name) + ' ' if name else ''}{type_text(context, type_oid)}"
            parts.append(f"{text} DEFAULT {default}" if default is not None and with_defaults else text)
    return ", ".join(parts)


@scalar("pg_get_function_arguments(oid)", context=True)
def pg_get_function_arguments(context: Context, oid: int) -> str | None:
    return _arguments(context, oid, with_defaults=True)


@scalar("pg_get_function_identity_arguments(oid)", context=True)
def pg_get_function_identity_arguments(context: Context, oid: int) -> str | None:
    return _arguments(context, oid, with_defaults=False)


@scalar("pg_get_function_arg_default(oid,int4)", context=True)
def pg_get_function_arg_default(context: Context, oid: int, number: int) -> str | None:
    proc = find_proc(context, oid)
    parameters = [] if proc is None else parameters_of(context, proc)
    return parameters[number - 1][3] if 0 < number <= len(parameters) else None


@scalar("pg_get_function_result(oid)", context=True)
def pg_get_function_result(context: Context, oid: int) -> str | None:
    proc = find_proc(context, oid)
    if proc is None or proc.kind == "p":
        return None
    if proc.argument_modes is not None and "t" in proc.argument_modes:
        columns = [f"{quote_identifier(name)} {type_text(context, kind)}" for name, kind in proc.output_columns]
        return f"TABLE({', '.join(columns)})"
    return ("SETOF " if proc.returns_set else "") + type_text(context, proc.result_type)


@scalar("pg_get_function_sqlbody(oid)", context=True)
def pg_get_function_sqlbody(context: Context, oid: int) -> str | None:
    from frontend.sql.system_catalog.routine_text import standard_body

    routine = context.catalog.objects.get(oid)
    return standard_body(context, routine) if isinstance(routine, Routine) and routine.is_standard_body else None


@scalar("pg_get_functiondef(oid)", context=True)
def pg_get_functiondef(context: Context, oid: int) -> str | None:
    proc, routine = find_proc(context, oid), context.catalog.objects.get(oid)
    if proc is None:
        return None
    if proc.kind == "a":
        raise SqlError("42809", f'"{proc.name}" is an aggregate function')
    schema, name = written_name(context.catalog, proc)
    schema = "pg_temp" if (schema or "").startswith("pg_temp_") else schema or "pg_catalog"
    kind = "procedure" if proc.kind == "p" else "function"
    arguments, result = pg_get_function_arguments(context, oid), pg_get_function_result(context, oid)
    lines = [f"CREATE OR REPLACE {kind.upper()} {quote_identifier(schema)}.{quote_identifier(name)}({arguments})"]
    lines += [] if result is None else [f" RETURNS {result}"]

    # Attributes with their default value are omitted. A built-in function has no record, and so only the basic ones.
    flags = [" WINDOW" * (proc.kind == "w"), _VOLATILITIES[proc.volatility], " STRICT" * proc.is_strict]
    if not isinstance(routine, Routine):
        lines += [" LANGUAGE internal", "".join(flags)]
    else:
        flags.insert(2, _PARALLEL[routine.parallel])
        flags += [" SECURITY DEFINER" * routine.is_security_definer, " LEAKPROOF" * routine.is_leakproof]
        flags += [
            f" COST {routine.cost:g}" * (routine.cost != 100),
            f" ROWS {routine.rows:g}" * (routine.rows not in (0, 1000)),
        ]
        lines += [f" LANGUAGE {routine.language}", "".join(flags)]
        for setting, value in routine.settings:
            # Each schema of a path is quoted separately.
            values = split_identifiers(value) or [""] if setting == "search_path" else [value]
            listed = as_shown(context, ", ".join(map(quote_string, values)))
            lines.append(f" SET {quote_identifier(setting)} TO {listed}")

    # The dollar quote must not occur in the body.
    quote = f"${kind}"
    while quote in proc.source:
        quote += "x"
    lines.append(pg_get_function_sqlbody(context, oid) or f"AS {quote}${proc.source}{quote}$")
    return "".join([f"{line}\n" for line in lines if line])


# ── catalog rows ────────────────────────────────────────────────────────────────────────────────────────────────────


def proc_rows(catalog: Catalog) -> Iterator[Row]:
    """Yield the rows of pg_proc for user-defined routines."""
    for item in catalog.all_members(Routine):
        proc = proc_of(catalog, item)
        arrays = [
            list(each) if each else None for each in (proc.all_argument_types, proc.argument_modes, proc.argument_names)
        ]
        if item.kind == "a":
            source = "aggregate_dummy"
        else:
            source = "" if item.is_standard_body else item.body
        yield (
            item.oid, item.name, item.schema, item.owner, LANGUAGES[item.language], item.cost, item.rows,
            proc.variadic, 0, item.kind, item.is_security_definer, item.is_leakproof, item.is_strict, item.returns_set,
            item.volatility, item.parallel, proc.argument_count, proc.default_count, item.type, list(item.signature),
            *arrays, shown(catalog, *[each.default for each in item.parameters]), None, source, None,
            current_text(catalog, item.body, "body") if item.is_standard_body else None,
            [f"{name}={value}" for name, value in item.settings] or None, acl_texts(catalog, item.acl),
        )  # fmt: skip


def aggregate_rows(catalog: Catalog) -> Iterator[Row]:
    """Yield the rows of pg_aggregate for user-defined aggregates."""
    names = ("sfunc", "finalfunc", "combinefunc", "serialfunc", "deserialfunc", "msfunc", "minvfunc", "mfinalfunc")
    modifies = {None: "r", "read_only": "r", "shareable": "s", "read_write": "w"}
    for item in catalog.all_members(Routine):
        if item.kind == "a":
            support, states, options = dict(item.support), dict(item.state_types), dict(item.options)
            compared = item.signature[0] if item.signature else 0
            operator = operator_named(options.get("sortop", ""), compared, compared)
            yield (
                item.oid, "n", 0, *[support.get(name, 0) for name in names],
                "finalfunc_extra" in options, "mfinalfunc_extra" in options,
                modifies[options.get("finalfunc_modify")], modifies[options.get("mfinalfunc_modify")],
                0 if operator is None else operator.oid, states["stype"], int(options.get("sspace", 0)),
                states.get("mstype", 0), int(options.get("msspace", 0)),
                options.get("initcond"), options.get("minitcond"),
            )  # fmt: skip


def routine_dependencies(catalog: Catalog) -> Iterator[Row]:
    """Yield the rows of pg_depend for what routines depend on, apart from their schemas and stored definitions."""
    for item in catalog.all_members(Routine):
        if item.language == "plpgsql":
            yield (PROC_OID, item.oid, 0, LANGUAGE_CLASS_OID, LANGUAGES["plpgsql"], 0, "n")
        for oid in {item.type, *[each.type for each in item.parameters], *dict(item.state_types).values()}:
            relation = catalog.relation_of_type(oid)
            if relation is not None or catalog.user_type(oid) is not None:
                yield (PROC_OID, item.oid, 0, TYPE_OID, oid if relation is None else relation.type, 0, "n")
        for oid in (*item.depends_on, *dict(item.support).values()):
            if oid in catalog.objects:
                yield (PROC_OID, item.oid, 0, class_of(catalog.objects[oid]), oid, 0, "n")
        for oid in item.constraint_uses:
            yield (PROC_OID, item.oid, 0, CONSTRAINT_OID, oid, 0, "n")
