"""Generates a random schema with routines and triggers, and random statements that call them.

The result of such a statement depends on the order in which it visits rows. Every statement therefore selects its rows
by a range of the primary key, which both servers scan in key order (`comparison.SETTINGS`), and its sources are sorted.
Recursion is bounded: a function calls only earlier ones, and a trigger writes only near the top of the trigger stack.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

IDS = 8
TABLES = ("t", "c", "log")
ERRORS = (
    "OTHERS", "OTHERS", "OTHERS", "unique_violation", "raise_exception", "integrity_constraint_violation",
    "triggered_data_change_violation",
)  # fmt: skip
_READS = (
    "(SELECT count(*)::int FROM t)",
    "(SELECT coalesce(sum(v), 0)::int FROM t)",
    "(SELECT count(*)::int FROM t WHERE v BETWEEN 3 AND {0} + 9)",
    "coalesce((SELECT v FROM t WHERE id = {0}), -1)",
    "coalesce((SELECT g FROM t WHERE k = {0}), -1)",
    "(SELECT count(*)::int FROM c WHERE p = {0})",
    "(SELECT coalesce(sum(v + id), 0)::int FROM c)",
    "(SELECT count(*)::int FROM log)",
)


class Program:
    """The definitions of one random case, and a source of statements for it.

    Attributes:
        definitions: The statements that create and fill the schema.
        deferral: The clause that defers the foreign key, or "".
    """

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self._stable: list[str] = []
        self._volatile: list[str] = []
        self.definitions = self._tables()
        for number in range(2):
            self.definitions.append(self._stable_function(f"s{number}"))
        for number in range(self.random.randint(1, 3)):
            self.definitions.append(self._volatile_function(f"f{number}"))
        for number in range(self.random.randint(0, 5)):
            self.definitions += self._trigger(number)
        self.definitions += self._instead_trigger()

    def _one(self, *choices: str) -> str:
        return self.random.choice(choices)

    def _chance(self, share: float) -> bool:
        return self.random.random() < share

    # ── definitions ────────────────────────────────────────────────────────────────────────────────────────────────

    def _tables(self) -> list[str]:
        actions = "CASCADE", "CASCADE", "SET NULL", "NO ACTION"
        key = f"REFERENCES t ON DELETE {self._one(*actions)} ON UPDATE {self._one(*actions)}"
        self.deferral = self._one("", "INITIALLY DEFERRED")
        return [
            "CREATE TABLE t (id int PRIMARY KEY, v int CHECK (v <> 13), k int UNIQUE, "
            "g int GENERATED ALWAYS AS (v * 2) STORED)",
            "CREATE INDEX ON t (v)",
            f"CREATE TABLE c (id int PRIMARY KEY, v int, p int {key} {self.deferral})",
            "CREATE INDEX ON c (p, id)",
            "CREATE TABLE log (what text)",
            "CREATE VIEW w AS SELECT id, v FROM t",
            "CREATE VIEW through AS SELECT id, v, k FROM t WHERE v + 0 <> 7",
            "INSERT INTO t SELECT i, i, i FROM generate_series(1, 6) i",
            "INSERT INTO c SELECT i, 0, 1 + i / 2 FROM generate_series(1, 5) i",
        ]

    def _stable_function(self, name: str) -> str:
        value = self._pure(["x"])
        self._stable.append(name)
        body = self._one(f"sql AS $$ SELECT {value} $$", f"plpgsql AS $$ BEGIN RETURN {value}; END $$")
        return f"CREATE FUNCTION {name}(x int) RETURNS int STABLE LANGUAGE {body}"

    def _volatile_function(self, name: str) -> str:
        if self._chance(0.25):
            body = f"sql AS $$ {self.change(['x'])}; SELECT {self._pure(['x'])} $$"
        else:
            steps = self._steps(["x", "y"], 2)
            body = f"plpgsql AS $$ DECLARE y int := 1; r record; BEGIN {steps} RETURN {self._pure(['x', 'y'])}; END $$"
        self._volatile.append(name)
        return f"CREATE FUNCTION {name}(x int) RETURNS int LANGUAGE {body}"

    def _trigger(self, number: int) -> list[str]:
        table, timing = self._one("t", "t", "c"), self._one("BEFORE", "AFTER")
        name = f"{self._one('A', 'z')}{number}"  # Foreign keys are checked between the two.
        operations = self.random.sample(("INSERT", "UPDATE", "DELETE"), self.random.randint(1, 3))
        per_row, events = self._chance(0.7), " OR ".join(operations)
        kind, clauses, shown, ending = "", "", "''", "RETURN NULL;"
        names = ["y"]
        if timing == "AFTER" and len(operations) == 1 and self._chance(0.7):
            sides = {"INSERT": ["new"], "DELETE": ["old"], "UPDATE": ["old", "new"]}[events]
            clauses = "REFERENCING " + " ".join([f"{side} TABLE AS {side}_rows" for side in sides])
            shown = " || ".join([f"coalesce((SELECT array_agg(e ORDER BY e::text) FROM (SELECT ROW(id, v)::text AS e "
                                 f"FROM {side}_rows) s)::text, '')" for side in sides])  # fmt: skip
        elif timing == "AFTER" and per_row and self._chance(0.3):
            kind, clauses = "CONSTRAINT", self._one("DEFERRABLE", "INITIALLY DEFERRED")
        elif self._chance(0.2):
            events = events.replace("UPDATE", f"UPDATE OF {self._one('v', 'id')}")
        clauses += " FOR EACH ROW" if per_row else " FOR EACH STATEMENT"
        if per_row:
            names += ["coalesce(NEW.id, OLD.id)", "coalesce(OLD.v, NEW.v)"]
        # A deferred trigger always runs at depth 1, so only a condition stops it from queueing itself for ever.
        conditions = ["pg_trigger_depth() = 0"] if kind else []
        if per_row and self._chance(0.3):
            sides = [side for side, lacking in (("OLD", "INSERT"), ("NEW", "DELETE")) if lacking not in operations]
            conditions += [f"{side}.v % 3 <> {self.random.randrange(3)}" for side in sides]
        if conditions:
            clauses += f" WHEN ({' AND '.join(conditions)})"
        if per_row and timing == "BEFORE":
            column = self._one("v", "v", "v", "id", "k" if table == "t" else "p")
            changing = f"NEW.{column} := {self._key(names)};" if self._chance(0.5) else ""
            skipping = f"IF {self._condition(names)} THEN RETURN NULL; END IF;" if self._chance(0.3) else ""
            ending = f"{skipping} IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; {changing} RETURN NEW;"
        return [
            f"CREATE FUNCTION on_{number}() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE y int := 2; r record; BEGIN "
            f"RAISE NOTICE '% % % % % %', TG_NAME, TG_OP, OLD, NEW, {self._pure(names)}, {shown}; "
            f"IF pg_trigger_depth() < {self._one('2', '2', '3')} THEN {self._steps(names, 1)} END IF; {ending} END $$",
            f'CREATE {kind} TRIGGER "{name}" {timing} {events} ON {table} {clauses} EXECUTE FUNCTION on_{number}()',
        ]

    def _instead_trigger(self) -> list[str]:
        return [
            "CREATE FUNCTION instead() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
            "IF TG_OP = 'INSERT' THEN INSERT INTO t VALUES (NEW.id, NEW.v) RETURNING v INTO NEW.v; "
            "ELSIF TG_OP = 'DELETE' THEN DELETE FROM t WHERE id = OLD.id; "
            f"ELSE UPDATE t SET v = NEW.v WHERE id = OLD.id + {self._one('0', '1')}; END IF; "
            "RETURN CASE WHEN FOUND THEN coalesce(NEW, OLD) END; END $$",
            "CREATE TRIGGER instead INSTEAD OF INSERT OR UPDATE OR DELETE ON w FOR EACH ROW EXECUTE FUNCTION instead()",
        ]

    # ── PL/pgSQL ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _steps(self, names: Sequence[str], depth: int) -> str:
        return " ".join([self._step(names, depth) for _ in range(self.random.randint(1, 2))])

    def _step(self, names: Sequence[str], depth: int) -> str:
        match self.random.randrange(12 if depth else 7):
            case 0 | 1 | 2:
                return f"{self.change(names)};"
            case 3:
                return f"{self.change(names)}; GET DIAGNOSTICS y = ROW_COUNT;"
            case 4:
                return f"y := {self._value(names)}; RAISE NOTICE 'y = %', y;"
            case 5:
                return f"INSERT INTO log VALUES ({self._pure(names)});"
            case 6:
                return self._one(
                    f"IF {self._condition(names)} AND {self._condition(names)} THEN RAISE EXCEPTION 'no'; END IF;",
                    f"PERFORM FROM t WHERE id = {self._key(names)} FOR UPDATE;",
                )
            case 7:
                return f"IF {self._condition(names)} THEN {self._steps(names, depth - 1)} END IF;"
            case 8:
                query = f"SELECT id, v FROM t WHERE {self._range(names, 1)} ORDER BY id"
                return f"FOR r IN {query} LOOP y := r.v; {self._step(names, depth - 1)} END LOOP;"
        failing = f"IF {self._condition(names)} THEN RAISE EXCEPTION 'undo'; END IF;" if self._chance(0.6) else ""
        handler = self._one("", self._step(names, 0))
        return (
            f"BEGIN {self._steps(names, depth - 1)} {failing} "
            f"EXCEPTION WHEN {self._one(*ERRORS)} THEN RAISE NOTICE 'caught %', SQLSTATE; {handler} END;"
        )

    # ── expressions ────────────────────────────────────────────────────────────────────────────────────────────────

    def _key(self, names: Sequence[str]) -> str:
        """Return an expression with a value from 1 to `IDS` that calls nothing."""
        if not names or self._chance(0.25):
            return str(self.random.randint(1, IDS))
        return f"(1 + abs(coalesce({self._one(*names)}, 0) + {self.random.randrange(IDS)}) % {IDS})"

    def _pure(self, names: Sequence[str]) -> str:
        """Return an expression without side effects. `names` must not be columns, which a subquery would capture."""
        if self._stable and self._chance(0.35):
            return f"{self._one(*self._stable)}({self._key(names)})"
        return self._one(*_READS).format(self._key(names)) + " % 20"

    def _value(self, names: Sequence[str], columns: Sequence[str] = ()) -> str:
        """Return any expression over variables and columns."""
        kind = self.random.random()
        if kind < (0.15 if names else 0.45) and self._volatile:
            return f"{self._one(*self._volatile)}({self._key([*names, *columns])})"
        if kind < 0.6 and self._stable:
            return f"{self._one(*self._stable)}({self._key([*names, *columns])})"
        return self._pure(names) if kind < 0.75 else self._key([*names, *columns])

    def _condition(self, names: Sequence[str]) -> str:
        return f"{self._one(self._key(names), self._pure(names))} % {self._one('2', '3')} = 0"

    def _range(self, names: Sequence[str], width_max: int, column: str = "id") -> str:
        low, width = self._key(names), self.random.randint(0, width_max)
        return f"{column} BETWEEN {low} AND {low} + {width}" if width else f"{column} = {low}"

    # ── statements ─────────────────────────────────────────────────────────────────────────────────────────────────

    def change(self, names: Sequence[str] = ()) -> str:
        """Return an INSERT, UPDATE, DELETE or MERGE. `names` are the variables of the enclosing routine, if any."""
        width = 1 if names else 4
        table = self._one("t", "t", "t", "t", "c", "c", "w", "through")
        other = {"t": "k", "through": "k", "c": "p"}.get(table, "v")
        where, value = self._range(names, width), self._value(names, ["id", "v"])
        if self._chance(0.15):
            where += f" AND coalesce({self._value(names, ['id'])}, id) % 3 + 0 * id <> 0"
        low = self._key(names)
        source = f"(SELECT i AS n FROM generate_series({low}, {low} + {self.random.randint(0, width)}) i) s"
        returning = f" RETURNING id, v, {self._value(names, ['id'])}" if not names and self._chance(0.4) else ""
        match self.random.randrange(10):
            case 0 | 1 | 2:
                return f"UPDATE {table} SET v = {value} WHERE {where}{returning}"
            case 3:
                column = self._one("id", other)
                return f"UPDATE {table} SET {column} = {self._key([*names, 'id'])} WHERE {where}{returning}"
            case 4:
                return f"DELETE FROM {table} WHERE {where}{returning}"
            case 5:
                rows = [f"({self._key(names)}, {self._value(names)})" for _ in range(self.random.randint(1, 2))]
                skipping = " ON CONFLICT DO NOTHING" if table in ("t", "c") and self._chance(0.7) else ""
                return f"INSERT INTO {table} (id, v) VALUES {', '.join(rows)}{skipping}{returning}"
            case 6:
                action = f"DO UPDATE SET v = {self._value(names, ['excluded.v', 'c.v'])}"
                rows_of = f"SELECT n, {self._value(names, ['n'])}, {self._key(names)} FROM {source}"
                return f"INSERT INTO c {rows_of} ON CONFLICT (id) {action}{returning}"
            case 7:
                action = f"DO UPDATE SET v = {self._value(names, ['excluded.v', 't.v'])}"
                rows_of = f"SELECT n, {self._value(names, ['n'])} FROM {source}"
                return f"INSERT INTO t {rows_of} ON CONFLICT (id) {self._one(action, 'DO NOTHING')}{returning}"
            case 8:  # The row is matched twice.
                return f"UPDATE t SET v = v + 1 FROM (VALUES (1), (1)) s (n) WHERE {self._range(names, 0)}"
        matched = self._one("DELETE", f"UPDATE SET v = {value}", f"UPDATE SET v = {value}")
        return (
            f"MERGE INTO t USING (SELECT {low} AS n) s ON id = n WHEN MATCHED THEN {matched} "
            f"WHEN NOT MATCHED THEN INSERT (id, v) VALUES (n, {self._value(names, ['n'])})"
        )

    def statement(self) -> str:
        """Return a statement that a client sends. After a lock wait, it is retried as a whole."""
        match self.random.randrange(10):
            case 0:
                values = ", ".join([self._value([], ["id", "v"]) for _ in range(2)])
                return f"SELECT id, v, {values} FROM t WHERE {self._range([], 5)} ORDER BY id"
            case 1:
                first = f"DELETE FROM c WHERE {self._range([], 2)} RETURNING id"
                changed = self._one("t", "c")
                return f"WITH gone AS ({first}) UPDATE {changed} SET v = v + 1 WHERE {self._range([], 3)}"
        return self.change()

    def block(self) -> str:
        """Return a DO statement."""
        return f"DO $$ DECLARE y int := 3; r record; BEGIN {self._steps(['y'], 2)} END $$"
