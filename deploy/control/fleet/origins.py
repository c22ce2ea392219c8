"""Records which host has brought another host or a role into the fleet.

A rotation renews the secrets of both, so it would keep those that an intruder has added from a stolen host. They look
like any others. If their origin leaves the fleet other than by a drain, the operator must remove or confirm each one
before a rotation can start.
"""

from __future__ import annotations

import msgspec

from deploy.control.fleet.host_keys import fingerprint, name_in
from deploy.control.fleet.state import ADMISSIONS, Admission, Changes, State
from deploy.control.service.tables import Table


class Origin(msgspec.Struct, frozen=True):
    """A host, and the fingerprint of the certificate that it had."""

    host: str
    certificate: str

    @classmethod
    def of(cls, certificate: bytes) -> Origin:
        """Return the origin of what the owner of a certificate requests."""
        return cls(name_in(certificate), fingerprint(certificate))


ORIGINS = Table("origin", Origin)
"""By the name of a host, or the ID of a role's key. The operator's confirmation deletes a record."""


def doubted(state: State) -> dict[str, str]:
    """Return a sentence for each host and role in use whose origin is lost, is removed or has a new key, by name."""
    admissions, found = state.read(ADMISSIONS), {}
    in_use = {name: admissions.get(name, Admission()) for name in state.hosts}
    certificates = {name: fingerprint(each.certificate) for name, each in in_use.items() if not each.removed_under}

    for name, origin in state.read(ORIGINS).items():
        if certificates.get(origin.host) == origin.certificate:
            continue
        gone = f"host {origin.host}, which is lost, is removed or has a new key"
        confirm = f"run `boreal fleet confirm {name}` if it is yours"
        if name in certificates:
            found[name] = f"host {name} joined with a token from {gone}; {confirm}, or `boreal fleet remove {name}`"
        elif (key := state.keys.get(name)) is not None and key.revoked_at is None:
            revoke = f"`boreal auth access-key revoke {name}`"
            found[name] = f"{key.principal} was created on {gone}; {confirm}, or {revoke}"
    return found


def release(state: State, host: str) -> Changes:
    """Return the changes that confirm all that has come from a host, which is leaving in good order."""
    return {(ORIGINS.name, name): None for name, origin in state.read(ORIGINS).items() if origin.host == host}
