"""Goal: pg_hba.conf and pg_ident.conf are parsed as in PostgreSQL and admit the right connections.

Method: files with unusual and invalid lines are compared with PostgreSQL's rows in pg_hba_file_rules and
pg_ident_file_mappings. Rule matching is checked against a table of connection attempts and the line that should match
each.
"""

from __future__ import annotations

from pathlib import Path

import psycopg
import pytest

from frontend.errors import SqlError
from frontend.session.system.hba_views import mapping_rows, rule_rows
from frontend.wire.auth.admission import AuthConfig, Authenticator, NoRoles
from frontend.wire.auth.hba import AccessRule, Caller, FaultyLine, parse_mappings, parse_rules
from tests.oracle import Oracle

RULES = r'''# a comment
local all all trust
local "all" "a b",b , c trust # and another
   host	all,  sameuser,"replication" +team,"+team" 10.0.0.0/8 scram-sha-256
host all all 10.1.2.3 255.255.0.0 md5
host all all ::1/128 trust
host all all fe80:: ffff:: trust
host all all all reject
host db/1 u"s"er"" 10.1.2.3/16 reject
host all \
   all 127.0.0.1/32 \
   trust
hostnogssenc all all 127.0.0.1/32 trust
local all all ident
local all "" trust
local all """" trust
local all "a""b" trust
local all a,,b trust
local all /^a.*b$ trust
hostnossl samerole,samegroup all 0.0.0.0/0 trust
local,host all all trust
lokal all all trust
LOCAL all all trust
local
local all
local all all
host all all
host all all 127.0.0.1
host all all 127.0.0.1/32
host all all 127.0.0.1/33 trust
host all all 127.0.0.1/x trust
host all all 127.0.0.1 x trust
host all all 127.0.0.1 ffff:: trust
host all all 127.0.0.1,::1 trust
host all all 127.0.0.1/32 trust,reject
host all all 127.0.0.1/32 faith
host all all 127.0.0.1/32 peer
hostnossl all all 127.0.0.1/32 cert2
local all all peer map=x
local all all peer map = x
local all all peer map=x map=y
local all all trust map=x
local all all peer wrong=x
host all all all scram-sha-256 clientcert=verify-full
'''
MAPPINGS = r"""# a comment
m anna postgres
"m" "anna maria" "all"
m /^(.*)@example\.com$ \1
m anna +team
m anna,berta x
m anna
m
"""


def rows(oracle: Oracle, text: str, view: str, setting: str) -> list[tuple[object, ...]]:
    """Return the rows that PostgreSQL shows in `view` for a file with `text`, without the file name column."""
    with psycopg.connect(oracle.dsn, autocommit=True) as connection:
        (name,) = connection.execute(f"show {setting}").fetchone() or ("",)
        file = Path(name)
        before = file.read_bytes()
        file.write_text(text)
        try:
            return [(row[0], *row[2:]) for row in connection.execute(f"select * from {view}")]
        finally:
            file.write_bytes(before)


def without_reasons(row: tuple[object, ...]) -> tuple[object, ...]:
    """Strip the reason from invalid-address errors, because its text comes from the C library."""
    error = row[-1]
    if isinstance(error, str) and (error.startswith(("invalid IP address", "invalid IP mask"))):
        error = error.partition(":")[0]
    return (*row[:-1], error)


def test_rules_are_read_as_postgresql_reads_them(oracle: Oracle) -> None:
    theirs = rows(oracle, RULES, "pg_hba_file_rules", "hba_file")
    ours = [(row[0], *row[2:]) for row in rule_rows("x", parse_rules(RULES))]
    assert [without_reasons(row) for row in ours] == [without_reasons(row) for row in theirs]
    assert sum(row[0] is None for row in theirs) > 20


def test_maps_are_read_as_postgresql_reads_them(oracle: Oracle) -> None:
    theirs = rows(oracle, MAPPINGS, "pg_ident_file_mappings", "ident_file")
    assert [(row[0], *row[2:]) for row in mapping_rows("x", parse_mappings(MAPPINGS))] == theirs


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("host all all 10.0.0.0/8 token", "token authentication is only supported on hostssl and local"),
        ("host all all 10.0.0.0/8 password", "password authentication is only supported on hostssl and local"),
        ("host all all 10.0.0.0/8 cert", "cert authentication is only supported on hostssl"),
        ("hostssl all all all cert clientcert=verify-ca", 'clientcert only accepts "verify-full"'),
        ("hostssl all all all trust clientcert=1", 'invalid value for clientcert: "1"'),
        ("host all all all ldap", "not supported"),
        ("host all all example.com trust", "host names are not supported"),
        ("host all all samenet trust", "samenet is not supported"),
        ("local all @names trust", "not supported"),
        ("include other", "include is not supported"),
        ("local all /( trust", "invalid regular expression"),
    ],
)
def test_unsupported_rule_is_reported_as_an_error(line: str, message: str) -> None:
    (found,) = parse_rules(line)
    assert isinstance(found, FaultyLine)
    assert message in found.error


ORDERED = r"""
local    all          all             peer
local    replication  all             trust
host     all          banned          all            reject
hostssl  shop         /^s_            10.0.0.0/8     token
hostssl  sameuser     all             10.0.0.0/8     cert
hostssl  all          +team           10.0.0.0/8     scram-sha-256
host     "all"        all             10.0.0.0/8     trust
host     all          all             fd00::/8       md5
host     replication  all             10.0.0.0/8     scram-sha-256
"""


class Team(NoRoles):
    def is_member(self, role: str, other: str) -> bool:
        return role == other or (role, other) == ("anna", "team")


@pytest.mark.parametrize(
    ("caller", "line"),
    [
        (Caller("anna", "x", None, False), 2),
        (Caller("anna", "", None, False, True), 3),
        (Caller("banned", "x", "10.0.0.1", True), 0),
        (Caller("s_1", "shop", "10.0.0.1", True), 5),
        (Caller("s_1", "shop", "::ffff:10.0.0.1", True), 5),
        (Caller("s_1", "other", "10.0.0.1", True), 0),
        (Caller("s_1", "s_1", "10.0.0.1", True), 6),
        (Caller("anna", "x", "10.0.0.1", True), 7),
        (Caller("anna", "x", "10.0.0.1", False), 0),
        (Caller("anna", "x", "11.0.0.1", True), 0),
        (Caller("carl", "all", "10.0.0.1", True), 8),
        (Caller("carl", "x", "fd12::1%eth0", False), 9),
        (Caller("carl", "", "10.0.0.1", True, True), 10),
        (Caller("carl", "replication", "10.0.0.1", True), 0),
    ],
)
def test_first_matching_rule_applies(caller: Caller, line: int) -> None:
    admission = Authenticator(AuthConfig.of(ORDERED), Team(), tls_required=False)
    if line:
        assert admission.rule_for(caller).line == line
    else:
        with pytest.raises(SqlError) as raised:
            admission.rule_for(caller)
        assert (raised.value.sqlstate, raised.value.severity) == ("28000", "FATAL")


@pytest.mark.parametrize(
    ("address", "is_encrypted", "comes_in"),
    [
        ("127.0.0.1", False, True),
        ("::1", False, True),
        ("::ffff:127.0.0.1", False, True),
        (None, False, True),
        ("10.0.0.1", True, True),
        ("10.0.0.1", False, False),
        ("fd00::1", False, False),
    ],
)
def test_remote_connections_require_tls(address: str | None, is_encrypted: bool, comes_in: bool) -> None:
    rules = AuthConfig.of("local all all trust\nhost all all all trust")
    caller = Caller("anna", "x", address, is_encrypted)
    assert Authenticator(rules, tls_required=False).rule_for(caller)
    admission = Authenticator(rules)
    if comes_in:
        assert admission.rule_for(caller)
    else:
        with pytest.raises(SqlError, match="no encryption") as raised:
            admission.rule_for(caller)
        assert "sslmode=require" in (raised.value.hint or "")


def test_maps() -> None:
    text = "m anna postgres\nm /^(.*)@example\\.com$ \\1\nm /^carl$ +team\nn anna all"
    mappings = [each for each in parse_mappings(text) if not isinstance(each, FaultyLine)]
    admission = Authenticator(AuthConfig.of("local all all peer map=m")._replace(mappings=mappings), Team())
    rule = admission.access.rules[0]
    assert isinstance(rule, AccessRule)
    for name, user, is_mapped in (
        ("anna", "postgres", True),
        ("/.@example.com", "postgres", False),
        ("anna", "anna", False),
        ("berta@example.com", "berta", True),
        ("berta@example.com", "postgres", False),
        ("berta@example.com.evil", "berta", False),
        ("carl", "anna", True),
        ("carl", "berta", False),
    ):
        assert admission.is_mapped(rule, name, user) == is_mapped
