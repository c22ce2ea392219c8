"""Derives the key of each account's backups from the fleet's key (`deploy.server.backup.account_key`).

With `restore_public_key`, a backup is encrypted to that key and to the account's. The hosts must be able to read it,
because branches, restores and lost ranges come from there. `fleet.key` keeps all earlier keys, so a rotation makes no
backup unreadable. New objects get the new key only when the rotation finishes, so that the running nodes and the saved
state have it before any object needs it.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from deploy.control.service.fleet_keys import FleetKeys
from deploy.control.service.settings import ServiceSettings
from deploy.server.backup.account_key import FILE_NAME, AccountKey, account_key_of
from deploy.server.certificates import derive_secret
from deploy.server.config import ConfigError
from frontend.wire.auth.access_keys import AccessKeys
from journal.durable_files import replace_file


def derive_account_key(keys: FleetKeys, owner: str) -> AccountKey:
    """Return the key pairs of an account, or of the system cluster."""
    pairs = {each: _derive_pair(each, owner) for each in keys.all}
    return AccountKey(dict(pairs.values()), public_key=pairs[keys.signing][0])


def _derive_pair(fleet_key: bytes, owner: str) -> tuple[str, str]:
    """Return a public key and its secret key."""
    key = Ed25519PrivateKey.from_private_bytes(derive_secret(fleet_key, f"backups of {owner}"))
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
    return key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode(), secret.decode()


def write_account_key(settings: ServiceSettings, directory: Path, owner: str, *, may_encrypt: bool) -> None:
    """Bring the key file in a cluster's directory up to date. Raise OSError.

    Args:
        may_encrypt: All hosts could read an encrypted backup.
    """
    try:
        key = derive_account_key(settings.read_fleet_key(), owner)
    except ConfigError as error:
        raise OSError(str(error)) from error
    if may_encrypt and settings.restore_public_key:
        recipients = tuple(sorted([key.public_key, settings.restore_public_key]))
        key = msgspec.structs.replace(key, target=settings.backup_address, recipients=recipients)

    file = directory / FILE_NAME
    try:
        present = account_key_of(file)
    except OSError:
        present = None  # It is damaged, and is replaced now.
    if present is None or _public_part(present) != _public_part(key):
        replace_file(file, msgspec.json.encode(key), 0o644)  # Only the service and the account can enter the directory.


def _public_part(key: AccountKey) -> AccountKey:
    """Return a key that can be compared. The text of a secret key has random check bytes."""
    return msgspec.structs.replace(key, secret_keys=dict.fromkeys(key.secret_keys, ""))


def secret_keys_for(settings: ServiceSettings, recipients: Collection[str]) -> list[str]:
    """Return all secret keys of the fleet's accounts that have a key among `recipients`. Raise ConfigError."""
    keys, accounts = settings.read_fleet_key(), {each.account for each in AccessKeys(settings.access_keys_file).all()}
    derived = [derive_account_key(keys, account).secret_keys for account in accounts]
    return [secret for each in derived if not each.keys().isdisjoint(recipients) for secret in each.values()]
