"""Property-based tests of the data types, and tests of value ordering and equality.

A round trip through text or binary format must return the original value. Sort keys must order values as PostgreSQL's
ORDER BY does. Hash keys must be equal exactly when PostgreSQL's = is true.
"""

from __future__ import annotations

import itertools
from decimal import Decimal
from typing import Any

import psycopg
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from frontend.errors import SqlError
from frontend.types import oids
from frontend.types.datetime import (
    DATE_END,
    DATE_MIN,
    TIMESTAMP_END,
    TIMESTAMP_MIN,
    Interval,
    civil_from_days,
    days_from_civil,
    format_timestamp,
    timestamp_text_encoder,
    timestamptz_text_encoder,
)
from frontend.types.floats import round_to_float4
from frontend.types.json_types import canonical_jsonb, dump_json
from frontend.types.numeric import normalize
from frontend.types.registry import (
    binary_decoder,
    binary_encoder,
    hash_key,
    sort_key,
    text_decoder,
    text_encoder,
    type_by_name,
    type_by_oid,
)
from frontend.types.zones import session_zone
from storage.encoding.keys import value_encoder
from storage.encoding.records import record_class
from tests.frontend.fake_context import FakeContext
from tests.oracle import Oracle
from tests.tiers import examples

CONTEXT = FakeContext()
TEXT = st.text(st.characters(exclude_categories=("Cs",), exclude_characters="\0"))
INTEGERS = {oids.INT2: 15, oids.INT4: 31, oids.INT8: 63}
DAY = 86_400_000_000

VALUES: dict[int, st.SearchStrategy[Any]] = {
    **{oid: st.integers(-(2**bits), 2**bits - 1) for oid, bits in INTEGERS.items()},
    oids.OID: st.integers(0, 2**32 - 1),
    oids.BOOL: st.booleans(),
    oids.FLOAT8: st.floats(allow_nan=False),
    oids.FLOAT4: st.floats(allow_nan=False, width=32).map(round_to_float4),
    oids.NUMERIC: st.decimals(allow_nan=False, min_value=Decimal("-1e50"), max_value=Decimal("1e50")).map(normalize),
    oids.TEXT: TEXT,
    oids.VARCHAR: TEXT,
    oids.BYTEA: st.binary(),
    oids.UUID: st.uuids().map(str),
    oids.DATE: st.integers(DATE_MIN, DATE_END - 1),
    oids.TIMESTAMP: st.integers(TIMESTAMP_MIN, TIMESTAMP_END - 1),
    oids.TIMESTAMPTZ: st.integers(TIMESTAMP_MIN, TIMESTAMP_END - 1),
    oids.TIME: st.integers(0, DAY),
    oids.TIMETZ: st.tuples(st.integers(0, DAY), st.integers(-57599, 57599)),
    oids.INTERVAL: st.builds(
        Interval,
        st.integers(-(2**31), 2**31 - 1),
        st.integers(-(2**31), 2**31 - 1),
        st.integers(-(2**62), 2**62),
    ),
    oids.TEXTARRAY: st.lists(st.none() | TEXT),
    oids.INT4ARRAY: st.lists(st.lists(st.none() | st.integers(-5, 5), min_size=2, max_size=2)),
    oids.TID: st.tuples(st.integers(0, 2**32 - 1), st.integers(0, 2**16 - 1)),
    oids.PG_LSN: st.integers(0, 2**64 - 1),
}


@pytest.mark.parametrize("oid", list(VALUES), ids=lambda oid: type_by_oid(oid).name)
def test_text_and_binary_round_trip(oid: int) -> None:
    write, read = text_encoder(oid, CONTEXT), text_decoder(oid, -1, CONTEXT)
    send, receive = binary_encoder(oid, CONTEXT), binary_decoder(oid, -1, CONTEXT)

    @settings(max_examples=60, deadline=None)
    @given(VALUES[oid])
    def check(value: Any) -> None:
        assert read(write(value)) == value
        assert receive(send(value)) == value

    check()


@settings(max_examples=examples(200), deadline=None)
@given(st.integers(DATE_MIN, DATE_END - 1))
def test_calendar_conversion_round_trip(days: int) -> None:
    assert days_from_civil(*civil_from_days(days)) == days


@settings(max_examples=examples(300), deadline=None)
@given(
    st.one_of(
        st.integers(TIMESTAMP_MIN, TIMESTAMP_END - 1),
        st.integers(-3 * 10**9, 3 * 10**9).map(lambda second: second * 1_000_000),
        st.sampled_from([2**63 - 1, -(2**63)]),
    ),
    st.sampled_from(["UTC", "Europe/Berlin", "Asia/Kolkata", "Africa/Monrovia"]),
)
def test_bulk_timestamp_encoders_match_format_timestamp(value: int, name: str) -> None:
    context = FakeContext(time_zone=name)
    assert timestamp_text_encoder(context)(value).decode() == format_timestamp(value)
    assert timestamptz_text_encoder(context)(value).decode() == format_timestamp(value, zone=session_zone(name))


JSON = st.recursive(
    st.none() | st.booleans() | TEXT,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXT, inner, max_size=4),
    max_leaves=10,
)


NUMBERS = st.integers(0, 99).map("{:02}".format)
ISO_TEXTS = st.builds(
    "".join,
    st.tuples(
        st.integers(0, 9999).map("{:04}-".format), NUMBERS, st.sampled_from("-- /"), NUMBERS, st.sampled_from(" T_"),
        NUMBERS, st.sampled_from(": "), NUMBERS, st.sampled_from(["", ":"]), NUMBERS, st.sampled_from(["", ".", ","]),
        st.text("0123456789", max_size=8), st.sampled_from(["", "Z", "z", " UTC", "+", "-", " +"]),
        st.sampled_from(["", "02", "0230", "02:30", "15:59:59", "16", "23", "02:30:10.5"]),
    ),
)  # fmt: skip


@given(ISO_TEXTS | st.builds("{:04}-{:02}-{:02}".format, st.integers(0, 9999), st.integers(0, 13), st.integers(0, 32)))
@settings(max_examples=examples(2000))
def test_fast_path_matches_the_general_parser(text: str) -> None:
    """A leading space bypasses the fast path and forces the general parser."""
    for name in ("date", "timestamp", "timestamptz", "numeric"):
        assert _said(name, text) == _said(name, " " + text)


def _said(name: str, text: str) -> object:
    try:
        return type_by_name(name).input(text, -1, CONTEXT)
    except SqlError as error:
        return error.sqlstate


@settings(max_examples=60, deadline=None)
@given(JSON)
def test_canonical_jsonb_is_stable(value: Any) -> None:
    text = dump_json(value)
    assert canonical_jsonb(text) == text


ORDERED: dict[str, list[str]] = {
    "int4": ["3", "-1", "0"],
    "text": ["b", "a", "", "é", "B", "￿", "𐀀"],
    "bpchar": ["a ", "a", "b", "", " "],
    "float8": ["NaN", "1", "-Infinity", "Infinity", "-0", "0"],
    "numeric": ["NaN", "1.0", "1.00", "-Infinity", "Infinity", "0", "-5"],
    "bool": ["t", "f"],
    "bytea": ["\\x01", "", "\\xff"],
    "date": ["2020-01-01", "infinity", "-infinity"],
    "timetz": ["12:00+00", "13:00+01", "11:00-01", "12:00+01"],
    "interval": ["1 mon", "30 days", "720:00:00", "-1 day", "31 days"],
    "jsonb": [
        "null",
        "1",
        "1.0",
        '"a"',
        "[]",
        "{}",
        "[1]",
        "true",
        '{"a":[]}',
        '{"b":1,"aa":2}',
        '{"b":1,"a":2}',
        '{"aa":0}',
        "[[]]",
        "[null,1]",
        '"aa"',
        '"é"',
        "-1",
        "1e3",
        "false",
        '[{"a":1}]',
    ],
    "int4[]": [
        "{}",
        "{1}",
        "{1,NULL}",
        "{1,2}",
        "{{1,2}}",
        "{NULL}",
        "{{1},{2}}",
        "{2}",
        "{1,2,3}",
        "{{{1,2}}}",
        "{{{1},{2}}}",
        "{{1,2},{3,4}}",
    ],
    "text[]": ["{}", '{""}', "{{a,b}}", "{a}", "{a,b}", "{{a},{b}}", "{b}", "{{a,NULL}}", "{NULL,a}"],
    "float8[]": ["{NaN}", "{1}", "{-0}", "{0}"],
    "jsonb[]": ["{1}", "{NULL}", '{"{}"}', '{"[]",2}'],
    '"char"': ["a", "\\377", "", "\\200", "\\177"],
    '"char"[]': ["{a}", '{"\\\\377"}', '{""}'],
    "oidvector": ["1 2", "3", "", "4294967295"],
    "int2vector": ["1 2", "3", "", "-1"],
    "name": ["b", "a", ""],
    "oid": ["1", "4294967295"],
    "xid8": ["1", "18446744073709551615", "9223372036854775807", "9223372036854775808"],
    "pg_lsn": ["0/1", "FFFFFFFF/FFFFFFFF", "1/0"],
    "tid": ["(0,2)", "(1,1)", "(4294967295,65535)", "(0,1)"],
    "uuid": ["00000000-0000-0000-0000-000000000001", "ffffffff-0000-0000-0000-000000000000"],
    "inet": ["10.0.0.1", "10.0.0.0/8", "10.0.0.1/8", "::1", "255.255.255.255", "10.0.0.1/32"],
    "cidr": ["10.0.0.0/8", "10.0.0.0/16", "::/0", "0.0.0.0/0"],
    "macaddr": ["08:00:2b:01:02:03", "ff:00:00:00:00:00"],
    "macaddr8": ["08:00:2b:01:02:03:04:05", "ff:00:00:00:00:00:00:00"],
    "varbit": ["", "0", "1", "00", "01", "10", "011", "0000000", "00000000", "000000001", "100000000"],
    "int4range": ["empty", "(,)", "(,5)", "[1,)", "[1,5)", "[1,4]", "[1,6)", "[2,3)", "[-5,-1)"],
    "numrange": [
        "empty",
        "(,1.0)",
        "(,1]",
        "[1,2)",
        "[1.0,2.00)",
        "(1,2)",
        "[1,2]",
        "(1,)",
        "[1,NaN]",
        "[1,infinity)",
        "[NaN,NaN]",
        "[-1,1]",
    ],
    "daterange": [
        "[2024-01-01,2024-02-01)",
        "[-infinity,2024-01-01)",
        "(,2024-01-01)",
        "[2024-01-01,infinity]",
        "[2024-01-01,)",
    ],
    "int4range[]": ["{}", "{empty}", "{NULL}", '{"[1,2)"}', '{"[1,2)",empty}', "{{empty}}"],
    "nummultirange": ["{}", "{[1,2)}", "{[1.0,2),[3,4)}", "{[1,2),(3,4)}", "{(,1)}", "{[1,2]}", "{[1,2),[3,4.0)}"],
    "time": ["24:00", "00:00", "12:00"],
    "timestamp": ["infinity", "-infinity", "1999-01-01", "2020-01-01 00:00:00.000001"],
}


@pytest.mark.parametrize("name", list(ORDERED))
def test_sort_and_hash_keys_match_postgresql(oracle: Oracle, name: str) -> None:
    entry = type_by_name(name)
    values = [entry.input(literal, -1, CONTEXT) for literal in ORDERED[name]]
    order, identity = sort_key(entry.oid), hash_key(entry.oid)
    rows = ", ".join(
        "({}, E'{}'::{})".format(
            place, literal.replace("\\", "\\\\"), name,
        ) for place, literal in enumerate(ORDERED[name])
    )  # fmt: skip
    with psycopg.connect(oracle.dsn) as connection:
        ordered = connection.execute(f"select i from (values {rows}) as v(i, x) order by x, i".encode()).fetchall()
        equal = connection.execute(
            f"select a.i, b.i from (values {rows}) as a(i, x), (values {rows}) as b(i, x) where a.x = b.x".encode()
        ).fetchall()
    places = sorted(range(len(values)), key=lambda place: values[place] if order is None else order(values[place]))
    assert places == [row[0] for row in ordered]
    keys = [value if identity is None else identity(value) for value in values]
    found = {(one, two) for one, two in itertools.product(range(len(keys)), repeat=2) if keys[one] == keys[two]}
    assert found == {(row[0], row[1]) for row in equal}
    assert all(isinstance(hash(key), int) for key in keys)
    # The encoded index keys must have the same order and equality.
    encoded = [value_encoder(entry.oid)(value) for value in values]
    assert sorted(range(len(values)), key=lambda place: encoded[place]) == places
    assert found == {
        (one, two) for one, two in itertools.product(range(len(keys)), repeat=2) if encoded[one] == encoded[two]
    }
    assert not any(two.startswith(one) and one != two for one, two in itertools.product(encoded, repeat=2))


@pytest.mark.parametrize("oid", list(VALUES), ids=lambda oid: type_by_oid(oid).name)
def test_order_is_the_same_in_memory_and_in_indexes(oid: int) -> None:
    encode, order = value_encoder(oid), sort_key(oid)

    @settings(max_examples=60, deadline=None)
    @given(VALUES[oid], VALUES[oid])
    def check(left: Any, right: Any) -> None:
        one, two = (left, right) if order is None else (order(left), order(right))
        assert (encode(left) < encode(right)) == (one < two)

    check()


def test_records_compare_field_by_field() -> None:
    Row = record_class((oids.FLOAT8, oids.TEXT))
    nan = float("nan")
    rows = [Row((nan, "a")), Row((1.0, None)), Row((1.0, "b")), Row((None, "a"))]
    key = sort_key(oids.RECORD)
    assert key is not None
    assert sorted(rows, key=key) == [rows[2], rows[1], rows[0], rows[3]]
    entry = type_by_oid(oids.RECORD)
    assert entry.output(Row((1.5, 'a "b"')), CONTEXT) == '(1.5,"a ""b""")'
    assert entry.output(Row((None, "")), CONTEXT) == '(,"")'
