"""Record a release's data directory, backup and serialized structures, for the upgrade tests of later releases.

Run `python -m tests.deploy.kept` for each release, after setting its version number. It writes kept/VERSION.tar.xz
and kept/VERSION.json.
"""

from __future__ import annotations

import enum
import importlib
import json
import pkgutil
import tarfile
from pathlib import Path

import msgspec

import journal
import storage
from deploy import VERSION
from tests.deploy.control.fleet.fleets import boreal
from tests.server import Server

DIRECTORY = Path(__file__).with_name("kept")
SMALL = {"journal_segment_bytes": str(64 << 10)}
LARGE = 3 << 20

MADE = (
    "CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy')",
    "CREATE DOMAIN positive AS int CHECK (VALUE > 0)",
    "CREATE SCHEMA shop",
    """CREATE TABLE shop.item (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text NOT NULL UNIQUE, \
price numeric(10,2) DEFAULT 1.50,
        mood mood, amount positive, tags text[], facts jsonb, since timestamptz, span int4range, raw bytea)""",
    "CREATE INDEX ON shop.item (lower(name)) WHERE price > 1",
    "CREATE TABLE shop.sale (item int REFERENCES shop.item ON DELETE CASCADE, number int, PRIMARY KEY (item, number))",
    "CREATE VIEW shop.dear AS SELECT name, price FROM shop.item WHERE price > 2",
    "CREATE MATERIALIZED VIEW shop.counted AS SELECT count(*) AS n FROM shop.item",
    """INSERT INTO shop.item (name, price, mood, amount, tags, facts, since, span, raw) VALUES
        ('apple', 1.25, 'ok', 3, '{red,round}', '{"a": [1, null]}', '2026-01-02 03:04:05+00', '[1,5)', '\\x00ff'),
        ('pear', 2.75, 'happy', 1, '{}', NULL, NULL, 'empty', NULL), ('plum', DEFAULT, NULL, NULL, NULL, NULL, NULL, \
NULL, NULL)""",
    "INSERT INTO shop.sale SELECT 1, n FROM generate_series(1, 200) n",
    "DELETE FROM shop.sale WHERE number % 2 = 0",
    "UPDATE shop.item SET price = price * 2 WHERE name = 'pear'",
    f"INSERT INTO shop.item (name, raw) VALUES ('large', decode(repeat('ab', {LARGE}), 'hex'))",
    "ALTER TABLE shop.item ADD COLUMN added int DEFAULT 7",
    "CREATE ROLE clerk LOGIN PASSWORD 'secret'",
    "GRANT SELECT ON shop.item TO clerk",
    "COMMENT ON TABLE shop.item IS 'what there is'",
)

NEXT_ID = "INSERT INTO shop.item (name) VALUES ('new') RETURNING id"
ASKED: dict[str, object] = {
    "SELECT string_agg(name, ',' ORDER BY id) FROM shop.item": "apple,pear,plum,large",
    (
        "SELECT price::text || mood || amount || tags::text || facts::text || span || raw::text FROM shop.item WHERE "
        "id = 1"
    ): ('1.25ok3{red,round}{"a": [1, null]}[1,5)\\x00ff'),
    "SELECT count(*) FROM shop.sale WHERE item = 1 AND number > 100": 50,
    "SELECT name || price FROM shop.dear": "pear5.50",
    "SELECT n FROM shop.counted": 0,
    "SELECT length(raw) FROM shop.item WHERE name = 'large'": LARGE,
    "SELECT sum(added) FROM shop.item": 28,
    "SELECT has_table_privilege('clerk', 'shop.item', 'SELECT')": True,
    "SELECT obj_description('shop.item'::regclass)": "what there is",
    NEXT_ID: 5,
}

MADE_SINCE_0_2 = (
    "CREATE TYPE span AS RANGE (subtype = float8)",
    "CREATE TYPE pair AS (a int, b text)",
    "CREATE FUNCTION score(m mood) RETURNS int LANGUAGE sql RETURN length(m::text)",
    "CREATE CAST (mood AS int) WITH FUNCTION score(mood)",
    "CREATE TABLE typed (k int[] PRIMARY KEY, cost money, s span, p pair, at point, words tsvector, doc jsonb)",
    "CREATE INDEX ON typed USING gist (at)",
    "CREATE INDEX ON typed USING gin (words)",
    """INSERT INTO typed VALUES ('[0:1]={1,2}', '1.50', '[1.5,2)', '(1,x)', '(1,2)', 'a b',
        (SELECT jsonb_object_agg(n, md5(n::text)) FROM generate_series(1, 1000) n))""",
    "UPDATE typed SET doc = jsonb_set(doc, '{7}', 'true')",
    "CREATE TABLE log (n int PRIMARY KEY, owner name) PARTITION BY RANGE (n)",
    "CREATE TABLE log_1 PARTITION OF log FOR VALUES FROM (0) TO (MAXVALUE)",
    "INSERT INTO log SELECT n, 'clerk' FROM generate_series(1, 12000) n",
    "CREATE INDEX ON log (owner)",
    "CREATE POLICY own ON log USING (owner = current_user)",
    "CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.owner = 'stamped'; RETURN NEW; END$$",
    "CREATE TRIGGER stamp BEFORE INSERT ON log FOR EACH ROW EXECUTE FUNCTION stamp()",
    "CREATE FUNCTION notice() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'",
    "CREATE EVENT TRIGGER notice ON sql_drop EXECUTE FUNCTION notice()",
    "SELECT lo_from_bytea(4711, 'content'), txid_current()",
)

ASKED_SINCE_0_2: dict[str, object] = {
    "SELECT 'happy'::mood::int": 5,
    "SELECT concat(k, cost, s, p, doc -> '7') FROM typed WHERE k = '[0:1]={1,2}'": "[0:1]={1,2}$1.50[1.5,2)(1,x)true",
    "SELECT count(*) FROM typed WHERE at <@ box '(0,0),(3,3)' AND words @@ 'b'": 1,
    "SELECT count(*) FROM log WHERE owner = 'clerk'": 12000,
    "SELECT qual FROM pg_policies": "(owner = CURRENT_USER)",
    "INSERT INTO log VALUES (0) RETURNING owner": "stamped",
    "SELECT evtevent FROM pg_event_trigger": "sql_drop",
    "SELECT lo_get(4711)": b"content",
}

MADE_SINCE_0_3 = (
    """CREATE TABLE price (id int4range, during int4range, net int CHECK (net > 0) NOT ENFORCED, term interval,
        gross int GENERATED ALWAYS AS (net * 2), PRIMARY KEY (id, during WITHOUT OVERLAPS))""",
    "INSERT INTO price VALUES ('[1,2)', '[0,10)', -1, 'infinity')",
    "ALTER TABLE price ADD CONSTRAINT has_net NOT NULL net NOT VALID",
    "GRANT MAINTAIN ON price TO clerk",
    "CREATE VIEW listed AS SELECT n FROM JSON_TABLE('[1, 2]', '$[*]' COLUMNS (n int PATH '$'))",
)

ASKED_SINCE_0_3: dict[str, object] = {
    "SELECT concat(gross, term) FROM price": "-2infinity",
    "WITH new AS (INSERT INTO price VALUES ('[1,2)', '[5,15)', 1) ON CONFLICT DO NOTHING RETURNING 1) "
    "SELECT count(*) FROM new": 0,
    "SELECT convalidated FROM pg_constraint WHERE conname = 'has_net'": False,
    "SELECT has_table_privilege('clerk', 'price', 'MAINTAIN')": True,
    "SELECT sum(n) FROM listed": 3,
}

ASKED_SINCE = {"0.1.0": ASKED, "0.2.0": ASKED_SINCE_0_2, "0.3.0": ASKED_SINCE_0_3}
"""The queries and their results, by the first release whose data has their objects."""


def shapes() -> dict[str, list[str]]:
    """Return the fields of every array-encoded Struct and the members of every IntEnum, by qualified name."""
    found = {}
    for package in (journal, storage):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            for name, each in vars(importlib.import_module(module.name)).items():
                if not isinstance(each, type) or each.__module__ != module.name:
                    continue
                if issubclass(each, msgspec.Struct) and each.__struct_config__.array_like:
                    found[f"{module.name}.{name}"] = [
                        f"{field.name}: {field.type}" for field in msgspec.structs.fields(each)
                    ]
                elif issubclass(each, enum.IntEnum):
                    found[f"{module.name}.{name}"] = [f"{member.name} = {member.value}" for member in each]
    return dict(sorted(found.items()))


def main() -> None:
    """Save the serialized structures of this release, and a sample data directory with its backup."""
    DIRECTORY.mkdir(exist_ok=True)
    (DIRECTORY / f"{VERSION}.json").write_text(json.dumps(shapes(), indent=1) + "\n")
    with Server(**SMALL) as server:
        with server.connect() as connection:
            for statement in MADE + MADE_SINCE_0_2 + MADE_SINCE_0_3:
                connection.execute(statement)
        boreal("data", "backup", backup := server.data.with_name("backup"), "--data", server.data)
        server.stop()
        with tarfile.open(DIRECTORY / f"{VERSION}.tar.xz", "w:xz") as tar:
            tar.add(server.data, "data")
            tar.add(backup, "backup")


if __name__ == "__main__":
    main()
