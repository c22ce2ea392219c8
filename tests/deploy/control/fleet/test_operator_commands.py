"""Every command either works from the operator's machine, or is known to need a host.

The commands run with nothing but a `dsql.env` and its CAs, against a real service over TLS. Its first listed host
refuses connections, so each command must also go on to the next.
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from deploy.control.fleet.commands import START_ROTATION, STATUS, ask
from deploy.control.service.client import READY_PATH, HostAddress, ServiceClient, ServiceError, hosts_variables
from deploy.control.service.settings import Addresses
from deploy.server.certificates import LocalTls
from deploy.server.client_environment import exports, read_exports
from deploy.tools.cli.fleet_admin import FleetAdmin
from deploy.tools.cli.main import main
from loadtest.target import free_ports
from tests.deploy.control.service.aws import Service

pytestmark = pytest.mark.long

ADMINISTRATION = {
    "status": ("", "east1"),
    "cluster create": ("shop", "postgresql://"),
    "sql": ("shop -c SELECT(6*7)", "42"),
    "service sql": ("shop -c SELECT(6*7)", "42"),
    "service bill": ("--by cluster", "Total"),
    "service restore-cluster": ("/missing", "holds no backup"),
    "data history erase": ("--cluster shop --before now --yes --timeout 0", "erasing the history before"),
    "fleet status": ("shop", "full (member)"),
    "fleet quota": ("222222222222 clusters=77", "77"),
    "fleet prices": ("prices.toml", "set the prices"),
    "fleet suspend": ("shop", "suspended"),
    "fleet resume": ("shop", "resumed"),
    "fleet unlock": ("shop", "removed the policy"),
    "fleet token": ("", "127.0.0.1:"),
    "fleet drain": ("east1 --cancel", "east1 takes nodes again"),
    "fleet remove": ("east1", "host east1 is running"),
    "fleet confirm": ("east1", "is not a host or role that needs"),
    "fleet logs": ("east1", "east1"),
    "fleet bundle": ("", "1 of 1 hosts"),
    "fleet renew": ("", "renewed"),
    "fleet save-key": ("saved.key", "saved"),
    "auth access-key create": ("tenant --account 222222222222", "secret"),
    "auth access-key list": ("", "user/tenant"),
    "auth access-key revoke": ("MISSING", "there is no access key"),
    "fleet restart": ("", "east1 is up"),
    "fleet delete-cluster": ("shop --yes", "deleted cluster"),
}
"""In the order in which they run: the arguments, and what only the fleet can have answered."""
ELSEWHERE = ("fleet rotate", "fleet console")
"""These have tests of their own."""
CLIENTS = (
    "cluster ", "service ", "stream", "load", "mcp", "auth token", "data export", "data import", "data undo",
    "data usage", "data history show",
)  # fmt: skip
"""These find a fleet as `cluster create` or `sql` does."""
LOCAL = (
    # They install a fleet, or start and stop processes on this machine.
    "fleet check", "fleet deploy", "fleet upgrade", "fleet package", "fleet restore", "fleet init", "fleet join",
    "fleet recover", "fleet move", "fleet trial", "serve", "start", "stop", "demo", "sandbox ",
    # They work on a bucket, or on the files of one node.
    "data backup ", "data branch", "data restore", "data salvage", "data scrub", "data verify",
    "node ", "auth cert ", "auth key ",
)  # fmt: skip


def run(words: str) -> str:
    return CliRunner().invoke(main, words.split(), catch_exceptions=False).output


def source() -> None:
    os.environ.update(read_exports(Path("fleet/dsql.env")))


@pytest.fixture
def service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Service]:
    """Start a host, and change to a directory that has what `boreal fleet deploy` writes."""
    api_port, pg_port, fleet_port, closed_port = free_ports(4)
    settings = {"api_port": api_port, "pg_port": pg_port, "fleet_port": fleet_port, "log_level": "info"}
    with Service(tmp_path, api_host="0.0.0.0", fleet_host="127.0.0.1", host_name="east1", **settings) as started:
        kept, own = tmp_path / "laptop/fleet", LocalTls.of(started.directory / "tls")
        kept.mkdir(parents=True)
        variables = read_exports(started.directory / "dsql.env")
        variables["DSQL_PGSSLROOTCERT"] = str(shutil.copy(own.ca_file, kept))
        variables["AWS_CA_BUNDLE"] = str(shutil.copy(own.bundle_file, kept))
        hosts = HostAddress("127.0.0.1", closed_port, closed_port), HostAddress("127.0.0.1", api_port, pg_port)
        variables |= hosts_variables(variables["AWS_ENDPOINT_URL_DSQL"], hosts) | {"DSQL_PGPORT": str(closed_port)}
        (kept / "dsql.env").write_text(exports(variables))

        monkeypatch.chdir(kept.parent)
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        yield started


def test_no_command_is_forgotten() -> None:
    def names(group: click.Group, prefix: str) -> Iterator[str]:
        for name, command in group.commands.items():
            yield from names(command, f"{prefix}{name} ") if isinstance(command, click.Group) else [prefix + name]

    unknown = {each for each in names(main, "") if not each.startswith((*ELSEWHERE, *CLIENTS, *LOCAL))}
    assert unknown <= ADMINISTRATION.keys(), (
        "use `fleet_admin` and add the command to ADMINISTRATION, or list it as LOCAL"
    )


def test_administration_needs_only_the_operators_files(service: Service) -> None:
    Path("prices.toml").write_text("million_dpus = 3.0")
    for command, (arguments, expected) in ADMINISTRATION.items():
        assert expected in run(f"{command} {arguments}"), command

    assert Path("saved.key").read_text() == (service.directory / "fleet.key").read_text()
    assert "not an earlier copy" in run("fleet save-key prices.toml")
    assert "FleetEraseHistory" in (service.directory / "audit.log").read_text()
    assert "last key of an operator" in run(f"auth access-key revoke {service.key.id}")
    assert "works on the files of a host" in run("data backup take bucket --cluster shop")

    # Each change is in the audit log with its key, and no secret is.
    text = (service.directory / "audit.log").read_text()
    entries = [each for each in map(json.loads, text.splitlines()) if each["eventName"].startswith("Fleet")]
    changes = [each for each in entries if not each["readOnly"]]
    assert {"FleetRestart", "FleetCreateAccessKey", "FleetSaveKey"} <= {each["eventName"] for each in changes}
    assert {each["userIdentity"]["accessKeyId"] for each in changes} == {service.key.id}
    assert not any(each.secret in text for each in service.keys.all())


def test_a_rotation_renews_the_operators_files(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    old_ca, real_ask = Path("fleet/ca.pem").read_text(), FleetAdmin.ask

    def lose_reply(admin: FleetAdmin, kind: Any, body: object) -> object:
        result = real_ask(admin, kind, body)
        if kind is START_ROTATION:
            raise ServiceError("the reply is lost", "")
        return result

    with monkeypatch.context() as patch:
        patch.setattr(FleetAdmin, "ask", lose_reply)
        assert "the reply is lost" in run("fleet rotate")
    assert "new access key" in run("fleet rotate")
    assert len((service.directory / "fleet.key").read_text().splitlines()) == 2, "there was a second rotation"

    # The old key may be a thief's. It obtains nothing that lasts, and cannot lock the operator out.
    for words in (
        "fleet rotate",
        "fleet rotate --finish --yes",
        "fleet token",
        "fleet save-key k",
        "auth access-key create x",
    ):
        assert "ends with the rotation" in run(words), words
    assert "last key" in run(f"auth access-key revoke {read_exports(Path('fleet/dsql.env'))['AWS_ACCESS_KEY_ID']}")
    assert "east1" in run("status")

    source()
    assert "finished" in run("fleet rotate --finish --yes")
    assert Path("fleet/ca.pem").read_text().count("BEGIN") == 1
    assert Path("fleet/ca.pem").read_text() != old_ca
    assert "east1" in run("status")
    assert service.key.secret not in (service.directory / "audit.log").read_text()
    assert os.environ["AWS_SECRET_ACCESS_KEY"] not in (service.directory / "audit.log").read_text()
    assert "rotat" not in str(ask(service.directory, STATUS, True).warnings)

    monkeypatch.setenv("AWS_ACCESS_KEY_ID", service.key.id)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", service.key.secret)
    assert "security token" in run("status")


def test_a_change_goes_to_one_host_and_a_read_to_the_next() -> None:
    """Both hosts say that they are ready, and then close the connection after they have read a request."""
    received: list[bytes] = []

    def serve(listener: socket.socket) -> None:
        while line := (connection := listener.accept()[0]).recv(1 << 16):
            with connection:
                if READY_PATH.encode() in line:
                    connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                else:
                    received.append(line.split()[0])
        connection.close()

    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        threads = [threading.Thread(target=serve, args=(each,), daemon=True) for each in (one, other)]
        for each in threads:
            each.start()
        addresses = Addresses(api_url="http://fleet", region="r", pg_address="", pg_port=1, ca_file="")
        hosts = tuple(HostAddress(*each.getsockname(), 1) for each in (one, other))
        client = ServiceClient(addresses, "id", "secret", hosts=hosts)

        with pytest.raises(ServiceError) as raised:
            client.call("DeleteNamedCluster", name="shop")
        assert "may have been made" in raised.value.next_step
        with pytest.raises(ServiceError):
            client.call("ListNamedClusters")
        assert received == [b"DELETE", b"GET", b"GET"]

        for listener, thread in zip((one, other), threads, strict=True):
            socket.create_connection(listener.getsockname()).close()
            thread.join()
