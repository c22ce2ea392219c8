"""A grammar of queries whose results PostgreSQL defines whatever the plan.

No expression can fail: there is no division by a column, no cast from text, and sums are reduced modulo 1000. LIMIT and
DISTINCT ON follow an ORDER BY of all columns, a scalar subquery is an aggregate or has LIMIT 1, window functions give
peers the same value, and equal numeric values have equal scales.

The work is bounded for the worst plan, in which every join and subquery is a nested loop: a `Scope` knows how often it
is evaluated, and a relation is used in it only if that many scans stay below `WORK_MAX` rows.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import count
from random import Random
from typing import NamedTuple

WORK_MAX = 30_000
DEPTH_MAX = 3
INTEGERS = ("key", "small")
"""Kinds of integer values: keys are spread over a table's size, small ones repeat."""
KINDS = (*INTEGERS, *INTEGERS, *INTEGERS, "text", "date", "timestamp", "numeric")
_COMPARISONS = ("=", "=", "=", "<", "<=", ">", ">=", "<>")


class Column(NamedTuple):
    """A column reference, and the kind of its values: one of `KINDS`, or "array"."""

    sql: str
    kind: str


@dataclass(frozen=True)
class Relation:
    """A table, view or WITH query.

    Attributes:
        work: an upper estimate of the rows that reading it visits.
    """

    name: str
    columns: tuple[Column, ...]
    work: float


@dataclass(frozen=True)
class Scope:
    """What an expression can refer to.

    Attributes:
        relations: tables and views; `ctes` are the visible WITH queries.
        local: columns of the innermost FROM clause; `outer` are those of enclosing queries.
        repeats: how often the expression is evaluated at most.
        depth: how many queries enclose it.
    """

    relations: tuple[Relation, ...]
    ctes: tuple[Relation, ...] = ()
    local: tuple[Column, ...] = ()
    outer: tuple[Column, ...] = ()
    repeats: float = 1.0
    depth: int = 0

    @property
    def may_nest(self) -> bool:
        """Check whether a further subquery is affordable."""
        return self.depth < DEPTH_MAX and self.repeats * 4 <= WORK_MAX

    def nested(self) -> Scope:
        """Return the scope of a subquery."""
        return replace(self, local=(), outer=(*self.outer, *self.local), depth=self.depth + 1)

    def joined(self, alias: str, relation: Relation) -> Scope:
        """Return the scope with one more FROM item."""
        columns = [Column(f"{alias}.{name}", kind) for name, kind in relation.columns]
        return replace(self, local=(*self.local, *columns), repeats=self.repeats * max(relation.work, 1))


def _matching(columns: Sequence[Column], kind: str) -> list[Column]:
    return [column for column in columns if column.kind == kind or {column.kind, kind} <= set(INTEGERS)]


def output_columns(kinds: Sequence[str]) -> tuple[Column, ...]:
    """Return the columns of a query that was asked for these kinds."""
    return tuple(Column(f"c{place}", kind) for place, kind in enumerate(kinds))


def _select_list(items: Sequence[str]) -> str:
    return ", ".join(f"{item} as c{place}" for place, item in enumerate(items))


class Queries:
    """Writes expressions and queries, with the markup of `steps`.

    Attributes:
        work: the largest number of row visits in what was written since the caller last reset it.
    """

    def __init__(self, random: Random) -> None:
        self.random = random
        self.work = 1.0
        self._numbers = count(1)

    def chance(self, probability: float) -> bool:
        """Return true with this probability."""
        return self.random.random() < probability

    def pick[Item](self, *items: Item) -> Item:
        """Return one of the arguments."""
        return self.random.choice(items)

    def weighted[Item](self, *choices: tuple[float, Callable[[], Item]]) -> Item:
        """Call one of the functions, chosen by their weights."""
        return self.random.choices([make for _, make in choices], [weight for weight, _ in choices])[0]()

    def name(self, prefix: str) -> str:
        """Return a new identifier."""
        return f"{prefix}{next(self._numbers)}"

    def kinds(self) -> list[str]:
        """Return the kinds of a select list, of which the first is an integer."""
        return [self.pick(*INTEGERS), *self.random.choices(KINDS, k=self.pick(0, 1, 1, 2))]

    def measured(self, scope: Scope, write: Callable[[], str]) -> tuple[str, float]:
        """Return what `write` gives, and the row visits of one evaluation of it in `scope`."""
        before, self.work = self.work, scope.repeats
        sql = write()
        work, self.work = self.work / scope.repeats, max(before, self.work)
        return sql, work

    # ── values and expressions ─────────────────────────────────────────────────────────────────────────────────────

    def raw_value(self, kind: str) -> str:
        """Return a value in text format, from the range that tables have."""
        number = self.random.randrange
        if kind in INTEGERS:
            return str(number(self.pick(8, 8, 8, 8, 20, 20, 50, 2000)) if kind == "key" else number(8))
        if kind == "text":
            return f"{self.pick('a', 'a', 'A', 'b')}{number(20)}"
        if kind == "numeric":
            return self.pick(f"{number(8)}.0", f"{number(8)}.00", f"{number(8)}.25", f"{number(8)}.5")
        if kind == "array":
            return f"{{{number(8)},{number(8)}}}"
        day = f"2024-01-{number(1, 12):02}"
        return day if kind == "date" else f"{day} {self.pick('00', '00', '06', '12')}:00"

    def value(self, kind: str, nulls: float = 0.03) -> str:
        """Return the markup of a value, which is NULL with probability `nulls`."""
        return f"«{kind}:{'' if self.chance(nulls) else self.raw_value(kind)}»"

    def constant(self, kind: str) -> str:
        """Return a value that has its type, and its scale, wherever it stands."""
        if kind == "array":
            return f"array[{self.value('small', 0)}, {self.value('small', 0)}]"
        return self.value(kind) + {"text": "::text", "numeric": "::numeric(12,2)"}.get(kind, "")

    def column(self, columns: Sequence[Column]) -> Column:
        """Return one of the scalar columns, mostly an integer."""
        return self.random.choice(_matching(columns, self.pick(*KINDS)) or _matching(columns, "key"))

    def operand(self, scope: Scope, kind: str) -> str:
        """Return a column of this kind if there is one, otherwise a constant."""
        columns = _matching(scope.outer if scope.outer and self.chance(0.15) else scope.local, kind)
        columns = columns or _matching(scope.outer, kind)
        return self.random.choice(columns).sql if columns else self.constant(kind)

    def expression(self, scope: Scope, kind: str, size: int = 2) -> str:
        """Return an expression of this kind, with at most `size` levels of operators."""
        operand = self.operand(scope, kind)
        if not size or kind == "array":
            return operand

        def part(of: str = kind) -> str:
            return self.expression(scope, of, size - 1)

        sql = self.weighted(
            (8, lambda: operand),
            (0.5, lambda: self.constant(kind)),
            (2, lambda: self._operation(kind, part)),
            (1, lambda: f"{self.pick('coalesce', 'nullif', 'least', 'greatest')}({part()}, {part()})"),
            (0.5, lambda: f"case when {self.condition(scope, 0)} then {part()} else {part()} end"),
            (scope.may_nest * (3 if scope.ctes else 1.5), lambda: self.scalar(scope, kind)),
        )
        return sql if sql == operand else f"⟦{sql}¦{operand}⟧"

    def _operation(self, kind: str, part: Callable[[str], str]) -> str:
        if kind in INTEGERS:
            return self.weighted(
                (3, lambda: f"({part(kind)} {self.pick('+', '-')} {self.value('small')})"),
                (1, lambda: f"({part(kind)} + {part('small')})"),
                (2, lambda: f"({part(kind)} {self.pick('%', '%', '/', '*')} {self.pick(2, 3, 7)})"),
                (0.5, lambda: f"length({part('text')})"),
            )
        if kind == "text":
            return self.pick(f"lower({part(kind)})", f"left({part(kind)}, 2)", f"('a' || {part('key')})")
        if kind == "numeric":
            return f"({part(kind)} + {part('small')} % 100)::numeric(12,2)"
        if kind == "date":
            return self.pick(f"({part(kind)} + {self.value('small')})", f"({part('timestamp')})::date")
        return f"({part(self.pick('date', kind))} + interval '{self.pick(6, 24)} hours')"

    def aggregate(self, scope: Scope, kind: str) -> str:
        """Return an aggregate of this kind over the local columns."""
        # With only outer references in its argument, it would be an aggregate of the outer query.
        own = replace(scope, outer=(), depth=DEPTH_MAX)
        argument = self.expression(own, kind, self.pick(0, 0, 1))
        only = f" filter (where {self.condition(own, 0)})" if self.chance(0.1) else ""
        choices = [f"min({argument}){only}", f"max({argument}){only}"]
        if kind in INTEGERS:
            counted = self.pick("*", "*", argument, f"distinct {argument}")
            choices += [f"count({counted}){only}", f"(sum({argument}){only} % 1000)::int"]
        if kind == "numeric":
            choices.append(f"round(avg({argument}){only}, 2)")
        return self.pick(*choices)

    def _window(self, scope: Scope, kind: str) -> str:
        partition = self.pick("", f"partition by {self.column(scope.local).sql} ")
        over = f"over ({partition}order by {self.column(scope.local).sql}{self._direction()}"
        frame = self.pick("", "", " groups between 1 preceding and 1 following", " range current row")
        argument = self.operand(scope, kind)
        choices = [f"{self.pick('min', 'max')}({argument}) {over}{frame})"]
        if kind in INTEGERS:
            choices += [f"{self.pick('rank', 'dense_rank')}() {over})", f"count({argument}) {over}{frame})"]
        return self.pick(*choices)

    def scalar(self, scope: Scope, kind: str) -> str:
        """Return a scalar subquery."""

        def body(inner: Scope) -> str:
            if self.chance(0.2):
                return f"select c0 from ({self._select(inner, [kind])}) as q {self.order(1)} limit 1"
            source, inner = self._source(inner)
            if self.chance(0.25):
                return f"select {self.expression(inner, kind, 1)} {source} {self.order(1)} limit 1"
            return f"select {self.aggregate(inner, kind)} {source}"

        return f"({self._with(scope.nested(), body, [kind])})"

    # ── conditions ─────────────────────────────────────────────────────────────────────────────────────────────────

    def condition(self, scope: Scope, size: int = 2, column: Column | None = None) -> str:
        """Return a condition with at most `size` levels of AND, OR and NOT, preferably on `column`."""

        def part() -> str:
            return self.condition(scope, size - 1, column)

        sql = self.weighted(
            (6, lambda: self._predicate(scope, column if column and self.chance(0.8) else self.column(scope.local))),
            (size, lambda: f"({part()} and {part()})"),
            (size, lambda: f"({part()} or {part()})"),
            (size / 8, lambda: "({0} and {1} or {0} and {2})".format(part(), part(), part())),
            (size / 4, lambda: f"not ({part()})"),
        )
        return f"⟦{sql}¦true⟧"

    def lookup(self, scope: Scope, column: Column) -> str:
        """Return an equality that an index on the column can answer: with a value, several values or a subquery."""
        left, kind = column
        values = [self.value(kind) for _ in range(self.pick(2, 3, 4, 7, 9, 12))]
        sql = self.weighted(
            (1, lambda: f"{left} = {values[0]}"),
            (1, lambda: f"{left} in ({', '.join(self._signed_or_cast(kind) for _ in range(self.pick(8, 9, 12)))})"),
            (2, lambda: f"{left} in ({', '.join(values)})"),
            (1, lambda: "(" + " or ".join(f"{left} = {value}" for value in values) + ")"),
            (1, lambda: f"{left} = any (array[{', '.join(values)}])"),
            (5 * scope.may_nest, lambda: f"{left} = {self.scalar(scope, kind)}"),
        )
        return f"⟦{sql}¦true⟧"

    def _signed_or_cast(self, kind: str) -> str:
        """Return an item of a long list as psycopg2 writes it: an integer of either sign, or a string with a cast."""
        return self.pick("", "", "-") + self.value(kind, 0) if kind in INTEGERS else f"{self.value(kind, 0)}::{kind}"

    def _predicate(self, scope: Scope, column: Column) -> str:
        left, kind = column
        operator, negation = self.pick(*_COMPARISONS), self.pick("", "", "", "not ")
        nests, arrays = scope.may_nest, _matching(scope.local, "array")

        def value() -> str:
            return self.value(self.pick("date", "timestamp") if kind in ("date", "timestamp") else kind)

        def row(compare: Callable[[Column], str]) -> str:
            other = self.column(scope.local)
            return f"({left}, {other.sql}) {compare(other)}"

        def subquery(*kinds: str) -> str:
            return f"({self.query(scope.nested(), kinds)})"

        return self.weighted(
            (4, lambda: f"{left} {operator} {value()}"),
            (1, lambda: f"{left} {negation}between {value()} and {value()}"),
            (4, lambda: f"{negation}({self.lookup(scope, column)})"),
            (0.7, lambda: "({1} is null or {0} = {1})".format(left, self.value(kind, 0.5))),
            (1, lambda: f"{left} is {self.pick('', 'not ')}null"),
            (0.3, lambda: f"{left} is {negation}distinct from {self.operand(scope, kind)}"),
            (2, lambda: (
                f"{self.pick(left, self.expression(scope, kind, 1))} {operator} {self.expression(scope, kind, 1)}"
            )),
            (0.5, lambda: row(lambda other: f"{operator} ({value()}, {self.value(other.kind)})")),
            (4 * (kind == "text"), lambda: f"{left} {negation}like '{self.pick('a%', 'a1%', 'A_', '%1', 'b2')}'"),
            (kind == "text", lambda: f"lower({left}) = {value()}"),
            (kind == "text", lambda: f"to_tsvector('simple', {left}) @@ '{self.pick('a1:*', 'a2 | b2', 'a:* & !a3')}'"),
            (kind == "timestamp", lambda: f"{left} {operator} {value()}::timestamptz - interval '1 day'"),
            (0.5 * bool(arrays), lambda: f"{arrays[0].sql} {self.pick('@>', '&&', '<@')} {self.constant('array')}"),
            (2 * nests, lambda: f"{left} {operator} {self.scalar(scope, kind)}"),
            (1.5 * nests, lambda: f"{left} {negation}in {subquery(kind)}"),
            (0.3 * nests, lambda: row(lambda other: f"{negation}in {subquery(kind, other.kind)}")),
            (0.5 * nests, lambda: f"{left} {operator} {self.pick('any', 'all')} {subquery(kind)}"),
            (0.3 * nests, lambda: f"{left} = any (array{subquery(kind)})" if kind in INTEGERS else "true"),
            (1.5 * nests, lambda: f"{self.pick('', 'not ')}exists {subquery(kind)}"),
        )  # fmt: skip

    def _link(self, these: Sequence[Column], those: Sequence[Column], operators: Sequence[str] = ("=",)) -> str:
        """Return a comparison of a column of each list."""
        left = self.column(these)
        if not _matching(those, left.kind):
            left = self.random.choice(_matching(these, "key"))
        return f"{left.sql} {self.random.choice(operators)} {self.random.choice(_matching(those, left.kind)).sql}"

    def where(self, scope: Scope) -> str:
        """Return a WHERE clause, mostly correlated in a subquery; or nothing."""
        parts = []
        if scope.outer and self.chance(0.3 if scope.ctes else 0.6):
            parts.append(f"⟦{self._link(scope.local, scope.outer, ('=', '=', *_COMPARISONS))}¦true⟧")
        if self.chance(0.1 if parts else 0.35):
            parts.append(self.lookup(scope, self.column(scope.local)))
        if self.chance(0.2 if parts else 0.55):
            parts.append(self.condition(scope, self.pick(0, 0, 1, 2)))
        return f" where {' and '.join(parts)}" if parts else ""

    # ── queries ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _affordable(self, scope: Scope, relations: Sequence[Relation]) -> list[Relation]:
        return [relation for relation in relations if relation.work * scope.repeats <= WORK_MAX]

    def _relation(self, scope: Scope) -> Relation:
        """Return a table, view or WITH query that is affordable, or else a small VALUES list."""
        ctes, stored = self._affordable(scope, scope.ctes), self._affordable(scope, scope.relations)
        if ctes and self.chance(0.7):
            return self.random.choice(ctes)
        if stored and self.chance(0.96):
            return self.random.choice(stored)
        rows = ", ".join(f"({self.value('key')}, {self.value('small')})" for _ in range(2))
        return Relation(f"(values {rows})", (Column("column1", "key"), Column("column2", "small")), 2)

    def _derived(self, scope: Scope, *, lateral: bool) -> Relation:
        kinds = self.kinds()
        inner = scope.nested() if lateral else replace(scope, local=(), depth=scope.depth + 1)
        sql, work = self.measured(scope, lambda: self.query(inner, kinds))
        return Relation(f"{'lateral ' * lateral}({sql})", output_columns(kinds), work)

    def _source(self, scope: Scope) -> tuple[str, Scope]:
        """Return FROM and WHERE clauses, and the scope that has their columns."""
        sql = "from"
        for place in range(self.pick(1, 1, 1, 1, 2) if scope.depth else self.pick(1, 1, 1, 2, 2, 3, 5)):
            if place and scope.repeats * 2 > WORK_MAX:
                break
            is_derived = scope.may_nest and self.chance(0.3 if place else 0.15)
            lateral = is_derived and place > 0 and self.chance(0.6)
            relation = self._derived(scope, lateral=lateral) if is_derived else self._relation(scope)
            alias, left = self.name("r"), scope.local
            scope = scope.joined(alias, relation)
            item = f"{relation.name} as {alias}"
            if not place:
                sql += f" {item}"
                # PostgreSQL refuses a FULL JOIN whose condition it has simplified to something other than an equality.
                is_plain = relation in scope.relations and relation.name.startswith("t")
                continue
            on = self._link(scope.local[len(left) :], left)
            if place == 1 and is_plain and relation.name.startswith("t") and self.chance(0.1):
                sql += f" full join {item} on {on}"
                continue
            if lateral and self.chance(0.7):
                on = "true"
            elif self.chance(0.3):
                on += f" {self.pick('and', 'and', 'or')} {self.condition(scope, 1)}"
            kind = self.pick("join", "join", "left join", "left join" if lateral else "right join")
            sql += f" {kind} {item} on {on}"
        self.work = max(self.work, scope.repeats)
        return sql + self.where(scope), scope

    def _direction(self) -> str:
        return self.pick("", "", " desc") + self.pick("", "", "", "", " nulls first", " nulls last")

    def order(self, width: int) -> str:
        """Return an ORDER BY of all of `width` output columns."""
        return "order by " + ", ".join(f"{place + 1}{self._direction()}" for place in range(width))

    def limit(self, width: int) -> str:
        """Return an ORDER BY of all output columns with a LIMIT."""
        offset = self.pick("", "", "", f" offset {self.value('small')}")
        return f"{self.order(width)} limit {self.value('small')}{offset}"

    def _select(self, scope: Scope, kinds: Sequence[str]) -> str:
        """Return a SELECT without WITH and ORDER BY."""
        source, inner = self._source(scope)
        names = ", ".join(column.sql for column in output_columns(kinds))

        def plain() -> str:
            return _select_list([self.expression(inner, kind) for kind in kinds])

        def grouped() -> str:
            keys = [self.column(inner.local) for _ in range(self.pick(1, 1, 2))]
            items = []
            for place, kind in enumerate(kinds):
                if (matching := _matching(keys, kind)) and self.chance(0.3 if place else 0.9):
                    items.append(self.random.choice(matching).sql)
                else:
                    items.append(self.aggregate(inner, kind))
            listed = ", ".join(dict.fromkeys(key.sql for key in keys))
            having = f" ⟦having {self.aggregate(inner, 'small')} > {self.value('small')}¦⟧" if self.chance(0.2) else ""
            return (
                f"select {_select_list(items)} {source} group by "
                f"{self.pick(*[listed] * 7, f'rollup ({listed})')}{having}"
            )

        def windowed() -> str:
            items = [self.operand(inner, kind) for kind in kinds[:-1]]
            return f"select {_select_list([*items, self._window(inner, kinds[-1])])} {source}"

        return self.weighted(
            (8, lambda: f"select {plain()} {source}"),
            (1, lambda: f"select distinct {plain()} {source}"),
            (
                0.7,
                lambda: (
                    f"select {names} from (select distinct on (1) {plain()} {source} {self.order(len(kinds))}) as q"
                ),
            ),
            (1.5, lambda: f"select {_select_list([self.aggregate(inner, kind) for kind in kinds])} {source}"),
            (2, grouped),
            (1, windowed),
        )

    def _recursive(self, scope: Scope, name: str) -> tuple[str, Relation]:
        """Return the definition of a recursive query that follows references for up to four rounds."""
        tables = [each for each in scope.relations if each.work * 80 * scope.repeats <= WORK_MAX]
        source, inner = self._source(replace(scope, depth=DEPTH_MAX))
        start = f"select ({self.operand(inner, 'key')})::int, 0 {source} order by 1 limit {self.pick(1, 2, 3)}"
        step, work = f"select (c0 + 1)::int, c1 + 1 from {name} where c1 < 3", 12.0
        if tables and self.chance(0.7):
            table = self.random.choice(tables)
            first, second = (self.random.choice(_matching(table.columns, "key")).sql for _ in range(2))
            # DISTINCT keeps each round's rows below the table's.
            step = (
                f"select distinct x.{second}::int, {name}.c1 + 1 from {name} join {table.name} as x"
                f" on x.{first} = {name}.c0 where {name}.c1 < 3"
            )
            work = max(work, table.work * 20)
        self.work = max(self.work, scope.repeats * work)
        definition = f"{name} (c0, c1) as (({start}) {self.pick('union', 'union all')} {step})"
        return definition, Relation(name, output_columns(INTEGERS), work)

    def _with(self, scope: Scope, body: Callable[[Scope], str], kinds: Sequence[str]) -> str:
        """Return the query that `body` writes, sometimes after WITH queries."""
        if not scope.may_nest or not self.chance(0.08 if scope.ctes else 0.22):
            return body(scope)
        definitions, recursive = [], False
        for _ in range(self.pick(1, 1, 2)):
            name, inner = self.name("w"), replace(scope, depth=scope.depth + 1)
            if self.chance(0.3):
                definition, relation = self._recursive(inner, name)
                recursive = True
            else:
                own = self.kinds()
                sql, work = self.measured(scope, lambda: self.query(inner, own))  # noqa: B023 (called immediately)
                definition = f"{name} as {self.pick('', 'materialized ', 'materialized ', 'not materialized ')}({sql})"
                relation = Relation(name, output_columns(own), work)
            definitions.append(definition)
            scope = replace(scope, ctes=(*scope.ctes, relation))
        if self.chance(0.4):
            main = f"select {_select_list([self.scalar(scope, kind) for kind in kinds])}"
        else:
            main = body(scope)
        return f"with {'recursive ' * recursive}{', '.join(definitions)} {main}"

    def query(self, scope: Scope, kinds: Sequence[str], tail: str | None = None) -> str:
        """Return a query with the columns `output_columns(kinds)`.

        Args:
            tail: its ORDER BY and LIMIT; None leaves them to chance.
        """

        def body(inner: Scope) -> str:
            sql = self._select(inner, kinds)
            if self.chance(0.1):
                operator = self.pick("union", "union all", "union all", "intersect", "except", "except all")
                sql += f" ⟦{operator} {self._select(inner, kinds)}¦⟧"
            return sql

        if tail is None:
            tail = f"⟦{self.limit(len(kinds))}¦⟧" if self.chance(0.15) else ""
        return f"{self._with(scope, body, kinds)} {tail}".rstrip()
