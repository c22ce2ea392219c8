"""A host's quotas and clones do not assume that a cluster is one node with all tables. Method: made-up reports."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from itertools import permutations, product
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock

import pytest

from deploy.control import machine
from deploy.control.service import clone_process, metering
from deploy.control.service.channel import Limits
from deploy.control.service.clusters import CloneOrder, Cluster, Membership
from deploy.control.service.quota_agent import QuotaAgent
from deploy.server.admin.api import ControlError
from deploy.server.backup.target import BackupError, Item
from journal.raft.free_space import COPIES, UNLIMITED


def test_further_nodes_on_a_host_change_no_quota(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metering, "Ledger", MagicMock())
    monkeypatch.setattr(metering.Metering, "measure", AsyncMock())
    store, supervisor = MagicMock(), MagicMock(in_use={"gateway"}, is_running=lambda _: False)
    store.accounts.share.return_value, store.accounts.size.return_value.size_bytes = 800, 100
    store.accounts.quotas.return_value.bytes = None
    host = metering.Metering(MagicMock(), store, supervisor, MagicMock(), MagicMock())
    host.publish = publish = MagicMock()
    for roles, is_ranged in product(permutations(("full", "gateway", "storage", "witness"), 2), (False, True)):
        nodes = [Membership("c", 1, role, False, MagicMock(), (), is_ranged=is_ranged) for role in roles]
        store.all.return_value = [
            Cluster(identifier=it.role, account="1", placement="c", membership=it) for it in nodes
        ]
        has_tables = "full" in roles and not is_ranged
        host._room_bytes, host._local_bytes = 1600, Counter({"1": 100 * has_tables})
        asyncio.run(host._step())
        use = publish.call_args.args[0]["c"]
        assert use.limits.size_bytes == (800 // metering.DISK_COPIES if has_tables else UNLIMITED), roles
        assert use.is_awake == ("gateway" in roles)


@pytest.mark.parametrize(("reported_bytes", "left_bytes"), [(None, -50), (0, 100), (170, -70)])
def test_the_size_quota_holds_before_the_storage_nodes_report(reported_bytes: int | None, left_bytes: int) -> None:
    node = MagicMock(view=None, listener=None, services=None, disk=MagicMock(free_bytes=1 << 30, reserve_bytes=0))
    node.journal.placer.table_bytes = reported_bytes
    node.replica.machine.staging.bytes_count = node.replica.space.spare_bytes = 0

    async def start() -> None:
        QuotaAgent(node, MagicMock(drain=AsyncMock()), 150).start(Limits(size_bytes=100))

    asyncio.run(start())
    assert node.replica.space.set_quota.call_args.args[0] == COPIES * left_bytes


def test_a_branch_waits_only_while_the_archive_advances(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("unlock_for_command", "await_commits", "commit_nothing", "read_control_file"):
        monkeypatch.setattr(clone_process, name, MagicMock())
    monkeypatch.setattr(clone_process, "fetch_position", lambda _: 9)
    monkeypatch.setattr(machine.current, "sleep", lambda _: None)
    now = int(time.time())
    old = now - 2 * clone_process.STALLED_SECONDS_MAX
    for last, began_at, part_at in product((0, 8, 9), (old, now), (None, old, now, 2 * now)):
        items = [Item(f"events/1-{last}-1--a", 1)] if last else []
        items += [Item(f"ranges/1-{part_at * 10**9}/manifest-1", 1)] if part_at else []
        archive = MagicMock(items=lambda folder, items=items: [it for it in items if it.name.startswith(folder)])
        with pytest.raises(ControlError if began_at == now or (last, part_at) == (9, now) else BackupError):
            clone_process._await_upload(CloneOrder(str(tmp_path), None, "", "", 0, began_at=began_at), archive)


def test_a_branch_waits_for_the_first_upload_of_its_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("unlock_for_command", "await_commits", "commit_nothing", "read_control_file"):
        monkeypatch.setattr(clone_process, name, MagicMock())
    monkeypatch.setattr(clone_process, "fetch_position", lambda _: 9)
    monkeypatch.setattr(machine.current, "sleep", lambda _: None)
    (empty := tmp_path / "archive").mkdir()
    order = CloneOrder(str(tmp_path), None, "", str(tmp_path / "new"), 1 << 20, backup=str(empty), began_at=time.time())
    with pytest.raises(ControlError, match="lacks its latest commits"):  # The service tries again after this error.
        clone_process.create_clone(order)
