"""Records which host has brought another host or a role into the fleet.

A rotation renews the secrets of both, so it would keep those that an intruder has added from a stolen host. They look
like any others. If their origin leaves the fleet other than by a drain, the operator must remove or confirm each one
before a rotation can start. The same holds for the hosts that have joined with a reusable token that is then revoked.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from deploy.control.fleet.host_keys import fingerprint, name_in
from deploy.control.fleet.state import ADMISSIONS, Admission, Changes, State
from deploy.control.service.fleet_keys import key_id
from deploy.control.service.tables import Table


class Origin(msgspec.Struct, frozen=True):
    """A host, and the fingerprint of the certificate that it had. Both are empty after its drain.

    Attributes:
        token, is_revoked: The ID of the reusable token that a host has joined with, and whether that is revoked.
        api_under: The ID of the fleet's key at the time, if the request came through the API, and otherwise "".
    """

    host: str
    certificate: str
    token: str = ""
    is_revoked: bool = False
    api_under: str = ""

    @classmethod
    def of(cls, certificate: bytes) -> Origin:
        """Return the origin of what the owner of a certificate requests."""
        return cls(name_in(certificate), fingerprint(certificate))


ORIGINS = Table("origin", Origin)
"""By the name of a host, or the ID of a role's key. The operator's confirmation deletes a record."""
LEAKS = Table("leak", str)
"""A host that has left without a drain, by the ID of the fleet's key at the time. Its disk has the operators' keys."""


def current_key(state: State) -> str:
    """Return the value for `Origin.api_under`."""
    return key_id(state.fleet_keys.current)


def leak(state: State, host: str) -> Changes:
    """Return the change that casts doubt on all that the operators' keys request until the next rotation."""
    return {(LEAKS.name, current_key(state)): host}


def doubted(state: State) -> dict[str, str]:
    """Return a sentence for each host and role in use whose origin is in doubt, by name."""
    admissions, found = state.read(ADMISSIONS), {}
    in_use = {name: admissions.get(name, Admission()) for name in state.hosts}
    certificates = {name: fingerprint(each.certificate) for name, each in in_use.items() if not each.removed_under}

    for name, origin in state.read(ORIGINS).items():
        is_sound = not origin.is_revoked and certificates.get(origin.host, "") == origin.certificate
        leaked_by = state.read(LEAKS).get(origin.api_under) if origin.api_under == current_key(state) else None
        if is_sound and leaked_by is None:
            continue
        gone = f"host {origin.host}, which is lost, is removed or has a new key"
        if is_sound:
            gone = f"the API, with a key that is also on the disk of host {leaked_by}"
        confirm = f"run `boreal fleet confirm {name}` if it is yours"
        if name in certificates:
            token = f"token {origin.token}, which is revoked" if origin.is_revoked else f"a token from {gone}"
            found[name] = f"host {name} joined with {token}; {confirm}, or `boreal fleet remove {name}`"
        elif (key := state.keys.get(name)) is not None and key.revoked_at is None:
            revoke = f"`boreal auth access-key revoke {name}`"
            found[name] = f"{key.principal} was created on {gone}; {confirm}, or {revoke}"
    return found


def release(state: State, host: str) -> Changes:
    """Return the changes that confirm all that has come from a host, which is leaving in good order."""
    own = {name: origin for name, origin in state.read(ORIGINS).items() if origin.host == host}
    return {
        (ORIGINS.name, name): replace(it, host="", certificate="") if it.token or it.api_under else None
        for name, it in own.items()
    }


def revocation(state: State, token: str) -> Changes:
    """Return the changes that cast doubt on the hosts which have joined with the reusable token of this ID."""
    origins = state.read(ORIGINS).items()
    return {(ORIGINS.name, name): replace(origin, is_revoked=True) for name, origin in origins if origin.token == token}
