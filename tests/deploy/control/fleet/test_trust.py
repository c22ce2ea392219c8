"""Checks whom hosts and nodes accept, with TLS handshakes in memory."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from deploy.control.fleet.admission import removal
from deploy.control.fleet.host_keys import LINK, HostKey
from deploy.control.fleet.identity import check_host_key
from deploy.control.fleet.state import ADMISSIONS, Admission, Changes, Host, State
from deploy.control.fleet.trust import Trust
from deploy.control.service.fleet_keys import FleetKeys
from deploy.server.certificates import following_peer_contexts
from deploy.server.config import ConfigError
from journal.durable_files import replace_file

KEYS = FleetKeys.parse("00" * 32)
RECORD = Host(name="a", region="", zone="", address="", port=0)
Contexts = tuple[ssl.SSLContext, ssl.SSLContext]


def accepts(own: Contexts, other: Contexts, name: str = LINK) -> bool:
    """Check whether a client with the contexts `own` accepts a server."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = own[1].wrap_bio(down, up, server_hostname=name), other[0].wrap_bio(up, down, server_side=True)
    for each in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            each.do_handshake()
    try:
        client.do_handshake()
    except ssl.SSLError:
        return False
    return True


@pytest.fixture
def state(tmp_path: Path) -> Iterator[State]:
    HostKey("own").write(tmp_path)
    with contextlib.closing(State(tmp_path, KEYS)) as opened:
        yield opened


@pytest.fixture
def accepted(tmp_path: Path, state: State) -> Callable[..., list[bool]]:
    """Return a function that commits changes, and then says which of some hosts are accepted."""
    trust = Trust(tmp_path, state)
    (other := tmp_path / "other").mkdir()

    def check(changes: Changes, *keys: HostKey) -> list[bool]:
        asyncio.run(state.apply(state.encode(state.version + 1, changes)))
        trust.update()
        found = []
        for key in keys:
            key.write(other)
            found.append(accepts(trust.contexts, key.contexts(other)))
        return found

    return check


def admission(key: HostKey) -> Changes:
    return {(ADMISSIONS.name, key.name): Admission(key.certificate)}


def test_a_removal_also_ends_the_certificates_that_the_fleet_has_not_recorded(
    state: State, accepted: Callable[..., list[bool]]
) -> None:
    first, recorded, unrecorded, impostor = hosts = [HostKey(name) for name in ("a", "b", "c", "b")]
    for each in (recorded, unrecorded, impostor):
        each.certificate = first.admit(each.certificate)
    assert accepted(admission(first) | admission(recorded), *hosts, HostKey("d")) == [True, True, True, False, False]
    assert accepted(removal(state, "a"), *hosts) == [False, True, False, False]


def test_a_recorded_certificate_needs_no_known_issuer(accepted: Callable[..., list[bool]]) -> None:
    """Release 0.2.0 gave upgraded hosts certificates from a CA that no host accepts any more."""
    issuer = HostKey("issuer")
    known, impostor, retired = hosts = [HostKey(name) for name in "aab"]
    for each in hosts:
        each.certificate = issuer.admit(each.certificate)
    assert accepted({("host", "a"): RECORD}, known) == [False]
    assert accepted(admission(known), known, impostor, retired) == [True, False, False]


def test_a_directory_without_a_host_key_is_told_what_to_do(state: State, tmp_path: Path) -> None:
    def advice_after(changes: Changes) -> str:
        asyncio.run(state.apply(state.encode(state.version + 1, changes)))
        with pytest.raises(ConfigError, match=r"has no host\.key") as refusal:
            check_host_key(tmp_path / "without", "a", state)
        return refusal.value.next_step

    assert "release 0.2.0 first" in advice_after({("host", "a"): RECORD})
    assert "boreal fleet join" in advice_after(admission(HostKey("a")))


def test_a_node_accepts_its_journal_on_the_hosts_in_its_file(tmp_path: Path) -> None:
    def node(host: HostKey, journal: str, *peers: HostKey) -> Contexts:
        authority, identity = files = [tmp_path / f"{host.name}-{journal}.{each}" for each in ("pem", "key")]
        texts = host.node_credentials(journal, ["node"], [each.certificate for each in peers])
        for file, text in zip(files, texts, strict=True):
            replace_file(file, text.encode())
        return following_peer_contexts(str(authority), str(identity), str(identity))

    a, b, c = map(HostKey, "abc")
    own, others = node(a, "x", b), [node(b, "x", a), node(c, "x", a), node(b, "y", a), node(a, "y")]
    assert [accepts(own, each, "node") for each in others] == [True, False, False, False]
    node(a, "x", c)
    assert [accepts(own, each, "node") for each in others] == [False, True, False, False]
