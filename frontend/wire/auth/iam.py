"""The authentication method `iam`: login with a token as Aurora DSQL's connectors make it.

    token ──▶ signature, region, expiry ──▶ host ──▶ action ──▶ key's actions, cluster policy ──▶ role mapping
              └──────────────────────────── FATAL 08006 ───────────────────────────────────┘     FATAL 28000

The token names a key, not a role. The role `admin` needs the action DbConnectAdmin. Every other role needs DbConnect
and an AWS IAM GRANT to the key's principal. The errors are DSQL's. Nothing about roles or the policy is examined before
the signature has been verified, and an unknown role gets the same error as an unmapped one.
"""

from __future__ import annotations

import copy
import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

import msgspec

from frontend.wire.auth.access_keys import AccessKey, AccessKeyError, AccessKeys
from frontend.wire.auth.admission import OWNER_ROLE, AccessDenied, CheckFailed, Credential, Roles
from frontend.wire.auth.hba import Caller
from frontend.wire.auth.policies import NO_MEMBERSHIPS, InvalidPolicy, Memberships, is_allowed, read_policy
from frontend.wire.auth.sigv4 import InvalidSignature, NotSigned, SignedToken, verify_token
from frontend.wire.handover import PeerEndpoint

logger = logging.getLogger(__name__)

ADMIN_ROLE = "admin"


def action_for(role: str) -> str:
    """Return the action that a token for the role must have."""
    return "DbConnectAdmin" if role == ADMIN_ROLE else "DbConnect"


@dataclass(frozen=True)
class IamLogin:
    """The verifier of one cluster's IAM tokens.

    Attributes:
        policy_file: The cluster policy, which is read for each check, or None if there is none.
        region, endpoint: The region and the host name that tokens must be signed for.
        accepts_passwords: A role's password can take the place of a token.
        verify_signature: Replaced in a process that may not know the keys' secrets.
        peers: The endpoints whose tokens are also valid here, if the policies of both clusters allow the login.
    """

    keys: AccessKeys
    policy_file: Path | None
    arn: str
    region: str
    endpoint: str
    memberships: Memberships = NO_MEMBERSHIPS
    accepts_passwords: bool = False
    verify_signature: Callable[[str, AccessKeys, str], SignedToken] = verify_token
    peers: tuple[PeerEndpoint, ...] = ()

    def at(self, endpoint: PeerEndpoint) -> IamLogin:
        """Return the verifier for the clients of a peer cluster. It refuses all if that one's policy is missing."""
        assert self.policy_file is not None
        file = self.policy_file.with_name(endpoint.policy_name)
        return replace(self, policy_file=file, arn=endpoint.arn, region=endpoint.region, endpoint=endpoint.host_name)

    def is_password(self, text: str) -> bool:
        """Check whether a client's secret is to be verified as a password."""
        return self.accepts_passwords and "X-Amz-Signature=" not in text

    def needs_password(self, role: str, roles: Roles) -> bool:
        """Check whether passwords are accepted, and no token can log in as the role."""
        return self.accepts_passwords and role != ADMIN_ROLE and not roles.iam_principals(role)

    def password_refusal(self, caller: Caller) -> AccessDenied | None:
        """Return the error for a client with a password, if the policy denies its login to every principal."""
        try:
            policy = read_policy(self.policy_file) if self.policy_file else None
        except InvalidPolicy as error:
            return _misconfigured(error, None)
        context = self.memberships.context(None, caller.address)
        # The owner has the privileges of admin, so a Deny for admin applies too.
        for role in (OWNER_ROLE, ADMIN_ROLE) if caller.user == OWNER_ROLE else (caller.user,):
            action = f"dsql:{action_for(role)}"
            if any(not each.allows and each.applies(action, self.arn, context) for each in policy or ()):
                return AccessDenied("the cluster's policy denies the login")
        return None

    def verify(self, caller: Caller, text: str, roles: Roles) -> Credential:
        """Check that a token lets the client log in. Raise AccessDenied if it does not.

        The credential counts as revoked as soon as the same login would be refused for any reason but expiry.
        """
        host = text.partition("/")[0].partition(":")[0].lower()
        try:
            token = self.verify_signature(text, self.keys, self._issuer(host).region)
        except NotSigned:
            raise AccessDenied("the password is not an IAM token") from None
        except InvalidSignature as error:
            raise AccessDenied(str(error), hint=str(error)) from None
        except AccessKeyError as error:
            raise _misconfigured(error, None) from None
        token = token._replace(key=_without_secret(token.key))
        try:
            self._authorize(caller, token, roles)
        except AccessDenied as error:
            logger.info(
                "refused the login of %s as %r: %r",
                token.key.principal,
                caller.user,
                error.reason,
                extra={"address": caller.address},
            )
            raise
        return Credential(lambda: self.token_refusal(caller, token, roles) is not None, token)

    def token_refusal(self, caller: Caller, token: SignedToken, roles: Roles) -> AccessDenied | None:
        """Return the error if a token that has logged in would now be refused for any reason but expiry."""
        try:
            self._authorize(caller, token, roles)
        except AccessDenied as error:
            return error
        return None

    def files_version(self) -> object:
        """Return a value that changes with the keys and the policies. The service replaces all policies together."""
        return [_version(each) for each in (self.keys.path, self.policy_file) if each is not None]

    def with_cached_keys(self) -> IamLogin:
        """Return a verifier that looks up each key only once. A confined process has to ask the service for it."""
        keys = copy.copy(self.keys)
        keys.find = cache(self.keys.find)  # type: ignore[method-assign]
        return replace(self, keys=keys)

    def _issuer(self, host: str) -> IamLogin:
        return next((self.at(each) for each in self.peers if each.host_name == host != self.endpoint), self)

    def _authorize(self, caller: Caller, token: SignedToken, roles: Roles) -> None:
        if (issuer := self._issuer(token.host)) is not self:
            issuer._authorize(caller, token, roles)
            token = token._replace(host=self.endpoint)
        role, principal = caller.user, token.key.principal
        try:
            key = self.keys.find(token.key.id)
            policy = read_policy(self.policy_file) if self.policy_file else None
        except (AccessKeyError, InvalidPolicy) as error:
            raise _misconfigured(error, principal) from None
        hint = None
        if token.host != self.endpoint:
            hint = f"The token is for another host. This cluster's endpoint is {self.endpoint}"
        elif token.action != action_for(role):
            hint = f"Wrong user to action mapping. user: {role}, action: {token.action[:64]}"
        elif (
            key is None
            or _without_secret(key) != token.key
            or not is_allowed(token.key, f"dsql:{token.action}", self.arn, caller.address, policy, self.memberships)
        ):
            hint = f"User: {principal} is not authorized to access this resource"
        if hint is not None:
            raise AccessDenied(hint, principal, hint=hint)
        if role != ADMIN_ROLE and principal not in roles.iam_principals(role):
            reason = "no AWS IAM GRANT maps the principal to the role"
        elif token.issued_at <= roles.tokens_revoked_until(role, caller.database):
            reason = "the role may not log in, or its tokens were revoked"
        else:
            return
        # One hint serves for all causes, so that it does not reveal which roles exist.
        hint = f"The role must exist, have LOGIN, and be mapped with AWS IAM GRANT ... TO '{principal}'."
        raise AccessDenied(reason, principal, hint=hint, sqlstate="28000")


def _without_secret(key: AccessKey) -> AccessKey:
    return msgspec.structs.replace(key, secret="")


def _version(file: Path) -> object:
    try:
        status = file.stat()
    except OSError as error:  # the check that follows reports it
        return error.errno
    return status.st_ino, status.st_ctime_ns


def _misconfigured(error: Exception, principal: str | None) -> AccessDenied:
    logger.error("IAM logins are refused: %s", error)
    return CheckFailed(str(error), principal)
