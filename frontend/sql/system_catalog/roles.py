"""Roles and databases: pg_authid and its views, pg_auth_members, pg_database and pg_db_role_setting.

Only superusers can see which roles have a password, and its verifier. Other roles read pg_roles and pg_user, which hide
both.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator

from frontend.evaluation.context import Context
from frontend.sql.system_catalog.collations import PROVIDER_CODES
from frontend.sql.system_catalog.object_ddl import acl_texts
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.types.catalog_timestamps import parse_catalog_timestamp
from frontend.types.collations import shown_locale
from storage.catalog.objects import DATABASE_OID, Role

HIDDEN_PASSWORD = "********"


def _valid_until(role: Role) -> int | None:
    return None if role.valid_until is None else parse_catalog_timestamp(role.valid_until)


def _setting_texts(settings: dict[str, str]) -> list[str] | None:
    return [f"{name}={value}" for name, value in settings.items()] or None


@rows_of("pg_catalog", "pg_authid", from_catalog=False)
def _pg_authid(context: Context) -> Iterator[Row]:
    for role in context.catalog.all_of(Role):
        yield (
            role.oid, role.name, role.superuser, role.inherit, role.create_role, role.create_database, role.login,
            role.replication, role.bypass_rls, role.connection_limit, role.password, _valid_until(role),
        )  # fmt: skip


@rows_of("pg_catalog", "pg_roles", from_catalog=False)
def _pg_roles(context: Context) -> Iterator[Row]:
    for role in context.catalog.all_of(Role):
        yield (
            role.name, role.superuser, role.inherit, role.create_role, role.create_database, role.login,
            role.replication, role.connection_limit, HIDDEN_PASSWORD, _valid_until(role), role.bypass_rls,
            _setting_texts(role.settings), role.oid,
        )  # fmt: skip


@rows_of("sys", "iam_pg_role_mappings", from_catalog=False)
def _iam_pg_role_mappings(context: Context) -> Iterator[Row]:
    """The IAM principals that AWS IAM GRANT has allowed to log in as a role.

    `iam_oid` is a checksum of the ARN. `grantor_pg_role_name` is NULL if the grantor has been dropped.
    """
    names = {role.oid: role.name for role in context.catalog.all_of(Role)}
    for role in context.catalog.all_of(Role):
        for arn, grantor in role.iam_principals.items():
            yield (zlib.crc32(arn.encode()), arn, role.oid, role.name, grantor, names.get(grantor))


def _user(role: Role, password: str | None) -> Row:
    return (
        role.name, role.oid, role.create_database, role.superuser, role.replication, role.bypass_rls, password,
        _valid_until(role), _setting_texts(role.settings),
    )  # fmt: skip


@rows_of("pg_catalog", "pg_user", from_catalog=False)
def _pg_user(context: Context) -> Iterator[Row]:
    for role in context.catalog.all_of(Role):
        if role.login:
            yield _user(role, HIDDEN_PASSWORD)


@rows_of("pg_catalog", "pg_shadow", from_catalog=False)
def _pg_shadow(context: Context) -> Iterator[Row]:
    for role in context.catalog.all_of(Role):
        if role.login:
            yield _user(role, role.password)


@rows_of("pg_catalog", "pg_group")
def _pg_group(context: Context) -> Iterator[Row]:
    roles = context.catalog.all_of(Role)
    for role in roles:
        if not role.login:
            members = [other.oid for other in roles if any(item.role == role.oid for item in other.member_of)]
            yield (role.name, role.oid, members)


@rows_of("pg_catalog", "pg_auth_members")
def _pg_auth_members(context: Context) -> Iterator[Row]:
    for member in context.catalog.all_of(Role):
        for item in member.member_of:
            oid = 0x80000000 + ((item.role * 65_537 + member.oid) * 65_537 + item.grantor) % 0x7FFFFFFF
            yield (oid, item.role, member.oid, item.grantor, item.admin, item.inherit, item.settable)


@rows_of("pg_catalog", "pg_database", from_catalog=False)
def _pg_database(context: Context) -> Iterator[Row]:
    for database in context.catalog.databases:
        locale, shown = database.locale, shown_locale(database.locale)
        yield (
            database.oid, database.name, database.owner, 6, PROVIDER_CODES[shown.provider], database.is_template,
            database.allows_connections, database.connection_limit, 0, 1, 1663, shown.collate, shown.ctype,
            shown.name, locale.rules or None, locale.version or None, acl_texts(context.catalog, database.acl),
        )  # fmt: skip


@rows_of("pg_catalog", "pg_db_role_setting")
def _pg_db_role_setting(context: Context) -> Iterator[Row]:
    found: list[tuple[int, int, dict[str, str]]] = []
    for database in context.catalog.databases:
        found += [(0, 0, database.default_settings), (database.oid, 0, database.settings)]
    for role in context.catalog.all_of(Role):
        found += [(0, role.oid, role.settings), (DATABASE_OID, role.oid, role.database_settings)]
        found += [(database_oid, role.oid, settings) for database_oid, settings in role.other_settings.items()]
    for database_oid, role_oid, settings in found:
        if settings:
            yield (database_oid, role_oid, _setting_texts(settings))
