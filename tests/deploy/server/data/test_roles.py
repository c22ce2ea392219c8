"""No change of a member's roles, and no removal of old events, deletes the only copy of a row.

Method: the only member of a cluster runs in this process with a very short retention. The test plays the placer and
commits range maps itself, with a storage node that never answers.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path

import msgspec
import pytest

from deploy.server.data import retention
from deploy.server.data.verify import verify_directory
from deploy.server.data.view_consumer import RolesRefused, install_received_base, mark_damaged
from deploy.server.node.server import Node
from journal.event import Proposal, WriteKind
from journal.feeds.base_transfer import RECEIVED_FILES_NAME, write_received
from journal.runtime.host import SystemDisk
from storage.encoding import keys
from storage.encoding.bounds import ALL_KEYS, NO_KEYS, SYSTEM_KEYS, Bounds
from storage.ranges.placer import Placer
from storage.ranges.range_map import DURABLE_KEY, END_KEY, FIRST_KEY, RANGE_PREFIX, KeyRange, RangeReplica
from storage.view import StorageView
from tests.deploy.server.data.damage import fingerprint, flip, largest
from tests.member import load_member
from tests.server import free_port

FULL, WITHOUT_TABLES = "journal,storage,frontend", "journal"
ROW = keys.prefix(1000, 0) + b"row"
FILLER = keys.prefix(1000, 0) + b"filler"


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "CHECK_SECONDS", 0.05)
    monkeypatch.setattr(Placer, "run", lambda _: asyncio.sleep(0))


class Member:
    """A data directory, and the member that runs in it."""

    def __init__(self, directory: Path, port: int = 0) -> None:
        self.directory = directory
        self.port = port or free_port()

    @asynccontextmanager
    async def running(self, roles: str) -> AsyncIterator[None]:
        settings = {
            "data_directory": self.directory,
            "members": f"n1=127.0.0.1:{self.port}",
            "node_name": "n1",
            "peer_tls": "off",
            "roles": roles,
            "pg_port": 0,
            "http_port": 0,
            "election_ms": 100,
            "heartbeat_ms": 20,
            "join_seconds": 120,
            "conflict_window_seconds": 1,
            "journal_segment_bytes": 64 << 10,
            "retention_hours": 1e-4,
            "journal_retention_hours": 1e-4,
        }
        self.node = Node(load_member(None, {f"BOREAL_{key.upper()}": str(v) for key, v in settings.items()}, {}))
        await self.node.start()
        try:
            yield
        finally:
            await self.node.stop()

    async def put(self, key: bytes, value: bytes) -> int:
        replica = self.node.replica
        write = (key, value, int(WriteKind.UNCHECKED))
        verdict = await replica.submit(Proposal(replica.transaction_ids.next(), replica.frontier.commit_ts, [write]))
        assert verdict.committed, verdict
        return verdict.position

    async def put_range(self, state: str, *, is_leaving: bool = False) -> int:
        key_range = KeyRange(FIRST_KEY, END_KEY, (RangeReplica("s1", state, is_leaving),))  # type: ignore[arg-type]
        return await self.put(RANGE_PREFIX + FIRST_KEY, msgspec.msgpack.encode(key_range))

    async def write_until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(120):
            while not condition():
                await self.put(FILLER, os.urandom(30_000))
                await asyncio.sleep(0.1)

    @property
    def begins(self) -> int:
        return self.node.replica.events.first_position

    @property
    def held_by(self) -> str:
        assert self.node.retention is not None
        return self.node.retention.kept.held_by

    def stored(self, name: str) -> tuple[Bounds, bytes | None]:
        """Return the bounds of the stopped member's storage view or base snapshot, and its value of `ROW`."""
        with closing(StorageView(self.directory / name, bounds=NO_KEYS)) as view:
            return view.bounds, view.store.get(ROW, view.snapshot)

    async def refuses(self, roles: str, message: str) -> None:
        with pytest.raises(RolesRefused, match=message):
            async with self.running(roles):
                pass


def test_a_member_without_tables_or_storage_nodes_keeps_all_events_and_can_replay_them(tmp_path: Path) -> None:
    async def work() -> None:
        member = Member(tmp_path)
        async with member.running(WITHOUT_TABLES):
            await member.put(ROW, b"kept")
            await member.write_until(lambda: "the lack of storage nodes" in member.held_by)
            # The first storage node has replayed part of the journal, but may still run out of space and give up.
            await member.put(DURABLE_KEY, (await member.put_range("building")).to_bytes(8))
            await member.write_until(lambda: "no storage node serves" in member.held_by or member.begins > 1)
            assert member.begins == 1
        assert member.stored("view") == (SYSTEM_KEYS, None)
        async with member.running(FULL):
            pass
        assert member.stored("view") == (ALL_KEYS, b"kept")

    asyncio.run(work())


def test_a_full_member_gives_up_its_tables_only_to_serving_replicas(tmp_path: Path) -> None:
    async def work() -> None:
        member = Member(tmp_path / "data")
        whole = (ALL_KEYS, b"kept")
        async with member.running(FULL):
            await member.put(ROW, b"kept")
            await member.write_until(lambda: member.begins > 1)
        await member.refuses(WITHOUT_TABLES, "it had no ranges")
        shutil.rmtree(member.directory / "view")  # now only the base snapshot has the row
        await member.refuses(WITHOUT_TABLES, "it had no ranges")
        async with member.running(FULL):
            await member.put_range("building")
        await member.refuses(WITHOUT_TABLES, "no storage node served the range")
        async with member.running(FULL):
            await member.put_range("serving", is_leaving=True)  # on a node that has been lost
        await member.refuses(WITHOUT_TABLES, "no storage node served the range")
        assert member.stored("view") == member.stored("base") == whole

        async with member.running(FULL):
            await member.put_range("serving")
        shutil.copytree(member.directory / "base", tmp_path / "whole")
        beginning = member.node.replica.events.beginning
        async with member.running(WITHOUT_TABLES):
            pass
        assert member.stored("view") == member.stored("base") == (SYSTEM_KEYS, None)

        # After a crash between the two steps, the base snapshot still has the tables.
        crashed = Member(shutil.copytree(member.directory, tmp_path / "crashed"), member.port)
        shutil.rmtree(crashed.directory / "base")
        shutil.copytree(tmp_path / "whole", crashed.directory / "base")
        async with crashed.running(FULL):
            pass
        assert crashed.stored("view") == whole

        await member.refuses(FULL, "cannot rebuild them")
        mark_damaged(member.directory)
        async with member.running(WITHOUT_TABLES):
            begins = member.begins
            await member.write_until(lambda: len(member.node.replica.events.beginnings()) > 3)
            durable = member.node.replica.events.beginnings()[1].position
            await member.write_until(lambda: "the storage nodes" in member.held_by)
            assert member.begins == begins
            await member.put(DURABLE_KEY, durable.to_bytes(8))
            await member.write_until(lambda: member.begins > durable and f"position {durable} " in member.held_by)
            assert member.begins == durable + 1
        report = verify_directory(member.directory)
        assert (report.ok, report.has_tables, report.base) == (True, False, durable)

        # A damaged base snapshot from another member replaces nothing.
        before = fingerprint(member.directory)
        flip(largest(shutil.copytree(tmp_path / "whole", member.directory / RECEIVED_FILES_NAME)))
        write_received(SystemDisk(), str(member.directory), beginning)
        install_received_base(SystemDisk(), member.directory, has_tables=False)
        assert fingerprint(member.directory) == before

        joining = Member(tmp_path / "joining")
        shutil.copytree(tmp_path / "whole", joining.directory / RECEIVED_FILES_NAME)
        write_received(SystemDisk(), str(joining.directory), beginning)
        install_received_base(SystemDisk(), joining.directory, has_tables=False)
        assert joining.stored("view") == joining.stored("base") == (SYSTEM_KEYS, None)

    asyncio.run(work())
