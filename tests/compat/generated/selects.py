"""Random SELECT statements of all forms, built from the parts that `queries.py` generates."""

from __future__ import annotations

from tests.compat.generated.queries import NUMBERS, ORDERED, Generator, Query, Scope, Value


class Selects(Generator):
    """Generator of random SELECT statements over a set of tables."""

    def query(self) -> Query:
        """Return a random SELECT statement."""
        depth = self.chance.choice((1, 2, 2, 3))
        kinds = (self._rows, self._groups, self._windows, self._union, self._with, self._recursive)
        kind = self.chance.choices(kinds, (6, 3, 2, 2, 1, 1))[0]
        text, ordered = kind(depth)
        return self.finish(text, ordered)

    def _targets(self, scope: Scope, depth: int) -> list[str]:
        kinds = [
            self.chance.choice(("int", "text", "numeric", "bool", "date", "bigint"))
            for _ in range(self.chance.randint(1, 8))
        ]
        return [self.value(kind, scope, depth) for kind in kinds]

    def _ending(self, scope: Scope) -> tuple[str, bool]:
        """Return (clause, is ordered): ORDER BY over all keys with an optional LIMIT, or an empty clause."""
        if self.chance.random() < 0.5:
            return "", False
        keys = [value.code for value in scope if value.code.endswith(".id")]
        order = [
            f"{self.column(self.chance.choice(ORDERED), scope)}{self.chance.choice(('', ' desc', ' nulls first'))}",
            *keys,
        ]
        limit = self.chance.choice(
            ("", f" limit {self.chance.randint(0, 9)}", f" limit 5 offset {self.chance.randint(0, 9)}")
        )
        return f" order by {', '.join(order)}{limit}", True

    def _rows(self, depth: int) -> tuple[str, bool]:
        source, scope = self.ranges(depth - 1)
        targets = self._targets(scope, depth - 1)
        where = self.where(scope, depth)
        if self.chance.random() < 0.1:
            sets = self.chance.choice(
                (
                    f"unnest({self.value('int[]', scope, 0)})",
                    f"generate_series(1, least({self.value('int', scope, 0)}, 3))",
                )
            )
            return f"select {', '.join([*targets, sets])} from {source}{where}", False
        if self.chance.random() < 0.15:
            return f"select distinct {', '.join(targets)} from {source}{where}", False
        if self.chance.random() < 0.1:
            keys = [value.code for value in scope if value.code.endswith(".id")]
            first = self.column("int", scope)
            return (
                (
                    f"select distinct on (({first})) {', '.join(targets)} from {source}{where} order by ({first}), "
                    f"{', '.join(keys)}"
                ),
                True,
            )
        ending, ordered = self._ending(scope)
        return f"select {', '.join(targets)} from {source}{where}{ending}", ordered

    def _aggregate(self, scope: Scope, depth: int) -> str:
        kind = self.chance.choice(("int", "numeric", "text", "date", "bigint"))
        argument = self.value(kind, scope, depth)
        condition = f" filter (where {self.condition(scope, 0)})" if self.chance.random() < 0.2 else ""
        forms = [
            "count(*)",
            f"count({argument})",
            f"count(distinct {argument})",
            f"min({argument})",
            f"max({argument})",
        ]
        if kind in NUMBERS:
            forms += [f"sum({argument})", f"avg({argument})", f"sum(distinct {argument})"]
        if kind == "text":
            forms.append(f"string_agg({argument}, ',' order by {argument})")
        forms += [f"array_agg({argument} order by {argument})", f"bool_or({self.condition(scope, 0)})"]
        return self.chance.choice(forms) + condition

    def _groups(self, depth: int) -> tuple[str, bool]:
        chance = self.chance
        source, scope = self.ranges(depth - 1)
        where = self.where(scope, depth)
        columns = [value.code for value in scope if value.type != "int[]"]
        by = chance.sample(columns, chance.randint(0, min(3, len(columns))))
        targets = [*by, *(self._aggregate(scope, depth - 1) for _ in range(chance.randint(1, 4)))]
        listed = ", ".join(by)
        if by and chance.random() < 0.4:
            listed = self._grouping_sets(by)
            targets.append(f"grouping({', '.join(by)})")
        grouping = f" group by {listed}" if by else ""
        having = f" having {self._aggregate(scope, 0)} is not null" if chance.random() < 0.3 else ""
        return f"select {', '.join(targets)} from {source}{where}{grouping}{having}", False

    def _grouping_sets(self, by: list[str]) -> str:
        """Return a ROLLUP, CUBE or GROUPING SETS clause that uses every column in `by`."""
        listed, first = ", ".join(by), by[0]
        return self.chance.choice(
            (
                f"rollup ({listed})",
                f"cube ({listed})",
                f"grouping sets (({listed}), ())",
                f"grouping sets ({listed}, (), ())",
                f"grouping sets (rollup ({listed}), {first})",
                f"{first}, cube ({listed})",
                f"distinct rollup ({listed}), rollup ({first})",
            )
        )

    def _windows(self, depth: int) -> tuple[str, bool]:
        source, scope = self.ranges(depth - 1)
        keys = ", ".join(value.code for value in scope if value.code.endswith(".id"))
        calls = []
        for _ in range(self.chance.randint(1, 3)):
            kind = self.chance.choice(("int", "text", "numeric"))
            argument = self.value(kind, scope, 0)
            call = self.chance.choice(
                (
                    "row_number()", "rank()", "dense_rank()", "percent_rank()", "cume_dist()", "ntile(3)",
                    f"lag({argument})", f"lead({argument}, 2)", f"first_value({argument})", f"last_value({argument})",
                    f"nth_value({argument}, 2)", f"count({argument})", f"min({argument})",
                    f"sum({self.value('int', scope, 0)})", f"count(*) filter (where {self.condition(scope, 0)})",
                    f"array_agg({argument})",
                )
            )  # fmt: skip
            calls.append(f"{call} over ({self._window(scope, keys)})")
        targets = [*self._targets(scope, 0), *calls]
        return f"select {', '.join(targets)} from {source}{self.where(scope, depth)}", False

    def _window(self, scope: Scope, keys: str) -> str:
        """Return a window definition: optional PARTITION BY, ORDER BY ending with all keys, optional frame."""
        partition = f"partition by {self.column('int', scope)} " if self.chance.random() < 0.6 else ""
        frame = self.chance.choice(
            (
                "",
                "",
                " rows between 1 preceding and 1 following",
                " rows unbounded preceding",
                " rows between 2 following and unbounded following",
                " groups between 1 preceding and current row exclude current row",
                " range between unbounded preceding and current row exclude ties",
            )
        )
        return f"{partition}order by {self.column('text', scope)}{self.chance.choice(('', ' desc'))}, {keys}{frame}"

    def _union(self, depth: int) -> tuple[str, bool]:
        chance = self.chance
        kinds = [chance.choice(("int", "text", "numeric", "date")) for _ in range(chance.randint(1, 4))]
        parts = []
        for _ in range(chance.choice((2, 2, 3))):
            source, scope = self.ranges(depth - 1)
            targets = ", ".join(self.value(kind, scope, depth - 1) for kind in kinds)
            where = self.where(scope, depth - 1)
            if chance.random() < 0.2:
                first = self.column("int", scope)
                keys = ", ".join(value.code for value in scope if value.code.endswith(".id"))
                limit = chance.choice(("", " limit 4"))
                order = f" order by ({first}), {keys}{limit}"
                parts.append(f"(select distinct on (({first})) {targets} from {source}{where}{order})")
            else:
                parts.append(f"(select {targets} from {source}{where})")
        text = parts[0]
        for part in parts[1:]:
            text += (
                f" {chance.choice(('union', 'union all', 'intersect', 'except', 'except all', 'intersect all'))} {part}"
            )
        if "numeric" not in kinds and chance.random() < 0.4:  # Equal numerics can differ in scale.
            places = ", ".join(str(place + 1) for place in range(len(kinds)))
            return f"{text} order by {places}{chance.choice(('', ' limit 5', ' limit 3 offset 2'))}", True
        if "numeric" in kinds and " intersect " in text:  # PostgreSQL returns the value of the side that seems smaller.
            columns = dict(zip("abcd", kinds, strict=False))
            targets = ", ".join(f"trim_scale({name})" if kind == "numeric" else name for name, kind in columns.items())
            text = f"select {targets} from ({text}) both_sides ({', '.join(columns)})"
        return text, False

    def _with(self, depth: int) -> tuple[str, bool]:
        source, scope = self.ranges(depth - 1)
        key = next(value.code for value in scope if value.code.endswith(".id"))
        made = (
            f"select {key} as id, {self.value('int', scope, 0)} as a, {self.value('text', scope, 0)} as b from "
            f"{source}{self.where(scope, 1)}"
        )
        name = f"w{self.alias()}"
        first, second = self.alias(), self.alias()
        inner = tuple(
            Value(f"{each}.{column}", kind)
            for each in (first, second)
            for column, kind in (("id", "int"), ("a", "int"), ("b", "text"))
        )
        targets = ", ".join(self._targets(inner, depth - 1))
        form = self.chance.choice(("", "materialized ", "not materialized "))
        joined = f"{name} {first} {self.chance.choice(('', 'left '))}join {name} {second} on {first}.a = {second}.id"
        return f"with {name} as {form}({made}) select {targets} from {joined}{self.where(inner, depth - 1)}", False

    def _recursive(self, depth: int) -> tuple[str, bool]:
        """Build a recursive CTE of at most three steps, with an outer query that ignores its row order."""
        chance = self.chance
        source, scope = self.item((), 0)
        below, inner = self.item((), 0)
        name, last = f"w{self.alias()}", self.alias()
        step = (Value(f"{last}.id", "int"), Value(f"{last}.a", "int"), Value(f"{last}.b", "text"))
        first = (
            f"select {scope[0].code}, {self.value('int', scope, 0)}, {self.value('text', scope, 0)}, 0 from "
            f"{source}{self.where(scope, 1)}"
        )
        join = chance.choice(("join", "left join"))
        both = inner + step
        following = (
            f"select {self.column('int', both)}, {self.value('int', both, 0)}, {self.value('text', both, 0)}, "
            f"{last}.n + 1 "
            f"from {name} {last} {join} {below} on {self.column('int', inner)} = {last}.a where {last}.n < "
            f"{chance.randint(1, 3)}"
        )
        if chance.random() < 0.5:
            following += f" and {self.condition(both, chance.choice((0, 1)))}"
        made = f"with recursive {name} (id, a, b, n) as ({first} union {chance.choice(('', 'all '))}{following})"
        final = self.alias()
        outer = (Value(f"{final}.id", "int"), Value(f"{final}.a", "int"), Value(f"{final}.b", "text"))
        if chance.random() < 0.3:
            return (
                (
                    f"{made} select {final}.n, count(*), {self._aggregate(outer, 0)} from {name} {final} group by "
                    f"{final}.n"
                ),
                False,
            )
        joined, scope = self.item((), depth - 1)
        text = f"{name} {final} {chance.choice(('', 'left '))}join {joined} on {self.column('int', scope)} = {final}.a"
        scope += outer
        return (
            f"{made} select {', '.join(self._targets(scope, depth - 1))} from {text}{self.where(scope, depth - 1)}",
            False,
        )
