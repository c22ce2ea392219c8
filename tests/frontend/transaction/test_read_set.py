"""Tests that the summarized read set of a SERIALIZABLE transaction covers every read and fits into a proposal."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from frontend.transaction import read_set
from storage.encoding import keys

INDEXES = [keys.prefix(storage_id, index_id) for storage_id in (20000, 20001) for index_id in (0, 1)]
KEYS = st.builds(
    bytes.__add__,
    st.sampled_from(INDEXES),
    st.binary(max_size=100) | st.integers(0, 99).map(lambda size: b"\xff" * size),
)
RANGES = st.tuples(KEYS, KEYS).map(sorted).map(lambda pair: (pair[0], pair[1] + b"\0"))


@given(st.lists(KEYS), st.lists(RANGES), KEYS)
def test_key_ranges_cover_all_reads(reads: list[bytes], ranges: list[tuple[bytes, bytes]], other: bytes) -> None:
    stretches = read_set.covering_ranges(reads, ranges)
    assert len(stretches) <= len(INDEXES)
    assert all(len(bound) <= read_set.BOUND_BYTES_MAX for stretch in stretches for bound in stretch)
    for key in reads:
        assert any(low <= key < high for low, high in stretches)
    if any(low <= other < high for low, high in ranges):
        assert any(low <= other < high for low, high in stretches)


def test_key_ranges_exclude_other_indexes() -> None:
    between = [keys.prefix(20000, 0) + b"\xff" * 99, keys.prefix(20002, 0)]
    (first, second) = read_set.covering_ranges(between, [])
    assert not any(low <= keys.prefix(20001, 0) < high for low, high in (first, second))
