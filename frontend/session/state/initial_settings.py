"""The initial settings of a session, which are also the values that RESET restores."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.session.state.identity import NO_ROLE, find_role
from frontend.settings import read_only
from frontend.settings.privileges import require_settable
from frontend.settings.settings import READ_ONLY_SESSION
from frontend.sql.dsql.checks import check_parameter
from frontend.wire.session_contract import Startup
from storage.catalog.objects import DATABASE_OID, Database, Role

if TYPE_CHECKING:
    from frontend.session.state.context import SessionContext


def apply(context: SessionContext, startup: Startup) -> None:
    """Apply the initial settings: first those of the profile, the database and the role, then the client's.

    An invalid stored setting produces a warning. An invalid or forbidden client setting raises a FATAL `SqlError`.
    """
    settings, catalog = context.settings, context.catalog
    if startup.principal is not None:
        # A program that sends an IAM token was written for DSQL. It would lose updates under READ COMMITTED.
        settings.set_base("default_transaction_isolation", "repeatable read")
    role = catalog.objects[context.login_role_oid]
    assert isinstance(role, Role)
    global_defaults, database = catalog.objects.get(DATABASE_OID), catalog.database
    assert isinstance(global_defaults, Database)
    for name, value in context.services.options.profile.defaults.items():
        settings.set_base(name, value)
    for layer in (global_defaults.default_settings, database.settings, role.settings, role.settings_in(database.oid)):
        for name, value in layer.items():
            try:
                _begin_with(context, name, value)
            except SqlError as error:
                # PostgreSQL also accepts the connection; otherwise a bad setting would lock the role out permanently.
                error.severity = "WARNING"
                context.send(error)
    settings.set_read_only_value("ssl", "on" if startup.tls_version else "off")
    imposed = settings.get(READ_ONLY_SESSION)
    try:
        for name, value in startup.settings.items():
            if imposed != "off":
                read_only.require_harmless(name, value, is_rollback_only=imposed == "rollback")
            if name.lower() != READ_ONLY_SESSION:  # any role may restrict its own session
                require_settable(context.principal, name)
            _begin_with(context, name, value)
        if (mode := settings.get(READ_ONLY_SESSION)) != "off":
            if startup.replication:
                raise read_only.refused("start a WAL sender")
            context.is_read_only_session = True
            context.tries_changes = mode == "rollback"
            if mode == "on":
                settings.set_base("default_transaction_read_only", "on")
            elif not context.services.options.is_disposable:
                settings.set_base("default_transaction_isolation", "repeatable read")
                context.block.modes.is_rollback_only = True
                context.sequences.make_private()
    except SqlError as error:
        error.severity = "FATAL"
        raise
    context.identity_changed()


def _begin_with(context: SessionContext, name: str, value: str) -> None:
    if context.services.options.profile.is_strict:
        check_parameter(name)
    if name.lower() == "role":
        chosen = find_role(context, "role", value) if value.lower() != "none" else NO_ROLE
        context.settings.set_read_only_value("role", str(chosen))
    else:
        context.settings.set_base(name, value)
