"""The history behind the console's charts has the right rates and quantiles, and keeps one hour.

Method: add readings whose results can be computed by hand. tests/cluster/test_roles.py asks running nodes.
"""

from __future__ import annotations

from msgspec.structs import astuple

from deploy.server.monitoring.metric_history import Counters, MetricHistory
from journal.histogram import Histogram


def test_a_point_describes_only_its_interval() -> None:
    history, commits = MetricHistory(), Histogram((0.001, 0.004))
    commits.observe(0.0005)
    before = Counters(100, (7, 7, 7, 7), commits.buckets)
    for seconds in (0.002, 0.002, 0.002, 60):
        commits.observe(seconds)
    after = Counters(110, (47, 37, 27, 12), commits.buckets, lock_waiting=1)
    history.add(before, after)
    history.add(after, after._replace(monotonic_seconds=115))
    # The median is the second of three values from 1 to 4 ms. A quantile beyond the last bound is that bound.
    assert [astuple(point)[1:] for point in history.points] == [(4, 3, 2, 0.5, 3, 4, 1), (0, 0, 0, 0, None, None, 1)]


def test_only_the_last_hour_is_kept() -> None:
    history = MetricHistory()
    for count in range(1000):
        history.add(Counters(0, (0, 0, 0, 0), []), Counters(5, (5 * count, 0, 0, 0), []))
    assert [point.writes for point in history.points] == list(range(280, 1000))
