"""Key construction for access paths.

Goal: the fast path that packs an all-integer key in one step produces the same bytes as the encoder used for writes.

Method: all combinations of up to three integer columns are tested with minimum, maximum and NULL values.
"""

from __future__ import annotations

from itertools import product

from frontend.sql.executor.key_ranges import INTEGER_RANGES, key_maker
from storage.encoding.keys import KeyColumn, key_encoder, prefix


def test_integer_fast_path_matches_the_key_encoder() -> None:
    kinds = [KeyColumn(kind, nullable) for kind in (20, 21, 23) for nullable in (False, True)]
    for columns in [*product(kinds, repeat=1), *product(kinds, repeat=2), *product(kinds, repeat=3)]:
        make, encode = key_maker(prefix(77, 3), columns), key_encoder(prefix(77, 3), columns)
        for place in range(3):
            given = [(*INTEGER_RANGES[column.type], None if column.nullable else -1) for column in columns]
            values = [each[(place + number) % 3] for number, each in enumerate(given)]
            assert make(*values) == encode(values)
