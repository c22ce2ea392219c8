"""Continuous checks of Raft's five safety properties (figure 3 of the paper) on the real logs.

    every callback of a node ─▶ observe(node): leader? commit index? ─▶ election safety, append-only, completeness
    every entry appended to any log ─▶ note(entry): log matching
    every event that any node publishes ─▶ publish(event): state machine safety
    every message sent, every restart ─▶ term, vote and log are persistent (figure 2): state sent to peers survives

The checks are complete and cheap. Each entry is compared when it is written, by (index, term) and together with the
term of the preceding entry. By induction this covers the whole prefix, so nothing is compared twice and nothing is
sampled.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from zlib import crc32

import msgspec

from journal import invariants
from journal.event import EntryKind, Event
from tests.simulation.cluster import WITHOUT_DISK, Cluster, SimulatedNode
from tests.simulation.history import Trace

invariants.enable()  # Every simulation imports this module, also one that does not run under pytest.

_CANDIDATE, _LEADER = 1, 2
"""Values of pysyncobj's _RAFT_STATE."""

_PLACEHOLDER = bytes([EntryKind.NO_OP])


class _Seen:
    """The last observed state of one incarnation of a node."""

    __slots__ = ("committed", "last_index", "last_term", "leading", "replicated", "standing", "term", "voters")

    def __init__(self, committed: int) -> None:
        self.term = -1
        self.leading = 0
        self.standing = 0
        self.committed = committed
        self.replicated = committed
        self.last_index = 0
        self.last_term = 0
        self.voters: frozenset[str] = frozenset()


class RaftObserver:
    """A checker of Raft's safety properties on every node of a run.

    Args:
        cluster: The cluster to observe.
        violation: Callback that receives a description of each violation.
        trace: Callback that receives trace lines about elections.

    Attributes:
        leaders: Maps each term to its leader.
        committed: Maps a Raft index to (term, checksum) of the entry that some node considered committed.
        events: Maps (position, part) to the checksum of the event that some node published.
    """

    def __init__(self, cluster: Cluster, violation: Callable[[str], None], trace: Trace) -> None:
        self._cluster = cluster
        self._violation = violation
        self._trace = trace
        self.leaders: dict[int, str] = {}
        self.committed: dict[int, tuple[int, int]] = {}
        self._committed_in: dict[int, int] = {}
        """Maps a Raft index to the term of the first node that considered it committed."""
        self._committed_end = 0
        self._entries: dict[tuple[int, int], tuple[int, int]] = {}
        self.events: dict[tuple[int, int], int] = {}
        self._seen: dict[str, _Seen] = {}
        self._sent_terms: dict[str, int] = {}
        self._sent_votes: dict[tuple[str, int], str] = {}
        self._acknowledged_ends: dict[str, int] = {}
        self._lost_ends: dict[str, int] = {}
        """The last index acknowledged by each voter that lost its disk. A majority may have included that voter."""
        self._durable: dict[str, int] = {}
        self._attached: dict[str, object] = {}  # the log that has the hooks

    def attach(self, node: SimulatedNode) -> None:
        """Check a recovered node's existing log, and install hooks that check each new entry."""
        assert node.replica is not None
        log: Any = node.replica.log
        if log.loss is not None or node.is_damaged:
            self._accept_loss(node.name, log)
        self._check_persistent_state(node.name, log)
        self._listen(node)
        for index in range(log.first_index, log.last_index + 1):
            self._note(node.name, log, *log.entry(index))
        add = log.add

        def noted_add(command: bytes, idx: int, term: int) -> None:
            if idx <= self._committed_end and idx <= log.last_index:
                known = self.committed.get(idx)
                if known is not None and log._term_at(idx) == known[0] != term:
                    self._violation(f"{node.name} replaces entry {idx}, committed in term {known[0]}, by one of {term}")
            if idx <= log.last_index and idx <= self._acknowledged_ends.get(node.name, 0) and log._term_at(idx) != term:
                # A newer leader has a different entry here, which legitimately voids acknowledgments from this index
                # on.
                self._acknowledged_ends[node.name] = idx - 1
            add(command, idx, term)
            self._note(node.name, log, command, idx, term)

        log.add = noted_add
        synchronized = log.mark_durable

        def noted_synchronized() -> None:
            synchronized()
            self._durable[node.name] = log.last_index

        log.mark_durable = noted_synchronized
        begin_after = log.begin_after

        def noted_begin_after(index: int, term: int) -> None:
            """Record that a feed supplied everything up to `index`. Any later entries followed a wrong one."""
            begin_after(index, term)
            self._cluster.count("log begun anew")
            self._durable[node.name] = index
            self._acknowledged_ends[node.name] = min(index, self._acknowledged_ends.get(node.name, 0))

        log.begin_after = noted_begin_after
        compact = log.compact

        def noted_compact(index: int) -> None:
            first = log.first_index
            compact(index)
            if log.first_index > first:
                self._cluster.count("compaction")

        log.compact = noted_compact
        self._durable[node.name] = log.last_index
        after = None if node.is_damaged else node.replica.events.first_position - 1  # the final check reads them
        node.replica.subscribe(lambda events: self.publish(node.name, events), after)
        self._seen[node.name], self._attached[node.name] = _Seen(0), log

    def forget(self, node: SimulatedNode) -> None:
        """Discard the recorded promises of a node that lost its disk, or got an old image of it."""
        self._sent_terms.pop(node.name, None)
        told = self._acknowledged_ends.pop(node.name, 0)
        self._lost_ends[node.name] = told if WITHOUT_DISK in node.expected_failures or node.disk is node.image else 0
        self._sent_votes = {told: vote for told, vote in self._sent_votes.items() if told[0] != node.name}

    def _accept_loss(self, name: str, log: Any) -> None:
        """Release a damaged node from the promises that it knows it may have broken."""
        loss, told = log.loss, self._acknowledged_ends.get(name, 0)
        self._lost_ends[name] = max(told, self._lost_ends.get(name, 0))
        if loss is not None and (not loss.is_exact or loss.last[1] >= told):
            self._acknowledged_ends[name] = min(told, log.last_index)
        if loss is not None and not loss.is_exact:
            self._sent_terms.pop(name, None)
            self._sent_votes = {told: vote for told, vote in self._sent_votes.items() if told[0] != name}

    def _listen(self, node: SimulatedNode) -> None:
        """Hook the node's transport to record the terms, votes and acknowledgments that it sends."""
        transport: Any = node.replica.transport  # type: ignore[union-attr]
        log: Any = node.replica.log  # type: ignore[union-attr]
        process = node.process
        release = transport.release

        def noted_release() -> None:
            if process is not None and process.alive:
                for name, _, term, message in transport._outbox:
                    self.on_send(node.name, name, term, message, log)
            release()

        transport.release = noted_release

    def on_send(self, name: str, to: str, sent_in: int, message: dict[str, Any], log: Any) -> None:
        """Record a message from node `name` to node `to`. `sent_in` is the term in which Raft produced it."""
        term = message.get("term", 0)
        if message["type"] in ("request_vote", "append_entries", "response_vote"):
            self._sent_terms[name] = max(term, self._sent_terms.get(name, 0))
        if message["type"] in ("request_vote", "response_vote"):
            vote = name if message["type"] == "request_vote" else to
            if self._sent_votes.setdefault((name, term), vote) != vote:
                self._violation(f"{name} votes for {vote} in term {term}, and had voted for another")

        if message["type"] == "next_node_idx" and message["success"]:
            end = message["next_node_idx"] - 1
            if sent_in < log.getCurrentTerm():
                # A newer leader replaced the acknowledged entries in the same driver iteration. Treat the
                # acknowledgment as sent before the replacement.
                end = min(end, log.last_index)
            self._acknowledged_ends[name] = max(end, self._acknowledged_ends.get(name, 0))

    def _check_persistent_state(self, name: str, log: Any) -> None:
        """Check that the term, vote and entries that a node reported to its peers survived its restart."""
        if log.last_index < self._acknowledged_ends.get(name, 0):
            self._violation(
                f"{name} comes back with entries to {log.last_index}, and had acknowledged "
                f"{self._acknowledged_ends[name]}"
            )
        told = self._sent_terms.get(name, 0)
        term = max(log.getCurrentTerm(), log._term_at(log.last_index) if log.last_index >= log.first_index else 0)
        vote = self._sent_votes.get((name, term))
        if term < told:
            self._violation(f"{name} comes back with term {term}; others know of its term {told}")
        elif vote is not None and vote != log.getVotedForNodeId():
            self._violation(f"{name} comes back without its vote for {vote} in term {term}")

    def _note(self, name: str, log: Any, command: bytes, index: int, term: int) -> None:
        if _is_placeholder(log, index, command):
            return
        before = log._term_at(index - 1) if index > log.first_index else -1
        checksum = crc32(command)
        known = self._entries.get((index, term))
        if known is None:
            self._entries[index, term] = checksum, before
        elif known[0] != checksum:
            self._violation(f"log matching: entry {index} of term {term} at {name} is not what another node has there")
        elif before >= 0 and known[1] >= 0 and known[1] != before:
            self._violation(
                f"log matching: before entry {index} of term {term}, {name} has term {before}, another {known[1]}"
            )

    def observe(self, node: SimulatedNode) -> None:
        """Check a serving node's term, role and commit index. Called after each of its callbacks."""
        consensus: Any = node.replica.consensus  # type: ignore[union-attr]
        seen = self._seen.get(node.name)
        if seen is None or self._attached[node.name] is not consensus._log:
            return  # A node that is publishing a feed's events serves before `attach`, which then checks its log.
        term = consensus.raftCurrentTerm
        log = consensus._log
        if term != seen.term:
            if term < seen.term:
                self._violation(f"{node.name} went back from term {seen.term} to {term}")
            seen.term = term
        state = consensus._SyncObj__raftState
        if state == _LEADER:
            self._observe_leader(node.name, seen, term, log)
        elif seen.leading:
            self._trace(node.name, f"steps down as leader of term {seen.leading}")
            seen.leading = 0
        if state == _CANDIDATE and seen.standing != term:
            seen.standing = term
            self._trace(node.name, f"becomes candidate in term {term}")
            self._cluster.on_candidate(node)
        if log.last_index < self._acknowledged_ends.get(node.name, 0):
            self._violation(f"{node.name} forgot entries after {log.last_index}, and had acknowledged them")
        if node.replica.applier.is_suspended:  # type: ignore[union-attr]
            return  # A feed suspended the applier, and is ahead of the log until it ends.
        applied = node.replica.applier.index  # type: ignore[union-attr]
        if applied > self._durable[node.name]:
            self._violation(f"{node.name} applied entry {applied} before it was durable there")
        # With fast commit, a follower applies entries that it infers to be committed.
        committed = max(consensus.committed_index, applied)
        if committed > seen.committed:
            self._observe_commit(node.name, seen, committed, log)
        # A read lease may delay a commit until the voters have changed. The majority counts when the leader finds it.
        replicated = min(max(committed, consensus._SyncObj__raftCommitIndex), log.last_index)
        if replicated > seen.replicated:
            seen.replicated = replicated
            if seen.leading:
                self._check_majority(node.name, replicated, log, consensus.voters, seen.voters)
        seen.voters = consensus.voters

    def _observe_leader(self, name: str, seen: _Seen, term: int, log: Any) -> None:
        last = log.last_index
        if seen.leading != term:
            self._trace(name, f"becomes leader of term {term}, last entry {last}")
            other = self.leaders.setdefault(term, name)
            if other != name:
                self._violation(f"election safety: {name} and {other} lead term {term}")
            self._check_completeness(name, term, log)
            seen.leading = term
            seen.last_term = 0  # Left from an earlier term as leader; the log may have been truncated since.
        elif last < seen.last_index or (
            seen.last_index >= log.first_index and log._term_at(seen.last_index) != seen.last_term
        ):
            self._violation(f"leader append-only: {name} lost entry {seen.last_index} in term {term}")
        if last != seen.last_index or not seen.last_term:
            seen.last_index = last
            seen.last_term = log._term_at(last)

    def _check_completeness(self, name: str, term: int, log: Any) -> None:
        for index in range(max(1, log.first_index), self._committed_end + 1):
            known = self.committed.get(index)
            if known is None or self._committed_in[index] >= term:
                continue  # A late vote can elect a leader for a term that other nodes have already left.
            if index > log.last_index or log._term_at(index) != known[0]:
                self._violation(f"leader completeness: {name} leads term {term} without entry {index} of {known[0]}")
                return

    def _observe_commit(self, name: str, seen: _Seen, committed: int, log: Any) -> None:
        for index in range(max(seen.committed + 1, log.first_index), min(committed, log.last_index) + 1):
            command, _, term = log.entry(index)
            if _is_placeholder(log, index, command):
                continue
            entry = (term, crc32(command))
            self._committed_in.setdefault(index, seen.term)
            if self.committed.setdefault(index, entry) != entry:
                self._violation(f"{name} took entry {index} of term {term} for committed, others one of another term")
        seen.committed = committed
        self._committed_end = max(self._committed_end, min(committed, log.last_index))

    def _check_majority(self, name: str, index: int, log: Any, *configurations: frozenset[str]) -> None:
        """Check that an entry committed by a leader is in the logs of a majority.

        Nodes that are down are assumed to have the entry. One step may commit entries and then append a new
        configuration, so a majority of either configuration is accepted.
        """
        term = log._term_at(index)
        lacking = []
        for node in self._cluster.nodes:
            if node.up and index > self._lost_ends.get(node.name, 0):
                other: Any = node.replica.log  # type: ignore[union-attr]
                if other.last_index < index or (other.first_index <= index and other._term_at(index) != term):
                    lacking.append(node.name)
        if all(2 * sum(each in voters for each in lacking) >= len(voters) for voters in configurations if voters):
            self._violation(f"{name} took entry {index} of term {term} for committed; {lacking} do not have it")

    def publish(self, name: str, events: list[Event]) -> None:
        """Check state machine safety: all nodes must publish the same event, with its timestamp, at each position."""
        for event in events:
            content = (event.txid, event.commit_ts, event.more, event.catalog_changes, event.locks, event.writes)
            entry = crc32(msgspec.msgpack.encode(content))
            if self.events.setdefault((event.position, event.part), entry) != entry:
                self._violation(f"state machine safety: {name} published another event at position {event.position}")


def _is_placeholder(log: Any, index: int, command: bytes) -> bool:
    """Check whether this is the placeholder entry that starts a reset log. Only its term is known."""
    return index == log.first_index > 1 and command == _PLACEHOLDER
