"""PostgreSQL's built-in functions, operators, aggregates and casts, loaded once and indexed by name and OID.

The data are the rows of pg_proc, pg_operator, pg_aggregate and pg_cast in `frontend/builtin/*.json`. Each table is
decoded into msgspec structs on first use, so a process that never resolves a function does not load them. The 3,286
rows of pg_proc take about 8 ms and 2 MiB.

    pg_proc.json      ─▶ Proc       proc_by_oid, procs_by_name; signature_of(proc) is the key in `registry`
    pg_operator.json  ─▶ Operator   operator_by_oid, operators_by_name, operator_named(name, left, right)
    pg_aggregate.json ─▶ Aggregate  aggregate_by_oid (keyed by the pg_proc OID)
    pg_cast.json      ─▶ Cast       cast_between(source, target)
    pg_type.json      ─▶ type_name(oid): internal names only; `frontend.types` has everything else about types

`frontend.builtin.newer_functions` adds functions from newer PostgreSQL releases. `frontend.builtin.extensions` adds the
functions and operators of extensions, under the name `extension.function`. Overload resolution is done by the binder.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from importlib.resources import files
from itertools import chain
from typing import Any

import msgspec

from frontend.builtin.extensions import EXTENSIONS, ExtensionFunction
from frontend.builtin.newer_functions import LATER_CASTS, LATER_FUNCTIONS
from storage.catalog.objects import FIRST_USER_OID
from storage.catalog.type_oids import array_of

ROUTINE_PREFIX = "routine."


class Proc(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One row of pg_proc.

    Attributes:
        kind: f function, a aggregate, w window function, p procedure.
        variadic: OID of the variadic array's element type (ANY for VARIADIC "any"), or 0 if not variadic.
        volatility: i immutable, s stable, v volatile.
        argument_types: Type OIDs of the input arguments, used for overload resolution.
        all_argument_types: Type OIDs of the input and output arguments, or None.
        argument_modes: Mode of each of those (i in, o out, b inout, v variadic, t table), or None.
        source: Name of the C function. It identifies entries that share an implementation.
        default_expressions: pg_get_expr output for the defaults of the last `default_count` arguments, or None.
    """

    oid: int
    name: str
    kind: str
    variadic: int
    is_strict: bool
    returns_set: bool
    volatility: str
    argument_count: int
    default_count: int
    result_type: int
    argument_types: tuple[int, ...]
    all_argument_types: tuple[int, ...] | None
    argument_modes: tuple[str, ...] | None
    argument_names: tuple[str, ...] | None
    source: str
    default_expressions: str | None

    @property
    def output_columns(self) -> list[tuple[str, int]]:
        """Return (name, type OID) for each OUT argument, in order, or an empty list if there are none."""
        if self.all_argument_types is None or self.argument_modes is None:
            return []
        names = self.argument_names or ("",) * len(self.all_argument_types)
        outputs = [
            (name, oid)
            for name, oid, mode in zip(names, self.all_argument_types, self.argument_modes, strict=True)
            if mode in "obt"
        ]
        return [(name or f"column{place}", oid) for place, (name, oid) in enumerate(outputs, 1)]


class Operator(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One row of pg_operator.

    `kind` is b for infix or l for prefix, in which case `left` is 0. `function` is a pg_proc OID, or 0 for a shell
    operator.
    """

    oid: int
    name: str
    kind: str
    can_merge: bool
    can_hash: bool
    left: int
    right: int
    result: int
    commutator: int
    negator: int
    function: int

    @property
    def symbol(self) -> str:
        """Return the operator as written in SQL, without the extension prefix."""
        return self.name.rpartition(".")[2]


class Aggregate(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One row of pg_aggregate.

    `kind` is n (normal), o (ordered-set) or h (hypothetical-set). `sort_operator` identifies aggregates such as min and
    max.
    """

    oid: int
    kind: str
    direct_argument_count: int
    transition_function: str
    final_function: str
    sort_operator: int
    transition_type: int
    initial_value: str | None


class Cast(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One row of pg_cast.

    Attributes:
        function: pg_proc OID of the cast function, or 0 if the method (b or i) needs no function.
        context: e explicit only, a also in assignments, i also implicit.
        method: f function, i input/output through text, b binary coercible.
    """

    oid: int
    source: int
    target: int
    function: int
    context: str
    method: str


class _Table[Row](msgspec.Struct):
    columns: list[str]
    rows: list[Row]


def _rows[Row](file: str, kind: type[Row]) -> list[Row]:
    data = files("frontend.builtin").joinpath(file).read_bytes()
    return msgspec.json.decode(data, type=_Table[kind]).rows  # type: ignore[valid-type]


SYS_PROCS = (
    Proc(15500, "sys.transaction_status", "f", 0, True, False, "v", 1, 0, 25, (20,), None, None, ("txid",), "", None),
    Proc(15501, "sys.oldest_position", "f", 0, True, False, "v", 0, 0, 20, (), None, None, None, "", None),
    Proc(15583, "sys.oldest_readable_time", "f", 0, True, False, "v", 0, 0, 1184, (), None, None, None, "", None),
    Proc(
        15502, "sys.create_webhook", "f", 0, True, False, "v", 6, 4, 25, (25, 25, 25, 25, 25, 23), None, None,
        ("name", "url", "tables", "secret", "format", "attempts"), "", "''::text, ''::text, 'transaction'::text, 15",
    ),
    Proc(15503, "sys.drop_webhook", "f", 0, True, False, "v", 1, 0, 2278, (25,), None, None, ("name",), "", None),
    Proc(
        15504, "sys.resend_webhook_failures", "f", 0, True, False, "v", 1, 0, 20, (25,), None, None, ("name",), "",
        None,
    ),
    Proc(15505, "sys.wait_for_job", "f", 0, True, False, "v", 1, 0, 16, (25,), None, None, ("job_id",), "", None),
    Proc(15508, "sys.resume_webhook", "f", 0, True, False, "v", 1, 0, 2278, (25,), None, None, ("name",), "", None),
    Proc(15567, "sys.terminate_session", "f", 0, True, False, "v", 1, 0, 16, (23,), None, None, ("pid",), "", None),
    Proc(15580, "sys.undo_sql", "f", 0, True, True, "v", 1, 0, 25, (20,), None, None, ("txid",), "", None),
    Proc(15581, "sys.row_text", "f", 0, True, False, "s", 1, 0, 25, (2249,), None, None, ("value",), "", None),
    Proc(
        15582, "sys.check_undo", "f", 0, True, False, "v", 3, 0, 20, (20, 20, 25), None, None,
        ("changed", "expected", "what"), "", None,
    ),
    Proc(
        15540, "sys.dsql_refusals", "f", 0, True, True, "i", 1, 0, 2249, (25,), (25, 23, 25, 25), ("i", "o", "o", "o"),
        ("sql", "statement", "sqlstate", "message"), "", None,
    ),
    Proc(
        15541, "sys.dsql_schema_refusals", "f", 0, True, True, "s", 0, 0, 2249, (), (25, 25, 25, 25), ("o",) * 4,
        ("schema_name", "object_name", "sqlstate", "message"), "", None,
    ),
    Proc(15560, "sys.dsql_major_version", "f", 0, True, False, "i", 0, 0, 23, (), None, None, None, "", None),
    Proc(15561, "sys.current_session_id", "f", 0, True, False, "s", 0, 0, 25, (), None, None, None, "", None),
    Proc(
        15562, "sys.supported_datatypes", "f", 0, True, True, "s", 0, 0, 2249, (), (25, 16, 16), ("o", "o", "o"),
        ("name", "supported_in_index", "supported_in_pushdown"), "", None,
    ),
)  # fmt: skip
"""Boreal's own functions, in the `sys` schema."""

QUALIFIED_PROCS = (
    *SYS_PROCS,
    Proc(
        12405, "information_schema._pg_expandarray", "f", 0, True, True, "i", 1, 0, 2249, (2277,), (2277, 2283, 23),
        ("i", "o", "o"), ("", "x", "n"), "", None,
    ),
    *[
        Proc(
            oid, f"information_schema._pg_{name}", "f", 0, True, False, "i", 2, 0, result, arguments, None, None, None,
            "", None,
        )
        for oid, name, arguments, result in (
            (12406, "index_position", (26, 21), 23), (12407, "truetypid", (2249, 2249), 26),
            (12408, "truetypmod", (2249, 2249), 23), (12409, "char_max_length", (26, 23), 23),
            (12410, "char_octet_length", (26, 23), 23), (12412, "numeric_precision", (26, 23), 23),
            (12413, "numeric_precision_radix", (26, 23), 23), (12414, "numeric_scale", (26, 23), 23),
            (12415, "datetime_precision", (26, 23), 23), (12416, "interval_type", (26, 23), 25),
        )
    ],
)  # fmt: skip
"""Built-in functions outside pg_catalog. They can be called only by qualified name and are indexed by that name."""


def _proc(function: ExtensionFunction, prefix: str = "") -> Proc:
    """Build the pg_proc entry of a function that is declared by its signature."""
    oid, signature, result, volatility, names, strict, kind, returns_set, columns = function
    types = _type_oids()
    name, _, rest = signature.partition("(")
    arguments = tuple([types[each] for each in rest.rstrip(")").split(",") if each])
    outputs = tuple([types[each] for _, each in columns])
    modes = ("i",) * len(arguments) + ("o",) * len(outputs)
    names += tuple([each for each, _ in columns])
    return Proc(
        oid, prefix + name, kind, 0, strict, returns_set, volatility, len(arguments), 0, types[result], arguments,
        arguments + outputs if outputs else None, modes if outputs else None, names or None, name, None,
    )  # fmt: skip


@cache
def newer_procs() -> tuple[Proc, ...]:
    """Return the pg_proc entries of functions added after PostgreSQL 16."""
    procs = []
    for row in LATER_FUNCTIONS:
        proc = _proc(ExtensionFunction(*row[1:-2], columns=row.columns))
        if row.is_variadic:
            types = proc.argument_types
            proc = msgspec.structs.replace(proc, variadic=types[0], all_argument_types=types, argument_modes=("v",))
        procs.append(proc)
    return tuple(procs)


def newer_casts() -> Iterator[Cast]:
    """Yield the pg_cast entries of casts added after PostgreSQL 16."""
    functions = {proc.oid: proc for proc in newer_procs()}
    for oid, function in LATER_CASTS.items():
        proc = functions[function]
        yield Cast(oid, proc.argument_types[0], proc.result_type, function, "e", "f")


@cache
def extension_procs() -> dict[str, tuple[Proc, ...]]:
    """Return the functions of each available extension, keyed by extension name.

    Each entry is named `extension.function`.
    """
    return {name: tuple([_proc(each, f"{name}.") for each in item.functions]) for name, item in EXTENSIONS.items()}


def extension_operators() -> Iterator[Operator]:
    """Yield the operators of all available extensions, named `extension.operator`."""
    types = _type_oids()
    for extension in EXTENSIONS.values():
        functions = {(proc.source, proc.argument_types): proc for proc in extension_procs()[extension.name]}
        numbers = {(each.name, each.left, each.right): each.oid for each in extension.operators}
        for oid, name, function, commutator, *operands in extension.operators:
            left, right = (types[each] if each else 0 for each in operands)
            proc = functions[function, (left, right) if left else (right,)]
            yield Operator(
                oid,
                f"{extension.name}.{name}",
                "b" if left else "l",
                False,
                False,
                left,
                right,
                proc.result_type,
                numbers.get((commutator, operands[1], operands[0]), 0),
                0,
                proc.oid,
            )


def extension_casts() -> Iterator[Cast]:
    """Yield the casts of all available extensions."""
    types = _type_oids()
    for extension in EXTENSIONS.values():
        functions = {signature_of(proc).partition(".")[2]: proc.oid for proc in extension_procs()[extension.name]}
        for oid, source, target, context, function in extension.casts:
            method = "f" if function else "b"
            yield Cast(oid, types[source], types[target], functions.get(function, 0), context, method)


@cache
def _procs() -> tuple[dict[int, Proc], dict[str, list[Proc]]]:
    by_oid: dict[int, Proc] = {}
    by_name: dict[str, list[Proc]] = {}
    for proc in (
        *_rows("pg_proc.json", Proc),
        *newer_procs(),
        *QUALIFIED_PROCS,
        *chain.from_iterable(extension_procs().values()),
    ):
        by_oid[proc.oid] = proc
        by_name.setdefault(proc.name, []).append(proc)
    return by_oid, by_name


@cache
def _operators() -> tuple[dict[int, Operator], dict[str, list[Operator]], dict[tuple[str, int, int], Operator]]:
    by_oid: dict[int, Operator] = {}
    by_name: dict[str, list[Operator]] = {}
    by_types: dict[tuple[str, int, int], Operator] = {}
    for operator in (*_rows("pg_operator.json", Operator), *extension_operators()):
        by_oid[operator.oid] = operator
        by_name.setdefault(operator.name, []).append(operator)
        by_types[operator.name, operator.left, operator.right] = operator
    return by_oid, by_name, by_types


@cache
def _aggregates() -> dict[int, Aggregate]:
    extended = [
        Aggregate(proc.oid, "n", 0, "-", "-", 0, proc.result_type, None)
        for proc in chain(newer_procs(), *extension_procs().values())
        if proc.kind == "a"
    ]
    return {aggregate.oid: aggregate for aggregate in (*_rows("pg_aggregate.json", Aggregate), *extended)}


@cache
def _casts() -> dict[tuple[int, int], Cast]:
    casts = (*_rows("pg_cast.json", Cast), *newer_casts(), *extension_casts())
    return {(cast.source, cast.target): cast for cast in casts}


@cache
def _type_names() -> dict[int, str]:
    names = {row[0]: row[1] for row in _rows("pg_type.json", list[Any])}
    for extension in EXTENSIONS.values():
        names.update((oid, name) for name, oid in extension.types)
        names.update((array_of(oid), f"_{name}") for name, oid in extension.types)
    return names


@cache
def _type_oids() -> dict[str, int]:
    return {name: oid for oid, name in _type_names().items()}


def proc_by_oid(oid: int) -> Proc:
    """Return the pg_proc entry with this OID, or raise KeyError."""
    return _procs()[0][oid]


def all_procs() -> list[Proc]:
    """Return all functions in pg_catalog, for the system catalogs."""
    return [proc for proc in _procs()[0].values() if "." not in proc.name]


def procs_by_name(name: str) -> list[Proc]:
    """Return all overloads of a function, or an empty list if the name is unknown.

    `name` is unqualified for pg_catalog, `schema.name` for other schemas, and `extension.name` for extension functions.
    """
    return _procs()[1].get(name, [])


def signature_of(proc: Proc) -> str:
    """Return the function's registry key, such as "array_length(anyarray,int4)".

    The format is `name(type,type)`, with the internal type names of pg_type. A user-defined routine has no entry in the
    registry, and its key matches none.
    """
    if proc.oid >= FIRST_USER_OID:
        return f"{ROUTINE_PREFIX}{proc.name}()"
    names = _type_names()
    return f"{proc.name}({','.join([names[oid] for oid in proc.argument_types])})"


def proc_by_signature(signature: str) -> Proc | None:
    """Return the pg_proc entry with a signature such as "array_length(anyarray,int4)", or None if there is none."""
    for proc in procs_by_name(signature[: signature.index("(")]):
        if signature_of(proc) == signature:
            return proc
    return None


def operator_by_oid(oid: int) -> Operator:
    """Return the pg_operator entry with this OID, or raise KeyError."""
    return _operators()[0][oid]


def all_operators() -> list[Operator]:
    """Return all operators in pg_catalog."""
    return _rows("pg_operator.json", Operator)


def operators_by_name(name: str) -> list[Operator]:
    """Return all operators with this name, including prefix operators (`left` is 0)."""
    return _operators()[1].get(name, [])


def operator_named(name: str, left: int, right: int) -> Operator | None:
    """Return the operator with exactly these operand types, or None. `left` is 0 for a prefix operator."""
    return _operators()[2].get((name, left, right))


def aggregate_by_oid(oid: int) -> Aggregate:
    """Return the pg_aggregate entry for a pg_proc OID, or raise KeyError if it is not an aggregate."""
    return _aggregates()[oid]


def cast_between(source: int, target: int) -> Cast | None:
    """Return the pg_cast entry for exactly these type OIDs, or None."""
    return _casts().get((source, target))


def type_name(oid: int) -> str:
    """Return pg_type.typname of a built-in type, or raise KeyError."""
    return _type_names()[oid]


def type_named(name: str) -> int:
    """Return the OID of a built-in or extension type, given its pg_type.typname, or raise KeyError."""
    return _type_oids()[name]


def builtin_element(oid: int) -> int:
    """Return the element type of a built-in array type, or 0 for any other type."""
    names = _type_names()
    name = names.get(oid, "")
    return next((other for other in names if f"_{names[other]}" == name), 0) if name.startswith("_") else 0
