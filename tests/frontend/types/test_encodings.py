"""Client encodings other than UTF-8: conversion matches PostgreSQL and applies throughout the protocol.

Method: all characters covered by Python's codec or Boreal's list of differences from it are converted by PostgreSQL as
one string, in both directions. A client with another encoding must also send and receive the same data on both servers.
"""

from __future__ import annotations

import random

import psycopg
import pytest

from frontend.errors import SqlError
from frontend.types.encodings import ENCODINGS, Encoding, Recoder, decode, encode
from tests.oracle import Oracle
from tests.server import Server

pytestmark = pytest.mark.slow

SPOKEN = [encoding for encoding in ENCODINGS if encoding.exact and encoding.codec not in (None, "utf-8")]


def _encoded(character: str, encoding: Encoding) -> bytes | None:
    try:
        return encode(character, encoding)
    except SqlError:
        return None


@pytest.mark.parametrize("encoding", SPOKEN, ids=lambda encoding: encoding.name)
def test_every_character(oracle: Oracle, encoding: Encoding) -> None:
    characters = [chr(number) for number in range(1, 0x10000) if not 0xD800 <= number < 0xE000]
    known = "".join([character for character in characters if _encoded(character, encoding) is not None])
    data = encode(known, encoding)
    assert {ord(each) for each in known[127:] if encode(each, encoding)[0] < 0x80} == {*Recoder(encoding).to_ascii}
    others = [character for character in characters if character not in known]
    refused = random.Random(1).sample(others, min(len(others), 40))
    with psycopg.connect(oracle.dsn, autocommit=True) as connection:
        assert connection.execute("SELECT convert_to(%s, %s)", (known, encoding.name)).fetchone() == (data,)
        # PostgreSQL encodes the euro sign in GBK as a byte that it cannot decode.
        data = data if encoding.name != "GBK" else encode(known.replace("€", ""), encoding)
        read = decode(data, encoding)
        assert connection.execute("SELECT convert_from(%s, %s)", (data, encoding.name)).fetchone() == (read,)
        for character in refused:
            with pytest.raises(psycopg.DataError):
                connection.execute("SELECT convert_to(%s, %s)", (character, encoding.name))


@pytest.mark.parametrize("options", ["HEADER", "DELIMITER '~'", "FORMAT csv", "FORMAT csv, QUOTE '~', HEADER"])
def test_copy_escapes_characters_that_become_ascii(oracle: Oracle, boreal: Server, options: str) -> None:
    """Otherwise a row could end the data of a dump, and the next row would run as SQL."""
    sql = f"""COPY (SELECT unnest('{{¥.,a‾b,表,NULL,""}}'::text[]) AS "¥‾") TO STDOUT (ENCODING 'sjis', {options})"""

    def copied(dsn: str) -> bytes:
        with psycopg.connect(dsn) as connection, connection.cursor().copy(sql.encode()) as copy:
            return b"".join(copy)

    assert copied(boreal.dsn) == copied(oracle.dsn)


def test_printed_definitions_have_no_escape_strings(boreal: Server) -> None:
    """In SJIS, a yen sign in one would escape the following quote."""
    with boreal.connect() as connection, connection.transaction(force_rollback=True):
        connection.execute(r"""
            CREATE TABLE "\¥'" (a serial, b text DEFAULT $$\¥'$$, c int DEFAULT extract($$\¥'$$ FROM now()));
            CREATE VIEW yen AS SELECT extract($$\¥'$$ FROM now()), $$\¥'$$ AS b, $$"\¥'"$$::regclass;
            CREATE FUNCTION yen(text = $$\¥'$$) RETURNS text SET application_name = $$\¥'$$ RETURN $$\¥'$$""")
        printed = connection.execute(r"""
            SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = $$"\¥'"$$::regclass
            UNION ALL VALUES (pg_get_viewdef('yen')), (pg_get_functiondef('yen'::regproc))""").fetchall()
    assert ["¥" in text and "E'" not in text for (text,) in printed] == [True] * 5, printed


TEXTS = {
    "latin1": "é§ü",
    "win1252": "€œ",
    "latin9": "Š€",
    "koi8r": "привет",
    "euc_jp": "日本語",
    "sjis": "日本",
    "gbk": "你好",
}


@pytest.mark.parametrize("name", TEXTS)
def test_protocol(oracle: Oracle, boreal: Server, name: str) -> None:
    """Covers text and binary values, arrays, column names, errors, COPY in and out, and SET mid-session."""
    assert _conversation(boreal.dsn, name) == _conversation(oracle.dsn, name)


def _conversation(dsn: str, name: str) -> list[object]:
    text = TEXTS[name]
    heard: list[object] = []
    with psycopg.connect(dsn, autocommit=True, client_encoding=name) as connection:
        heard.append(connection.info.parameter_status("client_encoding"))
        for binary in (False, True):
            cursor = connection.cursor(binary=binary)
            cursor.execute("SELECT %b::text, %t::text[], length(%s), 1", (text, [text, None], text))
            heard.append(cursor.fetchall())
        shown = connection.execute(f"SELECT '{text}' AS \"{text}\"")  # type: ignore[call-overload]
        heard += [[column.name for column in shown.description or ()], shown.fetchall()]
        with pytest.raises(psycopg.errors.UndefinedTable) as caught:
            connection.execute(f'SELECT * FROM "{text}"')  # type: ignore[call-overload]
        heard.append(str(caught.value))
        connection.execute("DROP TABLE IF EXISTS spoken; CREATE TABLE spoken (a text)")
        with connection.cursor().copy("COPY spoken FROM STDIN") as copy:
            for octet in f"{text}\n".encode(connection.info.encoding):
                copy.write(bytes([octet]))  # A character may be split across messages.
        with connection.cursor().copy("COPY spoken TO STDOUT") as copy:
            heard.append(b"".join(copy))
        with connection.cursor().copy("COPY spoken TO STDOUT (ENCODING 'utf8')") as copy:
            heard.append(b"".join(copy))
        connection.execute("SET client_encoding = 'utf8'")
        heard.append(connection.execute("SELECT a, '✓' FROM spoken").fetchall())
        connection.execute("SET client_encoding = 'latin1'")
        with pytest.raises(psycopg.errors.UntranslatableCharacter) as caught:
            connection.execute("SELECT chr(10003)")
        heard.append(str(caught.value))
        connection.execute("DROP TABLE spoken")
    return heard
