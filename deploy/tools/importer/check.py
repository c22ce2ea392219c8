"""Finds what an import would not carry over, before anything is changed.

There is no list of unsupported features. Boreal runs every definition, and loads the first rows of every table, in a
transaction that is rolled back. The catalog of the source is read only for what a schema dump does not show.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum

import psycopg

from deploy.tools.importer.rows import delete_rows, disable_triggers, read_sample, write_batch
from deploy.tools.importer.schema import USER_SCHEMAS, Definition, Published, Table
from deploy.tools.importer.sessions import (
    DUPLICATE_ERRORS,
    PREFIX,
    Session,
    column,
    error_text,
    is_transient,
    literal,
    value,
)

SAMPLE_ROWS = 200
SAMPLE_BYTES = 1 << 20
SOURCE_VERSION_MIN = 140000

_ROLES = """
SELECT DISTINCT quote_ident(rolname) FROM pg_shdepend JOIN pg_roles r ON r.oid = refobjid
WHERE refclassid = 'pg_authid'::regclass AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
UNION SELECT quote_ident(rolname) FROM pg_roles WHERE oid = 10  -- pg_shdepend omits the first superuser
ORDER BY 1
"""
_THIS_DATABASE = "(SELECT oid FROM pg_database WHERE datname = current_database())"
_LOCALE = """
SELECT coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale', datcollate::text)
FROM pg_database d WHERE datname = current_database()
"""
RECOMPUTED = f"""
SELECT format('generated column %s.%I', c.oid::regclass, attname)
FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace
WHERE attgenerated = 's' AND NOT attisdropped AND relkind = 'r' AND {USER_SCHEMAS}
UNION ALL SELECT 'materialized view ' || oid::regclass FROM pg_class WHERE relkind = 'm' AND relispopulated ORDER BY 1
"""
"""Lists the stored values of the source that Boreal computes again."""
_LARGE_OBJECTS = "SELECT 'large objects: ' || count(*) FROM pg_largeobject_metadata HAVING count(*) > 0"
_LARGE_OBJECT_ROLES = """
SELECT lomowner::regrole::text FROM pg_largeobject_metadata
UNION SELECT grantee::regrole::text FROM pg_largeobject_metadata, aclexplode(lomacl)
"""
_EXISTING = "These objects already exist in Boreal. Unless an earlier import has completed here, use an empty database."


class Severity(Enum):
    """What a finding means for the import."""

    ERROR = "Must be corrected"
    UNSUPPORTED = "Not supported"
    NOTE = "Note"


_CATALOG_CHECKS = (
    (
        Severity.ERROR,
        "Logical replication needs wal_level = logical. Set it, and restart the source.",
        "SELECT 'wal_level = ' || current_setting('wal_level') WHERE current_setting('wal_level') <> 'logical'",
    ),
    (
        Severity.ERROR,
        "The source is a standby, which cannot create a publication. Name its primary.",
        "SELECT current_database() WHERE pg_is_in_recovery()",
    ),
    (
        Severity.ERROR,
        "Boreal reads money only in the format of the locale C. If the currency has two decimals, set lc_monetary = "
        "'C' for the source's role. Otherwise change the columns to numeric.",
        """SELECT 'lc_monetary = ' || current_setting('lc_monetary') WHERE (-1234.5)::money::text <> '-$1,234.50'
           AND '{money,money[]}'::regtype[]::oid[] && ARRAY(SELECT atttypid FROM pg_attribute
               UNION SELECT typbasetype FROM pg_type UNION SELECT rngsubtype FROM pg_range)""",
    ),
    (
        Severity.ERROR,
        "The import needs two free replication slots and two WAL senders. Raise this setting on the source.",
        """SELECT name FROM (VALUES ('max_replication_slots', (SELECT count(*) FROM pg_replication_slots)),
               ('max_wal_senders', (SELECT count(*) FROM pg_stat_replication))) AS used (name, count)
           WHERE current_setting(name)::int < count + 2""",
    ),
    (
        Severity.ERROR,
        "The source's role needs the CREATE privilege on the database, for its publications.",
        "SELECT current_database() WHERE NOT has_database_privilege(current_database(), 'CREATE')",
    ),
    (
        Severity.ERROR,
        "The source's role can publish and read these relations only as a member of their owners.",
        f"""SELECT c.oid::regclass::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
            WHERE relkind IN ('r', 'S') AND {USER_SCHEMAS} AND NOT pg_has_role(relowner, 'USAGE') ORDER BY 1""",
    ),
    (
        Severity.ERROR,
        "The source's role can read the large objects of these roles only as their member.",
        "SELECT DISTINCT lomowner::regrole::text FROM pg_largeobject_metadata WHERE NOT pg_has_role(lomowner, 'USAGE')",
    ),
    (
        Severity.NOTE,
        "Changes to large objects cannot be followed. The cut-over reads them all, and takes that much longer.",
        _LARGE_OBJECTS,
    ),
    (
        Severity.UNSUPPORTED,
        "Boreal cannot be a subscriber.",
        f"SELECT 'subscription ' || subname FROM pg_subscription WHERE subdbid = {_THIS_DATABASE}",
    ),
    (
        Severity.NOTE,
        "Materialized views are refreshed during the cut-over, which takes that much longer.",
        "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'm' AND relispopulated ORDER BY 1",
    ),
    (
        Severity.NOTE,
        "These values are computed again, and not compared. They change if a function has been replaced since they "
        "were stored, if their session had other settings, or if a view is out of date.",
        RECOMPUTED,
    ),
    (
        Severity.NOTE,
        "Boreal computes a virtual column when it writes the row, so the copy stops if the expression fails for one. "
        "To find such rows beforehand, select these columns on the source.",
        f"""SELECT format('%s.%I', c.oid::regclass, attname)
            FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace
            WHERE attgenerated = 'v' AND NOT attisdropped AND relkind = 'r' AND {USER_SCHEMAS} ORDER BY 1""",
    ),
    (
        Severity.NOTE,
        "The settings and privileges of the database itself are not copied. Repeat them in Boreal.",
        f"""SELECT split_part(unnest(setconfig), '=', 1) FROM pg_db_role_setting WHERE setdatabase = {_THIS_DATABASE}
            UNION SELECT 'GRANT and REVOKE ON DATABASE' FROM pg_database
            WHERE datname = current_database() AND datacl IS NOT NULL ORDER BY 1""",
    ),
    (
        Severity.NOTE,
        "The source could take the import for a synchronous standby, and make commits wait. Name the standbys instead.",
        "SELECT 'synchronous_standby_names' WHERE strpos(current_setting('synchronous_standby_names'), '*') > 0",
    ),
    (
        Severity.NOTE,
        "Other imports have these slots on the source. A slot keeps WAL until it is dropped.",
        f"SELECT slot_name FROM pg_replication_slots WHERE starts_with(slot_name, '{PREFIX}') AND NOT temporary",
    ),
)
"""The severity and text of a finding, and the query on the source that lists its objects."""


@dataclass
class Report:
    """The result of the check.

    Attributes:
        findings: The names of the objects that each severity and text applies to.
        definitions, tables: Those that Boreal has accepted.
    """

    findings: dict[tuple[Severity, str], list[str]] = field(default_factory=lambda: defaultdict(list))
    definitions: list[Definition] = field(default_factory=list)
    tables: list[Table] = field(default_factory=list)

    def add(self, severity: Severity, text: str, *names: str) -> None:
        """Record a finding for these objects, if there are any."""
        if names:
            self.findings[severity, text] += names

    def has(self, severity: Severity) -> bool:
        """Check whether there is a finding of this severity."""
        return any(found is severity for found, _ in self.findings)

    def lines(self) -> Iterator[str]:
        """Yield the findings as text, the most severe first."""
        for severity in Severity:
            for (found, text), names in self.findings.items():
                if found is severity:
                    yield f"{severity.value}: {text}"
                    yield from (f"    {name}" for name in names)


def check(source: Session, target: Session, definitions: list[Definition], tables: list[Table]) -> Report:
    """Try the source's schema and a sample of its rows in Boreal, and leave both servers unchanged."""
    report = Report()
    if source.info.server_version < SOURCE_VERSION_MIN:
        report.add(Severity.ERROR, "The source must be PostgreSQL 14 or later.", str(source.info.server_version))
    for severity, text, query in _CATALOG_CHECKS:
        report.add(severity, text, *column(source, query))
    report.add(Severity.ERROR, _EXISTING, *column(target, _LARGE_OBJECTS))  # The import would remove them.
    locales = value(source, _LOCALE), value(target, _LOCALE)
    if len({locale.lower().replace("-", "_").replace("utf_8", "utf8") for locale in locales}) > 1:
        text = "The databases have different locales, so text may sort differently."
        report.add(Severity.NOTE, text, "{} on the source, {} in Boreal".format(*locales))
    of_extensions = column(source, "SELECT objid FROM pg_depend WHERE deptype = 'e' AND classid = 'pg_class'::regclass")
    existing = column(target, "SELECT format('%I.%I', schemaname, tablename) FROM pg_tables")
    with target.transaction(force_rollback=True):
        _try_roles(source, target, definitions, report)
        for definition in definitions:
            if not definition.follows_rows:
                _try_definition(target, definition, report)
        disable_triggers(target)
        for table in tables:
            if value(target, f"SELECT to_regclass({literal(table.name)})") is not None:
                report.tables.append(table)
                if table.oid in of_extensions and table.name in existing:  # The dump says IF NOT EXISTS.
                    report.add(Severity.ERROR, _EXISTING, f"table {table.name}")
                elif table.oid in of_extensions:
                    delete_rows(target, table)  # The source's rows replace those of the script.
                _try_rows(source, target, table, report)
            elif table.oid in of_extensions:
                text = "These tables belong to extensions that do not create them here. See ALTER EXTENSION ... DROP."
                report.add(Severity.UNSUPPORTED, text, table.name)
        for definition in definitions:
            if definition.follows_rows:
                _try_definition(target, definition, report)
        _try_routines(target, report)
    _note_unpublished(report)
    return report


def _try_roles(source: Session, target: Session, definitions: list[Definition], report: Report) -> None:
    """Report the missing roles, and create them for the trial, so that they do not hide other findings."""
    existing = set(column(target, "SELECT quote_ident(rolname) FROM pg_roles"))
    of_objects = column(source, _LARGE_OBJECT_ROLES)
    for role in column(source, _ROLES):
        if role not in existing and (role in of_objects or any(f" {role}" in each.sql for each in definitions)):
            text = "These roles do not exist in Boreal. Create them, for example with `pg_dumpall --roles-only`."
            report.add(Severity.ERROR, text, role)
            target.execute(f"CREATE ROLE {role}")


def _attempt(target: Session, sql: str, *, keeps: bool = True) -> psycopg.Error | None:
    """Run statements in a savepoint, and return their error, or None."""
    try:
        with target.transaction(force_rollback=not keeps):
            target.execute(sql)
    except psycopg.Error as error:
        if is_transient(error):
            raise
        return error
    return None


def _try_definition(target: Session, definition: Definition, report: Report) -> None:
    if definition.kind == "USER MAPPING":  # its text has a password, which Boreal might log
        report.add(Severity.UNSUPPORTED, "Boreal has no foreign servers.", definition.title)
    elif (error := _attempt(target, definition.sql)) is None:
        report.definitions.append(definition)
    elif isinstance(error, DUPLICATE_ERRORS):
        report.add(Severity.ERROR, _EXISTING, definition.title)
    else:
        report.add(Severity.UNSUPPORTED, error_text(error), definition.title)


def _try_routines(target: Session, report: Report) -> None:
    """Report refusals in the bodies of routines. Other errors may come from the caller's search path or tables."""
    target.execute("SET LOCAL check_function_bodies = on; SET LOCAL search_path = public")
    for definition in report.definitions:
        if definition.kind in ("FUNCTION", "PROCEDURE"):
            error = _attempt(target, definition.sql.replace("CREATE", "CREATE OR REPLACE", 1), keeps=False)
            if isinstance(error, psycopg.errors.FeatureNotSupported):
                report.add(Severity.UNSUPPORTED, f"{error_text(error)} (when it is called)", definition.title)


def _try_rows(source: Session, target: Session, table: Table, report: Report) -> None:
    try:
        with target.transaction(force_rollback=True):
            write_batch(target, table, read_sample(source, table, SAMPLE_ROWS, SAMPLE_BYTES))
    except psycopg.Error as error:
        if is_transient(error):
            raise
        report.add(Severity.ERROR, f"The rows cannot be copied: {error_text(error)}", table.name)


def _note_unpublished(report: Report) -> None:
    advice = (
        "To shorten the cut-over, give a large one a primary key or REPLICA IDENTITY FULL before the import. A key "
        "with a generated column does not count, nor does FULL for a table with one since PostgreSQL 18."
    )
    for table in report.tables:
        if table.published is Published.INSERTS:
            text = (
                "These tables have no replica identity, so only their inserts are followed. They are compared during "
                f"the cut-over, and copied again if rows were updated or deleted. {advice}"
            )
        elif not table.is_logged:
            text = "Unlogged tables cannot be followed. They are copied again during the cut-over if they differ."
        elif table.published is Published.NOTHING:
            text = (
                "These tables have a unique index but no replica identity, and cannot be followed. They are copied "
                f"again during the cut-over if they differ. {advice}"
            )
        else:
            continue
        report.add(Severity.NOTE, text, table.name)
