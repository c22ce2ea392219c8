"""Who may come in, as the settings and their files say it; read again on SIGHUP.

    hba_file, ident_file, token_keys_file ──load──▶ Access ──▶ Admission, which both ports ask
    roles of the catalogue ─────────────────────────────────▶

A file with a fault keeps a node from starting. When it is read again, the node goes on with what it had.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from deploy.config import Config, ConfigError
from frontend.access.memberships import roles_of
from frontend.session.state.clock import postgres_now
from frontend.session.state.identity import password_expired
from frontend.settings.settings import TOKENS_VALID_FROM
from frontend.wire.auth.admission import ALWAYS_SCRAM, LOOPBACK_TRUST, Access
from frontend.wire.auth.hba import FILE_BYTES_MAX, AccessRule, FaultyLine, NameMapping, parse_mappings, parse_rules
from storage.view import View

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

Entry = TypeVar("Entry", AccessRule, NameMapping)


class CatalogRoles:
    """`frontend.wire.auth.admission.Roles`: those that this node knows of."""

    def __init__(self, view: View) -> None:
        self._view = view

    def verifier(self, role: str) -> str | None:
        """See Roles, like the others."""
        found = self._view.catalogs.first.role(role)
        if found is None or not found.login or password_expired(found, postgres_now()):
            return None
        return found.password

    def is_superuser(self, role: str) -> bool:
        """A role that there is not is none."""
        found = self._view.catalogs.first.role(role)
        return found is not None and found.superuser

    def is_member(self, role: str, other: str) -> bool:
        """By any way; being a superuser does not count."""
        catalog = self._view.catalogs.first
        member, group = catalog.role(role), catalog.role(other)
        return member is not None and group is not None and group.oid in roles_of(catalog, member.oid)

    def tokens_void_until(self, role: str, database: str) -> float:
        """The latest moment that was set for the role, the database, both or all. VALID UNTIL ends tokens like passwords: they come in the same place."""
        catalog = self._view.catalogs.first
        found, where = catalog.role(role), catalog.database_named(database)
        if found is None or not found.login or password_expired(found, postgres_now()):
            return math.inf
        sources = [found.settings]
        if where is not None:
            sources += [found.settings_in(where.oid), where.settings, where.default_settings]
        moments = [
            value for source in sources for name, value in source.items() if name.lower() == TOKENS_VALID_FROM and value
        ]
        return max([datetime.fromisoformat(moment).timestamp() for moment in moments], default=0.0)


def load_access(config: Config) -> Access:
    """Read the files.

    Raises:
        ConfigError: one cannot be read, or has a fault; or a rule needs a file that the settings do not name.
    """
    if not config.hba_file:
        return Access(_faultless("", read_rules(config)))
    rules = _faultless(f"hba_file {config.hba_file}", read_rules(config))
    for rule in rules:
        needs = (
            "token_keys_file"
            if rule.method == "token"
            else "tls_client_ca_file"
            if "clientcert" in rule.options
            else ""
        )
        if needs and not getattr(config, needs):
            raise ConfigError(f"hba_file {config.hba_file}: line {rule.line} needs the setting {needs}")
    mappings: Sequence[NameMapping] = ()
    if config.ident_file:
        mappings = _faultless(f"ident_file {config.ident_file}", read_mappings(config))
    return Access(rules, mappings, _token_keys(config))


def read_rules(config: Config) -> list[AccessRule | FaultyLine]:
    """What the file says at this moment, or what holds without one."""
    if config.hba_file:
        return _read(config.hba_file, parse_rules)
    return parse_rules(ALWAYS_SCRAM if config.authentication == "scram" else LOOPBACK_TRUST)


def read_mappings(config: Config) -> list[NameMapping | FaultyLine]:
    """What the file says at this moment; nothing without one."""
    return _read(config.ident_file, parse_mappings) if config.ident_file else []


def _token_keys(config: Config) -> Sequence[Ed25519PublicKey]:
    if not config.token_keys_file:
        return ()
    from frontend.wire.auth.tokens import load_public_keys  # few nodes need it

    try:
        return load_public_keys(Path(config.token_keys_file))
    except (OSError, ValueError) as error:
        raise ConfigError(f"token_keys_file: {error}") from error


def _read(file: str, parse: Callable[[str], list[Entry | FaultyLine]]) -> list[Entry | FaultyLine]:
    try:
        with Path(file).open("rb") as opened:
            content = opened.read(FILE_BYTES_MAX + 1)
        if len(content) > FILE_BYTES_MAX:
            return [FaultyLine(0, f"it has more than {FILE_BYTES_MAX} bytes")]
        return parse(content.decode())
    except (OSError, ValueError) as error:
        return [FaultyLine(0, str(error))]


def _faultless(source: str, entries: Sequence[Entry | FaultyLine]) -> list[Entry]:
    """All of them, if none has a fault."""
    found: list[Entry] = []
    for entry in entries:
        if isinstance(entry, FaultyLine):
            place = f"line {entry.line}: " if entry.line else ""
            raise ConfigError(f"{source}: {place}{entry.error}")
        found.append(entry)
    return found
