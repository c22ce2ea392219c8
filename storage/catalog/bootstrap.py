"""The initial catalog of a new cluster: its roles, its databases, and the schema `public` in each database."""

from __future__ import annotations

from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    BOOTSTRAP_ROLE_OID,
    CHECKPOINT_ROLE_OID,
    DATABASE_OID,
    DATABASE_OWNER_ROLE_OID,
    MAINTAIN_ROLE_OID,
    PUBLIC_OID,
    READ_ALL_DATA_ROLE_OID,
    READ_ALL_HISTORY_ROLE_OID,
    READ_ALL_SETTINGS_ROLE_OID,
    READ_ALL_STATS_ROLE_OID,
    SIGNAL_BACKEND_ROLE_OID,
    TEMPLATE0_OID,
    TEMPLATE1_OID,
    WRITE_ALL_DATA_ROLE_OID,
    CatalogObject,
    Database,
    Membership,
    Role,
    Schema,
)

_ADMIN_ROLE_OID = 11_000

_PREDEFINED_ROLES: dict[str, int] = {
    "pg_monitor": 3373,
    "pg_read_all_settings": READ_ALL_SETTINGS_ROLE_OID,
    "pg_read_all_stats": READ_ALL_STATS_ROLE_OID,
    "pg_stat_scan_tables": 3377,
    "pg_signal_backend": SIGNAL_BACKEND_ROLE_OID,
    "pg_checkpoint": CHECKPOINT_ROLE_OID,
    "pg_use_reserved_connections": 4550,
    "pg_read_server_files": 4569,
    "pg_write_server_files": 4570,
    "pg_execute_server_program": 4571,
    "pg_database_owner": DATABASE_OWNER_ROLE_OID,
    "pg_read_all_data": READ_ALL_DATA_ROLE_OID,
    "pg_write_all_data": WRITE_ALL_DATA_ROLE_OID,
    "pg_create_subscription": 6304,
    "pg_maintain": MAINTAIN_ROLE_OID,
    "pg_read_all_history": READ_ALL_HISTORY_ROLE_OID,
}
"""OIDs of PostgreSQL 16's predefined roles (table 22.1 of its manual), of pg_maintain and of Boreal's own.

These roles are not stored, so they also exist in data directories created by earlier releases.
"""

_MONITOR_IS_MEMBER_OF = ("pg_read_all_settings", "pg_read_all_stats", "pg_stat_scan_tables")

_TEMPLATE_ACL = ((0, BOOTSTRAP_ROLE_OID, "c"), (BOOTSTRAP_ROLE_OID, BOOTSTRAP_ROLE_OID, "CTc"))

_PUBLIC_OIDS = {DATABASE_OID: PUBLIC_OID, TEMPLATE1_OID: 13003, TEMPLATE0_OID: 13004}
"""OID of the schema `public` in each initial database. Unlike in PostgreSQL, OIDs are unique across databases."""


def public_schema(oid: int, database: int) -> Schema:
    """Build the schema `public` that every new database starts with."""
    return Schema(
        oid=oid,
        name="public",
        owner=DATABASE_OWNER_ROLE_OID,
        comment="standard public schema",
        acl=((DATABASE_OWNER_ROLE_OID, DATABASE_OWNER_ROLE_OID, "UC"), (0, DATABASE_OWNER_ROLE_OID, "U")),
        database=database,
        is_initial=True,
    )


def bootstrap_catalog(database: int = DATABASE_OID) -> Catalog:
    """Build the catalog of one of the initial databases.

    It contains the schema `public`, the superusers postgres and admin, the predefined roles, and all initial databases.
    """
    objects: dict[int, CatalogObject] = {
        TEMPLATE1_OID: Database(
            oid=TEMPLATE1_OID,
            name="template1",
            is_template=True,
            comment="default template for new databases",
            acl=_TEMPLATE_ACL,
        ),
        TEMPLATE0_OID: Database(
            oid=TEMPLATE0_OID,
            name="template0",
            is_template=True,
            allows_connections=False,
            comment="unmodifiable empty database",
            acl=_TEMPLATE_ACL,
        ),
        DATABASE_OID: Database(oid=DATABASE_OID, name="postgres", comment="default administrative connection database"),
        _PUBLIC_OIDS[database]: public_schema(_PUBLIC_OIDS[database], database),
        BOOTSTRAP_ROLE_OID: Role(
            oid=BOOTSTRAP_ROLE_OID,
            name="postgres",
            superuser=True,
            create_role=True,
            create_database=True,
            login=True,
            replication=True,
            bypass_rls=True,
        ),
        _ADMIN_ROLE_OID: Role(
            oid=_ADMIN_ROLE_OID,
            name="admin",
            superuser=True,
            create_role=True,
            create_database=True,
            login=True,
            bypass_rls=True,
        ),
    }
    for name, oid in _PREDEFINED_ROLES.items():
        groups = _MONITOR_IS_MEMBER_OF if name == "pg_monitor" else ()
        objects[oid] = Role(
            oid=oid, name=name, member_of=tuple([Membership(_PREDEFINED_ROLES[group]) for group in groups])
        )
    return Catalog(objects, 0, database)


def bootstrap_catalogs() -> dict[int, Catalog]:
    """Build the catalogs of all initial databases, keyed by database OID."""
    return {database: bootstrap_catalog(database) for database in _PUBLIC_OIDS}
