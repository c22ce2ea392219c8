"""Smoke test: every function that Boreal implements matches PostgreSQL on at least a few calls.

Goal: no registered function goes uncompared with PostgreSQL, and a new function is covered without writing a test for
it. Method: calls are generated from each signature, with sample values of the declared types, and run end to end on
both servers. Functions whose results vary between servers or calls use hand-written expressions with a fixed result
(`INSTEAD`). Edge cases belong in the tests of each function category.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator, Sequence
from typing import Any

import psycopg
import pytest

import frontend.sql.functions
from frontend.builtin import procs
from frontend.builtin.procs import Proc
from frontend.builtin.registry import AGGREGATES, SET_RETURNING, WINDOWS
from tests.frontend.sql.functions.tables import shared_functions
from tests.oracle import Oracle
from tests.server import Server as Node
from tests.tiers import FUZZ, salted

frontend.sql.functions.load()

CALLS_MAX = 20 if FUZZ else 2
VALUES: dict[str, list[str]] = {
    "bool": ["true", "false"],
    "int2": ["3::int2", "-7::int2"],
    "int4": ["1", "2", "7"],
    "int8": ["3::int8", "40::int8"],
    "float4": ["1.5::float4", "-0.25::float4"],
    "float8": ["0.5::float8", "2::float8", "-0.75::float8"],
    "numeric": ["2.50", "-7.125", "3"],
    "text": ["'a-B c'::text", "'B'::text", "'%B%'::text"],
    "varchar": ["'vc'::varchar"],
    "bpchar": ["'b '::bpchar", "'c'::bpchar"],
    "name": ["'postgres'::name", "'b'::name"],
    "char": ["'r'::\"char\"", "'b'::\"char\""],
    "bytea": ["'\\x01ff20'::bytea", "'\\x20'::bytea"],
    "oid": ["1259::oid", "10::oid", "23::oid"],
    "xid": ["'5'::xid", "'7'::xid"],
    "xid8": ["'5'::xid8", "'7'::xid8"],
    "money": ["'1234.56'::money", "'-0.05'::money"],
    "pg_snapshot": ["'3:9:5,6'::pg_snapshot", "'6:6:'::pg_snapshot"],
    "txid_snapshot": ["'3:9:5,6'::txid_snapshot", "'6:6:'::txid_snapshot"],
    "cid": ["'5'::cid"],
    "tid": ["'(1,2)'::tid", "'(1,3)'::tid"],
    "pg_lsn": ["'0/1'::pg_lsn", "'1/0'::pg_lsn"],
    "regclass": ["'pg_class'::regclass"],
    "oidvector": ["'1 2'::oidvector", "'1 3'::oidvector"],
    "date": ["'2024-02-29'::date", "'1999-12-31'::date"],
    "time": ["'10:20:30.5'::time", "'01:00'::time"],
    "timetz": ["'10:20:30+02'::timetz", "'01:00-05'::timetz"],
    "timestamp": ["'2024-02-29 10:20:30.5'::timestamp", "'1999-12-31'::timestamp"],
    "timestamptz": ["'2024-02-29 10:20:30.5+00'::timestamptz", "'1999-12-31 12:00+00'::timestamptz"],
    "interval": ["'1 mon 2 days 03:04'::interval", "'36 hours'::interval"],
    "uuid": ["'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'::uuid", "'00000000-0000-0000-0000-000000000001'::uuid"],
    "inet": ["'10.1.2.3/8'::inet", "'10.1.0.0/16'::inet"],
    "cidr": ["'10.0.0.0/8'::cidr"],
    "macaddr": ["'08:00:2b:01:02:03'::macaddr", "'08:00:2b:01:02:04'::macaddr"],
    "macaddr8": ["'08:00:2b:01:02:03:04:05'::macaddr8", "'08:00:2b:01:02:03:04:06'::macaddr8"],
    "json": ['\'{"a": [1, {"B": null}]}\'::json', "'[1, 2]'::json"],
    "jsonb": ['\'{"a": [1, {"B": null}]}\'::jsonb', "'[1, 2]'::jsonb"],
    "point": ["point '(1,2)'", "point '(-3,0.5)'"],
    "lseg": ["lseg '(0,0),(2,4)'", "lseg '(0,3),(5,1)'"],
    "line": ["line '{2,-1,0}'", "line '{1,1,-3}'"],
    "box": ["box '(0,0),(2,4)'", "box '(1,1),(7,3)'"],
    "path": ["path '[(0,0),(2,4),(3,0)]'", "path '((1,1),(7,3),(0,5))'"],
    "polygon": ["polygon '(0,0),(2,4),(3,0)'", "polygon '(1,1),(7,3),(0,5)'"],
    "circle": ["circle '(0,0),3'", "circle '(1,1),0.5'"],
    "record": ["row(1, 'a'::text)", "row(2, 'a'::text)"],
    "_text": ["array['a', 'B']", "array['B', null]"],
    "_aclitem": ["acldefault('r', 10)"],
    "_float8": ["array[0.5::float8, 0.25]"],
    "_int4": ["array[2]", "array[1, 2]"],
    "anyarray": ["array[3, 1, 2]", "array[1, 2]"],
    "anycompatiblearray": ["array[3, 1, 2]", "array[1, 2]"],
    "anyelement": ["2", "3"],
    "anyenum": ["'ok'::mood", "'sad'::mood"],
    "anynonarray": ["2"],
    "anycompatible": ["2", "3"],
    "bit": ["B'0101'", "B'0110'", "B'11001'::bit(5)"],
    "varbit": ["B'0101'::varbit", "B'1'::varbit"],
    "any": ["2", "'x'::text"],
    "anyrange": ["int4range(1, 5)", "int4range(3, 8)", "'empty'::int4range"],
    "anymultirange": ["'{[1,3),[7,9)}'::int4multirange", "'{[2,4)}'::int4multirange"],
    "int4range": ["int4range(1, 5)"],
    "int8range": ["int8range(1, 5)"],
    "numrange": ["numrange(1.0, 5)"],
    "daterange": ["daterange('2024-01-01', NULL)"],
    "tsrange": ["tsrange('2024-01-01', NULL)"],
    "tstzrange": ["tstzrange('2024-01-01+00', NULL)"],
    "tsvector": ["'a:1A,3 cat:2'::tsvector", "'b cat'::tsvector"],
    "tsquery": ["'cat | b:*'::tsquery", "'a <-> !dog'::tsquery"],
    "regconfig": ["'english'::regconfig", "'simple'::regconfig"],
    "regdictionary": ["'english_stem'::regdictionary"],
    "jsonpath": ["'$.a[*]'::jsonpath", "'$[0] == 1'::jsonpath"],
    "_float4": ["'{0.1,0.2,0.3,0.9}'::float4[]"],
    "_char": ["'{a,d}'::\"char\"[]"],
    "_int4range": ["array[int4range(1, 5), int4range(7, 8)]"],
    "_int8range": ["array[int8range(1, 5), int8range(7, 8)]"],
    "_numrange": ["array[numrange(1, 5), numrange(7, 8)]"],
    "_daterange": ["array[daterange('2024-01-01', NULL)]"],
    "_tsrange": ["array[tsrange('2024-01-01', NULL)]"],
    "_tstzrange": ["array[tstzrange('2024-01-01+00', NULL)]"],
}
INSTEAD: dict[str, tuple[str, ...]] = {
    # Results that differ from call to call.
    "array_sample": (
        "array_sample(array[1], 2)", "array[3, 1, 2] @> array_sample(array[3, 1, 2], 2)",
        "cardinality(array_sample(array[3, 1, 2], 2))",
    ),
    "array_shuffle": ("(select array_agg(each order by each) from unnest(array_shuffle(array[3, 1, 2])) as each)",),
    "clock_timestamp": ("clock_timestamp() >= statement_timestamp()",),
    "gen_random_uuid": ("gen_random_uuid() <> gen_random_uuid()",),
    "pg_export_snapshot": ("pg_export_snapshot() is not null",),
    "current_query": ("current_query() like 'SELECT%current_query%'",),
    "now": ("now() = transaction_timestamp()",),
    "random": ("random() >= 0 and random() < 1",),
    "random_normal": ("random_normal(5, 0)", "random_normal() <> random_normal()"),
    "setseed": ("pg_typeof(setseed(0.5))", "setseed(2)"),
    "statement_timestamp": ("statement_timestamp() >= now()",),
    "timeofday": ("timeofday() like to_char(now(), '%YYYY%')",),
    "transaction_timestamp": ("transaction_timestamp() <= clock_timestamp()",),
    # Results that differ from server to server.
    "age": (
        "age('5'::xid) >= 0", "age('2024-02-29 10:20'::timestamp, '1999-12-31')",
        "age('2024-02-29 10:20+00'::timestamptz, '1999-12-31+00')",
    ),
    "current_schemas": ("current_schemas(true)", "current_schemas(false)"),
    "inet_client_addr": ("inet_client_addr() is null = (inet_client_port() is null)",),
    "inet_client_port": ("inet_client_port() > 0 or inet_client_port() is null",),
    "inet_server_addr": ("inet_server_addr() is not distinct from inet_client_addr()",),
    "inet_server_port": ("inet_server_port() is null = (inet_client_port() is null)",),
    "mxid_age": ("pg_typeof(mxid_age('5'::xid))",),
    "obj_description": ("obj_description('every'::regclass)", "obj_description('every'::regclass, 'pg_class')"),
    # The usual keys would give results that depend on which other calls share the statement.
    **{
        f"pg_advisory_unlock{mode}": tuple(
            call
            for key in ("901", "901, 902")
            for call in (
                f"pg_advisory_unlock{mode}({key})",
                f"case when pg_try_advisory_lock{mode}({key}) then pg_advisory_unlock{mode}({key}) end",
            )
        )
        for mode in ("", "_shared")
    },
    "pg_advisory_unlock_all": ("pg_typeof(pg_advisory_unlock_all())",),
    "pg_available_extension_versions": (
        "(select made.version from pg_available_extension_versions() as made where name = 'plpgsql')",
    ),
    "pg_available_extensions": ("(select made::text from pg_available_extensions() as made where name = 'plpgsql')",),
    "pg_hba_file_rules": ("(select count(*) > 0 and count(error) = 0 from pg_hba_file_rules())",),
    "pg_lock_status": ("(select count(*) from pg_lock_status() where not granted and pid = pg_backend_pid())",),
    "pg_ls_waldir": ("(select coalesce(sum(size), 0) >= 0 from pg_ls_waldir())",),
    "pg_show_all_settings": ("(select (setting, vartype) from pg_show_all_settings() where name = 'TimeZone')",),
    "pg_stat_get_progress_info": (
        "(select count(*) from pg_stat_get_progress_info('VACUUM') where pid = pg_backend_pid())",
    ),
    "pg_stat_get_recovery_prefetch": (
        "(select (stats_reset < now(), prefetch, hit) from pg_stat_get_recovery_prefetch())",
    ),
    "pg_timezone_names": ("(select made::text from pg_timezone_names() as made where name = 'Asia/Tokyo')",),
    "pg_backend_pid": ("pg_backend_pid() > 0",),
    "pg_control_checkpoint": ("(select checkpoint_lsn > '0/0' and timeline_id = 1 from pg_control_checkpoint())",),
    "pg_control_system": (
        "(select system_identifier > 0 and catalog_version_no > 202300000 from pg_control_system())",
        "(select pg_control_version from pg_control_system())",
    ),
    "pg_current_wal_flush_lsn": ("pg_current_wal_flush_lsn() > '0/0'",),
    "pg_current_wal_insert_lsn": ("pg_current_wal_insert_lsn() > '0/0'",),
    "pg_current_wal_lsn": ("pg_current_wal_lsn() > '0/0'",),
    "pg_current_snapshot": ("pg_snapshot_xmin(pg_current_snapshot()) <= pg_current_xact_id()",),
    "txid_current_snapshot": ("txid_snapshot_xmin(txid_current_snapshot()) <= txid_current()",),
    "pg_current_xact_id": ("pg_current_xact_id() = pg_current_xact_id()",),
    "pg_current_xact_id_if_assigned": (
        "coalesce(pg_current_xact_id_if_assigned(), pg_current_xact_id()) = pg_current_xact_id()",
    ),
    "pg_database_size": (
        "pg_database_size('postgres') >= 0",
        "pg_database_size((select oid from pg_database where datname = 'postgres')) >= 0",
    ),
    "pg_logical_emit_message": (
        "pg_logical_emit_message(false, 'test', 'x') > '0/0'",
        "pg_logical_emit_message(true, 'test', '\\x00'::bytea) > '0/0'",
    ),
    "pg_my_temp_schema": ("pg_my_temp_schema()",),
    "pg_stat_get_db_numbackends": (
        "pg_stat_get_db_numbackends((select oid from pg_database where datname = 'postgres')) > 0",
    ),
    "pg_tablespace_location": ("pg_tablespace_location(1663)",),
    "pg_tablespace_size": ("pg_tablespace_size('pg_default') >= 0", "pg_tablespace_size(1663) >= 0"),
    "pg_xact_status": ("pg_xact_status(pg_current_xact_id())",),
    "txid_current": ("txid_current() = txid_current()",),
    "txid_current_if_assigned": ("coalesce(txid_current_if_assigned(), txid_current()) = txid_current()",),
    "txid_status": ("txid_status(txid_current())",),
    "version": ("version() like 'PostgreSQL 16.%'",),
    # Functions that need an existing object.
    "lo_creat": ("lo_unlink(lo_creat(-1))",),
    "lo_create": ("lo_unlink(lo_create(0))",),
    "lo_from_bytea": ("lo_unlink(lo_from_bytea(0, 'x'))",),
    "currval": ("nextval('counter') = currval('counter')",),
    "lastval": ("nextval('counter') = lastval()",),
    "nextval": ("nextval('counter')",),
    "pg_column_is_updatable": ("pg_column_is_updatable('every', 1::int2, true)",),
    "pg_extension_update_paths": ("(select count(*) from pg_extension_update_paths('plpgsql'))",),
    "pg_identify_object": ("pg_identify_object('pg_class'::regclass, 'every'::regclass, 1)",),
    "pg_identify_object_as_address": ("pg_identify_object_as_address('pg_type'::regclass, 'mood[]'::regtype, 0)",),
    "pg_describe_object": ("pg_describe_object('pg_class'::regclass, 'every'::regclass, 0)",),
    "pg_get_expr": (
        "(select pg_get_expr(adbin, adrelid) from pg_attrdef where adrelid = 'every'::regclass)",
        "(select pg_get_expr(adbin, adrelid, true) from pg_attrdef where adrelid = 'every'::regclass)",
    ),
    "pg_indexes_size": ("pg_indexes_size('every') >= 0",),
    "pg_postmaster_start_time": ("pg_postmaster_start_time() < now()",),
    "pg_relation_filenode": ("pg_relation_filenode('every') > 0",),
    "pg_relation_filepath": ("pg_relation_filepath('every') is null",),
    "pg_relation_is_updatable": ("pg_relation_is_updatable('every', true)",),
    "pg_relation_size": ("pg_relation_size('every') >= 0", "pg_relation_size('every', 'main') >= 0"),
    "pg_sequence_parameters": ("(select made::text from pg_sequence_parameters('counter'::regclass) as made)",),
    "pg_sequence_last_value": ("pg_sequence_last_value('used')",),
    "pg_table_size": ("pg_table_size('every') >= 0",),
    "pg_total_relation_size": ("pg_total_relation_size('every') = pg_table_size('every') + pg_indexes_size('every')",),
    "setval": ("setval('counter', 7)", "setval('counter', 7, false)"),
    # Functions that accept only a few argument values.
    "acldefault": tuple([f"acldefault('{kind}', 10)" for kind in "rcsdfnT"]),
    "array_fill": ("array_fill(3, array[2, 1])", "array_fill(3, array[2], array[1])"),
    "has_type_privilege": (
        "has_type_privilege('int4', 'usage')", "has_type_privilege('postgres', 'text', 'usage')",
        "has_type_privilege(10, 23, 'usage')",
    ),
    "interval": ("'36:00:01.256'::interval(2)",),
    "pg_create_logical_replication_slot": ("pg_create_logical_replication_slot('Every', 'pgoutput')",),
    "pg_input_error_info": ("pg_input_error_info('x', 'int4')",),
    "pg_input_is_valid": ("pg_input_is_valid('x', 'int4')", "pg_input_is_valid('1', 'int4')"),
    "pg_sleep": ("pg_typeof(pg_sleep(0))",),
    "pg_sleep_for": ("pg_typeof(pg_sleep_for('0'))",),
    "pg_sleep_until": ("pg_typeof(pg_sleep_until(now()))",),
    "json_to_tsvector": ("json_to_tsvector('{\"cats\": 1}', '\"all\"')", "json_to_tsvector('simple', '[1]', '[1]')"),
    "jsonb_to_tsvector": ("jsonb_to_tsvector('simple', '{\"cats\": 1}', '[\"key\"]')",),
    "setweight": ("setweight('a:1 b:2', 'b')", "setweight('a:1 b:2', 'A', '{b}')"),
    "ts_parse": ("array(select ts_parse(3722, 'a-b'))", "array(select ts_parse('nothing', 'a'))"),
    "ts_rewrite": ("ts_rewrite('a & b', 'a'::tsquery, 'c')", "ts_rewrite('a', $$select 'a'::tsquery, 'c'::tsquery$$)"),
    "ts_stat": ("array(select ts_stat($$select 'a:1A,2 b'::tsvector$$, 'a'))", "array(select ts_stat('select 1'))"),
    "ts_token_type": ("array(select ts_token_type(3722))", "array(select ts_token_type('default'))"),
    "to_regtype": ("to_regtype('integer')", "to_regtype('nothing')"),
}  # fmt: skip
"""Expressions with the same result on both servers, for functions whose generated calls would differ."""
SETUP = (
    "CREATE TABLE every (a int DEFAULT 1 + 1)",
    "CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy')",
    "CREATE SEQUENCE counter",
    "CREATE SEQUENCE used",
    "SELECT setval('used', 5)",
)
GROUP_SIZE = 25


def _drawn(signature: str, proc: Proc) -> Iterator[str]:
    """Yield up to CALLS_MAX argument lists for a function, as SQL text."""
    rows = list(itertools.product(*[VALUES[procs.type_name(oid)] for oid in proc.argument_types]))
    for row in rows if len(rows) <= CALLS_MAX else random.Random(salted(signature)).sample(rows, CALLS_MAX):
        yield ", ".join(row)


def _of_rows(proc: Proc, over: str = "") -> str:
    """Return a subquery that applies an aggregate or window function to a few rows."""
    columns = [itertools.cycle(VALUES[procs.type_name(oid)]) for oid in proc.argument_types]
    rows = ", ".join(
        ["(" + ", ".join([str(number), *[next(column) for column in columns]]) + ")" for number in range(4)]
    )
    names = [f"c{number}" for number in range(len(columns))]
    source = f"(values {rows}) as given({', '.join(['n', *names])})"
    if over:
        return (
            f"(select string_agg(made, '; ' order by n) from (select n, ({proc.name}({', '.join(names)}) over "
            f"{over})::text as made from {source}) as each)"
        )
    facts = procs.aggregate_by_oid(proc.oid)
    if facts.kind == "n":
        return f"(select {proc.name}({', '.join(names) or '*'}{' order by n' if names else ''}) from {source})"
    direct = [VALUES[procs.type_name(oid)][0] for oid in proc.argument_types[: facts.direct_argument_count]]
    return (
        f"(select {proc.name}({', '.join(direct)}) within group (order by {', '.join(names[len(direct) :] or ['n'])}) "
        f"from {source})"
    )


def calls() -> Iterator[str]:
    """Yield calls to every function that both Boreal and PostgreSQL 16 have."""
    for signature in itertools.chain(shared_functions(), SET_RETURNING, AGGREGATES, WINDOWS):
        proc = procs.proc_by_signature(signature)
        assert proc is not None
        if proc.name in INSTEAD or "." in proc.name or proc in procs.newer_procs():
            continue
        if proc.kind == "a":
            yield _of_rows(proc)
        elif proc.kind == "w":
            yield _of_rows(proc, "(order by n / 2)")
        elif signature in SET_RETURNING:
            for arguments in _drawn(signature, proc):
                yield f"(select string_agg(made::text, '; ') from {proc.name}({arguments}) as made)"
        else:
            for arguments in _drawn(signature, proc):
                call = f'pg_catalog."{proc.name}"({arguments})'
                # Three-way comparisons guarantee only the sign; statistics need only be non-negative.
                if proc.name.endswith("cmp"):
                    yield f"sign({call})"
                elif "_stat_get_" in call:
                    yield f"{call} >= 0"
                else:
                    yield call
    yield from itertools.chain.from_iterable(INSTEAD.values())


@pytest.fixture(scope="module")
def boreal() -> Iterator[Node]:
    """Yield a node of this module's own, because the snapshot functions give all later writers an ID."""
    with Node() as node:
        yield node


class Server:
    """A connection to one of the two servers, with the `SETUP` objects created."""

    def __init__(self, dsn: str) -> None:
        self.connection = psycopg.connect(dsn, autocommit=True, prepare_threshold=None)
        for statement in ("SET timezone = 'UTC'", *SETUP):
            self.connection.execute(statement.encode())

    def answers(self, group: Sequence[str]) -> list[Any]:
        """Return each call's value as text, or (SQLSTATE, message).

        The calls run in a single query for speed, and one by one if that query fails.
        """
        try:
            row = self.connection.execute(
                f"SELECT {', '.join([f'({call})::text' for call in group])}".encode()
            ).fetchone()
            return list(row or ())
        except psycopg.Error as error:
            if len(group) == 1:
                return [(error.sqlstate, error.diag.message_primary)]
            return [answer for call in group for answer in self.answers([call])]


@pytest.mark.fuzz
@pytest.mark.long
def test_every_function(boreal: Node, oracle: Oracle) -> None:
    everything = list(calls())
    postgresql, ours = Server(oracle.dsn), Server(boreal.dsn)
    expected = dict(
        zip(everything, [each for group in _groups(everything) for each in postgresql.answers(group)], strict=True)
    )
    good = [call for call in everything if not isinstance(expected[call], tuple)]
    bad = [[call] for call in everything if isinstance(expected[call], tuple)]
    report = []
    for group in (*_groups(good), *bad):
        for call, found in zip(group, ours.answers(group), strict=True):
            if found != expected[call]:
                report.append(f"{call}: {found!r}, PostgreSQL: {expected[call]!r}")
    assert not report, "\n".join(report)


def _groups(everything: list[str]) -> list[list[str]]:
    return [everything[place : place + GROUP_SIZE] for place in range(0, len(everything), GROUP_SIZE)]
