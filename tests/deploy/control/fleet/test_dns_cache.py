"""A name with several addresses leads to one that works, and a failure alone sends no node to another."""

from __future__ import annotations

import asyncio
from contextlib import closing
from unittest.mock import AsyncMock

import pytest

from deploy.control.fleet.dns_cache import DnsCache


def test_only_a_success_changes_the_address_that_nodes_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("deploy.control.fleet.dns_cache._look_up", lambda _: ["10.0.0.1", "fd00::1"])
    network = AsyncMock()
    network.connect.side_effect = [TimeoutError, "connection"]

    async def run() -> None:
        with closing(DnsCache(network)) as dns:
            with pytest.raises(TimeoutError):
                await dns.connect("host@east1", 7400, None)
            assert dns.addresses_of("east1")[0] == "10.0.0.1"
            await dns.connect("host@east1", 7400, None)
            assert dns.addresses_of("east1")[0] == "fd00::1"

    asyncio.run(run())
    assert [each.args[0] for each in network.connect.call_args_list] == ["host@10.0.0.1", "host@fd00::1"]
