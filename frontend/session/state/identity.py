"""Who a session is: logging in, SET SESSION AUTHORIZATION, SET ROLE.

    login role ──SET SESSION AUTHORIZATION──▶ session role ──SET ROLE──▶ current role: its rights count

Roles are known by OID. A session whose role is dropped goes on, as in PostgreSQL, with nothing but what PUBLIC may do: its OID is
nobody's, and nobody gets it again. What was SET obeys transactions like any other setting (`frontend/settings/settings.py` keeps it).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Protocol

from frontend.access.memberships import LoggedIn, can_set_role, is_superuser
from frontend.access.privileges import Principal
from frontend.errors import SqlError
from frontend.types.catalog_timestamps import moment_of
from storage.catalog.objects import DATABASE_OID, Role

if TYPE_CHECKING:
    from frontend.settings.settings import Settings
    from frontend.wire.session_contract import Startup
    from storage.catalog.databases import Catalogs
    from storage.catalog.objects import Catalog

NO_ROLE = 0


class Identity(Protocol):
    """Who a session is, as `SessionContext` keeps it."""

    settings: Settings
    login_role_oid: int
    session_role_oid: int

    @property
    def authority(self) -> Catalog:
        """The catalog that says who may do what."""

    @property
    def is_superuser(self) -> bool:
        """Whether the current role is one."""

    def role_name(self, oid: int) -> str | None:
        """None where it was dropped."""


# ── logging in ─────────────────────────────────────────────────────────────────────────────────────────────────────


def require_login(catalogs: Catalogs, startup: Startup, others: Collection[LoggedIn]) -> LoggedIn:
    """Who a client wants to be, and where. FATAL where it may not log in, or not once more.

    Args:
        others: this node's sessions, whose number the limits of roles and databases are for.
    """
    role = catalogs.first.role(startup.user)
    if role is None:
        raise SqlError("28000", f'role "{startup.user}" does not exist', severity="FATAL")
    if not role.login:
        raise SqlError("28000", f'role "{startup.user}" is not permitted to log in', severity="FATAL")
    if not role.superuser and 0 <= role.connection_limit <= sum(other.role == role.oid for other in others):
        raise SqlError("53300", f'too many connections for role "{role.name}"', severity="FATAL")
    if startup.replication and startup.replication != "database":
        return LoggedIn(role.oid, DATABASE_OID)  # it is for all of them
    catalog = _catalog_of(catalogs, startup.database)
    database = catalog.database
    if not database.allows_connections:
        message = f'database "{database.name}" is not currently accepting connections'
        raise SqlError("55000", message, severity="FATAL")
    if role.superuser:
        return LoggedIn(role.oid, database.oid)
    if "c" not in Principal(catalog, role.oid).database_rights():
        raise SqlError(
            "42501",
            f'permission denied for database "{database.name}"',
            detail="User does not have CONNECT privilege.",
            severity="FATAL",
        )
    if 0 <= database.connection_limit <= sum(other.database == database.oid for other in others):
        raise SqlError("53300", f'too many connections for database "{database.name}"', severity="FATAL")
    return LoggedIn(role.oid, database.oid)


def _catalog_of(catalogs: Catalogs, name: str) -> Catalog:
    database = catalogs.first.database_named(name)
    catalog = None if database is None else catalogs.of(database.oid)
    if catalog is None:
        raise SqlError("3D000", f'database "{name}" does not exist', severity="FATAL")
    return catalog


def password_expired(role: Role, now_us: int) -> bool:
    """Whether VALID UNTIL has passed, after which no password of the role's is right. `now_us`: µs since 2000-01-01 UTC."""
    return role.valid_until is not None and moment_of(role.valid_until) < now_us


# ── SET ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def set_role(context: Identity, name: str | None, *, local: bool) -> str:
    """SET [LOCAL] ROLE; None is RESET. Returns what SHOW prints."""
    if name is None:
        oid = None
    else:
        oid = NO_ROLE if name == "none" else find_role(context, "role", name)
    context.settings.set_identity("role", oid, local=local)
    return context.settings.get("role") or ""


def set_session_role(context: Identity, name: str | None, *, local: bool) -> str:
    """SET [LOCAL] SESSION AUTHORIZATION; None is RESET. SET ROLE is over with it."""
    oid = None if name is None else find_role(context, "session authorization", name)
    context.settings.set_identity("session_authorization", oid, local=local)
    context.settings.set_identity("role", None if name is None else NO_ROLE, local=local)
    return context.settings.get("session_authorization") or ""


def find_role(context: Identity, what: str, name: str) -> int:
    """The OID of a role that the session may become."""
    catalog = context.authority
    role = catalog.role(name)
    if role is None:
        raise SqlError("22023", f'role "{name}" does not exist')
    if what == "role":
        allowed = can_set_role(catalog, context.session_role_oid, role.oid)
    else:
        allowed = role.oid == context.login_role_oid or is_superuser(catalog, context.login_role_oid)
    if not allowed:
        raise SqlError("42501", f'permission denied to set {what} "{name}"')
    return role.oid


# ── showing ────────────────────────────────────────────────────────────────────────────────────────────────────────


def roles_of(settings: Settings, login_role: int) -> tuple[int, int]:
    """OIDs of (session role, current role) as the settings say it."""
    session_role = int(settings.stored("session_authorization") or 0) or login_role
    return session_role, int(settings.stored("role") or 0) or session_role


def show_identity(context: Identity) -> None:
    """Have SHOW print names where OIDs are stored."""
    settings = context.settings
    settings.live["session_authorization"] = lambda: context.role_name(context.session_role_oid) or ""
    settings.live["role"] = lambda: context.role_name(int(settings.stored("role") or 0)) or "none"
    settings.live["is_superuser"] = lambda: "on" if context.is_superuser else "off"
