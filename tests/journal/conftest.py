"""Clusters of replicas keep real time, so the tests of all modules that make some are `long`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.journal import cluster


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if isinstance(item, pytest.Function) and item.path.is_relative_to(Path(__file__).parent):
            made_of = {getattr(value, "__module__", None) for value in vars(item.module).values()}
            if cluster.__name__ in made_of:
                item.add_marker(pytest.mark.long)
