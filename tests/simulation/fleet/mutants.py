"""Faults that have been fixed, and that the random run must find when they are put back.

    python -m tests.simulation.fleet --mutant NAME --seed N --minutes 10

They are the eleven races of the control plane before this simulation existed, and the five faults of release 0.2.0.
No operation or check may be written for one of them, because they stand for the faults that are not known yet.

`SHORTCUTS` break the protocols' shortcuts instead. Each has a scenario, whose test fails unless that notices the fault.
"""

from __future__ import annotations
import __future__

import importlib
import inspect
import pkgutil
import textwrap
from contextlib import ExitStack
from types import CodeType
from typing import NamedTuple

_CONTROL, _SERVICE = "deploy.control.fleet", "deploy.control.service"
_installed = ExitStack()


class Edit(NamedTuple):
    """Replaces a part of one line in the function MODULE:NAME."""

    function: str
    old: str
    new: str

    def apply(self, undoing: ExitStack) -> None:
        """Change the function in place, so that all references to it follow. Fail if its source does not match."""
        function = inspect.unwrap(pkgutil.resolve_name(self.function))
        lines, first_number = inspect.getsourcelines(function)
        source = "\n" * (first_number - 1) + textwrap.dedent("".join(lines))
        assert source.count(self.old) == 1, f"{self.function} must have {self.old!r} exactly once"

        flags, file = __future__.annotations.compiler_flag, function.__code__.co_filename
        constants = compile(source.replace(self.old, self.new), file, "exec", flags).co_consts
        [code] = [each for each in constants if isinstance(each, CodeType) and each.co_name == function.__name__]
        undoing.callback(setattr, function, "__code__", function.__code__)
        function.__code__ = code


class OfJournal(NamedTuple):
    """Installs the mutant of the journal's simulation that has this name."""

    name: str

    def apply(self, undoing: ExitStack) -> None:
        """Replace the method that it names."""
        undoing.enter_context(importlib.import_module("tests.simulation.mutants").MUTANTS[self.name].active())


class Mutant(NamedTuple):
    """A fault, and the commit that has fixed it."""

    commit: str
    what: str
    edits: list[Edit | OfJournal]


MUTANTS = {
    # ---- races of the control plane ----
    "role_login_skips_refresh": Mutant(
        "dfe1fea62",
        "A host refuses a ROLE.ID login to a branch by its own outdated status.",
        [Edit(f"{_SERVICE}.router:Router._named_cluster", "identifier != suffix[1] and ", "")],
    ),
    "torn_certificate": Mutant(
        "49b8f4b86",
        "A node loads a certificate from before a renewal, and the key from after it.",
        [Edit("journal.durable_files:_versions", "[(each.st_ino, each.st_mtime_ns) for each in found]", "[]")],
    ),
    "evicted_call": Mutant(
        "db28d68f8",
        "A slow API call counts as an idle connection, which other callers evict.",
        [Edit(f"{_SERVICE}.api:_Handler._call", "request.app[CONNECTIONS].mark_authenticated", "")],
    ),
    "single_accepts": Mutant(
        "621afb371",
        "A busy host accepts one connection at a time, and reaches each after its sender has given up.",
        [Edit(f"{_CONTROL}.port:FleetPort.accept", "range(ACCEPTS_MAX - 1)", "()")],
    ),
    "idle_gateway_stays": Mutant(
        "5e48f2f10",
        "A gateway whose sessions are idle ignores the order to give them up, so its cluster never shrinks or sleeps.",
        [
            Edit(
                f"{_SERVICE}.cluster_process:_ClusterProcess._receive",
                "case Shed():",
                "case Shed() if self._demand == 'active':",
            )
        ],
    ),
    "no_size_after_waking": Mutant(
        "a77be0474",
        "A grown cluster that has just woken reports the size zero.",
        [Edit(f"{_SERVICE}.node_load:LoadMeter.measure", "self._earlier_bytes if", "0 if")],
    ),
    "branch_before_base": Mutant(
        "c78b92c19",
        "A branch does not wait for the first base snapshot by range of a grown cluster.",
        [Edit(f"{_SERVICE}.clone_process:_await_upload", "read_control_file(source).is_partial", "False")],
    ),
    "eviction_ends_with_room": Mutant(
        "0fc07c3e1",
        "The move of an evicted member is given up when its host has room again.",
        [Edit(f"{_CONTROL}.placement:to_evict", "if not capacity.is_up(name)", "if not capacity.is_filling(name)")],
    ),
    "eviction_ends_early": Mutant(
        "187b32464",
        "An eviction ends when the new member has joined, so the new member may leave in place of the old one.",
        [
            Edit(
                f"{_CONTROL}.placement:to_evict",
                "len(it.nodes) > len(it.slots)",
                "any(node.state == 'joining' for node in it.nodes)",
            )
        ],
    ),
    "gateway_waits_for_sleepers": Mutant(
        "3680ed3ce",
        "A gateway that falls asleep waits for its storage nodes, which sleep already.",
        [
            Edit(f"{_SERVICE}.cluster_process:_ClusterProcess._end_demand", "node.member is None", "False"),
            Edit("deploy.server.node.sql_part:SqlPart.save_statistics", "self._journal.has_quorum_at_stop", "True"),
        ],
    ),
    "proxied_sessions_stay": Mutant(
        "ffaf3b400",
        "Proxied sessions stay at a node that has fallen behind, although another node is ready.",
        [
            Edit(
                f"{_SERVICE}.moved_sessions:MovedSessions.evacuate",
                "each.drain(leave)",
                "if not order.may_move or each.transport.get_extra_info('peername'): each.drain(leave)",
            ),
            Edit(f"{_CONTROL}.proxy:Proxy._is_replaced", "loads.is_behind(node, near, seconds)", "False"),
        ],
    ),
    # ---- growth, for which `test_growth.py` has the checks ----
    "growth_by_waiting": Mutant(
        "",
        "A cluster grows because its nodes wait for the cores of an overloaded host.",
        [Edit(f"{_CONTROL}.scaling:Scaler.step", "load.used for load", "load.busy for load")],
    ),
    "files_without_feed": Mutant(
        "",
        "A secondary gateway reads its member's files without the commits that those still lack.",
        [Edit("storage.direct.unflushed:UnflushedWrites.add", "or not writes", "or writes")],
    ),
    # ---- faults of release 0.2.0 ----
    "stop_on_stale_rejections": Mutant(
        "4ede32ed2",
        "A new member stops on rejections from before its addition.",
        [OfJournal("stop_on_stale_rejections")],
    ),
    "stop_in_backlog": Mutant(
        "b96751ce9",
        "A new member stops on a configuration from before its addition.",
        [OfJournal("stop_in_backlog")],
    ),
    "removed_keeps_running": Mutant(
        "b96751ce9",
        "A member that has its removal in its log, but has not applied it, never stops by itself.",
        [OfJournal("removed_keeps_running")],
    ),
    "branch_refused_elsewhere": Mutant(
        "0ea658a28",
        "A host refuses the clients of a branch that another host has reported as ACTIVE.",
        [Edit(f"{_CONTROL}.proxy:Proxy.hand_over", "await self._wait_for_refresh()", "pass")],
    ),
    "unpaced_gateway": Mutant(
        "02bb2b0da",
        "A new gateway does not pace its writers until its third poll of the storage nodes.",
        [Edit("storage.ranges.gateway_view:GatewayView.start", "self._ask_at_start(oldest_snapshot), ", "")],
    ),
}

_CONSENSUS = "journal.raft.consensus:Consensus"
SHORTCUTS: dict[str, Edit] = {
    "pause_renews_lease": Edit(f"{_CONSENSUS}.resume", "self._SyncObj__lastResponseTime", "self._peers.acknowledged"),
    "pause_counts_as_silence": Edit(f"{_CONSENSUS}.resume", "if not self.is_leader and", "if False and"),
    "any_pair_is_majority": Edit(f"{_CONSENSUS}.may_grant", "len(self.voters) <= 3", "True"),
    "grant_outlasts_leader_lease": Edit(f"{_CONSENSUS}.grant_read_lease", "len(self.voters) > 3 or ", ""),
    "vote_promises_nothing": Edit(f"{_CONSENSUS}._annotate", "self._leader_contact_at, message[", "_, message["),
    "hello_grants_pre_vote": Edit("journal.runtime.histories:Histories.compare", "if not theirs.is_sticky", "if True"),
}


def install(name: str, undoing: ExitStack = _installed) -> None:
    """Put a fault into the code, until `undoing` is closed. Raise KeyError for an unknown name."""
    for edit in [SHORTCUTS[name]] if name in SHORTCUTS else MUTANTS[name].edits:
        edit.apply(undoing)
