"""The functions, operators and casts that give PostgreSQL's results in DuckDB. All others raise `Unproven`.

A translation may fail at run time where PostgreSQL would not, because the row engine then runs the statement. It must
never give another value. tests/columnar/queries.py has to generate every entry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any, NamedTuple

from sqlglot import exp

from frontend.builtin import procs
from frontend.columnar.formats import SCALE_MAX, TYPES
from frontend.columnar.macros import DIGITS_MAX, QUOTIENT_SCALE
from frontend.types import oids
from frontend.types.oids import BPCHAR, DATE, FLOAT8, INT8, NUMERIC, TEXT, TIMESTAMP, TIMESTAMPTZ

Sql = exp.Expr


class Unproven(Exception):
    """Raised for a part of a plan that is not known to give the same result in DuckDB. The message names it."""


class Value(NamedTuple):
    """A translated expression.

    Attributes:
        scale: For a numeric, `sql` is an integer, and the value is that divided by 10 ** scale.
        shown: The display scale of a numeric, if it may differ from `scale`.
        width: The length of a char(n), whose `sql` has no trailing blanks, or -1 if it differs by row.
        constant: The value, if it is known and not NULL.
    """

    sql: Sql
    scale: int = 0
    shown: Sql | None = None
    width: int = -1
    constant: Any = None

    def at(self, scale: int) -> Sql:
        """Return the integer that stands for a numeric at a scale that is not less than its own."""
        return self.sql if scale == self.scale else binary(exp.Mul, self.sql, ten_to(scale - self.scale))

    @property
    def display(self) -> Sql:
        """Return the display scale of a numeric."""
        return number(self.scale) if self.shown is None else self.shown


class Site(NamedTuple):
    """What a call depends on besides its arguments' values.

    Attributes:
        types: Those of the arguments.
        numeric: DuckDB's type for new numerics: BIGINT, which is faster, or HUGEINT.
        is_utc: Whether the session's time zone is UTC.
    """

    result: int
    types: Sequence[int]
    numeric: str
    is_utc: bool


def require(condition: object, what: str) -> None:
    """Raise `Unproven` unless the condition holds."""
    if not condition:
        raise Unproven(what)


# ── building blocks ───────────────────────────────────────────────────────────────────────────────────────────────────


def call(name: str, *arguments: Sql) -> Sql:
    """Build a call of one of DuckDB's functions or a macro, which sqlglot will not rewrite."""
    return exp.Anonymous(this=name, expressions=[*arguments])


def binary(kind: type[Sql], left: Sql, right: Sql) -> Sql:
    """Build an operator with its parentheses, which sqlglot does not add."""
    return exp.Paren(this=kind(this=left, expression=right))


def negated(condition: Sql) -> Sql:
    """Build NOT."""
    return exp.Paren(this=exp.Not(this=condition))


def is_present(sql: Sql) -> Sql:
    """Build IS NOT NULL."""
    return negated(binary(exp.Is, sql, exp.Null()))


def when(condition: Sql, result: Sql) -> Sql:
    """Build a CASE that is NULL unless the condition is true."""
    return exp.Case(ifs=[exp.If(this=condition, true=result)])


def cast(sql: Sql, kind: str) -> Sql:
    """Build a cast to one of DuckDB's types."""
    return exp.Cast(this=sql, to=exp.DataType(this=exp.DataType.Type[_SQLGLOT_TYPES.get(kind, kind)]))


_SQLGLOT_TYPES = {"INTEGER": "INT", "HUGEINT": "INT128"}


def string(text: str) -> Sql:
    """Build a string literal."""
    return exp.Literal(this=text, is_string=True)


def number(value: int, kind: str = "INTEGER") -> Sql:
    """Build an integer of a given type. A literal's type would depend on its value."""
    return exp.Literal.number(value) if kind == "INTEGER" and value >= 0 else cast(string(str(value)), kind)


def ten_to(exponent: int) -> Sql:
    """Build a power of ten."""
    require(exponent <= DIGITS_MAX, "a numeric with that many decimal places")
    return number(10**exponent, "BIGINT" if exponent < 10 else "HUGEINT")


# ── comparisons ───────────────────────────────────────────────────────────────────────────────────────────────────────


def comparable(site: Site, *values: Value) -> list[Sql]:
    """Return expressions that DuckDB compares as PostgreSQL does the values, which have the types of `site`."""
    kinds = {FAMILIES.get(kind, kind) for kind in site.types}
    if len(kinds) > 1:
        pairs = zip(values, site.types, strict=True)
        require(TIMESTAMPTZ not in kinds or site.is_utc, "a time zone other than UTC")
        return [call("days_to_us", value.sql) if kind == DATE else value.sql for value, kind in pairs]
    scale = max(value.scale for value in values)
    return [value.at(scale) for value in values]


def _compare(kind: type[Sql], site: Site, left: Value, right: Value) -> Value:
    return Value(binary(kind, *comparable(site, left, right)))


# ── numbers ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _integers(kind: type[Sql], site: Site, left: Value, right: Value) -> Value:
    """Compute in a wider type, because DuckDB would simplify `a + 1 > 5` to `a > 4` and lose the overflow."""
    wide = "HUGEINT" if site.result == INT8 else "BIGINT"
    return Value(cast(binary(kind, cast(left.sql, wide), right.sql), TYPES[site.result]))


def _sign(operation: Callable[[Sql], Sql], site: Site, value: Value) -> Value:
    if site.result == NUMERIC:
        return Value(operation(value.sql), value.scale, value.shown)
    return Value(cast(operation(cast(value.sql, "HUGEINT")), TYPES[site.result]))


def _add(kind: type[Sql], site: Site, left: Value, right: Value) -> Value:
    scale, is_fixed = max(left.scale, right.scale), left.shown is None and right.shown is None
    shown = None if is_fixed else call("greatest", left.display, right.display)
    return Value(binary(kind, left.at(scale), right.at(scale)), scale, shown)


def _multiply(site: Site, left: Value, right: Value) -> Value:
    shown = None if left.shown is None and right.shown is None else binary(exp.Add, left.display, right.display)
    return Value(binary(exp.Mul, left.sql, right.sql), left.scale + right.scale, shown)


def quotient(dividend: Value, divisor: Value) -> Value:
    """Divide numerics, with PostgreSQL's choice of the result's scale."""
    chosen = call("quotient_scale", dividend.sql, number(dividend.scale), divisor.sql, number(divisor.scale))
    shown = call("greatest", chosen, dividend.display, divisor.display)
    value = call("quotient", dividend.sql, divisor.sql, number(divisor.scale - dividend.scale), shown)
    return Value(value, QUOTIENT_SCALE, shown)


def _rounded(value: Value, scale: int) -> Value:
    require(0 <= scale <= SCALE_MAX, "that number of decimal places")
    if scale >= value.scale:
        return Value(value.at(scale), scale)
    return Value(call("round_to", value.sql, ten_to(value.scale - scale)), scale)


def _round(site: Site, value: Value, places: Value | None = None) -> Value:
    return _rounded(value, 0 if places is None else _known(places))


def with_precision(value: Value, typmod: int) -> Value:
    """Convert a numeric to numeric(p, s)."""
    rounded = _rounded(value, (typmod - 4) & 0xFFFF)
    return rounded._replace(sql=call("within", rounded.sql, ten_to((typmod - 4) >> 16)))


def _known(value: Value) -> Any:
    require(value.constant is not None, "an argument that is not a constant")
    return value.constant


# ── text ──────────────────────────────────────────────────────────────────────────────────────────────────────────────


def padded(value: Value) -> Sql:
    """Return a char(n) with its trailing blanks."""
    require(value.width >= 0, "char(n) values of different lengths")
    return call("rpad", value.sql, number(value.width), string(" "))


def _like(is_negated: bool, site: Site, value: Value, pattern: Value) -> Value:
    text = _known(pattern)
    require(not text.endswith("\\"), "a pattern that ends with a backslash")
    sql = padded(value) if site.types[0] == BPCHAR else value.sql
    test = call("like_escape", sql, pattern.sql, string("\\")) if "\\" in text else binary(exp.Like, sql, pattern.sql)
    return Value(negated(test) if is_negated else test)


def _substring(site: Site, value: Value, start: Value, *length: Value) -> Value:
    require(_known(start) > 0 and all(_known(each) >= 0 for each in length), "substring before the first character")
    return Value(call("substring", value.sql, start.sql, *[each.sql for each in length]))


def _length(site: Site, value: Value) -> Value:
    return Value(cast(call("length", value.sql), "INTEGER"))


# ── dates and timestamps ──────────────────────────────────────────────────────────────────────────────────────────────

_DATE_FIELDS = ("year", "quarter", "month", "week", "day")
_TIME_FIELDS = ("hour", "minute")


def _field(site: Site, field: Value, known: Sequence[str]) -> Sql:
    require(site.is_utc or TIMESTAMPTZ not in site.types, "a time zone other than UTC")
    require(_known(field).lower() in known, "that field of a date or timestamp")
    return string(field.constant.lower())


def _extract(site: Site, field: Value, value: Value) -> Value:
    is_date = site.types[1] == DATE
    name = _field(site, field, (*_DATE_FIELDS, "dow", "isodow", "doy", *(() if is_date else _TIME_FIELDS)))
    found = call("part_of_days" if is_date else "part_of_us", name, value.sql)
    return Value(cast(found, site.numeric if site.result == NUMERIC else "DOUBLE"))


def _truncate(site: Site, field: Value, value: Value) -> Value:
    return Value(call("truncate_us", _field(site, field, (*_DATE_FIELDS, *_TIME_FIELDS, "second")), value.sql))


def _days(kind: type[Sql], site: Site, left: Value, right: Value) -> Value:
    return Value(call("near_days", binary(kind, call("near_days", left.sql), call("near_days", right.sql))))


# ── the tables ────────────────────────────────────────────────────────────────────────────────────────────────────────

FAMILIES = {oids.INT2: INT8, oids.INT4: INT8, oids.FLOAT4: FLOAT8, oids.VARCHAR: TEXT}
"""The type that stands for others in the keys of `FUNCTIONS` and `CASTS`."""

_COMPARISONS: dict[str, type[Sql]] = {
    "=": exp.EQ, "<>": exp.NEQ, "<": exp.LT, "<=": exp.LTE, ">": exp.GT, ">=": exp.GTE,
}  # fmt: skip
_ARITHMETIC: dict[str, type[Sql]] = {"+": exp.Add, "-": exp.Sub, "*": exp.Mul, "/": exp.IntDiv, "%": exp.Mod}
_TIMES = (DATE, TIMESTAMP, TIMESTAMPTZ)
_COMPARED = {(kind, kind) for kind in TYPES.keys() - FAMILIES.keys()} | {(a, b) for a in _TIMES for b in _TIMES}

FUNCTIONS: dict[tuple[str | int, ...], Callable[..., Value]] = {
    **{(name, *pair): partial(_compare, kind) for name, kind in _COMPARISONS.items() for pair in _COMPARED},
    **{(name, INT8, INT8): partial(_integers, kind) for name, kind in _ARITHMETIC.items()},
    **{(name, NUMERIC, NUMERIC): partial(_add, _ARITHMETIC[name]) for name in "+-"},
    ("*", NUMERIC, NUMERIC): _multiply,
    ("/", NUMERIC, NUMERIC): lambda _, dividend, divisor: quotient(dividend, divisor),
    **{("-", kind): partial(_sign, lambda sql: exp.Paren(this=exp.Neg(this=sql))) for kind in (INT8, NUMERIC)},
    **{("abs", kind): partial(_sign, partial(call, "abs")) for kind in (INT8, NUMERIC)},
    ("round", NUMERIC): _round,
    ("round", NUMERIC, INT8): _round,
    **{(name, kind, TEXT): partial(_like, name == "!~~") for name in ("~~", "!~~") for kind in (TEXT, BPCHAR)},
    **{(name, TEXT, *rest): _substring for name in ("substring", "substr") for rest in ((INT8,), (INT8, INT8))},
    **{(name, kind): _length for name in ("length", "char_length") for kind in (TEXT, BPCHAR)},
    ("||", TEXT, TEXT): lambda _, left, right: Value(binary(exp.DPipe, left.sql, right.sql)),
    **{("extract", TEXT, kind): _extract for kind in _TIMES},
    **{
        (name, TEXT, kind): how
        for name, how in (("date_part", _extract), ("date_trunc", _truncate))
        for kind in _TIMES[1:]
    },
    ("+", DATE, INT8): partial(_days, exp.Add),
    ("-", DATE, INT8): partial(_days, exp.Sub),
    ("-", DATE, DATE): partial(_days, exp.Sub),
}
"""By the name of a built-in operator or function, and its argument types. A function takes a `Site` and the values."""

CASTS: dict[tuple[int, int], Callable[[Site, Value], Value]] = {
    (INT8, INT8): lambda site, value: Value(cast(value.sql, TYPES[site.result])),
    (INT8, NUMERIC): lambda site, value: Value(cast(value.sql, site.numeric)),
    (INT8, TEXT): lambda _, value: Value(cast(value.sql, "VARCHAR")),
    (NUMERIC, INT8): lambda site, value: Value(cast(_rounded(value, 0).sql, TYPES[site.result])),
    (TEXT, TEXT): lambda _, value: Value(value.sql),
    (BPCHAR, TEXT): lambda _, value: Value(value.sql),
    (TIMESTAMP, TIMESTAMPTZ): lambda _, value: Value(value.sql),
    (TIMESTAMPTZ, TIMESTAMP): lambda _, value: Value(value.sql),
    **{(DATE, kind): lambda _, value: Value(call("days_to_us", value.sql)) for kind in _TIMES[1:]},
    **{(kind, DATE): lambda _, value: Value(call("us_to_days", value.sql)) for kind in _TIMES[1:]},
}
"""By source and target type. Those from and to timestamptz are valid only in UTC."""


@cache
def _operators() -> dict[int, str]:
    return {fact.function: fact.name for fact in procs.all_operators()}


def name_of(proc_oid: int, signature: str) -> str:
    """Return the name of a built-in function, or of the operator that it implements.

    Raises:
        Unproven: It is not built in, or a collation gives it another implementation.
    """
    name = signature.partition("(")[0]
    require(" for " not in signature, "text compared or converted by a collation")
    require(proc_oid < oids.FIRST_USER_OID and "." not in name, signature)
    return _operators().get(proc_oid, name)
