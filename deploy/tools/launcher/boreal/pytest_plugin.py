"""The pytest fixtures `boreal_node`, `boreal_database` and `boreal_branch`, and two more for Aurora DSQL.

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


@pytest.fixture
def boreal_branch(boreal_node: Node) -> Iterator[Node]:
    """Yield a copy-on-write branch of `boreal_node`, with its data and roles. It is deleted after the test."""
    with boreal_node.branch() as node:
        yield node


@pytest.fixture(scope="session")
def boreal_dsql_node() -> Iterator[Node]:
    """Yield a temporary node with the profile dsql-strict for the whole session. Override it like `boreal_node`."""
    from boreal.testing import Node

    with Node(profile="dsql-strict") as node:
        yield node


@pytest.fixture
def boreal_dsql(boreal_dsql_node: Node, monkeypatch: pytest.MonkeyPatch) -> Node:
    """Return `boreal_dsql_node`, with the environment variables set that connect AWS's clients to its `endpoint`.

    As on a DSQL cluster, all tests share one database.
    """
    for name in ("AWS_PROFILE", "AWS_SESSION_TOKEN"):  # they belong to the developer's real account
        monkeypatch.delenv(name, raising=False)
    for name, value in boreal_dsql_node.environment.items():
        monkeypatch.setenv(name, value)
    return boreal_dsql_node
