"""A generator of analytical queries, of their tables and of writes to them.

It makes every operation that `frontend.columnar` translates, and a few that it must leave to the row engine. Values
repeat, so that joins and groups match, and the extremes of each type are rare, so that most queries do not fail.
"""

from __future__ import annotations

import re
from random import Random

COLUMNS = {
    "k": ("int", "int"), "i": ("int", "int"), "s": ("smallint", "int"), "b": ("bigint", "int"),
    "n": ("numeric(12, 2)", "num"), "m": ("numeric(24, 5)", "num"), "z": ("numeric(6)", "num"), "u": ("numeric", "num"),
    "t": ("text", "text"), "v": ("varchar(12)", "text"), "c": ("char(5)", "char"), "h": ("char(3)", "char"),
    "d": ("date", "date"), "at": ("timestamp", "ts"), "tz": ("timestamptz", "tstz"), "o": ("boolean", "bool"),
    "f": ("float8", "float"), "r": ("real", "float"), "w": ("uuid", "uuid"), "y": ("time", "time"),
}  # fmt: skip
"""(SQL type, kind) by name. Every table has these columns."""

TABLES = {"facts": 300, "plain": 40, "parted": 60, "extremes": 12}
"""The initial number of rows. `plain` has no primary key, and only `extremes` has the values of `EXTREMES`."""

_DEFINITION = "id int, noise int default 0, " + ", ".join(f"{name} {kind}" for name, (kind, _) in COLUMNS.items())
SCHEMA = f"""
create table facts ({_DEFINITION}, primary key (id)); create index on facts (k);
create table plain ({_DEFINITION}); create table extremes ({_DEFINITION}, primary key (id));
create table parted ({_DEFINITION}) partition by range (k);
create table parted_low partition of parted for values from (minvalue) to (3);
create table parted_rest (dropped text, {_DEFINITION}); alter table parted_rest drop dropped;
alter table parted attach partition parted_rest default
"""

_TEXTS = ["", "a", "A", "ab", "a ", "a b", "B", "b%", "a_c", "é", "éa", "z", "Z", "𝄞x", "a\\", "'", "a\t", " a", "10"]
EXTREMES = {
    "k": [2**31 - 1, -(2**31)], "i": [2**31 - 1, -(2**31), -1], "s": [32767, -32768], "b": [2**63 - 1, -(2**63)],
    "n": ["9999999999.99", "-9999999999.99"], "m": ["9999999999999.99999", "0.00001"], "z": [999999, "NaN"],
    "u": ["999999999999.999999", "0.000001", "0.000000"], "d": ["infinity", "-infinity", "0044-03-15 BC", "0100-01-01"],
    "at": ["infinity", "-infinity", "3900-12-31 23:59:59.999999"], "tz": ["infinity", "0200-02-28 23:00+00"],
    "f": ["1e308", "-1e308", "5e-324"], "r": ["NaN", "-0"],
}  # fmt: skip

_COMPARISON = "{=|<>|<|<=|>|>=}"
RULES = {
    "int": [
        "($int {+|-|*|+|-} $int)", "($int {/|%} {3|7|-2|nullif($int, 0)|$int})", "(- $int)", "abs($int)",
        "{length|char_length}({$text|$char})", "($date - $date)", "$num::{int|bigint}", "$int::{smallint|int|bigint}",
    ],
    "num": [
        "($num {+|-|*} $num)", "($num {+|-|*} $int)", "($num / {3|7.0|-0.25|20000|nullif($num, 0)})", "(- $num)",
        "abs($num)", "round($num)", "round($num, {0|1|2|7})", "$num::numeric({5, 1|12, 3|20, 0})", "$int::numeric",
        "extract({year|quarter|month|week|day|dow|isodow|doy} from {$date|$ts|$tstz})",
        "extract({hour|minute|hour|minute|second} from {$ts|$tstz})",
    ],
    "text": [
        "($text || $text)", "{substring|substr}($text, {1|2|3|0}{|, 0|, 1|, 2})", "$char::text", "$int::text",
        "$text::varchar",
    ],
    "date": ["($date {+|-} {1|30|-400})", "{$ts|$tstz}::date"],
    "ts": ["date_trunc('{year|quarter|month|week|day|hour|minute|second}', $ts)", "{$date|$tstz}::timestamp"],
    "tstz": ["date_trunc('{year|month|week|day|hour}', $tstz)", "{$date|$ts}::timestamptz"],
    "float": ["date_part('{year|month|dow|hour}', {$ts|$tstz})"],
    "bool": [
        *[f"($same {_COMPARISON} $same)"] * 5, f"($int {_COMPARISON} $num)", f"({{$text|$char}} {_COMPARISON} $char)",
        f"({{$date|$ts|$tstz}} {_COMPARISON} {{$date|$ts|$tstz|now()|current_date}})", *["($bool {and|or} $bool)"] * 2,
        "(not $bool)", "($same is {|not }null)", "($bool is {|not }{true|false|unknown})",
        "($same is {|not }distinct from $same)", "($same {|not }between #same and #same)",
        "($same {|not }in (#same, #same, {#same|$same}))", "($same = any (array[#same, #same]))",
        "($same {|not }in (#same, #same, #same, #same, #same, #same, #same))",
        "({$text|$char} {|not }like '{a%|%a|_|a_|%b%|a\\_c|b\\%|a %|é_|%|a\\\\_%|__ %|%a%b}')", "($text ilike 'a%')",
    ],
}  # fmt: skip
"""Templates by kind: `$kind` is an expression, `#kind` a constant, `same` one kind throughout, and {a|b} a choice."""

_OF_ANY_KIND = [
    "case when $bool then $this {|when $bool then $this }{|else $this }end", "coalesce($this, $this)",
    "case $same when #same then $this else $this end", "nullif($this, $this)", "{greatest|least}($this, $this)",
]  # fmt: skip
AGGREGATES = {
    "int": ["count(*)", "count({|distinct }$same)", "sum({|distinct }$int::int)", "{min|max}($int)"],
    "num": ["{sum|sum|avg}($num)", "{sum|avg}({|distinct }{$int::bigint|$num})", "avg($int)", "{min|max}($num)"],
    "bool": ["{bool_and|bool_or|every}($bool)"],
    **{kind: [f"{{min|max}}(${kind})"] for kind in ("text", "char", "date", "ts", "tstz", "float", "time")},
}
_KINDS = [*["int", "num"] * 4, *["text", "char", "date"] * 2, "ts", "tstz", "bool", "float", "uuid", "time"]
_CASTS = {
    "int": "int", "num": "numeric", "text": "text", "char": "bpchar", "date": "date", "ts": "timestamp",
    "tstz": "timestamptz", "bool": "bool", "float": "float8", "uuid": "uuid", "time": "time",
}  # fmt: skip

Scope = list[tuple[str, str]]
"""(SQL, kind) of each column that an expression may use."""


def _quoted(value: object) -> str:
    return "null" if value is None else "'" + str(value).replace("'", "''") + "'"


class Generator:
    """Makes the statements for one seed."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self._last_id = 0
        self._aliases = 0

    def _chance(self, share: float) -> bool:
        return self.random.random() < share

    # ── data ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _value(self, kind: str) -> object:
        random = self.random
        small = random.randint(-3, 8)
        day = (
            f"{random.choice([1999, 2000, 2020, 2021])}-{random.choice(['01-01', '01-03', '02-28', '12-31', '06-15'])}"
        )
        clock = random.choice(["00:00", "23:59:59.999999", "12:30:45.5", "01:00"])
        digits = random.choice([small, small, random.randint(-999, 999), random.randint(-30000, 30000)])
        choices: dict[str, list[object]] = {
            "int": [small, digits],
            "num": [small, f"{small}.5", f"{digits / 100:.2f}", f"{digits / 1000:.3f}", f"{digits}.0"],
            "text": [*_TEXTS],
            "char": [*_TEXTS],
            "date": [day],
            "ts": [f"{day} {clock}"],
            "tstz": [f"{day} {clock}+0{small % 3}"],
            "bool": [True, False],
            "float": [small, digits / 8, digits / 10],
            "uuid": [f"{small % 16:x}" * 32],
            "time": [clock],
        }
        return random.choice(choices[kind])

    def _stored(self, table: str, name: str) -> str:
        if table == "extremes" and name in EXTREMES and self._chance(0.4):
            return _quoted(self.random.choice(EXTREMES[name]))
        value = self.random.randint(0, 6) if name == "k" else self._value(COLUMNS[name][1])
        return _quoted(None if self._chance(0.12) else value)

    def insert(self, table: str, count: int) -> str:
        """Return an INSERT of new rows."""
        ids = range(self._last_id + 1, self._last_id + count + 1)
        self._last_id += count
        rows = [f"({each}, {', '.join(self._stored(table, name) for name in COLUMNS)})" for each in ids]
        return f"insert into {table} (id, {', '.join(COLUMNS)}) values {', '.join(rows)}"

    def write(self) -> str:
        """Return statements that change a table, and keep its size about the same."""
        table, name = self.random.choice([*TABLES]), self.random.choice([*COLUMNS])
        some = f"id % 7 = {self.random.randrange(7)}"
        update = f"update {table} set {name} = {self._stored(table, name)} where {some} and id % 3 = 0"
        oldest = f"delete from {table} where id in (select id from {table} order by id limit 4)"
        rare = [
            f"truncate {table}; {self.insert(table, TABLES[table])}",
            f"alter table {table} drop {name}; alter table {table} add {name} {COLUMNS[name][0]}"
            f" default {self._stored(table, name)}; {oldest}; {self.insert(table, 4)}"
            * (name != "k")
            or update,
            f"update {table} set noise = 0",
        ]
        usual = [update, f"{oldest}; {self.insert(table, 4)}", f"update {table} set id = -id where {some}"]
        return self.random.choice(rare if self._chance(0.1) else usual)

    # ── expressions ────────────────────────────────────────────────────────────────────────────────────────────────

    def _constant(self, kind: str) -> str:
        value = None if self._chance(0.04) else self._value(kind)
        if value is not None and kind == "int":
            return f"({value})"
        return f"{_quoted(value)}::{_CASTS[kind]}"

    def _expand(self, template: str, scope: Scope, depth: int, this: str = "") -> str:
        template = re.sub(r"\{(.*?)\}", lambda found: self.random.choice(found[1].split("|")), template)
        kinds = {"same": self.random.choice(_KINDS), "this": this}

        def part(found: re.Match[str]) -> str:
            kind = kinds.get(found[2], found[2])
            return self._constant(kind) if found[1] == "#" else self._expression(kind, scope, depth - 1)

        return re.sub(r"([$#])([a-z]+)", part, template)

    def _expression(self, kind: str, scope: Scope, depth: int) -> str:
        if depth <= 0 or self._chance(0.05 if kind == "bool" else 0.4):
            columns = [sql for sql, its_kind in scope if its_kind == kind]
            return self.random.choice(columns) if columns and self._chance(0.8) else self._constant(kind)
        if depth > 1 and self._chance(0.1):
            return self._subquery(kind, scope)
        template = self.random.choice(RULES[kind] if kind in RULES and self._chance(0.8) else _OF_ANY_KIND)
        return f"({self._expand(template, scope, depth, kind)})"

    def _aggregate(self, kind: str, scope: Scope) -> str:
        # An aggregate without a column of its own query would belong to the outer one, so `scope` has no others.
        only = " filter (where $bool)" * self._chance(0.15)
        return self._expand(self.random.choice(AGGREGATES[kind]) + only, scope, self.random.choice([1, 2, 2]))

    def _subquery(self, kind: str, outer: Scope) -> str:
        source, inner = self._table()
        where = self._joining(inner, outer) if self._chance(0.6) else self._expression("bool", inner, 1)
        rest = f"from {source} where {where}"
        if kind == "bool" and self._chance(0.8):
            compared = self.random.choice(_KINDS)
            left, right = self._expression(compared, outer, 1), self._expression(compared, inner, 1)
            test = self.random.choice(["exists", "not exists", f"{left} in", f"{left} not in"])
            return f"({test} (select {right} {rest}))"
        if kind in AGGREGATES and self._chance(0.9):
            return f"(select {self._aggregate(kind, inner)} {rest})"
        return f"(select {self._expression(kind, inner, 1)} {rest} and {inner[0][0]} = {self._last_id})"

    def _joining(self, left: Scope, right: Scope, *, is_equality: bool = False) -> str:
        kinds = sorted({kind for _, kind in left} & {kind for _, kind in right})
        if not kinds:
            return "true"
        kind = "int" if "int" in kinds and self._chance(0.5) else self.random.choice(kinds)
        one, other = (self.random.choice([sql for sql, its in side if its == kind]) for side in (left, right))
        operator = "=" if is_equality else self.random.choice([*["="] * 8, "<", "is not distinct from"])
        return f"{one} {operator} {other}" + f" and {self._expression('bool', left + right, 1)}" * self._chance(0.3)

    # ── queries ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _alias(self) -> str:
        self._aliases += 1
        return f"q{self._aliases}"

    def _table(self) -> tuple[str, Scope]:
        table = self.random.choices([*TABLES], [3, 4, 3, 1])[0]
        alias = self._alias()
        return f"{table} {alias}", [
            (f"{alias}.id", "int"),
            *[(f"{alias}.{c}", kind) for c, (_, kind) in COLUMNS.items()],
        ]

    def _source(self, depth: int) -> tuple[str, Scope]:
        if depth <= 0 or self._chance(0.75):
            return self._table()
        kinds, alias = self.random.choices(_KINDS, k=3), self._alias()
        select = self._select(kinds, depth - 1)
        if self._chance(0.3):
            select = (
                f"({select}) {self.random.choice(['union', 'union all'] * 3 + ['except'])} ({self._select(kinds, 0)})"
            )
        elif self._chance(0.2):
            select = f"with {alias} as materialized ({select}) select * from {alias}"
        return f"({select}) {alias}", [(f"{alias}.c{place}", kind) for place, kind in enumerate(kinds)]

    def _select(self, kinds: list[str], depth: int) -> str:
        source, scope = self._source(depth)
        for _ in range(self.random.choice([0, 0, 1, 1, 2]) if depth else 0):
            other, columns = self._source(depth)
            join = self.random.choice(["inner", "inner", "left", "left", "right", "full"])
            source += f" {join} join {other} on {self._joining(scope, columns, is_equality=join == 'full')}"
            scope = scope + columns
        rest = f" where {self._expression('bool', scope, 2)}" * self._chance(0.6)
        items = [self._expression(kind, scope, 2) for kind in kinds]
        if self._chance(0.7):
            keys = [place for place, kind in enumerate(kinds) if kind not in AGGREGATES or self._chance(0.35)]
            for place in sorted({*range(len(kinds))} - {*keys}):
                totals = [(self._aggregate(kind, scope), kind) for kind in (kinds[place], "num", "int")]
                items[place] = totals[0][0] if self._chance(0.7) else self._expression(kinds[place], totals, 1)
            rest += f" group by {', '.join(str(place + 1) for place in keys)}" * bool(keys)
            rest += f" having {self._aggregate('num', scope)} > 0" * self._chance(0.15)
        named = ", ".join(f"{item} as c{place}" for place, item in enumerate(items))
        select = f"select {'distinct ' * self._chance(0.1)}{named} from {source}{rest}"
        if self._chance(0.25):
            select += self._order(len(kinds)) + f" limit {self.random.choice([0, 1, 5, 20, 'all'])}"
            select += " offset 2" * self._chance(0.3)
        return select

    def _order(self, width: int) -> str:
        choices = ["", " desc", " nulls first", " desc nulls last"]
        places = self.random.sample(range(1, width + 1), width)
        return " order by " + ", ".join(f"{place}{self.random.choice(choices)}" for place in places)

    def query(self) -> tuple[str, bool]:
        """Return a query, and whether it defines the order of its rows."""
        self._aliases = 0
        kinds = self.random.choices(_KINDS, k=self.random.randint(1, 4))
        select = self._select(kinds, 2 if self._chance(0.3) else 1)
        if self._chance(0.05):
            return f"select *, rank() over (order by c0) from ({select}) ranked", False
        return (
            (f"select * from ({select}) sorted{self._order(len(kinds))}", True)
            if self._chance(0.4)
            else (select, False)
        )
