"""`boreal data history erase`.

Goal: afterward no file of any node has a value that was deleted or overwritten before the given time, while current
data, later history, change streams, backups and `boreal data verify` are right. Nodes that are down or killed catch up,
and the command never reports success before they have.

Method: random markers are put into every place where a value can stay, and all files are searched for them. A control
finds each marker before the erasure. Markers cannot be compressed by LZ4, and the journal's compression is off.
"""

from __future__ import annotations

import json
import secrets
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from random import Random
from typing import Any

import psycopg
import pytest
from click.testing import CliRunner, Result

from deploy.server.admin.api import borrow_checkpoint
from deploy.server.data.verify import verify_directory
from deploy.server.monitoring.status import fetch_status
from deploy.tools.cli.main import main
from journal.log.compression import load_zstd
from loadtest.target import foreign_environment
from tests.cluster.test_moving_consumer import lines, value_of, wait_until
from tests.cluster.test_slots import following
from tests.frontend.offload.test_workers import metric
from tests.server import ScaleOut, Server, start_together
from tests.tiers import needs_full_node

pytestmark = [pytest.mark.timeout(600), needs_full_node("it starts its own clusters")]

SETTINGS = {"conflict_window_seconds": "1", "journal_compressed": "false"}
FULL = "journal,storage,frontend"

HISTORY = """
CREATE TABLE person (name text PRIMARY KEY, mail text UNIQUE, city text, note text, more text)
CREATE INDEX ON person (city) INCLUDE (note)
INSERT INTO person VALUES ('{key}', '{unique}', '{indexed}', '', '{deleted}')
INSERT INTO person VALUES ('ann', 'a', 'b', '{included}', '{updated}')
INSERT INTO person SELECT g, g, '{sampled}', '', '' FROM generate_series(1, 600) g
ANALYZE person
CREATE TABLE zz_dropped (v text PRIMARY KEY); INSERT INTO zz_dropped VALUES ('{dropped}'); ANALYZE zz_dropped
CREATE TABLE truncated AS SELECT '{truncated}'::text AS v
CREATE TABLE narrowed AS SELECT 1 AS id, '{column}'::text AS v
CREATE TABLE large (id int PRIMARY KEY, v text)
INSERT INTO large SELECT g, '{large}' || repeat('x', 10000) FROM generate_series(1, 300) g
BEGIN; SET LOCAL boreal.metadata = '{{"who": "{metadata}"}}'; INSERT INTO large VALUES (0); COMMIT
SELECT pg_logical_emit_message(true, 'p', '{message}')
COMMENT ON TABLE person IS '{comment}'
CREATE TABLE staging AS SELECT '{staged}'::text AS v; DROP TABLE staging
CREATE TABLE staging AS SELECT '{loaded}' || repeat('x', 10000) FROM generate_series(1, 300); DROP TABLE staging
CREATE INDEX brief ON person (more); DROP INDEX brief
CREATE TABLE vacuumed AS SELECT 1 AS id, '{vacuumed}'::text AS v; ALTER TABLE vacuumed ADD w text DEFAULT '{default}'
"""
DELETIONS = """
DELETE FROM person WHERE name <> 'ann'
UPDATE person SET note = 'new', more = '{kept}'
DROP TABLE zz_dropped
TRUNCATE truncated
ALTER TABLE narrowed DROP COLUMN v
ALTER TABLE narrowed ALTER COLUMN id TYPE int USING id
ALTER TABLE vacuumed DROP COLUMN v, DROP COLUMN w
VACUUM FULL vacuumed
DELETE FROM large
COMMENT ON TABLE person IS NULL
"""


class Markers(defaultdict[str, str]):
    """Random values by purpose."""

    def __init__(self) -> None:
        super().__init__(lambda: secrets.token_urlsafe(45))

    def run(self, node: Server, script: str) -> None:
        with node.connect() as connection:
            for statement in script.strip().splitlines():
                connection.execute(statement.format_map(self).encode())

    def found_in(self, directory: Path) -> dict[str, set[str]]:
        """Return the files that have some part of each marker. RocksDB omits a prefix that neighboring keys share."""
        found = defaultdict(set)
        for path in directory.rglob("*"):
            with suppress(FileNotFoundError):
                content = path.read_bytes().rstrip(b"\0") if path.is_file() else b""
                if ".zst_" in path.name:
                    content = load_zstd().decompress(path.read_bytes())
                for purpose, marker in self.items():
                    if any(marker[start : start + 12].encode() in content for start in (4, 24, 44)):
                        found[purpose].add(str(path.relative_to(directory)))
        return found


def boreal(*arguments: object) -> Result:
    return CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)


def run(*arguments: object, **variables: str) -> None:
    command = [sys.executable, "-m", "tests.member", "deploy.cli", *map(str, arguments)]
    subprocess.run(command, check=True, env=foreign_environment() | variables)


def erase(node: Server, *options: object) -> dict[str, Any]:
    result = boreal("data", "history", "erase", "--data", node.data, "--yes", "--json", "--timeout", 200, *options)
    assert result.stdout, result.stderr
    report: dict[str, Any] = json.loads(result.stdout)
    assert result.exit_code == (not report["finished"])
    report["states"] = {each["name"]: each["detail"] or each["state"] for each in report["nodes"]}
    return report


def states(node: Server) -> dict[str, str]:
    found: dict[str, str] = erase(node, "--timeout", 0)["states"]
    return found


def flush(node: Server) -> None:
    with borrow_checkpoint(node.data):
        pass


@pytest.mark.release
def test_three_members_of_which_one_is_down_and_one_is_killed(tmp_path: Path) -> None:
    markers, target = Markers(), tmp_path / "backup"
    with ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles=FULL, **SETTINGS) as cluster:
        n1, n2, n3 = cluster.members
        markers.run(n1, HISTORY)
        for node in cluster.members:
            assert value_of(node, "SELECT count(*) FROM large") == 301
            flush(node)
        run("data", "backup", target, "--data", n1.data, "--base")
        n3.kill()
        for directory in (n1.data, n2.data, n3.data, target):
            found = markers.found_in(directory)
            assert found.keys() == markers.keys()
            assert all(
                any(name.endswith(".sst") or name.startswith("files/") for name in names) for names in found.values()
            )
        wait_until(lambda: _is_writable(n1))
        markers.run(n1, DELETIONS)

        assert not erase(n1, "--before", "now", "--timeout", 0)["finished"]
        wait_until(lambda: states(n1)["n2"] != "silent")
        n2.kill()
        n2.start()
        wait_until(lambda: _is_writable(n1))
        wait_until(lambda: states(n1) == {"n1": "finished", "n2": "finished", "n3": "silent"})
        result = boreal("data", "history", "erase", "--data", n1.data, "--timeout", 0)
        assert result.exit_code == 1
        assert "has not finished on n3" in result.stderr

        n3.start()
        report = erase(n1)
        assert report["finished"]
        assert "still holds" in report["backups"][str(target)]
        assert any("postgres.public.narrowed has a dropped column" in each for each in report["remarks"])
        assert "expired" in erase(n1, "--expire-backups")["backups"][str(target)]
        assert erase(n1)["backups"] == {str(target): "holds no erased values"}
        for directory in (n1.data, n2.data, n3.data, target):
            found = markers.found_in(directory)
            assert found.pop("kept")
            assert not found

        markers.run(n2, "INSERT INTO person (name) VALUES ('bob')")
        expected = f"ann new {markers['kept']},bob"
        people = "SELECT string_agg(concat_ws(' ', name, note, more), ',' ORDER BY name) FROM person"
        for node in cluster.members:
            assert value_of(node, people) == expected
            with closing(lines(node, "from=beginning")) as stream:
                changes = (change for line in stream for change in line.get("changes", ()))
                assert next(each for each in changes if each["table"] != "public.probe")["after"]["name"] == "bob"
        run("data", "backup", target, "--data", n1.data)
        assert cluster.stop() == 0
        for node in cluster.members:
            verified = verify_directory(node.data)
            assert verified.ok
            assert verified.begins == report["journal_begins"] > 1
    run("data", "backup", "verify", target)
    restored = Server(tmp_path / "restored")
    run("data", "restore", target, "--data", restored.data)
    with restored:
        assert value_of(restored, people) == expected


def _is_writable(node: Server) -> bool:
    with suppress(psycopg.OperationalError, psycopg.errors.TransactionRollback), node.connect() as connection:
        return bool(connection.execute("CREATE TABLE IF NOT EXISTS probe (i int); INSERT INTO probe VALUES (1)"))
    return False


@pytest.mark.slow
def test_erasure_waits_for_a_forked_worker_with_a_newer_snapshot() -> None:
    with Server(**SETTINGS) as node, closing(node.connect()) as sleeper:
        Markers().run(node, "CREATE TABLE t AS SELECT '{old}'::text AS v")
        flush(node)
        sleeper.execute("DELETE FROM t")
        before = value_of(node, "SELECT clock_timestamp()").isoformat()
        sleeper.execute("INSERT INTO t VALUES ('new')")
        sleeper.pgconn.send_query(b"SELECT pg_sleep(length(repeat(v, 1000000))) FROM t")
        wait_until(lambda: metric(node, "boreal_copies") == 1)
        erase(node, "--before", before, "--timeout", 0)
        wait_until(lambda: any("forked workers" in state for state in states(node).values()))
        sleeper.cancel()
        assert erase(node)["finished"]


def test_one_node_keeps_later_history_and_waits_for_what_needs_the_older() -> None:
    markers = Markers()
    with Server(**SETTINGS) as node, node.connect() as reader:
        for options, message in ((("--before", "2999-01-01T00:00:00Z"), "in the future"), ((), "no erasure")):
            assert message in boreal("data", "history", "erase", "--data", node.data, "--yes", *options).stderr
        assert boreal("data", "history", "erase", "--data", node.data, "--before", "2020-01-01").exit_code == 2
        markers.run(node, "CREATE TABLE t (id int PRIMARY KEY, v text)\nINSERT INTO t VALUES (1, '{old}')")
        markers.run(node, "SELECT pg_create_logical_replication_slot('idle', 'pgoutput')")
        reader.execute("CREATE TABLE quiet (id int PRIMARY KEY)")
        reader.execute("SELECT sys.create_webhook('up_to_date', 'http://127.0.0.1:9/', 'quiet')")
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t")
        markers.run(node, "UPDATE t SET v = '{later}'")
        before = value_of(node, "SELECT clock_timestamp()").isoformat()
        markers.run(node, "UPDATE t SET v = 'new'")
        assert markers.found_in(node.data).keys() == {"old", "later"}
        (node.data / "recent_statements").write_text(markers["old"])  # as if an earlier process had saved it

        def waits_for(holder: str) -> bool:
            return any(holder in state for state in states(node).values())

        wait_until(lambda: erase(node, "--before", before, "--timeout", 0)["slots"] == ["idle"])
        wait_until(lambda: waits_for("replication slots"))
        wait_until(lambda: not erase(node, "--expire-slots", "--timeout", 1)["slots"])
        assert value_of(node, "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'idle'") == "lost"
        wait_until(lambda: waits_for("older snapshot"))
        assert reader.execute("SELECT v FROM t").fetchall() == [(markers["old"],)]
        with borrow_checkpoint(node.data) as path:
            reader.execute("COMMIT")
            wait_until(lambda: waits_for(path.name + " to be deleted"))
            # Without its key, an encrypted directory shows only scrambled names.
            (aside := node.directory / "data.old" / "1").mkdir(parents=True)
            (aside / secrets.token_urlsafe()).touch()
        wait_until(lambda: waits_for("data.old to be deleted"))
        for name in ("columns", "columns.copy"):  # The former stands for columns that have been saved since.
            (node.data / name).mkdir()
            (node.data / name / "1009-1.parquet").touch()
        shutil.rmtree(aside)
        wait_until(lambda: waits_for("columns.copy to be deleted"))
        shutil.rmtree(node.data / "columns.copy")
        assert erase(node)["finished"]

        assert markers.found_in(node.data).keys() == {"later"}
        assert value_of(node, f"SELECT v FROM t AS OF SYSTEM TIME '{before}'") == markers["later"]
        changes = reader.execute("SELECT before ->> 'v', after ->> 'v' FROM sys.journal").fetchall()
        assert changes == [(markers["later"], "new")]

        reader.execute("SELECT sys.drop_webhook('up_to_date')")  # it could not deliver the message
        markers.run(node, HISTORY)
        flush(node)
        assert markers.found_in(node.data / "view").keys() == markers.keys() - {"old"}
        markers.run(node, DELETIONS)
        # A consumer with nothing to receive has confirmed only what precedes the record of its own progress.
        reader.execute("CREATE PUBLICATION p FOR TABLE quiet")
        reader.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
        reader.execute("SELECT sys.create_webhook('up_to_date', 'http://127.0.0.1:9/', 'quiet')")
        consumer = following(node)
        erase(node, "--before", "now", "--timeout", 0)
        while (message := consumer.get_copy_data(0)[1].tobytes())[25:26] != b"C":
            consumer.put_copy_data(b"r" + message[1:9] + bytes(24) + b"\0")  # received, but not confirmed
            consumer.flush()
        consumer.put_copy_data(b"r" + message[1:9] * 3 + bytes(8) + b"\1")
        consumer.flush()
        assert erase(node)["finished"]
        assert markers.found_in(node.data).keys() == {"kept"}
        assert value_of(node, "SELECT more FROM person") == markers["kept"]
        consumer.finish()
        node.kill()
        assert verify_directory(node.data).ok


@pytest.mark.release
def test_kill_at_random_times_under_load() -> None:
    chance = Random(1)
    with Server(**SETTINGS) as node:
        for _ in range(4):
            markers = Markers()
            markers.run(node, "DROP TABLE IF EXISTS person, truncated, narrowed, vacuumed, large" + HISTORY)
            markers.run(
                node, "CREATE TABLE IF NOT EXISTS bulk AS SELECT md5(g::text) FROM generate_series(1, 300000) g"
            )
            flush(node)
            markers.run(node, DELETIONS)
            erase(node, "--before", "now", "--timeout", 0)
            writes_max = 100
            while not erase(node, "--timeout", 0)["finished"]:
                writes_max += writes_max // 2  # A step starts again after a kill, so it needs one long enough run.
                for _ in range(chance.randrange(writes_max)):
                    assert _is_writable(node)
                node.kill()
                node.start()
            assert markers.found_in(node.data).keys() == {"kept"}
        node.stop()
        assert node.verify()["ok"]


@pytest.mark.release
def test_witness_storage_nodes_and_gateway(tmp_path: Path) -> None:
    markers, target = Markers(), tmp_path / "backup"
    cluster = ScaleOut(tmp_path, members=3, **SETTINGS)
    for node in cluster.nodes:
        node.settings["members"] += "/witness"
    with cluster:
        (n1, _, witness), (s1, s2), [gateway] = cluster.members, cluster.storage_nodes, cluster.gateways
        markers.run(gateway, HISTORY)
        run("data", "backup", target, "--data", n1.data, "--base")
        for node in (witness, s2):
            node.stop()
            assert markers.found_in(node.data).keys() >= {"key", "large", "dropped"}
        wait_until(lambda: _is_writable(gateway))
        markers.run(gateway, DELETIONS)
        erase(n1, "--before", "now", "--timeout", 0)
        wait_until(lambda: states(n1)["s1"] == states(n1)["g1"] == "finished")
        assert states(n1)["n3"] == states(n1)["s2"] == "silent"
        start_together([witness, s2])
        report = erase(n1, "--expire-backups")
        assert report["states"] == dict.fromkeys(["n1", "n2", "n3", "s1", "s2", "g1"], "finished")
        for directory in [target, *(node.data for node in cluster.nodes)]:
            assert markers.found_in(directory).keys() <= {"kept"}, directory
        assert markers.found_in(s1.data)
        assert value_of(gateway, "SELECT more FROM person") == markers["kept"]
        run("data", "verify", "--cluster", "--data", n1.data, "--backup", target)


@pytest.mark.release
def test_a_shared_base_snapshot_stays_shared(tmp_path: Path) -> None:
    markers = Markers()
    reserve_bytes = shutil.disk_usage(tmp_path).free * 3 // 4  # the disk is tight, but not full
    with Server(tmp_path, disk_reserve_bytes=str(reserve_bytes), **SETTINGS) as node:
        markers.run(node, "CREATE TABLE t AS SELECT '{old}' AS v\nUPDATE t SET v = '{kept}'")
        assert erase(node, "--before", "now")["finished"]
        assert markers.found_in(node.data).keys() == {"kept"}
        assert any(path.stat().st_nlink > 1 for path in (node.data / "base").glob("*.sst"))
        node.stop()
        assert node.verify()["ok"]


@pytest.mark.release
def test_a_new_witness_does_not_finish_before_it_has_caught_up(tmp_path: Path) -> None:
    cluster = ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles=FULL, leader_preferred="n1")
    for node in cluster.nodes:
        node.settings["members"] += "/witness"
    n1, n2, witness = cluster.members
    (faults := tmp_path / "faults").write_text('{"cut": ["n3"]}')
    n1.settings["faults_file"], witness.settings["roles"] = str(faults), "journal"
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        start_together([n1, n2])
        Markers().run(n1, HISTORY)
        erase(n1, "--before", "now", "--timeout", 0)
        wait_until(lambda: fetch_status(f"http://127.0.0.1:{n1.http_port}").leader)
        witness.launch()
        wait_until(lambda: "listening after" in witness.log.read_text())
        time.sleep(4)  # the witness hears of the request from n2, but has no events
        faults.with_suffix(".new").write_text("{}")
        faults.with_suffix(".new").replace(faults)
        wait_until(lambda: "recent transactions" in states(n1)["n3"] or states(n1)["n3"] == "finished")
        assert states(n1)["n3"] != "finished"


@pytest.mark.release
def test_reports_from_a_backup_do_not_count(tmp_path: Path) -> None:
    markers, target = Markers(), tmp_path / "backup"
    shape: dict[str, Any] = {"members": 3, "storage_nodes": 0, "gateways": 0, "member_roles": FULL, **SETTINGS}
    with ScaleOut(tmp_path / "old", **shape) as old:
        n1 = old.members[0]
        markers.run(n1, "CREATE TABLE t AS SELECT '{old}' AS v\nDELETE FROM t")
        # The slot keeps the journal until the backup has the request, so that the backup has no gap.
        markers.run(n1, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
        erase(n1, "--before", "now", "--timeout", 0)
        wait_until(lambda: all("slots" in state for state in states(n1).values()))
        run("data", "backup", target, "--data", n1.data)
        assert erase(n1, "--expire-slots")["finished"]
        run("data", "backup", target, "--data", n1.data)
    new = ScaleOut(tmp_path / "new", generation="2", **shape)
    for node in new.members:
        settings = {f"BOREAL_{name.upper()}": value for name, value in node.settings.items()}
        run("data", "restore", target, "--data", node.data, **settings)
    n1, n2, n3 = new.members
    assert markers.found_in(n3.data)
    with ExitStack() as stack:
        stack.callback(new.stop)
        start_together([n1, n2])
        assert states(n1)["n3"] == "silent"
        n3.start()
        assert erase(n1)["finished"]
        assert not any(markers.found_in(node.data) for node in new.members)
