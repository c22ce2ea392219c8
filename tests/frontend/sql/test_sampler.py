"""Test that ANALYZE holds a bounded amount of computed index keys, by counting the calls of a stand-in expression."""

from __future__ import annotations

from unittest.mock import Mock, patch

from frontend.sql.ddl.maintenance import sampler
from frontend.sql.planner.sampling import IndexedExpression
from frontend.types import oids
from storage.catalog.objects import Table


def test_large_index_keys_end_the_sample() -> None:
    compute = Mock(return_value=("x" * (sampler.SAMPLE_BYTES_MAX // 4),))
    sample = sampler.Sampler(Table(oid=1, name="t", schema=1, storage=1, columns=()), None)
    sample.take([(b"", b"")] * 20)
    with (
        patch.object(sampler, "table_decoder"),
        patch.object(sample, "_indexed_expressions", return_value=[(IndexedExpression(oids.TEXT, "x"), compute)]),
    ):
        list(sample.analyze())
    assert compute.call_count == 5
