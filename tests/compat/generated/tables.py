"""Random tables for the generated statements: 4 to 40 columns, with about half of the values NULL.

The same rows are available in three schemas:

    plain      tables with only a primary key index
    indexed    tables with an index on nearly every column, and a primary key added after loading
    viewed     views of the same names over `plain`

Statements use unqualified table names, so `search_path` selects the schema.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

TYPES = ("int", "bigint", "numeric", "text", "bool", "date", "int[]")
_WEIGHTS = (8, 2, 3, 6, 3, 2, 1)
WORDS = ("", "a", "b", "c", "ab", "ba", "abc", "cab")
ROWS = 14
ID_MAX = 40
"""Largest id of the initial rows. The ids have gaps."""


_VIEWS = (
    "select * from {table}",
    "select * from {table} where id % 2 = 0 union all select * from {table} where id % 2 <> 0",
    "select a.* from {table} a left join {table} b on b.id = a.id + 1000",
    "select * from {table} order by id desc limit 1000",
    "with everything as (select * from {table}) select * from everything",
    "select * from {table} a where exists (select from {table} b where b.id = a.id)",
)
"""View definitions that each return all rows of a table."""


@dataclass(frozen=True)
class Column:
    """The name and SQL type of a column."""

    name: str
    type: str


@dataclass(frozen=True)
class Table:
    """A table whose first column is the primary key `id`."""

    name: str
    columns: tuple[Column, ...]


def make_columns(count: int, chance: Random) -> list[Column]:
    """Return `count` columns of random types."""
    return [Column(f"c{place}", chance.choices(TYPES, _WEIGHTS)[0]) for place in range(count)]


def make_tables(chance: Random) -> list[Table]:
    """Return four tables of different widths."""
    tables: list[Table] = []
    for number, width in enumerate((4, chance.randint(5, 9), chance.randint(10, 20), chance.randint(21, 40))):
        tables.append(Table(f"t{number}", (Column("id", "int"), *make_columns(width - 1, chance))))
    return tables


def literal(kind: str, chance: Random) -> str:
    """Return a random non-NULL SQL literal of type `kind`, without a cast."""
    match kind:
        case "int" | "bigint":
            return str(chance.randint(0, 12))
        case "numeric":
            return f"{chance.randint(0, 9)}.{chance.choice(('0', '5', '25'))}"
        case "text":
            return f"'{chance.choice(WORDS)}'"
        case "bool":
            return chance.choice(("true", "false"))
        case "date":
            return f"'2024-01-{chance.randint(1, 9):02}'"
        case _:
            items = [chance.choice(("1", "2", "3", "4", "null")) for _ in range(chance.randint(0, 3))]
            return "'{" + ",".join(items) + "}'"


def row(table: Table, identifier: int, chance: Random) -> str:
    """Return a random row for a VALUES list, with `identifier` as its id."""
    values = [str(identifier)]
    for column in table.columns[1:]:
        values.append("null" if chance.random() < 0.45 else literal(column.type, chance))
    return "(" + ", ".join(values) + ")"


def script(tables: list[Table], chance: Random) -> list[str]:
    """Return the statements that create and fill all three schemas."""
    made = ["create schema plain", "create schema indexed", "create schema viewed"]
    for table in tables:
        definitions = ", ".join(f"{column.name} {column.type}" for column in table.columns[1:])
        made.append(f"create table plain.{table.name} (id int primary key, {definitions})")
        made.append(f"create table indexed.{table.name} (id int, {definitions})")
        identifiers = sorted(chance.sample(range(1, ID_MAX + 1), ROWS))
        rows = ", ".join(row(table, identifier, chance) for identifier in identifiers)
        made.append(f"insert into plain.{table.name} values {rows}")
        made.append(f"insert into indexed.{table.name} select * from plain.{table.name}")
        made.append(f"alter table indexed.{table.name} add primary key (id)")
        made.append(f"create view viewed.{table.name} as {chance.choice(_VIEWS).format(table=f'plain.{table.name}')}")
        names = [column.name for column in table.columns[1:] if column.type != "int[]"]
        for name in names:
            if chance.random() < 0.8:
                direction = chance.choice(("", " desc", " nulls first"))
                made.append(f"create index on indexed.{table.name} ({name}{direction})")
        for column in table.columns[1:]:
            if column.type == "int" and chance.random() < 0.4:
                form = chance.choice(
                    (
                        "({name}) where {name} > 3",
                        "(({name} + 1))",
                        "(({name} * 2) desc, id)",
                        "({name}) where {name} is null",
                    )
                )
                made.append(f"create index on indexed.{table.name} {form.format(name=column.name)}")
        if len(names) > 3:
            made.append(f"create index on indexed.{table.name} ({', '.join(chance.sample(names, 3))})")
    return made
