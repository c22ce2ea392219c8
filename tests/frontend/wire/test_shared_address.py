"""Several nodes at one address: processes that share a port, or nodes behind a load balancer.

Goal: connections are distributed across the nodes. A CancelRequest reaches its session although it arrives on a
separate connection. A draining node receives no new connections.

Method: two listeners share one port, and their cancel registries forward unknown keys to each other.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import psycopg
import pytest

from frontend.wire.cancellation import NODE_SHIFT, CancelRegistry
from tests.frontend.wire.serving import Served

CLIENTS = 24
"""The probability that all of these clients reach the same one of two nodes is 1 in 8 million."""


@pytest.fixture
def nodes() -> Iterator[list[Served]]:
    made: list[Served] = []

    def tell_others(number: int, key: bytes) -> None:
        for other, served in enumerate(made):
            if other != number:
                served.loop.call_soon_threadsafe(served.listener.registry.forwarded, key)

    with ExitStack() as stack:
        for number in range(2):
            registry = CancelRegistry(number, partial(tell_others, number))
            port = made[0].port if made else 0
            made.append(stack.enter_context(Served(shared_port=port, registry=registry)))
        yield made


def node_of(connection: psycopg.Connection[tuple[object, ...]]) -> int:
    return connection.info.backend_pid >> NODE_SHIFT


def test_clients_are_spread_and_each_can_cancel(nodes: list[Served]) -> None:
    with ExitStack() as stack:
        clients = [stack.enter_context(psycopg.connect(nodes[0].dsn, autocommit=True)) for _ in range(CLIENTS)]
        assert {node_of(client) for client in clients} == {0, 1}
        for client in clients[:10]:
            timer = threading.Timer(0.1, client.cancel_safe)
            timer.start()
            with pytest.raises(psycopg.errors.QueryCanceled):
                client.execute("later 20000")
            timer.join()


def test_draining_node_gets_no_new_connections(nodes: list[Served]) -> None:
    nodes[0].run(nodes[0].listener.drain(0))
    for _ in range(CLIENTS):
        with psycopg.connect(nodes[1].dsn, autocommit=True) as client:
            assert node_of(client) == 1


def test_forwarded_cancel_key_is_not_forwarded_again() -> None:
    told: list[bytes] = []
    registry = CancelRegistry(1, told.append)
    assert registry.cancel(2 << NODE_SHIFT | 7, 99)
    assert len(told) == 1
    registry.forwarded(told[0])
    assert len(told) == 1
