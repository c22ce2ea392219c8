"""Run nodes under the unit `boreal` on three bare hosts, back them up and recover one, following docs/guides/deploy.md.

The nodes form a cluster, so that tests of faults can control each member. A drop-in starts them with `tests.member`.

Method: use real hosts with systemd and sshd (`tests.hosts.machines`). The tests build on each other and must run in
order. `make hosts` runs them; it needs root on a Debian system with the packages listed in `tests.hosts.machines`.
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
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from deploy.hosts.package import build, describe
from deploy.server.backup.encryption import make_key
from tests.docs.transcript import code_blocks
from tests.hosts.machines import TOOLS, Machine, Machines, run
from tests.server import Server

ROOT = Path(__file__).parent.parent.parent
PAGE = (ROOT / "docs" / "guides" / "deploy.md").read_text("utf-8")
ADDRESSES = {"n1": "10.0.1.1", "n2": "10.0.2.1", "n3": "10.0.3.1"}
CONFIGURATION = "etc/boreal/boreal.toml"
MEMBER_DROP_IN = "etc/systemd/system/boreal.service.d/member.conf"
START_MEMBER = f"""[Service]
ExecStart=
ExecStart=/opt/boreal/current/bin/python3 -I /etc/boreal/member.py deploy.cli start --config /{CONFIGURATION}
"""
MEMBER_SETTINGS = """cluster = "shop"
node_id = {number}
node_name = "{name}"
region = "{name}"
tls_certificate_file = "/etc/boreal/clients/node.pem"
tls_key_file = "/etc/boreal/clients/node.key"
peer_ca_file = "/etc/boreal/members/ca.pem"
peer_certificate_file = "/etc/boreal/members/node.pem"
peer_key_file = "/etc/boreal/members/node.key"
"""
BUCKET = "s3://backups/shop"

MISSING = [tool for tool in TOOLS if shutil.which(tool) is None] + (["root"] if os.geteuid() else [])

pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(5400),  # may have to wait for another run to release the hosts
    pytest.mark.skipif(bool(MISSING), reason=f"hosts for tests need {', '.join(MISSING)}"),
]


class Operator:
    """Simulates an operator who has a working directory."""

    def __init__(self, machines: Machines, directory: Path) -> None:
        self.machines, self.kept = machines, directory

    def boreal(self, *words: str | Path, variables: tuple[str, ...] = ()) -> str:
        done = self.machines.operate("env", *variables, sys.executable, "-m", "deploy.cli", *words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def install(self, machine: Machine, settings: str = "") -> None:
        """Install and start a member with the guide's settings and these further ones. The third is a witness."""
        name, number = machine.name, int(machine.name[1:])
        (releases := machine.root / "opt/boreal/releases").mkdir(parents=True)
        run("tar", "-xf", build(self.machines.base.parent / "packages"), "-C", releases)
        machine.run("/opt/boreal/releases/*/bin/activate")
        for kind in ("members", "clients"):
            authority, out = self.kept / kind, self.kept / f"{kind}-{name}"
            if not authority.exists():
                self.boreal("auth", "cert", "ca", "--out", authority)
            if not out.exists():
                self.boreal("auth", "cert", "node", name, "--host", machine.address, "--ca", authority, "--out", out)
            (machine.root / "etc/boreal" / kind).mkdir(exist_ok=True)
            shutil.copy(authority / "ca.pem", machine.root / "etc/boreal" / kind)
            for suffix in (".pem", ".key"):
                shutil.copy(out / f"{name}{suffix}", machine.root / "etc/boreal" / kind / f"node{suffix}")
        [single] = code_blocks(PAGE, "toml")
        own = MEMBER_SETTINGS.format(name=name, number=number)
        own += 'roles = ["journal"]' if name == "n3" else f'pg_host = "{machine.address}"'
        members = [
            f'{{ name = "{each}", host = "{address}", port = 7433, witness = {str(each == "n3").lower()} }}'
            for each, address in ADDRESSES.items()
        ]
        (machine.root / CONFIGURATION).write_text(f"{single}\n{own}\nmembers = [{', '.join(members)}]\n{settings}\n")
        shutil.copy(ROOT / "tests/member.py", machine.root / "etc/boreal")
        (machine.root / MEMBER_DROP_IN).write_text(START_MEMBER)
        machine.run("systemctl daemon-reload")
        machine.run("chgrp -R boreal /etc/boreal; chmod -R g+r /etc/boreal; systemctl enable --now --no-block boreal")

    def deploy(self, settings: str = "") -> None:
        """Install all members, set the password, and create the table of `writers`."""
        for machine in self.machines.all:
            self.install(machine, settings)
        wait_until_ready(*self.machines.all)
        self.machines.all[0].run("boreal sql -c \"ALTER ROLE postgres PASSWORD 'secret'\"")
        self.ask("n1", "CREATE TABLE written (name text, number int, PRIMARY KEY (name, number))")

    def target(self, *names: str) -> str:
        """Return a connection string that tries these nodes in order, with a password and verified TLS."""
        return (
            f"host={','.join(ADDRESSES[name] for name in names)} port=5433 user=postgres password=secret "
            f"sslmode=verify-full sslrootcert={self.kept}/clients/ca.pem tcp_user_timeout=3000 "
            "keepalives_idle=1 keepalives_interval=1"
        )

    def ask(self, name: str, sql: str) -> str:
        """Run `sql` on one node with psycopg. Return the first value of the result as text, or "" if none."""
        code = (
            "import sys, psycopg; answer = psycopg.connect(sys.argv[1], autocommit=True).execute(sys.argv[2]); "
            "print(answer.fetchone()[0] if answer.description else '')"
        )
        done = self.machines.operate(sys.executable, "-c", code, self.target(name), sql)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    @contextmanager
    def writers(self, *names: str) -> Iterator[list[dict[str, object]]]:
        """Run a background writer on each of these nodes, which fails over to another one if its node is down.

        The yielded list is filled on exit with each writer's errors and pauses.
        """
        reports: list[dict[str, object]] = []
        running = [
            subprocess.Popen(
                self.machines.inside(
                    sys.executable, "-m", "tests.hosts.writer", self.target(name, *(set(names) - {name})), name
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


def wait_until_ready(*machines: Machine) -> None:
    for machine in machines:
        machine.run("until /usr/local/bin/boreal status; do sleep 1; done")


def operate(directory: Path, features: str = "") -> Iterator[Operator]:
    """Boot empty hosts, yield their operator, and remove them. See `Machine.features`."""
    (place := Path(tempfile.gettempdir()) / "boreal-test-hosts").mkdir(exist_ok=True)
    with closing(Machines(place, ADDRESSES)) as machines:
        for machine in machines.all:
            machine.features = features
        machines.boot()
        yield Operator(machines, directory)


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    for made in operate(tmp_path_factory.mktemp("operator")):
        made.deploy('http_host = "0.0.0.0"')
        yield made


def altered(package: Path, name: str, change: tuple[str, str]) -> Path:
    """Build another release from `package`, with one piece of text replaced in its composition root."""
    archive = package.with_name(f"boreal-{name}.tar.gz")
    with tempfile.TemporaryDirectory(dir=package.parent) as temporary:
        with tarfile.open(package) as tar:
            tar.extractall(temporary)
        old = describe(package)
        tree = Path(temporary) / old.name
        (tree / "package.json").write_bytes(msgspec.json.encode(msgspec.structs.replace(old, name=name)))
        (node,) = tree.glob("lib/*/site-packages/deploy/server/node/server.py")
        text = node.read_text()
        assert text.count(change[0]) == 1
        node.write_text(text.replace(*change))
        for compiled in node.parent.glob("__pycache__/server.*"):
            compiled.unlink()
        with tarfile.open(archive, "w:gz", compresslevel=1) as tar:
            tar.add(tree / "package.json", f"{name}/package.json")
            for part in ("pyvenv.cfg", "systemd", "bin", "python", "lib"):
                tar.add(tree / part, f"{name}/{part}")
    return archive


@contextmanager
def bucket_for(operator: Operator) -> Iterator[dict[str, str]]:
    """Run an S3 server in the operator's network namespace, and yield its clients' environment variables."""
    command = operator.machines.inside(sys.executable, "-m", "tests.bucket", "10.0.0.1")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT) as server:
        assert server.stdout is not None
        yield json.loads(server.stdout.readline())


def start_backup(machine: Machine, variables: dict[str, str], public_key: str = "") -> None:
    """Follow "Under systemd" in docs/reference/backups.md. Without a key, the node's KMS key protects the backup."""
    [text] = code_blocks((ROOT / "docs/reference/backups.md").read_text("utf-8"), "ini")
    text = text.replace("age1…", public_key) if public_key else text.replace("--encrypt-to age1…", "")
    lines = [text, *(f"{name}={value}" for name, value in variables.items())]
    (machine.root / "etc/boreal/backup.env").write_text("\n".join(lines) + "\n")
    machine.run("systemctl enable --now boreal-backup.service boreal-backup-expire.timer")


def wait_for_backup(operator: Operator, variables: dict[str, str]) -> dict[str, Any]:
    """Wait until the backup has all commits, and return its listing."""
    position = int(operator.ask("n2", "SELECT max(position) FROM sys.journal"))
    lines = tuple(f"{name}={value}" for name, value in variables.items())
    while True:
        listed: dict[str, Any] = json.loads(
            operator.boreal("data", "backup", "list", BUCKET, "--json", variables=lines)
        )
        if listed["spans"][-1]["last"] >= position:
            return listed
        time.sleep(1)


def test_the_backup_resumes_after_a_power_failure(operator: Operator, tmp_path: Path) -> None:
    n1 = operator.machines.all[0]
    with bucket_for(operator) as variables:
        start_backup(n1, variables, make_key(tmp_path / "key"))
        n1.power_off()
        n1.boot(operator.machines.base)
        wait_until_ready(*operator.machines.all)
        operator.ask("n2", "CREATE TABLE backed_up AS SELECT generate_series(1, 1000) AS n")
        wait_for_backup(operator, variables)
        # The unit's sandbox must also allow taking a base snapshot.
        n1.run("sed -i 's/--every/--base --every/' /etc/boreal/backup.env; systemctl restart boreal-backup")
        listed = wait_for_backup(operator, variables)
        assert (len(listed["bases"]), listed["unencrypted"]) == (1, 0)
        n1.run("systemctl is-active boreal-backup-expire.timer; systemctl start boreal-backup-expire")
        assert "removed: 0 journal segments" in n1.run("journalctl --sync; journalctl --unit=boreal-backup-expire")
        server, lines = Server(tmp_path / "restored"), tuple(f"{name}={value}" for name, value in variables.items())
        operator.boreal("data", "restore", BUCKET, "--data", server.data, "--key", tmp_path / "key", variables=lines)
        with server, server.connect() as connection:
            assert connection.execute("SELECT count(*) FROM backed_up").fetchone() == (1000,)
        n1.run("systemctl disable --now boreal-backup")


def test_http_port_from_other_machines(operator: Operator) -> None:
    code = "import sys, urllib.request as r; r.build_opener(r.ProxyHandler({})).open(sys.argv[1])"
    for name in ("n1", "n3"):
        url = f"http://{ADDRESSES[name]}:8433"
        assert operator.machines.operate(sys.executable, "-c", code, f"{url}/ready").returncode == 0
        assert "HTTP Error 40" in operator.machines.operate(sys.executable, "-c", code, f"{url}/status").stderr


def test_a_survivor_continues_as_a_single_node(operator: Operator) -> None:
    n1, n2, n3 = operator.machines.all
    operator.ask("n2", "CREATE TABLE last AS SELECT 7")
    for machine in (n1, n3):
        machine.remove()
    n2.power_off()
    n2.boot(operator.machines.base)
    n2.run("systemctl stop boreal")
    recover = "boreal node recover --data /var/lib/boreal"
    assert "as the owner" in n2.run(f"! {recover} --yes 2>&1")
    assert "that of a single node" in n2.run(f"echo y | runuser -u boreal -- {recover} --config /{CONFIGURATION}")
    (n2.root / MEMBER_DROP_IN).unlink()
    (n2.root / CONFIGURATION).write_text(code_blocks(PAGE, "toml")[0])
    n2.run("systemctl daemon-reload; systemctl start boreal; boreal sql -c 'INSERT INTO last VALUES (1)'")
    assert n2.run("boreal sql --plain -c 'SELECT max(l::text) FROM last l'").split()[-1] == "(7)"


def test_units(operator: Operator) -> None:
    host = operator.machines.all[1]  # the survivor
    units = host.run("cd /etc/systemd/system; ls -d boreal*.service").split()
    assert len(units) == 4
    for unit in units:
        assert host.run(f"systemd-analyze verify {unit} 2>&1") == ""
        overall = host.run(f"systemd-analyze security --no-pager {unit} | grep Overall")
        print(overall)
        # The service needs six capabilities to give each account a user (tenants.conf).
        assert float(overall.split(":")[1].split()[0]) <= (2.7 if unit == "boreal-serve.service" else 2.0)
