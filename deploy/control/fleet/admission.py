"""Admits hosts to the fleet with one-time tokens, and removes them.

A token is ADDRESS:PORT/FINGERPRINT/SECRET. The joining host checks the fingerprint of the certificate at that address
before it sends the secret. Only the memory of the issuing host has the secret, so no disk or backup reveals a token.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import secrets
import ssl
import time
from pathlib import Path

import msgspec
from msgspec.structs import replace

from deploy.control.fleet.commands import REMOVE, TOKEN
from deploy.control.fleet.control import Control
from deploy.control.fleet.host_keys import JOIN, HostKey, fingerprint, name_in, peer_certificate
from deploy.control.fleet.identity import own_host
from deploy.control.fleet.links import Links, Unavailable
from deploy.control.fleet.state import ADMISSIONS, Admission, Changes, State
from deploy.control.fleet.tasks import EXPECTED
from deploy.control.fleet.trust import JOIN_HINT, Admissions, Trust
from deploy.control.service.audit import record_action
from deploy.control.service.fleet_keys import key_id
from deploy.control.service.settings import ServiceSettings
from deploy.server.config import ConfigError
from journal.durable_files import replace_file
from journal.frames import PeerReader, read_frame, write_frame

logger = logging.getLogger(__name__)

TOKEN_SECONDS = 3600.0
TOKENS_MAX = 1000
JOIN_SECONDS_MAX = 90.0
_REQUEST_BYTES_MAX = 4096


class JoinError(ConfigError):
    """This host is not in the fleet, or could not join it."""

    next_step = JOIN_HINT


class _Request(msgspec.Struct):
    """`fleet` identifies the first key that the joining host has from earlier, or is empty."""

    secret: bytes
    certificate: bytes
    address: str
    fleet: str


class _Reply(msgspec.Struct):
    refusal: str = ""
    keys: str = ""
    admissions: Admissions = Admissions()


async def join(settings: ServiceSettings, token: str) -> None:
    """Give a stopped host a new key, and have the fleet admit it. Raise JoinError, ConfigError or OSError."""
    if not (parts := re.fullmatch(r"(\S+):(\d{1,5})/(\w{32})/(\w{32})", token.strip())):
        raise JoinError("this is not a token")
    (address, port, expected, secret), own = parts.groups(), own_host(settings)
    fleet = key_id(settings.read_fleet_key().all[0]) if settings.fleet_key_file.exists() else ""
    key, tls = HostKey(own.name), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    try:
        async with asyncio.timeout(JOIN_SECONDS_MAX):
            reader, writer = await asyncio.open_connection(address, port, ssl=tls, server_hostname=JOIN)
            with contextlib.ExitStack() as closing:
                closing.callback(writer.transport.abort)
                if fingerprint(peer_certificate(writer)) != expected:
                    raise JoinError(f"the host at {address}:{port} is not the one that has issued the token")
                request = _Request(secret.encode(), key.certificate, f"{own.address}:{own.port}", fleet)
                write_frame(writer, msgspec.msgpack.encode(request))
                reply = msgspec.msgpack.decode(await read_frame(reader), type=_Reply)
    except (OSError, asyncio.IncompleteReadError) as error:
        raise JoinError(f"the host at {address}:{port} has not answered: {error!r}") from error
    if reply.refusal:
        raise JoinError(reply.refusal)
    key.certificate = reply.admissions.by_name[own.name].certificate
    reply.admissions.write(settings.directory)
    key.write(settings.directory)
    replace_file(settings.fleet_key_file, reply.keys.encode())


def absent(state: State) -> list[str]:
    """Return the hosts that are admitted, but have never started or have been given up as lost."""
    return [name for name, each in state.read(ADMISSIONS).items() if not (each.removed_under or name in state.hosts)]


def removal(state: State, name: str) -> Changes:
    """Return the change that ends a host's admission, if there is one to make."""
    old = state.read(ADMISSIONS).get(name, Admission())
    new = replace(old, removed_under=key_id(state.fleet_keys.current))
    return {} if old.removed_under else {(ADMISSIONS.name, name): new}


class HostAdmission:
    """Serves the requests that admit and remove hosts. `tls` is the context for `serve_join`."""

    def __init__(self, directory: Path, control: Control, links: Links, trust: Trust) -> None:
        self.tls = trust.key.contexts(directory)[0]
        self.tls.verify_mode = ssl.CERT_NONE
        self._directory = directory
        self._control = control
        self._state = control.state
        self._links = links
        self._trust = trust
        self._deadlines: dict[str, float] = {}  # by the hash of a token's secret
        links.serve(TOKEN, self._issue)
        links.serve(REMOVE, self._remove)

    async def commit(self, changes: Changes) -> None:
        """Commit a host's own changes like `Control.commit`. A drained host that they forget loses its admission."""
        hosts, own = self._state.hosts, self._links.name
        actions = {} if own in hosts or ("host", own) not in changes else {own: "AddHost"}
        for name in [name for (table, name), new in changes.items() if table == "host" and new is None]:
            ending = removal(self._state, name) if hosts[name].is_draining or name in self._trust.upgrading else {}
            actions[name] = "RemoveHost" if ending else "ForgetHost"
            changes = changes | ending
        await self._control.commit(changes)
        for name, action in actions.items():
            await asyncio.to_thread(record_action, self._directory, action, {"host": name}, actor=f"host/{own}")

    def contribution(self) -> Changes:
        """Return this host's admission if it comes from an earlier release, and the state lacks that."""
        name, (address, port) = self._links.name, self._links.present[self._links.name].address
        own = Admission(self._trust.key.certificate, f"{address}:{port}")
        return {(ADMISSIONS.name, name): own} if name in self._trust.upgrading else {}

    def warnings(self) -> list[str]:
        """Return a sentence for each host that has access without being in use."""
        found = dict.fromkeys(absent(self._state), "is not in use, but can still connect")
        found |= dict.fromkeys(self._trust.upgrading, "has no key of its own yet, so fleet.key still admits hosts")
        return [f"host {name} {what}; start it, or run `boreal fleet remove {name}`" for name, what in found.items()]

    async def serve_join(self, reader: PeerReader, writer: asyncio.StreamWriter) -> None:
        """Serve an unauthenticated connection of `join`."""
        try:
            request = msgspec.msgpack.decode(await read_frame(reader, _REQUEST_BYTES_MAX), type=_Request)
            reply = _Reply("the token has been used or has expired, or the host that has issued it has restarted")
            if self._deadlines.pop(fingerprint(request.secret), 0.0) > time.monotonic():
                reader.introduced()
                try:
                    reply = await self._admit(request)
                except EXPECTED as error:
                    reply = _Reply(str(error) or repr(error))
            write_frame(writer, msgspec.msgpack.encode(reply))
        except (asyncio.IncompleteReadError, ValueError, RecursionError, msgspec.MsgspecError) as error:
            logger.debug("dropped a request to join: %r", error)
        finally:
            writer.close()

    async def _issue(self, _: bool) -> str:
        secret, (address, port) = secrets.token_hex(16), self._links.present[self._links.name].address
        self._deadlines[digest := fingerprint(secret.encode())] = time.monotonic() + TOKEN_SECONDS
        if len(self._deadlines) > TOKENS_MAX:
            del self._deadlines[next(iter(self._deadlines))]
        await asyncio.to_thread(record_action, self._directory, "CreateJoinToken", {"token": digest[:8]})
        return f"{address}:{port}/{fingerprint(self._trust.key.certificate)}/{secret}"

    async def _admit(self, request: _Request) -> _Reply:
        state, name = self._state, name_in(request.certificate)
        if request.fleet not in ("", key_id(state.fleet_keys.all[0])):
            return _Reply("this directory has the fleet.key of another fleet; use an empty one")
        if name in self._links.present:
            return _Reply(f"this directory is a copy of that of host {name}, which is running; use an empty one")
        admission = Admission(self._trust.key.admit(request.certificate), request.address)
        await self._control.change(lambda: {(ADMISSIONS.name, name): admission} | self._draining(name, False))
        details = {"host": name, "address": request.address, "token": fingerprint(request.secret)[:8]}
        await asyncio.to_thread(record_action, self._directory, "JoinHost", details)
        if state.read(ADMISSIONS).get(name) != admission:
            return _Reply("the host was removed, or the fleet's key was rotated, while it was joining")
        return _Reply("", state.fleet_keys.text(), Admissions(state.version, dict(state.read(ADMISSIONS))))

    def _draining(self, name: str, is_draining: bool) -> Changes:
        host = self._state.hosts.get(name)
        return {} if host is None else {("host", name): replace(host, is_draining=is_draining)}

    async def _remove(self, wanted: str) -> list[str]:
        state = self._state

        async def work() -> str:
            addresses = {name: state.read(ADMISSIONS)[name].address for name in absent(state)}
            addresses |= {name: f"{host.address}:{host.port}" for name, host in state.hosts.items()}
            found = [name for name, address in addresses.items() if wanted in (name, address)]
            if len(found) != 1:
                raise Unavailable(f"the fleet has {len(found) or 'no'} hosts that match {wanted}")
            # The open connections of its nodes would remain, and no order would reach a leader among them.
            if any(found[0] in {each.name, *each.hears} for each in self._links.present.values()):
                raise Unavailable(f"host {wanted} is running: stop it first, or cut it off from the network")
            await self._control.commit(removal(state, found[0]) | self._draining(found[0], True))
            return found[0]

        name = await self._control.transact(work)
        await asyncio.to_thread(record_action, self._directory, "RemoveHost", {"host": name})
        return [each for each in await self._control.spread() if each != name]
