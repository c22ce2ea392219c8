"""A value that lacks its declared type reaches neither a table nor a definer, and every correct value does."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from frontend.errors import SqlError
from frontend.types.representations import checked_encoder
from storage.catalog.objects import Column
from storage.catalog.type_oids import ALIKE, ELEMENT_FORMS
from tests.frontend.types.literals import INPUTS
from tests.server import Server

pytestmark = [pytest.mark.xdist_group("representations"), pytest.mark.long]

Connection = psycopg.Connection[Any]
ATTACK = "'1; alter role attacker superuser'::text"
SCALARS = "bool int2 int4 int8 oid float8 numeric date timestamptz interval uuid varbit inet int4range positive pair"
FORGED = [
    *[(name, ATTACK) for name in SCALARS.split()],
    *[(f"{name}[]", f"array[[{ATTACK}]]") for name in SCALARS.split()],
    ("text", "1"),
    ("int2", "70000"),
    ("int4", "array[1]"),
    ("int4[]", "1"),
    ("numrange", f"row({ATTACK}, 1, '[)'::text)"),
    ("pair", f"row({ATTACK}, 1)"),
    ("pair", f"row(forge({ATTACK}, 1), 1)"),
]


@pytest.fixture(scope="module")
def connection() -> Iterator[Connection]:
    server = Server()
    server.module = "tests.frontend.faulty_node"
    with server, server.connect() as connection:
        connection.execute("""
            create function forge(anyelement, anycompatible) returns anycompatible language sql stable as 'select $2';
            create function ignore() returns trigger language plpgsql security definer as 'begin return null; end';
            create domain positive as int;
            create type pair as (a int, b int)""")
        yield connection


@pytest.mark.parametrize(("name", "value"), FORGED)
def test_forged_value_is_refused(connection: Connection, name: str, value: str) -> None:
    forged = f"forge({value}, null::{name})"
    with connection.transaction(force_rollback=True):
        connection.execute(f"""
            create table keyed (id int primary key, v {name}); insert into keyed values (1);
            create table plain (v {name}); create view shown as table plain;
            create trigger instead instead of insert on shown for each row execute function ignore();
            create function definer({name}) returns int language sql security definer as 'select 1';
            create procedure of_rows(plain[]) language plpgsql security definer as 'begin end'""")
        for statement in (
            f"insert into keyed values (2, {forged})",
            f"insert into keyed select n, {forged} from generate_series(2, 500) n",
            f"insert into plain select {forged} from generate_series(2, 500)",
            f"update keyed set v = {forged}",
            f"alter table keyed add w {name} default {forged}",
            f"alter table keyed alter v type {name} using {forged}",
            f"create table copied as select {forged}",
            f"insert into shown values ({forged})",
            f"select definer({forged})",
            f"call of_rows(array[row({forged})::plain])",
        ):
            with pytest.raises(psycopg.errors.DatatypeMismatch, match="its declared type"), connection.transaction():
                connection.execute(statement)


@pytest.mark.parametrize("name", INPUTS)
def test_valid_literals_are_accepted(connection: Connection, name: str) -> None:
    texts = [text for text in INPUTS[name] if "\0" not in text]
    with connection.transaction(force_rollback=True):
        connection.execute(f"create function definer({name}) returns int language sql security definer as 'select 1'")
        query = f"select definer(t::{name}) from unnest(%s::text[]) t where pg_input_is_valid(t, %s)"
        assert connection.execute(query, (texts, name)).fetchall()


def test_every_form_is_checked() -> None:
    for form in (*ELEMENT_FORMS, *ELEMENT_FORMS.values(), *ALIKE):
        encode = checked_encoder([Column(number=1, name="", type=form)])
        encode([None])
        with pytest.raises((SqlError, KeyError)):
            encode([{"no value": "is a dictionary"}])
