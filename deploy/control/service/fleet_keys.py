"""The file `fleet.key`, which has one line for each key that the fleet has had, oldest first.

A key encrypts the access keys in the control state, and determines the clients' CA and the owners' passwords. It admits
no host. A rotation appends a line and removes none, so the latest file has the key of every saved state.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable

import msgspec
from cryptography.fernet import Fernet, MultiFernet

from deploy.server.certificates import derive_secret

KEY_BYTES = 32


class FleetKeys(msgspec.Struct, frozen=True):
    """The content of the file. The words after a key repeat its roles from the control state.

    Attributes:
        current: The key for all new secrets.
        signing: The key whose CA signs the servers' certificates, and from which the keys for new backups derive.
        trusted: The keys whose CAs are in `ca.pem`. There are several during a rotation.
    """

    all: tuple[bytes, ...]
    current: bytes
    signing: bytes
    trusted: tuple[bytes, ...]

    def __repr__(self) -> str:
        return f"<fleet key {key_id(self.current)}>"

    @classmethod
    def parse(cls, text: str) -> FleetKeys:
        """Parse the file. A role that no line names is that of the first key. Raise ValueError if it is damaged."""
        roles = {bytes.fromhex(words[0]): words[1:] for line in text.splitlines() if (words := line.split())}
        if set(map(len, roles)) != {KEY_BYTES}:
            raise ValueError(f"each line must begin with {2 * KEY_BYTES} hexadecimal digits")
        current, signing, trusted = (
            [key for key in roles if role in roles[key]] or [*roles][:1] for role in ("current", "signing", "trusted")
        )
        return cls(tuple(roles), current[0], signing[0], tuple(trusted))

    def text(self) -> str:
        """Return the argument of `parse`."""
        roles = {"current": [self.current], "signing": [self.signing], "trusted": self.trusted} if self.all[1:] else {}
        return "".join(
            " ".join([key.hex(), *(each for each in roles if key in roles[each])]) + "\n" for key in self.all
        )

    def including(self, keys: Iterable[bytes]) -> FleetKeys:
        """Return a copy that also has these keys, without a role."""
        return msgspec.structs.replace(self, all=tuple(dict.fromkeys([*self.all, *keys])))

    def cipher(self) -> MultiFernet:
        """Return a cipher that encrypts with the current key, and decrypts with any."""
        secrets = [derive_secret(key, "access keys") for key in (self.current, *self.all)]
        return MultiFernet([Fernet(base64.urlsafe_b64encode(each)) for each in secrets])


def key_id(key: bytes) -> str:
    """Return a name for a key that reveals nothing about it."""
    return derive_secret(key, "id")[:8].hex()
