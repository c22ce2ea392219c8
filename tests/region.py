"""Real Boreal processes that form one region, for tests of what its SQL nodes share."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from loadtest.target import free_port
from tests.server import ScaleOut, Server

FORMED_SECONDS_MAX = 60.0


@contextmanager
def region(
    count: int = 3,
    *,
    is_split: bool = False,
    has_timeouts: bool = False,
    module: str = "tests.long_timeouts",
    **settings: str,
) -> Iterator[list[Server]]:
    """Start `count` voting members in one region, and yield them once all agree on the coordinator, which is first.

    Args:
        is_split: Put each node into a region of its own instead, for comparison.
        has_timeouts: Let the nodes give up on a silent peer as usual. On a busy machine, they may do so at any time.
        module: What the nodes run, unless they have timeouts.
    """
    members = ",".join(f"n{number}=127.0.0.1:{free_port()}" for number in range(1, count + 1))
    nodes = [
        Server(node_id=str(number), node_name=f"n{number}", members=members, **{"peer_tls": "off", **settings})
        for number in range(1, count + 1)
    ]
    for node in nodes if is_split else ():
        node.settings["region"] = node.settings["node_name"]
    for node in () if has_timeouts else nodes:
        node.module = module
    with ExitStack() as stack:
        with ThreadPoolExecutor(count) as pool:  # a member is ready only when a majority is running
            list(pool.map(stack.enter_context, nodes))
        yield nodes if is_split else coordinator_first(nodes)


@contextmanager
def gateway_region(
    *, is_mixed: bool = False, module: str = "tests.long_timeouts", **settings: str
) -> Iterator[list[Server]]:
    """Do what `region` does with three stateless gateways, or with a full node and two if `is_mixed`."""
    roles = "journal,storage,frontend" if is_mixed else "journal"
    cluster = ScaleOut(None, gateways=2 if is_mixed else 3, member_roles=roles, **settings)
    for node in cluster.nodes:
        node.module = module
    with cluster:
        yield coordinator_first(cluster.gateways + (cluster.members if is_mixed else []))


def coordinator_first(nodes: list[Server]) -> list[Server]:
    """Wait until the nodes' logs show that all know each other and agree on the coordinator; put that node first."""
    deadline = time.monotonic() + FORMED_SECONDS_MAX
    names = {node.settings["node_name"] for node in nodes}
    while True:
        views = [_view_of(node) for node in nodes]
        coordinator = views[0][1]
        if all(view == (names, coordinator) for view in views):
            return sorted(nodes, key=lambda node: node.settings["node_name"] != coordinator)
        assert time.monotonic() < deadline, f"the region has not formed: {views}"
        time.sleep(0.05)


def _view_of(node: Server) -> tuple[set[str], str]:
    """Return the live nodes and the coordinator, according to the node's log since its last start."""
    own = node.settings["node_name"]
    live, coordinator = {own}, own
    pattern = r"(\w+) serves SQL in|lost contact with (\w+),|(\w+) now coordinates"
    for found, lost, chosen in re.findall(pattern, node.log.read_bytes()[node.log_offset :].decode()):
        live = (live | {found}) - {lost, ""}
        coordinator = chosen or coordinator
    return live, coordinator
