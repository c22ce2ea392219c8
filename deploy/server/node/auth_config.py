"""Loads the authentication configuration from the settings and the files they name, at startup and on SIGHUP.

    hba_file, ident_file, token_keys_file ──load──▶ Access ──▶ Admission, used by both ports
    roles in the catalog ───────────────────────────────────▶

An invalid file prevents the node from starting. If a file is invalid on reload, the node keeps its previous
configuration.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Collection, Sequence
from datetime import datetime
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from deploy.server import confinement
from deploy.server.config import OWNER_VERIFIER_NAME, AccessSettings, Config, ConfigError
from deploy.server.node.context import NodeContext
from frontend.access.memberships import roles_of
from frontend.evaluation.system_information import PasswordUse
from frontend.session.state.clock import POSTGRES_EPOCH_US
from frontend.session.state.identity import password_expired
from frontend.settings.settings import TOKENS_VALID_FROM
from frontend.wire.auth.admission import ALWAYS_IAM, ALWAYS_SCRAM, LOOPBACK_TRUST, OWNER_ROLE, AuthConfig, IamVerifier
from frontend.wire.auth.hba import FILE_BYTES_MAX, AccessRule, FaultyLine, NameMapping, parse_mappings, parse_rules
from frontend.wire.handover import PeerEndpoint
from journal.process_time import trusted_time
from storage.view import StorageView

log = logging.getLogger(__name__)


class CatalogRoles:
    """Implementation of `frontend.wire.auth.admission.Roles` that reads this node's catalog."""

    def __init__(self, view: StorageView, context: NodeContext) -> None:
        self._context = context
        self._view = view

    def verifier(self, role: str) -> str | None:
        """Return the role's password verifier, or None if the role cannot log in with a password."""
        found = self._view.catalogs.first.role(role)
        if found is None or not found.login or password_expired(found, _trusted_now()):
            return None
        return self.managed_verifier(role) or found.password

    def managed_verifier(self, role: str) -> str | None:
        """Return the verifier with which `boreal serve` replaces the role's own password, or None."""
        return managed_verifier(self._context, role)

    def is_superuser(self, role: str) -> bool:
        """Check whether the role exists and is a superuser."""
        found = self._view.catalogs.first.role(role)
        return found is not None and found.superuser

    def is_member(self, role: str, other: str) -> bool:
        """Check whether `role` is a direct or indirect member of `other`. Superuser status does not count."""
        catalog = self._view.catalogs.first
        member, group = catalog.role(role), catalog.role(other)
        return member is not None and group is not None and group.oid in roles_of(catalog, member.oid)

    def iam_principals(self, role: str) -> Collection[str]:
        """Return the ARNs of the principals that AWS IAM GRANT has mapped to the role."""
        found = self._view.catalogs.first.role(role)
        return found.iam_principals if found is not None else ()

    def tokens_revoked_until(self, role: str, database: str) -> float:
        """Return the time up to which the role's tokens are revoked, in seconds since the Unix epoch.

        This is the latest `TOKENS_VALID_FROM` value set for the role, the database, both, or globally, and 0 if none is
        set. It is infinity if the role does not exist, cannot log in, or has expired: VALID UNTIL also applies to
        tokens, because clients send them in place of a password.
        """
        catalog = self._view.catalogs.first
        found, where = catalog.role(role), catalog.database_named(database)
        if found is None or not found.login or password_expired(found, _trusted_now()):
            return math.inf
        sources = [found.settings, catalog.database.default_settings]  # ALTER ROLE ALL stores in the first database
        if where is not None:
            sources += [found.settings_in(where.oid), where.settings]
        timestamps = [
            value for source in sources for name, value in source.items() if name.lower() == TOKENS_VALID_FROM and value
        ]
        return max([datetime.fromisoformat(timestamp).timestamp() for timestamp in timestamps], default=0.0)


def managed_verifier(context: NodeContext, role: str) -> str | None:
    """Return the verifier with which `boreal serve` replaces a role's own password, or None."""
    if not context.hosted_as or role != OWNER_ROLE:
        return None
    file = context.directory.with_name(OWNER_VERIFIER_NAME)
    return file.read_text() if file.exists() else None


def password_use(context: NodeContext, role: str) -> PasswordUse:
    """Return what logins would do with a password that SQL sets for a role."""
    if managed_verifier(context, role):
        return "managed"
    return "accepted" if context.config.node.profile == "postgres" or context.config.access.hba_file else "ignored"


def load_access(config: Config, peers: tuple[PeerEndpoint, ...] = ()) -> AuthConfig:
    """Load the access rules, user name maps and token keys that the settings name. For `peers`, see `Node`.

    Raises:
        ConfigError: A file is unreadable or invalid, or a rule requires a file that is not configured.
    """
    rules = _require_valid(f"hba_file {config.access.hba_file}", read_rules(config))
    for rule in rules:
        if rule.method == "token":
            needs = "token_keys_file"
        elif "clientcert" in rule.options:
            needs = "tls_client_ca_file"
        else:
            needs = ""
        if needs and not getattr(config.access, needs):
            raise ConfigError(f"hba_file {config.access.hba_file}: line {rule.line} needs the setting {needs}")
        if rule.method == "peer" and config.access.hba_file:
            log.warning(
                "hba_file line %d: unlike in PostgreSQL, peer admits root and the node's OS user as any role", rule.line
            )
    mappings: Sequence[NameMapping] = ()
    if config.access.ident_file:
        mappings = _require_valid(f"ident_file {config.access.ident_file}", read_mappings(config.access))
    has_iam = any(rule.method == "iam" for rule in rules)
    return AuthConfig(
        rules,
        mappings,
        _token_keys(config.access),
        _iam(config, peers) if has_iam else None,
        bool(config.access.hba_file),
    )


def read_rules(config: Config) -> list[AccessRule | FaultyLine]:
    """Parse the current contents of `hba_file`, or return the built-in rules if it is not set."""
    if config.access.hba_file:
        return _read(config.access.hba_file, parse_rules)
    if config.node.profile != "postgres" or config.access.authentication == "iam-or-password":
        return parse_rules(ALWAYS_IAM)
    return parse_rules(ALWAYS_SCRAM if config.access.authentication == "scram" else LOOPBACK_TRUST)


def read_mappings(access: AccessSettings) -> list[NameMapping | FaultyLine]:
    """Parse the current contents of `ident_file`, or return an empty list if it is not set."""
    return _read(access.ident_file, parse_mappings) if access.ident_file else []


def _token_keys(access: AccessSettings) -> Sequence[Ed25519PublicKey]:
    if not access.token_keys_file:
        return ()
    from frontend.wire.auth.tokens import load_public_keys  # imported lazily: few nodes use tokens

    try:
        return load_public_keys(Path(access.token_keys_file))
    except (OSError, ValueError) as error:
        raise ConfigError(f"token_keys_file: {error}") from error


def _iam(config: Config, peers: tuple[PeerEndpoint, ...]) -> IamVerifier:
    from deploy.server.node import brokered_keys
    from frontend.wire.auth import sigv4
    from frontend.wire.auth.access_keys import AccessKeyError, AccessKeys  # imported lazily, like `tokens`
    from frontend.wire.auth.iam import IamLogin
    from frontend.wire.auth.policies import InvalidPolicy, parse_memberships, read_policy

    keys = (brokered_keys.BrokeredKeys if confinement.current else AccessKeys)(config.access_keys_path)
    policy_file = Path(config.access.cluster_policy_file) if config.access.cluster_policy_file else None
    try:
        keys.find("")  # this reads the file
        if policy_file is not None:
            read_policy(policy_file)
    except (AccessKeyError, InvalidPolicy) as error:
        raise ConfigError(str(error)) from error
    if peers and policy_file is not None:  # the node also serves the endpoints of its peers
        peers += (
            PeerEndpoint(config.cluster_id, config.arn, config.aws_region, config.endpoint_name, policy_file.name),
        )
    return IamLogin(
        keys,
        policy_file,
        config.arn,
        config.aws_region,
        config.endpoint_name,
        parse_memberships(config.access.source_vpcs, config.access.organizations),
        accepts_passwords=config.access.authentication == "iam-or-password",
        verify_signature=brokered_keys.verify_token if confinement.current else sigv4.verify_token,
        peers=() if config.node.profile == "dsql-strict" else peers,
    )


def _read[Entry: (AccessRule, NameMapping)](
    file: str, parse: Callable[[str], list[Entry | FaultyLine]]
) -> list[Entry | FaultyLine]:
    try:
        with Path(file).open("rb") as opened:
            content = opened.read(FILE_BYTES_MAX + 1)
        if len(content) > FILE_BYTES_MAX:
            return [FaultyLine(0, f"the file is larger than {FILE_BYTES_MAX} bytes")]
        return parse(content.decode())
    except (OSError, ValueError) as error:
        return [FaultyLine(0, str(error))]


def _require_valid[Entry: (AccessRule, NameMapping)](source: str, entries: Sequence[Entry | FaultyLine]) -> list[Entry]:
    """Return the entries, or raise ConfigError for the first invalid line."""
    found: list[Entry] = []
    for entry in entries:
        if isinstance(entry, FaultyLine):
            place = f"line {entry.line}: " if entry.line else ""
            raise ConfigError(f"{source}: {place}{entry.error}")
        found.append(entry)
    return found


def _trusted_now() -> int:
    """Return the trusted time in microseconds since 2000-01-01 UTC, so that a wrong clock revives no password."""
    return round(trusted_time() * 1e6) - POSTGRES_EPOCH_US
