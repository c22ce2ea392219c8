"""Records of a new type are durable, in a fleet of one and in a host's copy of the control state."""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path

from deploy.control.fleet.state import State
from deploy.control.service.fleet_keys import FleetKeys
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.tables import Changes, Table
from tests.deploy.control.fleet.one_host import one_host

COUNTS = Table("count", int)
KEY = bytes(32)
KEYS = FleetKeys((KEY,), KEY, KEY, (KEY,))


def test_concurrent_changes_are_serialized_and_durable(tmp_path: Path) -> None:
    settings = ServiceSettings(data_directory=str(tmp_path))

    async def run() -> None:
        async with one_host(settings) as (tables, _, _):

            def increment() -> Changes:
                return {("count", "a/b"): tables.read(COUNTS)["a/b"] + 1, ("count", "c"): None}

            await tables.change(lambda: {("count", "a/b"): 0, ("count", "c"): 0})
            await asyncio.gather(*[tables.change(increment) for _ in range(3)])
            assert tables.read(COUNTS) == {"a/b": 3}
        async with one_host(settings) as (tables, _, _):
            assert tables.read(COUNTS) == {"a/b": 3}

    asyncio.run(run())


def test_the_control_state_keeps_any_table(tmp_path: Path) -> None:
    with closing(State(tmp_path, KEYS)) as state:
        asyncio.run(state.apply(state.encode(1, {("count", "a/b"): 1, ("count", "c"): 2})))
    with closing(State(tmp_path, KEYS)) as state:
        assert state.read(COUNTS) == {"a/b": 1, "c": 2}
        asyncio.run(state.apply(state.encode(2, {("count", "a/b"): 3, ("count", "c"): None})))
        assert state.read(COUNTS) == {"a/b": 3}
