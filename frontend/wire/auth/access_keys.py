"""Access keys: the credentials that sign IAM-style login tokens and API requests (`sigv4.py`).

Signature Version 4 is symmetric, so a node that verifies a signature must hold the secret. Keys therefore live in a
file of mode 0600 and never in the journal, from where they would reach sys.journal, change streams and backups. The
file is read for every lookup, so a change takes effect immediately in every process that uses it.

A key with a `Trust` is a role for workloads, and signs nothing itself. Temporary keys are not stored: the ID of one
names its role's key, its expiry and its session, and its secret is the HMAC of that ID under the role's secret.
"""

from __future__ import annotations

import base64
import difflib
import fcntl
import hmac
import os
import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path

import msgspec

from journal.durable_files import replace_file
from journal.errors import BorealError
from journal.process_time import expiry_time, trusted_time

FILE_NAME = "access-keys.json"
DEFAULT_ACCOUNT = "000000000000"
KEYS_MAX = 1000
OPERATOR_ACTION = "dsql:AdministerFleet"

ACTION_PATTERN = r"\*|(?i:dsql):[A-Za-z*?]{1,64}"
ACTIONS = tuple(f"dsql:{name}" for name in (
    "DbConnect", "DbConnectAdmin", "CreateCluster", "CreateClusterFromSource", "GetCluster", "ListClusters",
    "UpdateCluster", "UpdateClusterRecoveryConfiguration", "DeleteCluster", "PutClusterPolicy", "GetClusterPolicy",
    "DeleteClusterPolicy", "TagResource", "UntagResource", "ListTagsForResource", "GetVpcEndpointServiceName",
    "GetBill",
    "GetFleet",  # shows the hosts in the console, but only to a key of DEFAULT_ACCOUNT
    "AdministerFleet",  # see `AccessKey.is_operator`
    "GetStack", "UpdateStack", "LookupEvents",  # CloudFormation and CloudTrail
    "CreateStream", "GetStream", "ListStreams", "DeleteStream", "PutMultiRegionProperties", "PutWitnessRegion",
    "AddPeerCluster", "RemovePeerCluster", "StartBackupJob", "GetBackupJob", "StartRestoreJob", "GetRestoreJob",
    # Boreal has no operation that needs the rest, but a policy that was written for DSQL may name them.
    "UpdateStream", "StopBackupJob", "StopRestoreJob", "InjectError",
))  # fmt: skip

ISSUER_PATTERN = r"(https://[\w.:\[\]-]+|http://(localhost|127\.0\.0\.1)(:\d+)?)(/[!-~]*)?"
_SESSION_ID = re.compile(r"(\w+)_([0-9A-F]{9})[0-9A-F]{12}_([A-Z2-7]{4,103})", re.ASCII)

_FORMATS = {
    "issuer": (ISSUER_PATTERN, "a URL that starts with https://"),
    "name": (r"(role/)?[\w+=,.@-]{1,64}", "1 to 64 letters, digits and characters of +=,.@_-, optionally after role/"),
    "account": (r"\d{12}", "12 digits"),
    "action": (ACTION_PATTERN, "a name or pattern such as dsql:DbConnect or dsql:*"),
    "access key ID": (r"\w{3,128}", "3 to 128 letters and digits"),
    # Signatures are not throttled as passwords are, so a secret must be too long to guess.
    "secret": (r"[!-~]{16,128}", "16 to 128 printable ASCII characters without spaces"),
}


class AccessKeyError(BorealError):
    """An access key cannot be created or revoked, or the file of keys is invalid. The message contains no secret."""

    sqlstate = "F0000"


class Trust(msgspec.Struct, frozen=True):
    """The OpenID Connect tokens with which a role can be assumed. `subjects` are patterns."""

    issuer: str
    audience: str
    subjects: tuple[str, ...]

    def details(self) -> dict[str, str]:
        """Return the fields as lists of keys and the audit log show them."""
        return {"issuer": self.issuer, "audience": self.audience, "subjects": " ".join(self.subjects)}


class RoleSession(msgspec.Struct, frozen=True):
    """What the ID of a temporary key says. `expires_at` is in seconds since the Unix epoch."""

    role_key_id: str
    expires_at: int
    name: str


class AccessKey(msgspec.Struct, frozen=True):
    """An access key.

    Attributes:
        secret: Empty once the key has been revoked.
        principal: The ARN of the key's user, `arn:aws:iam::ACCOUNT:user/NAME`, or of a role. Keys may share one.
        actions: Patterns of the actions that the key may perform, such as `dsql:*` or `dsql:DbConnect`.
        created_at, revoked_at: Seconds since the Unix epoch.
        generation: 0, or for a key that a fleet's rotation has created, the number of keys that the fleet has had.
    """

    id: str
    secret: str
    principal: str
    actions: tuple[str, ...]
    created_at: float
    revoked_at: float | None = None
    trust: Trust | None = None
    session: RoleSession | None = None
    generation: int = 0

    def __repr__(self) -> str:
        return f"<access key {self.id} of {self.principal}>"

    @property
    def account(self) -> str:
        """Return the 12-digit account of the key's user."""
        return account_of(self.principal)

    @property
    def can_sign(self) -> bool:
        """Check whether new signatures of this key are valid."""
        return self.revoked_at is None and (
            self.session.expires_at > trusted_time() if self.session else not self.trust
        )

    @property
    def is_operator(self) -> bool:
        """Check whether the key may administer a fleet, which gives it every cluster of every account.

        Applications' keys have `dsql:*` by default, so a wildcard counts only for the user of the fleet's first key.
        """
        if self.account != DEFAULT_ACCOUNT or self.trust or self.session:
            return False
        if self.principal.endswith(":user/admin"):
            return matches_action(OPERATOR_ACTION, self.actions)
        return OPERATOR_ACTION.lower() in map(str.lower, self.actions)

    def new_session(self, name: str, seconds: int) -> AccessKey:
        """Return a temporary key of this role for a session name of 2 to 64 ASCII characters."""
        session = RoleSession(self.id, int(trusted_time()) + seconds, name)
        encoded = base64.b32encode(name.encode()).decode().rstrip("=")
        return _derived(self, f"{self.id}_{session.expires_at:09X}{secrets.token_hex(6).upper()}_{encoded}", session)


def _derived(role: AccessKey, key_id: str, session: RoleSession) -> AccessKey:
    secret = hmac.digest(role.secret.encode(), key_id.encode(), "sha256").hex()[:40]
    return msgspec.structs.replace(role, id=key_id, secret=secret, session=session)


def _temporary(keys: dict[str, AccessKey], key_id: str) -> AccessKey | None:
    """Return the temporary key with this ID, if there can be one. It counts as revoked if its role is."""
    if (found := _SESSION_ID.fullmatch(key_id)) and (role := keys.get(found[1])) and role.trust:
        with suppress(ValueError):
            name = base64.b32decode(found[3] + "=" * (-len(found[3]) % 8)).decode()
            return _derived(role, key_id, RoleSession(role.id, int(found[2], 16), name))
    return None


def new_credentials() -> tuple[str, str]:
    """Return a random ID and a random secret for an access key."""
    return "BRLK" + base64.b32encode(secrets.token_bytes(10)).decode(), secrets.token_hex(20)


def new_key(
    name: str, account: str, actions: Sequence[str], key_id: str | None, secret: str | None, trust: Trust | None
) -> AccessKey:
    """Return the key that `AccessKeys.create` would add. Raise AccessKeyError if an argument is malformed."""
    new_id, new_secret = new_credentials()
    key_id, secret = new_id if key_id is None else key_id, new_secret if secret is None else secret
    given = [("name", name), ("account", account), ("access key ID", key_id), ("secret", secret)]
    given += [("issuer", trust.issuer)] if trust else []
    for what, text in given + [("action", action) for action in actions]:
        pattern, description = _FORMATS[what]
        if not re.fullmatch(pattern, text, re.ASCII):
            raise AccessKeyError(f"invalid {what}: it must be {description}")
    require_known_actions(actions, AccessKeyError)
    principal = f"arn:aws:iam::{account}:{name if '/' in name else f'user/{name}'}"
    return AccessKey(key_id, secret, principal, tuple(actions), int(trusted_time()), trust=trust)


def account_of(arn: str) -> str:
    """Return the account field of an ARN (`arn:PARTITION:SERVICE:REGION:ACCOUNT:RESOURCE`)."""
    return arn.split(":")[4]


def matches(text: str, pattern: str) -> bool:
    """Check whether a pattern with the wildcards `*` and `?` covers a text, in time proportional to the pattern.

    Tenants write these patterns. `fnmatch` needs 0.3 s to compile a long one, and caches 32,768 of a megabyte each.
    """
    places, ends = _places(text), 1  # bit N of `ends`: the pattern so far covers the first N characters
    for character in pattern:
        if not (ends := ends | -ends if character == "*" else (ends & places.get(character, 0)) << 1):
            return False
    return bool(ends >> len(text) & 1)


@lru_cache(64)
def _places(text: str) -> dict[str, int]:
    """Return a bit mask of the places in the text that each character of a pattern matches."""
    places = {"?": (1 << len(text)) - 1}
    for place, character in enumerate(text):
        places[character] = places.get(character, 0) | 1 << place
    return places


def matches_action(action: str, patterns: Sequence[str]) -> bool:
    """Check whether one of the patterns covers the action. Case does not matter."""
    return any(matches(action.lower(), pattern.lower()) for pattern in patterns)


def require_known_actions(patterns: Sequence[str], error: type[Exception]) -> None:
    """Raise `error` if a pattern matches no action, because a misspelled Deny would deny nothing."""
    for pattern in {each.lower(): each for each in patterns}.values():
        if not any(matches_action(action, [pattern]) for action in ACTIONS):
            [nearest] = difflib.get_close_matches(pattern[:100], ACTIONS, n=1, cutoff=0)
            raise error(f"{pattern} matches no action; did you mean {nearest}?")


class AccessKeys:
    """The access keys in a file. A missing file holds no keys.

    All methods raise AccessKeyError if the file is unreadable or invalid.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._content: bytes | None = None
        self._keys: dict[str, AccessKey] = {}

    def all(self) -> list[AccessKey]:
        """Return all keys, including revoked ones, oldest first."""
        return list(self._read().values())

    def defaults(self) -> list[AccessKey]:
        """Return the keys that can sign, for a tool that names none: the latest rotation's, then the oldest first."""
        return sorted((key for key in self.all() if key.can_sign), key=lambda key: -key.generation)

    def find(self, key_id: str) -> AccessKey | None:
        """Return the key with this ID, or None if there is none or it has been revoked.

        Expiry ends nothing that a key has started, so a caller that authenticates must also check `can_sign`.
        """
        key = (keys := self._read()).get(key_id) or _temporary(keys, key_id)
        return key if key is not None and key.revoked_at is None else None

    def create(
        self,
        name: str,
        *,
        account: str = DEFAULT_ACCOUNT,
        actions: Sequence[str] = ("dsql:*",),
        key_id: str | None = None,
        secret: str | None = None,
        trust: Trust | None = None,
    ) -> AccessKey:
        """Add a key durably and return it. The ID and the secret are random unless they are given.

        Importing a key that is already present with the same secret, user and actions changes nothing.

        Args:
            name: The name of an IAM user, or `role/NAME` for an IAM role.

        Raises:
            AccessKeyError: An argument is malformed, the ID is in use, or there are `KEYS_MAX` active keys.
            OSError: The file cannot be written.
        """
        key = new_key(name, account, actions, key_id, secret, trust)
        with self._changing() as keys:
            present = keys.setdefault(key.id, key)
            if present != msgspec.structs.replace(key, created_at=present.created_at):
                raise AccessKeyError(f"access key {key.id} already exists, or existed and was revoked")
            if len(keys) > KEYS_MAX:
                # Forgetting a temporary key before its expiry would undo its revocation.
                others = (each for each in keys.values() if not each.session or each.session.expires_at < expiry_time())
                revoked = next((each for each in others if each.revoked_at is not None), None)
                if revoked is None:
                    raise AccessKeyError(f"there are already {KEYS_MAX} access keys; revoke one first")
                del keys[revoked.id]
        return present

    def revoke(self, key_id: str) -> AccessKey:
        """Revoke a key durably, erase its secret, and return it.

        A role's key takes with it those with the same trust, because a fleet's rotation makes such copies.

        Raises:
            AccessKeyError: There is no such key.
            OSError: The file cannot be written.
        """
        with self._changing() as keys:
            if (key := keys.get(key_id) or _temporary(keys, key_id)) is None:
                raise AccessKeyError(f"there is no access key with the ID {key_id} in {self.path}")
            copies = [each for each in keys.values() if (each.principal, each.trust) == (key.principal, key.trust)]
            for each in copies if key.trust and not key.session else [keys.setdefault(key_id, key)]:
                if each.revoked_at is None:
                    keys[each.id] = msgspec.structs.replace(each, secret="", revoked_at=int(trusted_time()))
        return keys[key_id]

    def merge(self, others: Sequence[AccessKey]) -> None:
        """Add or replace keys durably, but never undo a revocation. Raise OSError if the file cannot be written."""
        with self._changing() as keys:
            for key in sorted(others, key=lambda each: each.created_at):
                if key.id not in keys or keys[key.id].revoked_at is None:
                    keys[key.id] = key

    def _read(self) -> dict[str, AccessKey]:
        try:
            content = self.path.read_bytes()
            if content != self._content:
                self._keys = {key.id: key for key in msgspec.json.decode(content, type=list[AccessKey])}
                self._content = content
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, msgspec.DecodeError) as error:
            raise AccessKeyError(f"could not read the access keys in {self.path}: {error}") from error
        return self._keys

    @contextmanager
    def _changing(self) -> Iterator[dict[str, AccessKey]]:
        """Yield the keys by ID and write them back. The directory is locked, because the file itself is replaced."""
        directory = os.open(self.path.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)
            keys = dict(self._read())
            yield keys
            replace_file(self.path, msgspec.json.format(msgspec.json.encode(list(keys.values()))) + b"\n")
        finally:
            os.close(directory)
