"""Brings hosts to the state in the inventory. Hosts are inspected concurrently and changed one at a time.

inspect ─▶ check ─▶ plan ─▶ unpack the package on all hosts, without affecting running nodes
                              ├─▶ no host has data:   start all nodes
                              ├─▶ cluster is running: change one host at a time, the leader last, and wait until it
                              │                       is ready; if it is not, roll it back and stop the rollout
                              └─▶ member is new:      add it, let it catch up, and promote it unless it is a follower
                         ─▶ set the initial password; write in every region and read that in the others

The order keeps every table readable throughout: members that keep their roles, storage nodes until all ranges are
served, gateways, members that drop their tables, and last the draining of storage nodes that have left the inventory.
"""

from __future__ import annotations

import os
import secrets
import shlex
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from deploy.backup import status_file
from deploy.hosts import credentials
from deploy.hosts.checks import Facts, Finding, check_host, fetch_facts, generation_in, other_generation
from deploy.hosts.inventory import (
    ACCESS_DIRECTORY,
    ACCESS_FILES,
    BACKUP_FILE,
    CONFIGURATION,
    DATA_DIRECTORY,
    KMS_FILE,
    KMS_UNITS,
    SETTINGS_DIRECTORY,
    SOCKET_UNIT,
)
from deploy.hosts.nodes import Nodes
from deploy.hosts.package import CURRENT, RELEASES, Package, describe, prune_script, unpack_script
from deploy.hosts.plan import Effect, Plan, make
from deploy.hosts.remote import Remote, RemoteError, RolloutError
from deploy.hosts.storage_checks import check_storage, ranges_short, retired_nodes
from deploy.monitoring.diagnostics import DISK_SPACE
from storage.ranges.reports import Overview

READY_SECONDS_MAX = 300
RESTARTS_MAX = 2
"""A node that has restarted more often than this is not expected to become ready."""
PROMOTE_SECONDS_MAX = 600.0
STALLED_SECONDS_MAX = 1800.0
"""How long to wait for storage nodes while no further range has been copied."""
BACKUP_SECONDS_MAX = 90
"""How long to watch a starting backup. An unreachable bucket fails sooner; a large first backup continues unwatched."""
PASSWORD = "postgres.password"
DECISION = "rebuild.json"
"""The file in the state directory that records an unfinished restore or recovery (`deploy.hosts.rebuild`)."""
GROUP = "boreal"
STOP_SCRIPT = (
    "active=; for unit in boreal.socket boreal.service boreal-backup.service; do\n"
    '    case "$(systemctl is-active $unit)" in inactive | failed) ;; *) active="$active $unit" ;; esac\n'
    "done\n"
    '[ -z "$active" ] || systemctl stop $active'
)
"""Stops the units that use the data directory, also while they are starting, and leaves their names in $active."""
WITH_KMS = (
    f'if [ -e {KMS_FILE} ]; then while read -r line || [ -n "$line" ]; do case $line in\n'
    """    [A-Za-z]*=[\\"\\']*) eval "export $line" ;; [A-Za-z]*=*) export "$line" ;;\n"""
    f"esac; done < {KMS_FILE}; fi"
)
"""Exports the KMS client's variables. As in systemd, and unlike in a shell, a value with spaces needs no quotes."""
_PROOF = "boreal_hosts_proof"
_READ_PROOF = f"SELECT pg_catalog.string_agg(node, ' ' ORDER BY node) FROM {_PROOF}"
_TEXTS = (CONFIGURATION, *ACCESS_FILES.values(), SOCKET_UNIT, BACKUP_FILE, *KMS_UNITS)
"""Paths of the managed files on a host, other than certificates."""
_BACKUP_UNITS = "boreal-backup.service boreal-backup-expire.timer"
_JOINING = "/run/systemd/system/boreal.service.d/joining.conf"
_LEAVING = "/run/systemd/system/boreal.service.d/leaving.conf"


def encryption_script(release: str, kms_key: str) -> str:
    """Return a script that stops a host's units and encrypts its data. If the data stays plain, they start again."""
    command = [f"{RELEASES}/{release}/bin/boreal", "key", "encrypt", "--data", DATA_DIRECTORY, "--kms-key", kms_key]
    return (
        f"{STOP_SCRIPT}\n"
        f"if ! ({WITH_KMS}; exec {shlex.join(command)}); then\n"
        '    [ -z "$active" ] || systemctl start --no-block $active\n'
        '    echo "if the release lacks this command or the KMS client, run boreal hosts upgrade" >&2; exit 1\n'
        "fi"
    )


class Rollout:
    """One run of `boreal hosts`.

    Args:
        kept: The operator's state directory, which holds the CA keys.
        archive: Callback that returns the package to install. It is called only if a host needs one.
        say: Callback that prints a message for the operator.

    Attributes:
        facts: Facts about each host by name, filled in by `inspect_hosts`.
    """

    def __init__(self, nodes: Nodes, kept: Path, archive: Callable[[], Path], say: Callable[[str], None]) -> None:
        self.facts: dict[str, Facts] = {}
        self._storage = Overview()
        self._nodes = nodes
        self._kept = kept
        self._archive = archive
        self._package: Package | None = None
        self._say = say

    # ── inspection and planning ────────────────────────────────────────────────────────────────────────────────────

    def gather_facts(self) -> dict[str, float]:
        """Fill in `facts`, and return by how many seconds each host's clock is ahead."""
        configurations = self._nodes.configurations

        def ask(remote: Remote) -> tuple[Facts, float]:
            config = configurations[remote.name]
            listens = [config.node.peer_address, (config.ports.http_host, config.ports.http_port)]
            listens += [(config.ports.pg_host, config.ports.pg_port)] if config.node.runs_sql else []
            certificates = [f"{SETTINGS_DIRECTORY}/{kind}/node.pem" for kind in credentials.KINDS]
            units = ("boreal.service", "boreal.socket")
            return fetch_facts(remote, units, DATA_DIRECTORY, [*_TEXTS, *certificates], listens)

        answers = self._nodes.each(ask)
        self.facts = {name: facts for name, (facts, _) in answers.items()}
        return {name: ahead for name, (_, ahead) in answers.items()}

    def inspect_hosts(self, *, upgrade: bool) -> dict[str, list[Finding]]:
        """Gather facts from all hosts and return the findings by host name.

        Unless all nodes are already active, also check that the hosts can reach each other.
        """
        ahead, findings = self.gather_facts(), {}
        if upgrade or not all(facts.release for facts in self.facts.values()):
            self._package = describe(self._archive())
        for name, facts in self.facts.items():
            config, generation = self._nodes.configurations[name], generation_in(facts.files.get(CONFIGURATION, ""))
            findings[name] = check_host(config, facts, self._package, ahead[name])
            if not self._accepts_generation(generation):
                findings[name].append(other_generation(generation, config.node.generation))
        for name in self._nodes.inventory.backup_hosts:
            if not self.facts[name].has_ca_certificates:
                findings[name].append(Finding("the backup needs CA certificates: apt-get install ca-certificates"))
        for name, finding in self._check_storage():
            findings[name].append(finding)
        if not all(facts.is_active for facts in self.facts.values()):
            for name, unreached in self._check_connectivity().items():
                findings[name] += [
                    self._unreachable_finding(name, other, reason) for other, reason in unreached.items()
                ]
        return findings

    def _accepts_generation(self, generation: int) -> bool:
        return generation in (0, self._nodes.inventory.generation)

    @property
    def _replicas(self) -> int:
        return self._nodes.configurations[self._nodes.inventory.members[0]].ranges.range_replicas

    def _check_storage(self) -> list[tuple[str, Finding]]:
        """Ask the members about the ranges, and return (host name, finding) for what the storage hosts lack."""
        inventory = self._nodes.inventory
        if not (storage_hosts := inventory.of_kind("storage node")):
            return []
        if any(self.facts[name].is_active for name in inventory.members):
            if (storage := self._nodes.storage()) is not None:
                self._storage = storage
            elif not all(self.facts[name].has_data for name in storage_hosts):
                text = (
                    "a new storage host needs members that are ready and run a release with storage nodes; see "
                    "`boreal hosts status`, and run `boreal hosts upgrade` before adding the host to the inventory"
                )
                return [(storage_hosts[0], Finding(text))]
        return list(check_storage(inventory, self.facts, self._storage, self._replicas))

    @property
    def retired(self) -> list[str]:
        """Return the storage nodes that are not in the inventory, and that `apply_plans` therefore drains."""
        return retired_nodes(self._nodes.inventory, self._storage)

    @property
    def returned(self) -> list[str]:
        """Return the storage hosts that are being drained although they are in the inventory."""
        return [node.name for node in self._storage.nodes if node.is_draining and node.name in self.facts]

    def _check_connectivity(self) -> dict[str, dict[str, str]]:
        """Return {host: {unreachable host: error}} for connections to the peer ports."""
        addresses = {name: config.node.peer_address for name, config in self._nodes.configurations.items()}
        idle = {name for name in addresses if self._nodes.is_gateway(name) and self.facts[name].is_active}

        def ask(remote: Remote) -> dict[str, str]:
            others = {name: address for name, address in addresses.items() if name not in (remote.name, *idle)}
            facts = self.facts[remote.name]
            is_free = not facts.is_active and not any(facts.taken.values())
            order = {"own": addresses[remote.name] if is_free else None, "others": others}
            return msgspec.json.decode(remote.probe(order), type=dict[str, str])

        return self._nodes.each(ask)

    def _unreachable_finding(self, name: str, other: str, reason: str) -> Finding:
        inventory = self._nodes.inventory
        port, source = inventory.peer_port(other), inventory.hosts[name].address
        return Finding(
            f"cannot reach {other} on port {port}: {reason}. If {other} has a firewall: "
            f"ufw allow proto tcp from {source} to any port {port}"
        )

    def plan(self, *, upgrade: bool) -> list[Plan]:
        """Return the plan for each host. A host keeps its installed release unless `upgrade` is set."""
        inventory, plans = self._nodes.whole_inventory, []
        for name, facts in self.facts.items():
            release = self._package.name if self._package and (upgrade or not facts.release) else facts.release
            host, made = inventory.hosts[name], {}
            for kind in credentials.KINDS[: 1 if host.witness else 2]:
                names = (name, host.address, *(host.aliases if kind == "clients" else ()))
                authority = credentials.authority(self._kept, kind)
                present = facts.files.get(f"{SETTINGS_DIRECTORY}/{kind}/node.pem", "")
                if not credentials.is_certificate_current(present, (authority / "ca.pem").read_text(), *names):
                    made[kind] = credentials.make(authority, *names)
            plans.append(make(name, facts, release, inventory.files(name, self._kept.parent), made))
        return plans

    # ── changes ────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def _is_new(self) -> bool:
        return not any(facts.has_data for facts in self.facts.values())

    def require_members(self) -> None:
        """Raise NoMajority or RolloutError if an existing cluster lacks a majority, or a member has lost its data."""
        for name in () if self._is_new else self._lost_members():
            raise RolloutError(f"{name} is a member but has lost its data: run `boreal hosts replace INVENTORY {name}`")

    def apply_plans(self, plans: list[Plan]) -> None:
        """Apply the plans.

        Raises:
            RolloutError: A host did not become ready. It was rolled back, and the remaining hosts are unchanged.
            RemoteError: A command failed.
        """
        backups = [plan for plan in plans if plan.backup]
        inventory = self._nodes.inventory
        self.require_members()
        self._unpack_on([plan.name for plan in plans if plan.unpacks])
        plans = [plan for plan in plans if not plan.is_empty]
        members = [plan for plan in plans if plan.name in inventory.members]
        if self._is_new:
            self._start_together(members)  # none is ready until a quorum is running
        else:
            self._change_each(plan for plan in members if not plan.drops_tables)
            self._promote_learners()
        self._change_storage([plan for plan in plans if plan.name in inventory.of_kind("storage node")])
        if any(plan.drops_tables or plan.name in inventory.of_kind("gateway", "storage node") for plan in plans):
            self._wait_until_served()
        self._change_each(plan for plan in plans if self._nodes.is_gateway(plan.name))
        self._change_each(plan for plan in members if plan.drops_tables)
        self._drain_retired()
        for plan in backups:
            self._change_backup(plan)

    def _change_each(self, plans: Iterable[Plan]) -> None:
        """Change hosts one at a time. The leader goes last: any other order causes more leadership changes."""
        plans = list(plans)
        leader = self._nodes.cluster().leader if len(plans) > 1 else None
        for plan in sorted(plans, key=lambda plan: (plan.name == leader, plan.drops_tables)):
            began, config = time.monotonic(), self._nodes.configurations[plan.name]
            if config.node.is_member and not self.facts[plan.name].has_data:
                self._join(plan)
            elif plan.drops_tables and not config.node.is_member:
                self._leave(plan)
            else:
                self._change(plan)
            self._say(f"{plan.name} is ready after {time.monotonic() - began:.1f} s")

    def _change_storage(self, plans: list[Plan]) -> None:
        """Start the storage nodes that are down, and then change the others while all replicas are readable."""
        for name in self.returned:
            self._nodes.run_at_leader("storage", "drain", name, "--cancel")
        if stopped := [plan for plan in plans if plan.effect is Effect.START]:
            self._start_together(stopped)
        for plan in plans:
            if plan.effect is Effect.RESTART:
                self._wait_until_served()
            if plan.effect is not Effect.START:
                self._change_each([plan])

    def _wait_until_served(self) -> None:
        inventory = self._nodes.inventory
        self._wait_for_ranges("ranges lack replicas", lambda found: ranges_short(inventory, found, self._replicas))

    def _drain_retired(self) -> None:
        if not (retired := self.retired):
            return
        for name in retired:
            self._nodes.run_at_leader("storage", "drain", name, "--no-wait")
        self._wait_for_ranges(
            f"replicas remain on {', '.join(retired)}",
            lambda found: sum(node.replicas for node in found.nodes if node.name in retired),
        )
        self._say(f"no replicas remain on {', '.join(retired)}; switch off, or run `systemctl disable --now boreal`")

    def _wait_for_ranges(self, what: str, count: Callable[[Overview], int]) -> None:
        """Wait until `count` is 0, and report its changes. Raise RolloutError if it stops changing."""
        last, deadline = -1, time.monotonic() + STALLED_SECONDS_MAX
        while (found := self._nodes.storage()) is None or count(found):
            if found is not None and count(found) != last:
                last, deadline = count(found), time.monotonic() + STALLED_SECONDS_MAX
                self._say(f"waiting: {last} {what}")
            if time.monotonic() > deadline:
                raise RolloutError(f"{what}, and none has been copied for {STALLED_SECONDS_MAX / 60:g} minutes")
            time.sleep(1.0)

    def remove_lost_member(self, name: str) -> None:
        """Remove a member whose host was lost. Raise RolloutError if the host still has its data."""
        if self.facts[name].has_data:
            raise RolloutError(f"{name} still has its data; only an empty host can replace a lost one")
        if any(member.name == name for member in self._nodes.cluster().members):
            self._nodes.run_at_leader("member", "remove", name)
            self._say(f"the old {name} was removed from the cluster")

    def _lost_members(self) -> list[str]:
        """Return the members that have lost their data, and so must not rejoin with their old votes."""
        members = {member.name for member in self._nodes.cluster().members}
        empty = [name for name, facts in self.facts.items() if not facts.has_data]
        return [name for name in empty if name in members and self._nodes.configurations[name].node.is_member]

    def forget_decision(self) -> None:
        """Record that no restore or recovery is unfinished, because all hosts are in the inventory's generation."""
        (self._kept / DECISION).unlink(missing_ok=True)

    def _unpack_on(self, names: list[str]) -> None:
        if names and self._package:
            began = time.monotonic()
            release, archive = self._package.name, self._archive().read_bytes()
            self._nodes.each(lambda remote: remote.run(unpack_script(release), archive), names)
            self._say(f"installed {release} on {', '.join(names)} in {time.monotonic() - began:.1f} s")

    def _start_together(self, plans: list[Plan]) -> None:
        """Start nodes that are not running at the same time, and wait until all are ready."""
        began = time.monotonic()
        by_name = {plan.name: plan for plan in plans}
        self._nodes.each(lambda remote: self._apply(by_name[remote.name]), by_name)
        self._nodes.each(lambda remote: remote.run("systemctl enable --quiet --now --no-block boreal"), by_name)
        self._nodes.each(self._wait, by_name)
        verb = "are" if len(plans) > 1 else "is"
        self._say(f"{', '.join(by_name)} {verb} ready after {time.monotonic() - began:.1f} s")

    def _change(self, plan: Plan) -> None:
        remote, facts = self._nodes.remotes[plan.name], self.facts[plan.name]
        try:
            self._apply(plan)
            if plan.effect is Effect.RELOAD:
                remote.run("systemctl start boreal; systemctl reload boreal")  # an idle gateway may have stopped
            elif plan.effect:
                self._start(plan)
            self._wait(remote)
        except RemoteError as error:
            if not facts.release or plan.encrypts:  # the former settings cannot open an encrypted directory
                raise
            self._say(f"{error}\nrolling {plan.name} back to {facts.release}")
            texts = {path: facts.files[path] for path in _TEXTS if path in plan.files and facts.files[path]}
            remote.write(texts, GROUP)
            remote.run(f"{RELEASES}/{facts.release}/bin/activate; systemctl reset-failed boreal")
            self._start(plan)
            self._wait(remote)
            raise RolloutError(f"{plan.name} was rolled back, and the remaining hosts were not changed") from error
        if plan.encrypts and plan.backup == "start":  # before the next member's backup is stopped too
            self._change_backup(plan)
        if plan.activates and facts.release:  # keep the previous release for rollback
            remote.run(prune_script(plan.release, facts.release))

    def _leave(self, plan: Plan) -> None:
        """Turn a follower into a stateless gateway. Its clients wait in the socket's backlog in the meantime."""
        remote = self._nodes.remotes[plan.name]
        self._apply(plan)
        # The follower's files are only copies. A gateway refuses to start among them.
        copies = " ".join(f"{DATA_DIRECTORY}/{name}" for name in ("journal", "view", "base", "columns"))
        remote.run(
            f"mkdir -p {Path(_LEAVING).parent}; printf '[Service]\\nExecStartPre=rm -rf {copies}\\n' > {_LEAVING}\n"
            "systemctl daemon-reload"
        )
        self._start(plan)
        remote.run(f"rm {_LEAVING}; systemctl daemon-reload")
        if any(member.name == plan.name for member in self._nodes.cluster().members):
            self._nodes.run_at_leader("member", "remove", plan.name)
        self._wait(remote)

    def _join(self, plan: Plan) -> None:
        """Add a new host to the cluster, wait until it has caught up, and promote it unless it is a follower."""
        remote, config = self._nodes.remotes[plan.name], self._nodes.configurations[plan.name]
        host, port = config.node.peer_address
        witness = ["--witness"] if config.node.is_witness else []
        self._nodes.run_at_leader("member", "add", plan.name, "--host", host, "--port", str(port), *witness)
        self._apply(plan)
        if self._nodes.is_gateway(plan.name):
            self._start(plan)
            self._wait(remote)
            return
        # `joining` is needed only for the first start; the data directory records it afterward.
        drop_in = (
            f"mkdir -p {Path(_JOINING).parent}; printf '[Service]\\nEnvironment=BOREAL_JOINING=true\\n' > {_JOINING}"
        )
        remote.run(f"{drop_in}; systemctl daemon-reload")
        self._start(plan)
        self._wait(remote)
        remote.run(f"rm {_JOINING}; systemctl daemon-reload")
        self._promote_learners()

    def _promote_learners(self) -> None:
        """Give a vote to each of the inventory's members that lacks one, which an interrupted run may leave."""
        deadline, wanted = time.monotonic() + PROMOTE_SECONDS_MAX, self._nodes.inventory.members
        while names := [one.name for one in self._nodes.cluster().members if one.name in wanted and not one.voter]:
            try:
                self._nodes.run_at_leader("member", "promote", names[0])
            except RemoteError as error:
                if time.monotonic() > deadline:
                    raise RolloutError(f"{names[0]} could not be promoted to a voter: {error}") from error
                time.sleep(1.0)

    def _change_backup(self, plan: Plan) -> None:
        """Start or stop the backup units. Raise RemoteError, with the tail of the log, if the backup fails."""
        remote = self._nodes.remotes[plan.name]
        if plan.backup == "stop":
            remote.run(
                f"if systemctl --quiet cat {_BACKUP_UNITS} > /dev/null 2>&1; then systemctl stop {_BACKUP_UNITS}; fi\n"
                f"rm -f {BACKUP_FILE} {DATA_DIRECTORY}/{status_file.FILE}"
            )
            return
        outcome = remote.run(
            f"if [ ! -e {CURRENT}/systemd/boreal-backup.service ]; then\n"
            '    echo "this release has no backup unit: run boreal hosts upgrade" >&2; exit 1\n'
            "fi\n"
            f"systemctl enable --quiet {_BACKUP_UNITS}; systemctl stop {_BACKUP_UNITS}\n"
            f"systemctl start --no-block {_BACKUP_UNITS}\n"
            f"for _ in $(seq {2 * BACKUP_SECONDS_MAX}); do\n"
            "    sleep 0.5\n"
            '    case "$(systemctl show --property=SubState --value boreal-backup)" in\n'
            '        running) echo "is up to date"; exit 0 ;;\n'
            '        auto-restart* | failed) echo "the backup is failing; last lines of its log:" >&2\n'
            "            journalctl --unit=boreal-backup --identifier=boreal --lines=3 --no-pager --output=cat >&2\n"
            "            exit 1 ;;\n"
            "    esac\n"
            "done\n"
            'echo "is still catching up; check its progress with boreal hosts status"'
        )
        self._say(f"the backup of {plan.name} {outcome.strip()}")

    def _start(self, plan: Plan) -> None:
        """Start or restart the node. A failure to start is reported by `_wait`, with the node's log."""
        if not self._nodes.is_gateway(plan.name):
            script = "systemctl enable --quiet boreal; systemctl restart boreal || true"
        elif SOCKET_UNIT in plan.files or plan.effect is Effect.START or plan.encrypts:
            script = (
                "systemctl daemon-reload; systemctl stop boreal.socket boreal.service\n"
                "systemctl enable --quiet --now boreal.socket; systemctl start boreal || true"
            )
        else:  # clients that connect during the restart wait in the socket's backlog
            script = "systemctl restart boreal || true"
        self._nodes.remotes[plan.name].run(script)

    def _apply(self, plan: Plan) -> None:
        remote = self._nodes.remotes[plan.name]
        if plan.encrypts:
            script = encryption_script(plan.release, self._nodes.configurations[plan.name].encryption.kms_key)
            for line in remote.run(script, seconds_max=None).splitlines():
                if line.startswith("warning"):
                    self._say(f"{plan.name}: {line}")
        if plan.activates:
            remote.run(f"{RELEASES}/{plan.release}/bin/activate")
        if plan.files:
            remote.run(f"install -d -m 0750 -g {GROUP} {ACCESS_DIRECTORY}")
            remote.write(plan.files, GROUP)
        if any(path in plan.files for path in KMS_UNITS):
            remote.run("systemctl daemon-reload")

    def _wait(self, remote: Remote) -> None:
        """Wait until the node is ready. Raise RemoteError, with the tail of its log, if it fails or times out."""
        self._wait_for_status(remote)
        if self._nodes.configurations[remote.name].lifecycle.fork_gateways:
            # The parent is ready before it has forked a gateway, and only one of those shows that the host works.
            self._nodes.sql(remote.name, "SELECT 1")
            self._wait_for_status(remote)

    def _wait_for_status(self, remote: Remote) -> None:
        # A gateway may become ready and then stop for lack of clients before its status is checked.
        wakes = '    [ "$(systemctl is-active boreal)" != inactive ] || systemctl start boreal || true\n'
        remote.run(
            f"for _ in $(seq {2 * READY_SECONDS_MAX}); do\n"
            f"{wakes if self._nodes.is_gateway(remote.name) else ''}"
            f"    boreal status --url {self._nodes.url(remote.name)} > /dev/null 2>&1 && exit 0\n"
            # A node that lacks only disk space has rejoined, and may need the new settings on all hosts to free any.
            f"    boreal status --json --url {self._nodes.url(remote.name)} 2>&1 |\n"
            f'        grep -q \'"waiting_for": *"{DISK_SPACE}"\' && exit 0\n'
            "    systemctl --quiet is-failed boreal && break\n"
            f'    [ "$(systemctl show --property=NRestarts --value boreal)" -gt {RESTARTS_MAX} ] && break\n'
            "    sleep 0.5\n"
            "done\n"
            'echo "the node is not ready; last lines of its log:" >&2\n'
            "journalctl --unit=boreal --identifier=boreal --lines=6 --no-pager --output=cat >&2; exit 1"
        )

    # ── after all nodes are ready ──────────────────────────────────────────────────────────────────────────────────

    @property
    def begins_again(self) -> bool:
        """Check whether the inventory has been deployed before, and no host has any of its data."""
        return not self.lacks_password and self._is_new

    @property
    def lacks_backup(self) -> bool:
        """Check whether the inventory has no backup section."""
        return self._nodes.inventory.backup is None

    @property
    def lacks_password(self) -> bool:
        """Check whether the state directory has no password file for the `postgres` role yet."""
        return not (self._kept / PASSWORD).exists()

    def set_password(self) -> None:
        """Set a random password for the `postgres` role, unless it was already given one in another way.

        The password never appears on a command line. It is saved in the operator's state directory.
        """
        file, first = self._kept / PASSWORD, self._nodes.serving[0]
        drawn = file.with_suffix(".new")  # exists if an earlier attempt was interrupted
        if not drawn.exists() and self._nodes.sql(
            first, "SELECT rolpassword FROM pg_catalog.pg_authid WHERE rolname = 'postgres'"
        ):
            return
        password = secrets.token_urlsafe(18)
        drawn.unlink(missing_ok=True)
        with os.fdopen(os.open(drawn, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "w") as opened:
            opened.write(f"{password}\n")
        self._nodes.sql(first, f"ALTER ROLE postgres PASSWORD '{password}'")
        os.replace(drawn, file)
        node, host = self._nodes.configurations[first], self._nodes.inventory.hosts[first]
        target = f"host={host.address} port={node.ports.pg_port} user=postgres dbname=postgres"
        target += f" sslmode=verify-full sslrootcert={self._kept / 'clients' / 'ca.pem'}"
        self._say(f"the password of postgres is in {file}; connect with:")
        self._say(f"    PGPASSWORD=$(cat {shlex.quote(str(file))}) psql {shlex.quote(target)}")

    def smoke_test(self) -> None:
        """Check that a write on each node is immediately visible on all others. Raise RolloutError if not."""
        nodes, full = self._nodes, self._nodes.serving
        nodes.sql(full[0], f"DROP TABLE IF EXISTS {_PROOF}")  # a restored database may have it
        nodes.sql(full[0], f"CREATE TABLE {_PROOF} (node text PRIMARY KEY)")
        try:
            for writer in full:
                nodes.sql(writer, f"INSERT INTO {_PROOF} VALUES ('{writer}')")
                read = nodes.each(lambda remote: nodes.sql(remote.name, _READ_PROOF), full)
                written = " ".join(sorted(full[: full.index(writer) + 1]))
                for reader, found in read.items():
                    if found != written:
                        raise RolloutError(
                            f"{reader} read {found!r} instead of {written!r} after the write on {writer}"
                        )
                places = {name: f"{nodes.inventory.hosts[name].region} ({name})" for name in full}
                others = ", ".join(place for name, place in places.items() if name != writer)
                self._say(f"written in {places[writer]}, read in {others or 'the same region'}")
        finally:
            nodes.sql(full[0], f"DROP TABLE {_PROOF}")
