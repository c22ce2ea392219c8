"""PostgreSQL's names for utility statements, and which of them fire event triggers."""

from __future__ import annotations

from frontend.sql.parser import ast
from frontend.sql.parser.commands.restore import RestoreTable

_VERBS = ("CREATE", "ALTER", "DROP")
_IN_DATABASES = (
    "ACCESS METHOD", "AGGREGATE", "CAST", "COLLATION", "CONVERSION", "DOMAIN", "EXTENSION", "FOREIGN DATA WRAPPER",
    "FOREIGN TABLE", "FUNCTION", "INDEX", "LANGUAGE", "MATERIALIZED VIEW", "OPERATOR", "OPERATOR CLASS",
    "OPERATOR FAMILY", "POLICY", "PROCEDURE", "PUBLICATION", "ROUTINE", "RULE", "SCHEMA", "SEQUENCE", "SERVER",
    "STATISTICS", "SUBSCRIPTION", "TABLE", "TEXT SEARCH CONFIGURATION", "TEXT SEARCH DICTIONARY", "TEXT SEARCH PARSER",
    "TEXT SEARCH TEMPLATE", "TRANSFORM", "TRIGGER", "TYPE", "USER MAPPING", "VIEW", "CONSTRAINT",
)  # fmt: skip
_WITHOUT_EVENTS = ("database", "event trigger", "role", "tablespace")

EVENT_TAGS = frozenset({
    *[f"{verb} {kind}" for verb in _VERBS for kind in _IN_DATABASES],
    "ALTER DEFAULT PRIVILEGES", "ALTER LARGE OBJECT", "COMMENT", "CREATE TABLE AS", "DROP OWNED", "GRANT",
    "IMPORT FOREIGN SCHEMA", "REFRESH MATERIALIZED VIEW", "REVOKE", "SECURITY LABEL", "SELECT INTO",
})  # fmt: skip
"""The tags that an event trigger can name, including those of statements that Boreal lacks."""

REWRITE_TAGS = frozenset({"ALTER MATERIALIZED VIEW", "ALTER TABLE", "ALTER TYPE"})

OTHER_TAGS = frozenset({
    *[f"{verb} {kind.upper()}" for verb in _VERBS for kind in _WITHOUT_EVENTS],
    "ALTER SYSTEM", "ANALYZE", "BEGIN", "CALL", "CHECKPOINT", "CLOSE", "CLUSTER", "COMMIT", "COPY", "DEALLOCATE",
    "DECLARE CURSOR", "DELETE", "DISCARD", "DO", "EXECUTE", "EXPLAIN", "FETCH", "GRANT ROLE", "INSERT", "LISTEN",
    "LOAD", "LOCK TABLE", "MERGE", "MOVE", "NOTIFY", "PREPARE", "REASSIGN OWNED", "REINDEX", "RELEASE", "RESET",
    "REVOKE ROLE", "ROLLBACK", "SAVEPOINT", "SELECT", "SET", "SET CONSTRAINTS", "SHOW", "START TRANSACTION",
    "TRUNCATE TABLE", "UNLISTEN", "UPDATE", "VACUUM",
})  # fmt: skip

_IRREGULAR: dict[type[ast.Statement], str] = {
    **dict.fromkeys((ast.CreateEnum, ast.CreateComposite, ast.CreateRange), "CREATE TYPE"),
    **dict.fromkeys((ast.AlterEnum, ast.AlterComposite), "ALTER TYPE"),
    ast.AlterTextSearchMapping: "ALTER TEXT SEARCH CONFIGURATION",
    ast.AlterExtensionMember: "ALTER EXTENSION",
    ast.RefreshCollation: "ALTER COLLATION",
    ast.Truncate: "TRUNCATE TABLE",
}


def command_name(node: ast.Statement) -> str:
    """Return PostgreSQL's name for a utility statement, such as "ALTER TABLE"."""
    # These nodes serve several commands, so the name depends on their contents.
    match node:
        case ast.UnsupportedStatement():
            return node.name
        case ast.Drop():
            return f"DROP {node.kind.upper()}"
        case ast.Rename(kind="column" | "constraint"):  # Renaming a part is a form of ALTER for its relation.
            return f"ALTER {node.relation_kind.upper()}"
        case ast.AlterTable() | ast.SetSchema() | ast.SetOwner() | ast.Rename() | ast.AlterRoutine():
            return f"ALTER {node.kind.upper()}"
        case ast.CreateRoutine() | ast.CreateTextSearch():
            return f"CREATE {node.kind.upper()}"
        case ast.CreateTable() if node.query is not None:
            return "SELECT INTO" if node.is_select_into else "CREATE TABLE AS"
        case ast.Grant() | ast.GrantRole():
            return ("GRANT" if node.grant else "REVOKE") + (" ROLE" if isinstance(node, ast.GrantRole) else "")
        case ast.IamGrant():
            return "AWS IAM GRANT" if node.grant else "AWS IAM REVOKE"

    # Any other class is named after its command: CreateIndex is CREATE INDEX.
    spelled = "".join(" " + letter if letter.isupper() else letter for letter in type(node).__name__)
    return _IRREGULAR.get(type(node)) or spelled.strip().upper()


def event_tag(node: ast.Statement) -> str:
    """Return TG_TAG for a DDL statement, or "" if it fires no event triggers."""
    tag = "CREATE TABLE" if isinstance(node, RestoreTable) else command_name(node)
    kind = ""
    if isinstance(node, ast.Grant):
        kind = node.object_kind
    elif isinstance(node, ast.Comment):
        kind = node.kind
    return tag if tag in EVENT_TAGS and kind not in (*_WITHOUT_EVENTS, "parameter") else ""
