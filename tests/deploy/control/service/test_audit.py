"""The audit log is bounded, no caller can push out another's entries, and hosts can copy it."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from deploy.control import machine
from deploy.control.service.audit import UNAUTHENTICATED_PER_MINUTE_MAX, AuditLog, Entry, Identity
from deploy.control.service.audit_store import SHARE, AuditStore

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
    monkeypatch.setattr(machine.current, "monotonic", lambda: 0.0)
    (tmp_path / "audit.log").write_text('{"cut by a crash')
    write(AuditLog(tmp_path, 1 << 20), [None] * (UNAUTHENTICATED_PER_MINUTE_MAX + 7) + [ALICE])
    entries = [json.loads(line) for line in (tmp_path / "audit.log").read_text().splitlines()[1:]]
    assert len(entries) == UNAUTHENTICATED_PER_MINUTE_MAX + 1
    assert (entries[-1]["userIdentity"]["arn"], entries[-1]["unauthenticatedCallsOmitted"]) == (ALICE.arn, 7)


def bodies(store: AuditStore, account: str) -> list[bytes]:
    return [entry.body for entry in store.before(account, (1 << 62, "", 0), 0, b"{")]


def test_entries_push_out_only_those_of_their_account_and_kind(tmp_path: Path) -> None:
    store = AuditStore(tmp_path, 12 * SHARE)
    flood = [("b", "login", b"{%d}" % number) for number in range(10, 100)]
    store.append([("a", "login", b"{a}"), ("b", "change", b"{b}"), *flood], is_durable=False)
    assert (bodies(store, "a"), bodies(store, "b")) == ([b"{a}"], [b"{99}", b"{98}", b"{97}", b"{b}"])


def test_entries_reach_a_host_through_another_once(tmp_path_factory: pytest.TempPathFactory) -> None:
    first, second, third = (AuditStore(tmp_path_factory.mktemp("host"), 1 << 20) for _ in range(3))
    first.append([("a", "change", b"{1}")], is_durable=False)
    second.append([("a", "change", b"{2}")], is_durable=False)
    second.merge(late := first.after(second.positions()))
    third.merge(second.after(third.positions()))
    third.merge(late)
    assert (bodies(third, "a"), third.after(second.positions())) == ([b"{2}", b"{1}"], [])


def test_the_calls_of_another_account_push_out_only_its_own(tmp_path: Path) -> None:
    log = AuditLog(tmp_path, 500 * SHARE)
    for account in "abccc":
        entry = Entry.now("dsql", "UpdateCluster")
        entry.user_identity, entry.recipient_account_id = Identity("", "", account), account
        log.save([entry, *entry.copies_for({"a"})])
    assert [json.loads(each)["userIdentity"]["accountId"] for each in bodies(log.store, "a")] == list("cba")
