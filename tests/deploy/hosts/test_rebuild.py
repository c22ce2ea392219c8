"""Tests of `boreal hosts recover` and `boreal hosts restore` that need no host.

Method: decisions are made from handwritten answers of the hosts, and the steps run on a real node's directory.
tests/hosts/test_lost_cluster.py runs the commands on real hosts.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from deploy.cli.main import main
from deploy.config import ConfigError
from deploy.hosts import rollout
from deploy.hosts.inventory import KMS_FILE, with_generation
from deploy.hosts.nodes import Nodes
from deploy.hosts.rebuild import Rebuild, Refused, Request, can_go_on
from deploy.hosts.remote import Remote, RemoteError
from deploy.hosts.steps import End, RangeCopy, Step, run_step
from journal.log.raft_log import RaftLog
from journal.runtime.survivor import Survivor
from loadtest.target import free_port
from storage.ranges.range_map import END_KEY, FIRST_KEY
from tests.deploy.hosts.test_hosts import BARE, SHOP
from tests.deploy.hosts.test_roles import SEPARATE, inventory, running
from tests.server import Server

BACKUP = "\n[backup]\ntarget = '{}'  # comment\nencrypt_to = []\n"


@pytest.fixture(autouse=True)
def _keep_umask() -> Iterator[None]:
    before = os.umask(0o077)
    yield
    os.umask(before)


@pytest.mark.parametrize(("target", "later"), [("s3://b/shop/", "s3://b/shop-"), ("s3://b", "s3://b/")])
def test_inventory_of_the_next_generations(tmp_path: Path, target: str, later: str) -> None:
    first, file = inventory(tmp_path, SHOP + BACKUP.format(target)), tmp_path / "shop.toml"
    for generation in (2, 4, 4):
        text, new = with_generation(file, generation)
        assert inventory(tmp_path, text) == new
        assert new.backup is not None
        assert (new.backup.target, "# comment" in text) == (f"{later}generation-{generation}", True)
        assert new.node("n1").node.peer_cluster != first.node("n1").node.peer_cluster
        assert new.node("n1").arn == first.node("n1").arn
    inventory(tmp_path, SHOP.replace("cluster =", '"cluster" ='))
    with pytest.raises(ConfigError, match="cannot be edited"):
        with_generation(file, 2)


def survivor(position: int, first: int = 1, term: int = 1) -> Survivor:
    return Survivor(term, position, first, position, position, ["n1", "n2", "n3", "n4", "n5"])


@pytest.mark.parametrize(
    ("found", "backup_end", "expected"),
    [
        ({"n1": survivor(9), "n2": survivor(8, term=2)}, 5, ("n2", "", "")),
        ({"n1": survivor(8), "n3": survivor(9)}, 5, ("n3", "", "")),
        ({"n1": survivor(8)}, 9, ("n2", "9", "")),
        ({"n1": survivor(8), "n3": survivor(9, first=6)}, 5, ("n2", "9", "n3")),
        ({"n1": survivor(8), "n3": survivor(9, first=7)}, 5, ("n1", "", "")),
        ({"n3": survivor(9, first=7)}, 5, ("n1", "5", "")),
        ({"n3": survivor(9, first=7)}, 0, "no backup has the rest"),
        ({"n1": survivor(0)}, 5, "no member has survived"),
        (dict.fromkeys(("n1", "n2", "n3"), survivor(9)), 5, "a majority of the members has its data"),
    ],
)
def test_source_of_a_recovery(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, found: dict[str, Survivor], backup_end: int, expected: object
) -> None:
    """`expected` is (founder, position restored from the backup, member that extends the backup), or an error."""
    shop = inventory(tmp_path, SHOP + BACKUP.format("s3://b/shop"))
    rebuild = Rebuild(Nodes(shop, tmp_path), tmp_path / "shop.toml", Path, print, "")
    rebuild.facts = {name: running(shop, name) if name in found else BARE for name in shop.hosts}
    monkeypatch.setattr(Remote, "run", lambda *_: "")
    monkeypatch.setattr(
        rebuild, "_send", lambda name, step, _: found[name] if step.action == "survey" else End(backup_end, 1)
    )
    if isinstance(expected, str):
        with pytest.raises(Refused, match=expected):
            rebuild._decide_on_survivors(ExitStack())
        return
    decision, extends = rebuild._decide_on_survivors(ExitStack())
    assert (decision.founder, decision.at, extends) == expected
    assert bool(decision.source) == bool(decision.at)
    is_witness_lost = "n3" in found and found["n3"].first == 7
    assert ("LATER TRANSACTIONS OF n3 ARE LOST" in " ".join(decision.sentences)) == is_witness_lost


def test_recovery_without_a_survivor_installs_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shop = inventory(tmp_path, SHOP)
    rebuild = Rebuild(Nodes(shop, tmp_path), tmp_path / "shop.toml", Path, print, "")
    rebuild.facts = dict.fromkeys(shop.hosts, BARE)
    monkeypatch.setattr(Rebuild, "_release", "new")
    monkeypatch.setattr(rebuild, "_unpack_on", lambda _: pytest.fail("it installs"))
    with pytest.raises(Refused, match="no member has survived"):
        rebuild.run(Request(), print)


def test_deploy_without_a_majority_asks_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shop = inventory(tmp_path, SHOP)

    def inspect(self: rollout.Rollout, *, upgrade: bool) -> dict[str, object]:
        self.facts = dict.fromkeys(shop.hosts, BARE) | {"n1": running(shop, "n1")}
        return {}

    monkeypatch.setattr(rollout.Rollout, "inspect_hosts", inspect)
    monkeypatch.setattr(Nodes, "statuses", lambda *_: {})
    monkeypatch.setattr(Nodes, "close", lambda _: None)
    monkeypatch.setattr("deploy.hosts.nodes.LEADER_SECONDS_MAX", -1)
    done = CliRunner().invoke(main, ["hosts", "deploy", str(tmp_path / "shop.toml")], input="y\n")
    assert "no node has a majority" in done.output
    assert "Continue?" not in done.output


@pytest.mark.parametrize(("said", "hint"), [("Host key verification failed.", "accept"), ("denied", ".ssh/config")])
def test_hint_for_ssh_needs_no_ssh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, said: str, hint: str) -> None:
    monkeypatch.setattr(subprocess, "run", lambda *_, **__: subprocess.CompletedProcess("", 255, b"", said.encode()))
    with pytest.raises(RemoteError) as failure:
        Remote("n1", "admin@host", tmp_path).run("true")
    assert hint in failure.value.next_step
    assert "hosts logs" not in failure.value.next_step


def test_storage_nodes_must_have_every_range(tmp_path: Path) -> None:
    shop, middle = inventory(tmp_path, SEPARATE), FIRST_KEY + b"m"

    def goes_on(name: str, *positions: int) -> bool:
        copies = [RangeCopy(middle, END_KEY, 7), *(RangeCopy(FIRST_KEY, middle, each) for each in positions)]
        return can_go_on(shop, name, survivor(9, first=5), copies)

    assert [goes_on("n1", position) for position in (3, 4, 9, 10)] == [False, True, True, False]
    assert (goes_on("n1"), goes_on("n1", 10, 9), goes_on("n3", 9)) == (False, True, False)


def test_survivor_keeps_what_only_its_raft_log_has(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()
    node = Server(tmp_path, node_name="n1", members=f"n1=127.0.0.1:{port}", peer_tls="off")
    with node, node.connect() as connection:
        connection.execute("CREATE TABLE t AS SELECT n, repeat(md5(n::text), 100) FROM generate_series(1, 2000) n")
        connection.execute("DELETE FROM t WHERE n = 1")
        (position,) = connection.execute("SELECT max(position) FROM sys.journal").fetchone() or ()
        node.kill()
    for name in ("journal/events", "view"):
        shutil.rmtree(node.data / name)
    node.settings |= {"generation": "2", "members": f"{node.settings['members']},n2=127.0.0.1:1,n3=127.0.0.1:2"}
    config = {"data_directory": str(node.data), "node_name": "n1", "generation": 2, "peer_port": port}
    found = run_step(Step("survey", config))
    assert isinstance(found, Survivor)
    assert found.position == position

    def crash(log: RaftLog, index: int, term: int) -> None:
        begin_after(log, index, term)
        raise OSError

    begin_after = RaftLog.begin_after
    with monkeypatch.context() as patch:
        patch.setattr(RaftLog, "begin_after", crash)
        with pytest.raises(OSError):
            run_step(Step("found", config))
    run_step(Step("found", config))
    with node, node.connect() as connection:
        connection.execute("DELETE FROM t WHERE n = 2")
        row = connection.execute("SELECT count(*), min(timeline_id) > 1 FROM t, pg_control_checkpoint()").fetchone()
        assert row == (1998, True)


@pytest.mark.parametrize(("is_mount", "place"), [(False, "data.old"), (True, "data/old")])
def test_old_data_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_mount: bool, place: str) -> None:
    data = tmp_path / "data"
    step = Step("set aside", {"data_directory": str(data)})
    monkeypatch.setattr(Path, "is_mount", lambda path: is_mount)
    for name, kept in (("first", "1"), ("restoring", ""), ("second", "2")):
        data.mkdir(exist_ok=True)
        (data / name).touch()
        assert run_step(step) == (kept and str(tmp_path / place / kept))
        assert run_step(step) == ""
    assert sorted(path.name for path in (tmp_path / place).glob("*/*")) == ["first", "second"]


def test_kms_variables_are_read_as_systemd_reads_them(tmp_path: Path) -> None:
    (tmp_path / "kms.env").write_text("# A=0\nA=two words\n\nB=\"in quotes\"\nC='$A'\nD=no newline")
    script = rollout.WITH_KMS.replace(KMS_FILE, str(tmp_path / "kms.env")) + "; printenv A B C D"
    done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == ["two words", "in quotes", "$A", "no newline"]
