"""Replicas that lag behind the journal, and ranges that have lost all replicas, come back from the archive.

Method: real processes. The member's disk limit is replaced by one that is always exceeded, so it removes every event
that has been archived, whatever the storage node lacks. `python -m` runs this module like `boreal`.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from deploy.server.data import retention
from deploy.server.data.disk_space import DiskSpace
from deploy.tools.cli.main import main
from tests.cluster.test_full_disk import status_of, wait_for
from tests.server import ScaleOut
from tests.tiers import needs_full_node

pytestmark = [pytest.mark.release, pytest.mark.timeout(900), needs_full_node("it starts its own cluster")]

CHANGES = """
    SELECT count(*) FROM pg_logical_slot_peek_binary_changes(
        's', NULL, NULL, 'proto_version', '1', 'publication_names', 'p', 'messages', 'true'
    ) WHERE get_byte(data, 0) IN (ascii('I'), ascii('M'))
"""


def test_a_range_comes_back(tmp_path: Path) -> None:
    settings = {
        "archive": str(tmp_path / "archive"),
        "journal_segment_bytes": "65536",
        "storage_timeout_seconds": "200",
    }
    cluster = ScaleOut(tmp_path, storage_nodes=1, **settings)
    member, storage = cluster.members[0], cluster.storage_nodes[0]
    member.module = "tests.cluster.test_archived_ranges"
    with cluster, cluster.gateways[0].connect() as client:
        client.execute("CREATE TABLE t (i int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t")
        client.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
        client.execute("INSERT INTO t SELECT generate_series(1, 100)")
        assert storage.stop() == 0
        position = status_of(member).journal_position
        for _ in range(20):
            client.execute("SELECT pg_logical_emit_message(true, 'm', %b::bytea)", [os.urandom(40_000)])
        wait_for(lambda: status_of(member).journal_begins > position + 10, member)
        views = set(storage.data.glob("ranges/[0-9]*"))
        storage.start()
        client.execute("INSERT INTO t SELECT i + 100 FROM t")
        assert set(storage.data.glob("ranges/[0-9]*")) == views
        assert client.execute(CHANGES).fetchall() == [(220,)]

        storage.kill()
        shutil.rmtree(storage.data)
        storage.start()
        assert client.execute("SELECT count(*), sum(i) FROM t").fetchall() == [(200, 20_100)]
        wait_for(lambda: "from the archive" in storage.log.read_text(), storage)
        assert not (member.data / "base").exists()


if __name__ == "__main__":
    retention.CHECK_SECONDS, retention.WINDOW_US_MIN = 0.5, 20_000_000
    DiskSpace.history_bytes_max = lambda *_: 100_000  # type: ignore[method-assign]
    main(prog_name="boreal")
