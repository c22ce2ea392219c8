"""Differential test of the adjudicator's memory (`journal.adjudication.generations`).

Goal: a verdict depends only on the log, down to the conflicting key and the winner. Where generations end, what has
been pruned and when the node restarted make no difference. Members of different releases adjudicate the same log, so
`Model` also fixes the verdicts that every release must give.

Method: random logs, with a window of a few events, are judged by a model that keeps everything and by adjudicators
with tiny generations and bounds that restart at random.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from random import Random
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from journal.adjudication import generations
from journal.adjudication.adjudicator import Adjudicator
from journal.adjudication.conflict_keys import SHARE, STRENGTH
from journal.event import Event, LockStrength, Outcome, Proposal, Verdict, WriteKind
from tests.journal.adjudication.test_adjudicator import OTHER, REL, TOUCHES, staged_of, touch

KEYS = [relation + b"\0\1" + bytes([number]) for relation in (REL, OTHER) for number in range(12)]
Accesses = list[tuple[bytes, int]]


class Commit(NamedTuple):
    verdict: Verdict
    proposal: Proposal
    accesses: Accesses
    """(key, kind) pairs. Those of a bulk transaction have relations in place of keys."""


def accesses_of(proposal: Proposal, *, is_bulk: bool) -> Accesses:
    accesses = [(key, kind) for key, _, kind in proposal.writes] + proposal.locks
    if not is_bulk:
        return accesses
    locks = {1: LockStrength.KEY_SHARE, 2: LockStrength.SHARE, 3: LockStrength.NO_KEY_UPDATE, 4: LockStrength.EXCLUSIVE}
    ascending = sorted([(key[:4], STRENGTH[kind]) for key, kind in accesses if STRENGTH[kind]])
    return [(relation, int(locks[strength])) for relation, strength in dict(ascending).items()]


class Model:
    """The rules of journal/DESIGN.md, applied to the list of all commits."""

    def __init__(self, window_us: int) -> None:
        self.window_us = window_us
        self.log: list[Commit] = []
        self.commit_ts = 0

    def judge(self, proposal: Proposal, timestamp: int, *, is_bulk: bool) -> Verdict:
        commit_ts = max(timestamp, self.commit_ts + 1)
        later = [each for each in reversed(self.log) if each.verdict.commit_ts > proposal.snapshot]
        if later and later[-1].verdict.commit_ts <= commit_ts - self.window_us:
            return Verdict(Outcome.TOO_OLD)
        accesses = accesses_of(proposal, is_bulk=is_bulk)
        verdict = next(self._objections(proposal, accesses, later, is_bulk=is_bulk), None)
        if verdict is None:
            verdict, self.commit_ts = Verdict(Outcome.COMMITTED, len(self.log) + 1, commit_ts), commit_ts
            self.log.append(Commit(verdict, proposal, accesses))
        return verdict

    def _objections(self, mine: Proposal, own: Accesses, later: list[Commit], *, is_bulk: bool) -> Iterator[Verdict]:
        """Yield the reasons not to commit in order of precedence. `later` has the newest commit first."""
        yield from (each.verdict for each in later if each.proposal.txid == mine.txid)
        for oid, version in [(mine.txid, 0), *mine.dependencies]:
            for verdict, other, _ in later:
                if oid == mine.txid and oid in other.catalog_changes:
                    yield Verdict(Outcome.GIVEN_UP, winner=other.txid)
                elif oid in other.catalog_changes and verdict.commit_ts > version:
                    yield Verdict(Outcome.SCHEMA_CONFLICT, winner=other.txid, relation=oid)
        theirs = [(key, kind, each.proposal.txid) for each in later for key, kind in each.accesses]
        for key, kind, winner in theirs if is_bulk else ():
            if STRENGTH[dict(own).get(key[:4], WriteKind.UNCHECKED)] + STRENGTH[kind] >= 5:
                yield Verdict(Outcome.CONFLICT, key=key, winner=winner)
        checked = [] if is_bulk else [(key, STRENGTH[kind]) for key, kind in own]
        for asked, strength in checked + [(key, SHARE) for key in mine.reads]:
            for key, kind, winner in theirs:
                if key in (asked, asked[:4]) and strength + STRENGTH[kind] >= 5:
                    yield Verdict(Outcome.CONFLICT, key=asked, winner=winner)
        for key, kind, winner in theirs:
            is_inside = any(low[: len(key)] <= key < high for low, high in mine.ranges)
            if is_inside and kind not in (WriteKind.UNCHECKED, LockStrength.KEY_SHARE, LockStrength.SHARE):
                yield Verdict(Outcome.CONFLICT, key=key, winner=winner)


def random_proposal(chance: Random, model: Model, txid: int) -> Proposal:
    if model.log and chance.random() < 0.08:
        return chance.choice(model.log[-20:]).proposal  # ordered twice
    stamps = [0, *[each.verdict.commit_ts for each in model.log]][-chance.choice([1, 3, 8, 30]) :]
    snapshot = max(chance.choice(stamps) - chance.choice([0, 0, 1]), 0)
    touches = [(chance.choice([*TOUCHES]), chance.choice(KEYS)) for _ in range(chance.choice([0, 1, 1, 2, 3, 6]))]
    proposal = touch(chance.choice([txid, txid, txid, (1 << 64) - txid, 2000 - txid]), snapshot, *touches)
    if chance.random() < 0.2:
        low = chance.choice(KEYS)
        proposal.reads, proposal.ranges = chance.sample(KEYS, chance.randrange(3)), [(low, low[:-1] + b"\x0c")]
    if chance.random() < 0.1:
        proposal.catalog_changes = [chance.choice([1, 2, txid + 1, txid + 2])]
    if chance.random() < 0.3:
        proposal.dependencies = [(oid, chance.choice(stamps)) for oid in chance.sample([1, 2], 2)]
    return proposal


def compare(seed: int, make: Callable[..., Adjudicator]) -> Counter[Outcome]:
    """Judge one random log with the model and with an adjudicator, and return how often each outcome occurred."""
    chance = Random(seed)
    window_us, bulk_keys_max, keys_max = chance.choice([8, 30, 90]), chance.choice([2, 100]), chance.choice([1, 9, 999])
    model, events, fragmented = Model(window_us), list[Event](), set[int]()

    def start() -> Adjudicator:
        return make(
            position=len(events),
            commit_ts=model.commit_ts,
            window_us=window_us,
            bulk_keys_max=bulk_keys_max,
            keys_max=keys_max,
            history=lambda after, through: [each for each in events if after < each.commit_ts <= through],
        )

    adjudicator, now, outcomes = start(), 0, Counter[Outcome]()
    for txid in range(100, 250):
        if chance.random() < 0.02:
            adjudicator = start()
        now += chance.choice([0, 1, 1, 2, 5])
        sent = proposal = random_proposal(chance, model, txid)
        staged = None
        if (proposal.writes or proposal.locks) and chance.random() < 0.25:
            header, staged = staged_of(proposal, keeps_keys=chance.random() < 0.7)
            sent = replace(proposal, writes=[], locks=[], fragments=header.fragments)
            fragmented.add(proposal.txid)
        is_bulk = adjudicator.is_bulk(sent, staged)
        expected, verdict = model.judge(proposal, now, is_bulk=is_bulk), adjudicator.judge(sent, now, staged)
        if expected.winner in fragmented and (is_bulk or proposal.ranges):
            # Which of the winner's keys a scan finds first depends on how they were divided into fragments.
            expected, verdict = replace(expected, key=b""), replace(verdict, key=b"")
        assert verdict == expected, (seed, txid)
        outcomes[verdict.outcome] += 1
        if len(model.log) > len(events):
            commit_ts, relations = verdict.commit_ts, model.log[-1].accesses if is_bulk else []
            header_fields = verdict.position, commit_ts, proposal.txid, proposal.provenance, proposal.catalog_changes
            events.append(Event(*header_fields, proposal.locks, 0, False, relations, is_bulk, proposal.writes))
        for known, other, _ in model.log[-10:]:
            if known.commit_ts > adjudicator.known_since:
                assert adjudicator.committed(other.txid) == (known.position, known.commit_ts)
    return outcomes


@pytest.mark.parametrize(("records", "keys", "few_keys"), [(1, 99, 64), (2, 99, 1), (5, 6, 2), (13, 99, 64)])
def test_verdicts_match_the_model(records: int, keys: int, few_keys: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generations, "GENERATION_RECORDS", records)
    monkeypatch.setattr(generations, "GENERATION_KEYS", keys)
    monkeypatch.setattr(generations, "FEW_KEYS", few_keys)
    monkeypatch.setattr("journal.adjudication.adjudicator._RECALL_US_MIN", 3)
    outcomes = sum([compare(1000 * records + seed, Adjudicator) for seed in range(30)], Counter[Outcome]())
    expected = Outcome.COMMITTED, Outcome.CONFLICT, Outcome.SCHEMA_CONFLICT, Outcome.TOO_OLD, Outcome.GIVEN_UP
    assert outcomes.keys() == set(expected)


@pytest.mark.parametrize(("window_us", "keys_max"), [(100, 10**6), (10**6, 100)])
def test_memory_is_bounded(window_us: int, keys_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generations, "GENERATION_RECORDS", 10)
    adjudicator = Adjudicator(window_us=window_us, keys_max=keys_max, history=lambda after, through: [])
    for number in range(1, 1001):
        assert adjudicator.judge(touch(number, number - 1, ("insert", REL + b"%d" % number)), number).committed
    assert 90 <= sum(adjudicator.committed(number) is not None for number in range(1, 1001)) <= 110
