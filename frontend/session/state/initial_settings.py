"""What a session begins with, and RESET returns to."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.session.state.identity import NO_ROLE, find_role
from frontend.settings.privileges import require_settable
from frontend.wire.session_contract import Startup
from storage.catalog.objects import DATABASE_OID, Database, Role

if TYPE_CHECKING:
    from frontend.session.state.context import SessionContext


def apply(context: SessionContext, startup: Startup) -> None:
    """What the session begins with, and RESET returns to: the settings of the database and of the role, then those of the client."""
    settings, catalog = context.settings, context.catalog
    role = catalog.objects[context.login_role_oid]
    assert isinstance(role, Role)
    everybody, database = catalog.objects.get(DATABASE_OID), catalog.database
    assert isinstance(everybody, Database)
    for layer in (everybody.default_settings, database.settings, role.settings, role.settings_in(database.oid)):
        for name, value in layer.items():
            try:
                _begin_with(context, role, name, value)
            except SqlError as error:
                # PostgreSQL lets the client in, too: a wrong setting of a role would lock it out for good.
                error.severity = "WARNING"
                context.send(error)
    settings.set_fact("ssl", "on" if startup.tls_version else "off")
    for name, value in startup.settings.items():
        try:
            require_settable(context.principal, name)
            _begin_with(context, role, name, value)
        except SqlError as error:
            error.severity = "FATAL"
            raise
    context.identity_changed()


def _begin_with(context: SessionContext, role: Role, name: str, value: str) -> None:
    if name.lower() == "role":
        chosen = find_role(context, "role", value) if value.lower() != "none" else NO_ROLE
        context.settings.set_fact("role", str(chosen))
    else:
        context.settings.set_base(name, value)
