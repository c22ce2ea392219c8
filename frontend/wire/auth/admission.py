"""Client authentication, shared by the PostgreSQL and HTTP endpoints.

    Caller ──rule_for──▶ first matching rule ──method──┬─▶ trust, peer, cert: no further messages
                                                       ├─▶ scram-sha-256: SASL exchange (scram.py)
                                                       └─▶ password, token, iam: cleartext in TLS ──▶ `verify_secret`

Connections from other machines must be encrypted regardless of the rules, unless `tls_required` is off. The reason why
a secret was rejected appears only in the log, except that a client with a validly signed token is given the reason too.
`iam` tells what Aurora DSQL tells (`iam.py`).

`peer` uses the credentials that the kernel reports for the other end of a Unix socket. Root and the user that runs the
node can access the data files anyway, so they may log in as any role; this is how the first administrator of a new node
connects. Any other operating system user may log in as the role of the same name, unless it is a superuser, or as a
role that a user name map allows. All other roles require a password.
"""

from __future__ import annotations

import hashlib
import logging
import os
import pwd
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import NamedTuple, Protocol

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from frontend.access.audit import note
from frontend.errors import SqlError
from frontend.wire.auth.hba import AccessRule, Caller, NameMapping, parse_address, parse_rules
from frontend.wire.auth.password_cache import PasswordCache
from frontend.wire.auth.scram import ScramVerifier, parse_verifiers, password_failure
from frontend.wire.auth.sigv4 import SignedToken
from frontend.wire.auth.throttling import LoginThrottle
from frontend.wire.handover import PeerEndpoint

logger = logging.getLogger(__name__)

OWNER_ROLE = "postgres"
"""The role in the URL of a cluster of `boreal serve`, which manages its password."""


class Roles(Protocol):
    """The role information that is needed before a client is authenticated."""

    def verifier(self, role: str) -> str | None:
        """Return the role's stored password verifier, or None if the role is unknown or has no usable password."""

    def managed_verifier(self, role: str) -> str | None:
        """Return the verifier with which `boreal serve` replaces the role's own password, or None."""

    def is_superuser(self, role: str) -> bool:
        """Check whether the role is a superuser."""

    def is_member(self, role: str, other: str) -> bool:
        """Check whether `role` is `other` or a member of it."""

    def iam_principals(self, role: str) -> Collection[str]:
        """Return the ARNs of the principals that AWS IAM GRANT has mapped to the role."""

    def tokens_revoked_until(self, role: str, database: str) -> float:
        """Return the time, in seconds since the Unix epoch, up to which issued tokens are revoked.

        Infinity means that all of the role's tokens are invalid.
        """


class NoRoles:
    """A `Roles` implementation that knows no roles and therefore no passwords."""

    def verifier(self, role: str) -> str | None:
        return None

    managed_verifier = verifier

    def is_superuser(self, role: str) -> bool:
        return False

    def is_member(self, role: str, other: str) -> bool:
        return role == other

    def iam_principals(self, role: str) -> Collection[str]:
        return ()

    def tokens_revoked_until(self, role: str, database: str) -> float:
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
"""The default rules: trust all clients on this machine and require a password from all others."""

ALWAYS_SCRAM = """
local    all          all                peer
local    replication  all                peer
host     all          all  all           scram-sha-256
host     replication  all  all           scram-sha-256
"""

ALWAYS_IAM = """
local    all          all                peer
local    replication  all                peer
hostssl  all          all  all           iam
hostssl  replication  all  all           iam
"""
"""The rules of the dsql profiles."""


class Credential(NamedTuple):
    """A verified password or token.

    Attributes:
        is_revoked: Checks whether the credential has been revoked since. Expiry of a token does not count.
        token: An IAM token, without the secret of its key.
        verifier: That of the password.
    """

    is_revoked: Callable[[], bool]
    token: SignedToken | None = None
    verifier: ScramVerifier | None = None

    @property
    def principal(self) -> str | None:
        """Return the ARN of the signer of an IAM token."""
        return self.token.key.principal if self.token is not None else None


class IamSession(NamedTuple):
    """A login under an `iam` rule, in a form that has no secret and that any node of the cluster can check again.

    Attributes:
        token: None after a login with a password.
        password_digest: Identifies the `Roles.managed_verifier` that the client has proven, if the role has one.
    """

    caller: Caller
    token: SignedToken | None
    password_digest: bytes


class AccessDenied(SqlError):
    """An IAM login was refused. The message is Aurora DSQL's.

    Attributes:
        reason, principal: For the audit log. They are not sent to the client.
    """

    def __init__(
        self, reason: str, principal: str | None = None, *, hint: str | None = None, sqlstate: str = "08006"
    ) -> None:
        super().__init__(sqlstate, "unable to accept connection, access denied", hint=hint, severity="FATAL")
        self.reason = reason
        self.principal = principal


class CheckFailed(AccessDenied):
    """An IAM login was refused because the access keys or the policy could not be read."""

    sqlstate = "08006"


class IamVerifier(Protocol):
    """The method `iam`. Its implementation, `iam.IamLogin`, is imported only by nodes that use it."""

    def verify(self, caller: Caller, text: str, roles: Roles) -> Credential:
        """Check that a token lets the client log in. Raise AccessDenied if it does not."""

    def token_refusal(self, caller: Caller, token: SignedToken, roles: Roles) -> AccessDenied | None:
        """Return the error if a token that has logged in would now be refused for any reason but expiry."""

    def files_version(self) -> object:
        """Return a value that changes with the access keys and the policies."""

    def with_cached_keys(self) -> IamVerifier:
        """Return a verifier that looks up each key only once."""

    def at(self, endpoint: PeerEndpoint) -> IamVerifier:
        """Return the verifier for the clients of a peer cluster."""

    def is_password(self, text: str) -> bool:
        """Check whether a client's secret is to be verified as a password."""

    def needs_password(self, role: str, roles: Roles) -> bool:
        """Check whether passwords are accepted, and no token can log in as the role."""

    def password_refusal(self, caller: Caller) -> AccessDenied | None:
        """Return the error for a client with a password, if the policy denies its login."""


class AuthConfig(NamedTuple):
    """The contents of the authentication configuration files.

    Attributes:
        mappings: The user name maps that rules refer to.
        token_keys: The public keys that are accepted for token signatures.
        iam: The verifier of IAM tokens, if a rule has the method `iam`.
        is_from_file: The rules are those of `hba_file`. Only built-in rules accept a password where `peer` fails.
    """

    rules: Sequence[AccessRule]
    mappings: Sequence[NameMapping] = ()
    token_keys: Sequence[Ed25519PublicKey] = ()
    iam: IamVerifier | None = None
    is_from_file: bool = False

    @classmethod
    def of(cls, text: str) -> AuthConfig:
        """Build a configuration from pg_hba.conf text, which must not contain invalid lines."""
        rules = parse_rules(text)
        found = [rule for rule in rules if isinstance(rule, AccessRule)]
        assert len(found) == len(rules), rules
        return cls(found)


class Authenticator:
    """The authentication checks that the endpoints call.

    Attributes:
        access: The current configuration, which may be replaced at any time.
        roles: The source of role information on this node.
    """

    def __init__(
        self,
        access: AuthConfig | None = None,
        roles: Roles | None = None,
        *,
        tls_required: bool = True,
        cluster: str = "",
    ) -> None:
        self.access = access or AuthConfig.of(LOOPBACK_TRUST)
        self.roles = roles or NoRoles()
        self.throttle = LoginThrottle()
        self._tls_required = tls_required
        self._cluster = cluster
        self._passwords = ThreadPoolExecutor(1, "passwords")
        self._password_cache = PasswordCache(self._passwords)

    def close(self) -> None:
        """Shut down the password hashing thread and cancel pending checks."""
        self._passwords.shutdown(wait=False, cancel_futures=True)

    # ── rules ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def rule_for(self, caller: Caller) -> AccessRule:
        """Return the first rule that matches the client.

        Raises:
            SqlError: FATAL 28000 if no rule matches, the rule's method is reject, or the connection lacks required TLS.
                FATAL 08P01, as in DSQL, if only TLS is missing for an `iam` rule.
        """
        address, is_encrypted = caller.address, caller.is_encrypted
        is_open = (
            self._tls_required and not is_encrypted and address is not None and not parse_address(address).is_loopback
        )
        rule = None if is_open else self._first_rule(caller)
        if rule is not None and rule.method != "reject":
            return rule
        if (encrypted := self._first_rule(caller._replace(is_encrypted=True))) and encrypted.method == "iam":
            if caller.is_private:  # browsers do not know the local CA, so the console on localhost has no TLS
                return encrypted
            message = "unable to accept connection, SSL is mandatory. AWS Authentication is required."
            raise SqlError("08P01", message, severity="FATAL")
        encryption = "SSL encryption" if is_encrypted else "no encryption"
        kind = "replication connection from " if caller.is_sender else ""
        database = "" if caller.is_sender else f', database "{caller.database}"'
        client = f'{kind}host "{address or "[local]"}", user "{caller.user}"{database}, {encryption}'
        what = "no pg_hba.conf entry for" if rule is None else "pg_hba.conf rejects connection for"
        hint = None
        if is_open:
            hint = (
                "Connections from other machines need TLS: connect with sslmode=require, or set tls_required = false "
                "in the node's configuration."
            )
        raise SqlError("28000", f"{what} {client}", hint=hint, severity="FATAL")

    def _first_rule(self, caller: Caller) -> AccessRule | None:
        return next((each for each in self.access.rules if each.matches(caller, self.roles.is_member)), None)

    def is_mapped(self, rule: AccessRule, name: str, user: str) -> bool:
        """Check whether the rule's user name map lets the external user `name` log in as `user`.

        Without a map, the two names must be equal.
        """
        wanted = rule.options.get("map")
        if wanted is None:
            return name == user
        return any(
            each.name == wanted and each.allows(name, user, self.roles.is_member) for each in self.access.mappings
        )

    # ── without a secret ───────────────────────────────────────────────────────────────────────────────────────────

    def is_peer(self, rule: AccessRule, user_id: int | None, user: str) -> bool:
        """Check whether peer authentication lets a process with uid `user_id` log in as the role `user`.

        Root and the server's own user may log in as any role. Any other user's name must equal `user`, or map to it if
        the rule has a user name map. A superuser role requires a map, because `admin` is an ordinary account on many
        machines. A process whose uid is unknown (None) is refused.
        """
        if user_id is None:
            return False
        if user_id in (0, os.geteuid()):
            return True
        if self.roles.is_superuser(user) and "map" not in rule.options:
            return False
        try:
            return self.is_mapped(rule, pwd.getpwuid(user_id).pw_name, user)
        except KeyError:  # the uid has no passwd entry
            return False

    def require_certificate(
        self, rule: AccessRule, certificate: bytes | None, user: str, address: str | None = None
    ) -> None:
        """Enforce the rule's requirements on the client certificate, which TLS has already verified.

        Args:
            certificate: The DER-encoded certificate, or None if the client sent none.

        Raises:
            SqlError: FATAL 28000 if a required certificate is missing, has expired, or does not map to `user`.
        """
        wanted = rule.options.get("clientcert")
        if wanted is None:
            return
        # An HTTP connection logs in with each request, which may be long after its handshake.
        if certificate is None or x509.load_der_x509_certificate(certificate).not_valid_after_utc < datetime.now(UTC):
            raise SqlError("28000", "connection requires a valid client certificate", severity="FATAL")
        if wanted == "verify-full":
            name = common_name(certificate)
            if name is None or not self.is_mapped(rule, name, user):
                logger.info(
                    "certificate for %r does not authorize login as role %r", name, user, extra={"address": address}
                )
                raise SqlError("28000", f'certificate authentication failed for user "{user}"', severity="FATAL")

    # ── with a secret ──────────────────────────────────────────────────────────────────────────────────────────────

    async def verify_secret(self, rule: AccessRule, caller: Caller, origin: str, secret: str) -> Credential:
        """Verify a password or token that the client sent in cleartext.

        Args:
            origin: The client's network or local user, for login throttling (see `frontend.wire.auth.throttling`).

        Raises:
            SqlError: FATAL 28P01 if the secret is wrong; FATAL 53300 after too many failed attempts. For `iam`,
                an AccessDenied.
        """
        if rule.method == "iam" and not (iam := self._iam(caller)).is_password(secret):
            # Not throttled: a signature is cheap to check and cannot be guessed, and test suites send many bad ones.
            return iam.verify(caller, secret, self.roles)
        if rule.method == "iam" and (refusal := iam.password_refusal(caller)) is not None:
            raise refusal  # before the attempt is counted, so that a denied client cannot throttle others
        return await self._verify_throttled(rule, caller, origin, secret)

    def _iam(self, caller: Caller) -> IamVerifier:
        assert self.access.iam is not None
        return self.access.iam if caller.endpoint is None else self.access.iam.at(caller.endpoint)

    def needs_password(self, user: str) -> bool:
        """Check whether an `iam` rule can admit a role only by password, so that the server can ask for SCRAM."""
        return self.access.iam is not None and self.access.iam.needs_password(user, self.roles)

    async def _verify_throttled(self, rule: AccessRule, caller: Caller, origin: str, secret: str) -> Credential:
        user = caller.user
        await self._password_cache.wait_for_same_attempt(origin, user, secret)
        delay = self.throttle.begin_attempt(origin, user)
        if delay is not None:
            await delay
        if rule.method == "token":
            credential = Credential(self._require_token(caller, secret))
        else:
            # Hash in one background thread, which caps the CPU time that unauthenticated clients can consume.
            for verifier in self.verifiers(rule, caller):
                if await self._password_cache.proves(origin, user, str(verifier) if verifier else None, secret):
                    credential = self.watch_password(rule, caller, verifier)
                    break
            else:
                raise password_failure(user)
        self.throttle.record_success(origin, user)
        return credential

    def verifiers(self, rule: AccessRule, caller: Caller) -> Sequence[ScramVerifier | None]:
        """Return the verifiers of the role's password, or only None. Raise AccessDenied if the policy denies it."""
        if rule.method == "iam" and (refusal := self._iam(caller).password_refusal(caller)) is not None:
            raise refusal
        return parse_verifiers(self.roles.verifier(caller.user)) or [None]

    def watch_password(self, rule: AccessRule, caller: Caller, proven: ScramVerifier | None) -> Credential:
        """Return a credential that is revoked when this password has changed, expired or been denied."""
        iam = self._iam(caller) if rule.method == "iam" else None

        def is_revoked() -> bool:
            is_valid = proven in parse_verifiers(self.roles.verifier(caller.user))
            return not is_valid or bool(iam and iam.password_refusal(caller))

        return Credential(is_revoked, verifier=proven)

    def iam_session(self, caller: Caller, credential: Credential) -> IamSession:
        """Describe a login under an `iam` rule."""
        verifier = credential.verifier if self.roles.managed_verifier(caller.user) else None
        return IamSession(caller, credential.token, _digest(verifier) if verifier else b"")

    def session_checker(self) -> Callable[[IamSession], AccessDenied | None]:
        """Return a function that says why a session must end, if it must. It misses later revocations of keys."""
        own = self.access.iam and self.access.iam.with_cached_keys()

        def refusal(session: IamSession) -> AccessDenied | None:
            if own is None:
                return AccessDenied("a reload has removed the method")
            caller, token, digest = session
            iam = own if caller.endpoint is None else own.at(caller.endpoint)
            if token is not None:
                return iam.token_refusal(caller, token, self.roles)
            if digest not in ([*map(_digest, parse_verifiers(self.roles.managed_verifier(caller.user)))] or [b""]):
                return AccessDenied("the password has been replaced")
            return iam.password_refusal(caller)

        return refusal

    def _require_token(self, caller: Caller, secret: str) -> Callable[[], bool]:
        from frontend.wire.auth.tokens import (
            InvalidToken,
            verify,  # imported lazily: few nodes use tokens
        )

        user = caller.user
        try:
            token = verify(secret, self.access.token_keys, self._cluster)
            if token.role != user:
                raise InvalidToken(f'it is for the role "{token.role}"', is_genuine=True)
            if token.issued_at <= self.roles.tokens_revoked_until(user, caller.database):
                raise InvalidToken("it was revoked, or its role may not log in", is_genuine=True)
        except InvalidToken as error:
            logger.info("token authentication failed for role %r: %s", user, error, extra={"address": caller.address})
            failure = password_failure(user)
            if error.is_genuine:
                failure.detail = f"The token is not valid: {error}."
            raise failure from error
        return lambda: (
            token.key not in self.access.token_keys
            or token.issued_at <= self.roles.tokens_revoked_until(user, caller.database)
        )


def _digest(verifier: ScramVerifier) -> bytes:
    return hashlib.sha256(verifier.stored_key).digest()


def note_refusal(error: SqlError, **facts: str | None) -> None:
    """Write a failed login to the audit log."""
    principal, reason = (error.principal, error.reason) if isinstance(error, AccessDenied) else (None, error.message)
    note("login refused", refused=True, **facts, principal=principal, reason=reason)


def credential_revoked() -> SqlError:
    """Return the error (FATAL 28000) that ends a session or a stream whose password or token is no longer valid."""
    message = "the password or token of this login was changed or revoked, or its role may no longer log in"
    return SqlError("28000", message, hint="Connect again with a valid credential.", severity="FATAL")


def common_name(certificate: bytes) -> str | None:
    """Return the common name of a DER-encoded certificate, or None unless it has exactly one."""
    names = x509.load_der_x509_certificate(certificate).subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return str(names[0].value) if len(names) == 1 else None
