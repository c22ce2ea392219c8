"""Members of this build and of an earlier one catch up from each other, and share a cluster during an upgrade.

Method: a node of this build fetches the events of three old members. These are upgraded one at a time, with commits at
each in between. A node of the old build then fetches the events from them. Builds with another protocol are refused
instead, and their data opens after a full stop.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from loadtest.builds import checkout
from tests.cluster.test_moving_consumer import value_of, wait_until
from tests.server import OLDEST_PEER, ScaleOut, Server, free_port
from tests.tiers import needs_full_node

pytestmark = [pytest.mark.release, needs_full_node("it starts its own cluster")]

INSERT = "INSERT INTO t SELECT count(*) + 1 FROM t RETURNING id"


def test_catch_up_between_builds(tmp_path: Path) -> None:
    cluster = ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles="journal,storage,frontend")
    first = cluster.members[0]
    current = first.checkout

    def catch_up(name: str, tree: Path) -> None:
        own = {"node_name": name, "node_id": name[1:], "peer_port": str(free_port()), "join_seconds": "0.1"}
        node = Server(tmp_path / name, **first.settings | own)
        node.checkout = tree
        node.launch()  # It never becomes ready, because it is not added to the cluster.
        try:
            wait_until(lambda: all(text in node.log.read_text() for text in ("caught up with", "listening after")))
            assert node.stop() == 0
        finally:
            node.kill()
        assert node.verify()["ok"]

    with checkout(OLDEST_PEER) as previous:
        for member in cluster.members:
            member.checkout = previous
        with cluster:
            with first.connect() as connection:
                connection.execute("CREATE TABLE t (id bigint PRIMARY KEY)")
                connection.execute("CREATE TABLE large AS SELECT repeat('x', 100) || generate_series(1, 30000) AS a")
            catch_up("n4", current)
            inserted = []
            for member in cluster.members:
                assert member.stop() == 0
                member.checkout = current
                member.start()
                inserted += [value_of(each, INSERT) for each in cluster.members]
            assert inserted == list(range(1, 10))
            catch_up("n5", previous)


@pytest.mark.parametrize("commit", ["679c49a5", "3582c461", "df2fb07a"])
def test_a_build_with_another_protocol_needs_a_full_stop(tmp_path: Path, commit: str) -> None:
    cluster = ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles="journal,storage,frontend")
    first, current = cluster.members[0], cluster.members[0].checkout
    with checkout(commit) as previous:
        for member in cluster.members:
            member.checkout = previous
        with cluster:
            with first.connect() as connection:
                connection.execute("CREATE TABLE t (id bigint PRIMARY KEY)")
            assert first.stop() == 0
            for member in cluster.members:
                member.checkout = current
            first.launch()
            wait_until(lambda: "stop all nodes to upgrade" in first.log.read_text())
            assert value_of(cluster.members[1], INSERT) == 1
            cluster.kill()
            cluster.start()
            assert [value_of(each, INSERT) for each in cluster.members] == [2, 3, 4]
