"""Who may come in: one judge for the PostgreSQL port and the HTTP port.

    Caller ──rule_for──▶ the first rule that matches ──method──▶ trust, peer, cert: known by now
                                                              ├─▶ scram-sha-256: an exchange (scram.py)
                                                              └─▶ password, token: a secret in the clear, inside TLS ──prove──▶ right or wrong

Connections from other machines are encrypted, whatever the rules say, unless `tls_required` is off. What is wrong with a secret is told to nobody but
the log, and to who has a token with a right signature.

`peer` goes by what the kernel says of a Unix socket's other end. Root and the user who runs the node hold the data anyway, so they come in as any role:
that is how the first administrator of a new node gets in. Any other user of the machine comes in as the role of the same name, unless that is a
superuser, or as a map says; as another one he has to prove a password.
"""

from __future__ import annotations

import asyncio
import logging
import os
import pwd
import socket
import struct
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple, Protocol

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from frontend.errors import SqlError
from frontend.wire.auth.hba import AccessRule, Caller, NameMapping, parse_address, parse_rules
from frontend.wire.auth.scram import password_failure, password_proves
from frontend.wire.auth.throttling import Guesses

logger = logging.getLogger(__name__)

_CREDENTIALS = struct.Struct("3i")  # struct ucred of unix(7): process, user, group


class Roles(Protocol):
    """What has to be known of roles before somebody is one."""

    def verifier(self, role: str) -> str | None:
        """Its stored verifier; None where there is no such role, or no password of its is right."""

    def is_superuser(self, role: str) -> bool:
        """Whether it is one."""

    def is_member(self, role: str, other: str) -> bool:
        """Whether it is the other one or a member of it."""

    def tokens_void_until(self, role: str, database: str) -> float:
        """Tokens that were issued up to then (seconds since the Unix epoch) are void; infinity: all are."""


class NoRoles:
    """Where no roles are known: nobody has a password."""

    def verifier(self, role: str) -> str | None:
        """See Roles, like the others."""
        return None

    def is_superuser(self, role: str) -> bool:
        """None is."""
        return False

    def is_member(self, role: str, other: str) -> bool:
        """Of itself alone."""
        return role == other

    def tokens_void_until(self, role: str, database: str) -> float:
        """None was revoked."""
        return 0.0


LOOPBACK_TRUST = """
local    all          all                trust
local    replication  all                trust
host     all          all  127.0.0.0/8   trust
host     replication  all  127.0.0.0/8   trust
host     all          all  ::1/128       trust
host     replication  all  ::1/128       trust
host     all          all  all           scram-sha-256
host     replication  all  all           scram-sha-256
"""
"""The default: every client on this machine, and others with a password."""

ALWAYS_SCRAM = """
local    all          all                peer
local    replication  all                peer
host     all          all  all           scram-sha-256
host     replication  all  all           scram-sha-256
"""


class Access(NamedTuple):
    """What the files of the configuration say.

    Attributes:
        mappings: the maps that rules name.
        token_keys: any of them may have signed a token.
    """

    rules: Sequence[AccessRule]
    mappings: Sequence[NameMapping] = ()
    token_keys: Sequence[Ed25519PublicKey] = ()

    @classmethod
    def of(cls, text: str) -> Access:
        """That of a text of rules without faults."""
        rules = parse_rules(text)
        found = [rule for rule in rules if isinstance(rule, AccessRule)]
        assert len(found) == len(rules), rules
        return cls(found)


class Admission:
    """What the ports ask.

    Attributes:
        access: may be replaced at any time.
        roles: those of this node.
    """

    def __init__(
        self, access: Access | None = None, roles: Roles | None = None, *, tls_required: bool = True, cluster: str = ""
    ) -> None:
        self.access = access or Access.of(LOOPBACK_TRUST)
        self.roles = roles or NoRoles()
        self.guesses = Guesses()
        self._tls_required = tls_required
        self._cluster = cluster
        self._passwords = ThreadPoolExecutor(1, "passwords")

    def close(self) -> None:
        """Nobody comes any more."""
        self._passwords.shutdown(wait=False, cancel_futures=True)

    # ── rules ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def rule_for(self, caller: Caller) -> AccessRule:
        """The first rule that matches.

        Raises:
            SqlError: 28000, FATAL: there is none, it says reject, or such a connection has to be encrypted.
        """
        address, is_encrypted = caller.address, caller.is_encrypted
        is_open = (
            self._tls_required and not is_encrypted and address is not None and not parse_address(address).is_loopback
        )
        rule = None
        if not is_open:
            rule = next((each for each in self.access.rules if each.matches(caller, self.roles.is_member)), None)
        if rule is not None and rule.method != "reject":
            return rule
        encryption = "SSL encryption" if is_encrypted else "no encryption"
        kind = "replication connection from " if caller.is_sender else ""
        database = "" if caller.is_sender else f', database "{caller.database}"'
        client = f'{kind}host "{address or "[local]"}", user "{caller.user}"{database}, {encryption}'
        what = "no pg_hba.conf entry for" if rule is None else "pg_hba.conf rejects connection for"
        hint = None
        if is_open:
            hint = "Connections from other machines need TLS: connect with sslmode=require, or set tls_required = false in the node's configuration."
        raise SqlError("28000", f"{what} {client}", hint=hint, severity="FATAL")

    def is_mapped(self, rule: AccessRule, name: str, user: str) -> bool:
        """Whether who is called `name` outside may come in as `user`."""
        wanted = rule.options.get("map")
        if wanted is None:
            return name == user
        return any(
            each.name == wanted and each.allows(name, user, self.roles.is_member) for each in self.access.mappings
        )

    # ── without a secret ───────────────────────────────────────────────────────────────────────────────────────────

    def is_peer(self, rule: AccessRule, user_id: int, user: str) -> bool:
        """Whether a process of this user may come in as this role without a password.

        A name is no proof that somebody is in charge: `admin` is an ordinary user of many machines.
        """
        if user_id in (0, os.geteuid()):
            return True
        if self.roles.is_superuser(user) and "map" not in rule.options:
            return False
        try:
            return self.is_mapped(rule, pwd.getpwuid(user_id).pw_name, user)
        except KeyError:  # a process may run under a number without a name
            return False

    def require_certificate(self, rule: AccessRule, certificate: bytes | None, user: str) -> None:
        """What the rule wants of the client's certificate, which TLS has verified.

        Args:
            certificate: in DER; None: the client has none.

        Raises:
            SqlError: 28000, FATAL: it has to have one, or that of another one.
        """
        wanted = rule.options.get("clientcert")
        if wanted is None:
            return
        if certificate is None:
            raise SqlError("28000", "connection requires a valid client certificate", severity="FATAL")
        if wanted == "verify-full":
            name = common_name(certificate)
            if name is None or not self.is_mapped(rule, name, user):
                logger.info("the certificate of %r does not let in the role %r", name, user)
                raise SqlError("28000", f'certificate authentication failed for user "{user}"', severity="FATAL")

    # ── with a secret ──────────────────────────────────────────────────────────────────────────────────────────────

    async def prove(self, rule: AccessRule, caller: Caller, place: str, secret: str) -> Callable[[], bool]:
        """Check a password or a token that the client has sent as it is.

        Returns a function that tells whether the credential has been revoked since. A token that merely expires is not.

        Args:
            place: where it is, see `guesses`.

        Raises:
            SqlError: FATAL: 28P01: it is not right; 53300: too many have been wrong.
        """
        user = caller.user
        turn = self.guesses.turn(place, user)
        if turn is not None:
            await turn
        if rule.method == "token":
            is_revoked = self._require_token(caller, secret)
        else:
            # One at a time, and beside the event loop: strangers get no more of the processor than that.
            loop = asyncio.get_running_loop()
            stored, is_revoked = self.roles.verifier(user), self.watch_password(user)
            if not await loop.run_in_executor(self._passwords, password_proves, user, stored, secret):
                raise password_failure(user)
        self.guesses.right(place, user)
        return is_revoked

    def watch_password(self, user: str) -> Callable[[], bool]:
        """Return a function that tells whether the role's present password has been changed or has expired."""
        stored = self.roles.verifier(user)
        return lambda: self.roles.verifier(user) != stored

    def _require_token(self, caller: Caller, secret: str) -> Callable[[], bool]:
        from frontend.wire.auth.tokens import (
            InvalidToken,
            verify,  # few nodes need it
        )

        user = caller.user
        try:
            token = verify(secret, self.access.token_keys, self._cluster)
            if token.role != user:
                raise InvalidToken(f'it is for the role "{token.role}"', is_genuine=True)
            if token.issued_at <= self.roles.tokens_void_until(user, caller.database):
                raise InvalidToken("it was revoked, or its role may not log in", is_genuine=True)
        except InvalidToken as error:
            logger.info("a token does not let in the role %r: %s", user, error)
            failure = password_failure(user)
            if error.is_genuine:
                failure.detail = f"The token is not valid: {error}."
            raise failure from error
        return lambda: (
            token.key not in self.access.token_keys
            or token.issued_at <= self.roles.tokens_void_until(user, caller.database)
        )


def credential_revoked() -> SqlError:
    """Return the error (28000, FATAL) that ends a change stream whose password or token no longer lets it in."""
    message = "the password or token of this login was changed or revoked, or its role may no longer log in"
    return SqlError("28000", message, hint="Connect again with a valid credential.", severity="FATAL")


def user_of(connected: socket.socket) -> int:
    """The number of the user who has the other end of a Unix socket."""
    _, user_id, _ = _CREDENTIALS.unpack(connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return int(user_id)


def common_name(certificate: bytes) -> str | None:
    """Whom a certificate (DER) names; None where it does not say so exactly once."""
    names = x509.load_der_x509_certificate(certificate).subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return str(names[0].value) if len(names) == 1 else None
