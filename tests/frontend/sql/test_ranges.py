"""Keys of access paths.

Goal: a key that is made in one step, because all its columns are integers, is the one that writers make. Method: all small sets of integer columns, with the
least and greatest values, and NULL.
"""

from __future__ import annotations

from itertools import product

from frontend.sql.executor.key_ranges import INTEGER_RANGES, key_maker
from storage.encoding.keys import KeyColumn, key_encoder, prefix


def test_integers_are_packed_as_they_are_encoded() -> None:
    kinds = [KeyColumn(kind, nullable) for kind in (20, 21, 23) for nullable in (False, True)]
    for columns in [*product(kinds, repeat=1), *product(kinds, repeat=2), *product(kinds, repeat=3)]:
        make, encode = key_maker(prefix(77, 3), columns), key_encoder(prefix(77, 3), columns)
        for place in range(3):
            given = [(*INTEGER_RANGES[column.type], None if column.nullable else -1) for column in columns]
            values = [each[(place + number) % 3] for number, each in enumerate(given)]
            assert make(*values) == encode(values)
