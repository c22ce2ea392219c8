"""Issues, lists and revokes the one-time tokens with which hosts join.

A token is ADDRESS:PORT/FINGERPRINT/SECRET. The joining host checks the fingerprint of the certificate at that address
before it sends the secret. Only the memory of the issuing host has the secret's hash, so no disk or backup reveals a
token or brings one back. A token ends with the key of the host that has requested it, and with the fleet's key.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import NamedTuple

from deploy.control import machine
from deploy.control.fleet.commands import LIST_TOKENS, REVOKE_TOKEN, TOKEN, JoinToken
from deploy.control.fleet.host_keys import fingerprint, name_in, peer_certificate
from deploy.control.fleet.links import Links, Unavailable
from deploy.control.fleet.state import State
from deploy.control.fleet.trust import Trust
from deploy.control.service.audit import record_action
from deploy.control.service.fleet_keys import key_id
from deploy.control.service.settings import ServiceSettings
from journal.channel import Channel, Kind

TOKEN_SECONDS = 3600.0
TOKENS_MAX = 1000
_ID_LENGTH = 8

_OWN_TOKENS = Kind[bool, list[JoinToken]]("own tokens")
_REVOKE_OWN = Kind[str, bool]("revoke own token")


class Grant(NamedTuple):
    """What a token was obtained with: a host's certificate, under the fleet's key with this ID.

    Attributes:
        deadline: In monotonic seconds.
    """

    requester: bytes
    fleet_key: str
    deadline: float


def token_id(secret: bytes) -> str:
    """Return the name that a token has in lists and in the audit log."""
    return fingerprint(secret)[:_ID_LENGTH]


class JoinTokens:
    """The tokens that this host has issued, and the operator's requests for those of all hosts."""

    def __init__(self, settings: ServiceSettings, state: State, links: Links, trust: Trust) -> None:
        self._directory = settings.directory
        self._has_address = bool(settings.fleet_host)
        self._state = state
        self._links = links
        self._trust = trust
        self._grants: dict[str, Grant] = {}  # by the hash of a token's secret
        links.serve_with_channel(TOKEN, self._issue)
        links.serve(LIST_TOKENS, self._list)
        links.serve(REVOKE_TOKEN, self._revoke)
        links.serve(_OWN_TOKENS, self._list_own)
        links.serve(_REVOKE_OWN, self._revoke_own)

    def take(self, secret: bytes) -> Grant | None:
        """Use up a token, and return its grant. Return None if it is unknown or has ended."""
        grant = self._grants.pop(fingerprint(secret), None)
        return grant if grant is not None and self.is_valid(grant) else None

    def is_valid(self, grant: Grant) -> bool:
        """Check a grant against this host's copy of the state."""
        return (
            grant.deadline > machine.monotonic()
            and grant.fleet_key == key_id(self._state.fleet_keys.current)
            and grant.requester == self._trust.certificates.get(name_in(grant.requester))
        )

    async def warnings(self) -> list[str]:
        """Return a sentence if any host has a valid token."""
        tokens, _ = await self._list(True)
        advice = "`boreal fleet token --list` shows them, and `--revoke ID` ends one"
        return [f"{len(tokens)} unused token(s) would admit a host; {advice}"] if tokens else []

    async def _issue(self, channel: Channel | None, _: bool) -> str:
        if not self._has_address:
            raise Unavailable("no other host can reach this one: restart it with `boreal serve --fleet-host ADDRESS`")

        secret = machine.secret_hex(16)
        requester = peer_certificate(channel.writer) if channel else self._trust.certificates[self._links.name]
        grant = Grant(requester, key_id(self._state.fleet_keys.current), machine.monotonic() + TOKEN_SECONDS)
        self._grants[fingerprint(secret.encode())] = grant
        if len(self._grants) > TOKENS_MAX:
            del self._grants[next(iter(self._grants))]

        details = {"token": token_id(secret.encode()), "requester": name_in(requester)}
        await asyncio.to_thread(record_action, self._directory, "CreateJoinToken", details)
        address, port = self._links.present[self._links.name].address
        return f"{address}:{port}/{fingerprint(self._trust.key.certificate)}/{secret}"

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
        return sorted(tokens, key=lambda each: each.remaining_seconds), sorted(silent)

    async def _revoke(self, wanted: str) -> bool:
        tokens, silent = await self._list(True)
        issuers = {each.issuer for each in tokens if each.id == wanted}
        if not issuers:
            unknown = f"; restart these hosts to end theirs, which are unknown: {', '.join(silent)}" if silent else ""
            raise Unavailable(f"no valid token has the ID {wanted} (see `boreal fleet token --list`){unknown}")

        for host in issuers:
            if not await self._links.call(host, _REVOKE_OWN, wanted):
                raise Unavailable(f"token {wanted} has just been used or revoked")
        await asyncio.to_thread(record_action, self._directory, "RevokeJoinToken", {"token": wanted})
        return True

    async def _revoke_own(self, wanted: str) -> bool:
        digests = [each for each in self._grants if each[:_ID_LENGTH] == wanted]
        for each in digests:
            del self._grants[each]
        return bool(digests)
