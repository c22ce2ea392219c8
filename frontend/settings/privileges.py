"""Privilege checks for reading and setting configuration parameters.

Parameters that reveal details of the host are visible only to roles with the privileges of pg_read_all_settings.
Parameters that affect what others see, such as logging, can be set only by superusers. The classification follows
PostgreSQL.
"""

from __future__ import annotations

from frontend.access.privileges import Principal
from frontend.errors import SqlError
from frontend.settings.settings import (
    DPU_PER_MINUTE,
    READ_ONLY_SESSION,
    TOKENS_VALID_FROM,
    TRACK_STATEMENTS,
    definitions,
    postgresql_setting_row,
)
from storage.catalog.objects import READ_ALL_SETTINGS_ROLE_OID

PROTECTED = frozenset({
    "config_file", "data_directory", "dynamic_library_path", "external_pid_file", "hba_file", "ident_file",
    "jit_provider", "krb_server_keyfile", "log_directory", "log_filename", "primary_conninfo",
    "session_preload_libraries", "shared_preload_libraries", "ssl_ciphers", "ssl_dh_params_file", "ssl_ecdh_curve",
    "ssl_max_protocol_version", "ssl_min_protocol_version", "ssl_passphrase_command", "unix_socket_directories",
})  # fmt: skip
"""PostgreSQL's parameters with the flag GUC_SUPERUSER_ONLY, in lower case."""


def may_examine(principal: Principal, name: str) -> bool:
    """Check whether the role may read the parameter's value."""
    return name.lower() not in PROTECTED or principal.has_privileges_of(READ_ALL_SETTINGS_ROLE_OID)


def require_examinable(principal: Principal, name: str) -> None:
    """Raise SqlError 42501 unless the role may read the parameter's value."""
    if not may_examine(principal, name):
        raise SqlError(
            "42501",
            f'permission denied to examine "{definitions()[name.lower()].name}"',
            detail='Only roles with privileges of the "pg_read_all_settings" role may examine this parameter.',
        )


def is_for_superusers(name: str) -> bool:
    """Check whether only superusers may set the parameter."""
    fact = postgresql_setting_row(name.lower())
    return name.lower() in (READ_ONLY_SESSION, TOKENS_VALID_FROM, TRACK_STATEMENTS, "plpgsql.variable_conflict") or (
        fact is not None and fact["context"] in ("superuser", "superuser-backend")
    )


def require_settable(principal: Principal, name: str) -> None:
    """Raise SqlError 42501 if only superusers may set the parameter and the role is not a superuser.

    A budget is always refused here, because only `ALTER ROLE name SET` may change it.
    """
    if name.lower() == DPU_PER_MINUTE:
        hint = f"An administrator of a role sets it, for all databases, with ALTER ROLE name SET {DPU_PER_MINUTE}."
        raise SqlError("42501", f'permission denied to set parameter "{name}"', hint=hint)
    if is_for_superusers(name) and not principal.is_superuser:
        raise SqlError("42501", f'permission denied to set parameter "{name}"')
