"""Deploy a cluster on three bare hosts, upgrade it and replace lost hosts, following docs/guides/deploy.md.

Method: use real hosts with systemd and sshd (`tests.hosts.machines`), and run the CLI as an operator would while
clients write in both regions. The tests build on each other and must run in order. `make hosts` runs them; it needs
root on a Debian system with the packages listed in `tests.hosts.machines`.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest

from deploy.backup.encryption import make_key
from deploy.hosts.package import build, describe
from tests.docs.transcript import code_blocks
from tests.hosts.machines import TOOLS, Machine, Machines
from tests.server import Server

ROOT = Path(__file__).parent.parent.parent
PAGE = (ROOT / "docs" / "guides" / "deploy.md").read_text("utf-8")
ADDRESSES = {"n1": "10.0.1.1", "n2": "10.0.2.1", "n3": "10.0.3.1", "g1": "10.0.1.9"}

MISSING = [tool for tool in TOOLS if shutil.which(tool) is None] + (["root"] if os.geteuid() else [])

pytestmark = [
    pytest.mark.timeout(5400),  # may have to wait for another run to release the hosts
    pytest.mark.skipif(bool(MISSING), reason=f"hosts for tests need {', '.join(MISSING)}"),
]


class Operator:
    """Simulates an operator who has an inventory file and a working directory."""

    def __init__(self, machines: Machines, directory: Path) -> None:
        self.machines = machines
        self.addresses = {machine.name: machine.address for machine in machines.all}
        self.inventory = directory / "shop.toml"
        self.kept = directory / "shop"
        (example,) = (block for block in code_blocks(PAGE, "toml") if block.startswith("# shop.toml"))
        self.inventory.write_text(example)

    def hosts(self, command: str, *arguments: str | Path, fails: bool = False) -> str:
        """Run `boreal hosts COMMAND shop.toml …` and return its output."""
        began = time.monotonic()
        boreal = (sys.executable, "-m", "deploy.cli", "hosts", command, self.inventory)
        done = self.machines.operate(*boreal, *arguments)
        print(
            f"\n$ boreal hosts {command} shop.toml {' '.join(map(str, arguments))}   ({time.monotonic() - began:.1f} s)"
        )
        print(done.stdout + done.stderr)
        assert (done.returncode != 0) == fails, done.stdout + done.stderr
        return done.stdout + done.stderr

    def target(self, *names: str, port: int = 5433) -> str:
        """Return a connection string that tries these nodes in order, with a password and verified TLS."""
        password = (self.kept / "postgres.password").read_text().strip()
        return (
            f"host={','.join(self.addresses[name] for name in names)} port={port} user=postgres dbname=postgres "
            f"password={password} "
            f"sslmode=verify-full sslrootcert={self.kept}/clients/ca.pem tcp_user_timeout=3000 "
            "keepalives_idle=1 keepalives_interval=1"
        )

    def ask(self, name: str, sql: str, port: int = 5433) -> str:
        """Run `sql` on one node with psycopg. Return the first value of the result as text, or "" if none."""
        code = (
            "import sys, psycopg; answer = psycopg.connect(sys.argv[1], autocommit=True).execute(sys.argv[2]); "
            "print(answer.fetchone()[0] if answer.description else '')"
        )
        done = self.machines.operate(sys.executable, "-c", code, self.target(name, port=port), sql)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    @contextmanager
    def writers(self, *names: str, then: tuple[str, ...] = ()) -> Iterator[list[dict[str, object]]]:
        """Run a background writer on each of these nodes, which fails over to another one if its node is down.

        `then` names further nodes to try. The yielded list is filled on exit with each writer's errors and pauses.
        """
        reports: list[dict[str, object]] = []
        running = [
            subprocess.Popen(
                self.machines.inside(
                    sys.executable, "-m", "tests.hosts.writer", self.target(name, *(set(names) - {name}), *then), name
                ),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                cwd=ROOT,
            )
            for name in names
        ]
        try:
            yield reports
            time.sleep(2)
        finally:
            reports += [json.loads(writer.communicate("")[0]) for writer in running]
            print(*reports, sep="\n")


@pytest.fixture(scope="module")
def operator() -> Iterator[Operator]:
    yield from operate(ADDRESSES)


def operate(addresses: dict[str, str], features: str = "") -> Iterator[Operator]:
    """Boot empty hosts at these addresses, yield their operator, and remove them. See `Machine.features`."""
    directory = Path(tempfile.gettempdir()) / "boreal-test-hosts"
    directory.mkdir(exist_ok=True)
    desk = directory / "operator"
    machines = Machines(directory, addresses)
    try:
        for each in desk.glob("shop*"):
            shutil.rmtree(each) if each.is_dir() else each.unlink()
        desk.mkdir(exist_ok=True)
        for machine in machines.all:
            machine.features = features
        machines.boot()
        yield Operator(machines, desk)
    finally:
        machines.close()


@pytest.fixture(scope="module")
def package(operator: Operator) -> Path:
    return build(operator.inventory.parent / "packages")


def altered(package: Path, name: str, change: tuple[str, str]) -> Path:
    """Build another release from `package`, with one piece of text replaced in its composition root."""
    archive = package.with_name(f"boreal-{name}.tar.gz")
    with tempfile.TemporaryDirectory(dir=package.parent) as temporary:
        with tarfile.open(package) as tar:
            tar.extractall(temporary)
        old = describe(package)
        tree = Path(temporary) / old.name
        (tree / "package.json").write_bytes(msgspec.json.encode(msgspec.structs.replace(old, name=name, version=name)))
        (node,) = tree.glob("lib/*/site-packages/deploy/node/server.py")
        text = node.read_text()
        assert text.count(change[0]) == 1
        node.write_text(text.replace(*change))
        for compiled in node.parent.glob("__pycache__/server.*"):
            compiled.unlink()
        with tarfile.open(archive, "w:gz", compresslevel=1) as tar:
            tar.add(tree / "package.json", f"{name}/package.json")
            for part in ("pyvenv.cfg", "systemd", "bin", "lib"):
                tar.add(tree / part, f"{name}/{part}")
    return archive


def process(machine: Machine) -> str:
    return machine.run("systemctl show boreal --property=MainPID --value").strip()


def test_deploy(operator: Operator, package: Path) -> None:
    assert "Boreal is not installed on this host" in operator.hosts("status", fails=True)
    assert "start the node" in operator.hosts("check", "--package", package)
    said = operator.hosts("deploy", "--package", package, "--yes")
    assert "written in north (n1), read in south (n2)" in said
    assert "written in south (n2), read in north (n1)" in said
    operator.ask("n1", "CREATE TABLE written (name text, number int, PRIMARY KEY (name, number))")
    assert operator.ask("n2", "SELECT count(*) FROM written") == "0"

    before = [process(machine) for machine in operator.machines.all]
    again = operator.hosts("deploy", "--yes")
    assert again.count(": up to date") == 3
    assert [process(machine) for machine in operator.machines.all] == before
    assert operator.hosts("status").count("ready") == 3
    assert "Boreal is ready" in operator.hosts("logs")


def test_settings_and_certificates(operator: Operator) -> None:
    n1 = operator.machines.all[0]
    before = [process(machine) for machine in operator.machines.all]
    n1.run("rm -f /etc/boreal/clients/node.pem")
    assert "n1: issue a certificate for clients; reload the node" in operator.hosts("deploy", "--yes")
    assert operator.ask("n1", "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()") == "True"
    assert [process(machine) for machine in operator.machines.all] == before

    text = operator.inventory.read_text()
    with operator.writers("n1", "n2") as reports:
        operator.inventory.write_text(text.replace("retention_hours = 48", "retention_hours = 36"))
        assert "retention_hours = 36 (was 48)" in operator.hosts("deploy", "--yes")
    assert all(report["written"] for report in reports)

    # The inventory accepts this value but the node does not. Only the first host is tried, and it is rolled back.
    operator.inventory.write_text(text.replace("retention_hours = 48", 'retention_hours = 36\npg_host = "10.9.9.9"'))
    assert operator.hosts("deploy", "--yes", fails=True).count(" back to ") == 1
    operator.inventory.write_text(text.replace("retention_hours = 48", "retention_hours = 36"))
    assert operator.hosts("deploy", "--yes").count(": up to date") == 3


@contextmanager
def bucket_for(operator: Operator) -> Iterator[dict[str, str]]:
    """Run an S3 server in the operator's network namespace, and yield its clients' environment variables."""
    command = operator.machines.inside(sys.executable, "-m", "tests.bucket", "10.0.0.1")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT) as server:
        assert server.stdout is not None
        yield json.loads(server.stdout.readline())


def test_backup(operator: Operator, tmp_path: Path) -> None:
    """Follow "On deployed hosts" in docs/guides/backups.md.

    Back up to a bucket with encryption, check that the backup resumes after a power failure, and restore from it.
    """
    assert "There is no backup" in operator.hosts("status")
    text, (n1, n2, n3, _) = operator.inventory.read_text(), operator.machines.all
    before = [process(machine) for machine in (n1, n2, n3)]
    page = (ROOT / "docs" / "guides" / "backups.md").read_text("utf-8")
    section = code_blocks(page, "toml")[0].replace("age1…", make_key(tmp_path / "key"))
    operator.inventory.write_text(f"{text}\n{section}\n")
    with bucket_for(operator) as variables:
        lines = [f"{name}={value}" for name, value in variables.items()]
        credentials = operator.inventory.with_name("s3.env")
        credentials.write_text("\n".join([*lines, "AWS_SECRET_ACCESS_KEY=wrong"]))
        n1.run("mv /etc/ssl/certs /etc/ssl/hidden")
        assert "n1: the backup needs CA certificates" in operator.hosts("check", fails=True)
        n1.run("mv /etc/ssl/hidden /etc/ssl/certs")
        assert "cannot read s3://backups/shop" in operator.hosts("deploy", "--yes", fails=True)
        assert "n1: There is no backup from this host" in operator.hosts("status")
        credentials.write_text("\n".join(lines))
        assert operator.hosts("deploy", "--yes").count("is up to date") == 2
        assert operator.hosts("deploy", "--yes").count(": up to date") == 3
        assert [process(machine) for machine in (n1, n2, n3)] == before
        assert "The last backup was at" in operator.hosts("status")

        def boreal(*words: str | Path) -> subprocess.CompletedProcess[str]:
            return operator.machines.operate("env", *lines, sys.executable, "-m", "deploy.cli", *words)

        n2.run("systemctl stop boreal-backup")
        n1.power_off()
        n1.boot(operator.machines.base)
        while boreal("hosts", "status", operator.inventory).returncode:
            time.sleep(1)
        operator.ask("n2", "CREATE TABLE backed_up AS SELECT generate_series(1, 1000) AS n")
        position = int(operator.ask("n2", "SELECT max(position) FROM sys.journal"))
        while json.loads(boreal("backup", "list", "s3://backups/shop", "--json").stdout)["spans"][0]["last"] < position:
            time.sleep(1)
        # The unit's sandbox must also allow taking a base snapshot.
        n1.run("sed -i 's/--every/--base --every/' /etc/boreal/backup.env; systemctl restart boreal-backup")
        listed = json.loads(boreal("backup", "list", "s3://backups/shop", "--json").stdout)
        assert (len(listed["bases"]), listed["unencrypted"]) == (1, 0)
        n1.run("systemctl is-active boreal-backup-expire.timer; systemctl start boreal-backup-expire")
        assert "removed: 0 journal segments" in n1.run("journalctl --sync; journalctl --unit=boreal-backup-expire")
        server = Server(tmp_path / "restored")
        done = boreal("restore", "s3://backups/shop", "--data", server.data, "--key", tmp_path / "key")
        assert done.returncode == 0, done.stderr
        with server, server.connect() as connection:
            assert connection.execute("SELECT count(*) FROM backed_up").fetchone() == (1000,)
        operator.inventory.write_text(text)
        assert operator.hosts("deploy", "--yes").count("stop the backup") == 2
    assert n1.run("systemctl is-active boreal-backup || true").strip() == "inactive"
    assert "There is no backup" in operator.hosts("status")


def test_http_port_from_other_machines(operator: Operator) -> None:
    text = operator.inventory.read_text()
    operator.inventory.write_text(text.replace("[settings]", '[settings]\nhttp_host = "0.0.0.0"', 1))
    operator.hosts("deploy", "--yes")
    code = "import sys, urllib.request as r; r.build_opener(r.ProxyHandler({})).open(sys.argv[1])"
    for name in ("n1", "n3"):
        url = f"http://{ADDRESSES[name]}:8433"
        assert operator.machines.operate(sys.executable, "-c", code, f"{url}/ready").returncode == 0
        assert "HTTP Error 40" in operator.machines.operate(sys.executable, "-c", code, f"{url}/status").stderr
    operator.machines.all[0].run("/usr/local/bin/boreal status")


def test_upgrade(operator: Operator, package: Path) -> None:
    newer = altered(
        package, "0.2.0-test", ("logger = logging.getLogger(__name__)", "logger = logging.getLogger('newer')")
    )
    broken = altered(package, "0.3.0-broken", ("        await journal.join()\n", "        raise OSError('broken')\n"))
    with operator.writers("n1", "n2") as reports:
        operator.hosts("upgrade", "--package", newer, "--yes")
    assert operator.hosts("status").count("ready") == 3
    with operator.writers("n1", "n2") as reports:
        said = operator.hosts("upgrade", "--package", broken, "--yes", fails=True)
    assert said.count("back to 0.2.0-test") == 1
    with operator.writers("n1", "n2") as reports:
        operator.hosts("upgrade", "--package", package, "--yes")
    assert all(report["written"] for report in reports)


def test_replace(operator: Operator, package: Path) -> None:
    n2 = operator.machines.all[1]
    with operator.writers("n1") as reports:
        n2.remove()
        said = operator.hosts("status", fails=True)
        assert "n2: not responding: ssh" in said
        assert "n2 (10.0.2.1:7433) cannot be reached from this node." in said
        n2.boot(operator.machines.base)
        operator.hosts("replace", "n2", "--package", package, "--yes")
    counts = [int(operator.ask(name, "SELECT count(*) FROM written")) for name in ("n1", "n2")]
    assert counts[0] == counts[1] >= int(str(reports[0]["written"]))
    assert operator.hosts("deploy", "--yes").count(": up to date") == 3


GATEWAY = """
[hosts.g1]
address = "10.0.1.9"
region = "north"
gateway = true
settings = { idle_exit_seconds = 10 }
"""


def test_gateway(operator: Operator, package: Path) -> None:
    """A gateway host runs no process while it is idle, and is deployed, changed and replaced like other hosts."""
    text = operator.inventory.read_text()
    operator.inventory.write_text(text + GATEWAY)
    assert "written in north (g1), read in north (n1), south (n2)" in operator.hosts(
        "deploy", "--package", package, "--yes"
    )
    g1 = next(machine for machine in operator.machines.all if machine.name == "g1")

    def idles() -> None:
        deadline = time.monotonic() + 60
        while g1.run("systemctl is-active boreal.service || true").strip() != "inactive":
            assert time.monotonic() < deadline
            time.sleep(0.5)

    for _ in range(3):
        idles()
        began = time.monotonic()
        found = operator.ask("g1", "SELECT count(*) FROM written")
        print(f"answered {time.monotonic() - began:.2f} s after the first client came, with the client's own start")
        assert found == operator.ask("n1", "SELECT count(*) FROM written")
    idles()
    said = operator.hosts("status")
    assert said.count("idle: starts with its first client") == 1
    assert "cannot be reached" not in said

    operator.inventory.write_text(operator.inventory.read_text().replace("_seconds = 10", "_seconds = 11"))
    assert "idle_exit_seconds = 11 (was 10); restart the node" in operator.hosts("deploy", "--yes")
    assert operator.hosts("deploy", "--yes").count(": up to date") == 4

    g1.remove()
    assert "g1: not responding" in operator.hosts("status", fails=True)
    g1.boot(operator.machines.base)
    operator.hosts("replace", "g1", "--package", package, "--yes")
    assert operator.ask("g1", "SELECT count(*) FROM written") == operator.ask("n1", "SELECT count(*) FROM written")


RULES = """
local    all  postgres  peer
hostssl  all  app       10.0.0.0/16  token
hostssl  all  reader    10.0.0.0/16  cert
hostssl  all  all       all          scram-sha-256
"""


def test_authentication_rules_tokens_and_certificates(operator: Operator) -> None:
    """Set up HBA rules, tokens and client certificates per docs/guides/secure.md, without logging in to a host."""
    directory = operator.inventory.parent

    def boreal(*words: str | Path) -> str:
        done = operator.machines.operate(sys.executable, "-m", "deploy.cli", *words)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    for made in ("tokens", "people", "reader"):
        shutil.rmtree(directory / made, ignore_errors=True)
    boreal("cert", "token-key", "--out", directory / "tokens")
    boreal("cert", "ca", "--out", directory / "people")
    boreal("cert", "client", "reader", "--ca", directory / "people", "--out", directory / "reader")
    (directory / "pg_hba.conf").write_text(RULES)
    operator.ask("n1", "CREATE ROLE app LOGIN")
    operator.ask("n1", "CREATE ROLE reader LOGIN")
    settings = 'hba_file = "pg_hba.conf"\ntoken_keys_file = "tokens/token.pem"\ntls_client_ca_file = "people/ca.pem"\n'
    text = operator.inventory.read_text()
    operator.inventory.write_text(text.replace("[settings]", f"[settings]\n{settings}", 1))
    operator.hosts("deploy", "--yes")

    def enter(name: str, role: str, more: str) -> str:
        target = f"host={ADDRESSES[name]} port=5433 dbname=postgres user={role} sslmode=verify-full "
        target += f"sslrootcert={operator.kept}/clients/ca.pem {more}"
        code = "import sys, psycopg; print(psycopg.connect(sys.argv[1]).execute('SELECT current_user').fetchone()[0])"
        done = operator.machines.operate(sys.executable, "-c", code, target)
        return done.stdout.strip() or done.stderr

    token = boreal(
        "token", "--role", "app", "--expires", "15m", "--key", directory / "tokens" / "token.key", "--cluster", "shop"
    )
    certificate = f"sslcert={directory}/reader/reader.pem sslkey={directory}/reader/reader.key"
    for name in ("n1", "n2", "g1"):
        assert enter(name, "app", f"password={token}") == "app"
        assert enter(name, "reader", certificate) == "reader"
    assert "does not" in enter("n1", "reader", "") or "certificate" in enter("n1", "reader", "")

    before = [process(machine) for machine in operator.machines.all if machine.name != "g1"]
    (directory / "pg_hba.conf").write_text(RULES.replace("cert\n", "reject\n"))
    assert "n1: write /etc/boreal/access/pg_hba.conf; reload the node" in operator.hosts("deploy", "--yes")
    assert "rejects" in enter("n2", "reader", certificate)
    assert [process(machine) for machine in operator.machines.all if machine.name != "g1"] == before


def test_units(operator: Operator) -> None:
    n1 = operator.machines.all[0]
    units = n1.run("cd /etc/systemd/system; ls -d boreal*.service boreal*.socket").split()
    assert len(units) == 7
    for unit in units:
        instance = unit.replace("@", "@gateway")
        assert n1.run(f"systemd-analyze verify {instance} 2>&1") == ""
        if unit.endswith(".service"):
            overall = n1.run(f"systemd-analyze security --no-pager {instance} | grep Overall")
            print(overall)
            assert float(overall.split(":")[1].split()[0]) <= 2.0
