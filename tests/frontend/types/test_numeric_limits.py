"""Goal: numeric input in base 2, 8 or 16 has the same size limits as decimal input.

Method: call the parser directly. PostgreSQL 16 rejects the same values, but needs seconds for each.
"""

from __future__ import annotations

import pytest

from frontend.errors import SqlError
from frontend.evaluation import large_values
from frontend.types import numeric


@pytest.mark.parametrize(
    ("prefix", "digit", "count"), [("0x", "f", 108_853), ("-0o", "7", 146_000), ("0b", "1", 500_000)]
)
def test_too_many_digits_overflow(prefix: str, digit: str, count: int) -> None:
    with pytest.raises(SqlError, match="value overflows numeric format"):
        numeric.parse_numeric(prefix + digit * count)


def test_size_is_checked_before_the_slow_conversion(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(numeric, "Decimal")
    with pytest.raises(SqlError, match="value overflows numeric format"):
        numeric.parse_numeric("0x" + "f" * 200_000)


def test_the_slow_conversion_leaves_the_event_loop() -> None:
    large_values.enable_size_checks()
    try:
        with pytest.raises(large_values.ValueTooLarge):
            numeric.parse_numeric("0x" + "f" * 100_000)
    finally:
        large_values.disable_size_checks()
