"""Nothing that an exposed credential has obtained may outlast a rotation or the removal of its host.

Method: obtain tokens, passwords and sessions from real fleets with the exposed credential, and try them afterwards.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import psycopg
import pytest
from click.testing import CliRunner

from deploy.control.fleet.commands import TOKEN, OnBehalf
from deploy.control.fleet.host_keys import HostKey
from deploy.control.fleet.identity import read_host
from deploy.control.fleet.links import call_on, open_endpoint, peer_at
from deploy.control.service.client import ServiceError
from deploy.tools.cli.main import main
from frontend.wire.auth.access_keys import AccessKey, AccessKeys
from tests.deploy.control.fleet.fleets import EAST, Fleet, until
from tests.deploy.control.fleet.test_rotation import command
from tests.deploy.control.service.aws import cluster_command, fetch
from tests.deploy.control.service.oidc import access_key_command

pytestmark = pytest.mark.timeout(900)
ROLE = "--issuer", "https://issuer.test", "--subject", "*"


def refuses(fleet: Fleet, token: str, number: int) -> bool:
    return "has been revoked" in command("join", token, "--config", fleet.config(number), status=1)


async def request_token(requester: Path, issuer: Path) -> str:
    """Ask the host in one directory for a token, with the key in another."""
    host = read_host(issuer)
    endpoint = open_endpoint(HostKey.read(requester).contexts(requester, [HostKey.read(issuer).certificate]))
    try:
        return await call_on(await endpoint.connect(peer_at((host.address, host.port))), TOKEN, OnBehalf())
    finally:
        await endpoint.close()


def remove(fleet: Fleet, number: int, data: Path) -> None:
    fleet.kill(number)
    words = ["fleet", "remove", fleet.name(number), "--data", str(data)]
    until(lambda: CliRunner().invoke(main, words).exit_code == 0)


@pytest.mark.slow
def test_a_token_ends_when_it_is_revoked_and_with_a_rotation(tmp_path: Path) -> None:
    fleet = Fleet(tmp_path, EAST, EAST)
    data = fleet.data(0)
    fleet.start(0)
    try:
        during, after = command("token", "--data", data), command("token", "--data", data)
        command("rotate", "--data", data)
        assert refuses(fleet, during, 1)
        command("rotate", "--finish", "--yes", "--data", data)
        assert not fleet.status().warnings
        assert refuses(fleet, after, 1)
        assert not (fleet.data(1) / "fleet.key").exists()

        revoked = command("token", "--data", data)
        listing = command("token", "--list", "--data", data)
        assert revoked[-32:] not in listing
        assert "1 unused token" in str(fleet.status().warnings)
        identifier = listing.splitlines()[-1].split()[0]
        command("token", "--revoke", identifier, "--data", data)
        assert refuses(fleet, revoked, 1)
        assert "no valid token" in command("token", "--revoke", revoked, "--data", data, status=1)
        command("join", command("token", "--data", data), "--config", fleet.config(1))
    finally:
        fleet.kill(0)


@pytest.mark.slow
def test_an_old_access_key_obtains_no_password_that_outlasts_it(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 3) as fleet:
        data, service = fleet.data(0), fleet.services[0]

        def url(name: str, key: AccessKey) -> str:
            return str(service.call("GetClusterUrl", key, name=name)["url"])

        cluster_command(data, "create", "shop")
        role = service.keys.find(access_key_command(data, "create", "role/app", *ROLE)["id"])
        assert role is not None
        old, temporary = service.key, role.new_session("web", 900)
        command("rotate", "--data", data)
        obtained = [url("shop", old), url("shop", temporary)]
        assert service.call("GetClusterUrl", old, name="shop")["endsWithRotation"]

        service.call("ResetClusterPassword", old, name="shop")
        obtained.append(url("shop", old))
        lasting = cluster_command(data, "url", "shop")  # a command on a host uses the new key
        until(lambda: old.id not in (data / "dsql.env").read_text())
        assert fetch(lasting, "SELECT 1") == fetch(obtained[-1], "SELECT 1")
        with psycopg.connect(obtained[-1], autocommit=True) as intruder:
            command("rotate", "--finish", "--yes", "--data", data)
            with pytest.raises(psycopg.Error):
                intruder.execute("SELECT pg_sleep(600)")

        assert obtained[0] == obtained[1]
        for each in obtained:
            with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
                fetch(each, "SELECT 1")
        for key in (old, temporary):
            with pytest.raises(ServiceError, match="invalid"):
                url("shop", key)
        assert fetch(lasting, "SELECT 1") == [(1,)]


@pytest.mark.release
def test_what_a_removed_host_has_obtained_ends_or_needs_a_confirmation(tmp_path: Path) -> None:
    fleet = Fleet(tmp_path, *[EAST] * 5)
    data = fleet.data(0)
    try:
        for number in range(3):
            fleet.start(number)
        fleet.settle()

        # The intruder has host 2. It asks another host for a token, adds host 3 and creates a role.
        token = asyncio.run(request_token(fleet.data(2), data))
        assert fleet.name(2) in command("token", "--list", "--data", fleet.data(1))
        command("join", command("token", "--data", fleet.data(2)), "--config", fleet.config(3))
        fleet.launch(3)
        role = access_key_command(fleet.data(2), "create", "role/intruder", *ROLE)["id"]
        remove(fleet, 2, data)
        unpublished = AccessKeys(fleet.data(2) / "access-keys.json").create("intruder")

        assert refuses(fleet, token, 4)
        for name in (fleet.name(3), role):
            assert f"boreal fleet confirm {name}" in str(fleet.status().warnings)
            assert name in command("rotate", "--data", data, status=1)
        access_key_command(data, "revoke", role)
        command("confirm", fleet.name(3), "--data", data)
        command("rotate", "--data", data)
        command("rotate", "--finish", "--yes", "--data", data)
        assert not fleet.status().warnings

        fleet.start(2)
        assert fleet.services[2].keys.find(unpublished.id) is None
    finally:
        fleet.kill(*fleet.services)
