"""All short transactions on one key, each against one concurrent transaction, and a model that judges their outcomes.

The table is `t (id, v)`, and `child` references it. A case has the IDs 1 and 2 and the values 1 and 2, which the SQL
shifts to a range of its own. Both transactions first count the rows with the value 1, through an index.

The model knows nothing of Boreal's write buffer or conflict checks. It demands the following:

- Each statement gives the answer for the data that its isolation level lets it see, or fails with 40001.
- A constraint violation also exists in the latest committed data.
- The statements that took effect give the same answers when they are repeated in commit order.
- Two transactions that hold conflicting row locks at the same time do not both commit.
- Under SERIALIZABLE, all answers are those of some serial order.
- Nothing fails with 40001 before the other transaction has committed, or at all under READ COMMITTED on one node.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import permutations, product
from typing import NamedTuple

Answer = tuple[int, ...] | str
"""The values that a statement returned, or its SQLSTATE."""

Change = tuple[str, int, int]
"""("I", "U" or "D", ID, value) of a row change. A deletion has the value 0."""


class Schema(NamedTuple):
    """One kind of index or constraint on `v`.

    Attributes:
        search: A condition for the value `{0}` that uses an index.
        duplicate: The SQLSTATE for a second row with the same value, or "" if that is allowed.
        arbiter: The conflict target of DO NOTHING.
    """

    ddl: str
    search: str = "v = {0}"
    duplicate: str = ""
    arbiter: str = ""


SCHEMAS = {
    "btree": Schema("CREATE INDEX ON t (v)"),
    "gin on a function": Schema(
        "CREATE FUNCTION items(int) RETURNS int[] LANGUAGE sql IMMUTABLE AS 'SELECT ARRAY[$1, 0]'; "
        "CREATE INDEX ON t USING gin (items(v))",
        "items(v) @> ARRAY[{0}]",
    ),
    "spatial, rows by row ID": Schema(
        "ALTER TABLE t DROP CONSTRAINT t_pkey; ALTER TABLE t ADD PRIMARY KEY (id); "
        "CREATE INDEX ON t USING gist (point(v, 0))",
        "point(v, 0) ~= point({0}, 0)",
    ),
    "partial unique": Schema("CREATE UNIQUE INDEX ON t (v) WHERE v IS NOT NULL", duplicate="23505"),
    "deferrable unique": Schema("ALTER TABLE t ADD UNIQUE (v) DEFERRABLE", duplicate="23505", arbiter="(id)"),
    "exclusion": Schema("ALTER TABLE t ADD EXCLUDE (v WITH =); CREATE INDEX ON t (v)", duplicate="23P01"),
}

STEPS = {
    "count": "SELECT count(*) + {zero} FROM t WHERE {search}",
    "insert": "INSERT INTO t VALUES ({one}, {one}) RETURNING v",
    "skip": "INSERT INTO t VALUES ({one}, {one}) ON CONFLICT {arbiter} DO NOTHING RETURNING v",
    "skip other": "INSERT INTO t VALUES ({two}, {one}) ON CONFLICT {arbiter} DO NOTHING RETURNING v",
    "upsert": "INSERT INTO t VALUES ({one}, {one}) ON CONFLICT (id) DO UPDATE SET v = {sum} - t.v RETURNING v",
    "update": "UPDATE t SET v = {sum} - v WHERE id = {one} RETURNING v",
    "delete": "DELETE FROM t WHERE id = {one} RETURNING v",
    "move": "UPDATE t SET id = {two} WHERE id = {one} RETURNING v",
    "move other": "UPDATE t SET id = {one} WHERE id = {two} RETURNING v",
    "share": "SELECT v FROM t WHERE id = {one} FOR SHARE",
    "reference": "INSERT INTO child VALUES ({one}) RETURNING parent",
    "undo": "ROLLBACK TO before_step",
}
"""The statements. Those named "other" start from the ID 2. "undo" rolls back the step before it."""

_STRENGTHS = {"reference": 1, "share": 2, "update": 3, "upsert": 3, "insert": 4, "delete": 4, "move": 4}
"""PostgreSQL's lock mode on the row with ID 1. Two modes conflict if they add up to 5 or more."""

LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
SCHEDULES = ("B commits before A writes", "B commits first", "A commits first")


class State(NamedTuple):
    """The rows of `t` by ID, the number of rows in `child`, and the changes of `t` so far."""

    rows: dict[int, int]
    children: int = 0
    changes: tuple[Change, ...] = ()

    def written(self, kind: str, old: int, new: int, value: int, schema: Schema) -> tuple[Answer, State]:
        """Return the answer and the state after replacing the row `old` with `new`. The ID 0 stands for no row."""
        rows = {key: each for key, each in self.rows.items() if key != old}
        if new in rows:
            return "23505", self
        if new and schema.duplicate and value in rows.values():
            return schema.duplicate, self
        if self.children and old == 1 != new:
            return "23503", self
        change = (kind, new, value) if new else (kind, old, 0)
        return (value,), State({**rows, new: value} if new else rows, self.children, (*self.changes, change))

    def after(self, step: str, schema: Schema) -> tuple[Answer, State]:
        """Return the answer of a step other than "undo", and the state after it."""
        verb, key = step.split()[0], 2 if step.endswith("other") else 1
        value = self.rows.get(key)
        if verb == "count":
            return ([*self.rows.values()].count(1),), self
        if verb == "reference":
            return ((1,), self._replace(children=self.children + 1)) if value else ("23503", self)
        if verb == "skip" and (value or (schema.duplicate and not schema.arbiter and 1 in self.rows.values())):
            return (), self
        if verb in ("insert", "skip") or (verb == "upsert" and not value):
            return self.written("I", 0, key, 1, schema)
        if not value or verb == "share":
            return (value,) if value else (), self
        if verb == "delete":
            return self.written("D", key, 0, value, schema)
        return self.written("U", key, *((3 - key, value) if verb == "move" else (key, 3 - value)), schema)


def run(state: State, steps: Sequence[str], schema: Schema) -> tuple[list[Answer], State]:
    """Return the answers of these steps, and the final state."""
    answers, before = list[Answer](), state
    for step in steps:
        (answer, state), before = ((), before) if step == "undo" else state.after(step, schema), state
        answers.append(answer)
    return answers, state


class Case(NamedTuple):
    """Transaction A with up to three steps, and B with at most one. The row (1, 1) may exist beforehand."""

    exists: bool
    a: tuple[str, ...]
    b: tuple[str, ...]
    level: str
    schedule: str

    @property
    def initial(self) -> State:
        """Return the state before both transactions."""
        return State({1: 1} if self.exists else {})


def _sequences(initial: State, start: tuple[str, ...], schema: Schema) -> Iterator[tuple[str, ...]]:
    """Yield the continuations of `start`, without the later steps that repeat a lock, change nothing or fail."""
    state = run(initial, start, schema)[1]
    for step in [each for each in STEPS if each not in ("count", "skip other")]:
        after = run(initial, (*start, step), schema)[1]
        is_lock = step in ("skip", "share", "reference") and 1 in state.rows and step not in start and not state.changes
        is_write = after.changes != state.changes and (step != "undo" or "undo" not in start)
        is_second_form = step in ("skip", "upsert") and 1 not in state.rows and bool(start)
        if (is_lock or is_write) and not is_second_form:
            yield (*start, step)
            yield from _sequences(initial, (*start, step), schema) if len(start) < 2 else ()
        elif not start and step != "undo":
            yield (step,)


def cases(schema: Schema) -> Iterator[Case]:
    """Yield all cases for a schema."""
    for exists in (False, True):
        on_row = ("update", "delete", "move", "share", "reference") if exists else ("insert",)
        others = [(), *[(step,) for step in ("skip", "skip other", *on_row)]]
        sequences = _sequences(State({1: 1} if exists else {}), (), schema)
        yield from (Case(exists, *each) for each in product(sequences, others, LEVELS, SCHEDULES))


@dataclass
class Observed:
    """What one transaction did, after its count.

    Attributes:
        answers: One for each step, up to the first error.
        is_late: Its steps ran after the other transaction had ended.
        error: The SQLSTATE of the step or COMMIT that failed, or "" if it committed.
    """

    steps: tuple[str, ...]
    count: Answer = ()
    answers: list[Answer] = field(default_factory=list)
    is_late: bool = False
    error: str = ""

    def effective(self, with_skips: bool) -> list[tuple[str, Answer]]:
        """Return the steps that wrote or locked a row and were not undone, with their answers."""
        triples = zip(self.steps, self.answers, (*self.steps[1:], ""), strict=False)
        return [
            (step, answer)
            for step, answer, following in triples
            if following != "undo" and (answer or (with_skips and step.startswith("skip")))
        ]


def judge(case: Case, schema: Schema, ended: list[Observed], *, has_locks: bool, is_one_region: bool) -> State:
    """Return the state that must result from transactions that ended in this order, or raise AssertionError."""
    state, is_read_committed = case.initial, case.level == "READ COMMITTED"
    committed = [each for each in ended if not each.error]
    for each in ended:
        assert each.count == (int(case.exists),), "the count is wrong"
        if each.error == "40001":
            assert committed == ended[:1], "40001 has no cause"
            assert not (has_locks and is_read_committed), "the transaction has failed instead of waiting"
            continue
        if each.error == "23505" and each.error not in each.answers:  # Another region's insert has committed first.
            assert (is_read_committed, is_one_region) == (True, False), "the insert has not waited"
            assert has_locks, "the conflict proves no duplicate"
            assert (committed, "insert" in each.steps) == (ended[:1], True), "the late violation has no cause"
            assert state.rows, "the key does not exist"
            continue
        steps, latest = each.steps[: len(each.answers)], state if each.is_late else case.initial
        assert each.answers == run(latest if is_read_committed else case.initial, steps, schema)[0], "a wrong answer"
        if each.error:
            assert each.error == each.answers[-1], "COMMIT has failed"
            if len(steps) == 1 and steps != ("reference",):  # PostgreSQL looks for a parent in the snapshot.
                assert isinstance(run(latest, steps, schema)[0][0], str), "the violation is outdated"
            continue
        for step, answer in each.effective(not is_read_committed):
            expected, state = state.after(step, schema)
            assert answer == expected, f"COMMIT did not check what {step} relied on"
    if len(committed) == 2 and not ended[1].is_late:
        modes = [max([_STRENGTHS.get(step, 0) for step, _ in each.effective(False)], default=0) for each in ended]
        assert sum(modes) < 5, "both held conflicting locks"
    if case.level == "SERIALIZABLE":
        assert any(_is_serial(case.initial, order, state, schema) for order in permutations(committed)), "not serial"
    return state


def _is_serial(state: State, order: Sequence[Observed], final: State, schema: Schema) -> bool:
    for each in order:
        answers, state = run(state, ("count", *each.steps), schema)
        if answers != [each.count, *each.answers]:
            return False
    return state.rows == final.rows
