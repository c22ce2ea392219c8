"""A fleet's scrapes are enough for all alerting rules and the dashboard, and alerts fire for real faults.

Method: the `prometheus` on PATH scrapes four hosts. Its rules are the shipped ones, each with `for: 3s`.
"""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import urllib3

from deploy.control.fleet.commands import SET_QUOTAS, ask
from deploy.server.monitoring.alerts import ALERTS, rules_file
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT
from loadtest.target import free_port
from tests.cluster.test_faults import small_disk
from tests.deploy.control.fleet.fleets import EAST, Fleet, until
from tests.deploy.control.fleet.test_growth import SETTINGS, Shop
from tests.deploy.server.monitoring.test_alerts_and_dashboard import QUERIES, selectors

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]
OF_GATEWAYS = {"boreal_remote_reads_total", "boreal_remote_reads_repeated_total"}


class Prometheus:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet, self._address = fleet, f"127.0.0.1:{free_port()}"
        self.instances = {n: each.addresses.api_url.removeprefix("http://") for n, each in fleet.services.items()}

    @contextlib.contextmanager
    def running(self) -> Iterator[Prometheus]:
        assert shutil.which("prometheus"), "install Prometheus, for example with `apt-get install prometheus`"
        root, key = self._fleet.root, self._fleet.services[0].new_key(actions=["dsql:GetFleet"])
        job = {"job_name": "fleet", "basic_auth": {"username": key.id, "password": key.secret}}
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [job | {"static_configs": [{"targets": list(self.instances.values())}]}],
        }
        (root / "prometheus.yml").write_text(json.dumps(config))
        (root / "alerts.yml").write_text(re.sub(r"for: \w+", "for: 3s", rules_file()))
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=series", "--log.level=warn"]
        with subprocess.Popen([*command, f"--web.listen-address={self._address}"], cwd=root) as process:
            try:
                yield self
            finally:
                process.kill()

    def get(self, path: str, **fields: str) -> Any:
        retries = urllib3.Retry(300, status_forcelist=[503], backoff_factor=0.1, backoff_max=1)
        url = f"http://{self._address}/api/v1/{path}"
        return urllib3.request("GET", url, fields=fields, retries=retries, timeout=100).json()["data"]

    def query(self, expression: str) -> list[dict[str, Any]]:
        expression = expression.replace("$__rate_interval", "1m").replace("$instance", ".*")
        return list(self.get("query", query=expression)["result"])

    def firing(self, name: str, **labels: str) -> list[str]:
        wanted = {"alertname": name, **labels}.items()
        alerts = [each for each in self.get("alerts")["alerts"] if each["state"] == "firing"]
        return [each["annotations"]["summary"] for each in alerts if wanted <= each["labels"].items()]

    @contextlib.contextmanager
    def expecting(self, *names: str, **labels: str) -> Iterator[None]:
        """Wait until some alerts are silent, run the block, and wait until they fire."""
        until(lambda: not any(self.firing(name, **labels) for name in names))
        began = time.monotonic()
        yield
        for name in names:
            while not (summaries := self.firing(name, **labels)):
                time.sleep(0.5)
            print(f"{name} after {time.monotonic() - began:.0f} s: {summaries[0]}", flush=True)


def test_prometheus_evaluates_every_rule_and_alerts_fire(tmp_path: Path) -> None:
    (target := tmp_path / "backups").mkdir()
    with (
        small_disk(tmp_path / "0", 4000) as resize,
        small_disk(tmp_path / "1", 4000),  # One of the two has a member.
        Fleet(tmp_path, *[EAST] * 4, backup_target=str(target), backup_seconds=15, **SETTINGS) as fleet,
        Prometheus(fleet).running() as prometheus,
    ):
        shop = Shop(fleet, fleet.client().create_cluster())

        # Some series come from storage nodes, which a cluster gets when it outgrows its account's share of a disk.
        ask(fleet.data(0), SET_QUOTAS, (DEFAULT_ACCOUNT, {"share_percent": 1}))
        shop.run("CREATE TABLE bulk AS SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 6000) g")
        shop.wait("storage nodes", lambda: shop.run("SELECT 1") and len(shop.extras("storage")) >= 2)
        ask(fleet.data(0), SET_QUOTAS, (DEFAULT_ACCOUNT, {"share_percent": 100}))
        with prometheus.expecting("BorealAccountNearQuota"):
            ask(fleet.data(0), SET_QUOTAS, (DEFAULT_ACCOUNT, {"clusters": 1}))
        missing = {each.name for _, query in QUERIES for each in selectors(query)} - OF_GATEWAYS
        with fleet.connect(0, shop.cluster) as session, session.transaction(force_rollback=True):
            session.pgconn.exec_(b"SELECT 1 / 0")
            while missing := {name for name in missing if not prometheus.query(name)}:
                print("waiting for", *sorted(missing), flush=True)
                time.sleep(5)
            for _, query in QUERIES:
                prometheus.query(query)
            awake_count = len(prometheus.query('{job="fleet"}'))
        until(lambda: not prometheus.query(f'boreal_cluster_awake{{cluster="{shop.cluster["identifier"]}"}}'))
        asleep_count = len(prometheus.query('{job="fleet"}'))
        print(f"{len(ALERTS)} rules; {awake_count} series, and {asleep_count} while the cluster sleeps", flush=True)

        with prometheus.expecting("BorealBackupOverdue", "BorealBackupFails"):
            target.rename(tmp_path / "lost")
            target.symlink_to("/dev/null")
        with prometheus.expecting("BorealDiskLow", instance=prometheus.instances[0]):
            resize(1100 + (shutil.disk_usage(fleet.data(0)).used >> 20))  # 100 MB more than the reserve
        until(lambda: prometheus.firing("BorealDiskFills", instance=prometheus.instances[0]))
        resize(4000)
        lost = max(fleet.hosts_of(shop.cluster["identifier"]))
        with prometheus.expecting("BorealHostLost", "BorealScrapeFails", "BorealClustersDegraded"):
            fleet.kill(lost)
        assert prometheus.firing("BorealHostLost", host=fleet.name(lost))
        ready = f"{fleet.services[0].addresses.api_url}/ready"
        until(lambda: urllib3.request("GET", ready, timeout=100).status == 200)
        with prometheus.expecting("BorealClustersUnavailable", kind="tenant"):
            fleet.kill(*fleet.services.keys() - {0})
        until(lambda: urllib3.request("GET", ready, timeout=100).status == 503)
        assert [each["health"] for each in prometheus.get("rules")["groups"][0]["rules"]] == ["ok"] * len(ALERTS)
