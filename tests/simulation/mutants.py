"""Mutation tests: each injects one defect that the simulation must detect within a number of seeds.

A check that never fails proves nothing. Every safety argument in journal/PROOFS.md therefore has a mutant here that
breaks it by replacing one method, and a test counts the seeds until a check fails (`seeds_needed`). Add a mutant with
every new argument. If a check is weakened, a mutant survives and its test fails.

An assertion of the production code may stop a mutant before any check sees it. Such a mutant is run again without
assertions (`without_assertions`), so that it still tests the checks.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import msgspec

from deploy.server.node.journal_adapters import JournalAdapter
from frontend.session.state.transaction_block import TransactionBlock
from frontend.sql.ddl.sequence_allocator import SequenceState
from frontend.sql.ddl.shared_ranges import SharedRanges
from journal.adjudication.adjudicator import Adjudicator
from journal.adjudication.early_apply import EarlyApplyQueue
from journal.adjudication.generations import Generations
from journal.adjudication.state_machine import StateMachine
from journal.errors import MemberRemoved
from journal.event import Outcome, Verdict, WriteKind
from journal.log.raft_log import RaftLog
from journal.proposals.large_transaction import LargeTransaction
from journal.proposals.queue import ProposalQueue
from journal.proposals.transaction_ids import IdMark
from journal.raft.consensus import Consensus
from journal.raft.membership import Membership
from journal.raft.transport import PeerTransport, TurnedAway
from journal.reads.in_flight import InFlight
from journal.runtime.driver import Driver
from journal.runtime.leases import ReadLeases
from journal.runtime.members import Members
from journal.value_chunks import PIECE, ChunkAssembler
from storage.mvcc.store import VersionedStore
from tests.frontend.locks.mutants import DEFECTS
from tests.simulation.assertions import ROOT, FailedAssertion
from tests.simulation.run import MEMBERSHIP, REUSED_NAMES, SQL, Plan, run_seed

CRASHES = Plan(fault_pause_seconds=0.1, faults=("crash", "crash_all", "slow_disk"))
REORDERING = Plan(fault_pause_seconds=0.1, pause_seconds=0.01, clients=3, faults=("cut", "crash", "slow_link"))
DETOURS = Plan(fault_pause_seconds=0.1, pause_seconds=0.01, nodes_count=3, faults=("slow_link", "transfer"))
"""A plan in which a proposal is in flight to one leader while another leader is asked for its status."""
CLOCKS = Plan(fault_pause_seconds=0.1, faults=("crash", "crash_all", "jump_clock", "isolate"))
RETURNS = Plan(pause_seconds=0.01, nodes_count=5, fault_pause_seconds=0.8, faults=("return_of_the_leader",))

SLEEPS = Plan(pause_seconds=0.005, nodes_count=3, fault_pause_seconds=0.5, faults=("sleep",))
AMBUSHES = Plan(pause_seconds=0.005, nodes_count=5, fault_pause_seconds=0.5, faults=("return_of_the_leader", "ambush"))
LEASES = Plan(pause_seconds=0.01, nodes_count=3, has_regions=True, faults=("cut", "isolate", "slow_link", "transfer"))

CHUNKED_VALUES = Plan(
    value_bytes=9000, pause_seconds=0.01, fault_pause_seconds=0.2, faults=("crash", "crash_all", "cut", "transfer")
)
"""A plan whose large transactions contain a value that spans several fragments."""

Replacement = Callable[[Callable[..., Any]], Callable[..., Any]]
"""A function that builds the defective method from the original one."""


@dataclass(frozen=True)
class Mutant:
    """One injected defect.

    Attributes:
        what: A description of the defect.
        owner, method: The class or module, and the name of the function to replace. For a property, that is the getter.
        replacement: Builds the defective method from the original.
        seeds_max: The number of seeds within which the defect must be detected.
        plan: A plan likely to expose the defect. By default, the run is derived from the seed as usual.
        first_seed: The seed with which the search begins. It detected the defect when it was chosen.
    """

    what: str
    owner: object
    method: str
    replacement: Replacement
    seeds_max: int = 40
    plan: Plan = Plan()
    first_seed: int = 1

    @contextmanager
    def active(self) -> Iterator[None]:
        """Inject the defect for the duration of the `with` block."""
        original = self.owner.__dict__[self.method]
        if isinstance(original, property):
            assert original.fget is not None
            defective: Any = property(self.replacement(original.fget))
        else:
            defective = self.replacement(original)
        with patch.object(self.owner, self.method, defective):
            yield


def seeds_needed(mutant: Mutant) -> tuple[int, str]:
    """Return (number of seeds run until a check failed, its message), or (0, "") if none failed."""
    with mutant.active():
        for count in range(mutant.seeds_max):
            result = run_seed(mutant.first_seed + count, mutant.plan)
            if result.problems:
                return count + 1, result.problems[0]
    return 0, ""


def is_assertion(problem: str) -> bool:
    """Check whether a run's problem is a failed assertion of the production code, and not the finding of a check."""
    return problem.startswith(FailedAssertion.__name__)


def without_assertions(name: str) -> tuple[bool, str]:
    """Run a mutant under `python -O`, which removes all assertions. Return (whether it was detected, the report)."""
    command = [sys.executable, "-O", "-m", "tests.simulation", "--mutants", name]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return done.returncode == 0, done.stdout.partition("\n")[0] or done.stderr


def require_detection(name: str, mutant: Mutant) -> None:
    """Fail unless the mutant is detected, also without assertions. Print what has stopped it."""
    count, problem = seeds_needed(mutant)
    assert count, f"{mutant.what}, and {mutant.seeds_max} seeds did not notice"
    print(f"{name}: {mutant.what}: caught by seed {mutant.first_seed + count - 1}: {problem}")

    if is_assertion(problem):
        is_detected, report = without_assertions(name)
        print(f"without assertions: {report}")
        assert is_detected, f"{mutant.what}, and only an assertion noticed: {report}"


# ---- adjudication ---------------------------------------------------------------------------------------------------


def _skip_a_key(original: Callable[..., Any]) -> Callable[..., Any]:
    def conflict_by_key(self: Any, writes: Any, locks: Any, snapshot: int, bulk: bool) -> Any:
        return original(self, list(writes)[1:], locks, snapshot, bulk)

    return conflict_by_key


def _judge_too_new(original: Callable[..., Any]) -> Callable[..., Any]:
    def judge(self: Any, proposal: Any, timestamp: int, staged: Any = None) -> Any:
        """Adjudicate as if the transaction's snapshot included the newest event, although it did not."""
        last = next(self._recent.newest_first(0), None)
        newest = last.commit_ts if last is not None else 0
        if 0 < newest - proposal.snapshot < 50_000:
            proposal = msgspec.structs.replace(proposal, snapshot=newest)
        return original(self, proposal, timestamp, staged)

    return judge


def _timestamps_as_they_come(original: Callable[..., Any]) -> Callable[..., Any]:
    def judge(self: Any, proposal: Any, timestamp: int, staged: Any = None) -> Any:
        verdict = original(self, proposal, timestamp, staged)
        if verdict.committed and verdict.commit_ts == self.commit_ts > timestamp:
            self.commit_ts = timestamp
            return msgspec.structs.replace(verdict, commit_ts=timestamp)
        return verdict

    return judge


def _no_memory_of_ids(original: Callable[..., Any]) -> Callable[..., Any]:
    def judge(self: Any, proposal: Any, timestamp: int, staged: Any = None) -> Any:
        with patch.object(self._recent, "commit_of", return_value=None):
            return original(self, msgspec.structs.replace(proposal, snapshot=self.commit_ts), timestamp, staged)

    return judge


def _nothing(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, *arguments, **options: None


def _false(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, *arguments: False


def _true(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, *arguments: True


def _forget_shares(original: Callable[..., Any]) -> Callable[..., Any]:
    def add(self: Any, *arguments: Any) -> None:
        shares = self.young[0]
        original(self, *arguments)
        shares.clear()

    return add


def _ask_only_the_young(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, keys, after_ts: self.young


def _read_the_newest(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, key, snapshot: original(self, key, (1 << 63) - 1)


def _take_only_the_last_chunk(original: Callable[..., Any]) -> Callable[..., Any]:
    def join(self: Any, writes: Any) -> Any:
        joined = original(self, writes)
        return writes if joined and len(joined) == len(writes) else joined

    return join


def _leave_last_chunk_unchecked(original: Callable[..., Any]) -> Callable[..., Any]:
    def divided(self: Any, writes: Any) -> Iterator[Any]:
        goes_on = False
        for some in original(self, writes):
            key, value, kind = some[0]
            yield [(key, value, int(WriteKind.UNCHECKED)), *some[1:]] if goes_on and kind != PIECE else some
            goes_on = some[-1][2] == PIECE

    return divided


# ---- the log --------------------------------------------------------------------------------------------------------


def _really_delete(original: Callable[..., Any]) -> Callable[..., Any]:
    def delete_entries_from(self: Any, entryFrom: int) -> None:
        original(self, entryFrom)
        if self._visible < self.last_index:
            self._truncate(self._visible + 1)
            self._last_entry = self.entry(self.last_index) if self.last_index >= self._first else None

    return delete_entries_from


def _keep_old_entries(original: Callable[..., Any]) -> Callable[..., Any]:
    def add(self: Any, command: bytes, idx: int, term: int) -> None:
        if idx <= self.last_index:
            self._visible = idx
            self._last_entry = self.entry(idx)
        else:
            original(self, command, idx, term)

    return add


def _forget_the_vote(original: Callable[..., Any]) -> Callable[..., Any]:
    def load(self: Any, *arguments: Any, **options: Any) -> None:
        original(self, *arguments, **options)
        self._voted_for = None

    return load


def _forget_the_term(original: Callable[..., Any]) -> Callable[..., Any]:
    def set_current_term(self: Any, term: int, voted_for: str | None) -> None:
        self._term, self._voted_for = term, voted_for

    return set_current_term


# ---- consensus ------------------------------------------------------------------------------------------------------


def _vote_twice(original: Callable[..., Any]) -> Callable[..., Any]:
    def on_message(self: Any, node: Any, message: Any) -> None:
        if message["type"] == "request_vote":
            self._SyncObj__votedForNodeId = None
        original(self, node, message)

    return on_message


def _vote_without_comparing_logs(original: Callable[..., Any]) -> Callable[..., Any]:
    def on_message(self: Any, node: Any, message: Any) -> None:
        if message["type"] == "request_vote":
            message = {**message, "last_log_index": 1 << 40, "last_log_term": 1 << 40}
        elif message["type"] == "pre_vote":
            message = {**message, "last": [1 << 40, 1 << 40]}
        original(self, node, message)

    return on_message


def _commit_alone(original: Callable[..., Any]) -> Callable[..., Any]:
    def tick(self: Any) -> None:
        self._SyncObj__raftCommitIndex = self._SyncObj__leaderCommitIndex = self._log.last_index
        self._SyncObj__applyLogEntries()
        original(self)

    return tick


def _count_every_acknowledgement(original: Callable[..., Any]) -> Callable[..., Any]:
    def deliver(self: Any, settle: Any) -> None:
        self._inbox = deque(
            (name, stamp, self._term() if message["type"] == "next_node_idx" else term, message)
            for name, stamp, term, message in self._inbox
        )
        original(self, settle)

    return deliver


def _release_before_fsync(original: Callable[..., Any]) -> Callable[..., Any]:
    def turn(self: Any) -> None:
        original(self)
        if self._lifetime.running:
            self._transport.release()

    return turn


def _believe_the_predecessor(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, without=(): None if without else original(self)


def _remember_leavers(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, name, identity, added: self.identities.refusal(name, identity, added)


# The next three are faults of release 0.2.0.


def _stop_on_stale_rejections(original: Callable[..., Any]) -> Callable[..., Any]:
    def on_turned_away(self: Any, name: str, answer: TurnedAway) -> None:
        """Conclude the removal from the rejections of a majority, however old they are."""
        original(self, name, answer)
        if self._consensus.abstains or answer.index <= self._applier.index:
            return
        own, voters = self._settings.name, self._consensus.voters
        has_majority = sum(each in voters for each in self.turned_away_by) > len(voters) // 2
        if has_majority and self._membership.configuration.member(own) is not None:
            self._lifetime.fail(MemberRemoved(f"{own} was removed from the cluster while it was offline"))

    return on_turned_away


def _stop_in_backlog(original: Callable[..., Any]) -> Callable[..., Any]:
    def on_applied(self: Any, index: int) -> None:
        """Take the newest configuration in the log for the cluster's."""
        original(self, index)
        own = self._settings.name
        if index == self._membership.index and self._membership.configuration.member(own) is None:
            raise MemberRemoved(f"{own} was removed from the cluster")

    return on_applied


def _removed_keeps_running(original: Callable[..., Any]) -> Callable[..., Any]:
    def on_turned_away(self: Any, name: str, answer: TurnedAway) -> None:
        """Take a member whose removal is in its log, but not applied, for a node that has yet to be added."""
        own, membership = self._settings.name, self._membership
        is_leaving = membership.at(self._applier.index).member(own) and not membership.configuration.member(own)
        if not is_leaving:
            original(self, name, answer)

    return on_turned_away


# ---- the replica ----------------------------------------------------------------------------------------------------


def _durable_when_flushed(original: Callable[..., Any]) -> Callable[..., Any]:
    def flush(self: Any) -> bool:
        dirty = bool(original(self))
        self.durable_index = self.last_index
        return dirty

    return flush


def _answer_when_ordered(original: Callable[..., Any]) -> Callable[..., Any]:
    def on_ordered(self: Any, index: int, term: int) -> None:
        """Guess the verdict and send it before the entry is committed."""
        original(self, index, term)
        ordered = self.ordered.get(index)
        if ordered is None:
            return
        position, commit_ts = self._machine.frontier
        is_next = len(self.ordered) == 1 and self._consensus.committed_index == index - 1
        for place, callback in enumerate(ordered.callbacks):
            if callback is not None and place == 0 and index % 7 == 0 and is_next:
                ordered.callbacks[place] = None
                verdict = Verdict(Outcome.COMMITTED, position + 1, max(commit_ts + 1, ordered.timestamp))
                self._loop.call_soon(callback, verdict)

    return on_ordered


def _apply_twice(original: Callable[..., Any]) -> Callable[..., Any]:
    def apply(self: Any, index: int, timestamp: int, proposals: Any) -> Any:
        verdicts = original(self, index, timestamp, proposals)
        if index % 10 == 0:
            fresh = [msgspec.structs.replace(proposal, snapshot=self.adjudicator.commit_ts) for proposal in proposals]
            with patch.object(self.adjudicator._recent, "commit_of", return_value=None):
                original(self, index, timestamp, fresh)
        return verdicts

    return apply


def _overstate_sleep(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *arguments, stopped_at, **options: original(*arguments, stopped_at=stopped_at - 1.0, **options)


def _lead_is_lease(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self: self.is_leader


def _lease_without_own_entry(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self: self.has_lease


def _given_up_commits(original: Callable[..., Any]) -> Callable[..., Any]:
    def conflict(self: Any, proposal: Any, *arguments: Any) -> Any:
        self._catalog.pop(proposal.txid, None)
        return original(self, proposal, *arguments)

    return conflict


def _publish_later(original: Callable[..., Any]) -> Callable[..., Any]:
    def publish(self: Any, events: Any) -> None:
        asyncio.get_running_loop().call_soon(original, self, events)

    return publish


def _reserve_from_memory(original: Callable[..., Any]) -> Callable[..., Any]:
    """Reuse the first computed write on every attempt, although each proposal has a fresh snapshot."""

    def write(self: Any, make: Callable[[], Any], *rest: Any) -> None:
        made: list[Any] = []

        def remembered() -> Any:
            if not made:
                made.append(make())
            return made[0]

        original(self, remembered, *rest)

    return write


def _keep_the_row(original: Callable[..., Any]) -> Callable[..., Any]:
    def take_row(self: Any, commit_ts: int, value: bytes) -> None:
        if not self._row_ts:
            original(self, commit_ts, value)
        self._row_ts = commit_ts

    return take_row


# ---- read leases -----------------------------------------------------------------------------------------------------


def _returning(result: Callable[..., Any]) -> Replacement:
    return lambda original: result


def _with(name: str, value: Callable[..., Any]) -> Replacement:
    """Make a method see another value of an attribute. `value` takes the method's arguments."""

    def replacement(original: Callable[..., Any]) -> Callable[..., Any]:
        def method(self: Any, *arguments: Any) -> Any:
            with patch.object(self, name, value(self, *arguments)):
                return original(self, *arguments)

        return method

    return replacement


def _changed_grant(**fields: Any) -> Replacement:
    return lambda original: lambda self, grant: original(self, msgspec.structs.replace(grant, **fields))


def _of_leases(what: str, owner: object, method: str, replacement: Replacement, first_seed: int = 1) -> Mutant:
    return Mutant(what, owner, method, replacement, 100, LEASES, first_seed)


# ---- READ COMMITTED -------------------------------------------------------------------------------------------------


def _see_nothing_coming(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self: None


def _ask_the_first_one(original: Callable[..., Any]) -> Callable[..., Any]:
    """Simulate a cached reference to the adjudicator, which goes stale when the node catches up."""
    known: dict[object, Any] = {}
    return lambda self: known.setdefault(self, original(self))


MUTANTS: dict[str, Mutant] = {
    "blind_snapshots": Mutant(
        "a READ COMMITTED snapshot moves whatever others have done to the transaction's rows",
        TransactionBlock,
        "predict_conflict",
        _see_nothing_coming,
        20,
        SQL,
        first_seed=6,
    ),
    "old_adjudicator": Mutant(
        "the adjudicator of before catching up is asked",
        JournalAdapter,
        "predict_conflict",
        _ask_the_first_one,
        100,
        replace(SQL, clients=2, faults=("catch_up",)),
    ),
    "reserve_from_memory": Mutant(
        "values are reserved from where the sequence was, and checked against when they are proposed",
        SequenceState,
        "_write",
        _reserve_from_memory,
        20,
        SQL,
        first_seed=3,
    ),
    "sequence_row_kept": Mutant(
        "a node does not notice what others have reserved", SequenceState, "_take_row", _keep_the_row, 20, SQL
    ),
    "marks_ignored": Mutant(
        "a node does not skip the values that others have committed", SharedRanges, "_note_marks", _nothing, 20, SQL
    ),
    "blocks_not_taken_over": Mutant(
        "a reservation leaves other nodes their lower values", SequenceState, "_takes_over", _false, 20, SQL
    ),
    "gives_needed_token": Mutant(*DEFECTS["gives_needed_token"], 10, SQL),
    "keeps_given_token": Mutant(*DEFECTS["keeps_given_token"], 10, SQL),
    "drops_late_tokens": Mutant(*DEFECTS["drops_late_tokens"], 10, SQL),
    "skip_conflict_key": Mutant("one written key is not checked", Adjudicator, "_conflict_by_key", _skip_a_key),
    "judge_too_new": Mutant("the newest event counts as seen", Adjudicator, "judge", _judge_too_new),
    "read_too_new": Mutant(
        "a point read sees the newest version", VersionedStore, "get", _read_the_newest, 20, SQL, first_seed=4
    ),
    "timestamps_do_not_increase": Mutant(
        "commit timestamps are taken as they come", Adjudicator, "judge", _timestamps_as_they_come
    ),
    "duplicates_commit": Mutant("an id that committed may commit again", Adjudicator, "judge", _no_memory_of_ids),
    "last_piece_is_value": Mutant(
        "of a value in pieces a reader has the last one",
        ChunkAssembler,
        "join",
        _take_only_the_last_chunk,
        10,
        CHUNKED_VALUES,
    ),
    "last_piece_unchecked": Mutant(
        "a write whose value came in pieces is not checked",
        LargeTransaction,
        "_divided",
        _leave_last_chunk_unchecked,
        10,
        CHUNKED_VALUES,
    ),
    "no_recall": Mutant(
        "a restarted adjudicator does not ask the event log", Adjudicator, "_recall", _nothing, first_seed=2
    ),
    "ignore_window": Mutant("a snapshot is never too old", Adjudicator, "_is_too_old", _false, first_seed=4),
    "ignore_shares": Mutant("FOR KEY SHARE is forgotten", Generations, "add", _forget_shares, first_seed=4),
    "ignore_sealed": Mutant("sealed generations are not checked", Generations, "last_accesses", _ask_only_the_young),
    "ignore_reads": Mutant("SERIALIZABLE does not check reads", Adjudicator, "_conflict_by_read", _nothing),
    "append_truncates": Mutant(
        "a repeated AppendEntries truncates", RaftLog, "deleteEntriesFrom", _really_delete, 200, CRASHES, first_seed=66
    ),
    "conflicting_entries_stay": Mutant(
        "an entry of another term stays", RaftLog, "add", _keep_old_entries, first_seed=4
    ),
    "forget_vote": Mutant("the vote does not survive a restart", RaftLog, "_load", _forget_the_vote, 400, first_seed=2),
    "forget_term": Mutant("term and vote are not written", RaftLog, "setCurrentTerm", _forget_the_term, first_seed=2),
    "durable_when_written": Mutant(
        "what is flushed counts as durable", RaftLog, "flush", _durable_when_flushed, 100, CRASHES
    ),
    "vote_twice": Mutant(
        "a vote is given to every candidate of a term", Consensus, "_SyncObj__onMessageReceived", _vote_twice
    ),
    "vote_for_any_candidate": Mutant(
        "voters do not compare logs",
        Consensus,
        "_SyncObj__onMessageReceived",
        _vote_without_comparing_logs,
        first_seed=17,
    ),
    "commit_alone": Mutant("a leader commits what only it has", Consensus, "_tick_leading", _commit_alone),
    "count_every_acknowledgement": Mutant(
        "acknowledgements of other terms count",
        PeerTransport,
        "deliver",
        _count_every_acknowledgement,
        100,
        RETURNS,
        first_seed=13,
    ),
    "acknowledge_before_sync": Mutant(
        "messages leave before the synchronization",
        Driver,
        "run_iteration",
        _release_before_fsync,
        40,
        CRASHES,
        first_seed=2,
    ),
    "answer_when_ordered": Mutant("COMMIT is answered when ordered", ProposalQueue, "on_ordered", _answer_when_ordered),
    "apply_twice": Mutant("an entry is applied twice", StateMachine, "apply", _apply_twice),
    "no_stickiness": Mutant(
        "voters elect another while they hear a leader that may hold a lease",
        Consensus,
        "_sticks",
        _false,
        100,
        AMBUSHES,
        first_seed=16,
    ),
    "overstate_sleep": Mutant(
        "a member is told too long a sleep", Consensus, "__init__", _overstate_sleep, 40, SLEEPS, 6
    ),
    "lead_is_lease": Mutant(
        "any node that considers itself the leader serves strong reads",
        Consensus,
        "may_answer",
        _lead_is_lease,
        first_seed=11,
    ),
    "lease_without_own_entry": Mutant(
        "a new leader reads before it knows what is committed",
        Consensus,
        "may_answer",
        _lease_without_own_entry,
        100,
        first_seed=65,
    ),
    "commit_without_holder": _of_leases(
        "the leader commits what a holder lacks", Consensus, "_stored_by_holders", _returning(lambda self, index: index)
    ),
    "fast_commit_without_holder": _of_leases(
        "a follower commits what a holder lacks",
        Consensus,
        "fast_commit_index",
        _with("announced", lambda self: self.announced and (*self.announced[:2], [])),
    ),
    "leader_reads_committed": _of_leases(
        "the leader's reads ignore fast commit", Consensus, "read_index", _returning(lambda self: self.committed_index)
    ),
    "holder_reads_granted": _of_leases(
        "a holder's reads ignore its log",
        ReadLeases,
        "read_index",
        _with("_log", lambda _: SimpleNamespace(durable_index=0)),
    ),
    "lease_too_long": _of_leases("a holder exceeds its lease", ReadLeases, "on_grant", _changed_grant(seconds=1.0), 4),
    "returned_lease_is_used": _of_leases(
        "a holder keeps the lease that it has returned", ReadLeases, "give_back", _with("_held_until", lambda _: 0.0)
    ),
    "no_wait_by_key": _of_leases("a read does not wait for a commit of its key", InFlight, "last_writer", _nothing),
    "given_up_commits": Mutant(
        "what was said to have aborted can still commit",
        Adjudicator,
        "_conflict",
        _given_up_commits,
        40,
        DETOURS,
        first_seed=13,
    ),
    "believe_the_predecessor": Mutant(
        "who is added again has what its predecessor had",
        Membership,
        "_use",
        _believe_the_predecessor,
        400,
        REUSED_NAMES,
    ),
    "remember_leavers": Mutant(
        "the directory of a member that leaves is remembered for who is added next",
        Members,
        "identity_refusal",
        _remember_leavers,
        400,
        REUSED_NAMES,
    ),
    "stop_on_stale_rejections": Mutant(
        "a new member stops on rejections from before its addition",
        Members,
        "on_turned_away",
        _stop_on_stale_rejections,
        200,
        MEMBERSHIP,
    ),
    "stop_in_backlog": Mutant(
        "a new member stops on a configuration from before its addition",
        Members,
        "on_applied",
        _stop_in_backlog,
        200,
        MEMBERSHIP,
    ),
    "removed_keeps_running": Mutant(
        "a member that has its removal in its log ignores rejections",
        Members,
        "on_turned_away",
        _removed_keeps_running,
        200,
        MEMBERSHIP,
    ),
    "ids_without_mark": Mutant(
        "ids of transactions begin at the clock after a restart", IdMark, "write", _nothing, 40, CLOCKS, first_seed=3
    ),
    "publish_before_staged": Mutant(
        "a large event is shown before the view has all its rows", EarlyApplyQueue, "is_staged", _true
    ),
    "publish_after_answer": Mutant("views learn after clients", StateMachine, "_publish", _publish_later),
}
