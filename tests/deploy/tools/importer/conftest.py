"""The servers that the importer's tests share. They create roles, so they do not use those of the session."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.deploy.tools.importer.harness import Move, new_move
from tests.oracle import Oracle
from tests.server import ScaleOut, Server


@pytest.fixture(scope="module")
def postgresql() -> Iterator[Oracle]:
    with Oracle() as server:
        yield server


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        yield server


@pytest.fixture
def move(postgresql: Oracle, node: Server) -> Iterator[Move]:
    with new_move(postgresql, node) as pair:
        yield pair


@pytest.fixture(params=["one node", "gateways"])
def nodes(request: pytest.FixtureRequest) -> Iterator[list[Server]]:
    """Yield the nodes that accept sessions."""
    if request.param == "one node":
        with Server() as server:
            yield [server]
    else:
        with ScaleOut(gateways=2) as cluster:
            yield cluster.gateways
