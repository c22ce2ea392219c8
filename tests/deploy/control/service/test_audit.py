"""The audit log is bounded, and unauthenticated callers cannot push other entries out of it."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from deploy.control.service import audit
from deploy.control.service.audit import UNAUTHENTICATED_PER_MINUTE_MAX, AuditLog, Entry, Identity

ALICE = Identity("KEY", "arn:aws:iam::000000000000:user/alice", "000000000000")


def write(log: AuditLog, identities: list[Identity | None]) -> None:
    async def run() -> None:
        for number, identity in enumerate(identities):
            await log.write(Entry("time", "source", "GetCluster", "region", str(number), "::1", "", True, identity))

    asyncio.run(run())


def test_the_oldest_entries_are_removed(tmp_path: Path) -> None:
    write(AuditLog(tmp_path, 4000), [ALICE] * 100)
    text = (tmp_path / "audit.log.1").read_text() + (tmp_path / "audit.log").read_text()
    assert 2000 < len(text) <= 4000
    numbers = [int(json.loads(line)["requestID"]) for line in text.splitlines()]
    assert numbers == list(range(numbers[0], 100))


def test_a_flood_is_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "time", SimpleNamespace(monotonic=lambda: 0.0))
    (tmp_path / "audit.log").write_text('{"cut by a crash')
    write(AuditLog(tmp_path, 1 << 20), [None] * (UNAUTHENTICATED_PER_MINUTE_MAX + 7) + [ALICE])
    entries = [json.loads(line) for line in (tmp_path / "audit.log").read_text().splitlines()[1:]]
    assert len(entries) == UNAUTHENTICATED_PER_MINUTE_MAX + 1
    assert (entries[-1]["userIdentity"]["arn"], entries[-1]["unauthenticatedCallsOmitted"]) == (ALICE.arn, 7)
