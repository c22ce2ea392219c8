"""Read access to system relations.

Method: an unprivileged role reads every relation in pg_catalog and information_schema on PostgreSQL and on Boreal, and
must get the same SQLSTATE. The relations in `sys` are listed here explicitly, which forces a decision about each new
one. `sql/secrets.sql` tests the hiding of individual rows and columns.
"""

from __future__ import annotations

import re

import psycopg
import pytest

from frontend.sql.system_catalog.information_usage import REFUSED
from frontend.sql.system_catalog.registry import all_relations
from tests.oracle import Oracle
from tests.server import Server

PUBLICLY_READABLE = {
    "sys.conflicts": "those about tables that the role may read",
    "sys.iam_pg_role_mappings": "who may be which role, which pg_auth_members shows every role, too",
    "sys.journal": "changes of tables that the role may read",
    "sys.jobs": "what others have asked for without its details",
    "sys.lock_moves": "the tables that the role may read",
    "sys.locks": "what pg_locks and pg_blocking_pids show every role, too, and the nodes of sys.sessions",
    "sys.ranges": "has rows for members of pg_read_all_stats only",
    "sys.schema_changes": "changes of objects that the role owns",
    "sys.sessions": "process IDs, which pg_stat_activity shows every role, too, their nodes, and its own principals",
    "sys.settings": "a role's own settings, without those that pg_settings hides",
    "sys.statements": "those of the roles whose sessions the role may see",
    "sys.storage": "names and sizes, which pg_class and pg_relation_size show every role, too",
    "sys.usage": "the roles whose sessions the role may see, and the size of the current database",
    "sys.webhooks": "has rows for superusers only",
    "sys.webhook_failures": "the same",
}


def sqlstates(dsn: str, relations: list[str]) -> dict[str, str | None]:
    """Return the SQLSTATE that an unprivileged role gets from each relation, or None if it can read it."""
    with psycopg.connect(dsn, autocommit=True) as administrator:
        administrator.execute("CREATE ROLE visibility_outsider LOGIN")
        found: dict[str, str | None] = {}
        with psycopg.connect(dsn, autocommit=True, user="visibility_outsider") as connection:
            for relation in relations:
                try:
                    connection.execute(f"SELECT * FROM {relation}".encode())
                    found[relation] = None
                except psycopg.Error as error:
                    found[relation] = error.sqlstate
        administrator.execute("DROP ROLE visibility_outsider")
    return found


def test_access_to_system_relations_matches_postgresql(boreal: Server, oracle: Oracle) -> None:
    ours = {f"{relation.schema}.{relation.name}" for relation in all_relations()}
    assert {name for name in ours if name.startswith("sys.")} == PUBLICLY_READABLE.keys()
    shared = sorted(ours - PUBLICLY_READABLE.keys())
    theirs = sqlstates(oracle.dsn, shared)
    refused = {name: theirs[name] or "0A000" for name in [f"information_schema.{each}" for each in REFUSED]}
    assert sqlstates(boreal.dsn, shared) == theirs | refused
    assert sum(state == "42501" for state in theirs.values()) > 15


SETUP = """
CREATE SCHEMA visibility;
CREATE ROLE visibility_owner LOGIN;
CREATE ROLE visibility_writer LOGIN;
CREATE ROLE visibility_reader LOGIN;
CREATE ROLE visibility_outsider LOGIN;
GRANT USAGE, CREATE ON SCHEMA visibility TO visibility_owner;
SET ROLE visibility_owner;
CREATE TABLE visibility.parent (id int PRIMARY KEY, size int NOT NULL CHECK (size > 0), tags text[]);
CREATE TABLE visibility.child (id serial PRIMARY KEY, parent int REFERENCES visibility.parent, UNIQUE (parent));
CREATE VIEW visibility.sizes AS SELECT size FROM visibility.parent;
CREATE SEQUENCE visibility.numbers;
GRANT INSERT ON visibility.parent, visibility.child TO visibility_writer;
GRANT SELECT (id), UPDATE (size) ON visibility.parent TO visibility_reader;
GRANT SELECT ON visibility.sizes, visibility.numbers TO visibility_reader;
RESET ROLE
"""
ROLES = ("postgres", "visibility_owner", "visibility_writer", "visibility_reader", "visibility_outsider")


def names_seen(dsn: str, relations: dict[str, list[str]]) -> dict[tuple[str, str], list[tuple[str, ...]]]:
    """Return, per (role, relation), the names in the visible rows that describe the schema `visibility`."""
    found = {}
    with psycopg.connect(dsn, autocommit=True) as administrator:
        for statement in SETUP.split(";"):
            administrator.execute(statement.encode())
        for role in ROLES:
            with psycopg.connect(dsn, autocommit=True, user=role) as connection:
                for relation, columns in relations.items():
                    texts = ", ".join(f"coalesce({column}::text, '-')" for column in columns)
                    where = " OR ".join(f"{column} = 'visibility'" for column in columns if column.endswith("schema"))
                    try:
                        rows = connection.execute(f"SELECT {texts} FROM {relation} WHERE {where}".encode()).fetchall()
                    except psycopg.errors.InsufficientPrivilege:
                        rows = [("42501",)]
                    # PostgreSQL derives the names of NOT NULL constraints from OIDs.
                    found[role, relation] = sorted(
                        tuple([re.sub(r"^\d+_\d+_", "", str(value)) for value in row]) for row in rows
                    )
        administrator.execute("DROP SCHEMA visibility CASCADE")
        administrator.execute("DROP ROLE visibility_owner, visibility_writer, visibility_reader, visibility_outsider")
    return found


@pytest.mark.parametrize("name", REFUSED)
def test_a_view_whose_rows_are_not_computed_is_refused(boreal: Server, name: str) -> None:
    with boreal.connect() as connection, pytest.raises(psycopg.errors.FeatureNotSupported, match=name):
        connection.execute(f"TABLE information_schema.{name}")


def test_information_schema_shows_only_accessible_objects(boreal: Server, oracle: Oracle) -> None:
    relations = {}
    for relation in all_relations():
        columns = [name for name, _, _ in relation.columns if name.endswith(("_schema", "_name", "definition"))]
        if (
            relation.schema == "information_schema"
            and relation.name not in REFUSED
            and any(name.endswith("_schema") for name in columns)
        ):
            relations[f"information_schema.{relation.name}"] = columns
    theirs, ours = names_seen(oracle.dsn, relations), names_seen(boreal.dsn, relations)
    different = {key: (theirs[key], ours[key]) for key in theirs if theirs[key] != ours[key]}
    assert not different
