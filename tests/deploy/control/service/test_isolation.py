"""The service distrusts what a cluster sends, and refuses settings that it cannot enforce.

Method: play the cluster's end of a channel or socket. `tests.hosts.test_isolation` has the tests that need systemd.
"""

from __future__ import annotations

import asyncio
import math
import os
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest

from deploy.control.service import broker
from deploy.control.service.channel import CLUSTER_CODEC, MESSAGE_BYTES_MAX, SERVICE_CODEC, Forked, Status, Stopped
from deploy.control.service.child import Child
from deploy.control.service.clusters import ClusterStore
from deploy.control.service.isolation import Reencryption
from deploy.control.service.processes import SystemProcesses
from deploy.control.service.settings import ServiceSettings
from deploy.server.admin.api import SOCKET_NAME
from deploy.server.backup.encryption import EncryptingTarget, new_key, parse_identities
from deploy.server.backup.target import open_target
from deploy.server.config import ConfigError
from frontend.offload.channel import PICKLE, Channel
from tests.deploy.control.machines import using_processes
from tests.deploy.control.service.aws import Service

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

FORGED = {
    "pickle": PICKLE.encode(Status(None, 0)),
    "unknown": CLUSTER_CODEC.encode("text"),
    "sleep time": CLUSTER_CODEC.encode(Status(math.nan, 0)),
    "wake time": CLUSTER_CODEC.encode(Stopped(math.nan)),
    "nested": b"\x92\xa1x" + b"\x91" * 20_000,
    "long": b"",
}


@pytest.mark.parametrize("name", FORGED)
def test_an_invalid_message_kills_its_sender_and_no_other_process(name: str) -> None:
    async def follow(channel: Channel) -> list[object]:
        with using_processes(SystemProcesses(Mock())):
            return [type(message) async for message in Child(channel, 1).messages()]

    channel, theirs = Channel.pair(SERVICE_CODEC)
    sender, other = (subprocess.Popen(["cat"], stdin=subprocess.PIPE) for _ in range(2))
    with theirs, sender, other:
        for process in (sender, other):
            Channel(theirs, CLUSTER_CODEC).send(Forked(process.pid))
        frame = (len(FORGED[name]) or MESSAGE_BYTES_MAX + 1).to_bytes(8) + FORGED[name]
        socket.send_fds(theirs, [frame], [0])
        assert asyncio.run(follow(channel)) == [Forked, Forked]
    assert (sender.returncode, other.returncode) == (-9, 0)


def test_what_cannot_be_enforced_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cluster_tasks_max requires isolate_accounts"):
        ServiceSettings(cluster_tasks_max=100).cluster_config()
    tmp_path.chmod(0o700)
    with pytest.raises(ConfigError, match=r"lacks CAP_|other users cannot enter"):
        ClusterStore(ServiceSettings(data_directory=str(tmp_path / "service"), isolate_accounts=True))


@as_root
@pytest.mark.parametrize("prefix", ["base_prefix", "prefix"])
@pytest.mark.parametrize("path", ["private/python", "private/to-public", "to-private"])
def test_a_python_that_accounts_cannot_read_is_refused(prefix: str, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        (root := Path(name)).chmod(0o711)
        (root / "private").mkdir(0o700)
        (root / "private/python").mkdir()
        (root / "private/python").chmod(0o755)  # whatever the umask is
        (root / "private/to-public").symlink_to("/usr")
        (root / "to-private").symlink_to("private/python")
        monkeypatch.setattr("deploy.control.service.isolation._ROOT", Path("/usr"))
        for each in ("base_prefix", "prefix"):
            monkeypatch.setattr(sys, each, str(root / path) if each == prefix else "/usr")

        with pytest.raises(ConfigError, match=rf"lacks CAP_|other users cannot enter {root}/private,"):
            ClusterStore(ServiceSettings(data_directory=str(root / "service"), isolate_accounts=True))


def test_the_broker_does_not_open_a_file_of_the_kernel(tmp_path: Path) -> None:
    """A process owns its uid_map, and becomes root if the service writes that for it."""
    service = Mock(**{"isolation.user_id.return_value": os.geteuid()})
    with (tmp_path / "object").open("wb") as plain, Path("/proc/self/uid_map").open("rb") as special:
        broker._Call(service, Mock(), [plain.fileno()], Mock()).get_object("token", "name")
        with pytest.raises(PermissionError, match="not a regular file"):
            broker._Call(service, Mock(), [special.fileno()], Mock()).get_object("token", "name")


def test_a_confined_restore_needs_only_keys_of_its_own(tmp_path: Path) -> None:
    (own, recipient), (wrapped, for_kms), content = new_key(), new_key(), os.urandom(300_000)
    service, (operators, for_operator) = Mock(open_target=open_target), new_key()
    reencryptions = {"token": Reencryption((operators,), recipient)}
    service.isolation = Mock(backup_targets={"token": str(tmp_path)}, reencryptions=reencryptions, writing_tokens=set())
    service.store.directory.return_value = tmp_path
    service.isolation.user_id.return_value, target = os.geteuid(), open_target(str(tmp_path))
    for public, secret in ((for_operator, own), (for_kms, wrapped)):
        EncryptingTarget(target, [public]).put("saved.age", [content])
        with (tmp_path / "copy.age").open("wb") as file:
            (call := broker._Call(service, Mock(), [file.fileno()], Mock())).get_object("token", "saved.age")
            with pytest.raises(PermissionError, match="may not write"):
                call.put_object("token", "foreign.age")
            with pytest.raises(PermissionError, match="may not write"):
                call.remove_objects("token", ["saved.age"])
        assert EncryptingTarget(target, (), parse_identities(secret, "")).read("copy.age") == content


@pytest.mark.release
@as_root
def test_a_branch_by_root_reads_only_what_the_account_may_read(tmp_path: Path) -> None:
    def run_branch(name: str) -> int:
        command = [sys.executable, "-m", "deploy.cli", "data", "branch", str(tmp_path / name), "--from", str(data)]
        return subprocess.run(command, check=False).returncode

    def answer(listening: socket.socket, body: bytes) -> None:
        with listening.accept()[0] as client:
            client.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
            while client.recv(1000):
                pass

    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        with Service(Path(directory), isolate_accounts=True) as service, socket.socket(socket.AF_UNIX) as forged:
            cluster = service.client().create_cluster()
            with service.connect(cluster) as connection:
                connection.execute("CREATE TABLE t AS SELECT 1")
            data = service.directory / "clusters" / cluster["identifier"] / "data"
            honest_status = run_branch("honest")
            point = {"position": 1, "commit_ts": 1, "hash": bytes(32), "lsn": 1, "timelines": [], "writes": []}
            point["path"] = str(service.directory / "tls")
            (data / SOCKET_NAME).unlink()
            forged.bind(str(data / SOCKET_NAME))
            (data / SOCKET_NAME).chmod(0o666)
            os.seteuid(data.stat().st_uid)
            try:
                forged.listen()
            finally:
                os.seteuid(0)
            threading.Thread(target=answer, args=(forged, msgspec.json.encode(point)), daemon=True).start()
            run_branch("forged")
    assert [(each, each.stat().st_uid) for each in tmp_path.rglob("ca.key")] == []
    assert honest_status == 0


def test_a_node_reads_its_own_archive_and_writes_only_as_its_uploader(tmp_path: Path) -> None:
    service = Mock(open_target=open_target, archive_of=lambda folder: str(tmp_path / folder))
    service.isolation.uploaders = {"other"}
    for folder in ("own", "other"):
        EncryptingTarget(open_target(str(tmp_path / folder))).put(f"events/{folder}", [b""])
    call = broker._Call(service, Mock(identifier="own", backup_folder="own"), [], Mock())
    with pytest.raises(PermissionError):
        call.remove_objects("", ["events/own"])
    assert [item.name for item in call.list_objects("", "")] == ["events/own"]
    service.isolation.uploaders = {"own"}
    call.remove_objects("", ["events/own"])
    assert not call.list_objects("", "")
