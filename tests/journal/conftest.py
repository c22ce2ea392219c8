"""Marks as `long` every test in a module that uses `tests.journal.cluster`, because those clusters run in real time."""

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
