"""Random DML on tables with constraints, and a brute-force check that the constraints hold.

    k0 ◀── k1 ◀── k2

`up` is a foreign key to the previous table, immediate or deferred, with a random referential action. `u` has a deferred
unique constraint and must not be 7. `v` has an immediate unique constraint.

The outcome of a statement must not depend on the order in which it processes rows, so columns with an immediate unique
constraint are only updated one row at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random

from tests.compat.generated.queries import Generator, Scope, Value
from tests.compat.generated.tables import ID_MAX, Column, Table, literal, make_columns

ROWS = 16
_ACTIONS = ("", " on delete cascade", " on delete set null", " on update cascade on delete cascade")
_TIMES = ("", " deferrable initially deferred", " deferrable")


@dataclass(frozen=True)
class ConstrainedTables:
    """The constrained tables, and the SQL script that creates and fills them."""

    tables: Sequence[Table]
    script: Sequence[str]

    @classmethod
    def draw(cls, chance: Random) -> ConstrainedTables:
        """Generate three tables with random widths, constraints and rows."""
        tables: list[Table] = []
        script = ["create schema changed"]
        for number in range(3):
            name = f"k{number}"
            fixed = (Column("id", "int"), Column("up", "int"), Column("u", "int"), Column("v", "int"))
            table = Table(name, (*fixed, *make_columns(chance.randint(0, 30), chance)))
            above = (
                f" references changed.k{number - 1}{chance.choice(_ACTIONS)}{chance.choice(_TIMES)}" if number else ""
            )
            further = "".join(f", {column.name} {column.type}" for column in table.columns[4:])
            script.append(
                f"create table changed.{name} (id int primary key, up int{above}, u int unique deferrable initially "
                "deferred"
                f" check (u <> 7), v int unique{further})"
            )
            script += [
                f"create index on changed.{name} ({column.name})"
                for column in table.columns[4:8]
                if column.type != "int[]"
            ]
            for identifier in sorted(chance.sample(range(1, ID_MAX + 1), ROWS)):
                values = [
                    "null" if chance.random() < 0.5 else literal(column.type, chance) for column in table.columns[4:]
                ]
                unique = "null" if chance.random() < 0.3 else str(identifier + 100)
                script.append(
                    f"insert into changed.{name} values "
                    f"({', '.join([str(identifier), 'null', unique, unique, *values])})"
                )
            if number:
                script.append(
                    f"update changed.{name} set up = (select min(id) from changed.k{number - 1} p where p.id >= "
                    f"changed.{name}.id)"
                )
            tables.append(table)
        return cls(tables, script)

    def violations(self, rows: Callable[[str], int]) -> Iterator[str]:
        """Yield a description of each violated constraint.

        Args:
            rows: Callback that runs a query and returns its row count.
        """
        for number, table in enumerate(self.tables):
            for column in ("id", "u", "v"):
                if rows(
                    f"select {column} from changed.{table.name} where {column} is not null group by {column} having "
                    "count(*) > 1"
                ):
                    yield f"{table.name}.{column} is not unique"
            if rows(f"select from changed.{table.name} where u = 7"):
                yield f"{table.name}.u is 7"
            above = f"select from changed.k{number - 1} p where p.id = c.up"
            if number and rows(f"select from changed.{table.name} c where up is not null and not exists ({above})"):
                yield f"{table.name}.up refers to nothing"


class Changes:
    """Generator of random transactions that modify the constrained tables."""

    def __init__(self, tables: Sequence[Table], chance: Random) -> None:
        self._tables = tables
        self._chance = chance
        self._generator = Generator(tables, chance)

    def transaction(self) -> list[str]:
        """Return one to five DML statements, sometimes with a savepoint and a rollback to it."""
        statements = [self._statement() for _ in range(self._chance.randint(1, 5))]
        if len(statements) > 2 and self._chance.random() < 0.3:
            statements.insert(1, "savepoint s")
            statements.append("rollback to s")
        return statements

    def _statement(self) -> str:
        chance, generator = self._chance, self._generator
        table = chance.choice(self._tables)
        scope = tuple(Value(f"{table.name}.{column.name}", column.type) for column in table.columns)
        kind = chance.choices(
            (self._insert, self._copy, self._update, self._joined, self._update_one, self._delete, self._moved),
            (4, 1, 5, 3, 4, 2, 1),
        )[0]
        returning = chance.choice(("", f" returning {', '.join(value.code for value in scope)}"))
        return generator.finish(kind(table, scope) + returning).text

    def _number(self) -> str:
        return "null" if self._chance.random() < 0.15 else str(self._chance.randint(1, ID_MAX))

    def _insert(self, table: Table, scope: Scope) -> str:
        values = [str(self._chance.randint(1, ID_MAX)), self._number(), self._number(), self._number()]
        values += [
            "null" if self._chance.random() < 0.5 else literal(column.type, self._chance)
            for column in table.columns[4:]
        ]
        ending = self._chance.choice(("", "", " on conflict do nothing", self._else_update(table, scope)))
        return f"insert into {table.name} values ({', '.join(values)}){ending}"

    def _else_update(self, table: Table, scope: Scope) -> str:
        """Build an ON CONFLICT DO UPDATE clause on `id` or `v` that reads the existing and excluded rows."""
        chance = self._chance
        arbiter = chance.choice(("(id)", "(id)", "(v)", f"on constraint {table.name}_pkey"))
        both = scope + tuple(Value(f"excluded.{column.name}", column.type) for column in table.columns)
        assigned = self._assignments(table, both) or [f"u = excluded.u, v = {table.name}.v"]
        where = f" where {self._generator.condition(both, 1)}" if chance.random() < 0.5 else ""
        return f" on conflict {arbiter} do update set {', '.join(assigned)}{where}"

    def _moved(self, table: Table, scope: Scope) -> str:
        """Build a statement that reads the rows that a data-modifying CTE changed in another table."""
        chance, generator = self._chance, self._generator
        other = chance.choice([each for each in self._tables if each is not table])
        inner = tuple(Value(f"{other.name}.{column.name}", column.type) for column in other.columns)
        where = f"{generator.condition(inner, 1)} and {other.name}.id % 4 = {chance.randint(0, 3)}"
        assigned = self._assignments(other, inner) or ["u = u + 1"]
        change = chance.choice((f"delete from {other.name}", f"update {other.name} set {', '.join(assigned)}"))
        made = f"with moved as ({change} where {where} returning {', '.join(value.code for value in inner)})"
        if chance.random() < 0.5:
            return f"{made} insert into {table.name} (id) select moved.id + {ID_MAX} from moved"
        assigned = self._assignments(table, scope) or ["u = null"]
        return (
            f"{made} update {table.name} set {', '.join(assigned)} where {table.name}.id in (select moved.id from "
            "moved)"
        )

    def _copy(self, table: Table, scope: Scope) -> str:
        """Build an INSERT … SELECT whose ids are offset by ID_MAX, beyond those of the initial rows."""
        other = self._chance.choice(self._tables)
        inner = tuple(Value(f"o.{column.name}", column.type) for column in other.columns)
        further = [column for column in table.columns[4:] if self._chance.random() < 0.5]
        names = ["id", "up", *(column.name for column in further)]
        values = [
            f"o.id + {ID_MAX}",
            self._number() + "::int",
            *(self._generator.value(column.type, inner, 1) for column in further),
        ]
        return (
            f"insert into {table.name} ({', '.join(names)}) select {', '.join(values)} from {other.name} o where "
            f"{self._generator.condition(inner, 2)}"
        )

    def _assignments(self, table: Table, scope: Scope) -> list[str]:
        columns = [column for column in table.columns[4:] if self._chance.random() < 0.3]
        return [f"{column.name} = {self._generator.value(column.type, scope, 2)}" for column in columns]

    def _update(self, table: Table, scope: Scope) -> str:
        """Build a multi-row UPDATE that assigns no column with an immediate unique constraint."""
        assigned = self._assignments(table, scope)
        if not assigned or self._chance.random() < 0.4:
            assigned.append(
                self._chance.choice(
                    (f"u = u + {self._chance.randint(0, 2)}", "u = null", f"up = {self._number()}", "u = id")
                )
            )
        where = self._generator.condition(scope, 2)
        pair = [
            column for column in table.columns[4:] if not any(each.startswith(f"{column.name} =") for each in assigned)
        ][:2]
        if len(pair) == 2 and self._chance.random() < 0.2:
            other = self._chance.choice(self._tables)
            inner = tuple(Value(f"o.{column.name}", column.type) for column in other.columns)
            values = ", ".join(self._generator.value(column.type, inner + scope, 1) for column in pair)
            assigned.append(
                f"({pair[0].name}, {pair[1].name}) = (select {values} from {other.name} o where o.id = {table.name}.id)"
            )
        return f"update {table.name} set {', '.join(assigned)} where {where}"

    def _joined(self, table: Table, scope: Scope) -> str:
        """Build an UPDATE … FROM or DELETE … USING that joins at most one row to each target row."""
        other = self._chance.choice([each for each in self._tables if each is not table])
        inner = tuple(Value(f"o.{column.name}", column.type) for column in other.columns)
        joined = (
            f"o.id = {table.name}.{self._chance.choice(('id', 'up'))} and {self._generator.condition(scope + inner, 2)}"
        )
        if self._chance.random() < 0.3:
            return f"delete from {table.name} using {other.name} o where {joined}"
        assigned = self._assignments(table, scope + inner) or ["u = u + o.id"]
        return f"update {table.name} set {', '.join(assigned)} from {other.name} o where {joined}"

    def _update_one(self, table: Table, scope: Scope) -> str:
        """Build a single-row UPDATE that also assigns key columns."""
        assigned = self._assignments(table, scope)
        keys = (
            f"id = {self._chance.randint(1, ID_MAX)}",
            f"v = {self._number()}",
            f"u = {self._number()}",
            f"up = {self._number()}",
        )
        assigned += self._chance.sample(keys, self._chance.randint(1, 2))
        return f"update {table.name} set {', '.join(assigned)} where id = {self._chance.randint(1, ID_MAX)}"

    def _delete(self, table: Table, scope: Scope) -> str:
        return (
            f"delete from {table.name} where {self._generator.condition(scope, 2)} and id % 3 = "
            f"{self._chance.randint(0, 2)}"
        )
