"""What the service keeps of its clusters' reports: logins in the audit log, and metrics in memory.

The service adds up the counters itself. They therefore outlast a cluster's sleep, and reading them wakes nothing.
"""

from __future__ import annotations

import math
from collections import defaultdict

from msgspec.structs import replace

from deploy.control.service.audit import LOGINS_FILE_NAME, AuditLog, Entry, Identity
from deploy.control.service.channel import (
    COUNTERS,
    GAUGES,
    HOST_COUNTERS,
    LOGINS_MAX,
    OPERATOR_GAUGES,
    Activity,
    Login,
    Series,
)
from deploy.control.service.clusters import SYSTEM, cluster_of
from deploy.control.service.settings import ServiceSettings
from deploy.server.monitoring.metrics import METRICS
from frontend.wire.auth.iam import action_for
from journal.histogram import Histogram

SERIES_MAX = 200
"""Limit on the counters of one cluster, and on its gauges. A tenant can raise errors with any SQLSTATE."""
_OTHER_ERRORS: Series = ("boreal_errors_total", (("sqlstate", "other"),))
_METRICS = {name: metric for metric in METRICS for name in metric.series}
_BUCKETS = {(("le", bound),) for bound, _ in Histogram().buckets}


def _of(samples: list[tuple[Series, float]], names: tuple[str, ...]) -> list[tuple[Series, float]]:
    """Return the valid samples of some metrics. A process that a tenant has taken over must not spoil a scrape."""
    return [
        ((name, labels), value)
        for (name, labels), value in samples
        if name in _METRICS and _METRICS[name].name in names and 0 <= value < math.inf
        if (
            labels in _BUCKETS if name.endswith("_bucket") else tuple(key for key, _ in labels) == _METRICS[name].labels
        )
    ]


class ClusterActivity:
    """The reports of all clusters since the service started. `totals` has the `HOST_COUNTERS`."""

    def __init__(self, settings: ServiceSettings) -> None:
        self._region = settings.region
        self._audit = AuditLog(settings.directory, settings.audit_bytes_max, name=LOGINS_FILE_NAME)
        self._counters: defaultdict[str, dict[Series, float]] = defaultdict(dict)
        self.totals: defaultdict[Series, float] = defaultdict(float)
        self._gauges: dict[str, dict[Series, float]] = {}

    async def record(self, identifier: str, account: str, activity: Activity) -> None:
        """Apply a report from the process of a cluster."""
        counters = self._counters[identifier]
        for series, increase in _of(activity.increases, HOST_COUNTERS):
            self.totals[series] += increase
        for series, increase in _of(activity.increases, COUNTERS):
            if series not in counters and len(counters) >= SERIES_MAX and series[0] == _OTHER_ERRORS[0]:
                series = _OTHER_ERRORS
            if series in counters or len(counters) < SERIES_MAX or series == _OTHER_ERRORS:
                counters[series] = counters.get(series, 0) + increase
        self._gauges[identifier] = dict(_of(activity.gauges, GAUGES + OPERATOR_GAUGES)[:SERIES_MAX])
        # The hosts log in to the system cluster for every read of the control state.
        logins = [each for each in activity.logins[:LOGINS_MAX] if identifier != SYSTEM or each[0].reason]
        await self._audit.write(*(self._entry(identifier, account, *each) for each in logins))

    def values(self, identifier: str, gauges: tuple[str, ...]) -> dict[Series, float]:
        """Return a copy of a node's counters, and of the gauges with these names."""
        last = self._gauges.get(identifier, {})
        return self._counters.get(identifier, {}) | {series: last[series] for series in last if series[0] in gauges}

    def forget(self, identifier: str) -> None:
        """Discard the metrics of a cluster that has been removed."""
        self._counters.pop(identifier, None)
        self._gauges.pop(identifier, None)

    def _entry(self, identifier: str, account: str, login: Login, count: int) -> Entry:
        is_known = login.principal or not login.reason
        return replace(
            Entry.now("dsql.amazonaws.com", action_for(login.role), self._region, login.address),
            read_only=True,
            user_identity=Identity(arn=login.principal) if is_known else None,
            request_parameters={"identifier": cluster_of(identifier), "role": login.role, "database": login.database},
            error_code="AccessDenied" if login.reason else None,
            error_message=login.reason or None,
            event_count=count,
            recipient_account_id=account,
        )
