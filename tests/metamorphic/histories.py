"""A grammar of histories: tables and their contents, then DML, queries, DDL, transactions and changes of role.

A history is written while PostgreSQL runs it, so each step knows the tables' sizes, the role and the transaction's
state.
Steps may fail, as long as they fail under every plan. These rules keep outcomes independent of the order of rows:

- Only `KEY_COLUMNS` are ever in a unique index. An UPDATE of one is left out if a row would take the value that another
  updated row gives up (`Step.undefined_if`). UPDATE … FROM, ON CONFLICT and MERGE do not assign them.
- ON CONFLICT reads its rows in a total order, UPDATE … FROM and MERGE join a grouped source, and no MERGE both inserts
  and deletes.
- A table has one foreign key at most, to itself or to an earlier table. One to itself has no ON UPDATE action, and no
  statement assigns both `id` and `p`.
- A statement that writes twice inserts into `LOG`, which takes no part in foreign keys.
- While the function in a table's indexes is redefined, the table's rows are only deleted.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from math import prod
from random import Random

from psycopg.pq import TransactionStatus

from tests.metamorphic.queries import INTEGERS, WORK_MAX, Column, Queries, Relation, Scope, output_columns
from tests.metamorphic.steps import ROLE, VALUE, Session, Step

TABLES = ("t0", "t1", "t2", "t3")
LOG = TABLES[-1]
ROWS_MAX = 2000
STEPS = 80
KEYED_STEPS = 16

COLUMNS = {
    Column("id", "key"): "int",
    Column("g", "small"): "int",
    Column("u", "key"): "int",
    Column("s", "text"): "text",
    Column("p", "key"): "int",
    Column("a", "small"): "int",
    Column("b", "small"): "int",
    Column("n", "numeric"): "numeric(8,2)",
    Column("d", "date"): "date",
    Column("ts", "timestamp"): "timestamp",
    Column("tags", "array"): "int[]",
}
"""Of every table, with their types. `p` is the column that foreign keys are declared on."""
ADDED = Column("x", "small")
KEY_COLUMNS = ("id", "g", "u", "s")
_PLAIN_COLUMNS = [column for column in COLUMNS if column.sql not in (*KEY_COLUMNS, "p")]
_NAMES = ", ".join(column.sql for column in COLUMNS)

_PRIMARY_KEYS = ("id", "id", "id", "g, id")
_UNIQUE_INDEXES = (
    "(u)",
    "(u)",
    "(id)",
    "(s)",
    "(lower(s))",
    "(g, u)",
    "(u desc) where u > 5",
    "(u) nulls not distinct",
    "(shifted_{table}(u))",
)
_INDEXES = (
    "(a)", "(b)", "(g)", "(p)", "(u)", "(id)", "(s)", "(d)", "(ts)", "(n)", "(a, b)", "(g, a desc)",
    "(b desc nulls last, id)", "(lower(s))", "((a % 3))", "(b) where a is not null", "using gin (tags)",
    "using gin (to_tsvector('simple', s))", "(shifted_{table}(a))", "(shifted_{table}(a))",
    "(b) where shifted_{table}(a) = 3",
)  # fmt: skip
_PARTITIONINGS = (
    ("range (id)", *[f"for values from ({low}) to ({high})" for low, high in ((-9, 4), (4, 9), (12, 500))], "default"),
    ("hash (id)", *[f"for values with (modulus 3, remainder {remainder})" for remainder in range(3)]),
    ("list (g)", "for values in (0, 3)", "for values in (1, null)", "default"),
    ("range (g, id)", "for values from (0, 5) to (1, maxvalue)", "for values from (2, minvalue) to (3, 7)", "default"),
)  # fmt: skip
"""Partition keys, each with the bounds of partitions that together accept every row."""

Sizes = dict[str, int]


@dataclass(frozen=True)
class _Estimate:
    """The row visits of a view, policy or statement, with the sizes of the tables when it was written."""

    work: float
    sizes: Sizes

    def at(self, sizes: Sizes) -> float:
        """Return the estimate for tables that may have grown since."""
        return self.work * prod(max((sizes[table] + 2) / (self.sizes[table] + 2), 1) for table in TABLES) ** 2


@dataclass(frozen=True)
class _View:
    """A view; `table` is its base table if it is updatable."""

    columns: tuple[Column, ...]
    estimate: _Estimate
    table: str = ""


def _shifted(table: str, offset: int) -> Step:
    """Define the function in a table's indexes. It is in PL/pgSQL, because PostgreSQL keeps an inlined SQL body."""
    header = f"function shifted_{table}(bigint) returns bigint immutable language plpgsql"
    return Step(f"create or replace {header} as $$ begin return $1 + {offset}; end $$")


class Histories(Queries):
    """Writes the history of one seed. `oracle` is the session in which the caller runs each step before asking for the
    next.
    """

    def __init__(self, seed: int, oracle: Session) -> None:
        super().__init__(Random(seed))
        self._oracle = oracle
        self._sizes: Sizes = dict.fromkeys(TABLES, 0)
        self._next_ids = dict.fromkeys(TABLES, 1)
        self._is_owner = True
        self._catalog: set[str] = set()
        self._indexed: set[str] = set()
        self._views: dict[str, _View] = {}
        self._policies: dict[str, list[_Estimate]] = {table: [] for table in TABLES}
        self._indexes: list[str] = []
        self._savepoints: list[str] = []
        self._repeatable: list[tuple[Step, _Estimate]] = []
        self._has_partitions = seed % 4 == 3
        self._large = self.pick(*TABLES) if self.chance(0.5) else ""

    def steps(self) -> Iterator[Step]:
        """Yield the steps. The last ones read all tables."""
        for table in TABLES:
            yield from self._create_table(table)
        # Only PostgreSQL has this view. Its owner's privileges make it count hidden rows, too.
        counts = ", ".join(f"(select count(*) from {table}) as {table}" for table in TABLES)
        self._oracle.require(f"create view sizes as select {counts}; grant select on sizes to {ROLE}")
        for table in TABLES:
            yield from self._populate(table)
        for _ in range(STEPS):
            yield from self._next()
        yield Step("commit")
        yield Step("reset role")
        for _ in range(KEYED_STEPS):
            yield from self._keyed()
        yield from (Step(f"select * from {table}") for table in TABLES)

    def _observe(self) -> None:
        """Read from PostgreSQL what the next step has to know."""
        (row,) = self._oracle.require(
            f"""select sizes.*, current_user = session_user, (
                select string_agg(relname || coalesce('.' || attname, ''), ' ')
                from pg_class left join pg_attribute on attrelid = pg_class.oid and attname = '{ADDED.sql}'
                where relnamespace = current_schema::regnamespace and relkind in ('r', 'p', 'v')
            ), (
                select string_agg(relname || '.' || attname, ' ')
                from pg_class join pg_index on indrelid = pg_class.oid
                join pg_attribute on attrelid = indrelid and attnum = indkey[0]
                where relnamespace = current_schema::regnamespace
            ) from sizes"""
        ).rows
        *sizes, is_owner, names, indexed = [(value or b"").decode() for value in row]
        self._sizes = dict(zip(TABLES, map(int, sizes), strict=True))
        self._is_owner, self._catalog, self._indexed = is_owner == "t", set(names.split()), set(indexed.split())

    def _next(self) -> Iterator[Step]:
        status = self._oracle.status
        if status == TransactionStatus.INERROR:
            yield self._end_block(commits=0.2)
            return
        self._observe()
        self.work = 1.0
        in_block = status == TransactionStatus.INTRANS
        table = self.random.choices(TABLES, [1 if self._sizes[each] < 100 else 0.4 for each in TABLES])[0]
        if not in_block:
            self._savepoints.clear()
        steps: Sequence[Step] = self.weighted(
            (10, lambda: [self._keep(self._read())]),
            (8, lambda: [self._keep(self._update(table))]),
            (1.5, lambda: [self._keep(self._delete(table))]),
            (4, lambda: [self._insert(table)]),
            (1, lambda: [self._load(table)]),
            (1, lambda: [self._merge(table)]),
            (1.5, lambda: [self._writing_cte(table)]),
            (4, self._repeat),
            (1.5, lambda: self._routine(table)),
            (1 * self._is_owner, lambda: self._redefinition(table)),
            (0.5 * self._is_owner, lambda: self._setting_in_body(table)),
            (0.5 * self._is_owner, lambda: self._declared_result(table)),
            (4 * self._is_owner, lambda: self._ddl(table)),
            (1.5 if self._is_owner else 3, lambda: [Step(f"set role {ROLE}" if self._is_owner else "reset role")]),
            (2 * (not in_block), self._begin),
            (3 * in_block, self._savepoint),
            (4 * in_block, lambda: [self._end_block(commits=0.7)]),
        )
        yield from steps
        # Later statements could overwrite a wrong row before the end.
        has_written = any(step.many_rows for step in steps) and self._oracle.status != TransactionStatus.INERROR
        if has_written and self.chance(1 if self._sizes[table] < 100 else 0.3):
            yield Step(f"select * from {table}")

    # ── relations ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _policy_work(self, table: str) -> float:
        policies = [] if self._is_owner else self._policies[table]
        return max([1.0, *[policy.at(self._sizes) for policy in policies]])

    def _table(self, table: str) -> Relation:
        columns = (*COLUMNS, ADDED) if f"{table}.{ADDED.sql}" in self._catalog else tuple(COLUMNS)
        # A column that is listed several times is chosen more often.
        columns += tuple(column for column in columns if f"{table}.{column.sql}" in self._indexed) * 3
        return Relation(table, columns, max(self._sizes[table], 1) * self._policy_work(table))

    def _view(self, name: str) -> Relation:
        view = self._views[name]
        return Relation(name, view.columns, view.estimate.at(self._sizes) * prod(map(self._policy_work, TABLES)))

    def _scope(self) -> Scope:
        views = [self._view(name) for name in self._views if name in self._catalog]
        return Scope((*map(self._table, TABLES), *views[-2:]))

    def _target(self, table: str, *changed: Column) -> tuple[str, Scope]:
        """Return the table or an updatable view of it, and a scope that has its columns as `r`.

        Subqueries in that scope favor the table and its `changed` columns: a statement must not see its own writes.
        """
        views = [
            self._view(name) for name, view in self._views.items() if view.table == table and name in self._catalog
        ]
        views = [view for view in views if view.work <= WORK_MAX]
        relation = self.pick(*views) if views and self.chance(0.3) else self._table(table)
        own, scope = self._table(table), self._scope().joined("r", relation)
        scope = replace(scope, relations=scope.relations + (replace(own, columns=own.columns + changed * 10),) * 3)
        self.work = max(self.work, scope.repeats)
        return relation.name, scope

    # ── transactions ───────────────────────────────────────────────────────────────────────────────────────────────

    def _begin(self) -> list[Step]:
        return [Step("begin" + self.pick("", "", " isolation level repeatable read", " isolation level serializable"))]

    def _savepoint(self) -> list[Step]:
        if self._savepoints and self.chance(0.2):
            return [Step(f"release {self._savepoints.pop()}")]
        self._savepoints.append(self.name("s"))
        return [Step(f"savepoint {self._savepoints[-1]}")]

    def _end_block(self, commits: float) -> Step:
        if self._savepoints and self.chance(0.7):
            del self._savepoints[self.random.randrange(len(self._savepoints)) + 1 :]
            return Step(f"rollback to {self._savepoints[-1]}")
        return Step("commit" if self.chance(commits) else "rollback")

    # ── queries ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _read(self) -> Step:
        kinds = self.kinds()
        tail = self.pick("", "", "", self.order(len(kinds)), self.limit(len(kinds)))
        return Step(self.query(self._scope(), kinds, tail), ordered=bool(tail))

    def _keep(self, step: Step) -> Step:
        """Choose the protocol for a statement, and remember it for `_repeat`."""
        step = replace(step, prepared=self.chance(0.4))
        self._repeatable.append((step, _Estimate(self.work, self._sizes)))
        return step

    def _repeat(self) -> list[Step]:
        """Return a recent statement with some other values, for which a plan may be cached."""
        if not self._repeatable:
            return []
        step, estimate = self.pick(*self._repeatable[-6:])
        if estimate.at(self._sizes) * prod(map(self._policy_work, TABLES)) > 2 * WORK_MAX:
            return []
        # Values that are equal stay so, and those that differ as well, so that the parameters remain the same.
        values = {found[0]: found[0] for found in VALUE.finditer(step.template)}
        for old in values:
            new = self.value(old[1:].partition(":")[0])
            if self.chance(0.6) and new not in values.values():
                values[old] = new
        template, undefined_if = (
            VALUE.sub(lambda found: values[found[0]], sql) for sql in (step.template, step.undefined_if)
        )
        return [replace(step, template=template, undefined_if=undefined_if)] * self.pick(1, 1, 2)

    def _keyed(self) -> list[Step]:
        """Return a statement whose outer queries do nothing but look rows up by key, which has its own fast paths."""
        self._observe()
        small = [table for table in TABLES if self._sizes[table] < 100] or TABLES
        table, changed = self.pick(*small), self.pick(*_PLAIN_COLUMNS[:2])
        target, scope = self._target(table, changed)
        if self.chance(0.5) or not scope.may_nest:
            sql = f"select r.* from {target} as r where {self.lookup(scope, Column('r.id', 'key'))}"
            return [Step(sql, prepared=self.chance(0.4))]
        other = self._table(self.pick(*small))
        inner = scope.nested().joined("k", other)
        if inner.repeats > WORK_MAX:
            return []
        # The key may depend on the updated row, but not on the rows that it looks up.
        key = self.scalar(replace(inner, local=()), "key")
        value = f"(select max(k.{self.pick('a', 'b', 'g')}) from {other.name} as k where k.id = {key})"
        sql = f"update {target} as r set {changed.sql} = {value} returning r.id, r.{changed.sql}"
        return [Step(sql, many_rows=True, prepared=self.chance(0.4))]

    # ── DML ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _stored(self, sql: str, kind: str) -> str:
        """Return an expression reduced to the range of a column, so that repeated updates cannot overflow."""
        if kind in (*INTEGERS, "numeric"):
            return f"({sql}) % {10_000 if kind == 'key' else 50}"
        return f"left({sql}, 8)" if kind == "text" else sql

    def _new_value(self, scope: Scope, column: Column) -> str:
        name, kind = column
        return self.weighted(
            (3 * (kind in INTEGERS), lambda: f"r.{name} + {self.pick(1, 1, 2, 5)}"),
            (2, lambda: self.constant(kind)),
            (3, lambda: self._stored(self.expression(scope, kind), kind)),
            (3 * (scope.may_nest and kind != "array"), lambda: self._stored(self.scalar(scope, kind), kind)),
        )

    def _assignments(self, scope: Scope) -> str:
        columns = self.random.sample(_PLAIN_COLUMNS, self.pick(1, 2))
        return ", ".join(f"{column.sql} = {self._new_value(scope, column)}" for column in columns)

    def _returning(self, scope: Scope) -> str:
        if self.chance(0.7):
            return ""
        items = self.pick("r.*", ", ".join(self.expression(scope, kind) for kind in self.kinds()))
        return f" ⟦returning {items}¦⟧"

    def _grouped_source(self, scope: Scope) -> tuple[str, Scope]:
        """Return a FROM item `m` whose column `c0` is unique, and the scope with it."""
        inner = replace(scope, local=(), depth=1)
        sql, work = self.measured(scope, lambda: self.query(inner, INTEGERS))
        source = f"(select c0, max(c1) as c1 from ({sql}) as q group by c0) as m"
        return source, scope.joined("m", Relation("m", output_columns(INTEGERS), work))

    def _update(self, table: str, returning: str | None = None) -> Step:
        first = self.column([column for column in self._table(table).columns if column != ADDED])
        target, scope = self._target(table, first)
        returning = self._returning(scope) if returning is None else returning
        if scope.may_nest and self.chance(0.12):
            source, scope = self._grouped_source(scope)
            where = f"r.{self.pick('id', 'a', 'p')} = m.c0 and {self.condition(scope, 0)}"
            sql = f"update {target} as r set {self._assignments(scope)} from {source} where {where}{returning}"
            return Step(sql, many_rows=True)
        columns = dict.fromkeys([first, *self.random.sample(_PLAIN_COLUMNS, self.pick(0, 1))])
        values = {column.sql: self._new_value(scope, column) for column in columns}
        changed = Column(f"r.{first.sql}", first.kind)
        where = self.weighted(
            (3, lambda: ""),
            (3, lambda: f" where {self.lookup(scope, changed)}"),
            (2, lambda: f" where {self.condition(scope, 1, changed)}"),
            (2, lambda: f" where {self.condition(scope)}"),
        )
        assignments = ", ".join(f"{name} = {value}" for name, value in values.items())
        step = Step(f"update {target} as r set {assignments}{where}{returning}", many_rows=True)
        if first.sql not in KEY_COLUMNS:
            return step
        pairs = (
            f"select coalesce(lower(r.{first.sql}::text), '') as old, coalesce(lower(({values[first.sql]})::text), '') "
            "as new"
        )
        overlap = f"""with pairs as ({pairs} from {target} as r{where})
            select exists (select new from pairs where new <> old intersect select old from pairs) and exists (
                select from pg_index where indrelid = '{table}'::regclass and indisunique
                and pg_get_indexdef(indexrelid) ~ '[( ]{first.sql}[), :]')"""
        return replace(step, undefined_if=overlap)

    def _delete(self, table: str, returning: str | None = None) -> Step:
        target, scope = self._target(table)
        returning = self._returning(scope) if returning is None else returning
        using, where = "", self.condition(scope, 1)
        if scope.may_nest and self.chance(0.2):
            source, _ = self._grouped_source(scope)
            using, where = f" using {source}", f"r.{self.pick('id', 'a')} = m.c0 and {where}"
        elif self.chance(0.7):  # otherwise the tables are soon empty
            where += f" and r.id % 3 = {self.pick(0, 1, 2)}"
        return Step(f"delete from {target} as r{using} where {where}{returning}", many_rows=True)

    def _ids(self, table: str, count: int) -> range:
        """Return values for `id` and `u`, which mostly have not been used in the table."""
        first = self._next_ids[table] if self.chance(0.85) else self.random.randint(0, self._next_ids[table])
        self._next_ids[table] = max(self._next_ids[table], first + count)
        return range(first, first + count)

    def _row(self, number: int, period: int) -> list[str]:
        """Return the values of a row in text format, "" for NULL. `u` repeats after `period` rows."""
        known = {"id": str(number), "g": str(number % 4), "u": str(number % period), "s": f"a{number}"}
        known["p"] = self.pick("", "1", str(self.random.randint(1, 3)))
        return [known.get(name, "" if self.chance(0.1) else self.raw_value(kind)) for name, kind in COLUMNS]

    def _values(self, ids: range, period: int) -> str:
        def item(kind: str, value: str) -> str:
            if kind != "array":
                return f"«{kind}:{value}»"
            return f"'{value}'::int[]" if value else "null::int[]"

        kinds = [column.kind for column in COLUMNS]
        rows = [", ".join(map(item, kinds, self._row(number, period), strict=False)) for number in ids]
        return f"values ({rows[0]})" + "".join(f"⟦, ({row})¦⟧" for row in rows[1:])

    def _series(self, ids: range, period: int) -> str:
        def cycle(length: int) -> str:
            return f"nullif(i * {self.pick(1, 3, 7)} % {length}, {self.pick(0, 4, 99)})"

        text = self.pick(
            "'a' || i", "'a' || i", f"case when i % 2 = 0 then 'a' else 'A' end || i % {self.pick(21, 301)}"
        )
        return (
            f"select i, i % 4, i % {period}, {text}, {self.pick('nullif(i / 2, 0)', 'i % 3 + 1', cycle(20))}, "
            f"{cycle(8)},"
            f" {cycle(11)}, {cycle(32)} / 4.0, date '2024-01-01' + {cycle(10)},"
            f" timestamp '2024-01-01' + {cycle(40)} * interval '6 hours', array[i % 8, i % 5]"
            f" from generate_series({ids[0]}, ⟦{ids[-1]}¦{ids[:5][-1]}⟧) as i"
            + self.pick("", "", " order by i desc", " order by i % 7, i")
        )

    def _load(self, table: str) -> Step:
        """Return a bulk insert, whose keys may repeat within it or collide with the table's."""
        count = (
            self.pick(270, 300, 520, 600, 1100, ROWS_MAX)
            if table == self._large
            else self.pick(1, 5, 8, 8, 12, 12, 20, 40)
        )
        count = min(count, max(ROWS_MAX - self._sizes[table], 1))
        ids = self._ids(table, count)
        period = self.pick(*[100_000] * 3, max(count - 1, 1), count // 2 + 1)
        if self.chance(0.25) and self._is_owner:
            rows = ["\t".join(value or "\\N" for value in self._row(number, period)) + "\n" for number in ids]
            return Step(f"copy {table} ({_NAMES}) from stdin", many_rows=True, copy_data="".join(rows))
        source = self._values(ids, period) if count <= 40 and self.chance(0.4) else self._series(ids, period)
        return Step(f"insert into {table} ({_NAMES}) {source}", many_rows=True, prepared=self.chance(0.3))

    def _insert(self, table: str, returning: str | None = None) -> Step:
        scope = self._scope()
        count = self.pick(1, 1, 3, 0, 0) if self._sizes[table] < ROWS_MAX else 1
        row_scope = scope.joined("r", replace(self._table(table), work=20))
        conflict = self._on_conflict(row_scope) if self.chance(0.4) else ""
        if count:
            first = self.random.randint(0, self._next_ids[table]) if conflict else self._ids(table, count)[0]
            source = f"({_NAMES}) {self._values(range(first, first + count), 100_000)}"
        else:
            others = self.random.sample(_PLAIN_COLUMNS[:-1], 2)
            kinds = ["key", *[column.kind for column in others]]
            key = f"c0 % 100 + {self.pick(0, self._next_ids[table], self._next_ids[table])}"
            self._next_ids[table] += self.pick(0, 100)
            items = [key, "1", key, *[self._stored(f"c{place}", kinds[place]) for place in (1, 2)]]
            rows = self.query(replace(scope, depth=1), kinds)
            source = (
                f"(id, g, u, {others[0].sql}, {others[1].sql}) select "
                f"{self.pick('distinct on (1) ', '')}{', '.join(items)}"
                f" from ({rows}) as q where c0 is not null order by 1, 4, 5 limit 20"
            )
        returning = self._returning(row_scope) if returning is None else returning
        sql = f"insert into {table} as r {source}{conflict}{returning}"
        return Step(sql, many_rows=count != 1, prepared=self.chance(0.4))

    def _on_conflict(self, scope: Scope) -> str:
        arbiter = self.pick("(id)", "(id)", "(id)", "(u)")
        if self.chance(0.4):
            return f" on conflict {self.pick('', '', arbiter)} do nothing"
        scope = scope.joined("excluded", Relation("excluded", tuple(COLUMNS), 1))
        where = f" where {self.condition(scope, 1)}" if self.chance(0.3) else ""
        return f" on conflict {arbiter} do update set {self._assignments(scope)}{where}"

    def _merge(self, table: str) -> Step:
        source, scope = self._grouped_source(self._scope().joined("r", self._table(table)))
        actions = [f"when matched and {self.condition(scope, 0)} then update set {self._assignments(scope)}"]
        if self.chance(0.3):
            actions.append(f"when matched and {self.condition(scope, 0)} then delete")
        else:
            actions.append("when not matched and m.c0 < 60 then insert (id, g, u, a) values (m.c0, 0, m.c0, m.c1 % 50)")
        sql = f"merge into {table} as r using {source} on r.id = m.c0 {' '.join(actions)}"
        return Step(sql, many_rows=True, prepared=self.chance(0.4))

    def _writing_cte(self, table: str) -> Step:
        write = self.pick(self._update, self._delete, self._insert)(table, " returning r.*")
        written = Relation("written", tuple(COLUMNS), max(self._sizes[table], 20))
        main = self.query(replace(self._scope(), ctes=(written,), depth=1), self.kinds())
        if table != LOG and self._sizes[table] + self._sizes[LOG] < 100 and self.chance(0.4):
            main = f"insert into {LOG} ({_NAMES}) select {_NAMES} from written"
        else:
            main = f"select * from ({main}) as q"
        return replace(write, template=f"with written as ({write.template}) {main}", many_rows=True)

    # ── DDL ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _create_table(self, table: str) -> Iterator[Step]:
        parts = [f"{column.sql} {declared}" for column, declared in COLUMNS.items()]
        if self.chance(0.45):
            parts.append(f"primary key ({self.pick(*_PRIMARY_KEYS)})")
        key, *bounds = self.pick(*_PARTITIONINGS) if self._has_partitions and self.chance(0.7) else ("",)
        if "(g" in key and len(parts) > len(COLUMNS):
            parts[-1] = "primary key (g, id)"  # It must include the partition key.
        yield Step(f"create table {table} ({', '.join(parts)}){key and ' partition by '}{key}")
        for number, bound in enumerate(bounds):
            reordered = [f"{column.sql} {declared}" for column, declared in reversed(COLUMNS.items())]
            if number == 1 and len(parts) == len(COLUMNS):
                yield Step(f"create table {table}_{number} ({', '.join(reordered)})")
                yield Step(f"alter table {table} attach partition {table}_{number} {bound}")
            else:
                yield Step(f"create table {table}_{number} partition of {table} {bound}")
        yield Step(f"grant all on {table} to {ROLE}")
        yield _shifted(table, 0)

    def _populate(self, table: str) -> Iterator[Step]:
        """Yield indexes, rows and constraints in random order, so that keys come before or after the rows."""
        self._observe()
        steps = [self._index(table) for _ in range(self.pick(0, 2, 4, 6))]
        steps += [self._unique_index(table) for _ in range(self.pick(0, 1, 1))]
        steps += [self._load(table) for _ in range(self.pick(0, 1, 1, 1, 1, 1, 1, 2, 2, 2))]
        steps += [self._primary_key(table)] * self.chance(0.5) + [Step(f"analyze {table}")] * self.chance(0.4)
        self.random.shuffle(steps)
        yield from [Step("begin"), *steps, Step("commit")] if self.chance(0.15) else steps
        self._observe()
        if not self._sizes[table] and self.chance(0.7):
            yield self._load(table)
        yield from self._foreign_key(table) if self.chance(0.3) else ()
        self._observe()
        yield from self._policy(table) if self.chance(0.35) else ()

    def _index_name(self) -> str:
        self._indexes.append(self.name("i"))
        return self._indexes[-1]

    def _index(self, table: str) -> Step:
        return Step(f"create index {self._index_name()} on {table} {self.pick(*_INDEXES).format(table=table)}")

    def _unique_index(self, table: str) -> Step:
        if self.chance(0.3):
            return Step(f"alter table {table} add unique ({self.pick('u', 'id', 's', 'g, u')})")
        key = self.pick(*_UNIQUE_INDEXES).format(table=table)
        return Step(f"create unique index {self._index_name()} on {table} {key}")

    def _primary_key(self, table: str) -> Step:
        return Step(f"alter table {table} add primary key ({self.pick(*_PRIMARY_KEYS)})", many_rows=True)

    def _foreign_key(self, table: str) -> list[Step]:
        if table == LOG:
            return []
        parent = self.pick(*TABLES[: TABLES.index(table) + 1])
        actions = ("cascade", "cascade", "set null", "restrict", "no action")
        options = f"on delete {self.pick(*actions)}" + (f" on update {self.pick(*actions)}" if parent != table else "")
        options += self.pick("", "", "", " deferrable initially deferred")
        return [
            Step(f"update {table} set p = null where not exists (select from {parent} as q where q.id = {table}.p)"),
            Step(f"alter table {table} add constraint {table}_p foreign key (p) references {parent} (id) {options}"),
        ]

    def _policy(self, table: str) -> list[Step]:
        # Earlier tables only, and with their own policies' work: a cycle of policies is an error.
        was_owner, self._is_owner = self._is_owner, False
        earlier = tuple(map(self._table, TABLES[: TABLES.index(table)]))
        self._is_owner = was_owner
        columns = tuple(Column(f"{table}.{name}", kind) for name, kind in COLUMNS)
        scope = Scope(earlier, local=columns, repeats=max(self._sizes[table], 100), depth=1)
        condition, work = self.measured(scope, lambda: self.condition(scope, 1))
        self._policies[table].append(_Estimate(work, self._sizes if work > 1 else dict.fromkeys(TABLES, ROWS_MAX)))
        check = self.pick("", " with check (true)", " with check (true)")
        return [
            Step(f"alter table {table} enable row level security"),
            Step(f"create policy {self.name('p')} on {table} using ({condition} or {table}.g = 1){check}"),
        ]

    def _trigger(self, table: str) -> list[Step]:
        """Return a trigger whose effect depends only on its row, or on the statement's whole result."""
        body, clauses = self.pick(
            ("new.b := (new.id + coalesce(new.a, 0)) % 10; return new", "before insert or update on {} for each row"),
            ("return null", "before update of a on {} for each row when (old.a = 3)"),
            (
                "if (select sum(id) from changed) % 7 = 0 then raise 'refused'; end if; return null",
                "after update on {} referencing new table changed",
            ),
        )
        name = self.name("f")
        return [
            Step(f"create function {name}() returns trigger language plpgsql as $$ begin {body}; end $$"),
            Step(f"create trigger {name} {clauses.format(table)} execute function {name}()"),
        ]

    def _routine(self, table: str) -> list[Step]:
        """Return a statement that runs in a DO block or, if the role may create one, in a procedure or function."""
        name, kinds = self.name("f"), self.kinds()
        write = self.pick(self._update, self._delete, self._insert)(table, "")
        body = f"begin {write.template}; " + self.pick("end", "raise 'undone'; exception when raise_exception then end")
        body = f"$body$ {body} $body$"
        if self._is_owner and self.chance(0.3):
            query = f"return query select count(*) from ({self.query(self._scope(), kinds)}) as q"
            header = f"function {name}() returns setof bigint {self.pick('stable', 'volatile')}"
            return [
                Step(f"create {header} language plpgsql as $body$ begin {query}; end $body$"),
                Step(f"select * from {name}()"),
            ]
        if not self._is_owner or self.chance(0.3):
            return [replace(write, template=f"do {body}", prepared=False)]
        header, call = self.pick((f"procedure {name}()", "call"), (f"function {name}() returns void", "select"))
        return [Step(f"create {header} language plpgsql as {body}"), replace(write, template=f"{call} {name}()")]

    def _redefinition(self, table: str) -> list[Step]:
        """Delete rows while the function in the table's indexes gives other results, and look for their entries."""
        sets_null = f"select count(*) > 0 from pg_constraint where conrelid = '{table}'::regclass and confdeltype = 'n'"
        delete = Step(f"delete from {table} where id % 4 = {self.pick(0, 1, 2, 3)}", many_rows=True)
        probes = [Step(f"select count(*) from {table} where shifted_{table}(a) = {value}") for value in (1, 3)]
        return [_shifted(table, 1), replace(delete, undefined_if=sets_null), _shifted(table, 0), *probes]

    def _setting_in_body(self, table: str) -> list[Step]:
        """Call a function that changes a setting, and then evaluates an expression that depends on it."""
        setting, value, expression = self.pick(
            ("timezone", "Asia/Tokyo", "extract(epoch from timestamptz '2024-01-02 06:00')"),
            ("datestyle", "ISO, DMY", "extract(month from date '01/02/2024')"),
            ("search_path", "pg_catalog", f"length('{table}'::regclass::text)"),
        )
        change = self.pick(f"set local {setting} = '{value}'", f"perform set_config('{setting}', '{value}', true)")
        name = self.name("f")
        header = f"function {name}() returns numeric set {setting} from current language plpgsql"
        return [Step(f"create {header} as $$ begin {change}; return {expression}; end $$"), Step(f"select {name}()")]

    def _declared_result(self, table: str) -> list[Step]:
        """Call a function whose rows may lack the length or scale that the caller declares."""
        items = f"{self.pick('n', 'n', 'n * 1.005')}, s::{self.pick('varchar(3)', 'varchar(3)', 'varchar')}"
        body = self.pick("return query {}", "for r in {} loop return next r; end loop").format(
            f"select {items} from {table}"
        )
        name, language = self.name("f"), f"plpgsql as $$ declare r record; begin {body}; end $$"
        language = self.pick(language, language, f"sql as $$ select {items} from {table} $$")
        return [
            Step(f"create function {name}() returns setof record language {language}"),
            Step(f"select * from {name}() as (n numeric(8,2), s varchar(3))"),
        ]

    def _create_view(self, table: str) -> list[Step]:
        name, scope = self.name("v"), replace(self._scope(), repeats=10, depth=1)
        options = self.pick("", "", " with (security_barrier)", " with (security_invoker)")
        if self.chance(0.5):
            kinds = self.kinds()
            sql, work = self.measured(scope, lambda: self.query(scope, kinds))
            self._views[name] = _View(output_columns(kinds), _Estimate(work, self._sizes))
        else:
            rows = scope.joined("r", self._table(table))
            condition, work = self.measured(rows, lambda: self.condition(rows, 1))
            sql = f"select {_NAMES} from {table} as r where {condition}"
            self._views[name] = _View(tuple(COLUMNS), _Estimate(self._table(table).work * work, self._sizes), table)
        return [Step(f"create view {name}{options} as {sql}"), Step(f"grant all on {name} to {ROLE}")]

    def _alter_type(self, table: str) -> Step:
        if self.chance(0.25):
            change = f"s type {self.pick('text', 'varchar(30)')}{self.pick('', ' using lower(s)')}"
        else:
            name = self.pick("id", "u", "u", "a", "p")
            using = self.pick("", "", f" using {name} + 1", f" using {name} % {self.pick(7, 260, 513)}")
            change = f"{name} type {self.pick('int', 'bigint')}{using}"
        return Step(f"alter table {table} alter {change}", many_rows=True)

    def _ddl(self, table: str) -> list[Step]:
        def alter(*changes: str) -> list[Step]:
            return [Step(f"alter table {table} {self.pick(*changes)}")]

        indexes = ", ".join(self.random.sample(self._indexes, min(len(self._indexes), 3))) or "none"
        added = f"add column {ADDED.sql} int"
        return self.weighted(
            (3, lambda: [self._index(table)]),
            (1.5, lambda: [self._unique_index(table)]),
            (1, lambda: [Step(f"drop index if exists {indexes}")]),
            (1, lambda: [self._primary_key(table)]),
            (
                0.7,
                lambda: alter(
                    f"drop constraint if exists {table}_pkey cascade", f"drop constraint if exists {table}_p",
                ),
            ),
            # Boreal refuses to cluster a partitioned table.
            (0 if self._has_partitions else 0.3, lambda: [Step(f"cluster {table} using {table}_pkey")]),
            (1.5, lambda: self._foreign_key(table)),
            (2, lambda: [self._alter_type(table)]),
            (
                1.5,
                lambda: alter(
                    added, f"{added} default 3", f"{added} not null default 5", f"drop column {ADDED.sql} cascade",
                ),
            ),
            (
                1,
                lambda: alter(
                    "alter a set not null", "alter g set not null", "alter a drop not null", "add check (b < 12)",
                ),
            ),
            (1, lambda: [Step(f"truncate {table} cascade"), self._load(table)]),
            (1.5, lambda: [Step(f"analyze {table}")]),
            (1, lambda: self._policy(table)),
            (1.5, lambda: self._trigger(table)),
            (2.5, lambda: self._create_view(table)),
        )  # fmt: skip
