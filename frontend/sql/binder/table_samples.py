"""Binding of TABLESAMPLE, as plan nodes above the scan of the whole table and its row-level security.

    BERNOULLI, SYSTEM   Limit(OFFSET NULL; checks arguments) ◀── Filter(draws a number for each row) ◀── scan
    SYSTEM_ROWS         Limit(count) ◀── Sort(by a random number) ◀── scan

There are no pages, so SYSTEM is BERNOULLI. The Limit also keeps the statement's own conditions above the sample.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from frontend.builtin.lookup import functions_named
from frontend.builtin.registry import SAMPLE_DRAW, SAMPLE_LIMIT, SAMPLE_SEED
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.calls import note_call
from frontend.sql.binder.coercion import to_specific
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.operations import call_by_name
from frontend.sql.binder.resolution import Candidate
from frontend.sql.binder.scopes import TableSource
from frontend.sql.binder.statement import Query, reference
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import is_volatile
from frontend.types import oids

_HANDLER_TYPE = 3310  # tsm_handler


def bind_sample(query: Query, source: TableSource, node: ast.TableSample) -> Callable[[logical.Plan], logical.Plan]:
    """Return a function that adds the sampling to the source's scan. Raise 42704 or 2202H for an invalid clause."""
    binding, name, position = query.binding, ".".join(node.method.names), node.method.position
    procs = functions_named(binding.catalog, binding.search_path, node.method.names)
    handler = next((each for each in procs if each.result_type == _HANDLER_TYPE), None)
    if handler is None:
        raise SqlError("42704", f"tablesample method {name} does not exist", position=position)
    if len(node.arguments) != 1:
        message = f"tablesample method {name} requires 1 argument, not {len(node.arguments)}"
        raise SqlError("2202H", message, position=position)
    counts_rows = handler.source == "system_rows"
    if counts_rows and node.repeatable is not None:
        raise SqlError("0A000", f"tablesample method {name} does not support REPEATABLE", position=position)
    note_call(binding, Candidate(handler, ()), (), position)
    binding.functions.add(handler.oid)
    sets_before = len(query.set_returning)
    with query.clause("function in FROM"):
        size = to_specific(
            binding, bind(query, node.arguments[0]), oids.INT8 if counts_rows else oids.FLOAT4, "TABLESAMPLE"
        )
        seed = [
            to_specific(binding, bind(query, each), oids.FLOAT8, "REPEATABLE") for each in [node.repeatable] if each
        ]
    if len(query.set_returning) > sets_before:
        raise SqlError("42804", "argument of TABLESAMPLE must not return a set", position=node.arguments[0].position)
    if not counts_rows and is_volatile((size, *seed)):
        raise unsupported("a volatile argument of TABLESAMPLE", position=position)
    random = call_by_name(binding, "random", (), [])
    count = replace(random, type=oids.INT8, signature=SAMPLE_LIMIT, arguments=(size, *seed), strict=False)
    if seed:  # The samples of many seeds identify a row's key.
        source.require_row_keys()
    else:  # An uncorrelated subquery runs once, so a scan that is repeated for each outer row keeps its sample.
        columns, chosen = (query.column("seed", oids.FLOAT8),), replace(random, signature=SAMPLE_SEED)
        plan = logical.Project(columns=columns, input=logical.OneRow(columns=()), expressions=(chosen,))
        seed = [logical.ScalarSubquery(type=oids.FLOAT8, plan=plan)]
    key = reference(source.use(logical.ROW_KEY))
    draw = replace(random, signature=SAMPLE_DRAW, arguments=(*seed, key), strict=True)
    if counts_rows:
        return partial(_shuffled, query.column("draw", oids.FLOAT8), draw, count)
    return partial(_filtered, call_by_name(binding, "float84lt", (oids.FLOAT8, oids.FLOAT4), [draw, size]), count)


def _filtered(draw: logical.Expression, check: logical.Expression, scan: logical.Plan) -> logical.Plan:
    kept = logical.Filter(columns=scan.columns, input=scan, condition=draw)
    return logical.Limit(columns=scan.columns, input=kept, count=None, offset=check)


def _shuffled(
    column: logical.Column, random: logical.Expression, count: logical.Expression, scan: logical.Plan
) -> logical.Plan:
    columns, own = (*scan.columns, column), tuple(map(reference, scan.columns))
    plan: logical.Plan = logical.Project(columns=columns, input=scan, expressions=(*own, random))
    plan = logical.Sort(columns=columns, input=plan, keys=(logical.SortKey(expression=reference(column)),))
    plan = logical.Limit(columns=columns, input=plan, count=count, offset=None)
    return logical.Project(columns=scan.columns, input=plan, expressions=own)
