"""Tests of `boreal hosts` that need no host: inventory validation, host checks and deployment plans.

Method: use realistic inventories and handwritten host facts. tests/hosts runs the same features on real hosts.
"""

from __future__ import annotations

import subprocess
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from deploy.certificates import make_authority, make_token_key
from deploy.config import ConfigError
from deploy.hosts import credentials, package, plan
from deploy.hosts.checks import Facts, check_host
from deploy.hosts.inventory import (
    ACCESS_FILES,
    BACKUP_FILE,
    CONFIGURATION,
    SOCKET_UNIT,
    Inventory,
    read,
    state_directory,
)
from deploy.hosts.nodes import IDLE, NO_BACKUP, Nodes, backup_state, disk_text, problems
from deploy.hosts.package import Package
from deploy.hosts.plan import Effect
from deploy.hosts.remote import Remote
from deploy.hosts.rollout import Rollout
from tests.deploy.monitoring.test_status import status

SHOP = """
cluster = "shop"
[settings]
retention_hours = 48
[hosts.n1]
address = "10.0.1.1"
region = "north"
[hosts.n2]
address = "db2.example"
region = "south"
settings = { pg_port = 5432 }
[hosts.n3]
address = "10.0.3.1"
region = "east"
witness = true
"""
PACKAGE = Package("0.2.0-new", "0.2.0", "3.11", "x86_64", "2.34")
BARE = Facts(
    python="3.11.2",
    interpreters=["3.11"],
    machine="x86_64",
    libc="2.36",
    is_root=True,
    has_systemd=True,
    has_cpp_library=True,
    memory_bytes=8 << 30,
    disk_free_bytes=100 << 30,
    synchronization_ms=1.0,
    time=0.0,
    clock_is_synchronized=True,
    is_active=False,
    has_data=False,
    home_of_user="",
    release="",
    releases=[],
    files={},
    taken={"10.0.1.1:7433": "", "127.0.0.1:8433": "", "10.0.1.1:5433": ""},
)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "shop.toml"


@pytest.fixture
def shop(file: Path) -> Inventory:
    file.write_text(SHOP)
    return read(file)


def test_configurations_agree(shop: Inventory) -> None:
    nodes = [shop.node(name) for name in shop.hosts]
    assert [node.node.node_id for node in nodes] == [1, 2, 3]
    assert len({node.node.members for node in nodes}) == 1
    assert [node.node.peer_address for node in nodes] == [("10.0.1.1", 7433), ("db2.example", 7433), ("10.0.3.1", 7433)]
    assert [node.node.is_witness for node in nodes] == [False, False, True]
    assert [node.ports.pg_port for node in nodes] == [5433, 5432, 5433]
    assert {node.retention.retention_hours for node in nodes} == {48}
    assert {node.access.authentication for node in nodes} == {"scram"}


@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        ("retention_hours = 48", "retention_hour = 48", "n1: .*retention_hour"),
        ("retention_hours = 48", "retention_hours = -1", "n1: .*retention_hours"),
        ("retention_hours = 48", "node_id = 7", "settings: node_id is derived from the inventory"),
        ("pg_port = 5432", 'region = "x"', "hosts.n2.settings: region is derived from the inventory"),
        ("witness = true", "witness = 1", r"hosts\[\.\.\.\]\.witness|witness"),
        ('region = "north"', "", "region"),
        ("[hosts.n2]", "[hosts.'n 2']", "pattern|regex"),
        ("10.0.3.1", "10.0.1.1", "10.0.1.1:7433 is listed twice"),
        ("witness = true", "witness = true\ngateway = true", "n3: a host cannot be both a witness and a gateway"),
        ("retention_hours = 48", 'hba_file = "missing"', "missing.*No such file"),
        ('cluster = "shop"', "cluster = ", "Invalid value"),
    ],
)
def test_wrong_inventory(file: Path, before: str, after: str, message: str) -> None:
    assert before in SHOP
    file.write_text(SHOP.replace(before, after))
    with pytest.raises(ConfigError, match=message) as raised:
        read(file)
    assert str(file) in str(raised.value)


def test_a_good_host(shop: Inventory) -> None:
    assert check_host(shop.node("n1"), BARE, PACKAGE, 0.0) == []


@pytest.mark.parametrize(
    ("change", "ahead_seconds", "stops", "words"),
    [
        ({"interpreters": ["3.13"]}, 0.0, True, "is for Python 3.11 in /usr/bin, but this host has 3.13"),
        ({"machine": "aarch64"}, 0.0, True, "is for x86_64, not for aarch64"),
        ({"libc": "2.31"}, 0.0, True, "needs glibc 2.34, but this host has 2.31"),
        ({"has_cpp_library": False}, 0.0, True, "libstdc++6"),
        ({"has_systemd": False}, 0.0, True, "systemd is not running"),
        ({"taken": {"10.0.1.1:5433": "Address already in use"}}, 0.0, True, "cannot listen on 10.0.1.1:5433"),
        ({"disk_free_bytes": 1 << 20}, 0.0, True, "only 1 MB are free"),
        ({"memory_bytes": 512 << 20}, 0.0, False, "512 MB of memory"),
        ({"synchronization_ms": 100.0}, 0.0, False, "fsync takes 100 ms"),
        ({}, 90.0, True, "+90 s off"),
        ({}, -2.0, False, "-2.0 s off"),
        ({"clock_is_synchronized": False}, 0.0, False, "run chrony"),
        ({"home_of_user": "/home/boreal"}, 0.0, True, "a user named boreal already exists"),
        ({"has_data": True}, 0.0, True, "has no configuration file"),
        ({"files": {CONFIGURATION: 'cluster = "other"'}}, 0.0, True, "whose cluster is other, not shop"),
        ({"files": {CONFIGURATION: "node_id = 2"}}, 0.0, True, "whose node_id is 2, not 1"),
        ({"files": {CONFIGURATION: "="}}, 0.0, True, "cannot be read"),
    ],
)
def test_host_checks_report_each_problem(
    shop: Inventory, change: dict[str, object], ahead_seconds: float, stops: bool, words: str
) -> None:
    (finding,) = check_host(shop.node("n1"), msgspec.structs.replace(BARE, **change), PACKAGE, ahead_seconds)
    assert finding.stops == stops
    assert words in finding.text


def test_plans(shop: Inventory) -> None:
    text = shop.configuration("n1")
    texts = {CONFIGURATION: text}
    made = {"members": {"node.pem": "…"}}
    first = plan.make("n1", BARE, "0.2.0-new", texts, made)
    assert (first.unpacks, first.activates, first.effect) == (True, True, Effect.START)
    assert set(first.files) == {CONFIGURATION, "/etc/boreal/members/node.pem"}

    runs = msgspec.structs.replace(
        BARE, is_active=True, has_data=True, release="0.2.0-new", releases=["0.2.0-new"], files={CONFIGURATION: text}
    )
    assert plan.make("n1", runs, "0.2.0-new", texts, {}).is_empty
    assert plan.make("n1", runs, "0.2.0-new", texts, made).effect is Effect.RELOAD

    shorter = {CONFIGURATION: text.replace("retention_hours = 48", "retention_hours = 24")}
    changed = plan.make("n1", runs, "0.2.0-new", shorter, {})
    assert changed.effect is Effect.RESTART
    assert "retention_hours = 24 (was 48)" in changed.sentences[0]

    moved = plan.make("n1", runs, "0.2.0-new", {CONFIGURATION: text.replace("db2.example", "10.0.2.2")}, {})
    assert (moved.effect, moved.is_empty) == (Effect.NONE, False)  # peer addresses are read at next start

    newer = plan.make("n1", runs, "0.3.0", texts, {})
    assert (newer.unpacks, newer.effect) == (True, Effect.RESTART)
    assert newer.sentences == ["install 0.3.0 in place of 0.2.0-new", "restart the node"]


GATEWAY = """
[hosts.g1]
address = "10.0.1.9"
region = "north"
gateway = true
[hosts.n4]
address = "10.0.4.1"
region = "west"
[hosts.g2]
address = "g2.example"
region = "south"
gateway = true
settings = { pg_port = 5432, idle_exit_seconds = 0 }
"""


def test_gateways(file: Path) -> None:
    """Gateways do not vote, and adding one does not change the id of any other node."""
    file.write_text(SHOP + GATEWAY)
    shop = read(file)
    assert [shop.node(name).node.node_id for name in shop.hosts] == [1, 2, 3, 1023, 4, 1022]
    node = shop.node("g1")
    assert [member.name for member in node.node.members] == ["n1", "n2", "n3", "n4"]
    assert (node.node.own_member, node.node.joins, node.node.peer_address) == (None, True, ("10.0.1.9", 7433))
    assert (set(node.node.roles), node.lifecycle.idle_exit_seconds, shop.node("g2").lifecycle.idle_exit_seconds) == (
        {"storage", "frontend"},
        300,
        0,
    )
    assert "\nListenStream=10.0.1.9:5433\n" in shop.files("g1", file.parent)[SOCKET_UNIT]
    assert "\nListenStream=5432\n" in shop.files("g2", file.parent)[SOCKET_UNIT]
    assert SOCKET_UNIT not in shop.files("n1", file.parent)

    file.write_text('cluster = "shop"' + GATEWAY.partition("[hosts.n4]")[0])
    with pytest.raises(ConfigError, match="all hosts are gateways"):
        read(file)


def test_the_first_deployment_starts_gateways_after_the_members(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file.write_text(SHOP + GATEWAY)
    nodes = Nodes(read(file), file.parent)
    scripts: list[tuple[str, str]] = []
    monkeypatch.setattr(Remote, "run", lambda remote, script, given=b"": scripts.append((remote.name, script)) or "")
    monkeypatch.setattr(nodes, "cluster", lambda: SimpleNamespace(leader="n1"))
    rollout = Rollout(nodes, file.parent, lambda: file, print)
    rollout.facts = dict.fromkeys(nodes.remotes, BARE)
    files = {name: nodes.inventory.files(name, file.parent) for name in nodes.remotes}
    rollout.apply_plans([plan.make(name, BARE, PACKAGE.name, texts, {}) for name, texts in files.items()])
    first_add = next(index for index, (_, script) in enumerate(scripts) if "member add g1" in script)
    assert {name for name, _ in scripts[:first_add]} == {"n1", "n2", "n3", "n4"}
    assert {name for name, script in scripts if "--now boreal.socket" in script} == {"g1", "g2"}


RULES = "local all postgres peer\nhostssl all app all token\nhostssl all all all cert\n"


def test_authentication_files_are_validated_and_deployed(file: Path) -> None:
    """Authentication files next to the inventory are parsed as a node would, and copied to each host.

    Changing them later needs a reload, but no restart.
    """
    directory = file.parent
    (directory / "pg_hba.conf").write_text(RULES)
    make_token_key(directory / "tokens")
    make_authority(directory / "people")
    names = 'hba_file = "pg_hba.conf"\ntoken_keys_file = "tokens/token.pem"\ntls_client_ca_file = "people/ca.pem"\n'
    file.write_text(SHOP.replace("retention_hours = 48\n", names))
    shop = read(file)
    texts = shop.files("n1", directory)
    assert texts[ACCESS_FILES["hba_file"]] == RULES
    assert shop.node("n1").access.hba_file == ACCESS_FILES["hba_file"]
    assert list(shop.files("n3", directory)) == [CONFIGURATION]  # a witness accepts no clients
    runs = msgspec.structs.replace(BARE, is_active=True, has_data=True, release="r", releases=["r"], files=texts)
    assert plan.make("n1", runs, "r", texts, {}).is_empty
    more = plan.make("n1", runs, "r", texts | {ACCESS_FILES["hba_file"]: "# new"}, {})
    assert (more.effect, more.sentences[0]) == (Effect.RELOAD, "write /etc/boreal/access/pg_hba.conf")

    for rules, message in (
        ("local all postgres pear", "line 1: invalid authentication method"),
        ("hostssl all all all token", "log in as postgres over the Unix socket"),
        ("local all all scram-sha-256", "log in as postgres over the Unix socket"),
    ):
        (directory / "pg_hba.conf").write_text(rules)
        with pytest.raises(ConfigError, match=message):
            read(file)
    (directory / "pg_hba.conf").write_text(RULES)
    (directory / "people" / "ca.pem").write_text("none")
    with pytest.raises(ConfigError, match=r"tls_client_ca_file .*people/ca\.pem"):
        read(file)


def test_problems_of_all_hosts_are_merged() -> None:
    """Each problem is listed once, whichever nodes report it. An unreachable host is one; an idle gateway is not."""
    n1, n2 = status(), status()
    n1.problems, n2.problems = (
        ["The disk is slow.", "n3 cannot be reached from here."],
        ["n3 cannot be reached from here."],
    )
    assert problems({"n1": n1, "n2": n2, "n3": "No route to host", "g1": IDLE}) == [
        "n1: The disk is slow.",
        "n1, n2: n3 cannot be reached from here.",
        "n3: not responding: No route to host",
    ]


@pytest.mark.parametrize(
    ("seconds", "text"), [(None, "2.0 GB"), (10_800, "2.0 GB, full in 3 hours"), (0, "2.0 GB, full")]
)
def test_status_shows_the_time_until_the_disk_is_full(seconds: int | None, text: str) -> None:
    node = status()
    node.disk_free_bytes, node.disk_full_in_seconds = 2 << 30, seconds
    assert disk_text(node) == text


def test_certificates(file: Path) -> None:
    kept = state_directory(file)
    members, clients = (credentials.authority(kept, kind) for kind in credentials.KINDS)
    assert credentials.authority(kept, "members") == members
    files = credentials.make(members, "n1", "10.0.1.1")
    issuer = files["ca.pem"]
    assert credentials.is_certificate_current(files["node.pem"], issuer, "n1", "10.0.1.1")
    assert not credentials.is_certificate_current("", issuer, "n1", "10.0.1.1")
    assert not credentials.is_certificate_current(files["node.pem"], issuer, "n1", "10.0.1.2")
    assert not credentials.is_certificate_current(files["node.pem"], (clients / "ca.pem").read_text(), "n1", "10.0.1.1")
    assert not list(kept.rglob("*node*"))  # node keys are not kept on the operator's machine


KEY = "age1" + "q" * 58
BACKUP = f"""
[backup]
target = "s3://backups/shop"
encrypt_to = ["{KEY}", "ssh-ed25519 AAAAC3Nz ann@desk"]
credentials_file = "s3.env"
keep_days = 30
"""


@pytest.fixture
def backed_up(file: Path) -> Inventory:
    file.with_name("s3.env").write_text("# of the bucket\nexport AWS_SECRET_ACCESS_KEY='a \"$b`\\c'\n")
    file.write_text(SHOP + BACKUP)
    return read(file)


def test_the_backup_environment(backed_up: Inventory, file: Path) -> None:
    assert [BACKUP_FILE in backed_up.files(name, file.parent) for name in backed_up.hosts] == [True, True, False]
    script = backed_up.files("n1", file.parent)[BACKUP_FILE]
    script += 'printf "%s\\n" "$AWS_SECRET_ACCESS_KEY" "$BACKUP_TARGET" "$BACKUP_KEEP_DAYS" "$BACKUP_OPTIONS"'
    assert subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stdout.splitlines() == [
        'a "$b`\\c',
        "s3://backups/shop",
        "30",
        f"--every 5 --encrypt-to {KEY} --encrypt-to 'ssh-ed25519 AAAAC3Nz'",
    ]


@pytest.mark.usefixtures("backed_up")
@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        ("encrypt_to =", "# ", "encrypt_to"),
        (KEY, "AGE-SECRET-KEY-1", "entry 1 is not an age"),
        ("s3://backups/shop", "/mnt/backups", "backup.target"),
        ("s3.env", "missing.env", "missing.env"),
        ("s3.env", "shop.toml", "line 2 is not NAME=value"),
    ],
)
def test_invalid_backup_sections_are_rejected(file: Path, before: str, after: str, message: str) -> None:
    file.write_text(SHOP + BACKUP.replace(before, after))
    with pytest.raises(ConfigError, match=message):
        read(file)


def test_the_backup_starts_and_stops_without_the_node(backed_up: Inventory, file: Path) -> None:
    wanted = backed_up.files("n1", file.parent)
    without = {CONFIGURATION: wanted[CONFIGURATION]}

    def planned(present: dict[str, str], texts: dict[str, str], *, is_active: bool) -> tuple[Effect, str]:
        facts = msgspec.structs.replace(BARE, is_active=True, release="r", files=present, backup_is_active=is_active)
        made = plan.make("n1", facts, "r", texts, {})
        return made.effect, made.backup

    assert planned(without, wanted, is_active=False) == (Effect.NONE, "start")
    assert planned(wanted, wanted, is_active=False) == (Effect.NONE, "start")
    assert planned(wanted, wanted, is_active=True) == (Effect.NONE, "")
    assert planned(wanted, without, is_active=True) == (Effect.NONE, "stop")


def test_status_says_when_there_is_no_backup(backed_up: Inventory) -> None:
    without, with_backup = status(), msgspec.structs.replace(status(), backup_at="2026-01-31T12:00:00Z")
    assert backup_state(msgspec.structs.replace(backed_up, backup=None), {"n1": without}) == [NO_BACKUP]
    missing, last = backup_state(backed_up, {"n1": with_backup, "n2": without, "n3": without})
    assert missing.startswith("n2: There is no backup")
    assert "2026-01-31T12:00:00Z" in last


def test_the_package_has_what_backups_and_analytics_need() -> None:
    assert {"duckdb", "obstore", "pyrage"} <= {requirement.partition("=")[0] for requirement in package._requirements()}
