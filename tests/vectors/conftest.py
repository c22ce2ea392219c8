"""Leaves most repetitions of the searches through a gateway to `make release-check`."""

from __future__ import annotations

import pytest

ON_GATEWAY = ("query_shapes", "snapshots", "hidden_rows", "large_transactions", "another_node")
"""Parts of the names of the tests that CI repeats."""


def pytest_itemcollected(item: pytest.Function) -> None:
    is_repetition = "plain" in item.fixturenames and item.callspec.params["server"] == "gateway"
    if is_repetition and not any(part in item.name for part in ON_GATEWAY):
        item.add_marker(pytest.mark.release)
