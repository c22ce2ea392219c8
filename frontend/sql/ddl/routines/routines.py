"""CREATE [OR REPLACE] FUNCTION and PROCEDURE, and ALTER, DROP and COMMENT for all routines.

A body in a string is stored as written, and its names are resolved when it runs. An SQL-standard body (RETURN or BEGIN
ATOMIC) is stored with qualified names, like a view, and the objects that it uses cannot be dropped.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal

from msgspec.structs import replace

from frontend.builtin.keywords import quote_identifier, quote_literal
from frontend.builtin.lookup import variadic_element
from frontend.errors import SqlError, unsupported
from frontend.settings.settings import IDENTITY, READ_ONLY_SESSION, TOKENS_VALID_FROM, definitions, parse_boolean
from frontend.sql.binder.types import POLYMORPHIC, Types
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import without_repeats
from frontend.sql.ddl.arguments.routine_names import find_function, missing_part, require_routine, shown_signature
from frontend.sql.ddl.arguments.setting_values import written_value
from frontend.sql.ddl.dependencies import DropTarget, Removal
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.extension_scripts import require_member
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.kinds import ObjectKind, change_member_owner, implements
from frontend.sql.ddl.stored import expressions, standard_bodies
from frontend.sql.ddl.table_parts.columns import require_usage
from frontend.sql.deparse.stored_text import comparable
from frontend.sql.parser import ast
from frontend.sql.system_catalog.members import member_name
from frontend.types import oids
from frontend.types.floats import round_to_float4
from storage.catalog.objects import Parameter, Routine, is_temporary

ARGUMENTS_MAX = 100

_FAMILIES = (
    ("anyrange", "anymultirange", "anyelement", "anyarray", "anynonarray", "anyenum"),
    ("anycompatiblerange", "anycompatiblemultirange", "anycompatible", "anycompatiblearray", "anycompatiblenonarray"),
)
"""The polymorphic types that are resolved together. The first two of each can be inferred only from each other."""

_OTHER_LANGUAGES = ("c", "internal", "plperl", "plperlu", "plpython3u", "pltcl", "pltclu")
_UNACCENT_DICT = (["$libdir/unaccent", "unaccent_dict"], ["unaccent", "unaccent_dict"])
_FLAGS = {"strict": "is_strict", "security": "is_security_definer", "leakproof": "is_leakproof"}
_PARALLEL: dict[str, Literal["s", "r", "u"]] = {"safe": "s", "restricted": "r", "unsafe": "u"}


def invalid(message: str, position: int = 0, *, detail: str | None = None, hint: str | None = None) -> SqlError:
    """Return the error 42P13 for an invalid definition."""
    return SqlError("42P13", message, detail=detail, hint=hint, position=position)


def language_error(language: str) -> SqlError:
    """Return 0A000 for a language that comes with PostgreSQL, and 42704 for any other name."""
    if language in _OTHER_LANGUAGES:
        return unsupported(f"LANGUAGE {language}", hint="Routines can be written in SQL and PL/pgSQL.")
    return SqlError("42704", f'language "{language}" does not exist')


@executes(ast.CreateRoutine)
@as_generator
def create_routine(environment: DdlEnvironment, node: ast.CreateRoutine) -> str:
    """Execute CREATE FUNCTION or CREATE PROCEDURE."""
    schema = names.creation_schema(environment, names.relation_name(node.names))
    options = _options(node.clauses, is_procedure=node.kind == "procedure")

    language = str(options.pop("language", "") or ("sql" if node.standard_body else "")).lower()
    if not language:
        raise invalid("no language specified")
    body = options.pop("as", None)
    if language != "sql" and language != "plpgsql" and not (language == "c" and body in _UNACCENT_DICT):
        raise language_error(language)
    parameters = parameters_of(environment, node.parameters, node.kind)
    result, returns_set = _result(environment, node, parameters)
    if language == "c":  # The only C function that is accepted is unaccent's, and an SQL body stands in for it.
        language, body = "sql", _unaccent_body(environment, schema.name, parameters)

    # The body is either a string after AS, or an SQL-standard body (RETURN or BEGIN ATOMIC).
    if (body is None) == (node.standard_body is None):
        raise invalid("no function body specified" if body is None else "duplicate function body specified")
    if isinstance(body, list):
        raise invalid(f'only one AS item needed for language "{language}"')
    if body is None and language != "sql":
        raise invalid("inline SQL function body only valid for language SQL")

    routine = Routine(
        oid=0,
        name=node.names[-1],
        schema=schema.oid,
        kind="f" if node.kind == "function" else "p",
        parameters=parameters,
        type=result,
        returns_set=returns_set,
        language="sql" if language == "sql" else "plpgsql",
        body=node.standard_body or body or "",
        is_standard_body=body is None,
        rows=1000.0 if returns_set else 0.0,
    )

    # The routine is stored before its body is checked, so that the body can call it.
    routine = store(environment, _with_clauses(environment, routine, options, node.clauses), may_replace=node.replace)
    _check_types(Types(environment.draft.catalog), routine)
    _check_body(environment, routine, node.body_position)
    return f"CREATE {node.kind.upper()}"


def _unaccent_body(environment: DdlEnvironment, schema: str, parameters: Sequence[Parameter]) -> str:
    """Return an SQL body that does what the C function of unaccent does. Applications declare that as IMMUTABLE."""
    if not environment.context.principal.is_superuser:
        raise SqlError("42501", "permission denied for language c")
    if len(parameters) > 1:
        return "SELECT COALESCE((pg_catalog.ts_lexize($1, $2))[1], $2)"
    dictionary = quote_literal(f"{quote_identifier(schema)}.unaccent")
    return f"SELECT COALESCE((pg_catalog.ts_lexize({dictionary}, $1))[1], $1)"


def _options(clauses: ast.RoutineOptions, *, is_procedure: bool) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for option in without_repeats(clauses.options):
        if is_procedure and option.name not in ("as", "language", "security"):
            raise invalid("invalid attribute in procedure definition", option.position)
        if option.name in ("window", "support"):
            raise unsupported(f"{option.name.upper()} in the definition of a function", position=option.position)
        found[option.name] = option.value
    return found


def parallel_safety(value: str) -> Literal["s", "r", "u"]:
    """Return the code of PARALLEL's value in pg_proc. Raise 42601 if it is invalid."""
    if value not in _PARALLEL:
        raise SqlError("42601", 'parameter "parallel" must be SAFE, RESTRICTED, or UNSAFE')
    return _PARALLEL[value]


def _with_clauses(
    environment: DdlEnvironment, routine: Routine, options: dict[str, Any], clauses: ast.RoutineOptions
) -> Routine:
    """Return the routine with the options and the SET and RESET clauses of CREATE or ALTER applied."""
    context, changes = environment.context, dict[str, Any]()
    for name, value in options.items():
        if name in _FLAGS:
            changes[_FLAGS[name]] = value == "true"
        elif name in ("cost", "rows"):
            changes[name] = round_to_float4(float(value))
            if changes[name] <= 0:
                raise SqlError("22023", f"{name.upper()} must be positive")
        else:
            changes[name] = parallel_safety(value) if name == "parallel" else value
    if changes.get("is_leakproof") and not context.principal.is_superuser:
        raise SqlError("42501", "only superuser can define a leakproof function")
    if "rows" in changes and not routine.returns_set:
        raise SqlError("22023", "ROWS is not applicable when function does not return a set")

    # The clauses apply in order, on top of the settings that the routine already has.
    settings = dict(routine.settings)
    for clause in clauses.settings:
        if clause.name is None:  # RESET ALL
            settings.clear()
            continue
        lowered = clause.name.lower()
        if lowered in (*IDENTITY, READ_ONLY_SESSION, TOKENS_VALID_FROM) or lowered.startswith("transaction_"):
            raise unsupported(f"SET {lowered} in the definition of a routine")

        # FROM CURRENT stores the session's present value. RESET and SET … TO DEFAULT have no text, and remove the
        # setting.
        text = written_value(clause) if isinstance(clause, ast.Set) else None
        text = context.get_setting(lowered) if isinstance(clause, ast.SetFromCurrent) else text
        context.check_setting(lowered, text)
        name = definitions()[lowered].name if lowered in definitions() else lowered
        if text is None:
            settings.pop(name, None)
        else:
            settings[name] = text
    return replace(routine, settings=tuple(settings.items()), **changes)


# ── signatures ──────────────────────────────────────────────────────────────────────────────────────────────────────


def resolve_type(environment: DdlEnvironment, node: ast.TypeName, *, quotes: bool = True) -> int:
    """Return the OID of a type in a routine's definition, and check USAGE on it."""
    types, written = Types(environment.draft.catalog), ".".join(node.names)
    try:
        oid = types.resolve(replace(node, setof=False), environment.context.search_path)[0]
    except SqlError as error:
        if error.sqlstate == "42704":
            error.message, error.position = error.message if quotes else error.message.replace('"', ""), None
        raise
    if node.percent_type:
        environment.context.notice("00000", f"type reference {written}%TYPE converted to {types.name(oid)}")
    require_usage(environment, types, oid)
    if (relation := environment.draft.catalog.relation_of_type(oid)) is not None:
        environment.draft.rely_on(relation.oid)
    return oid


def parameters_of(
    environment: DdlEnvironment, nodes: Sequence[ast.RoutineParameter], kind: str
) -> tuple[Parameter, ...]:
    """Check the parameters of a function, procedure or aggregate, and return their records.

    The modes are those of pg_proc.proargmodes: IN (i), OUT (o), INOUT (b), VARIADIC (v) and a column of TABLE (t). CALL
    takes an argument for each OUT parameter too, so the rules of order are stricter for a procedure.
    """
    found: list[Parameter] = []
    for node in nodes:
        type_oid, is_input = resolve_type(environment, node.type, quotes=False), node.mode in "ibv"
        has_default = any(each.default is not None for each in found)
        if node.type.setof:
            raise invalid(f"{kind}s cannot accept set arguments")
        if any(each.mode == "v" for each in found) and (is_input or kind == "procedure"):
            raise invalid(f"VARIADIC parameter must be the last {'input ' if is_input else ''}parameter")
        if node.mode == "v" and not variadic_element(environment.draft.catalog, type_oid):
            raise invalid("VARIADIC parameter must be an array")

        # A parameter that is only an input may share its name with one that is only an output.
        for other in found:
            overlaps = "b" in (other.mode, node.mode) or (other.mode in "ot") == (node.mode in "ot")
            if node.name and other.name == node.name and overlaps:
                raise invalid(f'parameter name "{node.name}" used more than once')

        # Only trailing arguments can be omitted, so the parameters with defaults must come last.
        if node.default is not None and not is_input:
            raise invalid("only input parameters can have default values")
        if node.default is None and has_default and is_input:
            raise invalid("input parameters after one with a default value must also have defaults")
        if node.default is None and has_default and kind == "procedure":
            raise invalid("procedure OUT parameters cannot appear after one with a default value")
        default = None if node.default is None else expressions.parameter_default(environment, node.default, type_oid)
        found.append(Parameter(name=node.name, type=type_oid, mode=node.mode, default=default))
    if sum(each.mode in "ibv" for each in found) > ARGUMENTS_MAX:
        raise SqlError("54023", f"functions cannot have more than {ARGUMENTS_MAX} arguments")
    return tuple(found)


def _result(environment: DdlEnvironment, node: ast.CreateRoutine, parameters: Sequence[Parameter]) -> tuple[int, bool]:
    """Return (the result type, whether it is a set)."""
    outputs = [each for each in parameters if each.mode in "obt"]
    if node.kind == "procedure":
        return oids.RECORD if outputs else oids.VOID, False
    is_table = any(each.mode == "t" for each in outputs)
    if is_table and any(each.mode != "t" for each in outputs):
        raise SqlError("42601", "OUT and INOUT arguments aren't allowed in TABLE functions")

    # Output parameters determine the result: one gives its type, and several give a record. RETURNS must agree.
    if len(outputs) > 1:
        required = oids.RECORD
    else:
        required = outputs[0].type if outputs else 0
    if node.returns is None:
        if not required:
            raise invalid("function result type must be specified")
        return required, is_table
    result = resolve_type(environment, node.returns)
    if required and result != required:
        name = Types(environment.draft.catalog).name(required)
        raise invalid(f"function result type must be {name} because of OUT parameters")
    return result, node.returns.setof


def require_inferable(types: Types, result: int, inputs: Sequence[int], what: str = "result") -> None:
    """Raise 42P13 if a type is polymorphic and cannot be determined from the types of the input parameters."""
    name = types.fact(result).name if result in POLYMORPHIC else ""
    for family in _FAMILIES:
        sources = family[:2] if name in family[:2] else (*family[2:], *family[:2])
        if name in family and not any(oid in POLYMORPHIC and types.fact(oid).name in sources for oid in inputs):
            listed = " or ".join(sources) if len(sources) == 2 else f"{', '.join(sources[:-1])}, or {sources[-1]}"
            detail = f"A result of type {name} requires at least one input of type {listed}."
            raise invalid(f"cannot determine {what} data type", detail=detail)


def _check_types(types: Types, routine: Routine) -> None:
    """Reject the pseudo-types that the routine's language cannot return or accept, with that language's error."""
    language = "SQL" if routine.language == "sql" else "PL/pgSQL"
    results = (
        (oids.RECORD, oids.VOID) if language == "SQL" else (oids.RECORD, oids.VOID, oids.TRIGGER, oids.EVENT_TRIGGER)
    )
    code = "42P13" if language == "SQL" else "0A000"
    if types.fact(routine.type).kind == "p" and routine.type not in (*results, *POLYMORPHIC):
        raise SqlError(code, f"{language} functions cannot return type {types.name(routine.type)}")

    # Polymorphic parameters need a body that is bound for each call, and only PL/pgSQL accepts `record`.
    others = [each.type for each in routine.parameters if each.type not in (routine.type, oids.RECORD, *POLYMORPHIC)]
    for oid in (*routine.signature, *others):
        if oid in POLYMORPHIC and routine.is_standard_body:
            raise invalid("SQL function with unquoted function body cannot have polymorphic arguments")
        if types.fact(oid).kind == "p" and oid not in POLYMORPHIC and (oid != oids.RECORD or language == "SQL"):
            what = "have arguments of" if language == "SQL" else "accept"
            raise SqlError(code, f"{language} functions cannot {what} type {types.name(oid)}")

    if routine.type == oids.TRIGGER and routine.parameters:
        hint = "The arguments of the trigger can be accessed through TG_NARGS and TG_ARGV instead."
        raise invalid("trigger functions cannot have declared arguments", hint=hint)
    if routine.type == oids.EVENT_TRIGGER and routine.parameters:
        error = invalid("event trigger functions cannot have declared arguments")
        error.context = f'compilation of PL/pgSQL function "{routine.name}" near line 1'
        raise error


def store(environment: DdlEnvironment, routine: Routine, *, may_replace: bool) -> Routine:
    """Add a routine to the catalog, or replace the one with its signature. Return it with its OID and owner."""
    draft = environment.draft
    for oid in (routine.type, *[each.type for each in routine.outputs]):
        require_inferable(Types(draft.catalog), oid, routine.signature)
    old = _with_signature(environment, routine)
    if old is None:
        owner = names.current_role_oid(environment)
        acl = initial_acl(draft.catalog, "f", owner, routine.schema)
        routine = replace(routine, oid=draft.new_oid(routine.schema), owner=owner, acl=acl)
    elif not may_replace:
        raise SqlError("42723", f'function "{routine.name}" already exists with same argument types')
    else:
        names.require_owner(environment, old)
        _check_replacement(environment, old, routine)
        if draft.extension:
            require_member(environment, old, is_replaced=True)
        routine = replace(routine, oid=old.oid, owner=old.owner, acl=old.acl, comment=old.comment, version=old.version)
    draft.put(routine)
    if environment.report is not None:
        environment.report.defined = routine.oid
    draft.rely_on(routine.schema, *[oid for _, oid in routine.support])
    return routine


def _with_signature(environment: DdlEnvironment, routine: Routine) -> Routine | None:
    found = environment.draft.catalog.members(Routine, routine.schema, routine.name)
    return next((each for each in found if each.signature == routine.signature), None)


def _check_replacement(environment: DdlEnvironment, old: Routine, new: Routine) -> None:
    if old.kind != new.kind:
        kind = "an aggregate function" if old.kind == "a" else f"a {old.kind_name}"
        raise SqlError("42809", "cannot change routine kind", detail=f'"{old.name}" is {kind}.')
    shown = member_name(environment.draft.catalog, old, environment.context.search_path)
    hint = f"Use DROP {old.kind_name.upper()} {shown} first."
    message = "cannot change return type of existing function"
    if (old.type, old.returns_set) != (new.type, new.returns_set):
        raise invalid(
            "cannot change whether a procedure has output parameters" if old.kind == "p" else message, hint=hint
        )
    old_row, new_row = ([(each.name, each.type) for each in routine.outputs] for routine in (old, new))
    if old.type == oids.RECORD and old_row != new_row:
        raise invalid(message, detail="Row type defined by OUT parameters is different.", hint=hint)
    for before, after in zip(old.inputs, new.inputs, strict=True):
        if before.name and before.name != after.name:
            raise invalid(f'cannot change name of input parameter "{before.name}"', hint=hint)
        if before.default is not None and after.default is None:
            raise invalid("cannot remove parameter defaults from existing function", hint=hint)
        former = comparable(environment.draft.catalog, before.default) if before.type in POLYMORPHIC else None
        if former not in (None, after.default):
            raise unsupported("changing the default of a polymorphic parameter", hint=hint)  # Calls have its type.


def _check_body(environment: DdlEnvironment, routine: Routine, position: int) -> None:
    """Check a body that begins at `position` of the statement, and store an SQL-standard one with qualified names."""
    from frontend.sql.routines.bodies import validate

    context = environment.context
    if not (routine.is_standard_body or parse_boolean(context.get_setting("check_function_bodies") or "")):
        return
    with context.overridden(() if routine.is_standard_body else routine.settings):
        try:
            validate(context, routine)
            if routine.is_standard_body:
                environment.draft.put(standard_bodies.with_qualified_body(environment, routine))
        except SqlError as error:
            if error.position is not None and position:
                error.position += position - 1
            elif error.position is not None:
                error.internal_query, error.internal_position, error.position = routine.body, error.position, None
            elif routine.language == "sql":
                error.context = f'SQL function "{routine.name}"'
            raise


# ── existing routines ───────────────────────────────────────────────────────────────────────────────────────────────


@executes(ast.AlterRoutine)
@as_generator
def alter_routine(environment: DdlEnvironment, node: ast.AlterRoutine) -> str:
    """Execute ALTER FUNCTION, PROCEDURE, ROUTINE or AGGREGATE."""
    routine = require_routine(environment, node.kind, node.signature, "ALTER")
    draft, principal = environment.draft, environment.context.principal
    schema = names.schema_of(environment, routine)
    if node.clauses is not None:
        if routine.kind == "a":
            raise SqlError("42809", f'"{".".join(node.signature.names)}" is an aggregate function')
        options = _options(node.clauses, is_procedure=routine.kind == "p")
        draft.put(_with_clauses(environment, routine, options, node.clauses))
    elif node.owner is not None:
        change_member_owner(environment, routine, node.owner)
    elif node.schema != schema.name:
        target = schema if node.schema is None else names.find_schema(environment, node.schema)
        principal.require_schema(target, "C")
        if target is not schema and (is_temporary(target.oid) or is_temporary(routine.oid)):
            raise SqlError("0A000", "cannot move objects into or out of temporary schemas")
        moved = replace(routine, schema=target.oid, name=node.new_name or routine.name)
        if _with_signature(environment, moved) is not None:
            shown = shown_signature(environment, [moved.name], moved.signature)
            raise SqlError("42723", f'function {shown} already exists in schema "{target.name}"')
        draft.put(moved)
        draft.rely_on(target.oid)
    return f"ALTER {node.kind.upper()}"


@implements("function", "procedure", "routine", "aggregate")
class _Routines(ObjectKind):
    def drop(self, environment: DdlEnvironment, node: ast.Drop) -> None:
        removal, catalog = Removal(environment, cascade=node.cascade), environment.draft.catalog
        for signature in node.functions:
            if node.if_exists and (missing := missing_part(environment, node.kind, signature)) is not None:
                environment.context.notice("00000", f"{missing} does not exist, skipping")
                continue
            proc = find_function(environment, node.kind, signature)
            routine = catalog.objects.get(proc.oid)
            if node.kind == "function" and proc.kind == "a":
                hint = "Use DROP AGGREGATE to drop aggregate functions."
                raise SqlError("42809", f'"{".".join(signature.names)}" is an aggregate function', hint=hint)
            if not isinstance(routine, Routine):
                extension = proc.name.rpartition(".")[0]
                reason = f"extension {extension} requires it" if extension else "it is required by the database system"
                shown = removal.describe(DropTarget("function", 0, proc.oid))
                hint_text = f"You can drop extension {extension} instead." if extension else None
                raise SqlError("2BP01", f"cannot drop {shown} because {reason}", hint=hint_text)
            if not environment.context.principal.owns(catalog.objects[routine.schema]):
                names.require_owner(environment, routine)
            removal.add(DropTarget.of(routine))
        removal.run()

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        assert node.function is not None
        routine = require_routine(environment, node.kind, node.function, "COMMENT")
        environment.draft.put(replace(routine, comment=node.text))
