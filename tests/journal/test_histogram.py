"""Tests that `Histogram` produces the same buckets as the Prometheus client for the same values.

An observation also takes a fraction of that client's CPU time. This depends on timing and is not tested; measure it
with `python -m timeit -s 'from journal.histogram import Histogram; h = Histogram()' 'h.observe(0.003)'`.
"""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import CollectorRegistry
from prometheus_client import Histogram as Reference

from journal.histogram import SECONDS, Histogram


@given(st.lists(st.sampled_from(SECONDS) | st.floats(0, 20)))
def test_it_counts_as_prometheus_does(values: list[float]) -> None:
    histogram = Histogram()
    reference = Reference("a", "b", buckets=SECONDS, registry=CollectorRegistry())
    for value in values:
        histogram.observe(value)
        reference.observe(value)
    (family,) = reference.collect()
    buckets = [(sample.labels["le"], sample.value) for sample in family.samples if sample.name == "a_bucket"]
    assert histogram.buckets == buckets
    assert histogram.total == next(sample.value for sample in family.samples if sample.name == "a_sum")
