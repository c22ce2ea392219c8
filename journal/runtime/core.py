"""What the components of a replica are built on."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from journal.adjudication.state_machine import StateMachine
from journal.clock import HybridClock
from journal.environment import Environment
from journal.log.event_log import EventLog
from journal.log.raft_log import RaftLog
from journal.proposals.queue import ProposalQueue
from journal.raft.consensus import Consensus
from journal.raft.forwarding import Forwarder
from journal.raft.leadership_transfer import Transfer
from journal.raft.membership import Membership
from journal.raft.slowness import Slowness
from journal.raft.transport import PeerTransport
from journal.reads.clock_skew import ClockSkewMonitor
from journal.runtime.lifecycle import Lifetime
from journal.settings import ReplicaSettings as ReplicaSettings


@dataclass(frozen=True)
class Core:
    """A replica's logs, Raft layer and proposal queue. `wake` schedules a driver iteration."""

    lifetime: Lifetime
    settings: ReplicaSettings
    environment: Environment
    clock: HybridClock
    clock_watch: ClockSkewMonitor
    log: RaftLog
    events: EventLog
    machine: StateMachine
    transport: PeerTransport
    consensus: Consensus
    membership: Membership
    slowness: Slowness
    transfer: Transfer
    forwarder: Forwarder
    queue: ProposalQueue
    wake: Callable[[], None]
