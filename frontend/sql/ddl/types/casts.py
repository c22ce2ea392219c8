"""CREATE CAST, DROP CAST and COMMENT ON CAST. `frontend.sql.binder.coercion` applies the casts."""

from __future__ import annotations

from msgspec.structs import replace

from frontend.builtin.procs import Proc, cast_between
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.types import Types
from frontend.sql.ddl.arguments.routine_names import find_function, rely_on_function
from frontend.sql.ddl.dependencies import DropTarget, Removal
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.kinds import ObjectKind, implements, skip_missing
from frontend.sql.ddl.stored.definitions import record_of
from frontend.sql.ddl.table_parts.columns import require_usage
from frontend.sql.parser import ast
from frontend.sql.parser.commands.casts import CreateCast
from frontend.sql.system_catalog import registry
from frontend.types import oids
from frontend.types.casts import METHODS_WITHOUT_FUNCTION, is_binary_coercible
from storage.catalog.objects import FIRST_USER_OID, InstalledType, UserCast

_LAYOUT_COLUMNS = (4, 5, 22)  # typlen, typbyval and typalign in pg_type


@executes(CreateCast)
@as_generator
def create_cast(environment: DdlEnvironment, node: CreateCast) -> str:
    """Execute CREATE CAST."""
    draft, types = environment.draft, Types(environment.draft.catalog)
    source, target = _resolve(environment, node.types)
    sides = {"source": source, "target": target}
    for side, written in zip(sides, _written(node.types), strict=True):
        if types.fact(sides[side]).kind == "p":
            raise SqlError("42809", f"{side} data type {written} is a pseudo-type")
    _require_owner(environment, source, target)
    for oid in (source, target):
        require_usage(environment, types, oid)
        draft.rely_on(record_of(draft.catalog, oid))

    # Casts are looked up between base types, so one for a domain is stored but never applied.
    domain = next((side for side, oid in sides.items() if types.fact(oid).kind == "d"), None)
    if domain is not None:
        message = f"cast will be ignored because the {domain} data type is a domain"
        environment.context.notice("42809", message, severity="WARNING")

    # The cast is WITH FUNCTION, WITHOUT FUNCTION (binary), or WITH INOUT, which needs no check.
    proc = None if node.function is None else find_function(environment, "function", node.function)
    if proc is not None:
        _check_function(types, proc, source, target)
        rely_on_function(environment, proc.oid)
    elif node.method == "b":
        _check_binary(environment, source, target)
    # A cast to the same type can only apply a type modifier.
    if source == target and (proc is None or proc.argument_count < 2):
        raise SqlError("42P17", "source data type and target data type are the same")
    if (source, target) in draft.catalog.casts or _is_built_in(types, source, target):
        raise SqlError("42710", f"{_described(environment, source, target)} already exists")
    if domain is None:
        _require_supported(types, source, target, node.method, proc)

    draft.put(
        UserCast(
            oid=draft.new_oid(), name="", database=draft.catalog.database_oid, source_type=source, target_type=target,
            function=0 if proc is None else proc.oid, context=node.context, method=node.method,
        )
    )  # fmt: skip
    return "CREATE CAST"


def _check_function(types: Types, proc: Proc, source: int, target: int) -> None:
    def fits(given: int, wanted: int) -> bool:
        if wanted == oids.RECORD:
            return types.is_row(given)
        return given == wanted or is_binary_coercible(types.base(given)[0], wanted)

    arguments, coercible = proc.argument_types, "of cast function must match or be binary-coercible"
    if not 1 <= len(arguments) <= 3:
        raise SqlError("42P17", "cast function must take one to three arguments")
    for is_met, message in (
        (fits(source, arguments[0]), f"argument {coercible} from source data type"),
        (arguments[1:2] in ((), (oids.INT4,)), "second argument of cast function must be type integer"),
        (arguments[2:] in ((), (oids.BOOL,)), "third argument of cast function must be type boolean"),
        (fits(proc.result_type, target), f"return data type {coercible} to target data type"),
        (proc.kind == "f", "cast function must be a normal function"),
        (not proc.returns_set, "cast function must not return a set"),
    ):
        if not is_met:
            raise SqlError("42P17", message)


def _check_binary(environment: DdlEnvironment, source: int, target: int) -> None:
    """Raise 42501 or 42P17 unless a value of one type may be taken for the other without conversion."""
    if not environment.context.principal.is_superuser:
        raise SqlError("42501", "must be superuser to create a cast WITHOUT FUNCTION")
    pg_type = registry.find("pg_catalog", "pg_type")
    assert pg_type is not None
    one, other = [row for oid in (source, target) for row in pg_type.lookup(0, oid, environment.context)]
    if any(one[place] != other[place] for place in _LAYOUT_COLUMNS):
        raise SqlError("42P17", "source and target data types are not physically compatible")

    # PostgreSQL's values of these kinds contain OIDs of their type, and a domain's constraints would be skipped.
    facts = map(Types(environment.draft.catalog).fact, (source, target))
    kinds = ["a" if fact.element and fact.category == "A" else fact.kind for fact in facts]
    for kind, noun in {"c": "composite", "e": "enum", "a": "array"}.items():
        if kind in kinds:
            raise SqlError("42P17", f"{noun} data types are not binary-compatible")
    if "d" in kinds:
        raise SqlError("42P17", "domain data types must not be marked binary-compatible")


def _require_supported(types: Types, source: int, target: int, method: str, proc: Proc | None) -> None:
    """Raise 0A000 for a cast that Boreal would not apply as PostgreSQL does."""
    if method == "b" and (source, target) not in METHODS_WITHOUT_FUNCTION:
        feature = f"a cast WITHOUT FUNCTION from type {types.name(source)} to type {types.name(target)}"
        raise unsupported(feature, hint="Use WITH INOUT or WITH FUNCTION.")
    if (types.plain(source), types.plain(target)) != (source, target):
        raise unsupported("a cast from or to an array of a domain")
    if source == target:
        raise unsupported("a user-defined length coercion")
    if proc is not None and proc.name == "pg_collation_for":  # The binder evaluates it.
        raise unsupported("a cast with the function pg_collation_for")
    # PostgreSQL's to_json would call the function, where no plan shows that a routine runs.
    if proc is not None and target == oids.JSON and source >= FIRST_USER_OID and types.category(source) not in "AC":
        raise unsupported(f"a cast function from type {types.name(source)} to type json")


@implements("cast")
class _Casts(ObjectKind):
    def drop(self, environment: DdlEnvironment, node: ast.Drop) -> None:
        # Nothing depends on a cast, because stored definitions have their own copies.
        with skip_missing(environment, node.if_exists):
            cast = find_owned_cast(environment, node.functions[0], as_written=node.if_exists)
            Removal(environment, cascade=node.cascade).run(DropTarget.of(cast))

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        assert node.function is not None
        environment.draft.put(replace(find_owned_cast(environment, node.function), comment=node.text))


def find_owned_cast(
    environment: DdlEnvironment, signature: ast.FunctionSignature, *, as_written: bool = False
) -> UserCast:
    """Return a cast, or raise 42704, 42501 or 0A000. With `as_written`, 42704 names the types as the statement does."""
    catalog = environment.draft.catalog
    source, target = _resolve(environment, signature)
    cast = catalog.casts.get((source, target))
    if cast is None and not _is_built_in(Types(catalog), source, target):
        written = "cast from type {} to type {}".format(*_written(signature))
        raise SqlError("42704", f"{written if as_written else _described(environment, source, target)} does not exist")
    _require_owner(environment, source, target)
    if cast is None:
        raise unsupported("changing a built-in cast")
    return cast


def _resolve(environment: DdlEnvironment, signature: ast.FunctionSignature) -> list[int]:
    types = Types(environment.draft.catalog)
    try:
        return [types.resolve(each, environment.context.search_path)[0] for each in signature.arguments or ()]
    except SqlError as error:
        error.position = None
        raise


def _written(signature: ast.FunctionSignature) -> list[str]:
    return [".".join(each.names) + "[]" * len(each.dimensions) for each in signature.arguments or ()]


def _shown(environment: DdlEnvironment, *type_oids: int) -> list[str]:
    return [Types(environment.draft.catalog).written(oid, environment.context.search_path) for oid in type_oids]


def _described(environment: DdlEnvironment, source: int, target: int) -> str:
    return "cast from type {} to type {}".format(*_shown(environment, source, target))


def _is_built_in(types: Types, source: int, target: int) -> bool:
    kind = types.range_type(source)
    return cast_between(source, target) is not None or (kind is not None and kind.multirange == target)


def _require_owner(environment: DdlEnvironment, source: int, target: int) -> None:
    """Raise 42501 unless the current role owns one of the types. Only superusers own the types of extensions.

    In PostgreSQL those belong to a superuser even if another role has installed the extension.
    """
    catalog, principal = environment.draft.catalog, environment.context.principal
    records = [catalog.user_type(oid) or catalog.relation_of_type(oid) for oid in (source, target)]
    is_owner = any(each and not isinstance(each, InstalledType) and principal.owns(each) for each in records)
    if not (is_owner or principal.is_superuser):
        raise SqlError("42501", "must be owner of type {} or type {}".format(*_shown(environment, source, target)))
