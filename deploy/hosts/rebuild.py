"""Brings back a cluster that has lost its majority, from a backup or from a surviving member.

    decide and confirm ─▶ one member founds the next generation, as its only voter ─▶ the inventory names the generation
                       ─▶ the other hosts' data is set aside ─▶ an ordinary rollout adds them as new members

Nodes of different generations refuse each other's connections, so a host that was unreachable cannot interfere. It is
left out, and the same command adds it later. The decision is kept in the operator's state directory until all hosts
have joined. Until the inventory names the new generation, a second run repeats the founding, and afterward the rollout.
"""

from __future__ import annotations

import tarfile
import tempfile
import tomllib
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from deploy.backup.listing import exact_time
from deploy.data_directory import ASIDE_NAME
from deploy.hosts.checks import Finding, generation_in
from deploy.hosts.inventory import (
    BACKUP_FILE,
    CONFIGURATION,
    DATA_DIRECTORY,
    Inventory,
    check_roles,
    state_directory,
    with_generation,
)
from deploy.hosts.nodes import Nodes
from deploy.hosts.package import RELEASES
from deploy.hosts.remote import Remote, RemoteError
from deploy.hosts.rollout import DECISION, STOP_SCRIPT, WITH_KMS, Rollout
from deploy.hosts.steps import IN_DIRECTORY, Action, End, RangeCopy, Step
from journal.durable_files import replace_file
from journal.errors import BorealError
from journal.runtime.survivor import Survivor
from storage.ranges.range_map import END_KEY, FIRST_KEY

Answer = TypeVar("Answer")

_UPLOAD = f"{DATA_DIRECTORY}.upload"
"""Where a host keeps its copy of a backup directory from the operator's machine, until it has been restored."""
_AS_NODE = "setpriv --reuid=boreal --regid=boreal --init-groups"
_NO_SURVIVOR = ("no member has survived with its data", "Run `boreal hosts restore INVENTORY TARGET`.")


class Request(msgspec.Struct, frozen=True):
    """The arguments of `boreal hosts restore`. Both are empty for `boreal hosts recover`."""

    target: str = ""
    at: str = ""


class Decision(msgspec.Struct, frozen=True):
    """How the next generation begins.

    Attributes:
        founder: The member that starts first.
        source, at: The backup that it restores, and the restore point. Without a source, it keeps its own data.
        storage_nodes: The storage nodes that restore the tables, if the founder has none.
        sentences: What the operator is told about the loss.
    """

    request: Request
    generation: int
    founder: str
    sentences: list[str]
    source: str = ""
    at: str = ""
    storage_nodes: list[str] = []


class Refused(BorealError):
    """The cluster must not, or cannot, be rebuilt in this way. Nothing has been changed."""

    sqlstate = "F0000"

    def __init__(self, message: str, next_step: str) -> None:
        super().__init__(message)
        self.next_step = next_step


def can_go_on(inventory: Inventory, name: str, survivor: Survivor, copies: Iterable[RangeCopy]) -> bool:
    """Check whether all tables can be had from a survivor's directory and these copies on storage nodes."""
    kind = inventory.hosts[name].kind
    if kind == "full node" or survivor.first == 1:
        return True
    covered = FIRST_KEY
    for copy in sorted(copies):  # a copy that is ahead of the journal has transactions that are lost
        if copy.low <= covered and survivor.first - 1 <= copy.position <= survivor.position:
            covered = max(covered, copy.high)
    return kind != "witness" and covered >= END_KEY  # a witness lacks the catalog too


def _point(position: int, commit_ts: int) -> str:
    return f"position {position}, committed at {exact_time(commit_ts)}"


class Rebuild(Rollout):
    """One run of `boreal hosts restore` or `boreal hosts recover`. Call `prepare`, `inspect_hosts` and `run`.

    Args:
        file: The inventory's file.
        key: The text of the backup's secret key, or "".
    """

    def __init__(
        self, nodes: Nodes, file: Path, archive: Callable[[], Path], say: Callable[[str], None], key: str
    ) -> None:
        super().__init__(nodes, state_directory(file), archive, say)
        self._file = file
        self._key = key
        self._old = nodes.inventory
        self._absent: list[str] = []
        self._uploaded: dict[str, str] = {}
        self._earlier: Decision | None = None
        self._is_founded = False
        if (saved := self._kept / DECISION).exists():
            self._earlier = msgspec.json.decode(saved.read_bytes(), type=Decision)
        self._generation_max = max(self._old.generation, self._earlier.generation if self._earlier else 0)

    def prepare(self, request: Request) -> None:
        """Leave out the unreachable hosts. Raise Refused if the cluster has a majority or too few hosts."""
        nodes, earlier = self._nodes, self._earlier
        for name, reason in nodes.unreachable().items():
            self._say(f"{name} is left out: {reason}")
            self._absent.append(name)
        if nodes.has_majority():
            if not (earlier and (earlier.request, earlier.generation) == (request, self._old.generation)):
                raise Refused(
                    "a majority of the members is running, so nothing has been changed",
                    "For a lost host, run `boreal hosts replace`. To roll the database back, first run "
                    "`systemctl stop boreal` on the members.",
                )
            self._is_founded = True
        nodes.use(self._old, self._absent)
        if not nodes.inventory.members or not nodes.serving:
            raise Refused(
                "too few hosts are reachable: the cluster needs a member, and a host that serves SQL",
                "Set up empty hosts, put their addresses into the inventory, and run the command again.",
            )
        check_roles(nodes.inventory)

    def run(self, request: Request, confirm: Callable[[], object]) -> None:
        """Rebuild the cluster. `confirm` is called before the first change of data, and raises to prevent it."""
        earlier, release = self._earlier, self._release
        if not (earlier and earlier.request == request and (self._is_founded or self._can_repeat(earlier))):
            earlier = None
        if not (earlier or request.target or self._survivors(self._nodes.inventory.members)):
            raise Refused(*_NO_SURVIVOR)
        self._unpack_on([name for name, facts in self.facts.items() if release not in facts.releases])
        extends = ""
        with ExitStack() as undo:
            undo.callback(self._remove_uploads)
            if earlier:
                decision = earlier
                self._say(f"continuing the earlier run, which began generation {decision.generation}")
            elif request.target:
                decision = self._decide_on_backup(request, request.target, request.at)
            else:
                decision, extends = self._decide_on_survivors(undo)
            text, new = with_generation(self._file, decision.generation)
            for sentence in self._describe(decision, new):
                self._say(sentence)
            confirm()
            undo.pop_all()
        if extends:
            self._step(extends, "extend backup", type(None), decision)
        self._kept.mkdir(0o700, exist_ok=True)
        replace_file(self._kept / DECISION, msgspec.json.encode(decision))
        self._nodes.use(new, self._absent)
        if not self._is_founded:
            if decision is not earlier or not self._has_started(decision.founder):
                self._found(decision)
            self._is_founded = True
            replace_file(self._file.resolve(), text.encode(), self._file.stat().st_mode & 0o777)
        self._add_others(decision)
        if self._absent:
            self._say(f"run the same command again to add {', '.join(self._absent)}, with or without their old data")
        else:
            self.forget_decision()

    def _check_storage(self) -> list[tuple[str, Finding]]:
        return []  # it would ask the members, and the storage nodes get their ranges in any case

    def _accepts_generation(self, generation: int) -> bool:
        return generation <= self._generation_max

    # ── deciding ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _can_repeat(self, earlier: Decision) -> bool:
        """Check whether an interrupted founding still has its hosts."""
        if earlier.generation == self._old.generation or {earlier.founder, *earlier.storage_nodes} - {*self.facts}:
            return False
        return bool(earlier.source) or self.facts[earlier.founder].has_data

    def _decide_on_backup(self, request: Request, target: str, at: str) -> Decision:
        """Choose the hosts that restore a backup, and check that they can."""
        inventory = self._nodes.inventory
        if not (able := inventory.of_kind("full node") or inventory.of_kind("member without tables")):
            raise Refused("only a witness is reachable, and it cannot restore tables", "Set up another member's host.")
        storage_nodes = [] if inventory.of_kind("full node") else inventory.of_kind("storage node")
        founder = min(able, key=lambda name: self.facts[name].has_data)  # if the restore fails, survivors are untouched
        decision = Decision(request, self._generation_max + 1, founder, [], target, at, storage_nodes)
        end = self._step(decision.founder, "check", End, decision)
        sentences = [f"The backup {target} ends at {_point(*end)}."]
        last = f"POSITION {at or end.position}" if not at or at.isdecimal() else at
        sentences.append(f"EVERY TRANSACTION AFTER {last} IS LOST.")
        if self._old.backup and self._old.backup.target.rstrip("/") != target.rstrip("/"):
            sentences.append(f"The cluster's own backup, {self._old.backup.target}, may have later transactions.")
        if not at and (survivors := self._survivors(inventory.members)):
            sentences.append(f"`boreal hosts recover` may save later transactions from {', '.join(survivors)}.")
        return replace(decision, sentences=sentences, at=at or str(end.position))

    def _decide_on_survivors(self, undo: ExitStack) -> tuple[Decision, str]:
        """Choose the source that loses least. Also return the member that must first extend the backup, or ""."""
        inventory, backup = self._nodes.inventory, self._old.backup
        found = self._survey(inventory.members, "survey", Survivor, undo)
        ranked = sorted([name for name in found if found[name].position], key=lambda name: found[name][:2])[::-1]
        if not ranked:
            raise Refused(*_NO_SURVIVOR)
        best, newest = ranked[0], found[ranked[0]]
        voters = newest.voters or self._old.members
        if 2 * len(intact := [name for name in voters if name in found]) > len(voters):
            raise Refused(
                f"a majority of the members has its data ({', '.join(intact)}), so nothing has been changed",
                "Start them with `systemctl start boreal`, and check the network and `boreal hosts logs`.",
            )
        copies: list[RangeCopy] = []
        if not can_go_on(inventory, best, newest, ()):
            listed = self._survey(inventory.of_kind("storage node"), "list ranges", list[RangeCopy], undo)
            copies = [copy for each in listed.values() for copy in each]
        able = next((name for name in ranked if can_go_on(inventory, name, found[name], copies)), "")
        sentences = [f"{name} has the transactions up to {_point(*found[name][3:5])}." for name in ranked]
        lost = ", ".join(name for name in voters if name not in found)
        warning = f"TRANSACTIONS THAT ONLY {lost} HAD ARE LOST, even if they were acknowledged."
        decision = Decision(Request(), self._generation_max + 1, able, sentences, backup.target if backup else "")
        end = End(0, 0)
        if backup:
            try:
                end = self._step(best, "list backup", End, decision)
            except RemoteError as error:
                sentences.append(f"The backup may have later transactions, but cannot be read: {error}")
        extends = best if end.position and newest.first - 1 <= end.position < newest.position else ""
        position = newest.position if extends else end.position
        if position > (found[able].position if able else 0):
            sentences.append(f"The backup ends at {_point(*end)}.")
            sentences += [f"{best} lacks the tables, so it adds its transactions to the backup."] * bool(extends)
            decision = replace(self._decide_on_backup(Request(), decision.source, ""), at=str(position))
        elif able:
            position, extends, decision = found[able].position, "", replace(decision, source="")
        else:
            raise Refused(
                f"{best} has no tables, its journal begins at position {newest.first}, and no backup has the rest",
                "Bring back a host that has the tables, or run `boreal hosts restore` with another backup.",
            )
        if position < newest.position:
            sentences.append(
                f"THE {newest.position - position} LATER TRANSACTIONS OF {best} ARE LOST: it lacks tables."
            )
        sentences += [f"The database goes on from position {position}.", warning]
        return replace(decision, sentences=sentences), extends

    def _survivors(self, names: Iterable[str]) -> list[str]:
        return [name for name in names if self.facts[name].has_data and self._generation(name) == self._old.generation]

    def _survey(self, names: list[str], action: Action, result: type[Answer], undo: ExitStack) -> dict[str, Answer]:
        """Stop the survivors among these hosts until `undo` closes, and return the answers of the undamaged ones."""
        answers = {}
        for name in self._survivors(names):
            remote = self._nodes.remotes[name]
            if active := remote.run(f"{STOP_SCRIPT}\necho $active").strip():
                undo.callback(remote.run, f"systemctl start --no-block {active}")
            try:
                answers[name] = self._step(name, action, result)
            except RemoteError as error:
                self._say(f"the data of {name} cannot be used: {error}")
        return answers

    def _describe(self, decision: Decision, new: Inventory) -> list[str]:
        sentences = []
        if not self._is_founded:
            how = f"restores {decision.source}" if decision.source else "keeps its data"
            sentences = [*decision.sentences, f"{decision.founder} {how}, and begins generation {new.generation}."]
            sentences.append("Replication slots are lost, and webhooks are paused.")
            target = f", and the new backup target {new.backup.target}" if new.backup else ""
            sentences.append(f"{self._file} gets generation = {new.generation}{target}.")
        if moved := [name for name in self._outdated(decision) if self.facts[name].has_data]:
            sentences.append(f"The old data of {', '.join(moved)} is kept in {DATA_DIRECTORY}.{ASIDE_NAME}.")
        if self._absent:
            sentences.append(
                f"Keep clients away from {', '.join(self._absent)}: if a majority of the old members comes back, it "
                "goes on as a separate database."
            )
        return sentences

    # ── changing ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _generation(self, name: str) -> int:
        return generation_in(self.facts[name].files.get(CONFIGURATION, ""))

    def _outdated(self, decision: Decision) -> list[str]:
        """Return the hosts whose data the new generation cannot use."""
        if self._is_founded:
            names = [name for name in self.facts if 0 < self._generation(name) < decision.generation]
        else:
            names = [name for name in self.facts if decision.source or name != decision.founder]
        # After a recovery in place, a storage node itself checks each of its ranges against the journal.
        keeping = self._nodes.inventory.of_kind("gateway", *() if decision.source else ("storage node",))
        return [name for name in names if name not in keeping]

    def _set_aside(self, names: Iterable[str]) -> None:
        def move(remote: Remote) -> None:
            if path := self._step(remote.name, "set aside", str):
                self._say(f"the old data of {remote.name} is in {path}; delete it when you no longer need it")
            remote.run(f"rm -f {CONFIGURATION} {BACKUP_FILE}")

        self._nodes.each(move, names)

    def _stop(self, names: Iterable[str]) -> None:
        script = f"{STOP_SCRIPT}\nsystemctl reset-failed 'boreal*'"
        self._nodes.each(lambda remote: remote.run(script), names)

    def _has_started(self, founder: str) -> bool:
        """Check whether an interrupted run has started the founder, whose clients may have committed since."""
        status = self._nodes.statuses([founder])[founder]
        return not isinstance(status, str) and status.ready and status.journal_position > 0

    def _found(self, decision: Decision) -> None:
        """Give the first hosts their data, and start the founder."""
        first = [decision.founder, *decision.storage_nodes]
        self._stop(self.facts)
        if decision.source:
            self._set_aside(first)
        self.gather_facts()
        plans = {plan.name: plan for plan in self.plan(upgrade=True)}
        self._nodes.each(lambda remote: self._apply(plans[remote.name]), first)
        action: Action = "restore" if decision.source else "found"
        if decision.source:
            self._say(f"restoring on {', '.join(first)}")
        self._nodes.each(lambda remote: self._step(remote.name, action, type(None), decision), first)
        self._remove_uploads()
        self._start_together([replace(plans[decision.founder], files={}, activates=False, encrypts=False)])

    def _add_others(self, decision: Decision) -> None:
        self.gather_facts()
        self._stop([name for name in self.facts if self._generation(name) != decision.generation])
        self._set_aside(self._outdated(decision))
        self.gather_facts()
        for name in self._lost_members():  # an earlier run was interrupted while it added them
            self.remove_lost_member(name)
        self.apply_plans(self.plan(upgrade=True))

    # ── steps on a host ────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def _release(self) -> str:
        assert self._package is not None  # the hosts were inspected for an upgrade
        return self._package.name

    def _step(self, name: str, action: Action, result: type[Answer], decision: Decision | None = None) -> Answer:
        """Run a step on a host, however long it takes. Raise RemoteError if it fails."""
        step, backup = Step(action, self._settings(name)), self._old.backup
        if decision is not None:
            step = Step(
                action,
                step.settings | {"generation": decision.generation},
                self._upload(name, decision.source),
                backup.credentials(self._file.parent) if backup else {},
                self._key if action in ("check", "restore") else "",
                decision.at,
                decision.storage_nodes,
            )
        return self._send(name, step, result)

    def _settings(self, name: str) -> dict[str, object]:
        return tomllib.loads(self._nodes.whole_inventory.configuration(name))

    def _send(self, name: str, step: Step, result: type[Answer]) -> Answer:
        user = _AS_NODE if step.action in IN_DIRECTORY else ""
        script = f"cd /; {WITH_KMS}; exec {user} {RELEASES}/{self._release}/bin/boreal hosts step"
        try:
            answer = self._nodes.remotes[name].run(script, msgspec.json.encode(step), seconds_max=None)
        except RemoteError as error:
            message, _, hint = str(error).replace("Error: ", "", 1).partition("\nHint: ")
            failure = RemoteError(message)
            is_useful = hint and "hosts step" not in hint
            failure.next_step = hint if is_useful else "Fix the cause, and run the command again."
            raise failure from None
        return msgspec.json.decode(answer, type=result)

    def _upload(self, name: str, source: str) -> str:
        """Copy a backup to a host if it is a directory on this machine. Return its address on the host."""
        if not source or not Path(source).is_dir():
            return source
        if name not in self._uploaded:
            self._uploaded[name] = f"{_UPLOAD}/backup"
            self._send(name, Step("begin upload", self._settings(name), _UPLOAD), type(None))
            with tempfile.TemporaryFile() as file:
                with tarfile.open(fileobj=file, mode="w", dereference=True) as tar:
                    tar.add(source, "backup")
                file.seek(0)
                self._nodes.remotes[name].run(f"exec tar -x -C {_UPLOAD}", file, seconds_max=None)
        return self._uploaded[name]

    def _remove_uploads(self) -> None:
        self._nodes.each(lambda remote: remote.run(f"rm -rf {_UPLOAD}"), self._uploaded)
        self._uploaded.clear()
