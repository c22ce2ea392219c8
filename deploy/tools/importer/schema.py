"""Reads the source's schema: the definitions from pg_dump, and the tables' columns and keys from the catalog."""

from __future__ import annotations

import hashlib
import os
import re
import subprocess
from collections import defaultdict
from enum import Enum

from msgspec import Struct
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from deploy.tools.importer.sessions import LOCK_SECONDS_MAX, PREFIX, ImportFailure, Session
from deploy.tools.sql_scripts import statements

_LEADING_COMMENTS = re.compile(r"(?:\s*(?:--|\\)[^\n]*(?:\n|$))*\s*")
"""Also matches psql's `\\restrict` lines."""
_HEADING = re.compile(r"^-- Name: (.*); Type: (.*?); Schema: (.*?); Owner: .*$", re.MULTILINE)
_STORAGE_SETTING = re.compile(r"SET default_(tablespace|table_access_method) = ")
_AFTER_ROWS = ("INDEX", "INDEX ATTACH", "CONSTRAINT", "CHECK CONSTRAINT", "FK CONSTRAINT")
_PRIMARY_KEY = re.compile(r'ADD CONSTRAINT (\w+|("[^"]*")+) PRIMARY KEY')

USER_SCHEMAS = "n.nspname !~ '^pg_' AND n.nspname <> 'information_schema'"
"""A condition on the row `n` of pg_namespace."""

_TABLES = f"""
SELECT c.oid, format('%I.%I', n.nspname, c.relname), c.relpersistence = 'p', c.relreplident = 'f',
       (SELECT (i.indkey::int2[])[0:i.indnkeyatts - 1] FROM pg_index i
        WHERE i.indrelid = c.oid AND i.indisvalid AND i.indimmediate
          AND CASE c.relreplident WHEN 'i' THEN i.indisreplident WHEN 'n' THEN false ELSE i.indisprimary END),
       (SELECT bool_or(NOT i.indimmediate) FROM pg_index i
        WHERE i.indrelid = c.oid AND (i.indisunique OR i.indisexclusion))
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind = 'r' AND {USER_SCHEMAS}
ORDER BY 2
"""
_COLUMNS = f"""
WITH RECURSIVE ambiguous (type) AS (
    SELECT castsource FROM pg_cast JOIN pg_type t ON t.oid = castsource
    WHERE castcontext = 'i' AND typcategory IN ('A', 'E', 'R')
    UNION SELECT oid FROM pg_type JOIN ambiguous ON typbasetype = type)
SELECT attrelid, attnum, attgenerated <> '', attname, quote_ident(attname), format_type(atttypid, atttypmod), atttypid,
       atttypmod, atttypid IN (TABLE ambiguous)
FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind = 'r' AND {USER_SCHEMAS} AND attnum > 0 AND NOT attisdropped ORDER BY attrelid, attnum
"""


class Definition(Struct, frozen=True):
    """One object of a dump, such as a table with its owner, or the privileges on it.

    Attributes:
        kind: pg_dump's name for the kind of object, such as `FK CONSTRAINT`.
        name: The schema and name, without quotes.
        sql: One or more statements.
    """

    kind: str
    name: str
    sql: str

    @property
    def title(self) -> str:
        """Return the words that name the object in a message."""
        return f"{self.kind.lower()} {self.name}"

    @property
    def digest(self) -> str:
        """Return a hash that changes with the definition."""
        return hashlib.sha256(self.sql.encode()).hexdigest()[:32]

    @property
    def follows_rows(self) -> bool:
        """Check whether the object is created after the copy.

        A primary key comes before, so that Boreal stores the rows in its order. So do privileges and policies, so that
        no row is ever readable by a role that could not read it on the source.
        """
        if self.kind == "COMMENT":
            return self.sql.startswith(("COMMENT ON INDEX", "COMMENT ON CONSTRAINT"))
        return self.kind in _AFTER_ROWS and not (self.kind == "CONSTRAINT" and _PRIMARY_KEY.search(self.sql))


class Published(Enum):
    """Which changes of a table the import follows."""

    ALL = "all"
    INSERTS = "inserts"
    """The table has no replica identity. PostgreSQL would refuse its updates and deletes if they were published."""
    NOTHING = "nothing"
    """The table is unlogged, or its inserts could violate a constraint without the deletes that preceded them."""


class Column(Struct, frozen=True):
    """A column. `quoted` and `type_name` are SQL. With `is_ambiguous`, an implicit cast can make = fail for it."""

    name: str
    quoted: str
    type_name: str
    type_oid: int
    type_modifier: int
    is_ambiguous: bool = False


class Table(Struct, frozen=True):
    """A table or partition of the source that holds rows.

    Attributes:
        name: The qualified name, as SQL.
        columns: The columns that are copied, replicated and compared. Boreal computes the generated ones.
        key: The positions in `columns` that identify a row. If empty, only all values together do.
        has_deferrable: Whether a unique or exclusion constraint may be violated in the middle of a transaction.
    """

    oid: int
    name: str
    columns: tuple[Column, ...]
    key: tuple[int, ...]
    published: Published
    is_logged: bool
    has_deferrable: bool

    @property
    def copy_in(self) -> str:
        """Return the statement that loads rows. Unlike INSERT, it accepts values for all identity columns."""
        return self._copy("FROM STDIN")

    @property
    def copy_out(self) -> str:
        """Return the statement that reads the table's own rows, without those of tables that inherit from it.

        It must not contain a query. To plan one, PostgreSQL evaluates parts of the table's index expressions, and so
        would run the owner's functions as the import's role.
        """
        return self._copy("TO STDOUT")

    def _copy(self, direction: str) -> str:
        names = ", ".join(each.quoted for each in self.columns)
        return f"COPY {self.name} {f'({names})' if names else ''} {direction}"


def read_tables(source: Session) -> list[Table]:
    """Return the tables of the source's database by name, including those that belong to extensions."""
    columns: dict[int, dict[int, Column]] = defaultdict(dict)
    with_generated: set[int] = set()
    listed = source.execute(_TABLES).fetchall()
    for oid, number, is_generated, name, quoted, *type_fields in source.execute(_COLUMNS):
        if is_generated:
            with_generated.add(oid)
        else:
            columns[oid][number] = Column(name, quoted, *type_fields)
    tables = []
    for oid, name, is_logged, is_full, key_numbers, has_deferrable in listed:
        positions = {number: position for position, number in enumerate(columns[oid])}
        has_key = key_numbers and positions.keys() >= set(key_numbers)  # pgoutput omits generated columns
        key = tuple(sorted({positions[number] for number in key_numbers})) if has_key else ()
        # Since release 18, PostgreSQL refuses updates if the replica identity has an unpublished generated column.
        has_identity = not (oid in with_generated and source.info.server_version >= 180000) if is_full else bool(key)
        if is_logged and has_identity and positions:
            published = Published.ALL
        else:
            published = Published.INSERTS if is_logged and has_deferrable is None else Published.NOTHING
        own = tuple(columns[oid].values())
        tables.append(Table(oid, name, own, key, published, is_logged, bool(has_deferrable)))
    return tables


def dump_definitions(pg_dump: str, conninfo: str) -> list[Definition]:
    """Run pg_dump, and return the source's objects in an order in which they can be created.

    Raises:
        ImportFailure: The program is missing or fails.
    """
    parameters = conninfo_to_dict(conninfo)
    # Other users can read the arguments of a process, but not its environment.
    password = {"PGPASSWORD": str(parameters.pop("password"))} if "password" in parameters else {}
    options = f"{parameters.pop('options', os.environ.get('PGOPTIONS', ''))} -c standard_conforming_strings=on"
    command = [
        *(pg_dump, "--schema-only", "--no-blobs", "--no-subscriptions", "--no-password", "--encoding=UTF8"),
        f"--lock-wait-timeout={LOCK_SECONDS_MAX}s",
        f"--dbname={make_conninfo('', **parameters, options=options)}",
    ]
    hint = "Install a pg_dump that is at least as new as the source, and put it on PATH or name it with --pg-dump."
    try:
        done = subprocess.run(command, env=os.environ | password, capture_output=True, check=False)
    except OSError as error:
        raise ImportFailure(f"could not run {pg_dump}: {error.strerror}", hint) from None
    if done.returncode:
        message = done.stderr.decode(errors="replace").strip()
        raise ImportFailure(message, hint if "version" in message else "Correct this, and run the command again.")
    return [
        definition
        for definition in split_dump(done.stdout.decode())
        if not (definition.kind.startswith("PUBLICATION") and PREFIX in definition.name)
    ]


def split_dump(script: str) -> list[Definition]:
    """Split a plain dump at the comments that head its objects, and leave out the settings between them."""
    found: list[tuple[str, str, list[str]]] = []
    # Only a comment between statements is a heading. The same text can occur in a function's body or in a string.
    for text in statements(f"{line}\n" for line in script.split("\n")):
        comments = _LEADING_COMMENTS.match(text)
        assert comments is not None
        for name, kind, schema in _HEADING.findall(comments[0]):
            found.append((kind, name if schema == "-" else f"{schema}.{name}", []))
        statement = text[comments.end() :]
        if found and statement and not _STORAGE_SETTING.match(statement):
            found[-1][2].append(statement)
    return [Definition(kind, name, "\n".join(parts)) for kind, name, parts in found if parts]
