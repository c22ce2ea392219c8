"""`boreal node recover` keeps every transaction that had reached the survivor."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from deploy.server.config import ConfigError, load
from deploy.server.data_directory import lock
from deploy.server.node.recovery import recover_member
from journal.log.raft_log import RaftLog
from storage.view import StorageView
from tests.deploy.server.backup.test_branch import run
from tests.deploy.server.keys.places import boreal
from tests.server import ScaleOut, Server, free_port
from tests.tiers import needs_full_node
from tests.wan import make_regions

pytestmark = [pytest.mark.long, needs_full_node("it starts its own members")]


def test_a_survivor_keeps_what_only_its_raft_log_has(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()
    node = Server(tmp_path, node_name="n1", members=f"n1=127.0.0.1:{port}", peer_tls="off")
    with node, node.connect() as connection:
        connection.execute("CREATE TABLE t AS SELECT n, repeat(md5(n::text), 100) FROM generate_series(1, 2000) n")
        connection.execute("DELETE FROM t WHERE n = 1")
        (position,) = connection.execute("SELECT max(position) FROM sys.journal").fetchone() or ()
        node.kill()
    for name in ("journal/events", "view"):
        shutil.rmtree(node.data / name)
    StorageView(node.data / "view").close()  # without one, the member would be taken for a witness
    node.settings.clear()
    config, said = load(None, {}, {"data_directory": str(node.data)}), list[str]()

    def crash(log: RaftLog, index: int, term: int) -> None:
        begin_after(log, index, term)
        raise OSError

    begin_after = RaftLog.begin_after
    with monkeypatch.context() as patch:
        patch.setattr(RaftLog, "begin_after", crash)
        with pytest.raises(OSError):
            recover_member(config, said.append)
    assert recover_member(config, said.append)
    assert [f"position {position}," in each for each in said] == [True, True]
    with node, node.connect() as connection:
        connection.execute("DELETE FROM t WHERE n = 2")
        row = connection.execute("SELECT count(*), min(timeline_id) > 1 FROM t, pg_control_checkpoint()").fetchone()
        assert row == (1998, True)


def test_the_sleeping_member_of_a_running_host_is_refused(tmp_path: Path) -> None:
    data = tmp_path / "clusters" / ("a" * 26) / "data"
    (data / "journal").mkdir(parents=True)
    (link := tmp_path / "link").symlink_to(data)
    for path in (data, link):
        with lock(tmp_path), pytest.raises(ConfigError, match="running host"):
            recover_member(load(None, {}, {"data_directory": str(path)}), print)


@pytest.mark.release
@pytest.mark.timeout(600)
def test_a_witness_completes_the_backup(tmp_path: Path) -> None:
    cluster, names = make_regions(tmp_path / "cluster"), ["n1", "n2", "n3"]
    try:
        for name in names:
            cluster.start(name)
        cluster.wait_until_ready(names, 240)
        run(cluster.node("n1").dsn, "CREATE TABLE t AS SELECT 1")
        boreal("data", "backup", tmp_path / "backup", "--data", cluster.data("n3"))
        cluster.kill("n2")
        cluster.wait_until_ready(["n1"], 240)
        run(cluster.node("n1").dsn, "INSERT INTO t VALUES (2)")
        cluster.kill("n3")
    finally:
        cluster.stop()
    assert "existing backup" in boreal("node", "recover", "--yes", "--data", cluster.data("n3"))
    boreal("data", "backup", tmp_path / "backup", "--data", cluster.data("n3"))
    boreal("data", "restore", tmp_path / "backup", "--data", (node := Server(tmp_path / "restored")).data)
    with node:
        assert run(node.dsn, "SELECT count(*) FROM t") == [(2,)]


@pytest.mark.release
def test_a_member_without_tables_completes_the_backup(tmp_path: Path) -> None:
    with ScaleOut(tmp_path / "cluster", storage_nodes=1) as cluster:
        run(cluster.gateways[0].dsn, "CREATE TABLE t AS SELECT generate_series(1, 99) AS n")
        boreal("data", "backup", tmp_path / "backup", "--data", cluster.members[0].data)
        run(cluster.gateways[0].dsn, "INSERT INTO t VALUES (100)")
        assert cluster.stop() == 0
    with pytest.raises(RuntimeError, match="Only a fleet runs storage nodes"):
        Server(cluster.storage_nodes[0].directory).start()
    assert "existing backup" in boreal("node", "recover", "--yes", "--data", cluster.members[0].data)
    boreal("data", "backup", tmp_path / "backup", "--data", cluster.members[0].data)
    boreal("data", "restore", tmp_path / "backup", "--data", (node := Server(tmp_path / "restored")).data)
    with node:
        assert run(node.dsn, "SELECT sum(n) FROM t") == [(5050,)]
