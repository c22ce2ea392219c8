"""Records which host has brought another host or a role into the fleet.

A rotation renews the secrets of both, so it would keep those that an intruder has added from a stolen host. They look
like any others. If their origin leaves the fleet other than by a drain, the operator must remove or confirm each one
before a rotation can start. The same holds for the hosts that have joined with a reusable token that is then revoked,
and for all that an operator's key has obtained through the API, if that key is revoked other than by a rotation.
"""

from __future__ import annotations

from collections.abc import Collection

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
        access_key: The ID of the operator's key that has signed such a request, until a rotation ends that key.
    """

    host: str
    certificate: str
    token: str = ""
    is_revoked: bool = False
    api_under: str = ""
    access_key: str = ""

    @classmethod
    def of(cls, certificate: bytes) -> Origin:
        """Return the origin of what the owner of a certificate requests."""
        return cls(name_in(certificate), fingerprint(certificate))


ORIGINS = Table("origin", Origin)
"""By the name of a host, or the ID of a role's or an operator's key. The operator's confirmation deletes a record."""
LEAKS = Table("leak", str)
"""A host that has left without a drain, by the ID of the fleet's key at the time. Its disk has the operators' keys."""


def current_key(state: State) -> str:
    """Return the value for `Origin.api_under`."""
    return key_id(state.fleet_keys.current)


def through_api(state: State, origin: Origin, access_key: str) -> Origin:
    """Add to an origin the ID of the operator's key that has made the request, unless that is ""."""
    return replace(origin, api_under=current_key(state), access_key=access_key) if access_key else origin


def leak(state: State, host: str) -> Changes:
    """Return the change that casts doubt on all that the operators' keys request until the next rotation."""
    return {(LEAKS.name, current_key(state)): host}


def doubted(state: State) -> dict[str, str]:
    """Return a sentence for each host and role in use whose origin is in doubt, by name."""
    admissions, found = state.read(ADMISSIONS), {}
    in_use = {name: admissions.get(name, Admission()) for name in state.hosts}
    certificates = {name: fingerprint(each.certificate) for name, each in in_use.items() if not each.removed_under}

    for name, origin in state.read(ORIGINS).items():
        # The doubt may lie on the host or token that it came from, on all operators' keys, or on the one that asked.
        is_sound = not origin.is_revoked and certificates.get(origin.host, "") == origin.certificate
        leaked_by = state.read(LEAKS).get(origin.api_under) if origin.api_under == current_key(state) else None
        creator = state.keys.get(origin.access_key)
        has_lost_key = creator is not None and creator.revoked_at is not None
        if is_sound and leaked_by is None and not has_lost_key:
            continue

        # The sentence names one cause, and the operator's two ways out.
        gone = f"host {origin.host}, which is lost, is removed or has a new key"
        if has_lost_key:
            gone = f"the API, with the access key {origin.access_key}, which is revoked"
        elif is_sound:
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


def release_keys(state: State, key_ids: Collection[str]) -> Changes:
    """Return the changes that confirm all that has come from these access keys, which a rotation is ending."""
    origins = state.read(ORIGINS).items()
    return {(ORIGINS.name, name): replace(it, access_key="") for name, it in origins if it.access_key in key_ids}


def revocation(state: State, token: str) -> Changes:
    """Return the changes that cast doubt on the hosts which have joined with the reusable token of this ID."""
    origins = state.read(ORIGINS).items()
    return {(ORIGINS.name, name): replace(origin, is_revoked=True) for name, origin in origins if origin.token == token}
