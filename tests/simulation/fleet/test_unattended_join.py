"""A host joins by itself with a reusable token, which outlasts its issuer but none of the credentials behind it.

Method: `scenarios`, with the real commands. tests/deploy/test_containers.py has real processes and the variable.
"""

from __future__ import annotations

import asyncio
import shutil
import time

import pytest
from msgspec.structs import replace

from deploy.control.fleet import join_tokens
from deploy.control.fleet.admission import FleetUnreachable, JoinError, join
from deploy.control.fleet.join_tokens import token_id
from deploy.control.fleet.server import prepare_directory
from deploy.control.service.settings import ServiceSettings
from tests.simulation.fleet import fleet as simulation
from tests.simulation.fleet.fleet import DOMAIN, EAST, REGIONS, Host, run_on
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.scenarios import Fleet, boreal, until
from tests.simulation.fleet.test_operator_api import audited, deployed, source

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


def new_token(fleet: Fleet, number: int) -> str:
    return boreal("fleet", "token", "--reusable", "--data", fleet.data(number)).strip()


def id_of(token: str) -> str:
    return token_id(token.rpartition("/")[2].encode())


def start_with(fleet: Fleet, token: str) -> Host:
    """Start a new host that knows nothing of the fleet but the token."""
    host = fleet.simulated.add_host(EAST)
    host.join_token, host.settings = token, replace(host.settings, fleet_seeds=())
    return host


def refusal(fleet: Fleet, token: str, domain: str = ServiceSettings().domain) -> JoinError:
    """Try once to join from the operator's computer, and return why that fails."""
    settings = ServiceSettings(data_directory=str(fleet.root / "intruder"), fleet_host="10.9.9.9", domain=domain)
    prepare_directory(settings)
    with pytest.raises(JoinError) as caught:
        run_on(fleet.simulated.operator, lambda: asyncio.run(join(settings, token)))
    assert not settings.fleet_key_file.exists()
    return caught.value


def assert_ended(fleet: Fleet, token: str) -> None:
    error = refusal(fleet, token)
    assert not isinstance(error, FleetUnreachable), error
    assert "has been revoked" in str(error)


@pytest.mark.slow
@simulated
def test_a_token_outlasts_restarts_and_its_issuer_until_it_is_revoked() -> None:
    with Fleet(EAST, EAST, EAST) as fleet:
        token = new_token(fleet, 0)
        assert f"not domain {DOMAIN}" in str(refusal(fleet, token, DOMAIN))
        fleet.power_off(0, 1, 2)

        # The host waits while no host runs, and then while there is no quorum.
        first = start_with(fleet, token)
        time.sleep(5.0)
        fleet.start(1)
        time.sleep(20.0)
        assert not first.settings.fleet_key_file.exists()
        fleet.start(2)
        until(lambda: first.is_serving)
        second = start_with(fleet, token)
        until(lambda: second.is_serving)

        data = "--data", fleet.data(1)
        assert id_of(token) in boreal("fleet", "token", "--list", *data)
        boreal("fleet", "token", "--revoke", id_of(token), *data)
        assert id_of(token) not in boreal("fleet", "token", "--list", *data)
        assert_ended(fleet, token)

        # The hosts that have joined stay, and need the token no more, but a rotation would not end an intruder's.
        name = first.name
        first.stop()
        first.start()
        until(lambda: first.is_serving)
        assert first.name == name
        assert boreal("fleet", "rotate", *data, status=1).count(f"token {id_of(token)}, which is revoked") == 2

        for action in ("CreateJoinToken", "JoinHost", "RevokeJoinToken"):
            assert id_of(token) in str(audited(fleet, action))
        for secret in token.split("/")[1:]:
            assert not [it for it in fleet.root.rglob("*") if it.is_file() and secret.encode() in it.read_bytes()]


@pytest.mark.release
@simulated
def test_a_token_ends_with_what_it_was_obtained_with() -> None:
    with deployed(EAST, EAST, EAST, EAST, EAST) as fleet:
        of_drained, of_removed = new_token(fleet, 3), new_token(fleet, 4)
        boreal("fleet", "drain", fleet.name(3), "--data", fleet.data(0))
        state, names = lambda: fleet.simulated.state, (fleet.name(3), fleet.name(4))
        until(lambda: not state().node_counts[names[0]])
        fleet.stop(3)
        until(lambda: names[0] not in state().hosts)
        fleet.stop(4)
        boreal("fleet", "remove", names[1], "--data", fleet.data(0))
        assert_ended(fleet, of_removed)
        joined = start_with(fleet, of_drained)
        until(lambda: joined.is_serving)

        boreal("fleet", "rotate", "--data", fleet.data(0))
        assert_ended(fleet, of_drained)


@pytest.mark.release
@simulated
def test_a_token_ends_with_the_operators_key() -> None:
    with deployed(*REGIONS) as fleet:
        source(fleet)
        token = boreal("fleet", "token", "--reusable").strip()
        assert fleet.services[0].key.id in boreal("fleet", "token", "--list")
        boreal("auth", "access-key", "revoke", fleet.services[0].key.id, "--data", fleet.data(0))
        assert_ended(fleet, token)


@pytest.mark.release
@simulated
def test_the_secret_goes_only_to_a_host_that_proves_its_fleet() -> None:
    with Fleet(EAST, EAST, EAST) as fleet:
        addresses, _, secret = new_token(fleet, 0).split("/")
        other_proof_key = new_token(fleet, 0).split("/")[1]
        assert "is not of the token's fleet" in str(refusal(fleet, f"{addresses}/{other_proof_key}/{secret}"))


@pytest.mark.parametrize("was_alone", [False, True])
@pytest.mark.release
@simulated
def test_an_old_disk_image_brings_no_revoked_token_back(was_alone: bool) -> None:
    patches = pytest.MonkeyPatch()  # The run has a process of its own.
    patches.setattr(join_tokens, "TOKEN_SECONDS", 10.0)
    if was_alone:  # Its system cluster has one member, which is a quorum, but never a clean status.
        patches.setattr(simulation.Fleet, "settle", lambda own: until(lambda: own.serving))

    with Fleet(*[EAST] * (1 if was_alone else 3)) as fleet:
        token, image = new_token(fleet, 0), fleet.root / "image"
        fleet.stop(0)
        shutil.copytree(fleet.data(0), image, ignore=shutil.ignore_patterns("*.sock", ".s.PGSQL*"))
        fleet.start(0)
        boreal("fleet", "token", "--revoke", token, "--data", fleet.data(0))

        fleet.power_off(*fleet.services)
        shutil.rmtree(fleet.data(0))
        image.rename(fleet.data(0))
        time.sleep(join_tokens.TOKEN_SECONDS)
        fleet.start(0)
        assert isinstance(refusal(fleet, token), FleetUnreachable)
        if not was_alone:
            fleet.start(1, 2)
            fleet.settle()
            assert_ended(fleet, token)
