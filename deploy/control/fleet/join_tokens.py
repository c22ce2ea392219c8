"""Issues, lists and revokes the tokens with which hosts join. `reusable_tokens` describes the lasting ones.

A one-time token is ADDRESS:PORT/FINGERPRINT/SECRET. The joining host checks the fingerprint of the certificate at that
address before it sends the secret. Only the memory of the issuing host has the secret's hash, so no disk or backup
reveals it or brings it back. It ends with each key that has requested it, and with the fleet's key.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import NamedTuple

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet import origins
from deploy.control.fleet.commands import LIST_TOKENS, REUSABLE_TOKEN, REVOKE_TOKEN, TOKEN, JoinToken, OnBehalf
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.host_keys import fingerprint, name_in, peer_certificate
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.origins import Origin
from deploy.control.fleet.reusable_tokens import (
    PREFIX,
    REUSABLE_TOKENS,
    ReusableToken,
    proof_key,
    valid_tokens,
)
from deploy.control.fleet.state import GENERATION_SHIFT, Changes
from deploy.control.fleet.trust import Trust
from deploy.control.service.audit import record_action
from deploy.control.service.fleet_keys import key_id
from journal.channel import Channel, Kind
from journal.process_time import trusted_time

TOKEN_SECONDS = 3600.0
TOKENS_MAX = 1000
REUSABLE_MAX = 100
ADDRESSES_MAX = 6
"""How many hosts a reusable token names."""
_ID_LENGTH = 8

_OWN_TOKENS = Kind[bool, list[JoinToken]]("own tokens")
_REVOKE_OWN = Kind[str, bool]("revoke own token")


class Grant(NamedTuple):
    """What a token was obtained with: a host's certificate, under the fleet's key with this ID.

    Attributes:
        deadline: In monotonic seconds.
        access_key: The ID of the operator's key that has requested it through the API, or "".
    """

    requester: bytes
    fleet_key: str
    deadline: float
    access_key: str


def token_id(secret: bytes) -> str:
    """Return the name that a token has in lists and in the audit log."""
    return fingerprint(secret)[:_ID_LENGTH]


class JoinTokens:
    """The tokens that this host has issued, and the operator's requests for those of all hosts."""

    def __init__(self, context: HostContext, trust: Trust) -> None:
        settings, links = context.settings, context.links
        self._names = context.names
        self._directory = settings.directory
        self._has_address = bool(settings.fleet_host)
        self._state = context.state
        self._control = context.control
        self._issued: set[str] = set()  # the hashes of the reusable tokens that this process has issued
        self._links = links
        self._trust = trust
        self._grants: dict[str, Grant] = {}  # by the hash of a token's secret
        links.serve_with_channel(TOKEN, self._issue)
        links.serve_with_channel(REUSABLE_TOKEN, self._issue_reusable)
        links.serve(LIST_TOKENS, self._list_for_operator)
        links.serve(REVOKE_TOKEN, self._revoke)
        links.serve(_OWN_TOKENS, self._list_own)
        links.serve(_REVOKE_OWN, self._revoke_own)

    def take(self, secret: bytes) -> Grant | None:
        """Use up a token, and return its grant. Return None if it is unknown or has ended."""
        grant = self._grants.pop(fingerprint(secret), None)
        return grant if grant is not None and self.is_valid(grant) else None

    def is_valid(self, grant: Grant) -> bool:
        """Check a grant against this host's copy of the state."""
        # A key that has just been created in this host's file has yet to reach the state.
        key, rotation = self._state.keys.get(grant.access_key), self._state.rotation
        ending = rotation.access_keys if rotation is not None else ()
        if key is not None and (key.revoked_at is not None or key.id in ending):
            return False
        return (
            grant.deadline > machine.monotonic()
            and grant.fleet_key == key_id(self._state.fleet_keys.current)
            and grant.requester == self._trust.certificates.get(name_in(grant.requester))
        )

    def reusable_origin(self, secret: bytes) -> Origin | None:
        """Return the origin of a host that joins with a reusable token, or None if that is unknown or has ended.

        Raises:
            Unavailable: This host may be an old disk image, from before the token was revoked.
        """
        digest = fingerprint(secret)
        if (token := valid_tokens(self._state).get(digest)) is None:
            return None

        # An image from the time when the fleet had one host needs no other for a quorum. So a lone host accepts only
        # what a one-time token could also do.
        is_recent = digest in self._issued or trusted_time() < token.created_at + TOKEN_SECONDS
        if not is_recent and len(self._links.present) == 1:
            raise Unavailable(
                "a host without others cannot tell whether a token from before its restart has been revoked; create "
                "another, or start the other hosts"
            )
        return origins.through_api(self._state, replace(token.origin, token=token_id(secret)), token.access_key)

    async def warnings(self) -> list[str]:
        """Return a sentence if any host has a valid one-time token."""
        tokens = [each for each in (await self._list(True))[0] if not each.is_reusable]
        advice = "`boreal fleet token --list` shows them, and `--revoke ID` ends one"
        return [f"{len(tokens)} unused token(s) would admit a host; {advice}"] if tokens else []

    def _requester(self, channel: Channel | None) -> bytes:
        """Return the certificate of the host that asks for a token. Raise Unavailable if no host could use one."""
        if not self._has_address:
            raise Unavailable("no other host can reach this one: restart it with `boreal serve --fleet-host ADDRESS`")
        return peer_certificate(channel.writer) if channel else self._trust.certificates[self._links.name]

    async def _issue(self, channel: Channel | None, request: OnBehalf) -> str:
        secret, requester = machine.secret_hex(16), self._requester(channel)
        deadline = machine.monotonic() + TOKEN_SECONDS
        grant = Grant(requester, key_id(self._state.fleet_keys.current), deadline, request.caller)
        self._grants[fingerprint(secret.encode())] = grant
        if len(self._grants) > TOKENS_MAX:
            del self._grants[next(iter(self._grants))]

        details = {"token": token_id(secret.encode()), "requester": self._names.of(name_in(requester))}
        await asyncio.to_thread(record_action, self._directory, "CreateJoinToken", details)
        address, port = self._links.present[self._links.name].address
        return f"{address}:{port}/{fingerprint(self._trust.key.certificate)}/{secret}"

    async def _issue_reusable(self, channel: Channel | None, request: OnBehalf) -> str:
        state, origin, secret = self._state, Origin.of(self._requester(channel)), machine.secret_hex(16)
        digest, name = fingerprint(secret.encode()), token_id(secret.encode())

        # The token gets the key under which the request was accepted, so a rotation that this host has missed ends it.
        fleet_key, generation = state.fleet_keys.current, state.version >> GENERATION_SHIFT
        token = ReusableToken(origin, request.caller, key_id(fleet_key), generation, int(trusted_time()))

        async def work() -> None:
            if len(valid := valid_tokens(state)) >= REUSABLE_MAX:
                raise Unavailable(f"the fleet has {REUSABLE_MAX} reusable tokens: revoke one first")
            ended: Changes = {(REUSABLE_TOKENS.name, it): None for it in state.read(REUSABLE_TOKENS) if it not in valid}
            await self._control.commit(ended | {(REUSABLE_TOKENS.name, digest): token})

        await self._control.transact(work)
        details = {"token": name, "requester": self._names.of(origin.host), "reusable": "true"}
        await asyncio.to_thread(record_action, self._directory, "CreateJoinToken", details)
        if digest not in valid_tokens(state):
            raise Unavailable("the fleet's key has been rotated, or the caller has lost its access, in the meantime")
        self._issued = self._issued.intersection(valid_tokens(state)) | {digest}

        await self._control.spread()
        return f"{PREFIX}{','.join(self._addresses())}/{proof_key(fleet_key, name)}/{secret}"

    def _addresses(self) -> list[str]:
        """Return the addresses for a reusable token: of hosts that are likely to stay, from each region in turn."""
        hosts = sorted(self._state.hosts.values(), key=lambda it: (it.region, it.name))
        regions = [host.region for host in hosts]
        rank = {host.name: number - regions.index(host.region) for number, host in enumerate(hosts)}
        hosts.sort(key=lambda it: (it.is_draining or not self._links.is_up(it.name), rank[it.name]))
        return [f"{host.address}:{host.port}" for host in map(self._links.locate, hosts[:ADDRESSES_MAX])]

    async def _list_own(self, _: bool) -> list[JoinToken]:
        now = machine.monotonic()
        return [
            JoinToken(digest[:_ID_LENGTH], self._links.name, name_in(grant.requester), int(grant.deadline - now))
            for digest, grant in self._grants.items()
            if self.is_valid(grant)
        ]

    async def _list(self, _: bool) -> tuple[list[JoinToken], list[str]]:
        tokens, silent = list[JoinToken](), {*self._state.hosts, *self._links.present}

        async def collect(host: str) -> None:
            with contextlib.suppress(Unavailable):  # it is down, or runs release 0.2.0
                tokens.extend(await self._links.call(host, _OWN_TOKENS, True))
                silent.remove(host)

        await asyncio.gather(*map(collect, list(silent)))
        for digest, token in valid_tokens(self._state).items():
            tokens.append(JoinToken(digest[:_ID_LENGTH], "", token.access_key or token.origin.host, 0, True))
        return sorted(tokens, key=lambda each: each.remaining_seconds), sorted(silent)

    async def _list_for_operator(self, _: bool) -> tuple[list[JoinToken], list[str]]:
        (tokens, silent), shown = await self._list(True), self._names.of
        named = [replace(each, issuer=shown(each.issuer), requester=shown(each.requester)) for each in tokens]
        return named, self._names.of_all(silent)

    async def _revoke(self, wanted: str) -> bool:
        tokens, silent = await self._list(True)
        issuers = {each.issuer for each in tokens if each.id == wanted and not each.is_reusable}
        if not issuers and not await self._control.transact(lambda: self._revoke_reusable(wanted)):
            unknown = f"; restart these hosts to end theirs, which are unknown: {', '.join(silent)}" if silent else ""
            raise Unavailable(f"no valid token has the ID {wanted} (see `boreal fleet token --list`){unknown}")

        for host in issuers:
            if not await self._links.call(host, _REVOKE_OWN, wanted):
                raise Unavailable(f"token {wanted} has just been used or revoked")
        await asyncio.to_thread(record_action, self._directory, "RevokeJoinToken", {"token": wanted})
        if not issuers:  # A host that has the revocation brings it back if the system cluster loses it.
            await self._control.spread()
        return True

    async def _revoke_reusable(self, wanted: str) -> bool:
        """Delete a reusable token in a transaction, and return whether there was one."""
        digests = [each for each in self._state.read(REUSABLE_TOKENS) if each[:_ID_LENGTH] == wanted]
        if digests:
            deletions: Changes = {(REUSABLE_TOKENS.name, each): None for each in digests}
            await self._control.commit(deletions | origins.revocation(self._state, wanted))
        return bool(digests)

    async def _revoke_own(self, wanted: str) -> bool:
        digests = [each for each in self._grants if each[:_ID_LENGTH] == wanted]
        for each in digests:
            del self._grants[each]
        return bool(digests)
