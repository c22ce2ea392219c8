r"""A generated test that no function, operator or cast stops a node: `python -m tests.hostile --minutes 30`.

For each registered signature, the generator finds small arguments that the function accepts. It replaces each of them
with every pathological shape of its type, at a moderate size, and repeats the slowest calls with large sizes. An
ordinary role makes the calls on a real node under a short statement_timeout, in a query, a DO block, a trigger, a
cursor or a utility command. Meanwhile a second session sends one query after another. These are findings:

    stall      the event loop has used `STALL_SECONDS` of CPU time while one of those queries was waiting
    timeout    the statement has outlasted its timeout by `LATE_SECONDS`, not counting waits for a CPU
    memory     the peak resident memory of the node has exceeded memory_bytes
    error      an internal error, or a lost connection

The node's address space is limited, so that a faulty build cannot exhaust the memory of the machine.
"""

from __future__ import annotations

import argparse
import random
import re
import resource
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any

import psycopg

from frontend.builtin import procs, registry
from frontend.builtin.extensions import EXTENSIONS
from frontend.sql import functions
from tests.server import Server

MEMORY_BYTES = 1 << 30
TIMEOUT_MS = 250
STALL_SECONDS = 2.0
LATE_SECONDS = 10.0
PROBE_BYTES, PROBE_MS = 16_000, 50
SIZES = (8_000, 250_000, 500_000, 1_000_000, 1_000_000, 30_000_000)
"""The sizes of arguments. One or two together are just below a limit of `frontend.evaluation.large_values`."""
STORED_BYTES_MAX = 2_000_000


class Finding(Exception):
    """A statement has harmed the node."""


class WatchedNode:
    """A node, and a session of an ordinary role whose statements are watched."""

    def __init__(self, checkout: Path | None = None, stall_seconds: float = STALL_SECONDS) -> None:
        self.server = Server(memory_bytes=str(MEMORY_BYTES), locale="")
        self.server.checkout = checkout or self.server.checkout
        self._stall_seconds = stall_seconds
        self._threads = ThreadPoolExecutor(2)
        self._start()
        for name in EXTENSIONS:
            self._other.execute(f'CREATE EXTENSION IF NOT EXISTS "{name}"'.encode())
        self._other.execute("CREATE ROLE mal; GRANT ALL ON SCHEMA public TO mal; CREATE TYPE mood AS ENUM ('a', '1')")
        self.session.execute("SET ROLE mal")
        self.session.execute(SCHEMA)

    def _start(self) -> None:
        self.server.start()
        assert self.server.process is not None
        self._pid = self.server.process.pid
        resource.prlimit(self._pid, resource.RLIMIT_AS, (3 * MEMORY_BYTES, 3 * MEMORY_BYTES))
        self._other, self.session = self.server.connect(), self.server.connect(prepare_threshold=None)

    def close(self) -> None:
        """Kill the node and remove its directory."""
        self.server.kill()
        self._threads.shutdown()
        self.session.close()
        self._other.close()
        self.server.__exit__(None, None, None)

    def run(self, statement: str, timeout_ms: int = TIMEOUT_MS) -> str:
        """Run a statement and return its SQLSTATE, or "" if it succeeds. On a `Finding`, restart the node first."""
        try:
            self.session.execute(f"RESET ALL; SET statement_timeout = {timeout_ms}".encode())
            running = self._threads.submit(self.session.execute, statement.encode())
            self.watch(running, timeout_ms / 1000 + LATE_SECONDS)
            peak = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{self._pid}/status").read_text())
            if peak is not None and int(peak[1]) << 10 > MEMORY_BYTES:
                raise Finding(f"memory: {int(peak[1]) >> 10} MB")
            error = running.exception()
            sqlstate = "" if error is None else getattr(error, "sqlstate", None)
            if sqlstate is None or str(error).startswith("internal error") or self.session.closed:
                raise Finding(f"error: {str(error)[:200]}")

            # The next test's preparation must not fail because the machine is slow.
            if self.session.info.transaction_status == psycopg.pq.TransactionStatus.IDLE:
                self.session.execute("RESET statement_timeout")
        except (Finding, psycopg.OperationalError) as finding:
            self.server.kill()
            self._start()
            self.session.execute("SET ROLE mal")
            raise Finding(f"{finding}\n    {statement}") from None
        return sqlstate

    def watch(self, running: Future[Any], seconds_max: float) -> None:
        """Raise `Finding` if the node stalls before `running` is done, or if that takes longer than `seconds_max`."""
        if wait([running], 0.01).done:
            return
        elapsed = self.server.stopwatch()
        while not running.done():
            began, query = self.server.busy_seconds, self._threads.submit(self._other.execute, "SELECT 1")
            while True:
                is_answered = wait([query], 0.05).done
                if (stalled := self.server.busy_seconds - began) > self._stall_seconds:
                    raise Finding(f"stall: {stalled:.2f} s{'' if is_answered else ' or more'}")
                if elapsed() > seconds_max:
                    raise Finding("timeout")
                if is_answered:
                    break
            query.result()
            wait([running], 0.02)


# ── arguments ─────────────────────────────────────────────────────────────────────────────────────────────────────────

_WORDS = """
    a 1 g NFC NFKD hex base64 escape UTF8 LATIN1 sha256 aes bf $1$a day UTC YYYY 999 %s (a) english simple SELECT int4
    pg_class work_mem delete_key
"""
"""Small texts, among which most functions find the option or name that they need."""

SMALL = {
    **dict.fromkeys(("date", "timestamp", "timestamptz"), ["2000-01-01"]),
    **dict.fromkeys(("time", "timetz"), ["12:00"]),
    **dict.fromkeys(("json", "jsonb"), ['{"a": 1}', "[1]", '"all"']),
    **dict.fromkeys(("vector", "halfvec"), ["[1]"]),
    **dict.fromkeys(("inet", "cidr"), ["10.0.0.0/8"]),
    **dict.fromkeys(("macaddr", "macaddr8"), ["08:00:2b:01:02:03"]),
    **dict.fromkeys(("lseg", "line", "box", "path", "polygon"), ["(0,0),(2,3)"]),
    "earth": ["6378168"], "point": ["(1,1)"], "circle": ["<(1,1),1>"],
    "bool": ["t", "f"], "char": ["a"], "hstore": ["a=>1"], "jsonpath": ["$.**", "$[*]"], "pg_lsn": ["0/1"],
    "regconfig": ["english"], "regdictionary": ["simple"], "tid": ["(1,1)"], "uuid": ["0" * 32],
    "aclitem": ["mal=r/mal"], "tsquery": ["a", "a:*"], "tsvector": ["a:1"],
}  # fmt: skip
"""Small values by type. The default is 1."""


def _repeated(unit: str, before: str = "", after: str = "") -> str:
    return f"'{before}' || repeat('{unit}', #N / {len(unit)}) || '{after}'"


def _listed(item: str, separator: str, before: str = "", after: str = "") -> str:
    return f"(SELECT '{before}' || string_agg({item}, '{separator}') || '{after}' FROM generate_series(1, #N / 12) i)"


def _nested(opening: str, middle: str, ending: str) -> str:
    depth = f"least(#N / {len(opening + ending)}, 400)"
    return f"repeat('{opening}', {depth}) || '{middle}' || repeat('{ending}', {depth})"


_MARKS = _repeated("\u0301\u0316", "a")  # Canonical ordering must sort the whole run.
_UNITS = ("a", " ", "9", "a ", "%a", "_", "(a*)", "a?", "a|", ".*", "\\", "\\&", "%1$s", "<a ", "a-", "a.", "a@", '"')
_TEXTS = [
    *map(_repeated, (*_UNITS, "\ufdfa", "\U0001f600", "YYYY")),
    *(_MARKS, _repeated("a", after="b"), _listed("'w' || i", " "), _nested("(", "a", ")*")),
    *(
        "'(a*)*\\1b'",
        "'(a|aa)+(?=b)'",
        "'((a{1,200}){1,200}){1,200}'",
        "'[ab]*a([ab]{99}){9}c'",
        "'%' || #N || 's'",
        "'$2a$20$' || repeat('a', 22)",
    ),
]
_DOCUMENTS = [
    *(_repeated("1,", "[", "1]"), _repeated("[],", "[", "1]"), _repeated("a", '"', '"'), _repeated('"a",', "[", "1]")),
    *(_repeated("1e99999,", "[", "1]"), _repeated("9"), _nested("[", "1", "]"), _nested('{"a":', "1", "}")),
    *(_listed("i::text", ",", "[", "]"), _listed("""'"' || i || '":1'""", ",", "{", "}")),
]
_NUMBERS = ["repeat('9', least(#N, 131000))", "'1.' || repeat('7', least(#N, 16000))", "'1e-16000'", "'5000.5'", "#N"]
LARGE = {
    **dict.fromkeys(("text", "varchar", "bpchar", "citext"), _TEXTS),
    **dict.fromkeys(("json", "jsonb"), _DOCUMENTS),
    **dict.fromkeys(("bit", "varbit"), [_repeated("1"), _repeated("0", after="1")]),
    **dict.fromkeys(("int4", "int8"), ["#N", "-#N", "32000", "500000000", "2147483647"]),
    **dict.fromkeys(("vector", "halfvec"), ["'[' || repeat('1,', least(#N, 15999)) || '1]'"]),
    **dict.fromkeys(("date", "timestamp", "timestamptz"), ["'294276-01-01'", "'4713-01-01 BC'"]),
    **dict.fromkeys(("path", "polygon"), [_repeated("0,0,", after="0,0"), _listed("i || ',' || i % 2", ",")]),
    "cube": ["repeat('1,', 99) || '1'"],
    "numeric": _NUMBERS,
    "float8": ["1e308", "1e-300"],
    "interval": ["'1 microsecond'", "'178000000 years'"],
    "bytea": [_repeated("a"), _repeated("a", after="b"), _repeated("\\377"), _repeated("%a"), _MARKS],
    "jsonpath": [_repeated(".**", "$"), _repeated("+1", "1"), _repeated(",0 to last", "$[0", "]"), "'$.**.**.**.**'"],
    "tsvector": [_listed("'a' || i || ':' || i % 16000 + 1", " "), _listed("'a' || i", " ")],
    "tsquery": [_repeated("a:*|", after="a"), _repeated("a<->", after="a"), _listed("'a' || i", "&")],
    "hstore": [_listed("i || '=>1'", ","), _repeated("a", "a=>")],
    "ltree": ["repeat('a.', least(#N, 65000)) || 'a'"],
    "lquery": ["repeat('*.a.', least(#N / 4, 30000)) || 'b'", _repeated("a|", after="b")],
    "ltxtquery": [_repeated("a%|", after="b"), _repeated("!", after="a"), _nested("(", "a", ")")],
    "query_int": [_repeated("1&", after="1"), _repeated("!", after="1"), _listed("i::text", "|")],
    "nummultirange": [_listed("'[' || i || ',' || i || ']'", ",", "{", "}")],
    "numrange": [f"'[0,' || {number} || ']'" for number in _NUMBERS],
}
"""Expressions whose text is a large value of about #N bytes, or a small one that is expensive, by type."""

_ELEMENTS = ("text", "text", "int4", "numeric", "jsonb")
_STRINGS = ("text", "varchar", "bpchar", "citext", "name")

PLACES = {
    "query": "{0}",
    "block": "DO $do$ BEGIN PERFORM ({0}); END $do$",
    "trigger": "INSERT INTO triggered VALUES ($do${0}$do$)",
    "cursor": "DECLARE c CURSOR FOR {0}; FETCH c; CLOSE c",
    "command": "CREATE TEMPORARY TABLE made ON COMMIT DROP AS {0}",
    "nested command": "DO $do$ BEGIN CREATE TEMPORARY TABLE made ON COMMIT DROP AS {0}; END $do$",
}
"""Statements that evaluate a query."""

SCHEMA = """
    CREATE TABLE triggered (query text);
    CREATE FUNCTION run() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE NEW.query; RETURN NULL; END';
    CREATE TRIGGER run BEFORE INSERT ON triggered FOR EACH ROW EXECUTE FUNCTION run()
"""


def signatures() -> list[str]:
    """Return all registered functions that take arguments, and a cast from text to each of their types."""
    functions.load()
    tables = (registry.SCALARS, registry.SET_RETURNING, registry.AGGREGATES, registry.WINDOWS)
    found = {name for table in tables for name in table if procs.proc_by_signature(name) and "()" not in name}
    types = {name for signature in found for name in _types_of(signature) if not re.match("any|record|pg_node", name)}
    return sorted(found | {f"::{name}(text)" for name in types})


def _types_of(signature: str) -> list[str]:
    return signature[signature.index("(") + 1 : -1].split(",")


@cache
def _operators() -> dict[int, str]:
    return {operator.function: operator.symbol for operator in procs.all_operators()}


def _call(signature: str, arguments: Sequence[str]) -> str:
    """Return a query that calls the function, through its operator if it has one, and converts the result to text."""
    name, proc, rows = signature.partition("(")[0], procs.proc_by_signature(signature), ""
    if proc is None:
        return f'SELECT length({arguments[0]}::"{name[2:]}"::text)'
    schema, _, name = name.rpartition(".")
    name = f'{schema}."{name}"' if schema and schema not in EXTENSIONS else f'"{name}"'
    *first, last = arguments
    spread = "VARIADIC " if proc.variadic and _types_of(signature)[-1][0] == "_" else ""
    call = f"{name}({', '.join([*first, spread + last])})"
    if (symbol := _operators().get(proc.oid)) is not None:
        call = f"{''.join(first)} {symbol} {last}"
    if proc.kind != "f":
        rows = " FROM generate_series(1, 1000)"
        if proc.kind == "w":
            call += " OVER ()"
        elif (kind := procs.aggregate_by_oid(proc.oid).kind) != "n":
            call = f"{name}({last if kind == 'h' else ''.join(first)}) WITHIN GROUP (ORDER BY {last})"
    return f"SELECT sum(length(v::text)) FROM (SELECT {call} AS v{rows}) AS called"


class Generator:
    """Makes hostile calls on a node."""

    def __init__(self, node: WatchedNode, seed: int) -> None:
        self._node, self._chance = node, random.Random(seed)
        self.outcomes: Counter[str] = Counter()
        self._stored: dict[str, str] = {}
        self.accepted: dict[str, bool] = {}
        """For each signature that was tried, whether small arguments without an error have been found."""

    def attack(self, signature: str) -> None:
        """Call a function with every shape of each argument at `PROBE_BYTES`, and then with larger ones.

        The larger calls use the shapes that were slowest, alone and together, and random ones. Raises `Finding`.
        """
        chance = self._chance
        element = "numeric" if "range" in signature else chance.choice(_ELEMENTS)
        types = [self._concrete(name, element) for name in _types_of(signature)]
        small = self._accepted_arguments(signature, types)
        shapes = {place: found for place, name in enumerate(types) if (found := self._shapes(name))}
        if signature.startswith("::"):
            shapes[0] += [f"({text})::text" for text in LARGE.get(signature[2:].partition("(")[0], ())]
        if not shapes:
            return

        def call(chosen: dict[int, str], sizes: Sequence[int], place: str = "{0}") -> float:
            large = {index: self._value(shape, chance.choice(sizes)) for index, shape in chosen.items()}
            statement = place.format(_call(signature, [large.get(*given) for given in enumerate(small)]))
            began = time.monotonic()
            self.outcomes[self._node.run(statement, TIMEOUT_MS if len(sizes) > 1 else PROBE_MS) or "ok"] += 1
            return time.monotonic() - began

        seconds = {(index, shape): call({index: shape}, [PROBE_BYTES]) for index in shapes for shape in shapes[index]}
        ranked = sorted(seconds, key=seconds.__getitem__)
        some = chance.sample(ranked, min(2, len(ranked)))
        for chosen in (dict(ranked[-1:]), dict(ranked if len(shapes) > 1 and chance.random() < 0.5 else some)):
            call(chosen, SIZES, chance.choice([*PLACES.values()]))

    def _concrete(self, name: str, element: str) -> str:
        if name == "any":
            return self._chance.choice([*_ELEMENTS, "_text", "record"])
        special = {"anyrange": "numrange", "anymultirange": "nummultirange", "anyenum": "mood"}
        if name in special or not name.startswith("any"):
            return special.get(name, "varbit" if name == "bit" else name)
        return f"_{element}" if name.endswith("array") and "non" not in name else element

    def _accepted_arguments(self, signature: str, types: Sequence[str]) -> list[str]:
        """Return small arguments, if possible ones with which the call succeeds."""
        words = _WORDS.split()
        words = self._chance.sample(words, len(words) if {"text", "name"} & {*types} else 2)
        self.accepted.setdefault(signature, False)
        for word in words:
            arguments = [self._small(name, word) for name in types]
            if not self._node.run(_call(signature, arguments)):
                self.accepted[signature] = True
                break
        return arguments

    def _small(self, name: str, word: str = "a") -> str:
        if name == "record":
            return "ROW(1, 'a'::text)"
        if name[0] == "_":
            return f"ARRAY[{self._small(name[1:], word)}]"
        if name.endswith("multirange"):
            default = "{}"
        else:
            default = "empty" if name.endswith("range") else "1"
        text = word if name in _STRINGS else self._chance.choice(SMALL.get(name, [default]))
        return f"'{text}'::\"{name}\""

    def _shapes(self, name: str) -> list[str]:
        """Return the expressions for large values of a type, in terms of the size #N."""
        if name == "record":
            return [
                f"ROW(1, {shape})" for shape in self._chance.sample(self._shapes("text") + self._shapes("_text"), 4)
            ]
        if name[0] != "_":
            return [f"({shape})::text::{name}" for shape in LARGE.get(name, ())]
        element = name[1:]
        shapes = [f"array_fill({self._small(element)}, ARRAY[#N / 10])"]
        if element in LARGE:  # These arrays refer to one value many times.
            shapes += [f"array_fill({self._chance.choice(self._shapes(element))}, ARRAY[{n}])" for n in (1, 100, 9999)]
        if element in ("text", "int4", "numeric"):
            item = "i * 2305843009213693951.0" if element == "numeric" else f"i::{element}"  # Python's hash is 0.
            shapes.append(f"ARRAY(SELECT {item} FROM generate_series(1, #N / 16) i)")
        return shapes

    def _value(self, shape: str, size: int) -> str:
        """Return an expression for a value. One that is slow to build is stored, so that the call is reached."""
        is_quick = shape.endswith(("::text", "char", "::citext", "::varbit", "::int4", "::int8")) or "fill" in shape
        if "#N" not in shape or (is_quick and ("SELECT" not in shape or "fill" in shape)):
            return shape.replace("#N", str(size))
        value = shape.replace("#N", str(min(size, STORED_BYTES_MAX)))
        if value not in self._stored:
            table, self._stored[value] = f"stored{len(self._stored)}", value
            if not self._node.run(f"CREATE TABLE {table} AS SELECT {value} AS v", 8 * TIMEOUT_MS):
                self._stored[value] = f"(SELECT v FROM {table} /* {value.replace('*', '* ')} */)"
        return self._stored[value]


def rounds(chosen: Sequence[str], seed: int) -> Iterator[str]:
    """Yield the signatures for ever, each round in another order."""
    for number in count():
        yield from random.Random(f"{seed} {number}").sample(chosen, len(chosen))


def main() -> None:
    """Run for the given time, print the findings, and exit with status 1 if there are any."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--only", default="", help="a regular expression for the signatures")
    parser.add_argument("--checkout", type=Path, help="another build to test")
    parser.add_argument("--stall-seconds", type=float, default=STALL_SECONDS)
    options = parser.parse_args()
    chosen = [name for name in signatures() if re.search(options.only, name)]
    with closing(WatchedNode(options.checkout, options.stall_seconds)) as node:
        generator, began = Generator(node, options.seed), time.monotonic()
        outcomes = generator.outcomes
        for signature in rounds(chosen, options.seed):
            try:
                generator.attack(signature)
            except Finding as finding:
                outcomes["findings"] += 1
                print(f"after {time.monotonic() - began:.0f} s, {signature}: {finding}", flush=True)
            if time.monotonic() - began > 60 * options.minutes:
                break
    print(f"{outcomes.total()} calls: {dict(outcomes.most_common())}")
    print(
        f"{len(generator.accepted)} of {len(chosen)} signatures tried, {sum(generator.accepted.values())} with success"
    )
    sys.exit(outcomes["findings"] > 0)


if __name__ == "__main__":
    main()
