"""sys.undo_sql, `boreal data undo`, and SET CONSTRAINTS ALL DEFERRED NO ACTION, which their statements rely on.

Goal: an undo restores exactly the earlier rows, or changes nothing and says why.

Method: the tables are read before a transaction and after its undo, in the binary format, which does not depend on
settings or on the text forms that the undo uses. Random transactions on tables with awkward constraints are undone in
reverse order, and the undos are then undone too.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from click.testing import CliRunner
from psycopg import errors

from deploy.tools.cli.undo import undo as undo_command
from tests.server import Server
from tests.tiers import FUZZ, seeds

pytestmark = pytest.mark.slow

Connection = psycopg.Connection[Any]


@pytest.fixture(
    scope="module", params=["12", pytest.param("0", marks=pytest.mark.release)], ids=["in_the_node", "in_workers"]
)
def node(request: pytest.FixtureRequest) -> Iterator[Server]:
    with Server(slice_ms_max=request.param) as server:
        yield server


@pytest.fixture
def db(node: Server) -> Iterator[Connection]:
    with node.connect(prepare_threshold=None) as connection:
        connection.execute("drop schema public cascade; create schema public; grant usage on schema public to public")
        yield connection


def commit(db: Connection, *statements: str) -> int:
    """Run statements in one transaction, and return its id."""
    with db.transaction():
        for statement in statements:
            db.execute(statement.encode())
        return int(db.execute("select txid_current()").fetchall()[0][0])


def undo_sql(db: Connection, txid: int) -> list[str]:
    return [statement for (statement,) in db.execute("select sys.undo_sql(%s)", [txid])]


def undo(db: Connection, txid: int) -> int:
    return commit(db, *undo_sql(db, txid))


def contents(db: Connection) -> dict[str, list[str]]:
    """Return the rows of all tables, in the binary format."""
    found = {}
    for (name,) in db.execute("select quote_ident(tablename) from pg_tables where schemaname = 'public'"):
        result = db.pgconn.exec_params(f"table {name}".encode(), [], result_format=1)
        assert result.status == psycopg.pq.ExecStatus.TUPLES_OK
        columns = range(result.nfields)
        found[name] = sorted(repr([result.get_value(row, each) for each in columns]) for row in range(result.ntuples))
    return found


TANGLED = """
create table parent (id int primary key, code int not null unique, boss int references parent on delete set null
    on update cascade, favorite int, twice int generated always as (code * 2) stored);
create table child (id int primary key, parent int references parent on delete cascade on update cascade,
    code int references parent (code) on update cascade on delete set null, serial int generated always as identity);
alter table parent add foreign key (favorite) references child on delete set null on update cascade;
create table strict (id int primary key, child int references child on delete restrict on update restrict, name text);
create unique index on strict (lower(name)) where id > 1;
create table bag (a int, parent int references parent on delete cascade on update set null);
create table late (id int not null, v int);
insert into late values (1, 1), (2, 2);
alter table late add primary key (id);
insert into parent (id, code) select g, g from generate_series(1, 4) g;
insert into child (id, parent, code) select g, g, 5 - g from generate_series(1, 4) g;
"""

CHANGES = """
insert into parent (id, code, boss) values ({a}, {b}, {a})
insert into child (id, parent, code) values ({a}, {b}, {c})
insert into strict values ({a}, {b}, 'N{c}')
insert into bag values ({a} % 2, {b}), ({a} % 2, {b}), (null, null)
insert into late values ({a}, {b})
update parent set id = {a} where id = {b}
update parent set boss = {a}, favorite = {b} where id >= {c}
update parent set code = 0 where code = {a}; update parent set code = {a} where code = {b}; update parent set code = {b} where code = 0
update parent set id = 0 where id = {a}; update parent set id = {a} where id = {b}; update parent set id = {b} where id = 0
update child set parent = {a}, serial = default where id = {b}
update child set id = {a} where id = {b}
update strict set name = name || '-'; update strict set name = 'n' || (id + {a}) % 7
update bag set a = {a} % 2 where ctid = (select ctid from bag where parent = {b} limit 1)
update late set id = -id; update late set id = 7 + id, v = {a}
delete from parent where id = {a}
delete from child where id = {a}
delete from strict where id <= {a}
delete from bag where ctid = (select ctid from bag limit 1)
delete from late where id = {a}
"""  # noqa: E501 (one change per line)


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", seeds(range(2)))
def test_random_transactions_are_undone_in_reverse_order(db: Connection, seed: int) -> None:
    chance = random.Random(seed)
    db.execute(TANGLED)
    history: list[tuple[int, object]] = []
    state = contents(db)
    while len(history) < 30:
        with db.transaction():
            for change in chance.choices(CHANGES.strip().splitlines(), k=chance.randint(1, 6)):
                try:
                    commit(db, change.format(**{name: chance.randint(1, 6) for name in "abc"}))
                except errors.IntegrityError:
                    continue  # the savepoint has been rolled back
            txid = commit(db)
        before, state = state, contents(db)
        if state != before:
            history.append((txid, before))
    for _ in "undo", "undo the undos":
        undone: list[tuple[int, object]] = []
        for txid, earlier in reversed(history):
            undone.append((undo(db, txid), state))
            state = contents(db)
            assert state == earlier
        history = undone


VALUES = {
    "float8": ["0.1::float8 + 0.2", "'-0'", "'NaN'", "5e-324"],
    "float4": ["1.0000001", "'-Infinity'"],
    "numeric": ["1.0", "1.00", "'NaN'"],
    "bool": ["true", "false"],
    "text": ["''", "E'\\\\ '' \" ; -- \\n $$ %s :a é'", "'NULL'"],
    "char(3)": ["'a'", "''"],
    '"char"': ["'a'", "'\\377'"],
    "name": ["'x y'"],
    "bytea": ["'\\x00ff5c27'", "''"],
    "date": ["'0001-02-03 BC'", "'2024-02-03'", "'infinity'"],
    "time": ["'24:00'"],
    "timetz": ["'01:02:03.000004+05:30:15'"],
    "timestamp": ["'0012-02-03 04:05:06.000007'"],
    "timestamptz": ["'1880-02-03 04:05:06.7+01'", "'-infinity'"],
    "interval": ["'-1 day +2 hours'", "'-1 year -2 mons +3 days -04:05:06'", "'-1 mon -1 day'", "'24 hours'"],
    "uuid": ["gen_random_uuid()"],
    "json": ['\'{"b":  1, "b": 2}\'', "'null'"],
    "jsonb": ["'{\"a\": 1.50}'", "'null'"],
    "inet": ["'10.0.0.1/8'", "'::1'"],
    "cidr": ["'10.0.0.0/8'"],
    "macaddr": ["'08:00:2b:01:02:03'"],
    "bit(3)": ["B'101'"],
    "varbit": ["B''", "B'01'"],
    "pg_lsn": ["'1/2'"],
    "oid": ["4294967295"],
    "regclass": ["'pg_class'"],
    "int[]": ["'{{1},{NULL}}'", "'{}'", "'[0:0]={1}'"],
    "text[]": ["array['NULL', null, '', '\"\\']"],
    "float8[]": ["array[0.1::float8 + 0.2]"],
    "tstzrange": ["'[2024-02-03,)'", "'empty'"],
    "nummultirange": ["'{[1.0,2.00)}'"],
    "mood": ["'so ''so'"],
    "mood[]": ["'{fine}'"],
    "pair": ["row(null, null)", "row('2024-02-03', 'a,\"b')"],
    "positive": ["1"],
    "citext": ["'Ab'", "'aB'"],
    "tsvector": ["$$'it''s':1A,3 b$$"],
    "tsquery": ["'a:* & (b <2> !c)'"],
    "point": ["point(0.1::float8 + 0.2, 'NaN')"],
    "box[]": ["'{(0,0),(1,2);(0,0),(2,1)}'"],
    "cube": ["'(1,2),(0,3)'", "'(0,2),(1,3)'"],
    "vector": ["'[0.1,-2]'"],
    "hstore": ['\'a=>NULL, "b c"=>""\''],
}
NOT_KEYS = ("json", "tsvector", "tsquery", "vector", "hstore", "nummultirange", "tstzrange", "pair", "point", "box[]")


def test_every_type_is_restored_exactly_under_any_settings(db: Connection) -> None:
    db.execute(
        "create extension citext; create extension hstore; create extension vector; create extension cube;"
        "create type mood as enum ('fine', 'so ''so');"
        "create type pair as (d date, t text); create domain positive as int check (value > 0)"
    )
    for number, (kind, values) in enumerate(VALUES.items()):
        rows = ", ".join(f"({place}, {value})" for place, value in enumerate([*values, "null"]))
        commit(db, f"create table t{number} (id int primary key, v {kind})", f"insert into t{number} values {rows}")
        commit(db, f"create table bag{number} as table t{number}")
        key = "" if kind in NOT_KEYS else "primary key"
        commit(db, f"create table key{number} (v {kind} {key}, id int)")
        commit(db, f"insert into key{number} values ({values[0]}, 0)")
    numbers, original = range(len(VALUES)), contents(db)
    for changes in (
        [f"update t{n} set v = (select v from t{n} o where o.id = t{n}.id + 1)" for n in numbers]
        + [f"update key{n} set id = 1" for n in numbers],
        [f"delete from {table}{n}" for n in numbers for table in ("t", "bag", "key")],
    ):
        txid = commit(db, *changes)
        for style in "sql_standard", "iso_8601", "postgres_verbose":  # undo, redo, undo
            db.execute(
                "set datestyle = 'SQL, DMY'; set extra_float_digits = -15; set timezone = 'Asia/Kolkata';"
                f"set bytea_output = escape; set search_path = ''; set intervalstyle = {style}".encode()
            )
            txid = undo(db, txid)
            db.execute("reset all")
        assert contents(db) == original


def test_hostile_names_and_later_changes_of_the_definition(db: Connection) -> None:
    name = '"x""; DROP TABLE t; --"'
    db.execute(f'create table {name} ("select" int primary key, t text, done int, gone int)'.encode())
    db.execute("create table bag (content text, copies int, place int, number int); create table nothing ()")
    commit(db, f"insert into {name} values (1, 'a', 1, 1), (2, 'b', 2, 2)", "insert into nothing default values")
    txid = commit(
        db,
        f"update {name} set t = 'c', gone = 0 where done = 1",
        f"delete from {name} where done = 2",
        f"insert into {name} values (3)",
        "insert into bag values ('a', 1, 2, 3); delete from nothing",
    )
    commit(db, f'alter table {name} rename t to "T\'"', f"alter table {name} drop gone, add added int default 7")
    commit(db, f"alter table {name} rename to renamed", f"create table {name} (a int)")
    redo = undo(db, txid)
    assert db.execute("table renamed order by 1").fetchall() == [(1, "a", 1, 7), (2, "b", 2, 7)]
    assert db.execute("select (select count(*) from bag), count(*) from nothing").fetchall() == [(0, 1)]
    undo(db, redo)
    assert db.execute("table renamed order by 1").fetchall() == [(1, "c", 1, 7), (3, None, None, 7)]


ACCOUNTS = "create table account (id int primary key, balance numeric); insert into account values (1, 10), (2, 20)"


def test_the_summary_and_a_second_undo(db: Connection) -> None:
    bag = '"bag\r\ndrop table account; --"'
    commit(db, ACCOUNTS, f'create table {bag} ("{{a}}\n" int); insert into {bag} values (1)')
    txid = commit(db, "update account set balance = 0; insert into account values (3, 30)",
                  f'update {bag} set "{{a}}\n" = 2')  # fmt: skip
    assert sorted(undo_sql(db, txid)[0].splitlines()[:-1]) == [
        '-- public."bag??drop table account; --": restore "{a}?" in 1 row',
        "-- public.account: delete 1 row; restore balance in 2 rows",
    ]
    undo(db, txid)
    with pytest.raises(errors.ObjectNotInPrerequisiteState, match="already been undone"):
        undo_sql(db, txid)
    commit(db, f"delete from {bag}")
    with pytest.raises(errors.ObjectNotInPrerequisiteState, match="changed later"):
        undo_sql(db, txid)
    with pytest.raises(errors.UndefinedObject, match="position = 4"):
        undo_sql(db, 4)
    assert "not a valid transaction ID" in CliRunner().invoke(undo_command, ["abc"]).output


@pytest.mark.parametrize("change", ["delete from bag", "delete from bag where a = 2", "insert into bag values (1)"])
def test_a_table_without_a_key_is_restored_only_once(node: Server, db: Connection, change: str) -> None:
    commit(db, "create table bag (a int); insert into bag values (1), (1), (2)")
    before, txid = contents(db), commit(db, change)
    statements = undo_sql(db, txid)
    with node.connect() as other:
        other.execute("begin isolation level repeatable read; table bag")
        commit(db, *statements)
        with pytest.raises((errors.SerializationFailure, errors.ObjectNotInPrerequisiteState)):
            other.execute(f"{''.join(statements)} commit".encode())
    with pytest.raises(errors.ObjectNotInPrerequisiteState, match="already been undone"):
        undo_sql(db, txid)
    with pytest.raises(errors.ObjectNotInPrerequisiteState, match="changed later"):
        commit(db, *statements)
    assert contents(db) == before


def test_later_changes_are_refused_with_their_keys(db: Connection) -> None:
    commit(db, ACCOUNTS, "create table bag (a int)")
    txid = commit(db, "update account set balance = 0 where id = 1; delete from account where id = 2",
                  "insert into account values (3, 30); insert into bag values (1), (1)")  # fmt: skip
    later = commit(db, "update account set balance = 0.0 where id = 1; insert into account values (2, 5)",
                   "delete from bag where ctid = (select ctid from bag limit 1)")  # fmt: skip
    with pytest.raises(errors.ObjectNotInPrerequisiteState, match="3 of its rows") as refused:
        undo_sql(db, txid)
    keys = sorted((refused.value.diag.message_detail or "").splitlines())
    assert keys == ["public.account (id)=(1)", "public.account (id)=(2)", "public.bag (a)=(1)"]
    with db.transaction():  # the second call sees the first undo
        undo(db, later)
        undo(db, txid)
    assert db.execute("table account order by 1").fetchall() == [(1, 10), (2, 20)]


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ("update account set balance = 0.0 where id = 1", errors.ObjectNotInPrerequisiteState),
        ("update account set balance = 1 where id = 3", errors.ObjectNotInPrerequisiteState),
        ("delete from bag", errors.ObjectNotInPrerequisiteState),
        ("insert into account values (2, 0)", errors.UniqueViolation),
        ("insert into card values (3)", errors.ForeignKeyViolation),
    ],
)
def test_nothing_slips_in_after_the_check(node: Server, db: Connection, change: str, error: type[Exception]) -> None:
    commit(db, ACCOUNTS, "create table bag (a int); create table card (id int references account on delete cascade)")
    txid = commit(db, "update account set balance = 0 where id = 1; delete from account where id = 2",
                  "insert into account values (3, 30); insert into bag values (1)")  # fmt: skip
    statements = undo_sql(db, txid)
    with node.connect() as other:  # a change that commits after the undo's statements have run
        db.execute("begin isolation level repeatable read")
        for statement in statements:
            db.execute(statement.encode())
        commit(other, change)
        changed = contents(other)
        with pytest.raises((errors.SerializationFailure, error)):
            db.execute("commit")
    with pytest.raises(error):  # a change that committed before they run
        commit(db, *statements)
    for statement in statements[1:-1]:  # a client that forgets BEGIN
        with pytest.raises((errors.NoActiveSqlTransaction, error)):
            db.execute(statement.encode())
    assert contents(db) == changed


def test_what_cannot_be_undone_is_refused(node: Server, db: Connection) -> None:
    with pytest.raises(errors.FeatureNotSupported, match="DDL"):
        undo_sql(db, commit(db, ACCOUNTS))
    for ddl in "alter table account alter balance type int", "truncate account", "drop table account":
        txid = commit(db, "update account set balance = 1; insert into account select count(*) + 10 from account")
        with pytest.raises(errors.FeatureNotSupported, match="DDL other than|more than drop or truncate"):
            undo_sql(db, commit(db, ddl, f"create table {ddl.split()[0]}_too ()"))
        with pytest.raises(errors.ObjectNotInPrerequisiteState, match="dropped, truncated or rewritten"):
            undo_sql(db, txid)
    with pytest.raises(errors.ObjectNotInPrerequisiteState, match="no rows"):
        undo_sql(db, commit(db))
    with db.transaction(force_rollback=True):
        [(aborted,)] = db.execute("select txid_current()").fetchall()
    for txid in aborted, 0, -1, 2**63 - 1, -(2**63):
        with pytest.raises(errors.UndefinedObject):
            undo_sql(db, txid)
    commit(db, "create table big (a text)")
    txid = commit(db, "insert into big select repeat('x', 1 << 20) from generate_series(1, 33)")
    with pytest.raises(errors.ProgramLimitExceeded):
        undo_sql(db, txid)
    db.execute("create database elsewhere")
    with node.connect(dbname="elsewhere") as other, pytest.raises(errors.ObjectNotInPrerequisiteState, match="no rows"):
        undo_sql(other, txid)


@pytest.mark.fuzz
@pytest.mark.parametrize("rows", [300, pytest.param(12_000 if FUZZ else 1500, marks=pytest.mark.release)])
def test_a_transaction_of_several_parts(db: Connection, rows: int) -> None:
    commit(db, "create table t (id int primary key, v text); create table bag (a int)")
    commit(db, f"insert into t select g, repeat(md5(g::text), 60) from generate_series(1, {rows}) g")
    commit(db, "insert into t values (0, repeat('x', 1 << 20))")
    before = contents(db)
    txid = commit(
        db,
        "delete from t where id > 0; update t set v = v || 'y'",
        f"insert into bag select generate_series(1, {rows})",
    )
    undo(db, txid)
    assert contents(db) == before


def test_a_transaction_whose_old_rows_are_gone_is_refused() -> None:
    """This node also runs its statements in forked workers."""
    with Server(retention_hours="0.0003", slice_ms_max="0") as server, server.connect() as db:
        commit(db, ACCOUNTS, "create table other (a int)")
        txid = commit(db, "delete from account")
        deadline = time.monotonic() + 120
        with pytest.raises(errors.ObjectNotInPrerequisiteState, match="not retained"):
            while time.monotonic() < deadline:
                assert "('1', '10'), ('2', '20')" in undo_sql(db, txid)[1]
                commit(db, "insert into other values (1)")
                time.sleep(0.3)


def test_the_privileges_are_those_of_the_journal(node: Server, db: Connection) -> None:
    commit(db, ACCOUNTS, "create role clerk login")
    txid = commit(db, "update account set balance = 0")
    with node.connect(user="clerk") as clerk:
        for change in (
            "grant select, update on account to clerk",
            "revoke select on account from clerk; grant history, select (id) on account to clerk",
            "grant select on account to clerk; alter table account enable row level security",
        ):
            commit(db, change)
            with pytest.raises(errors.InsufficientPrivilege):
                undo_sql(clerk, txid)
        commit(db, "alter table account disable row level security; revoke update on account from clerk")
        statements = undo_sql(clerk, txid)
        with pytest.raises(errors.InsufficientPrivilege):
            commit(clerk, *statements)
        commit(db, "grant update on account to clerk")
        commit(clerk, *statements)


@pytest.mark.parametrize(
    "violation",
    [
        "delete from account",
        "update account set id = id + 10",
        "insert into card values (2, 9)",
        "insert into card values (2, 9); update card set id = 3 where id = 2",
        "insert into card select g, 9 from generate_series(2, 2000) g",
    ],
)
def test_no_action_defers_foreign_keys_but_still_enforces_them(db: Connection, violation: str) -> None:
    commit(db, ACCOUNTS, "create table card (id int primary key, account int references account on delete cascade)")
    commit(db, "insert into card values (1, 1)")
    db.execute(f"begin; set constraints all deferred no action; {violation}".encode())
    with pytest.raises(errors.ForeignKeyViolation):
        db.execute("commit")
    commit(db, "savepoint a; set constraints all deferred no action; rollback to a; delete from account")
    assert db.execute("table card").fetchall() == []


@pytest.mark.parametrize("action", ["cascade", "restrict", "set null"])
def test_no_action_suspends_an_action_only_for_a_role_that_may_change_the_referencing_rows(
    node: Server, db: Connection, action: str
) -> None:
    commit(
        db,
        ACCOUNTS,
        f"create table card (account int references account on delete {action} on update {action})",
        "insert into card values (1); create role teller login; grant all on account to teller",
    )
    suspend = "set constraints all deferred no action"
    replace = "delete from account where id = 1; insert into account (id) values (1)"
    exchange = "update account set id = -id; update account set id = id + 3 where id > -3"
    with node.connect(user="teller") as teller:
        commit(teller, suspend, replace.replace("1", "2"))  # no row references this one
        for grant in "select, delete", "update":
            commit(db, f"grant {grant} on card to teller")
            if grant == "update":
                commit(db, "alter table card enable row level security")
            for change in replace, exchange:
                with pytest.raises(errors.InsufficientPrivilege, match="card_account_fkey"):
                    commit(teller, suspend, change)
        commit(db, "alter table card disable row level security")
        commit(teller, suspend, replace, exchange)
    assert db.execute("table card").fetchall() == [(1,)]
    commit(db, "drop owned by teller; drop role teller")


def test_the_command(node: Server, db: Connection) -> None:
    commit(db, ACCOUNTS, "alter table account add note text default E'it''s :a \\\\'")
    before = contents(db)
    txid = commit(db, "update account set balance = 0, note = ''")
    changed = contents(db)
    [(began,)] = db.execute("select now()")
    arguments = [str(txid), "--port", str(node.port)]
    for options, answer, status in (["--dry-run"], "", 0), ([], "n\n", 1), ([], "", 1):
        result = CliRunner().invoke(undo_command, arguments + options, input=answer)
        assert (result.exit_code, contents(db)) == (status, changed)
        assert "UPDATE public.account AS t SET balance = '10'" in result.stdout
    result = CliRunner().invoke(undo_command, arguments, input="y\n")
    assert (result.exit_code, contents(db)) == (0, before)
    [(own,)] = db.execute(
        "select distinct txid from sys.journal where committed_at >= %s and metadata ->> 'undo_of' = %s",
        [began, str(txid)],
    )
    assert f"undone by transaction {own}" in result.stdout
    result = CliRunner().invoke(undo_command, [*arguments, "--yes"])
    assert result.exit_code == 1
    assert "public.account (id)=(2)" in result.output + str(result.exception)


def test_rows_that_exchanged_excluded_values(db: Connection) -> None:
    db.execute("create table slot (id int primary key, at int4range, exclude using gist (at with &&))")
    db.execute("insert into slot values (1, '[1,3)'), (2, '[3,5)')")
    before, move = contents(db), "update slot set at = '{}' where id = {}".format
    undo(db, commit(db, move("empty", 1), move("[1,2)", 2), move("[3,4)", 1)))
    assert contents(db) == before


@pytest.mark.parametrize(
    ("kind", "values"), [("e", "a b"), ("d", "a b"), ("e[]", "{a} {b}"), ("r", "(,) empty"), ("m", "{} {(,)}")]
)
def test_keys_with_an_implicit_cast(db: Connection, kind: str, values: str) -> None:
    db.execute("create type e as enum ('a', 'b'); create domain d as e")
    db.execute("create type r as range (subtype = int, multirange_type_name = m)")
    for source in ("e", "e[]", "r", "m"):
        db.execute(f"create cast ({source} as text) with inout as implicit")
    db.execute(f"create table t (k {kind} primary key, n int)")
    first, second = values.split()
    db.execute(f"insert into t values ('{first}', 0)")
    before = contents(db)
    undo(db, commit(db, "update t set n = 1", f"insert into t values ('{second}', 1)"))
    assert contents(db) == before
