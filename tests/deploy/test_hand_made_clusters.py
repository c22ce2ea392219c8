"""Goal: a hand-made cluster of 0.2.0 becomes a cluster of a fleet, with all its rows and history.

Method: three members run the code of the tag v0.2.0. This release then runs the commands of docs/reference/upgrades.md,
with the guide's paths replaced. The expected rows and changes follow from the statements.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from loadtest.builds import RELEASE_0_2_0, checkout
from loadtest.target import foreign_environment
from tests.deploy.control.fleet.fleets import EAST, Fleet
from tests.docs.transcript import code_blocks
from tests.server import CHECKOUT, ScaleOut

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

STEPS = [
    ("INSERT INTO account VALUES ('alice', 100), ('bob', 20)", [("alice", 100), ("bob", 20)]),
    ("UPDATE account SET balance = 70 WHERE owner = 'alice'", [("alice", 70), ("bob", 20)]),
    ("DELETE FROM account WHERE owner = 'bob'", [("alice", 70)]),
    ("INSERT INTO account VALUES ('carol', 5)", [("alice", 70), ("carol", 5)]),
]
"""Each statement, and the table after it."""
CHANGES = [
    ("insert", None, {"owner": "alice", "balance": 100}),
    ("insert", None, {"owner": "bob", "balance": 20}),
    ("update", {"owner": "alice", "balance": 100}, {"owner": "alice", "balance": 70}),
    ("delete", {"owner": "bob", "balance": 20}, None),
    ("insert", None, {"owner": "carol", "balance": 5}),
]
BULK_ROWS = 20_000


def documented_commands() -> list[str]:
    """Return the guide's blocks for a running cluster, for a stopped one, and for the restore."""
    page = (CHECKOUT / "docs/reference/upgrades.md").read_text("utf-8")
    section = page.partition("## Moving a hand-made cluster into a fleet")[2].partition("\n## ")[0]
    return code_blocks(section.replace("\n    ", "\n"), "sh")


@pytest.fixture(scope="module")
def previous_release() -> Iterator[Path]:
    with checkout(RELEASE_0_2_0) as tree:
        yield tree


def _fill(cluster: ScaleOut) -> list[tuple[int, object]]:
    """Run the steps at changing members, and return the position and the commit time of each."""
    with cluster.members[0].connect() as connection:
        connection.execute("CREATE TABLE account (owner text PRIMARY KEY, balance int NOT NULL)")
        connection.execute(f"CREATE TABLE bulk AS SELECT n, md5(n::text) FROM generate_series(1, {BULK_ROWS}) n")
        connection.execute("CREATE ROLE app LOGIN PASSWORD 'kept'; GRANT SELECT ON account TO app")
    commits = []
    for number, (statement, _) in enumerate(STEPS):
        with cluster.members[number % 3].connect() as connection:
            connection.execute(statement)
            latest = "SELECT position, committed_at FROM sys.journal ORDER BY position DESC LIMIT 1"
            commits.append(connection.execute(latest).fetchone())
    return commits


def _run(script: str, paths: dict[str, Path]) -> str:
    script = re.sub("|".join(paths), lambda found: str(paths[found[0]]), script)
    environment = foreign_environment() | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    return subprocess.run(["sh", "-ec", script], env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout


def _streamed_changes(fleet: Path, count: int) -> list[tuple[str, object, object]]:
    command = [sys.executable, "-m", "deploy.cli", "stream", "shop", "--data", str(fleet)]
    command += ["--from", "beginning", "--tables", "account"]
    changes = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=foreign_environment()) as stream:
        try:
            while len(changes) < count:
                event = json.loads(stream.stdout.readline())
                changes += [(each["op"], each.get("before"), each.get("after")) for each in event.get("changes", ())]
        finally:
            stream.kill()
    return changes


@pytest.mark.parametrize("state", ["running", "stopped", "killed"])
def test_three_members_become_a_cluster_of_a_fleet(tmp_path: Path, previous_release: Path, state: str) -> None:
    old = ScaleOut(tmp_path / "old", members=3, storage_nodes=0, gateways=0, member_roles="journal,storage,frontend")
    for member in old.members:
        member.checkout = previous_release
    while_running, while_stopped, restore = documented_commands()
    paths = {"/root": tmp_path, "/var/backups": tmp_path, "/var/lib/boreal": old.members[0].data}
    with old:
        commits = _fill(old)  # the first member gets the last commit, so it has all of them
        if state == "running":
            _run(while_running, paths)
        elif state == "stopped":
            assert old.stop() == 0
    if state != "running":
        _run(while_stopped, paths)

    (tmp_path / "fleet").mkdir()
    with Fleet(tmp_path / "fleet", *[EAST] * 3) as fleet:
        url = _run(restore, {"/var/lib/boreal-service": fleet.data(0)} | paths).split()[-1]
        fleet.settle()
        [placement] = [each for each in fleet.status().placements if each.key != "system"]
        assert [node.state for node in placement.nodes] == ["member"] * 3
        with psycopg.connect(url, autocommit=True) as connection:
            rows = "SELECT * FROM account ORDER BY owner {}"
            assert connection.execute(rows.format("")).fetchall() == STEPS[-1][1]
            totals = connection.execute("SELECT count(*), sum(n) FROM bulk WHERE md5 = md5(n::text)").fetchone()
            assert totals == (BULK_ROWS, BULK_ROWS * (BULK_ROWS + 1) // 2)
            for (position, committed_at), (_, expected) in zip(commits, STEPS, strict=True):
                assert connection.execute(rows.format(f"AS OF POSITION {position}")).fetchall() == expected
                assert connection.execute(rows.format(f"AS OF SYSTEM TIME '{committed_at}'")).fetchall() == expected
            history = """SELECT operation, before, after FROM sys.journal WHERE "table" = 'account' ORDER BY lsn"""
            assert connection.execute(history).fetchall() == CHANGES
            connection.execute("DELETE FROM account WHERE owner = 'carol'")
        later = [("delete", {"owner": "carol", "balance": 5}, None)]
        assert _streamed_changes(fleet.data(0), len(CHANGES) + 1) == CHANGES + later
        with psycopg.connect(make_conninfo(url, user=f"app.{placement.key}", password="kept")) as connection:
            assert connection.execute("TABLE account").fetchall() == [("alice", 70)]
