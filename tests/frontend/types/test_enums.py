"""Sort keys of enum labels preserve label order for any insertion and stay short as enums typically grow."""

from __future__ import annotations

import random

import pytest

from frontend.types.enums import first_keys, key_after, key_between


@pytest.mark.parametrize("count", [0, 1, 2, 3, 30, 31, 1000, 5000])
def test_first_keys_are_in_order(count: int) -> None:
    keys = first_keys(count)
    assert len(keys) == count
    assert keys == sorted(set(keys))
    assert all(keys)
    assert not any(key.endswith("0") for key in keys)
    assert max(map(len, keys), default=0) <= 3


@pytest.mark.parametrize("seed", range(5))
def test_a_key_can_be_inserted_anywhere(seed: int) -> None:
    chooser = random.Random(seed)
    keys = first_keys(chooser.randrange(1, 5))
    for _ in range(2000):
        place = chooser.choice((0, len(keys), chooser.randrange(len(keys) + 1)))
        low = keys[place - 1] if place else ""
        key = key_between(low, keys[place]) if place < len(keys) else key_after(low)
        assert low < key
        assert place == len(keys) or key < keys[place]
        assert not key.endswith("0")
        keys.insert(place, key)


def test_keys_of_appended_labels_stay_short() -> None:
    key = first_keys(1)[0]
    for _ in range(1000):
        key = key_after(key)
    assert len(key) <= 18


def test_first_label_of_an_empty_enum() -> None:
    assert key_after("")
