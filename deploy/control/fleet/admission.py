"""Admits hosts to the fleet with the tokens of `join_tokens`, and removes them."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import ssl
from collections.abc import Callable
from typing import Annotated

import msgspec
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet import first_host, origins, reusable_tokens
from deploy.control.fleet.commands import CONFIRM, FORCE_REMOVE
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.fencing import require_not_fenced
from deploy.control.fleet.host_keys import JOIN, HostKey, fingerprint, name_in, peer_certificate
from deploy.control.fleet.host_labels import NAMES, own_name
from deploy.control.fleet.identity import own_host
from deploy.control.fleet.join_tokens import JoinTokens, token_id
from deploy.control.fleet.links import Unavailable, shared_settings
from deploy.control.fleet.origins import ORIGINS, Origin
from deploy.control.fleet.placement import system_placement
from deploy.control.fleet.state import ADMISSIONS, FILE_NAME, GENERATION_SHIFT, Admission, Changes, State
from deploy.control.fleet.tasks import EXPECTED
from deploy.control.fleet.trust import JOIN_HINT, Admissions, Trust
from deploy.control.service.audit import record_action
from deploy.control.service.clusters import SYSTEM
from deploy.control.service.fleet_keys import FleetKeys, key_id
from deploy.control.service.settings import HOST_NAME_PATTERN, ServiceSettings
from deploy.server.config import JOIN_TOKEN_VARIABLE, ConfigError
from frontend.wire.auth.access_keys import AccessKeys
from journal.durable_files import replace_file
from journal.frames import PeerReader, abort, read_frame, write_frame
from journal.process_time import trusted_time

logger = logging.getLogger(__name__)

JOIN_SECONDS_MAX = 90.0
PROOF_SECONDS_MAX = 10.0
RETRY_SECONDS_MAX = 15.0
_ADDRESS = r"[^\s,/]+:\d{1,5}"
_REQUEST_BYTES_MAX = 4096
_TOKEN_ENDED = (
    "the token has been used, has been revoked or has expired; a token also ends with a rotation of the fleet's key, "
    "and when its host restarts or is removed"
)
_REUSABLE_ENDED = (
    "the token has been revoked; a reusable token also ends with a rotation of the fleet's key, a recovery or a "
    "restore, and when the host or the access key that has requested it is removed"
)


class JoinError(ConfigError):
    """This host is not in the fleet, or could not join it."""

    next_step = JOIN_HINT


class FleetUnreachable(JoinError):
    """No host of the fleet could decide on a token at present."""

    next_step = "Check that the hosts are running and reachable. If they have other addresses now, set fleet_seeds."


class _Request(msgspec.Struct):
    """A request to join.

    Attributes:
        fleet: Identifies the first key that the joining host has from earlier, or is empty.
        proofs_for: The ID of a reusable token, if only `_Reply.proofs` are wanted.
        shared_settings: Those of the joining host, or "" if they are not to be checked.
        host_name: The operator's name for it, or "". The others need that before the host can commit it itself.
    """

    secret: bytes
    certificate: bytes
    address: str
    fleet: str
    proofs_for: str = ""
    is_reusable: bool = False
    shared_settings: str = ""
    host_name: Annotated[str, msgspec.Meta(pattern=HOST_NAME_PATTERN)] = ""


class _Reply(msgspec.Struct):
    refusal: str = ""
    keys: str = ""
    admissions: Admissions = Admissions()
    proofs: list[bytes] = []
    may_retry: bool = False


async def join_unattended(settings: ServiceSettings, token: str) -> None:
    """Do what `join` does unless the directory has a fleet, and keep trying while the fleet cannot decide."""
    if settings.fleet_key_file.exists():
        return
    if not settings.fleet_host:
        refusal = ConfigError(f"{JOIN_TOKEN_VARIABLE} is set, but fleet_host is not")
        refusal.next_step = "Set BOREAL_FLEET_HOST to the address or DNS name at which the other hosts reach this one."
        raise refusal

    pause_seconds = 1.0
    while True:
        try:
            await join(settings, token)
        except FleetUnreachable as error:
            logger.warning("could not join the fleet yet: %s", error)
        else:
            logger.info("joined the fleet in %s", settings.region)
            return

        # Many hosts may start together, and each join is a transaction of the system cluster.
        await asyncio.sleep(pause_seconds * (0.5 + machine.random_fraction()))
        pause_seconds = min(2 * pause_seconds, RETRY_SECONDS_MAX)


async def join(settings: ServiceSettings, token: str) -> None:
    """Give a stopped host a new key, and have the fleet admit it. Raise JoinError, ConfigError or OSError."""
    pattern = rf"({reusable_tokens.PREFIX})?({_ADDRESS}(?:,{_ADDRESS})*)/(\w{{32}})/(\w{{32}})"
    if not (parts := re.fullmatch(pattern, token.strip())):
        raise JoinError("this is not a token")
    is_reusable, addresses, expected, secret = bool(parts[1]), parts[2].split(","), parts[3], parts[4].encode()
    require_not_fenced(settings.directory)

    # A fleet of one ends when its host joins another. Any other host may only return to the fleet that it had.
    was_alone = first_host.is_alone(settings)
    is_returning = settings.fleet_key_file.exists() and not was_alone
    # An attempt that has failed must not bind a new directory to its address and region.
    is_new = not (settings.fleet_key_file.exists() or (settings.directory / FILE_NAME).exists())
    own = own_host(settings, may_move=was_alone or is_new)
    fleet = key_id(settings.read_fleet_key().all[0]) if is_returning else ""

    key = HostKey(own.name)
    request = _Request(secret, key.certificate, f"{own.address}:{own.port}", fleet, host_name=own_name(settings))
    if is_reusable:
        request = replace(request, is_reusable=True, shared_settings=shared_settings(settings))
        reply = await _ask_any(list(dict.fromkeys([*addresses, *settings.fleet_seeds])), expected, request)
    else:
        reply, _ = await _ask(addresses[0], expected, request)
    if reply.refusal:
        raise JoinError(reply.refusal)

    if was_alone:
        first_host.dissolve(settings)
    elif is_returning and settings.read_fleet_key().current != FleetKeys.parse(reply.keys).current:
        _revoke_unpublished_keys(settings)
    key.certificate = reply.admissions.by_name[own.name].certificate
    reply.admissions.write(settings.directory)
    key.write(settings.directory)
    replace_file(settings.fleet_key_file, reply.keys.encode())


async def _ask_any(addresses: list[str], proof_key: str, request: _Request) -> _Reply:
    """Present a reusable token to the first host that is genuine and can decide. Raise FleetUnreachable."""
    reasons = []
    for address in addresses:
        try:
            reply, certificate = await _ask(address, "", _Request(b"", b"", "", "", token_id(request.secret)))
            if reusable_tokens.proof(proof_key, certificate) not in reply.proofs:
                raise JoinError(f"the host at {address} is not of the token's fleet, or needs an upgrade")
            reply, _ = await _ask(address, fingerprint(certificate), request)
        except JoinError as error:
            reasons.append(str(error))
            continue
        if not reply.may_retry:
            return reply
        reasons.append(f"{address}: {reply.refusal}")
    raise FleetUnreachable("; ".join(reasons))


async def _ask(address: str, expected: str, request: _Request) -> tuple[_Reply, bytes]:
    """Return the reply of the host at ADDRESS:PORT, and its certificate. Raise JoinError.

    Args:
        expected: The fingerprint of that certificate. It may be empty only if the request has no secret.
    """
    assert expected or not request.secret
    (host, _, port), tls = address.rpartition(":"), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    try:
        async with asyncio.timeout(JOIN_SECONDS_MAX if expected else PROOF_SECONDS_MAX):
            reader, writer = await asyncio.open_connection(host.strip("[]"), port, ssl=tls, server_hostname=JOIN)
            with contextlib.ExitStack() as closing:
                closing.callback(abort, writer)
                certificate = peer_certificate(writer)
                if expected not in ("", fingerprint(certificate)):
                    raise JoinError(f"the host at {address} is not the one that has issued the token")
                write_frame(writer, msgspec.msgpack.encode(request))
                frame = await (read_frame(reader) if expected else read_frame(reader, _REQUEST_BYTES_MAX))
                return msgspec.msgpack.decode(frame, type=_Reply), certificate
    except (OSError, asyncio.IncompleteReadError, ValueError) as error:
        raise FleetUnreachable(f"the host at {address} has not answered: {error!r}") from error


def _revoke_unpublished_keys(settings: ServiceSettings) -> None:
    """Revoke the access keys that only this host has. The rotation that it has missed could not end them."""
    keys = AccessKeys(settings.access_keys_file)
    with contextlib.closing(State(settings.directory, settings.read_fleet_key())) as state:
        unpublished = [key for key in keys.all() if key.id not in state.keys and key.revoked_at is None]
    now = int(trusted_time())
    keys.merge([replace(key, secret="", revoked_at=now) for key in unpublished])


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

    def __init__(self, context: HostContext, trust: Trust) -> None:
        directory = context.settings.directory
        self.tls = trust.key.contexts(directory)[0]
        self.tls.verify_mode = ssl.CERT_NONE
        self._directory = directory
        self._control = context.control
        self._state = context.state
        self._links = context.links
        self._names = context.names
        self._trust = trust
        self.tokens = JoinTokens(context, trust)
        context.links.serve(CONFIRM, self._confirm)
        context.links.serve(FORCE_REMOVE, self.remove)

    async def commit(self, changes: Changes, access_key: str = "") -> None:
        """Commit a host's own changes like `Control.commit`. A drained host that they forget loses its admission.

        Args:
            access_key: The ID of the operator's key that has asked for them through the API, if any.
        """
        hosts, own = self._state.hosts, self._links.name
        actions = {} if own in hosts or ("host", own) not in changes else {own: "AddHost"}

        # Only a drain counts as an orderly removal. It ends the host's admission, and releases the hosts and roles that
        # it has brought into the fleet (see `origins`).
        for name in [name for (table, name), new in changes.items() if table == "host" and new is None]:
            ending = removal(self._state, name) if hosts[name].is_draining else {}
            actions[name] = "RemoveHost" if ending else "ForgetHost"
            if not hosts[name].is_draining:
                changes = changes | origins.leak(self._state, name)
            if ending:
                changes = (
                    changes | ending | origins.release(self._state, name) | reusable_tokens.release(self._state, name)
                )

        # A role that is written here gets this host as its origin, in the same transaction.
        keys = [new for (table, _), new in changes.items() if table == "key"]
        roles = [key.id for key in keys if key.trust and key.revoked_at is None]
        origin = origins.through_api(self._state, Origin.of(self._trust.key.certificate), access_key)
        changes = changes | {(ORIGINS.name, name): origin for name in roles}

        # An operator's key ends with the next rotation, but could obtain hosts and roles until then.
        operators = [key.id for key in keys if key.is_operator and access_key]
        changes = changes | {(ORIGINS.name, name): Origin("", "", access_key=access_key) for name in operators}

        # The audit log records only what has been committed.
        await self._control.commit(changes)
        for name, action in actions.items():
            details, actor = {"host": self._names.of(name)}, f"host/{self._names.of(own)}"
            await asyncio.to_thread(record_action, self._directory, action, details, actor=actor)

    def warnings(self) -> list[str]:
        """Return a sentence for each host that has access without being in use, and for each doubted origin."""
        unused = [
            f"host {name} is not in use, but can still connect; start it, or run `boreal fleet remove {name}`"
            for name in absent(self._state)
        ]
        return [*unused, *origins.doubted(self._state).values()]

    async def serve_join(self, reader: PeerReader, writer: asyncio.StreamWriter) -> None:
        """Serve an unauthenticated connection of `join`."""
        try:
            request = msgspec.msgpack.decode(await read_frame(reader, _REQUEST_BYTES_MAX), type=_Request)
            reply = _Reply(_TOKEN_ENDED)
            if request.proofs_for:
                reply.proofs = reusable_tokens.proofs(self._state, request.proofs_for, self._trust.key.certificate)
            elif request.is_reusable:
                reply = await self._serve_reusable(reader, request)
            elif (grant := self.tokens.take(request.secret)) is not None:
                reader.introduced()
                origin = origins.through_api(self._state, Origin.of(grant.requester), grant.access_key)
                try:
                    reply = await self._admit(request, lambda: origin if self.tokens.is_valid(grant) else None)
                except EXPECTED as error:
                    reply = _Reply(str(error) or repr(error))
            write_frame(writer, msgspec.msgpack.encode(reply))
        except (asyncio.IncompleteReadError, ValueError, RecursionError, msgspec.MsgspecError) as error:
            logger.debug("dropped a request to join: %r", error)
        finally:
            writer.close()

    async def _serve_reusable(self, reader: PeerReader, request: _Request) -> _Reply:
        state, links = self._state, self._links

        # An unknown secret must cost no transaction. Its refusal is final only if this copy is likely to be current.
        if fingerprint(request.secret) not in reusable_tokens.valid_tokens(state):
            has_quorum = SYSTEM not in state.placements or links.has_quorum(state.placements[SYSTEM])
            if has_quorum and all(each.version <= state.version for each in links.present.values()):
                return _Reply(_REUSABLE_ENDED)
            return _Reply("this host does not know the token, but may have missed changes", may_retry=True)

        reader.introduced()
        if request.shared_settings != (own := links.present[links.name].shared_settings):
            return _Reply(f"the fleet has {own}, not {request.shared_settings}; set BOREAL_DOMAIN and BOREAL_PROFILE")
        try:
            return await self._admit(request, lambda: self.tokens.reusable_origin(request.secret))
        except EXPECTED as error:
            return _Reply(str(error) or repr(error), may_retry=True)

    async def _admit(self, request: _Request, find_origin: Callable[[], Origin | None]) -> _Reply:
        """Admit a host, unless `find_origin` returns None, which means that its token has ended."""
        state, name = self._state, name_in(request.certificate)
        if request.fleet not in ("", key_id(state.fleet_keys.all[0])):
            return _Reply("this directory has the fleet.key of another fleet; use an empty one")
        if name in self._links.present:
            shown = self._names.of(name)
            return _Reply(f"this directory is a copy of that of host {shown}, which is running; use an empty one")
        admission = Admission(self._trust.key.admit(request.certificate), request.address)

        async def work() -> FleetKeys:
            # This host may learn of a rotation or a removal only from the transaction's refresh.
            if (origin := find_origin()) is None:
                raise Unavailable(_REUSABLE_ENDED if request.is_reusable else _TOKEN_ENDED)
            keys = state.fleet_keys  # after the commit, they may include that of a rotation which is about to start
            changes: Changes = {(ADMISSIONS.name, name): admission, (ORIGINS.name, name): origin}
            if request.host_name:
                changes[NAMES.name, name] = request.host_name
            await self._control.commit(changes | self._draining(name, False) | self._first_join())
            return keys

        keys = await self._control.transact(work)
        details = {"host": self._names.of(name), "address": request.address, "token": token_id(request.secret)}
        await asyncio.to_thread(record_action, self._directory, "JoinHost", details)
        if state.read(ADMISSIONS).get(name) != admission:
            return _Reply("the host was removed, or the fleet's key was rotated, while it was joining")
        return _Reply("", keys.text(), Admissions(state.version, dict(state.read(ADMISSIONS))))

    def _first_join(self) -> Changes:
        """Return the changes by which a fleet of one gets a system cluster, or none if it has one."""
        state = self._state
        if not state.is_alone:
            return {}
        # Unlike `found`, this keeps the generation, so that an old disk image cannot pass for a recovered fleet.
        own = state.hosts[self._links.name]
        system = system_placement(state.version >> GENERATION_SHIFT, own.name, member_count=1)
        # The new host finds this one by its admission, whose address may be from before `fleet_host` was set.
        admission = replace(state.read(ADMISSIONS)[own.name], address=f"{own.address}:{own.port}")
        return {("placement", SYSTEM): system, (ADMISSIONS.name, own.name): admission}

    def _draining(self, name: str, is_draining: bool) -> Changes:
        host = self._state.hosts.get(name)
        return {} if host is None else {("host", name): replace(host, is_draining=is_draining)}

    async def _confirm(self, names: list[str]) -> bool:
        async def work() -> None:
            doubted = {shown: each for each in origins.doubted(self._state) for shown in (each, self._names.of(each))}
            for name in set(names).difference(doubted):
                raise Unavailable(f"{name} is not a host or role that needs a confirmation")
            await self._control.commit({(ORIGINS.name, doubted[name]): None for name in names})

        await self._control.transact(work)
        await asyncio.to_thread(record_action, self._directory, "ConfirmOrigins", {"names": " ".join(names)})
        return True

    async def remove(self, wanted: str, obstacle: Callable[[str], str] = lambda _: "") -> list[str]:
        """Serve `REMOVE`, unless `obstacle` gives a reason for the host's ID. Raise Unavailable."""
        state = self._state

        async def work() -> str:
            found = self._names.find_id(wanted, [*state.hosts, *absent(state)])

            # The open connections of its nodes would remain, and no order would reach a leader among them.
            if any(found in {each.name, *each.hears} for each in self._links.present.values()):
                raise Unavailable(f"host {wanted} is running: stop it first, or cut it off from the network")
            if reason := obstacle(found):
                raise Unavailable(f"{reason}: bring a host back first, or add --force to give that cluster up")
            await self._control.commit(removal(state, found) | origins.leak(state, found) | self._draining(found, True))
            return found

        name = await self._control.transact(work)
        await asyncio.to_thread(record_action, self._directory, "RemoveHost", {"host": self._names.of(name)})
        return self._names.of_all(each for each in await self._control.spread() if each != name)
