"""Tests that row encoding round-trips, including for rows written before a column was added."""

from __future__ import annotations

from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.catalog.objects import Column
from storage.encoding.rows import Interval, Range, encode_row, encode_value, heads_decoder, row_decoder

VALUES = st.tuples(
    st.one_of(st.none(), st.integers(-(2**63), 2**63 - 1)),
    st.one_of(st.none(), st.text()),
    st.one_of(st.none(), st.decimals(allow_nan=False)),
    st.one_of(st.none(), st.binary()),
    st.one_of(st.none(), st.builds(Interval, *(st.integers(-1000, 1000),) * 3)),
    st.one_of(st.none(), st.lists(st.one_of(st.none(), st.decimals(allow_nan=False)), max_size=3)),
    st.one_of(st.none(), st.tuples(st.integers(0, 10**9), st.integers(-50_000, 50_000))),
    st.one_of(st.none(), st.floats(allow_nan=False)),
)
TYPES = [20, 25, 1700, 17, 1186, 1231, 1266, 701]


@given(VALUES)
def test_round_trip(values: tuple[object, ...]) -> None:
    decode = row_decoder(TYPES, [None] * len(TYPES))
    assert decode(encode_row(values)) == list(values)


@given(VALUES, st.integers(0, len(TYPES)), st.sets(st.integers(1, len(TYPES)), min_size=1))
def test_some_columns_of_a_row(values: tuple[object, ...], written: int, wanted: set[int]) -> None:
    """Check decoding of selected columns, including trailing ones added after the row was written."""
    columns = [
        Column(number=number, name=f"c{number}", type=kind, missing=encode_value(value))
        for number, (kind, value) in enumerate(zip(TYPES, values, strict=True), 1)
    ]
    row, whole = heads_decoder(columns, wanted)([encode_row(values[:written]), encode_row(values)])
    assert row == whole
    assert [row[number - 1] for number in sorted(wanted)] == [values[number - 1] for number in sorted(wanted)]


def test_decimal_keeps_its_scale() -> None:
    decode = row_decoder([1700], [None])
    assert str(decode(encode_row([Decimal("1.500")]))[0]) == "1.500"


def test_rows_older_than_a_column_read_its_missing_value() -> None:
    decode = row_decoder([23, 25, 1700], [None, encode_value("later"), encode_value(Decimal("2.50"))])
    assert decode(encode_row([1])) == [1, "later", Decimal("2.50")]
    assert decode(encode_row([1, None])) == [1, None, Decimal("2.50")]


def test_interval_comes_back_as_an_interval() -> None:
    value = row_decoder([1186], [None])(encode_row([Interval(1, 2, 3)]))[0]
    assert isinstance(value, Interval)


HOURS, PRICES, EMPTY = Range(1, None, "[)"), Range(Decimal("1.50"), Decimal(2), "(]"), Range(None, None, "")


@pytest.mark.parametrize(
    ("type_oid", "value"),
    [
        (1187, [[Interval(1, 2, 3), None], [None, Interval(0, 0, 0)]]),
        (1270, [[(1, 2)], [None]]),
        (1231, [[Decimal("1.0")], [None]]),
        (3904, HOURS),
        (3906, PRICES),
        (3906, EMPTY),
        (3907, [[None, PRICES], [EMPTY, PRICES]]),
        (4532, (PRICES, Range(Decimal(3), None, "()"))),
        (4451, ()),
        (6151, [(), None, (PRICES,)]),
        (6151, [[()], [(PRICES, PRICES)], [None]]),
    ],
)
def test_values_kept_as_arrays_come_back_also_inside_of_arrays(type_oid: int, value: object) -> None:
    found = row_decoder([type_oid], [None])(encode_row([value]))[0]
    assert found == value
    assert repr(found) == repr(value)  # Range and Interval equal their plain tuples
