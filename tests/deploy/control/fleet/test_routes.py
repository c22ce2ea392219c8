"""A detour passes only through regions that both of its ends allow. The simulation tests the detours themselves."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from deploy.control.fleet.routes import may_pass

NONE, STRICT, WIDE = (), [("a", "b", "d")], [("a", "b", "c")]


@pytest.mark.parametrize(
    ("source_sets", "target_sets", "region", "is_allowed"),
    [
        (NONE, NONE, "c", True),
        (WIDE, WIDE, "c", True),
        (STRICT, NONE, "c", False),
        (NONE, STRICT, "c", False),
        (WIDE, STRICT, "c", False),
        (STRICT, STRICT, "b", True),
    ],
)
def test_region_sets(source_sets: object, target_sets: object, region: str, is_allowed: bool) -> None:
    source, target = Mock(region="a", region_sets=source_sets), Mock(region="b", region_sets=target_sets)
    assert may_pass(source, Mock(region=region), target) == is_allowed
