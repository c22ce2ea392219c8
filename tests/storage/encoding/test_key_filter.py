"""A Bloom filter reports every key that it was given, and few others."""

from __future__ import annotations

from storage.encoding.key_filter import KeyFilter


def test_a_filter_has_all_its_keys_and_few_others() -> None:
    keys, key_filter = [number.to_bytes(8) for number in range(20_000)], KeyFilter(28 * 1024)
    key_filter.add(keys[::2])
    assert all(map(key_filter.may_have, keys[::2]))
    assert sum(map(key_filter.may_have, keys[1::2])) < 400  # About 200 are expected, with a deviation of 15.
