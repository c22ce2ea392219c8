"""Building blocks for random queries whose results are fully determined by PostgreSQL's semantics.

No result depends on an unspecified row order, and no error depends on the plan: every LIMIT has an ORDER BY that ends
with keys, a scalar subquery returns at most one row, and arithmetic stays far from overflow. Literals are recorded so
that a query can be rendered either with inline literals or with parameters.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from random import Random

from tests.compat.generated.tables import Table, literal

COMPARISONS = ("=", "<>", "<", "<=", ">", ">=", "is distinct from", "is not distinct from")
ORDERED = ("int", "bigint", "numeric", "text", "date")
NUMBERS = ("int", "bigint", "numeric")
_MARK = re.compile("\x01(\\d+)\x01")


@dataclass(frozen=True)
class Value:
    """A column that expressions may reference."""

    code: str
    type: str


Scope = tuple[Value, ...]


@dataclass(frozen=True)
class Query:
    """A statement with placeholders for its literals.

    Attributes:
        ordered: Whether the statement determines the order of its rows.
    """

    marked: str
    literals: Sequence[tuple[str, str]]
    ordered: bool = False

    @property
    def text(self) -> str:
        """Return the SQL text with inline literals."""
        return _MARK.sub(lambda match: self._typed(int(match[1])), self.marked)

    def _typed(self, place: int) -> str:
        text, kind = self.literals[place]
        return text if kind in ("int", "numeric", "bool", "text") else f"{text}::{kind}"

    def varied(self, chance: Random) -> Query:
        """Return the same statement with new random literals."""
        return replace(self, literals=tuple((literal(kind, chance), kind) for _, kind in self.literals))

    def prepared(self) -> tuple[str, list[str]]:
        """Return (SQL text with $1, $2, … in place of the literals, parameter values in text format)."""
        values: list[str] = []

        def number(match: re.Match[str]) -> str:
            text, kind = self.literals[int(match[1])]
            values.append(text[1:-1] if text.startswith("'") else text)
            return f"${len(values)}::{kind}"

        return _MARK.sub(number, self.marked), values


@dataclass
class Generator:
    """Generator of random expressions, conditions and FROM clauses over a set of tables."""

    tables: Sequence[Table]
    chance: Random
    literals: list[tuple[str, str]] = field(default_factory=list)
    _aliases: int = 0

    # ── aliases and literals ──────────────────────────────────────────────────────────────────────────────────────────

    def alias(self) -> str:
        """Return a table alias that is unique within the current statement."""
        self._aliases += 1
        return f"r{self._aliases}"

    def mark(self, kind: str) -> str:
        """Record a random literal of type `kind` and return its placeholder."""
        self.literals.append((literal(kind, self.chance), kind))
        return f"\x01{len(self.literals) - 1}\x01"

    def finish(self, marked: str, ordered: bool = False) -> Query:
        """Return a `Query` with the literals recorded so far, and reset the state for the next statement."""
        made = Query(marked, tuple(self.literals), ordered)
        self.literals.clear()
        self._aliases = 0
        return made

    # ── scalar expressions ─────────────────────────────────────────────────────────────────────────────────────────

    def value(self, kind: str, scope: Scope, depth: int) -> str:
        """Return a random expression of type `kind`."""
        fitting = [value.code for value in scope if value.type == kind]
        roll = self.chance.random()
        if fitting and (roll < 0.5 or depth <= 0):
            return self.chance.choice(fitting)
        if depth <= 0 or roll < 0.6:
            return self.mark(kind) if self.chance.random() < 0.9 else f"null::{kind}"
        if kind == "bool":
            return "(" + self.condition(scope, depth - 1) + ")"
        if roll < 0.72:
            return self.scalar_subquery(kind, scope, depth - 1)
        first, second = self.value(kind, scope, depth - 1), self.value(kind, scope, depth - 1)
        forms = [
            f"coalesce({first}, {second})",
            f"nullif({first}, {second})" if kind != "int[]" else first,
            f"case when {self.condition(scope, depth - 1)} then {first} else {second} end",
            f"case when {self.condition(scope, 0)} then {first} end",
        ]
        if kind in ORDERED:
            forms += [f"greatest({first}, {second})", f"least({first}, {second})"]
        if kind in NUMBERS:
            forms += [f"({first} + {second})", f"({first} - {second})", f"abs({first})", f"(- {first})"]
        if kind == "numeric":
            forms.append(f"({self.value('int', scope, 0)})::numeric")
        if kind == "text":
            forms += [
                f"upper({first})",
                f"({first} || {second})",
                f"substr({first}, 1, 2)",
                f"({self.value('int', scope, 0)})::text",
            ]
            forms.append(f"jsonb_build_object('a', {first}, 'b', {second}) ->> '{self.chance.choice('abc')}'")
            forms.append(f"(array[{first}, {second}])[{self.chance.randint(1, 3)}]")
        if kind == "int":
            forms.append(f"array_length({self.value('int[]', scope, 0)}, 1)")
            forms.append(f"(to_jsonb({first}))::int")
            forms += [f"length({self.value('text', scope, depth - 1)})", f"({self.value('int', scope, 0)} * 2)"]
        if kind == "date":
            forms.append(f"({first} + {self.value('int', scope, 0)})")
        return self.chance.choice(forms)

    def column(self, kind: str, scope: Scope) -> str:
        """Return a column of type `kind`, or a key column if there is none.

        The result is never a literal, which ORDER BY and GROUP BY would interpret as a column number.
        """
        fitting = [value.code for value in scope if value.type == kind]
        return self.chance.choice(fitting or [value.code for value in scope if value.code.endswith(".id")])

    def scalar_subquery(self, kind: str, scope: Scope, depth: int) -> str:
        """Return a scalar subquery of type `kind`, usually correlated with the outer row."""
        source, inner = self.item(scope, depth)
        where = self.where(inner + scope, depth, always=True)
        argument = self.value(kind, inner, 0)
        roll = self.chance.random()
        if kind == "bigint" and roll < 0.5:
            return f"(select count({self.chance.choice(('*', argument))}) from {source}{where})"
        if kind in ORDERED and roll < 0.5:
            return f"(select {self.chance.choice(('min', 'max'))}({argument}) from {source}{where})"
        keys = [value.code for value in inner if value.code.endswith(".id")]
        order = f"{self.column('int', inner)}, {', '.join(keys)}"
        offset = self.chance.choice(("", "", f" offset {self.chance.randint(0, 2)}"))
        return f"(select {argument} from {source}{where} order by {order} limit 1{offset})"

    # ── conditions ─────────────────────────────────────────────────────────────────────────────────────────────────

    def condition(self, scope: Scope, depth: int) -> str:
        """Return a random Boolean expression."""
        chance = self.chance
        kind = chance.choice(ORDERED)
        if depth > 0 and chance.random() < 0.45:
            return self._nested_condition(kind, scope, depth - 1)
        first = self.value(kind, scope, depth - 1)
        forms = [
            f"{first} {chance.choice(COMPARISONS)} {self.value(kind, scope, depth - 1)}",
            f"{first} {chance.choice(COMPARISONS)} {self.mark(kind)}",
            f"{first} is {chance.choice(('', 'not '))}null",
            f"{first} {chance.choice(('', 'not '))}between {self.mark(kind)} and {self.value(kind, scope, 0)}",
            (
                f"{first} {chance.choice(('', 'not '))}in ({self.mark(kind)}, {self.mark(kind)}, "
                f"{self.value(kind, scope, 0)})"
            ),
            f"{self.value('bool', scope, 0)}",
            (
                f"{self.value('bool', scope, 0)} is "
                f"{chance.choice(('', 'not '))}{chance.choice(('true', 'false', 'unknown'))}"
            ),
            f"{self.value('text', scope, 0)} {chance.choice(('', 'not '))}like '%a%'",
            (
                f"{self.value('int', scope, 0)} {chance.choice(('= any', '<> all', '> any', '= all'))} "
                f"({self.value('int[]', scope, 0)})"
            ),
            f"({self.value('int', scope, 0)}, {self.value('text', scope, 0)}) {chance.choice(('=', '<>', '<', '>='))} "
            f"({self.mark('int')}, {self.value('text', scope, 0)})",
        ]
        return chance.choice(forms)

    def _nested_condition(self, kind: str, scope: Scope, depth: int) -> str:
        chance = self.chance
        roll = chance.random()
        if roll < 0.2:
            return f"({self.condition(scope, depth)} and {self.condition(scope, depth)})"
        if roll < 0.4:
            return f"({self.condition(scope, depth)} or {self.condition(scope, depth)})"
        if roll < 0.5:
            return f"not ({self.condition(scope, depth)})"
        source, inner = self.item(scope, depth)
        where = self.where(inner + scope, depth, always=True)
        first = self.value(kind, scope, 0)
        if roll < 0.7:
            keys = ", ".join(value.code for value in inner if value.code.endswith(".id"))
            limit = chance.choice(
                ("", "", f" order by {keys} limit {chance.randint(0, 2)}", f" order by {keys} offset 1")
            )
            return (
                f"{chance.choice(('', 'not '))}exists (select {chance.choice(('1', keys))} from {source}{where}{limit})"
            )
        column = self.value(kind, inner, 0)
        if roll < 0.85:
            return f"{first} {chance.choice(('', 'not '))}in (select {column} from {source}{where})"
        if roll < 0.9:
            pair = f"({first}, {self.value('int', scope, 0)})"
            return (
                f"{pair} {chance.choice(('', 'not '))}in (select {column}, {self.value('int', inner, 0)} from "
                f"{source}{where})"
            )
        return (
            f"{first} {chance.choice(('=', '<>', '<', '>='))} {chance.choice(('any', 'all'))} (select {column} from "
            f"{source}{where})"
        )

    def where(self, scope: Scope, depth: int, *, always: bool = False) -> str:
        """Return a WHERE clause or, occasionally and unless `always` is set, an empty string."""
        if not always and self.chance.random() < 0.2:
            return ""
        return f" where {self.condition(scope, depth)}"

    # ── FROM clauses ──────────────────────────────────────────────────────────────────────────────────────────────────

    def item(self, outer: Scope, depth: int) -> tuple[str, Scope]:
        """Return (SQL text, columns) of a table or derived table. Key column names end with `.id`."""
        name = self.alias()
        if depth > 0 and self.chance.random() < 0.25:
            return self._derived(name, outer, depth - 1)
        table = self.chance.choice(self.tables)
        return f"{table.name} {name}", tuple(Value(f"{name}.{column.name}", column.type) for column in table.columns)

    def _derived(self, name: str, outer: Scope, depth: int) -> tuple[str, Scope]:
        columns: Scope
        if self.chance.random() < 0.15:
            rows = [
                f"({place}, {self.value('int', (), 0)}, {self.value('text', (), 0)})"
                for place in range(1, self.chance.randint(2, 5))
            ]
            columns = (Value(f"{name}.id", "int"), Value(f"{name}.a", "int"), Value(f"{name}.b", "text"))
            return f"(values {', '.join(rows)}) {name} (id, a, b)", columns
        source, inner = self.item((), depth)
        key = next(value.code for value in inner if value.code.endswith(".id"))
        if self.chance.random() < 0.15:
            other, second = self.item((), 0)
            operator = self.chance.choice(("union", "union all", "except", "intersect", "except all"))
            parts = (
                (
                    f"select {self.column('int', scope)} as a, {self.value('text', scope, 0)} as b from "
                    f"{items}{self.where(scope, depth)}"
                )
                for items, scope in ((source, inner), (other, second))
            )
            numbered = f"select row_number() over (order by a, b) as id, a, b from ({f' {operator} '.join(parts)}) u"
            return f"({numbered}) {name}", (
                Value(f"{name}.id", "bigint"),
                Value(f"{name}.a", "int"),
                Value(f"{name}.b", "text"),
            )
        kinds = [
            self.chance.choice(("int", "text", "numeric", "bool", "bigint")) for _ in range(self.chance.randint(1, 6))
        ]
        if self.chance.random() < 0.3:
            grouped = self.column("int", inner)
            targets = [f"min({key}) as id", f"{grouped} as g", "count(*) as n"]
            columns = (Value(f"{name}.id", "int"), Value(f"{name}.g", "int"), Value(f"{name}.n", "bigint"))
            return (
                f"(select {', '.join(targets)} from {source}{self.where(inner, depth)} group by {grouped}) {name}",
                columns,
            )
        targets = [
            f"{key} as id",
            *(f"{self.value(kind, inner, depth)} as d{place}" for place, kind in enumerate(kinds)),
        ]
        columns = (Value(f"{name}.id", "int"), *(Value(f"{name}.d{place}", kind) for place, kind in enumerate(kinds)))
        limit = f" order by {key} limit {self.chance.randint(1, 20)}" if self.chance.random() < 0.3 else ""
        return f"(select {', '.join(targets)} from {source}{self.where(inner, depth)}{limit}) {name}", columns

    def ranges(self, depth: int) -> tuple[str, Scope]:
        """Return (SQL text, columns) of a FROM clause: one to three items with random join types."""
        source, scope = self.item((), depth)
        for _ in range(self.chance.choice((0, 0, 1, 1, 2))):
            other, inner = self.item((), depth)
            kind = self.chance.choice(("join", "left join", "left join", "right join", "full join", "cross join"))
            if kind == "cross join":
                source += f" cross join {other}"
            else:
                left = self.chance.choice([value.code for value in scope if value.type == "int"])
                right = self.chance.choice([value.code for value in inner if value.type == "int"])
                further = (
                    ""
                    if kind == "full join" or self.chance.random() < 0.6
                    else f" and {self.condition(scope + inner, 0)}"
                )
                source += f" {kind} {other} on {left} = {right}{further}"
            scope += inner
        while self.chance.random() < 0.15:
            lateral, inner = self._lateral(scope)
            source += lateral
            scope += inner
        return source, scope

    def _lateral(self, outer: Scope) -> tuple[str, Scope]:
        """Return (SQL text, columns) of a LATERAL join that references the preceding FROM items."""
        chance, name = self.chance, self.alias()
        join, condition = chance.choice((("cross join", ""), ("left join", " on true"), ("join", " on true")))
        if chance.random() < 0.2:
            made = chance.choice(
                (
                    f"unnest({self.value('int[]', outer, 0)})",
                    f"generate_series(1, least({self.value('int', outer, 0)}, 3))",
                )
            )
            columns = (Value(f"{name}.w", "int"), Value(f"{name}.id", "bigint"))
            return f" {join} lateral {made} with ordinality {name} (w, id){condition}", columns
        below, inner = self.item(outer, 0)
        where = f" where ({self.condition(inner + outer, 1)})"
        key = inner[0].code
        if chance.random() < 0.3:
            made = f"select max({key}) as id, count({self.value('text', inner + outer, 0)}) as w from {below}{where}"
            return f" {join} lateral ({made}) {name}{condition}", (
                Value(f"{name}.id", "int"),
                Value(f"{name}.w", "bigint"),
            )
        made = f"select {key} as id, {self.value('text', inner + outer, 1)} as w from {below}{where}"
        if chance.random() < 0.5:
            made += f" and {self.column('int', inner)} = {self.column('int', outer)}"
        else:
            made += f" order by {key} limit {chance.randint(1, 3)}"
        columns = (Value(f"{name}.id", "int"), Value(f"{name}.w", "text"))
        if join == "left join" and chance.random() < 0.5:
            condition = f" on {self.condition(outer + columns, 0)}"
        return f" {join} lateral ({made}) {name}{condition}", columns
