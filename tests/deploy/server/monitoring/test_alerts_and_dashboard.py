"""The shipped Prometheus alerts and Grafana dashboard are valid and use only metrics that Boreal exports.

Method: PromQL is parsed with Greptime's parser. The dashboard is round-tripped through Grafana's own model, which drops
any field that it does not know. tests/deploy/control/fleet/test_monitoring.py runs a real Prometheus.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Iterator
from typing import Any

import pytest
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models.dashboard import Dashboard
from promql_parser import Expr, VectorSelector, parse, walk

from deploy.control.service.channel import COUNTERS, GAUGES, HOST_COUNTERS, OPERATOR_GAUGES
from deploy.control.service.metrics import SERVICE_GAUGES
from deploy.server.monitoring.alerts import ALERTS
from deploy.server.monitoring.dashboard import dashboard, dashboard_file
from deploy.server.monitoring.metrics import METRICS

SERIES = {name: metric for metric in METRICS for name in metric.series}


def selectors(expression: str) -> list[VectorSelector]:
    """Return the vector selectors of a PromQL expression, after substituting Grafana's variables."""
    found: list[VectorSelector] = []

    def visit(node: Expr) -> bool:
        if isinstance(node, VectorSelector):
            found.append(node)
        return True

    walk(parse(expression.replace("$__rate_interval", "1m").replace("$instance", ".*")), visit)
    return found


def panels() -> Iterator[dict[str, Any]]:
    return (panel for panel in dashboard()["panels"] if panel["type"] != "row")


QUERIES = [(alert.name, alert.expression) for alert in ALERTS]
QUERIES += [(panel["title"], target["expr"]) for panel in panels() for target in panel["targets"]]


@pytest.mark.parametrize(("name", "expression"), QUERIES)
def test_queries_use_only_existing_metrics(name: str, expression: str) -> None:
    asked = selectors(expression)
    assert asked
    assert {selector.name for selector in asked} <= {*SERIES, *SERVICE_GAUGES, "up"}


OF_THE_HOST = (
    "boreal_disk_size_bytes", "boreal_disk_free_bytes", "boreal_disk_room_bytes", "boreal_disk_until_full_seconds",
    "boreal_certificate_expires_timestamp_seconds", "boreal_backup_timestamp_seconds", "boreal_backup_overdue",
)  # fmt: skip
"""The metrics of a node that a host measures itself."""


@pytest.mark.parametrize(("name", "expression"), QUERIES)
def test_a_fleet_exports_the_metrics_of_each_query(name: str, expression: str) -> None:
    asked = {SERIES[each.name].name for each in selectors(expression) if each.name in SERIES}
    assert asked <= {*COUNTERS, *HOST_COUNTERS, *GAUGES, *OPERATOR_GAUGES, *OF_THE_HOST}


def test_names_are_unique() -> None:
    assert len({alert.name for alert in ALERTS}) == len(ALERTS)
    assert len({panel["title"] for panel in panels()}) == len(list(panels()))


def missing(written: Any, read: Any, path: str = "") -> Iterator[str]:
    """Yield the path of each value in `written` that is missing or different in `read`."""
    if isinstance(written, dict):
        for key, value in written.items():
            if isinstance(read, dict) and key in read:
                yield from missing(value, read[key], f"{path}.{key}")
            else:
                yield f"{path}.{key}"
    elif isinstance(written, list):
        if not isinstance(read, list) or len(read) != len(written):
            yield path
        else:
            for place, (one, other) in enumerate(zip(written, read, strict=True)):
                yield from missing(one, other, f"{path}[{place}]")
    elif written != read:
        yield path


def unknown_to_grafana(written: dict[str, Any]) -> list[str]:
    read = json.loads(JSONEncoder().encode(Dashboard.from_json(copy.deepcopy(written))))
    return list(missing(written, read))


def test_grafana_knows_everything_in_the_dashboard() -> None:
    register_default_plugins()
    made = json.loads(dashboard_file())
    assert not unknown_to_grafana(made)
    made["panels"][1]["targets"][0]["legend"] = "a"
    made["panels"][1]["unit"] = "a"
    assert unknown_to_grafana(made) == [".panels[1].targets[0].legend", ".panels[1].unit"]
