"""The scenarios of `test_isolation`. This program runs as root on a host, with the installed release's Python."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import psycopg
from cryptography import x509

from deploy.control.service.client import ServiceClient
from deploy.server.admin.api import ControlError, fetch_position
from frontend.wire.auth.access_keys import AccessKeys

SERVICE = Path("/var/lib/boreal-service")
DROP_INS = Path("/etc/systemd/system/boreal-serve.service.d")
KMS_KEY = Path("/etc/boreal/kms-key")
AWS_SECRET = "made-up-secret-of-the-service"
SECONDS_MAX = 600


def shell(command: str) -> str:
    done = subprocess.run(command, shell=True, text=True, capture_output=True, check=False)
    assert not done.returncode, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def restart(*, isolates: bool = True, **settings: object) -> None:
    lines = [f"{name} = {json.dumps(value)}\n" for name, value in settings.items()]
    lines += ["wake_seconds_max = 600\ncluster_settings = {kms_check_seconds = 1}"]
    Path("/etc/boreal/service.toml").write_text("".join(lines))
    variables = f"AWS_SECRET_ACCESS_KEY={AWS_SECRET} {'' if isolates else 'BOREAL_ISOLATE_ACCOUNTS=false'}"
    (DROP_INS / "zz.conf").write_text(f"[Unit]\nStartLimitBurst=100\n[Service]\nEnvironment={variables}\n")
    shell("systemctl stop boreal-serve")
    if "fleet_host" in settings:
        shell("runuser -u boreal -- boreal fleet init --config /etc/boreal/service.toml")
    shell("systemctl daemon-reload && systemctl start boreal-serve")


def account(digit: str) -> ServiceClient:
    key = AccessKeys(SERVICE / "access-keys.json").create("user", account=digit * 12)
    return replace(ServiceClient.find(SERVICE), key_id=key.id, secret=key.secret)


class Cluster:
    def __init__(self, client: ServiceClient, **members: object) -> None:
        self.client = client
        self.id = client.call("CreateCluster", deletionProtectionEnabled=False, **members)["identifier"]
        self.endpoint, self.data = client.endpoint(self.id), SERVICE / "clusters" / self.id / "data"
        shell(f"echo 127.0.0.1 {self.endpoint} >> /etc/hosts")
        wait_until(lambda: client.call("GetCluster", identifier=self.id)["status"] != "CREATING")

    def connect(self, client: ServiceClient | None = None) -> psycopg.Connection[list[Any]]:
        token = (client or self.client).token(self.endpoint, "admin")
        address = f"postgresql://admin@{self.endpoint}/postgres?sslmode=verify-full&sslrootcert={SERVICE}/tls/ca.pem"
        return psycopg.Connection[list[Any]].connect(
            address, password=token, autocommit=True, row_factory=lambda _: list
        )

    def run(self, *statements: str, client: ServiceClient | None = None) -> Any:
        with self.connect(client) as connection:
            *_, last = [connection.execute(each.encode()) for each in statements]
            return last.fetchall() if last.description else None

    def fill(self) -> Cluster:
        self.run("CREATE TABLE t (n int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
        return self

    @property
    def pid(self) -> int:
        return int((self.data / "lock").read_text())

    def attack(self, code: str) -> str:
        """Run code inside the cluster's process, and return "done" or its exception."""
        (outcome := self.data / "outcome").unlink(missing_ok=True)
        (self.data / "attack").write_text(code)
        os.kill(pid := self.pid, signal.SIGRTMAX)
        wait_until(lambda: outcome.exists() or not Path(f"/proc/{pid}").exists())
        return outcome.read_text() if outcome.exists() else "killed"

    def memory(self) -> bytes:
        parts = []
        with Path(f"/proc/{self.pid}/mem").open("rb") as file:
            for line in Path(f"/proc/{self.pid}/maps").read_text().splitlines():
                low, high = (int(each, 16) for each in line.split()[0].split("-"))
                with contextlib.suppress(OSError):  # the kernel's own mappings
                    parts += [os.pread(file.fileno(), high - low, low)] if " rw" in line else []
        return b"".join(parts)


def refusal(work: Callable[[], object]) -> str:
    try:
        work()
    except (ControlError, psycopg.Error) as error:
        return str(error)
    raise AssertionError("it was not refused")


def features() -> None:
    """A directory from before the isolation keeps its data, encryption, copies, backups and local commands."""
    common: dict[str, Any] = {"kms_keys_allowed": [f"file:{KMS_KEY}"]}
    restart(isolates=False, **common)
    plain = Cluster(account("1"), recoveryPeriodInDays=1).fill()
    encrypted = Cluster(account("2"), recoveryPeriodInDays=1, kmsEncryptionKey=f"file:{KMS_KEY}").fill()
    assert "accounts are not isolated" in shell("journalctl --sync; journalctl -u boreal-serve")
    restart(**common, idle_seconds=1, backup_target=f"{SERVICE}/backups", backup_seconds=20, verify_seconds=20)
    assert len({each.stat().st_uid for each in (SERVICE, plain.data, encrypted.data)}) == 3
    for cluster in (plain, encrypted):
        assert cluster.run("TABLE t") == [[1]]
    for cluster in (plain, encrypted):
        for kind in ("backup", "verification"):
            wait_until((file := cluster.data.parent / f"maintenance/{kind}.json").exists)
            assert not json.loads(file.read_text())["error"], file.read_text()
        shell(f"boreal data restore {SERVICE}/backups/{cluster.id} --data /var/lib/{cluster.id}")
    restart(**common)
    assert not (encrypted.data / "journal").exists()
    for cluster in (plain, encrypted):
        assert "42" in shell(f"boreal sql --data {cluster.data} -c 'SELECT n + 41 FROM t'")
        shell(f"boreal status --data {cluster.data}")
        shell(f"boreal data backup /var/backups/{cluster.id} --base --data {cluster.data}")
        assert not shell(f"find {cluster.data} -user root")
        cluster.client.call("UpdateCluster", identifier=cluster.id, recoveryPeriodInDays=2)
        point = {"sourceClusterIdentifier": cluster.id, "target": {"timestamp": time.time()}}
        copy = Cluster(cluster.client, source={"pointInTime": point})
        assert copy.run("TABLE t") == [[1]]
        branch = Cluster(cluster.client, source={"pointInTime": {"sourceClusterIdentifier": cluster.id}})
        ours, theirs = ({file.stat().st_ino for file in each.data.rglob("*.sst")} for each in (cluster, branch))
        assert bool(ours & theirs) == (cluster is plain)
        assert branch.run("TABLE t") == [[1]]
        copy.client.call("DeleteCluster", identifier=copy.id)
        wait_until(lambda: not list(SERVICE.glob(f"clusters/{copy.id}*")))  # noqa: B023 - it is called immediately
    restored = shell(f"boreal service restore-cluster /var/backups/{plain.id} --data {SERVICE}").strip()
    assert "42" in shell(f"boreal sql --data {SERVICE}/clusters/{restored}/data -c 'SELECT n + 41 FROM t'")
    shell(f"boreal auth key rotate --data {encrypted.data} && systemctl reload boreal-serve")
    KMS_KEY.rename("/root/key")
    wait_until(lambda: not (encrypted.data / "journal").exists())
    Path("/root/key").rename(KMS_KEY)
    shell("systemctl kill --kill-whom=main --signal=KILL boreal-serve")
    restart(**common)
    assert plain.run("TABLE t") == encrypted.run("TABLE t") == [[1]]
    shell(f"systemctl stop boreal-serve && chown -R boreal: {SERVICE}/clusters")
    restart(isolates=False, **common)
    assert plain.run("TABLE t") == encrypted.run("TABLE t") == [[1]]


def takeover() -> None:
    """Code inside a cluster's process reaches no secret, no neighbor and not the service."""
    restart(kms_keys_allowed=[f"file:{KMS_KEY}"])
    victim, hostile = Cluster(account("1"), kmsEncryptionKey=f"file:{KMS_KEY}"), Cluster(account("0"))
    assert "not authorized" in refusal(lambda: hostile.connect(victim.client))
    assert "does not match" in refusal(lambda: hostile.connect(replace(hostile.client, secret="wrong")))
    allow = {"Effect": "Allow", "Principal": {"AWS": "1" * 12}, "Action": "dsql:DbConnectAdmin", "Resource": "*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [allow]})
    hostile.client.call("PutClusterPolicy", identifier=hostile.id, policy=policy)
    restart(fleet_host="127.0.0.1", data_directory=str(SERVICE))
    wait_until((SERVICE / "clusters/system/peer.key").exists)  # on one host, only this cluster is a member
    session = victim.fill().connect()
    assert hostile.run("SELECT 1", client=victim.client) == [[1]]
    service, system = shell("systemctl show -P MainPID boreal-serve").strip(), SERVICE / "clusters/system/data"

    memory = hostile.memory()
    assert hostile.id.encode() in memory
    keys = [(SERVICE / name).read_text().split("\n")[-4] for name in ("tls/ca.key", "tls/server.key")]
    fleet_key = (SERVICE / "fleet.key").read_text().strip()
    for secret in (AWS_SECRET, victim.id, victim.client.secret, hostile.client.secret, fleet_key, *keys):
        assert secret.encode() not in memory, secret
    assert KMS_KEY.read_bytes() not in memory
    certificate = x509.load_pem_x509_certificate(hostile.data.with_name("server.key").read_bytes())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [each.value for each in names] == [hostile.endpoint]

    files = [each for each in SERVICE.rglob("*") if each.is_file() and hostile.id not in each.parts]
    files += [
        KMS_KEY,
        hostile.data.with_name("cluster.json"),
        *(Path(f"/proc/{service}", x) for x in ("environ", "mem")),
    ]
    assert hostile.attack(f"assert not [x for x in {list(map(str, files))} if os.access(x, os.R_OK)]") == "done"
    sockets = [SERVICE / "service.sock", victim.data / ".s.PGSQL.5432", system / ".s.PGSQL.5432"]
    for code in (
        f"open('{victim.data}/control.json')",
        *(f"socket.socket(socket.AF_UNIX).connect('{each}')" for each in sockets),
        *(f"os.kill({pid}, signal.SIGCONT)" for pid in (service, victim.pid, "os.getppid()")),
        *(f"open('../{name}', 'w')" for name in ("policy.json", "wake-at", "cluster.json.tmp")),
        *(f"open(confinement.current.group + '/{name}', 'w')" for name in ("cgroup.kill", "../service/cgroup.procs")),
        "os.rename('../data', '../moved')",
        "os.setuid(0)",
    ):
        assert "PermissionError" in hostile.attack(code), code
    for arguments in (
        ("use_kms", f"file:{KMS_KEY}", bytes(64), True),
        ("write_note", "cluster.json", ""),
        ("write_note", "wake-at", "nan"),
        ("list_objects", "guessed", "events"),
        ("list_objects", "", ".."),
        ("_file",),
    ):
        assert "Refusal" in hostile.attack(f"confinement.call(object, *{arguments})"), arguments

    assert fetch_position(hostile.data) >= 0
    for code, reason in (
        (f"os.unlink('admin.sock'); os.symlink('{victim.data}/admin.sock', 'admin.sock')", "another user"),
        (f"os.unlink('control.json'); os.symlink('{victim.data}/control.json', 'control.json')", "could not read"),
        ("os.unlink('control.json'); os.mkfifo('control.json')", "could not read"),
    ):
        assert hostile.attack(code) == "done"
        assert reason in refusal(lambda: fetch_position(hostile.data))
    forged = {"url": "", "token": "", "pg_host": str(victim.data), "pg_port": 5432}
    assert (
        hostile.attack(f"os.unlink('control.json'); Path('control.json').write_text('{json.dumps(forged)}')") == "done"
    )
    shell(f"! boreal sql --data {hostile.data} -c 'TABLE t'")

    other = f"confinement.current = confinement.Confinement(0, '{victim.data.parent}')"
    assert "no such cluster" in hostile.attack(f"{other}; confinement.call(object, 'keep_awake')")
    pid, pickled = hostile.pid, f"cos\nmkdir\n(V{SERVICE}/taken\ntR.".encode()
    hostile.attack(
        "subprocess.Popen(['sleep', '9999'], start_new_session=True); gc.unfreeze()\n"
        "[channel] = [x for x in gc.get_objects() if type(x).__name__ == '_ClusterProcess']\n"
        f"channel._channel.send(Forked({victim.pid})); channel._channel.write({pickled!r}, 0)"
    )
    wait_until(lambda: not Path(f"/proc/{pid}").exists() and "sleep" not in shell("ps -eo comm"))
    assert not (SERVICE / "taken").exists()
    assert session.execute("TABLE t").fetchall() == hostile.run("SELECT 1") == [[1]]
    shell(
        f"boreal auth access-key revoke {victim.client.key_id} --data {SERVICE}"
    )  # this commits in the system cluster
    assert "invalid" in refusal(victim.connect)


def exhaustion() -> None:
    """A cluster that takes all the tasks, CPU time and memory that it can get fails none of its neighbor's commits."""
    restart(cluster_memory_bytes_max=256 << 20, cluster_cpu_percent_max=80, cluster_tasks_max=64)
    victim, hostile = Cluster(account("1")).fill(), Cluster(account("2")).fill()
    session, [group] = victim.connect(), Path("/sys/fs/cgroup").rglob(f"{hostile.id}-*")
    counts = []

    def counter(file: str, name: str) -> int:
        return int(dict(map(str.split, (group / file).read_text().splitlines()))[name])

    def commit_until(phase: str, is_done: Callable[[], object]) -> None:
        times: list[float] = []
        while len(times) < 100 or not is_done():
            began = time.monotonic()
            session.execute("UPDATE t SET n = n + 1")
            times.append(time.monotonic() - began)
            assert sum(times) < SECONDS_MAX
        counts.append(len(times))
        assert victim.run("TABLE t") == [[1 + sum(counts)]]
        print(f"{phase}: {len(times)} commits, median {statistics.median(times):.3f} s, longest {max(times):.3f} s")

    commit_until("quiet", lambda: True)
    spin = "for _ in range(200): subprocess.Popen(['sh', '-c', 'kill -STOP $$; while :; do :; done', 'spinner'])"
    assert "BlockingIOError" in hostile.attack(spin)
    spinners = set(map(int, (group / "cgroup.procs").read_text().split())) - {hostile.pid}
    wait_until(lambda: all(") T" in Path(f"/proc/{pid}/stat").read_text() for pid in spinners))
    throttled = counter("cpu.stat", "nr_throttled")
    for pid in spinners:
        os.kill(pid, signal.SIGCONT)
    wait_until(lambda: counter("cpu.stat", "nr_throttled") > throttled)
    commit_until(f"{len(spinners)} busy processes", lambda: True)
    assert "PermissionError" in hostile.attack(f"open('{victim.data}/control.json')")
    for pid in sorted(spinners)[2:]:
        os.kill(pid, signal.SIGKILL)
    (hostile.data / "attack").write_text("kept = []\nwhile True: kept.append(b'x' * (1 << 20))")
    os.kill(hostile.pid, signal.SIGRTMAX)
    commit_until("out of memory", lambda: not group.exists())
    assert f"oom_memcg=/{group.relative_to('/sys/fs/cgroup')}" in shell("dmesg")
    assert hostile.run("TABLE t") == [[1]]


if __name__ == "__main__":
    os.umask(0o022)
    shell("systemctl stop boreal-serve")
    shutil.rmtree(SERVICE, ignore_errors=True)
    KMS_KEY.write_bytes(os.urandom(32))
    try:
        globals()[sys.argv[1]]()
    except BaseException:
        print(shell("journalctl -u boreal-serve -n 40 -o cat"))
        raise
    print("passed")
