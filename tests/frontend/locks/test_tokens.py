"""Tests of the sets of lock tokens.

Goal: two nodes never both have the tokens for conflicting modes, and `TokenMap` behaves like one mask for each key.

Method: the modes are enumerated. Hypothesis compares `TokenMap` with a dictionary, and `RecentKeys` with a set.
"""

from __future__ import annotations

from itertools import pairwise, product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from frontend.locks import tokens
from frontend.locks.table import FIRST_ADVISORY_KEY, UPDATE
from frontend.locks.tokens import (
    ADVISORY_KEYS,
    ALL_TOKENS,
    END,
    INTEGER_KEYS,
    RELATION_BITS,
    ROW_BITS,
    RecentKeys,
    TokenBits,
    TokenMap,
    lock_key,
    spans_between,
    token_key,
)
from storage.encoding.keys import PREFIX_LENGTH
from tests.tiers import examples

KEYS = [b"", b"a", b"a\0", b"a\0\0", b"ab", b"b", b"b\0", b"c", INTEGER_KEYS, END]
keys = st.sampled_from(KEYS)
spans = st.lists(keys, min_size=2, max_size=2, unique=True).map(sorted)


@pytest.mark.parametrize(
    ("bits", "conflicts"), [(ROW_BITS, tokens._ROW_CONFLICTS), (RELATION_BITS, tokens._RELATION_CONFLICTS)]
)
@pytest.mark.parametrize("is_first", [False, True])
def test_two_modes_share_a_token_exactly_if_they_conflict(
    bits: dict[bool, TokenBits], conflicts: dict[int, set[int]], is_first: bool
) -> None:
    own, other = bits[is_first], bits[not is_first]
    for mode, theirs in product(conflicts, repeat=2):
        assert (own.needed[mode] & other.needed[theirs]).bit_count() == (theirs in conflicts[mode])
        assert own.given[theirs] & other.needed[theirs] == other.needed[theirs]
        assert bool(own.given[theirs] & own.needed[mode]) == (theirs in conflicts[mode]), "a holder keeps its tokens"

    assert not own.minted & other.minted
    assert own.minted | other.minted == sum(own.needed.values()) | sum(other.needed.values()) <= ALL_TOKENS
    assert all(needed & other.minted for needed in own.needed.values()), "a new link shows the locks that are older"


@settings(max_examples=examples(600))
@given(st.lists(st.tuples(st.booleans(), spans, st.integers(0, 7)), max_size=12), spans, st.integers(0, 7))
def test_a_token_map_is_a_mask_for_each_key(
    changes: list[tuple[bool, list[bytes], int]], asked: list[bytes], wanted: int
) -> None:
    actual, expected = TokenMap(), dict.fromkeys(KEYS, 0)
    for adds, (low, high), mask in changes:
        within = [key for key in KEYS if low <= key < high]
        if adds:
            actual.add(low, high, mask)
            expected |= {key: expected[key] | mask for key in within}
        else:
            ranges = actual.remove(low, high, mask)
            removed = [(key, found) for first, end, found in ranges for key in KEYS if first <= key < end]
            assert removed == [(key, expected[key] & mask) for key in within if expected[key] & mask]
            expected |= {key: expected[key] & ~mask for key in within}

        assert {key: actual.at(key) for key in KEYS} == expected
        assert len(actual) == 1 + sum(one != other for one, other in pairwise(expected.values()))

    first, last = asked
    has_all = all(expected[key] & wanted == wanted for key in KEYS if first <= key <= last)
    assert actual.has_between(first, last, wanted) == has_all


@given(spans, st.sets(keys))
def test_spans_between_leaves_out_exactly_the_keys(span: list[bytes], left_out: set[bytes]) -> None:
    within = [key for key in KEYS if span[0] <= key < span[1]]
    parts = list(spans_between(span[0], span[1], [key for key in within if key in left_out]))
    assert all(low < high for low, high in parts)
    covered = [key for low, high in parts for key in KEYS if low <= key < high]
    assert covered == [key for key in within if key not in left_out]


@given(st.sets(st.sampled_from(KEYS[:-2])), st.sampled_from(KEYS[:-2]))
def test_the_unused_range_around_a_key_ends_at_the_nearest_used_keys(used: set[bytes], key: bytes) -> None:
    recent = RecentKeys()
    for each in used:
        recent.note(each, UPDATE)
    low, high = recent.unused_around(key, UPDATE, b"", INTEGER_KEYS)
    assert low == max([each + b"\0" for each in used if each < key], default=b"")
    assert high == min([each for each in used if each > key], default=INTEGER_KEYS)


@given(st.integers(0, 2**32 - 1), st.integers(FIRST_ADVISORY_KEY, 2 * FIRST_ADVISORY_KEY - 1))
def test_relations_and_advisory_locks_have_ranges_of_their_own(oid: int, advisory: int) -> None:
    assert INTEGER_KEYS <= token_key(oid) < ADVISORY_KEYS <= token_key(advisory) < END
    assert [lock_key(token_key(each)) for each in (oid, advisory)] == [oid, advisory]


@pytest.mark.parametrize("index_count", [1, 5, 1000])
def test_the_crowded_span_has_a_good_share_of_the_ranges(index_count: int) -> None:
    actual = TokenMap()
    for number in range(1000):
        key = (2 * (number % index_count)).to_bytes(PREFIX_LENGTH) + number.to_bytes(2)
        actual.add(key, key + b"\0", 1)
    actual.remove(*actual.crowded_span(), ALL_TOKENS)
    assert 900 < len(actual) < 1900
