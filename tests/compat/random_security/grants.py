"""Statements that grant, revoke or change owners leave the same memberships, owners and ACLs as in PostgreSQL.

Random roles run them. The order of the entries in an ACL is not compared, nor which of several errors is reported.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterator

import psycopg

from tests.compat.random_security.sessions import Pair, Session

_ROLES = ("ga", "gb", "gc", "gd", "ge")
_SCHEMA = """CREATE TABLE IF NOT EXISTS t (a int, b int); CREATE OR REPLACE VIEW v AS SELECT 1 a, 2 b;
    CREATE SEQUENCE IF NOT EXISTS s OWNED BY v.a"""
_STATE = """
    WITH c AS (SELECT oid, relname, relowner, relacl, relkind FROM pg_class WHERE relnamespace = 'public'::regnamespace)
    SELECT concat_ws(' ', roleid::regrole, member::regrole, grantor::regrole, admin_option, inherit_option, set_option)
        FROM pg_auth_members WHERE roleid::regrole::text LIKE 'g_'
    UNION ALL SELECT concat_ws(' ', relname, relowner::regrole) FROM c
    UNION ALL SELECT concat_ws(' ', relname,
        unnest(coalesce(relacl, acldefault(translate(relkind::text, 'Sv', 'sr')::"char", relowner)))) FROM c
    UNION ALL SELECT concat_ws(' ', relname, attname, unnest(attacl)) FROM c JOIN pg_attribute ON attrelid = c.oid
    UNION ALL SELECT concat_ws(' ', defaclrole::regrole, defaclnamespace::regnamespace, defaclobjtype,
        unnest(defaclacl)) FROM pg_default_acl"""
_MEMBERSHIPS = (
    *["GRANT {group} TO {roles} WITH ADMIN OPTION {by}"] * 3,
    "GRANT {group} TO {roles} WITH {option} {truth} {by}",
    "REVOKE {group} FROM {roles} {by} {cascade}",
    "REVOKE {option} OPTION FOR {group} FROM {roles} {by} {cascade}",
)
_PRIVILEGES = (
    *["GRANT {privileges} TO {roles} WITH GRANT OPTION"] * 3,
    "GRANT {privileges} TO {grantees}",
    "REVOKE {privileges} FROM {grantees} {cascade}",
    "REVOKE GRANT OPTION FOR {privileges} FROM {grantees} {cascade}",
)
_OWNERS = (
    "ALTER DEFAULT PRIVILEGES {scope} GRANT {defaults} TO {grantees}",
    "ALTER DEFAULT PRIVILEGES {scope} REVOKE {defaults} FROM {grantees}",
    "ALTER TABLE t ADD c{step} serial",
    "CREATE TABLE t{step} (a int GENERATED ALWAYS AS IDENTITY)",
    "ALTER TABLE {relation} OWNER TO {role}",
    "REASSIGN OWNED BY {roles} TO {role}",
    "DROP OWNED BY {role} {cascade}",
)
_ON_TABLES = ("SELECT", "SELECT, UPDATE", "ALL", "SELECT (a)", "ALL (a, b)", "SELECT, UPDATE (b)")
_ON_SEQUENCES = ("USAGE ON SEQUENCE s", "ALL ON SEQUENCE s", "SELECT ON ALL SEQUENCES IN SCHEMA public")


def _statement(rng: random.Random, template: str, step: int) -> str:
    role, relation = rng.choice(_ROLES), rng.choice("tttv")
    return template.format(
        step=step,
        role=role,
        relation=relation,
        group=rng.choice(["ge", "ge", "ge", rng.choice(_ROLES)]),
        roles=", ".join(rng.choices(_ROLES[:-1], k=rng.randint(1, 3))),
        grantees=", ".join(rng.choices([*_ROLES, "PUBLIC"], k=rng.randint(1, 3))),
        by=rng.choice(["", "", "", f"GRANTED BY {role}"]),
        option=rng.choice(["ADMIN", "ADMIN", "INHERIT", "SET"]),
        truth=rng.random() < 0.5,
        cascade=rng.choice(["", "CASCADE", "CASCADE"]),
        privileges=rng.choice([*[f"{each} ON {relation}" for each in _ON_TABLES], *_ON_SEQUENCES]),
        scope=f"{rng.choice(['', f'FOR ROLE {role}'])} {rng.choice(['', 'IN SCHEMA public'])}",
        defaults=f"{rng.choice(['SELECT', 'ALL'])} ON {rng.choice(['TABLES', 'SEQUENCES'])}",
    )


def _run(session: Session, sql: str) -> tuple[set[str], str]:
    """Set a savepoint and run statements. Return (the state after them, "") or ({"error"}, the error message)."""
    try:
        session.connection.execute(f"SAVEPOINT step; {sql}; RESET ROLE".encode())
    except psycopg.Error as error:  # `Session.run` would raise PostgreSQL's XX000 for "no possible grantors".
        return {"error"}, str(error)
    # GRANT ALL includes MAINTAIN, which the oracle's release does not have.
    return {re.sub(r"m\*?/", "/", each) for each in session.values(_STATE)}, ""


def _is_intended(sql: str, seen: set[str], right: set[str], error: str, is_warned: bool) -> bool:
    """Check whether a difference is one that the compatibility page lists. `error` is PostgreSQL's."""
    if "DROP OWNED" in sql:
        revokes_more = seen < right and all("=" in each for each in right - seen)
        return error.startswith("permission denied for") or (revokes_more and is_warned)
    return "REVOKE" in sql and 'permission denied for column "tableoid"' in error


def findings(pair: Pair, rng: random.Random) -> Iterator[str]:
    admin = pair.connect()
    warnings: set[str | None] = set()
    admin.boreal.connection.add_notice_handler(lambda notice: warnings.add(notice.sqlstate))
    # The roles disappear with the transaction, whatever has been granted to them.
    script = ["BEGIN", *[f"CREATE ROLE {role}" for role in _ROLES], "GRANT ALL ON SCHEMA public TO PUBLIC"]
    script += ["GRANT ge TO ga, gb WITH ADMIN OPTION", f"SET ROLE {rng.choice(_ROLES)}", _SCHEMA]
    script += ["GRANT ALL ON t, v, s TO gb, gc WITH GRANT OPTION"]
    admin.require("; ".join(script))
    # Long chains of grants need a case that concentrates on one kind of statement.
    weights = rng.choice([(12, 1, 1), (1, 12, 1), (1, 1, 1)])
    for step, templates in enumerate(rng.choices([_MEMBERSHIPS, _PRIVILEGES, _OWNERS], weights, k=40)):
        sql = f"SET ROLE {rng.choice([*_ROLES, 'NONE', 'NONE'])}; {_statement(rng, rng.choice(templates), step)}"
        warnings.clear()
        (seen, _), (right, error) = [_run(session, sql) for session in admin]
        if seen != right and not _is_intended(sql, seen, right, error, "01000" in warnings):
            yield ";\n".join([*script, f"{sql} gives {sorted(seen - right)} instead of {sorted(right - seen)} {error}"])
            break
        if error or seen != right:
            admin.require("ROLLBACK TO step")
        else:
            script.append(sql)
    admin.require("ROLLBACK")
