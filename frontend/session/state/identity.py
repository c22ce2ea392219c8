"""Session identity: login checks, SET SESSION AUTHORIZATION and SET ROLE.

    login role ──SET SESSION AUTHORIZATION──▶ session role ──SET ROLE──▶ current role, whose privileges apply

Roles are identified by OID. As in PostgreSQL, a session whose role is dropped continues with only the privileges of
PUBLIC, because the OID is never reused. Both SET commands are transactional like any other setting (their values are
stored in `frontend.settings.settings`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Protocol

from frontend.access.memberships import LoggedIn, can_set_role, is_superuser
from frontend.access.privileges import Principal
from frontend.errors import SqlError
from frontend.types.catalog_timestamps import parse_catalog_timestamp
from storage.catalog.objects import DATABASE_OID, Database, Role

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.settings.settings import Settings
    from frontend.wire.session_contract import Startup
    from storage.catalog.catalog import Catalog
    from storage.catalog.databases import Catalogs

NO_ROLE = 0


class Identity(Protocol):
    """The identity of a session, as implemented by `SessionContext`."""

    settings: Settings
    login_role_oid: int
    session_role_oid: int

    @property
    def authority(self) -> Catalog:
        """Return the catalog used for privilege checks."""

    @property
    def is_superuser(self) -> bool:
        """Return whether the current role is a superuser."""

    def role_name(self, oid: int) -> str | None:
        """Return the role's name, or None if the role has been dropped."""


# ── logging in ─────────────────────────────────────────────────────────────────────────────────────────────────────


def require_login(catalogs: Catalogs, startup: Startup, others: Collection[LoggedIn]) -> LoggedIn:
    """Check that the client may log in, and return the OIDs of its role and database.

    Args:
        others: The existing sessions, which count toward the role and database connection limits.

    Raises:
        SqlError: FATAL. 28000 for an unknown role or one without LOGIN; 3D000 for an unknown database; 55000 if the
            database accepts no connections; 42501 without CONNECT; 53300 at a connection limit.
    """
    role = catalogs.first.role(startup.user)
    if role is None:
        raise SqlError("28000", f'role "{startup.user}" does not exist', severity="FATAL")
    if not role.login:
        raise SqlError("28000", f'role "{startup.user}" is not permitted to log in', severity="FATAL")
    if not role.superuser and 0 <= role.connection_limit <= sum(other.role == role.oid for other in others):
        raise SqlError("53300", f'too many connections for role "{role.name}"', severity="FATAL")
    if startup.replication and startup.replication != "database":
        return LoggedIn(role.oid, DATABASE_OID)  # a physical replication connection is not tied to one database
    catalog = _catalog_of(catalogs, startup.database)
    database = catalog.database
    if not database.allows_connections:
        message = f'database "{database.name}" is not currently accepting connections'
        raise SqlError("55000", message, severity="FATAL")
    if role.superuser:
        return LoggedIn(role.oid, database.oid)
    if "c" not in Principal(catalog, role.oid).database_privileges():
        raise SqlError(
            "42501",
            f'permission denied for database "{database.name}"',
            detail="User does not have CONNECT privilege.",
            severity="FATAL",
        )
    if 0 <= database.connection_limit <= sum(other.database == database.oid for other in others):
        raise SqlError("53300", f'too many connections for database "{database.name}"', severity="FATAL")
    return LoggedIn(role.oid, database.oid)


def has_regional_limit(services: Services, login: LoggedIn) -> bool:
    """Check whether a login is subject to a connection limit toward which the sessions of other nodes count."""
    if not services.region.links:
        return False
    objects = services.view.catalogs.first.objects
    role, database = objects.get(login.role), objects.get(login.database)
    if not isinstance(role, Role) or not isinstance(database, Database):
        return True  # dropped meanwhile, which the second check reports
    return not role.superuser and max(role.connection_limit, database.connection_limit) >= 0


def check_in_region(
    services: Services, session: object, startup: Startup, done: Callable[[SqlError | None], None], *, is_stream: bool
) -> None:
    """Repeat `require_login` with the sessions of all nodes of the region, and call `done` with its error or None.

    Args:
        session: The new session or HTTP stream. It is already registered, and must wait for `done`.
    """

    def counted(others: list[LoggedIn]) -> None:
        try:
            require_login(services.view.catalogs, startup, others)
        except SqlError as error:
            done(error)
        else:
            done(None)

    services.sessions.connection_limits.count(session, counted, with_streams=is_stream)


def _catalog_of(catalogs: Catalogs, name: str) -> Catalog:
    database = catalogs.first.database_named(name)
    catalog = None if database is None else catalogs.of(database.oid)
    if catalog is None:
        raise SqlError("3D000", f'database "{name}" does not exist', severity="FATAL")
    return catalog


def password_expired(role: Role, now_us: int) -> bool:
    """Check whether the role's VALID UNTIL has passed. `now_us` is in microseconds since 2000-01-01 UTC."""
    return role.valid_until is not None and parse_catalog_timestamp(role.valid_until) < now_us


# ── SET ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def set_role(context: Identity, name: str | None, *, local: bool) -> str:
    """Run SET [LOCAL] ROLE, or RESET if `name` is None. Return the value that SHOW prints."""
    if name is None:
        oid = None
    else:
        oid = NO_ROLE if name == "none" else find_role(context, "role", name)
    context.settings.set_identity("role", oid, local=local)
    return context.settings.get("role") or ""


def set_session_role(context: Identity, name: str | None, *, local: bool) -> str:
    """Run SET [LOCAL] SESSION AUTHORIZATION, or RESET if `name` is None. This also cancels SET ROLE."""
    oid = None if name is None else find_role(context, "session authorization", name)
    context.settings.set_identity("session_authorization", oid, local=local)
    context.settings.set_identity("role", None if name is None else NO_ROLE, local=local)
    return context.settings.get("session_authorization") or ""


def find_role(context: Identity, what: str, name: str) -> int:
    """Return the OID of a role that the session is allowed to switch to.

    Args:
        what: "role" or "session authorization".

    Raises:
        SqlError: 22023 if the role does not exist; 42501 if the switch is not permitted.
    """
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


# ── SHOW ──────────────────────────────────────────────────────────────────────────────────────────────────────────────


def roles_of(settings: Settings, login_role: int) -> tuple[int, int]:
    """Return the OIDs of the session role and the current role according to the settings."""
    session_role = int(settings.stored("session_authorization") or 0) or login_role
    return session_role, int(settings.stored("role") or 0) or session_role


def show_identity(context: Identity) -> None:
    """Register the callbacks that make SHOW print role names instead of the stored OIDs, and is_superuser."""
    settings = context.settings
    settings.live["session_authorization"] = lambda: context.role_name(context.session_role_oid) or ""
    settings.live["role"] = lambda: context.role_name(int(settings.stored("role") or 0)) or "none"
    settings.live["is_superuser"] = lambda: "on" if context.is_superuser else "off"
