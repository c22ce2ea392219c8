"""Keys that are too long for one uninterrupted sort get the same stable order as from Python's own sort."""

from __future__ import annotations

from operator import itemgetter

import pytest

from frontend.sql.executor.sorting import SortOrder, _are_small


@pytest.mark.parametrize("reverse", [False, True])
def test_long_keys_are_sorted_stably(reverse: bool) -> None:
    rows = [(("x" * 100_000 + str(number * 7 % 5), number % 3), number) for number in range(50)]
    assert not _are_small([key for key, _ in rows])
    expected = [number for _, number in sorted(rows, key=itemgetter(0), reverse=reverse)]
    SortOrder(reverse=reverse).sort(rows)
    assert [number for _, number in rows] == expected
