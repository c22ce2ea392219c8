"""The pytest fixtures `boreal_node` and `boreal_database`.

pytest loads this module in every project that has Boreal installed, so it imports `boreal.testing` only when a test
uses a fixture.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from boreal.testing import Database, Node


@pytest.fixture(scope="session")
def boreal_node() -> Iterator[Node]:
    """Yield a temporary Boreal node for the whole session. Under pytest-xdist, each worker has its own.

    To change its settings, define a fixture with this name in conftest.py that yields a `boreal.testing.Node`.
    """
    from boreal.testing import Node

    with Node() as node:
        yield node


@pytest.fixture
def boreal_database(boreal_node: Node) -> Iterator[Database]:
    """Yield an empty Boreal database, which is dropped after the test. Connect to `boreal_database.dsn`."""
    with boreal_node.database() as database:
        yield database
