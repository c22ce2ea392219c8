"""Encryption at rest with real nodes, file systems and key management services.

Method: write marked values, and search the raw image of the disk and the backup for them. A node without a key is the
control. The tests need root, to mount the image.
"""

from __future__ import annotations

import json
import os
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from deploy.hosts import probe
from deploy.server.keys import directory, fscrypt
from deploy.server.keys.kms import EncryptionError
from tests.deploy.server.keys.places import Disk, Kms, boreal, eventually, key_file, moto, mounted_disk, vault
from tests.server import ScaleOut, Server

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

ROW, KEY, INDEXED, SORTED, LARGE = MARKS = (
    "r7Qx2LmV9zKd",
    "k4Wn8JpT3yHc",
    "i6Bv1GsZ5uFe",
    "S9DA0RYE2OXN",
    "l3Ct7NqU8wPb",
)
SMALL = {"journal_segment_bytes": str(1 << 20), "transaction_memory_bytes": str(1 << 16), "journal_compressed": "false"}


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    with mounted_disk(tmp_path) as mounted:
        yield mounted


@pytest.fixture
def node(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """Return a node that has not started. Its log and the system's temporary files are on the disk too."""
    monkeypatch.setenv("TMPDIR", str(disk.path))
    server = Server(disk.path, **SMALL)
    yield server
    server.kill()


def _rows(node: Server) -> list[tuple[object, ...]]:
    with node.connect() as connection:
        return connection.execute("SELECT * FROM t ORDER BY 1").fetchall()


def _fill(node: Server) -> None:
    with node.connect() as connection:
        connection.execute("CREATE TABLE t (k text PRIMARY KEY, i text UNIQUE, v text)")
        connection.execute("INSERT INTO t VALUES (%s, %s, %s)", (KEY, INDEXED, ROW))


def _problems(node: Server) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/status") as response:
        return " ".join(json.load(response).get("problems", ()))


def _is_locked(data: Path) -> bool:
    return "journal" not in os.listdir(data)


@pytest.mark.parametrize("is_encrypted", [True, False])
def test_marked_values_on_the_disk(disk: Disk, node: Server, tmp_path: Path, is_encrypted: bool) -> None:
    uri = key_file(tmp_path / "key") if is_encrypted else ""
    node.settings["kms_key"] = uri
    node.start()
    _fill(node)
    with node.connect() as connection, connection.transaction(force_rollback=True):
        connection.execute("SET work_mem = '64kB'")
        body = "repeat(md5(g::text), CASE WHEN mod(g, 100) = 0 THEN 200 ELSE 1 END)"  # Long ones go to a log.
        for first in range(0, 60_000, 10_000):  # more than the spill's own write buffer holds
            rows = f"SELECT g, g, %s || {body} FROM generate_series({first}, {first + 9999}) g"
            connection.execute(f"INSERT INTO t {rows}", (LARGE,))
        eventually(lambda: any(path.stat().st_size for path in (node.data / "transactions").rglob("*.sst")))
        connection.execute(
            f"DECLARE c CURSOR FOR SELECT upper('{SORTED.lower()}' || md5(g::text)) FROM generate_series(1, 9000) g "
            "ORDER BY 1"
        )
        connection.execute("FETCH 1 FROM c")
        assert disk.readable(MARKS) == (set() if is_encrypted else set(MARKS))  # while the spill files exist
    boreal("data", "backup", disk.path / "backup", "--data", node.data, "--base")
    backed_up = b"".join(path.read_bytes() for path in (disk.path / "backup").rglob("*") if path.is_file())
    assert (ROW.encode() in backed_up) != is_encrypted
    if not is_encrypted:
        return
    assert node.process is not None
    assert int(Path(f"/proc/{node.process.pid}/coredump_filter").read_text(), 16) == 0
    assert node.stop() == 0
    boreal("auth", "key", "lock", "--data", node.data)
    assert _is_locked(node.data)
    assert node.verify()["ok"]
    assert "kms_key: must be set" in boreal("start", "--data", node.data, status=1)
    node.directory = disk.path / "restored"
    boreal("data", "restore", disk.path / "backup", "--data", node.data, "--kms-key", uri)
    node.start()
    assert _rows(node) == [(KEY, INDEXED, ROW)]
    assert node.stop() == 0
    assert not disk.readable(MARKS)


@pytest.mark.parametrize("service", [moto, vault])
def test_life_of_a_key(
    node: Server,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    service: Callable[[pytest.MonkeyPatch], AbstractContextManager[Kms]],
) -> None:
    backup = tmp_path / "backup"
    with service(monkeypatch) as kms:
        node.settings |= {"kms_key": kms.uri, "kms_check_seconds": "0.5"}
        node.start()
        _fill(node)
        boreal("data", "backup", backup, "--data", node.data)

        uri, retire_old = kms.rotate()
        boreal("auth", "key", "rotate", "--data", node.data, "--kms-key", uri)
        assert (f"--kms-key {uri}" in _problems(node)) == (uri != node.settings["kms_key"])
        boreal("auth", "key", "rotate-backup", backup, "--kms-key", uri)
        retire_old()
        boreal("data", "backup", backup, "--data", node.data)
        node.settings["kms_key"] = uri

        with kms.silent():
            eventually(lambda: "unless its KMS answers" in _problems(node))
            with node.connect() as connection:
                connection.execute("INSERT INTO t VALUES ('z', 'z', 'last')")
        eventually(lambda: "KMS" not in _problems(node))

        kms.allow(uri, False)
        assert node.process is not None
        assert node.process.wait() == fscrypt.EXIT_KEY
        assert _is_locked(node.data)
        assert "in use" not in node.log.read_text()
        assert "was refused" in boreal("start", "--data", node.data, "--kms-key", uri, status=fscrypt.EXIT_KEY)
        assert "was refused" in boreal("data", "restore", backup, "--data", tmp_path / "restored", status=1)

        kms.allow(uri, True)
        assert "verified" in boreal("data", "backup", "verify", backup)
        node.settings["kms_grace_seconds"] = "0"
        node.settings["kms_check_seconds"] = "3"
        node.start()
        assert _rows(node) == [(KEY, INDEXED, ROW), ("z", "z", "last")]
        with kms.silent():
            assert node.process.wait() == fscrypt.EXIT_KEY
        assert _is_locked(node.data)
        assert "grace period" in node.log.read_text()


def test_revocation_stops_every_role(disk: Disk, tmp_path: Path) -> None:
    file = tmp_path / "key"
    settings = {"kms_key": key_file(file), "kms_check_seconds": "0.5", "range_replicas": "1", **SMALL}
    cluster = ScaleOut(disk.path, storage_nodes=1, gateways=0, **settings)
    gateway = cluster.new_gateway()
    with cluster:
        _fill(gateway)
        file.rename(tmp_path / "away")
        for node in cluster.nodes:
            assert node.process is not None
            assert node.process.wait() == fscrypt.EXIT_KEY
            assert "lock" not in os.listdir(node.data)
            assert "except for files" not in node.log.read_text()
        cluster.kill()
        (tmp_path / "away").rename(file)
        cluster.start()
        assert _rows(gateway) == [(KEY, INDEXED, ROW)]
        assert not disk.readable(MARKS)


def test_existing_directory_is_encrypted(node: Server, disk: Disk, tmp_path: Path) -> None:
    node.start()
    _fill(node)
    uri = key_file(tmp_path / "key")
    with pytest.raises(EncryptionError, match="not encrypted"):
        directory.unlock(node.data, uri)
    assert "in use" in boreal("auth", "key", "encrypt", "--data", node.data, "--kms-key", uri, status=1)
    assert node.stop() == 0
    with pytest.raises(EncryptionError, match="refused"):
        directory.encrypt_existing(node.data, f"{uri}.missing")
    node.data.with_suffix(".encrypting").mkdir()  # as after a crash
    boreal("auth", "key", "encrypt", "--data", node.data, "--kms-key", uri)
    assert not node.data.with_suffix(".encrypting").exists()
    assert not disk.readable(MARKS)
    assert fscrypt.remove_key(node.data)
    assert _is_locked(node.data)
    node.settings["kms_key"] = other = key_file(tmp_path / "other")
    node.start()
    assert directory.kms_key_of(node.data) == other
    assert _rows(node) == [(KEY, INDEXED, ROW)]


def test_owner_can_lock_what_root_has_unlocked(disk: Disk, tmp_path: Path) -> None:
    data, owner = disk.path / "data", 65534
    data.mkdir()
    os.chown(data, owner, owner)
    directory.unlock(data, key_file(tmp_path / "key"))
    (data / "journal").mkdir()
    here = Path.cwd()
    os.chdir(disk.path)  # the directories above it are closed to other users
    try:
        identifier = fscrypt.key_identifier(data) or b""
        os.seteuid(owner)
        fscrypt._ioctl(Path(), fscrypt._REMOVE_KEY, b"\2" + bytes(7) + identifier + bytes(40))
    finally:
        os.seteuid(0)
        os.chdir(here)
    assert _is_locked(data)


def test_the_probe_of_a_host_finds_encryption(disk: Disk) -> None:
    assert probe._can_encrypt(str(disk.path))


def test_file_system_without_encryption(tmp_path: Path) -> None:
    with mounted_disk(tmp_path, "^encrypt") as disk:
        output = boreal("start", "--data", disk.path / "data", "--kms-key", key_file(tmp_path / "key"), status=1)
        assert "tune2fs -O encrypt" in output
        assert not os.listdir(disk.path / "data")
        assert not probe._can_encrypt(str(disk.path))
