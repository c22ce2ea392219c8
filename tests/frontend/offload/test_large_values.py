"""Tests that the event loop that serves all sessions never builds a large value, while other processes may.

Method: call functions that can build a large value from small arguments, with the size guard on and off. The result
sizes follow from the arguments, and the limit is `VALUE_BYTES_MAX`. In `make release-check`, every function is called
with arguments that could make its result grow, to find new functions that lack a size check.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

import pytest

from frontend.builtin import procs
from frontend.builtin.registry import AGGREGATES, COLLATED, SCALARS, SET_RETURNING
from frontend.errors import SqlError
from frontend.evaluation import costs, large_values
from frontend.sql import functions
from frontend.sql.functions.text import strings
from frontend.types import oids
from frontend.types.registry import type_by_oid
from tests.frontend.sql.functions.comparison import CONTEXT, Argument, ours

functions.load()


@pytest.fixture
def serving_loop() -> Iterator[None]:
    large_values.enable_size_checks()
    try:
        yield
    finally:
        large_values.disable_size_checks()


@pytest.mark.usefixtures("serving_loop")
def test_the_limit_is_allowed_and_one_more_byte_raises() -> None:
    large_values.check_value_size(large_values.VALUE_BYTES_MAX)
    with pytest.raises(large_values.ValueTooLarge) as raised:
        large_values.check_value_size(large_values.VALUE_BYTES_MAX + 1)
    assert raised.value.size_bytes == large_values.VALUE_BYTES_MAX + 1


@pytest.mark.usefixtures("serving_loop")
@pytest.mark.parametrize("is_call", [False, True])
def test_a_check_continues_in_a_worker_that_is_forked_during_it(monkeypatch: pytest.MonkeyPatch, is_call: bool) -> None:
    """The watchdog's signal can arrive after the size has been compared with the node's limit."""
    stays, size_bytes = large_values._stays, large_values.VALUE_BYTES_MAX + 1

    def in_worker(size_bytes: int) -> bool:
        large_values.disable_size_checks()
        return stays(size_bytes)

    monkeypatch.setattr(large_values, "_stays", in_worker)
    if is_call:
        assert large_values.call_costly(size_bytes, len, "abc") == 3
    else:
        large_values.check_value_size(size_bytes)


@pytest.mark.usefixtures("serving_loop")
@pytest.mark.parametrize(
    ("signature", "size_bytes"),
    [("unlisted(text)", 17 << 10), ("jsonb_concat(jsonb,jsonb)", 2 << 20), ("md5(text)", 9 << 20)],
)
def test_a_call_is_guarded_by_its_cost(signature: str, size_bytes: int) -> None:
    guarded = large_values.guarded(len, costs.cost_of(signature))
    assert guarded("x" * (size_bytes // 4)) == size_bytes // 4
    with pytest.raises(large_values.ValueTooLarge):
        guarded("x" * size_bytes)


def test_costs_are_listed_only_for_registered_functions() -> None:
    signatures = {*SCALARS, *SET_RETURNING, *COLLATED}
    assert not {*costs.COSTS} - signatures - {signature.partition("(")[0] for signature in signatures}


def test_every_reference_to_a_value_counts() -> None:
    assert large_values.value_bytes([(1, ["x" * 1000] * 10)] * 100) >= 1000 * 10 * 100


def test_a_cache_does_not_keep_many_long_texts() -> None:
    parsed: list[str] = []
    parse = large_values.text_cache(100)(parsed.append)
    for text in ("a", "a", "b" * 200_000, "c" * 200_000, "b" * 200_000):
        parse(text)
    assert [text[0] for text in parsed] == ["a", "b", "c", "b"]


@pytest.mark.usefixtures("serving_loop")
def test_value_too_large_is_not_caught_by_except_exception() -> None:
    with pytest.raises(large_values.ValueTooLarge):
        try:
            strings.repeat("x", 900_000_000)
        except Exception:
            pytest.fail("Heavy was taken for an error")


def test_large_values_are_built_without_the_guard() -> None:
    assert len(strings.repeat("ab", 1 << 20)) == 2 << 20


_TEXT = "x" * 2000
_HALF = "x" * 600_000
GROWING: list[tuple[str, tuple[Argument, ...]]] = [
    ("repeat(text,int4)", ("ab", "600000")),
    ("textcat(text,text)", (_HALF, _HALF)),
    ("byteacat(bytea,bytea)", (_HALF, _HALF)),
    ("array_cat(anycompatiblearray,anycompatiblearray)", (("_int4", f"{{{'1,' * 69999}1}}"),) * 2),
    ("lpad(text,int4,text)", ("x", "2000000", "ab")),
    ("rpad(text,int4)", ("x", "2000000")),
    ("replace(text,text,text)", (_TEXT, "x", _TEXT)),
    ("regexp_replace(text,text,text,text)", (_TEXT, "x", _TEXT, "g")),
    ("format(text,any)", ("%2000000s", ("text", "x"))),
    ("bpchar(bpchar,int4,bool)", ("x", "2000000", "t")),
    ("array_fill(anyelement,_int4)", (("int4", "1"), "{1000,1000}")),
    ("array_to_string(anyarray,text)", (("_int4", f"{{{'1,' * 999}1}}"), _TEXT)),
    ("normalize(text,text)", ("\u0301\u0316" * 2100, "NFC")),
    ("textregexeq(text,text)", (_TEXT * 10, "[ab]*a([ab]{99}){9}c")),
    ("factorial(int8)", ("5000",)),
    ("power(numeric,numeric)", ("10", "50000")),
    ("exp(numeric)", ("5000",)),
    ("jsonb_pretty(jsonb)", (f"[{', '.join(['1'] * 200_000)}]",)),
]


@pytest.mark.parametrize(("signature", "arguments"), GROWING, ids=[signature for signature, _ in GROWING])
def test_result_size_is_checked_in_advance(signature: str, arguments: tuple[Argument, ...]) -> None:
    """With the event loop guard on, the call raises ValueTooLarge. Without the guard, it builds the value."""
    returns = "_int4" if signature.startswith(("array_cat", "array_fill")) else None
    made = ours(signature, arguments, returns)
    assert isinstance(made, str)
    large_values.enable_size_checks()
    try:
        with pytest.raises(large_values.ValueTooLarge):
            ours(signature, arguments, returns)
    finally:
        large_values.disable_size_checks()


@pytest.mark.usefixtures("serving_loop")
@pytest.mark.parametrize(
    "signature",
    ["string_agg(text,text)", "array_agg(anynonarray)", "json_agg(anyelement)", "jsonb_object_agg(any,any)"],
)
def test_aggregates_check_the_size_of_their_final_result(signature: str) -> None:
    implementation = AGGREGATES[signature]
    keywords: dict[str, Any] = {"argument_types": (oids.TEXT, oids.TEXT)}
    state = implementation.create(
        *([CONTEXT] if implementation.context else []), **(keywords if implementation.typed else {})
    )
    row = ("x" * 10, ", ")[: signature.count(",") + 1]
    for _ in range(150_000):
        state.add(*row)
    with pytest.raises(large_values.ValueTooLarge):
        state.result()


def test_postgresql_size_limit_is_enforced() -> None:
    with pytest.raises(SqlError) as raised:
        large_values.check_value_size(1 << 30)
    assert raised.value.sqlstate == "54000"


_ARRAY = "{" + ",".join([_TEXT] * 20) + "}"
_DOCUMENT = "[" + ",".join(["1"] * 5000) + "]"
_LARGE: dict[str, list[Argument]] = {
    "text": ["%3000000s", "9" * 3000, _TEXT, "1e5000"],
    "bpchar": [_TEXT],
    "name": ["x"],
    "char": ["x"],
    "bytea": ["\\x" + "00" * 20000],
    "int4": ["3000000", "1000"],
    "int8": ["3000000", "1000"],
    "numeric": ["1e900", "20000", "9" * 900, "1.5"],
    "float8": ["1e300"],
    "bool": ["t"],
    "json": [_DOCUMENT],
    "jsonb": [_DOCUMENT],
    "interval": ["1 day"],
    "_text": [_ARRAY],
    "_int4": ["{3000000}"],
    "anyarray": [("_text", _ARRAY)],
    "anycompatiblearray": [("_text", _ARRAY)],
    "anyelement": [("text", _TEXT)],
    "anynonarray": [("text", _TEXT)],
    "anycompatible": [("text", _TEXT)],
    "any": [("text", _TEXT)],
}
_TRIES_MAX = 12


@pytest.mark.release
@pytest.mark.timeout(1200)
@pytest.mark.usefixtures("serving_loop")
def test_no_function_builds_a_large_value_without_a_size_check() -> None:
    """Call every scalar function with a sample of argument combinations that could make its result grow."""
    called, unasked = 0, set()
    for signature in SCALARS:
        proc = procs.proc_by_signature(signature)
        if proc is None or SCALARS[signature].blocking:
            continue
        choices = [_LARGE.get(type_by_oid(oid).name) for oid in proc.argument_types]
        if not choices or None in choices:
            continue
        called += 1
        returns = "_text" if type_by_oid(proc.result_type).name == "anyarray" else None
        for arguments in itertools.islice(itertools.product(*[choice or [] for choice in choices]), _TRIES_MAX):
            try:
                made = ours(signature, arguments, returns)
            except (
                large_values.ValueTooLarge,
                TypeError,
                AssertionError,
            ):  # The size was checked, or the argument types do not fit a polymorphic function.
                continue
            except AttributeError as error:
                if error.obj is not CONTEXT:
                    raise
                break  # The function needs a real session.
            given = sum(len(argument if isinstance(argument, str) else str(argument)) for argument in arguments)
            if isinstance(made, str) and len(made) > large_values.VALUE_BYTES_MAX + 2 * given:
                unasked.add(signature)
    assert called > 500
    assert not unasked
