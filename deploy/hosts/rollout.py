"""How hosts come to what the inventory says: looked at all at once, changed one after the other.

look ─▶ judge ─▶ plan ─▶ unpack the package, on all hosts; nothing that runs notices
                           ├─▶ no host has data: start all
                           ├─▶ a cluster runs:   one host at a time, the leader last: change, wait until it is ready;
                           │                     if it is not, it goes back to what it had, and nothing else is touched
                           └─▶ a host is new to the cluster: add it, fill it from the others, give it a vote unless it is a gateway
                         ─▶ the first password; write in every region, and read that in the others
"""

from __future__ import annotations

import os
import secrets
import shlex
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from deploy.backup import status_file
from deploy.hosts import credentials
from deploy.hosts.checks import Facts, Finding, judge
from deploy.hosts.inventory import (
    ACCESS_DIRECTORY,
    ACCESS_FILES,
    BACKUP_FILE,
    CONFIGURATION,
    DATA_DIRECTORY,
    SETTINGS_DIRECTORY,
    SOCKET_UNIT,
)
from deploy.hosts.nodes import Nodes
from deploy.hosts.package import CURRENT, RELEASES, Package, describe
from deploy.hosts.plan import Effect, Plan, make
from deploy.hosts.remote import Remote, RemoteError
from journal.errors import BorealError

READY_SECONDS_MAX = 300
RESTARTS_MAX = 2
"""A node that has been started anew more often than this is not going to be ready."""
PROMOTE_SECONDS_MAX = 600.0
BACKUP_SECONDS_MAX = 90
"""How long to watch a starting backup. An unreachable bucket fails sooner; a large first backup continues unwatched."""
PASSWORD = "postgres.password"
GROUP = "boreal"
_PROOF = "boreal_hosts_proof"
_TEXTS = (CONFIGURATION, *ACCESS_FILES.values(), SOCKET_UNIT, BACKUP_FILE)
"""What a host may have besides certificates."""
_BACKUP_UNITS = "boreal-backup.service boreal-backup-expire.timer"
_JOINING = "/run/systemd/system/boreal.service.d/joining.conf"


class RolloutError(BorealError):
    """The hosts are not as the inventory says, and this is as far as it went; the message says why."""

    sqlstate = "F0000"


class Rollout:
    """One run of `boreal hosts`.

    Args:
        kept: the operator's directory, with the authorities' keys.
        archive: gives the package that is to be installed, if a host needs one.
        say: tells the operator.

    Attributes:
        facts: by name, once `look` has asked.
    """

    def __init__(self, nodes: Nodes, kept: Path, archive: Callable[[], Path], say: Callable[[str], None]) -> None:
        self.facts: dict[str, Facts] = {}
        self._nodes = nodes
        self._kept = kept
        self._archive = archive
        self._package: Package | None = None
        self._say = say

    # ── before anything changes ────────────────────────────────────────────────────────────────────────────────────

    def look(self, *, upgrade: bool) -> dict[str, list[Finding]]:
        """What each host says of itself, and what is wrong with it; also whether the members reach each other."""
        configurations = self._nodes.configurations

        def ask(remote: Remote) -> tuple[Facts, float]:
            node = configurations[remote.name]
            listens = [node.peer_address, (node.http_host, node.http_port)]
            listens += [] if node.is_witness else [(node.pg_host, node.pg_port)]
            certificates = [f"{SETTINGS_DIRECTORY}/{kind}/node.pem" for kind in credentials.KINDS]
            order = {
                "data_directory": DATA_DIRECTORY,
                "current": CURRENT,
                "releases": RELEASES,
                "files": [*_TEXTS, *certificates],
                "listens": listens,
            }
            began = time.time()
            facts = msgspec.json.decode(remote.probe(order), type=Facts)
            # It looked at its clock at some moment in between.
            return facts, min(0.0, facts.time - began) or max(0.0, facts.time - time.time())

        answers = self._nodes.each(ask)
        self.facts = {name: facts for name, (facts, _) in answers.items()}
        if upgrade or not all(facts.release for facts in self.facts.values()):
            self._package = describe(self._archive())
        findings = {
            name: judge(configurations[name], facts, self._package, ahead) for name, (facts, ahead) in answers.items()
        }
        for name in self._nodes.inventory.backup_hosts:
            if not self.facts[name].has_ca_certificates:
                findings[name].append(Finding("the backup needs CA certificates: apt-get install ca-certificates"))
        if not all(facts.is_active for facts in self.facts.values()):
            for name, unreached in self._meet().items():
                findings[name] += [self._wall(name, other, reason) for other, reason in unreached.items()]
        return findings

    def _meet(self) -> dict[str, dict[str, str]]:
        """Which hosts do not reach the peer ports of which others, and why."""
        addresses = {name: node.peer_address for name, node in self._nodes.configurations.items()}

        def ask(remote: Remote) -> dict[str, str]:
            others = {name: address for name, address in addresses.items() if name != remote.name}
            facts = self.facts[remote.name]
            is_free = not facts.is_active and not any(facts.taken.values())
            order = {"own": addresses[remote.name] if is_free else None, "others": others}
            return msgspec.json.decode(remote.probe(order), type=dict[str, str])

        return self._nodes.each(ask)

    def _wall(self, name: str, other: str, reason: str) -> Finding:
        inventory = self._nodes.inventory
        port, source = inventory.peer_port(other), inventory.hosts[name].address
        return Finding(
            f"{other} is not reached on port {port}: {reason}. If {other} has a firewall: "
            f"ufw allow proto tcp from {source} to any port {port}"
        )

    def plan(self, *, upgrade: bool) -> list[Plan]:
        """What has to change. A host that has a release keeps it unless `upgrade`."""
        inventory, plans = self._nodes.inventory, []
        for name, facts in self.facts.items():
            release = self._package.name if self._package and (upgrade or not facts.release) else facts.release
            address, made = inventory.hosts[name].address, {}
            for kind in credentials.KINDS[: 1 if inventory.hosts[name].witness else 2]:
                authority = credentials.authority(self._kept, kind)
                present = facts.files.get(f"{SETTINGS_DIRECTORY}/{kind}/node.pem", "")
                if not credentials.is_good(present, (authority / "ca.pem").read_text(), name, address):
                    made[kind] = credentials.make(authority, name, address)
            plans.append(make(name, facts, release, inventory.files(name, self._kept.parent), made))
        return plans

    # ── changes ────────────────────────────────────────────────────────────────────────────────────────────────────

    def carry_out(self, plans: list[Plan]) -> None:
        """Do what the plans say.

        Raises:
            RolloutError: a host did not become ready; it has gone back, and those after it are as they were.
            RemoteError: a command failed.
        """
        backups = [plan for plan in plans if plan.backup]
        is_new = not any(facts.has_data for facts in self.facts.values())
        if not is_new:
            self._refuse_lost()
        unpacking = [plan.name for plan in plans if plan.unpacks]
        if unpacking and self._package:
            began = time.monotonic()
            release, archive = self._package.name, self._archive().read_bytes()
            self._nodes.each(lambda remote: self._unpack(remote, release, archive), unpacking)
            self._say(f"installed {release} on {', '.join(unpacking)} in {time.monotonic() - began:.1f} s")
        if is_new:
            self._found([plan for plan in plans if not self._nodes.is_gateway(plan.name)])
            plans = [plan for plan in plans if self._nodes.is_gateway(plan.name)]
        leader = self._nodes.cluster().leader
        for plan in sorted(
            plans, key=lambda plan: plan.name == leader
        ):  # any other order moves the leadership more often
            if plan.is_empty:
                continue
            began = time.monotonic()
            if self.facts[plan.name].has_data:
                self._change(plan)
            else:
                self._join(plan)
            self._say(f"{plan.name} is ready after {time.monotonic() - began:.1f} s")
        for plan in backups:
            self._change_backup(plan)

    def give_up(self, name: str) -> None:
        """Take a member out whose host is gone. Raises RolloutError if it is not."""
        if self.facts[name].has_data:
            raise RolloutError(f"{name} has its data; only a host without any can take the place of one that is gone")
        if any(member.name == name for member in self._nodes.cluster().members):
            self._nodes.order("remove", name)
            self._say(f"the {name} that was is no member any more")

    def _refuse_lost(self) -> None:
        """A voter without its data must not come back under its old vote."""
        members = {member.name for member in self._nodes.cluster().members}
        for name, facts in self.facts.items():
            if name in members and not facts.has_data:
                raise RolloutError(
                    f"{name} is a member, and its data are gone: `boreal hosts replace INVENTORY {name}`"
                )

    def _unpack(self, remote: Remote, name: str, archive: bytes) -> None:
        """Beside what is there. That the command runs at all is tried at once."""
        partial = f"{RELEASES}/.partial"
        remote.run(
            f"rm -rf {partial}; mkdir -p {partial}; tar -xz -C {partial}\n"
            f"{partial}/{name}/bin/boreal --version > /dev/null\n"
            f"mv -T {partial}/{name} {RELEASES}/{name}; rmdir {partial}",
            archive,
        )

    def _found(self, plans: list[Plan]) -> None:
        """The first start: no member is ready before a majority runs."""
        began = time.monotonic()
        by_name = {plan.name: plan for plan in plans}
        self._nodes.each(lambda remote: self._apply(by_name[remote.name]))
        self._nodes.each(lambda remote: remote.run("systemctl enable --quiet --now --no-block boreal"))
        self._nodes.each(self._wait)
        self._say(f"{', '.join(by_name)} are ready after {time.monotonic() - began:.1f} s")

    def _change(self, plan: Plan) -> None:
        remote, facts = self._nodes.remotes[plan.name], self.facts[plan.name]
        try:
            self._apply(plan)
            if plan.effect is Effect.RELOAD:
                remote.run("systemctl start boreal; systemctl reload boreal")  # a gateway may have ended
            elif plan.effect:
                self._start(plan)
            self._wait(remote)
        except RemoteError as error:
            if not facts.release:
                raise
            self._say(f"{error}\n{plan.name} goes back to {facts.release}")
            texts = {path: facts.files[path] for path in _TEXTS if path in plan.files and facts.files[path]}
            remote.write(texts, GROUP)
            remote.run(f"{RELEASES}/{facts.release}/bin/activate; systemctl reset-failed boreal")
            self._start(plan)
            self._wait(remote)
            raise RolloutError(f"{plan.name} is as it was, and so are the hosts after it") from error
        if plan.activates:  # the release before stays, to go back to
            kept = f"{plan.release}|{facts.release}"
            remote.run(f'cd {RELEASES}; for each in *; do case "$each" in {kept}) ;; *) rm -rf "$each" ;; esac; done')

    def _join(self, plan: Plan) -> None:
        """A host that is new to the cluster gets everything from the others, and then a vote."""
        remote, node = self._nodes.remotes[plan.name], self._nodes.configurations[plan.name]
        host, port = node.peer_address
        witness = ["--witness"] if node.is_witness else []
        self._nodes.order("add", plan.name, "--host", host, "--port", str(port), *witness)
        self._apply(plan)
        if self._nodes.is_gateway(plan.name):
            self._start(plan)
            self._wait(remote)
            return
        # Only for the first start: the directory remembers it.
        drop_in = (
            f"mkdir -p {Path(_JOINING).parent}; printf '[Service]\\nEnvironment=BOREAL_JOINING=true\\n' > {_JOINING}"
        )
        remote.run(f"{drop_in}; systemctl daemon-reload")
        self._start(plan)
        self._wait(remote)
        remote.run(f"rm {_JOINING}; systemctl daemon-reload")
        deadline = time.monotonic() + PROMOTE_SECONDS_MAX
        while True:
            try:
                self._nodes.order("promote", plan.name)
                return
            except RemoteError as error:
                if time.monotonic() > deadline:
                    raise RolloutError(f"{plan.name} has no vote yet: {error}") from error
                time.sleep(1.0)

    def _change_backup(self, plan: Plan) -> None:
        """Start or stop the backup units. Raises RemoteError, with the end of its log, if the backup does not work."""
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
            '        auto-restart* | failed) echo "the backup fails; the end of its log:" >&2\n'
            "            journalctl --unit=boreal-backup --identifier=boreal --lines=3 --no-pager --output=cat >&2\n"
            "            exit 1 ;;\n"
            "    esac\n"
            "done\n"
            'echo "is still catching up; boreal hosts status shows when it has"'
        )
        self._say(f"the backup of {plan.name} {outcome.strip()}")

    def _start(self, plan: Plan) -> None:
        """Anew, if the node runs. Whether that goes well is seen by `_wait`, which tells what the node said."""
        if not self._nodes.is_gateway(plan.name):
            script = "systemctl enable --quiet boreal; systemctl restart boreal || true"
        elif SOCKET_UNIT in plan.files or plan.effect is Effect.START:
            script = (
                "systemctl daemon-reload; systemctl stop boreal.socket boreal.service\n"
                "systemctl enable --quiet --now boreal.socket; systemctl start boreal || true"
            )
        else:  # clients who come meanwhile wait in the socket
            script = "systemctl restart boreal || true"
        self._nodes.remotes[plan.name].run(script)

    def _apply(self, plan: Plan) -> None:
        remote = self._nodes.remotes[plan.name]
        if plan.activates:
            remote.run(f"{RELEASES}/{plan.release}/bin/activate")
        if plan.files:
            remote.run(f"install -d -m 0750 -g {GROUP} {ACCESS_DIRECTORY}")
            remote.write(plan.files, GROUP)

    def _wait(self, remote: Remote) -> None:
        """Until the node serves. Raises RemoteError, with the end of its log, if it will not."""
        # A gateway may be ready, and end because nobody uses it, before it is asked.
        wakes = '    [ "$(systemctl is-active boreal)" != inactive ] || systemctl start boreal || true\n'
        remote.run(
            f"for _ in $(seq {2 * READY_SECONDS_MAX}); do\n"
            f"{wakes if self._nodes.is_gateway(remote.name) else ''}"
            f"    boreal status --url {self._nodes.url(remote.name)} > /dev/null 2>&1 && exit 0\n"
            "    systemctl --quiet is-failed boreal && break\n"
            f'    [ "$(systemctl show --property=NRestarts --value boreal)" -gt {RESTARTS_MAX} ] && break\n'
            "    sleep 0.5\n"
            "done\n"
            'echo "the node is not ready; the end of its log:" >&2\n'
            "journalctl --unit=boreal --identifier=boreal --lines=6 --no-pager --output=cat >&2; exit 1"
        )

    # ── when all are ready ─────────────────────────────────────────────────────────────────────────────────────────

    @property
    def lacks_backup(self) -> bool:
        """Whether the inventory configures no backup."""
        return self._nodes.inventory.backup is None

    @property
    def lacks_password(self) -> bool:
        """Whether the first administrator has none from here yet."""
        return not (self._kept / PASSWORD).exists()

    def set_password(self) -> None:
        """The first administrator's, unless somebody else has given him one. It is in no command line, and kept where the operator's keys are."""
        file, first = self._kept / PASSWORD, self._nodes.full[0]
        drawn = file.with_suffix(".new")  # there if an earlier attempt did not come to its end
        if not drawn.exists() and self._nodes.sql(
            first, "SELECT rolpassword FROM pg_authid WHERE rolname = 'postgres'"
        ):
            return
        password = secrets.token_urlsafe(18)
        drawn.unlink(missing_ok=True)
        with os.fdopen(os.open(drawn, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "w") as opened:
            opened.write(f"{password}\n")
        self._nodes.sql(first, f"ALTER ROLE postgres PASSWORD '{password}'")
        os.replace(drawn, file)
        node, host = self._nodes.configurations[first], self._nodes.inventory.hosts[first]
        target = f"host={host.address} port={node.pg_port} user=postgres dbname=postgres"
        target += f" sslmode=verify-full sslrootcert={self._kept / 'clients' / 'ca.pem'}"
        self._say(f"the password of postgres is in {file}, so you are in:")
        self._say(f"    PGPASSWORD=$(cat {shlex.quote(str(file))}) psql {shlex.quote(target)}")

    def prove(self) -> None:
        """What is written in one region is read in each of the others at once."""
        nodes, full = self._nodes, self._nodes.full
        nodes.sql(full[0], f"CREATE TABLE {_PROOF} (node text PRIMARY KEY)")
        try:
            for writer in full:
                nodes.sql(writer, f"INSERT INTO {_PROOF} VALUES ('{writer}')")
                read = nodes.each(
                    lambda remote: nodes.sql(remote.name, f"SELECT string_agg(node, ' ' ORDER BY node) FROM {_PROOF}"),
                    full,
                )
                written = " ".join(sorted(full[: full.index(writer) + 1]))
                for reader, found in read.items():
                    if found != written:
                        raise RolloutError(
                            f"{reader} reads {found!r} and not {written!r}, which {writer} has written last"
                        )
                places = {name: f"{nodes.inventory.hosts[name].region} ({name})" for name in full}
                others = ", ".join(place for name, place in places.items() if name != writer)
                self._say(f"written in {places[writer]}, read in {others or 'the same'}")
        finally:
            nodes.sql(full[0], f"DROP TABLE {_PROOF}")
