"""Tests that converting a whole column gives the values, texts and errors of the type's own functions."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from frontend.errors import SqlError
from frontend.types import oids
from frontend.types.column_codecs import column_reader, column_writer
from frontend.types.registry import type_by_oid

LIMITS = [str(sign * 2**bits + step) for sign in (1, -1) for bits in (15, 31, 63, 64) for step in (-1, 0)]
NUMBERS = [
    "7", "-7", "-0", "-0.00", "-0.01", "007", "+7", " 7\n", "", " ", "1,2", "1,", "1 2", "1.0", "1.", "1e3", "1_0",
    "0x1f", "null", "true", "[1]", '"1"', "٣", "0.000000001", "NaN", "9" * 5000, *LIMITS,
]  # fmt: skip
DATES = ["2024-02-29", "2023-02-29", "0001-01-01", "0000-01-01", "9999-12-31", "10000-01-01", "2024-W01-1"]
TIMES = [" 10:11:12", "T23:59:59.5", " 00:00:00.000010", " 10:11:12.1234567", " 24:00:00", " 23:59:60", " 10:11:12,5"]
OFFSETS = ["", "+00", "Z", "-15:59", "+05:30", "+16", "+01:60", " BC"]
TIMESTAMPS = [
    *DATES, "infinity", "-infinity", "2024-02-29,2024-02-29",
    *[day + time + offset for day in DATES for time in TIMES for offset in OFFSETS],
]  # fmt: skip
CASES = [
    *[(oid, "1", NUMBERS) for oid in (oids.INT2, oids.INT4, oids.INT8, oids.NUMERIC)],
    (oids.DATE, "1999-01-02", TIMESTAMPS),
    (oids.TIMESTAMP, "1999-01-02 03:04:05", TIMESTAMPS),
    (oids.TIMESTAMPTZ, "1999-01-02 03:04:05+06", TIMESTAMPS),
]


def outcome(convert: Callable[[], Any]) -> Any:
    try:
        return list(convert())
    except SqlError as error:
        return error.sqlstate, error.message


@pytest.mark.parametrize(("style", "zone"), [("ISO", "UTC"), ("ISO", "Europe/Berlin"), ("German", "UTC")])
@pytest.mark.parametrize(("oid", "usual", "texts"), CASES)
def test_columns_agree_with_single_values(oid: int, usual: str, texts: list[str], style: str, zone: str) -> None:
    context: Any = SimpleNamespace(date_style=(style, "MDY"), time_zone=zone)
    kind, read, write = type_by_oid(oid), column_reader(oid, context), column_writer(oid, context)
    columns: list[list[str | None]] = [[None]]
    for text in texts:
        columns += [[text], [usual, None, text]]
    for column in columns:
        values = outcome(partial(map, lambda text: None if text is None else kind.input(text, -1, context), column))
        assert repr(outcome(partial(read, column))) == repr(values), column
        if isinstance(values, list):
            assert write(values) == [None if value is None else kind.output(value, context) for value in values]
