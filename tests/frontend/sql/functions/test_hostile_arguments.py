"""Any client input produces a value or a PostgreSQL error, never a Python exception (XX000 to the client).

Method: every type parses a list of hostile strings (thousands of digits, values at and beyond each range limit, huge
exponents, infinities, other types' values) and invalid binary input. Every function is then called with a sample of the
values that parsed. A normal run takes a few seconds and uses a fixed seed; `make fuzz` makes 100 times as many calls
per function.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

import pytest

from frontend.builtin import procs
from frontend.builtin.extensions import EXTENSIONS
from frontend.builtin.registry import AGGREGATES, SCALARS, SET_RETURNING
from frontend.errors import SqlError
from frontend.evaluation import large_values
from frontend.sql import functions
from frontend.sql.compiler import domains  # noqa: F401  # installs the check of domains, which some functions call
from frontend.sql.functions.aggregation import ordered_aggregates
from frontend.types import oids
from frontend.types.pg_type import pg_type_rows
from frontend.types.registry import TypeEntry, is_supported, type_by_oid
from storage.catalog.type_oids import array_of
from tests.frontend.sql.functions.comparison import CONTEXT, SessionDouble
from tests.tiers import FUZZ, salted

functions.load()

CALLS = 200 if FUZZ else 2
"""Number of calls per function."""
ROWS_MAX = 20

_MANY, _SOME = "1" * 5000, "9" * 400
_NUMBERS = [
    *(
        "",
        " ",
        "0",
        "-1",
        "1",
        "-0",
        "0.0",
        "-32768",
        "32767",
        "-2147483648",
        "2147483647",
        "4294967295",
        "99999999999",
    ),
    *("-9223372036854775808", "9223372036854775807", "18446744073709551615", "1.7e308", "5e-324", "1e-16383", "1e400"),
    *(
        "NaN",
        "Infinity",
        "-Infinity",
        "1e5000",
        "1e-5000",
        "1e99999999999",
        "1_0",
        "0b1",
        "0o7",
        "12345678901234567890.5",
    ),
    *(
        _SOME,
        _MANY,
        f"-{_MANY}",
        f"{'0' * 5000}1",
        f"1.{_MANY}",
        f"1e{_MANY}",
        f"1e-{_MANY}",
        f"0x{'f' * 5000}",
        f"{_MANY}x",
    ),
]
_DATETIMES = [
    *(
        "infinity",
        "-infinity",
        "epoch",
        "now",
        "294276-12-31 23:59:59.999999",
        "4714-11-24 BC",
        "5874897-12-31",
        "24:00:00",
    ),
    *(
        "23:59:59.999999-15:59:59",
        "178956970 years 7 months 2147483647 days 2562047788:00:54.775807",
        "-178000000 years",
    ),
    *(f"{_MANY}-01-01", f"2000-01-01 {_MANY}", f"{_MANY}:00:00", f"J{_MANY}", f"00:00:00.{_MANY}", f"00:00:00+{_MANY}"),
    *(
        f"{_MANY} days",
        f"{_SOME} years",
        f"{_MANY}-1",
        f"P{_MANY}D",
        f"P{_SOME}Y",
        f"PT{_MANY}:1",
        f"{'9' * 40}-01-01",
        "1 year",
    ),
]
_STRUCTURES = [
    *(
        "{}",
        "{1}",
        "{NULL}",
        "{{1,2},{3,4}}",
        "[0:1]={1,2}",
        "[2147483647:2147483647]={1}",
        "{a,b}",
        '{"",x}',
        "{" * 9 + "}" * 9,
    ),
    *(
        f"[{_MANY}:3]={{1}}",
        f"[{_MANY}]={{1}}",
        f"{{{_MANY}}}",
        f"{{{_SOME}}}",
        f"{{-{_MANY}}}",
        "(1,2)",
        f"({_MANY},1)",
        f"(1,{_MANY})",
    ),
    *(
        "[]",
        "[1e5000]",
        f"[{_MANY}]",
        f'{{"a": {_SOME}}}',
        '{"a": [1, null, {"b": "c"}]}',
        "null",
        '"x"',
        r'"\ud800"',
        r'"\u0000"',
    ),
    *(
        f"1.1.1.1/{_MANY}",
        f"{_MANY}.1.1.1",
        f"::/{_MANY}",
        "::/128",
        "1.2.3.4",
        "08:00:2b:01:02:03",
        "FFFFFFFF/FFFFFFFF",
    ),
    *(
        "8d0ff1a2-51d1-4b7c-9cd9-1d4b8a3c1f00",
        r"\x00ff",
        r"\x0",
        r"\777",
        "t",
        "f",
        "int4",
        f"int4({_MANY})",
        "pg_class",
    ),
]
_PATTERNS = [
    *(
        f"%{_MANY}s",
        f"%{_MANY}$s",
        "%2147483647s",
        "%-*s",
        "%s",
        "%",
        "%1$*2$s",
        f"a{{{_MANY}}}",
        f"a{{1,{_MANY}}}",
        f"a{{{'0' * 5000}1}}",
    ),
    *(
        rf"(a)\{_MANY}",
        r"\ud800",
        r"[\ud800-\udfff]",
        r"\U7FFFFFFF",
        "(",
        "[",
        "\\",
        "(a|b)*c",
        "(a{255}){255}",
        ".",
        "g",
        "x",
    ),
    *(
        "YYYY-MM-DD HH24:MI:SS.FF6",
        "Y,YYY",
        "J",
        "TZH",
        "SSSS",
        "IYYY-IW-ID",
        "RN",
        "9.99EEEE",
        "V99",
        f"9V{'9' * 400}",
        "FM999D99",
    ),
    *(
        "hex",
        "escape",
        "base64",
        "UTF8",
        "sha256",
        "second",
        "century",
        "isoyear",
        "julian",
        "timezone",
        "UTC",
        f"+{_SOME}",
        "EST5EDT",
    ),
    *(
        "4 GB",
        f"{_MANY} TB",
        "1e400 kB",
        "é\U0001f600",
        "\x01\x7f",
        "x" * 70,
        f"$.{_MANY}",
        f"1:{_MANY}:",
        "10:20:10,14,15",
    ),
]
# Characters that are digits to Python but not to PostgreSQL: str.isdigit accepts both, and `int` the second.
_FOREIGN_DIGITS = [
    form.replace("#", digit)
    for digit in ("²", "٣")
    for form in (
        "#",
        "1#",
        "#000-01-01",
        "##:##",
        "+##",
        "J#",
        "# day",
        "P#D",
        "1-#",
        "a{#}",
        "%#$s",
        "%#s",
        r"(a)\1#",
        r"\#",
        "$#",
        "# kB",
    )
    + ("[#:#]={1}", "{#}", "1.1.1.1/#", "::#", "(#,#)", "0x#", "1e#", "GMT+#", "UTC-#:##")
]
_SEARCHES = [
    f"a:{_MANY} b:1A,2", "a:1 b:2B c", "!a:*A <16384> (b | !c)", f"a <{_MANY}> b", "a & b", f"$[{_SOME}]", "$.** / 0",
    f"$.**{{{_SOME}}}", "$.*.datetime()", "-$.keyvalue().double()", '"\\ud800"', '$ like_regex "("',
]  # fmt: skip
TEXTS = [*_SEARCHES, *_NUMBERS, *_DATETIMES, *_STRUCTURES, *_PATTERNS, *_FOREIGN_DIGITS]
BYTES = [
    *(b"", b"\0", b"\1", b"\xff\xfe", b"abc", b"\1{}", b"\1[1", b"\1[" + b"9" * 5000 + b"]"),
    *(bytes(size) for size in (2, 4, 6, 8, 12, 16, 20)),
    *(b"\xff" * size for size in (2, 4, 6, 8, 12, 16, 20)),
    *(first + bytes(size) for first in (b"\x7f\xff", b"\x80\0") for size in (0, 2, 6, 10, 14)),
    *(
        b"\0\1" + weight + sign + b"\x3f\xff\0\1"
        for weight in (b"\x7f\xff", b"\x80\0")
        for sign in (b"\0\0", b"\x40\0")
    ),
    b"\0\0\0\1\0\0\0\0\0\0\0\x17\x7f\xff\xff\xff\0\0\0\1",
]

SAID_BY_POSTGRESQL = ("unsupported jsonb version number", "could not open relation with OID")
"""Messages that PostgreSQL itself reports with XX000."""


class Faults(dict[str, str]):
    """Internal errors that a client should never see: the first one for each source location."""

    def watch(self, what: str, call: Callable[[], Any]) -> Any:
        """Return the result of `call`, or None if it raises. Record the exception if it is an internal error."""
        try:
            return call()
        except SqlError as error:
            if error.sqlstate != "XX000" or error.message.startswith(SAID_BY_POSTGRESQL):
                return None
            self.note(what, error)
        except large_values.ValueTooLarge:
            return None  # The statement would continue in a forked worker.
        except Exception as error:
            # The stub lacks some attributes of a real session.
            if not isinstance(getattr(error, "obj", None), SessionDouble):
                self.note(what, error)
        return None

    def note(self, what: str, error: Exception) -> None:
        trace = error.__traceback__
        while trace is not None and trace.tb_next is not None:
            trace = trace.tb_next
        place = f"{trace.tb_frame.f_code.co_filename}:{trace.tb_lineno}" if trace else ""
        self.setdefault(place, f"{what}: {type(error).__name__}: {str(error)[:200]}")


@pytest.fixture(autouse=True)
def serving_loop() -> Iterator[None]:
    large_values.enable_size_checks()
    try:
        yield
    finally:
        large_values.disable_size_checks()


@pytest.fixture(scope="module")
def types() -> list[TypeEntry]:
    added = [oid for name in ("intarray", "ltree") for _, oid in EXTENSIONS[name].types]
    return [type_by_oid(oid) for oid in (*filter(is_supported, pg_type_rows()), *added, *map(array_of, added))]


def _shown(value: object) -> str:
    text = repr(value)
    return text if len(text) < 100 else f"{text[:60]}…{text[-20:]} ({len(text)} characters)"


@pytest.mark.long
def test_types_read_hostile_texts(types: list[TypeEntry]) -> None:
    faults = Faults()
    for entry in types:
        for text in TEXTS:
            what = f"{entry.name} of {_shown(text)}"
            value = faults.watch(what, lambda entry=entry, text=text: entry.input(text, -1, CONTEXT))
            if value is not None:
                faults.watch(what, lambda entry=entry, value=value: entry.output(value, CONTEXT))
                faults.watch(what, lambda entry=entry, value=value: entry.send(value, CONTEXT))
    assert not faults


def test_types_read_hostile_bytes(types: list[TypeEntry]) -> None:
    faults = Faults()
    for entry in types:
        for data in BYTES:
            what = f"{entry.name} of {_shown(data)}"
            value = faults.watch(what, lambda entry=entry, data=data: entry.receive(data, -1, CONTEXT))
            if value is not None:
                faults.watch(what, lambda entry=entry, value=value: entry.output(value, CONTEXT))
    assert not faults


def test_types_read_hostile_modifiers(types: list[TypeEntry]) -> None:
    faults = Faults()
    for entry in types:
        for text in _NUMBERS:
            for modifiers in ([text], [text, text], ["3", text]):
                faults.watch(
                    f"{entry.name}({_shown(text)})", lambda entry=entry, given=modifiers: entry.typmod_in(given)
                )
    assert not faults


@pytest.fixture(scope="module")
def values(types: list[TypeEntry]) -> dict[int, list[Any]]:
    """Return the distinct values that each type parses from `TEXTS`, keyed by type OID."""
    found: dict[int, list[Any]] = {}
    faults = Faults()
    for entry in types:
        distinct = {}
        for text in TEXTS:
            value = faults.watch("", lambda entry=entry, text=text: entry.input(text, -1, CONTEXT))
            if value is not None:
                distinct[repr(value)] = value
        found[entry.oid] = list(distinct.values())
    return found


_ELEMENTS = [oids.INT4, oids.TEXT, oids.NUMERIC, oids.FLOAT8, oids.JSONB, oids.TIMESTAMPTZ]
_ANY = {oids.ANY, oids.ANYELEMENT, oids.ANYNONARRAY, oids.ANYCOMPATIBLE, oids.ANYCOMPATIBLENONARRAY}
_ANY_ARRAY = {oids.ANYARRAY, oids.ANYCOMPATIBLEARRAY}


def _calls(
    signature: str, implementation: Any, values: dict[int, list[Any]]
) -> Iterator[tuple[list[Any], dict[str, Any]]]:
    """Yield (arguments, keywords) for random calls, stopping if an argument type has no values."""
    proc = procs.proc_by_signature(signature)
    if proc is None:
        return
    chance = random.Random(salted(signature))
    for _ in range(CALLS if proc.argument_types else 1):
        element = chance.choice(_ELEMENTS)

        def concrete(oid: int, element: int = element) -> int:
            if oid in _ANY:
                return element
            return type_by_oid(element).array if oid in _ANY_ARRAY else oid

        given = [concrete(oid) for oid in proc.argument_types]
        if not all(values.get(oid) for oid in given):
            return
        keywords: dict[str, Any] = {}
        if implementation.typed:
            keywords = {"argument_types": tuple(given)}
        if implementation.typed == "result":
            keywords["result_type"] = concrete(proc.result_type)
        if getattr(implementation, "columns", False):
            keywords["columns"] = (("a", oids.INT4, -1), ("b", oids.TEXT, -1))
        yield [chance.choice(values[oid]) for oid in given], keywords


@pytest.mark.fuzz
@pytest.mark.long
@pytest.mark.timeout(1800)
def test_functions_take_hostile_values(values: dict[int, list[Any]]) -> None:
    faults = Faults()
    called = set()
    for signature, scalar in SCALARS.items():
        if scalar.blocking:
            continue
        for arguments, keywords in _calls(signature, scalar, values):
            called.add(signature)
            context = [CONTEXT] if scalar.context else []
            faults.watch(
                f"{signature} of {_shown(arguments)}",
                lambda call=scalar.call, given=context + arguments, keywords=keywords: call(*given, **keywords),
            )
    assert len(called) > 1000
    assert not faults


@pytest.mark.fuzz
@pytest.mark.long
@pytest.mark.timeout(600)
def test_functions_that_return_sets_take_hostile_values(values: dict[int, list[Any]]) -> None:
    faults = Faults()
    for signature, function in SET_RETURNING.items():
        for arguments, keywords in _calls(signature, function, values):
            context = [CONTEXT] if function.context else []
            faults.watch(
                f"{signature} of {_shown(arguments)}",
                lambda call=function.call, given=context + arguments, keywords=keywords: list(
                    islice(call(*given, **keywords), ROWS_MAX)
                ),
            )
    assert not faults


@pytest.mark.fuzz
@pytest.mark.long
@pytest.mark.timeout(600)
def test_aggregates_take_hostile_values(values: dict[int, list[Any]]) -> None:
    faults = Faults()
    for signature, aggregate in AGGREGATES.items():
        if aggregate.create.__module__ == ordered_aggregates.__name__:
            continue  # These need sorted input, and take their direct arguments in `result`.
        rows = list(_calls(signature, aggregate, values))

        def accumulate(aggregate: Any = aggregate, rows: list[Any] = rows) -> None:
            for _, keywords in rows[:1]:
                state = aggregate.create(*([CONTEXT] if aggregate.context else []), **keywords)
                for arguments, own in rows:
                    if own == keywords:
                        state.add(*arguments)
                state.result()

        faults.watch(signature, accumulate)
    assert not faults
