"""Goal: operators spill to disk when their data does not fit in memory, and spilling never changes the result.

Method: each statement runs twice on one database: once with enough memory, and once with a limit of one byte, so that
each operator spills all its data at every memory check. Both runs must return identical rows in the same order. The
rows are random and cover all comparable types. Leaked files are detected through the file descriptors of the test
process.
"""

from __future__ import annotations

import errno
import gc
import os
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from frontend.builtin.registry import AGGREGATES as AGGREGATE_TABLE
from frontend.errors import SqlError
from frontend.sql.executor import temporary_files
from frontend.sql.executor.spilling import Records, SpilledRows
from frontend.sql.executor.state import WORK_BYTES_MAX
from frontend.sql.executor.temporary_files import TemporaryFile, TemporaryFiles
from storage.catalog.bootstrap import bootstrap_catalog
from tests.frontend.sql.engine import Engine

pytestmark = pytest.mark.slow

ROWS = 540

TYPES = {  # type name → expression over the integer n; equal values may print differently
    "boolean": "n % 2 = 0",
    "int8": "n * 3000000000",
    "numeric": "case n % 9 when 0 then 'NaN' when 1 then '-infinity' else round(n / 4.0, (n % 3)::int) end::numeric",
    "float8": "case n % 9 when 0 then 'NaN' when 1 then '-0' when 2 then 0 else n / 7.0 end::float8",
    "text": "repeat(chr((96 + n % 20)::int), (n % 300)::int)",
    "bpchar": "repeat('x', (n % 4)::int)::char(5)",
    "bytea": "decode(lpad(to_hex(n), 8, '0'), 'hex')",
    "date": "case when n % 9 = 0 then 'infinity' else date '2000-01-01' + n::int end",
    "timestamptz": "timestamptz '1999-12-31 23:00+00' + n * interval '1 hour'",
    "timetz": "('12:00+0' || n % 9)::timetz",
    "interval": "case when n % 2 = 0 then n / 2 * interval '1 month' else n / 2 * interval '30 days' end",
    "uuid": "lpad(n::text, 32, '0')::uuid",
    "inet": "('10.0.0.' || n % 250)::inet",
    "jsonb": "jsonb_build_object('a', n % 20, 'b', jsonb_build_array(null, n % 2 = 0, 'x'))",
    "array": "array[[n % 5, null], [n % 3, 7]]",
    "range": "int4range((n % 9)::int, (n % 9 + n % 4)::int)",
    "multirange": "nummultirange(numrange(n % 5, n % 5 + 1.5), numrange(50, null))",
    "record": "row(n % 7, 'x' || n % 3, null::int)",
    "varbit": "(n % 9)::int::bit(8)::varbit",
}

STATEMENTS = (
    "select c, n from t order by c desc, n % 3",
    "select c, n % 3 m from t order by c nulls first, m desc limit 300",
    "select c, count(*), sum(n), array_agg(n), count(distinct n % 5) filter (where n > 20) from t group by c",
    "select distinct c from t",
    "select distinct on (c) c, n from t",
    "select t.c, t.n, u.n from t join u on t.c = u.c",
    "select t.n, u.c from t left join u on t.c = u.c and u.n % 2 = 0",
    "select t.c, u.n from t full join u on t.c = u.c and t.n < 100",
    "select n from t where exists (select from u where u.c = t.c)",
    "select n from t where not exists (select from u where u.c = t.c and u.n <> t.n)",
    "select c from t union select c from u",
    "select c from t intersect all select c from u",
    "select c from t except select c from u",
    "select c, rank() over (order by c), lag(n) over (partition by n % 5 order by c, n) from t",
    (
        "select n, sum(n) over w, count(c) over w, dense_rank() over w, row_number() over w from t window w as "
        "(partition by n % 3 order by c)"
    ),
    (
        "select n, max(n) over (order by c rows unbounded preceding), string_agg(n::text, ',') filter (where n < 30) "
        "over (partition by c) from t"
    ),
    "select x.c, y.n from t x, u y where x.n < y.n and y.n < 20",
    "select t.n, u.n from t left join u on t.n > u.n + 300",
    "select array(select c from t), n from u where n < 10",
)

AGGREGATES = (
    "count(*)", "sum(n)", "avg(n)", "avg(n::int)", "min(x)", "max(x::numeric)", "sum(x)", "sum(x::numeric)",
    "avg(x::numeric)", "sum(x::real)", "avg(x)", "sum(n * interval '1 day')", "avg(n * interval '1 day')",
    "max(n::text::bpchar)", "min(array[n, 3])", "any_value(n)", "bool_and(n > 2)", "bool_or(n > 2)", "every(n > 0)",
    "bit_and(n)", "bit_or(n::int)", "bit_xor(n::int::bit(9))", "string_agg(n::text, ',')",
    "string_agg(n::text::bytea, ',')", "array_agg(x)", "array_agg(array[n])", "stddev(n)", "variance(x::numeric)",
    "var_pop(x)", "corr(x, n)", "regr_slope(x, n)", "regr_count(x, n)", "covar_samp(x, n)", "json_agg(n)",
    "jsonb_agg(x)", "json_object_agg(n, x)", "jsonb_object_agg(n, x)", "range_agg(int8range(n, n + 2))",
    "range_intersect_agg(int8range(0, n))", "count(distinct n % 9)", "sum(distinct n)",
    "string_agg(distinct n::text, ',')", "string_agg(distinct (n % 9)::text, '-' order by (n % 9)::text desc)",
    "array_agg(n order by x desc, n)", "array_agg(distinct n % 7)", "mode() within group (order by n % 9)",
    "percentile_cont(0.3) within group (order by x)", "percentile_disc(array[0.1, 0.9]) within group (order by n desc)",
    "percentile_cont(0.5) within group (order by n * interval '1 day')", "rank(40) within group (order by n)",
    "dense_rank(40) within group (order by n desc)", "percent_rank(40) within group (order by n)",
    "cume_dist(40) within group (order by n)",
)  # fmt: skip


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Engine:
    return Engine(tmp_path_factory.mktemp("view") / "v", bootstrap_catalog())


def nameless_files() -> Counter[str]:
    """Return the deleted files that this process has open."""
    targets = []
    for entry in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # the descriptor used to list the directory is already closed
            targets.append(os.readlink(f"/proc/self/fd/{entry}"))
    return Counter(target for target in targets if target.endswith(" (deleted)"))


@pytest.fixture(autouse=True)
def no_file_stays() -> Iterator[None]:
    before = nameless_files()
    yield
    gc.collect()  # caught exceptions form reference cycles
    assert not nameless_files() - before  # The collection may also close files of earlier tests.


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> list[TemporaryFile]:
    """Return a list that gains one element whenever a temporary file starts a new part."""
    found: list[int] = []
    begin = TemporaryFile._begin_part

    def begin_counted(file: TemporaryFile) -> None:
        found.append(1)
        begin(file)

    monkeypatch.setattr(TemporaryFile, "_begin_part", begin_counted)
    return found  # type: ignore[return-value]


def run(engine: Engine, sql: str, work_bytes_max: int) -> Any:
    engine.work_bytes_max = work_bytes_max
    try:
        return engine.run(sql).rows
    except SqlError as error:
        return error.sqlstate, error.message
    finally:
        engine.work_bytes_max = WORK_BYTES_MAX


@pytest.mark.parametrize("kind", TYPES)
def test_spilling_does_not_change_results(engine: Engine, opened: list[TemporaryFile], kind: str) -> None:
    chance = random.Random(f"{kind} 3")
    factor, modulus, missing = chance.randrange(1, 999), chance.randrange(50, 400), chance.randrange(5, 30)
    values = (
        f"select n, case when n % {missing} > 0 then {TYPES[kind]} end c from (select i * {factor}::int8 % {{}} n from "
        f"generate_series(1, {ROWS}) i) s"
    )
    tables = (
        f"with t as materialized ({values.format(modulus)}), u as materialized ({values.format(modulus + 40)} where n "
        "% 3 = 0) "
    )
    for sql in chance.sample(STATEMENTS, 4):
        text = tables + sql
        expected = run(engine, text, WORK_BYTES_MAX)
        opened.clear()
        assert run(engine, text, 1) == expected, sql
        assert opened, sql


@pytest.mark.long
def test_every_aggregate_on_disk(engine: Engine) -> None:
    """Test one group, many groups and grouping sets. The aggregate registry is checked so that none is missed."""
    known = {signature.partition("(")[0].removeprefix("citext.") for signature in AGGREGATE_TABLE}
    of_one_kind = {"var_samp", "stddev_samp", "stddev_pop", "covar_pop"}
    of_one_kind |= {name for name in known if name.startswith("regr_") or name.endswith(("_strict", "_unique"))}
    known -= {"vector.sum", "vector.avg"}  # They need their extension: see tests/compat/test_pgvector.py.
    assert known - of_one_kind <= {text.partition("(")[0] for text in AGGREGATES}
    rows = f"(select i * 37 % 199 n, i * 37 % 199 / 7.0::float8 x, i % 83 g from generate_series(1, {ROWS}) i) s"
    for start in range(0, len(AGGREGATES), 9):
        calls = ", ".join(AGGREGATES[start : start + 9])
        for tail in ("", "group by g", "group by grouping sets ((g), (g % 5), ())"):
            sql = f"select {calls} from {rows} {tail}"
            expected = run(engine, sql, WORK_BYTES_MAX)
            assert isinstance(expected, list), (sql, expected)
            assert run(engine, sql, 1) == expected, sql


def test_spilled_rows_support_random_access() -> None:
    """Access SpilledRows as cursors do, and compare it with a list."""
    chance = random.Random(5)
    rows, plain = SpilledRows(TemporaryFiles()), []
    for number in range(40):
        some = [(number, place) for place in range(chance.randrange(1, 900))]
        if number < 30:
            rows.store(some)
        else:
            rows.extend(some)
        plain += some
    assert list(rows) == plain
    assert rows.total == len(plain)
    for _ in range(100):
        low, high = sorted((chance.randrange(len(plain) + 5), chance.randrange(len(plain) + 5)))
        assert list(rows.between(low, high)) == plain[low:high]
    while plain:
        count = chance.randrange(1, 600)
        taken = rows.take_first(count)
        assert 0 < len(taken) <= count
        assert taken == plain[: len(taken)]
        del plain[: len(taken)]
    assert not rows.take_first(5)


def test_records_are_found_by_equal_keys() -> None:
    """1, 1.0 and Decimal(1) are the same key, as in a dict. The space of replaced values is reclaimed."""
    files = TemporaryFiles()
    records = Records(files)
    for number in range(30_000):
        records.add((number, str(number)), number)
    records.add(1.0, "float")
    records.add(True, "again")
    assert [value for _, value in sorted(records.find(1))] == ["float", "again"]
    for number in chance_numbers(30_000):
        assert [value for _, value in records.find((number, str(number)))] == [number]
        assert not list(records.find((number, "x")))
    for round_number in range(10):
        for number in range(300):
            records.replace(number, (number, str(number)), "x" * 20_000 + str(round_number))
        for _ in records.compact():
            pass
    assert files.bytes < 40 << 20
    assert [value[-1] for _, value in records.find((7, "7"))] == ["9"]


def chance_numbers(count: int) -> list[int]:
    return random.Random(3).sample(range(count), 500)


# ── limits and failures ─────────────────────────────────────────────────────────────────────────────────────────────


def test_a_file_whose_construction_was_preempted_can_be_finalized() -> None:
    TemporaryFile.__new__(TemporaryFile).__del__()


def test_temp_file_limit() -> None:
    files = TemporaryFiles()
    files.bytes_max = 100 << 10
    first, second = TemporaryFile(files), TemporaryFile(files)
    first.append(b"x" * 60_000)
    with pytest.raises(SqlError) as caught:
        second.append(b"x" * 60_000)
    assert (caught.value.sqlstate, caught.value.message) == (
        "53400",
        "temporary file size exceeds temp_file_limit (100kB)",
    )
    del first
    second.append(b"x" * 60_000)


@pytest.mark.parametrize(("number", "sqlstate"), [(errno.ENOSPC, "53100"), (errno.EIO, "58030")])
def test_disk_write_error_fails_the_statement(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, number: int, sqlstate: str
) -> None:
    def fail(*arguments: Any) -> int:
        raise OSError(number, os.strerror(number))

    sql = f"select i from generate_series(1, {ROWS}) i order by -i"
    with monkeypatch.context() as patched:
        patched.setattr(temporary_files.os, "pwrite", fail)
        assert run(engine, sql, 1)[0] == sqlstate
    assert len(run(engine, sql, 1)) == ROWS


def test_forked_process_spills_to_separate_files(tmp_path: Path) -> None:
    """Parent and child both keep the data from before the fork, and neither sees the other's later writes."""
    files = TemporaryFiles(tmp_path)
    rows = SpilledRows(files)
    rows.store([1, 2, 3])
    records = Records(files)
    for number in range(20_000):
        records.add(number, "first")
    process = os.fork()
    if not process:
        rows.store(["copy"] * 1000)
        for number in range(20_000):
            records.add(number, "copy")
        found = [[value for _, value in sorted(records.find(number))] for number in range(20_000)]
        is_right = list(rows) == [1, 2, 3] + ["copy"] * 1000 and found == [["first", "copy"]] * 20_000
        os._exit(0 if is_right else 1)
    rows.store([4, 5])
    for number in range(20_000):
        records.add(number, "second")
    assert [value for _, value in sorted(records.find(19_999))] == ["first", "second"]
    assert os.waitstatus_to_exitcode(os.waitpid(process, 0)[1]) == 0
    assert list(rows) == [1, 2, 3, 4, 5]
    assert not list(tmp_path.iterdir())
