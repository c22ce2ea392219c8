"""Installs and restarts the hosts of a fleet. The fleet itself decides where the clusters' members are.

    inspect ─▶ unpack and try ─▶ found the fleet, if no host has ever had one ─▶ start the hosts that are down, together
            ─▶ restart the others one at a time, each once the fleet reports no problem ─▶ write dsql.env and ca.pem

Each run derives its steps from what it finds on the hosts, so it also finishes an interrupted one. The fleet's key and
the tokens pass through this process's memory and ssh, and are never on a command line or on the operator's disk.
"""

from __future__ import annotations

import hashlib
import shlex
import time
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from deploy.control.fleet.absence import DOWN, absence_obstacle
from deploy.control.fleet.commands import FleetStatus, HostStatus
from deploy.control.fleet.identity import HOST_FILE_NAME
from deploy.control.fleet.status import NO_BACKUPS
from deploy.control.service.client import HostAddress, hosts_variables
from deploy.control.service.settings import FLEET_KEY_NAME, HOST_NAME_FILE_NAME, ServiceSettings
from deploy.hosts.checks import Facts, check_clock, check_host, fetch_facts
from deploy.hosts.disks import DROP_IN_FILE, MOUNT_FILE, MOUNT_UNIT, STARTED_VARIABLES_FILE, unit_files
from deploy.hosts.inventory import CONFIGURATION, DIRECTORY, Inventory
from deploy.hosts.package import (
    ABOUT,
    CURRENT,
    RELEASES,
    STAGED,
    Package,
    describe,
    discard_script,
    keep_script,
    prune_script,
    unpack_script,
)
from deploy.hosts.remote import UNIT, Remote, RemoteError, Remotes, RolloutError
from deploy.hosts.trial import Finding, TrialOrder
from deploy.hosts.variables import VARIABLES_FILE, parse_variables
from deploy.server import client_environment
from deploy.server.certificates import LocalTls
from deploy.server.client_environment import ENDPOINT_VARIABLES
from journal.durable_files import replace_file
from journal.raft.transport import FULL_STOP

STALLED_SECONDS_MAX = 300
"""How long to wait for a host or the fleet while nothing changes."""
STATUS_TRIES_MAX = 4
"""How often a host is asked for its status before it counts as down. A busy host can miss a request's timeout."""
POLL_SECONDS = 2.0
FINGERPRINT_NAME = "fleet.sha256"
"""The operator's file with a hash of the fleet's first key. It shows that a fleet exists, even if hosts are empty."""
KEY_FILE = f"{DIRECTORY}/{FLEET_KEY_NAME}"
HOST_FILE = f"{DIRECTORY}/{HOST_FILE_NAME}"
PACKAGE_FILE = f"{CURRENT}/{ABOUT}"
UNFINISHED_FILE = "/opt/boreal/unfinished"
"""Exists from before a host's files change until its service is known to work with them."""
SOCKET_FILE = "/etc/systemd/system/sockets.target.wants/boreal.socket"
"""Exists on a gateway host of an earlier release, whose node is restarted for clients with the active release."""
_FIXED_SETTINGS = ("domain", "profile", "region")
_SERVICE_USER = f"user=$(systemctl show --property=User --value {UNIT} | grep . || echo root)"
_AS_SERVICE = f'{_SERVICE_USER}; cd /; umask 077; runuser -u "$user" --'
_TRIAL_MODULE = "lib/*/site-packages/deploy/hosts/trial.py"
_TRIED_SETTINGS = {"backup_target", "kms_key"}
_START = f"""
systemctl enable --quiet {UNIT}; systemctl reset-failed {UNIT} 2> /dev/null || true; systemctl start --no-block {UNIT}
for _ in $(seq {2 * STALLED_SECONDS_MAX}); do
    sleep 0.5
    case "$(systemctl show --property=SubState --value {UNIT})" in
        running) exit 0 ;; failed | auto-restart*) break ;;
    esac
done
echo "the service has not started; last lines of its log:" >&2
journalctl --unit={UNIT} --identifier=boreal --lines=6 --no-pager --output=cat >&2; exit 1
"""


class Rollout(Remotes):
    """One run of `boreal fleet deploy` on a fleet. Its methods raise RemoteError if a command fails.

    Args:
        kept: The operator's state directory.
        tarball: Returns the package to install. It is called only if a host needs one.
        say: Prints a message for the operator.

    Attributes:
        backup: A backup target and the text of its key, if the fleet is to be restored and not created.
        variables: The text of every host's `VARIABLES_FILE`, or None if the hosts keep their own.
    """

    def __init__(
        self,
        inventory: Inventory,
        sockets: Path,
        kept: Path,
        tarball: Callable[[], Path],
        say: Callable[[str], None],
    ) -> None:
        super().__init__({name: host.ssh or host.address for name, host in inventory.hosts.items()}, sockets)
        self.facts: dict[str, Facts] = {}
        self.backup: tuple[str, str] | None = None
        self.variables: str | None = None
        self._directories = {name: inventory.data_directory(name) for name in inventory.hosts}
        self._variables: dict[str, str] = {}
        self._staged: set[str] = set()
        self._settings = {name: inventory.service(name) for name in inventory.hosts}
        self._addresses = {name: (each.fleet_host, each.fleet_port) for name, each in self._settings.items()}
        self._texts = inventory.configurations()
        self._releases: dict[str, str] = {}
        self._downgraded: set[str] = set()
        self._kept = kept
        self._tarball = tarball
        self._say = say
        self._key = ""
        self._joined: list[str] = []

    def inspect_hosts(self, *, upgrade: bool) -> dict[str, list[Finding]]:
        """Fill in `facts`, and return the findings by host. Hosts of the fleet keep their release unless `upgrade`."""

        def ask(remote: Remote) -> tuple[Facts, float]:
            own = self._settings[remote.name]
            listens = [self._addresses[remote.name], (own.pg_host, own.pg_port), (own.api_host, own.api_port)]
            files = [CONFIGURATION, KEY_FILE, PACKAGE_FILE, UNFINISHED_FILE, SOCKET_FILE]
            files += [VARIABLES_FILE, STARTED_VARIABLES_FILE, DROP_IN_FILE, MOUNT_FILE, HOST_FILE]
            return fetch_facts(remote, self._directories[remote.name], files, listens)

        answers, findings = self.each(ask), {}
        self.facts = {name: facts for name, (facts, _) in answers.items()}
        for name, facts in self.facts.items():
            # A host that is configured without an address is a fleet of one, which founds or joins this fleet.
            if (present := self._present(name)) and not present.get("fleet_host"):
                facts.files[KEY_FILE] = ""
            self._variables[name] = facts.files[VARIABLES_FILE] if self.variables is None else self.variables
        self._key = next(filter(None, (facts.files[KEY_FILE] for facts in self.facts.values())), "")

        # The package is needed only for an upgrade, and for the hosts that have no release or have not joined yet.
        needy = [name for name, facts in self.facts.items() if upgrade or not (facts.release and facts.files[KEY_FILE])]
        packages = dict.fromkeys(needy, describe(self._tarball())) if needy else {}
        for name, (facts, ahead_seconds) in answers.items():
            self._releases[name] = packages[name].name if name in packages else facts.release
            settings, directory = self._settings[name], self._directories[name]
            findings[name] = check_host(settings, facts, packages.get(name), ahead_seconds, directory)
            findings[name] += check_clock(facts, self.facts.values())
            findings[name] += map(Finding, self._conflicts(name))

            # A running host cannot work with a release of another protocol, so hosts could not be replaced one by one.
            about = facts.files[PACKAGE_FILE]
            installed = msgspec.json.decode(about, type=Package) if about else None
            if installed and needy and facts.is_active and installed.protocol != packages[needy[0]].protocol:
                advice = f"run `systemctl stop {UNIT}` on every host, and then `boreal fleet upgrade`"
                findings[name].append(Finding(f"{facts.release} speaks another protocol; {FULL_STOP} ({advice})"))
            if installed and name in packages and packages[name].is_older_than(installed):
                self._downgraded.add(name)

            # Release 0.2.0 would take each member of a moved host for another one, and give up its files.
            if name in packages and not packages[name].has_python and (moved := self._moved_hosts()):
                findings[name].append(Finding(f"release 0.2.0 cannot run in this fleet, because {moved[0]} has moved"))

        # Hosts that are all running report their links themselves, in the fleet's status.
        if not all(facts.is_active for facts in self.facts.values()):
            for name, unreached in self.each(self._check_connectivity).items():
                findings[name] += unreached
        return findings

    def _moved_hosts(self) -> list[str]:
        """Return the hosts whose members are known by an earlier address (`Host.first_address`)."""
        return [name for name, facts in self.facts.items() if '"first_address":[' in facts.files.get(HOST_FILE, "")]

    def try_releases(self) -> dict[str, list[Finding]]:
        """Run each host's planned release with its planned settings and variables, and return the findings by host.

        This follows `inspect_hosts`, and disturbs no running host. `close` removes the packages unless `apply` has run.
        """
        lacking = {name for name, facts in self.facts.items() if self._releases[name] not in facts.releases}
        tarball = self._tarball().read_bytes() if lacking else b""

        def attempt(remote: Remote) -> list[Finding]:
            release = self._releases[remote.name]
            try:
                if remote.name not in lacking:
                    return self._try_release(remote, f"{RELEASES}/{release}")
                self._staged.add(remote.name)
                remote.run(unpack_script(release), tarball)
                return self._try_release(remote, f"{STAGED}/{release}")
            except RemoteError as error:
                reason = str(error).removeprefix(f"{remote.name}: ")
                return [Finding(f"{release} does not run: {reason}", stops=self._must_start(remote.name))]

        return self.each(attempt)

    def _try_release(self, remote: Remote, release_directory: str) -> list[Finding]:
        name, settings = remote.name, self._settings[remote.name]
        try:
            variables = parse_variables(self._variables[name])
        except ValueError as error:
            return [Finding(f"{VARIABLES_FILE}: {error}")]

        order = TrialOrder(self._texts[name], variables, name in self._staged, is_restore=self.backup is not None)
        script = f"cd {release_directory}; [ ! -f {_TRIAL_MODULE} ] || bin/boreal fleet trial"
        if not (answer := remote.run(script, msgspec.json.encode(order))):
            untried = Finding("its release cannot try backup_target and kms_key", stops=False)
            return [untried] if settings.backup_target or settings.kms_key else []
        found = msgspec.json.decode(answer, type=list[Finding])

        # An outage of the bucket or the KMS must not prevent other changes of a host that already uses them.
        is_same = not (self._has_other_variables(name) or _TRIED_SETTINGS.intersection(self._changed(name)))
        is_known = is_same and bool(self.facts[name].files[KEY_FILE])
        return [
            Finding(each.text, stops=False) if is_known and each.text.split()[0] in _TRIED_SETTINGS else each
            for each in found
        ]

    def close(self) -> None:
        """Remove the packages that were only tried, and close the SSH connections."""

        def discard(remote: Remote) -> None:
            try:
                remote.run(discard_script())
            except RemoteError as error:
                self._say(f"note: could not remove {STAGED}: {error}")

        self.each(discard, self._staged)
        super().close()

    def warnings(self) -> list[str]:
        """Return what is unsafe about the inventory's settings."""
        if lacking := [name for name, each in self._settings.items() if not each.backup_target]:
            subject = "the fleet" if len(lacking) == len(self._settings) else ", ".join(lacking)
            return [f"{subject} will have {NO_BACKUPS}"]
        if not all(
            each.restore_public_key or each.backup_encrypt_to or each.kms_key for each in self._settings.values()
        ):
            return ["the backups are not encrypted; set restore_public_key (docs/guides/backups.md)"]
        return []

    def plan(self) -> dict[str, list[str]]:
        """Describe what `apply` does on each host."""
        plans: dict[str, list[str]] = {}
        founding = "restore the fleet" if self.backup else "create a NEW fleet"
        for name, facts in self.facts.items():
            changed = f": {', '.join(self._changed(name))}" if facts.files[CONFIGURATION] else ""
            install = f"DOWNGRADE from {facts.release} to" if name in self._downgraded else "install"
            steps = {
                f"{install} {self._releases[name]}": self._releases[name] != facts.release,
                f"write {CONFIGURATION}{changed}": bool(self._changed(name)),
                f"write {VARIABLES_FILE}": self._variables[name] != facts.files[VARIABLES_FILE],
                f"keep the data in {self._directories[name]}": bool(self._changed_units(name)),
                "join the fleet" if self._key or plans else founding: not facts.files[KEY_FILE],
                "restart the service" if facts.is_active else "start the service": self._must_start(name),
            }
            plans[name] = list(filter(steps.get, steps))
        return plans

    def apply(self) -> None:
        """Carry out the plan after `try_releases`, and write the clients' files.

        Raises:
            RolloutError: The fleet's problems persist.
        """
        first = next(iter(self.remotes))

        self.each(lambda remote: remote.run(keep_script(self._releases[remote.name])), self._staged)
        self._staged.clear()

        self._found_or_continue(first)
        self._start_and_restart(first)
        self.each(lambda remote: self._write_name(remote.name))

        # The problems that a dead host causes last until the operator drains it, or brings it back.
        self._report(self._wait(first, lambda status: [] if self._has_dead_host(status) else status.problems))
        self._publish(first)

    def _found_or_continue(self, first: str) -> None:
        """Create or restore the fleet on the first host, unless a host has one. Record which fleet it is."""
        self._joined = [name for name, facts in self.facts.items() if facts.files[KEY_FILE]] or [first]
        if not self._key:
            self._install(first, self._releases[first], self._texts[first])
            if self.backup:
                self._say(self._restore(first, founds=True).strip())
            else:
                self.remotes[first].run(f"{_AS_SERVICE} boreal fleet init --config {CONFIGURATION}")
            self._key = self.remotes[first].run(f"cat {KEY_FILE}")
        elif self.backup:
            self._say(f"note: continuing the fleet that is on {self._joined[0]}; to start over, erase {DIRECTORY}")

        # With the fingerprint, a later run notices another fleet's hosts, and founds no second fleet by mistake.
        self._kept.mkdir(0o700, parents=True, exist_ok=True)
        replace_file(self._kept / FINGERPRINT_NAME, _fingerprint(self._key).encode())

    def _start_and_restart(self, first: str) -> None:
        """Bring every host to its planned release and settings."""
        # The fleet's hosts that are down start together, because they may need each other for a quorum. New hosts
        # follow, since they can only join a running fleet.
        states = self.each(lambda remote: remote.run(f"systemctl is-active {UNIT} || true").strip())
        serving = [name for name, facts in self.facts.items() if states[name] == "active" and facts.files[KEY_FILE]]
        serving = [name for name in serving if not self._has_lost_address(name)]
        for names in (set(self._joined).difference(serving), self.facts.keys() - self._joined):
            self.each(lambda remote: self._change(remote.name), names)
        self._drain_predecessors(first)

        # Serving hosts change one at a time. One that an interrupted run left unfinished goes first, because it may be
        # the problem that the others would wait for.
        for name in sorted(serving, key=lambda each: not self.facts[each].files[UNFINISHED_FILE]):
            if self._must_start(name):
                self._restart(name)
            elif self._changed(name) or self._changed_units(name) or self._has_other_file(name):
                self._write(name, self._texts[name])

    def _has_lost_address(self, name: str) -> bool:
        """Check whether a host's service still runs at an address that the machine no longer has."""
        try:
            if "fleet_host" in self._changed(name):
                self.status(name)
        except RemoteError:
            return True
        return False

    def _has_dead_host(self, status: FleetStatus) -> bool:
        down = [each.host for each in status.hosts if each.state in DOWN and not each.host.is_draining]
        return any((each.address, each.port) not in self._addresses.values() for each in down)

    def _report(self, status: FleetStatus) -> None:
        """Print the hosts' warnings, and what is left for the operator to do."""
        for each in status.hosts:
            for warning in each.warnings:
                self._say(f"warning: {each.shown_name}: {warning}")
            if (each.host.address, each.host.port) not in self._addresses.values():
                drain = f"boreal fleet drain {each.shown_name}"
                self._say(
                    f"note: {each.shown_name} ({each.host.address}) is not in the inventory; `{drain}` retires it"
                )
        for problem in status.problems:
            self._say(f"warning: {problem}")
        if len(set(self._releases.values())) > 1:
            self._say("note: the hosts have different releases; run `boreal fleet upgrade`")

    def status(self, name: str) -> FleetStatus:
        """Return the fleet's status as a host sees it, with the inventory's names also if that runs release 0.2.0."""
        answer = self.remotes[name].run(f"boreal fleet status --json --data {DIRECTORY} || [ $? = 1 ]")
        try:
            status = msgspec.json.decode(answer, type=FleetStatus)
        except msgspec.MsgspecError:
            raise RemoteError(f"{name}: {answer.strip()}") from None

        names = {address: name for name, address in self._addresses.items()}
        for each in [each for each in status.hosts if each.shown_name == each.host.name]:
            each.label = names.get((each.host.address, each.host.port), "")
            status.problems = [text.replace(each.host.name, each.shown_name) for text in status.problems]
        return status

    def _conflicts(self, name: str) -> Iterator[str]:
        """Yield the reasons why a host cannot be part of this fleet."""
        key, file = self.facts[name].files[KEY_FILE], self._kept / FINGERPRINT_NAME
        if key and _fingerprint(key) != (file.read_text() if file.exists() else _fingerprint(self._key)):
            yield f"{KEY_FILE} is that of another fleet; remove the host from the inventory, or erase {DIRECTORY}"
        if not (self._key or self.backup) and file.exists():
            advice = f"add one that is, run `boreal fleet restore`, or delete {file} to create a new, EMPTY fleet"
            yield f"no listed host is in the fleet; {advice}"
        if self.facts[name].files[SOCKET_FILE]:
            yield "gateways no longer start on demand; move its clients, and run `systemctl disable boreal.socket`"
        present = self._present(name)
        for setting in _FIXED_SETTINGS if key and present else ():
            if (old := present.get(setting, getattr(ServiceSettings(), setting))) != getattr(
                self._settings[name], setting
            ):
                yield f"{setting} cannot be changed on a host that has joined; set it back to {old}"

    def _check_connectivity(self, remote: Remote) -> list[Finding]:
        # A service that is starting, or has yet to join, does not listen on the fleet port.
        facts = self.facts[remote.name]
        unsure = [name for name, each in self.facts.items() if each.is_active and self._must_start(name)]
        own = None if facts.is_active or any(facts.taken.values()) else self._addresses[remote.name]
        others = {name: address for name, address in self._addresses.items() if name not in (remote.name, *unsure)}
        unreached = msgspec.json.decode(remote.probe({"own": own, "others": others}), type=dict[str, str])
        return [
            Finding(f"cannot reach {name} on port {others[name][1]}: {reason}; check the firewalls")
            for name, reason in unreached.items()
        ]

    def _present(self, name: str) -> dict[str, object]:
        try:
            return tomllib.loads(self.facts[name].files[CONFIGURATION])
        except tomllib.TOMLDecodeError as error:
            raise RolloutError(f"{name}: {CONFIGURATION} is damaged, so delete it: {error}") from error

    def _changed(self, name: str) -> list[str]:
        present, wanted = self._present(name), tomllib.loads(self._texts[name])
        return [key for key in present | wanted if present.get(key) != wanted.get(key)]

    def _changed_units(self, name: str) -> dict[str, str]:
        """Return the planned contents of those of a host's own unit files that differ, by path."""
        facts = self.facts[name]
        wanted = unit_files(self._directories[name], facts.disk, self._settings[name].backup_target)
        return {path: text for path, text in wanted.items() if text != facts.files[path]}

    def _has_other_file(self, name: str) -> bool:
        return self._variables[name] != self.facts[name].files[VARIABLES_FILE]

    def _has_other_variables(self, name: str) -> bool:
        """Check whether a host's service last started with other variables than the planned ones."""
        return self._variables[name] != self.facts[name].files[STARTED_VARIABLES_FILE]

    def _must_start(self, name: str) -> bool:
        if self._has_other_variables(name):
            return True
        facts = self.facts[name]
        is_current = facts.release == self._releases[name] and set(self._changed(name)) <= {"fleet_seeds"}
        return not (is_current and facts.is_active and facts.files[KEY_FILE] and not facts.files[UNFINISHED_FILE])

    def _restart(self, name: str) -> None:
        """Change a serving host once the fleet can do without it, and undo that if it does not come up."""
        facts = self.facts[name]

        def obstacles(status: FleetStatus) -> list[str]:
            own = [each for each in status.hosts if (each.host.address, each.host.port) == self._addresses[name]]
            needs = list(filter(None, [absence_obstacle(status, each.host.name) for each in own]))
            if needs or facts.release == self._releases[name]:
                return needs

            # No cluster may skip a release. With a host down the status is never clean, so only that is checked.
            releases = {each.release for each in status.placements} | {each.host.release for each in status.hosts}
            is_next = releases <= {"", facts.release, self._releases[name]}
            return [] if is_next and not all(map(_is_up, status.hosts)) else status.problems

        self._wait(name, obstacles)
        try:
            self._change(name)
        except (RemoteError, RolloutError) as error:
            self._say(f"{error}\nrolling {name} back to {facts.release}")
            self._variables[name] = facts.files[STARTED_VARIABLES_FILE] or facts.files[VARIABLES_FILE]
            self._start(name, facts.release, facts.files[CONFIGURATION])
            raise RolloutError(f"{name} was rolled back, and the remaining hosts were not changed") from None

    def _change(self, name: str) -> None:
        began, old, new = time.monotonic(), self.facts[name].release, self._releases[name]
        self._start(name, new, self._texts[name])
        if old not in ("", new):
            self.remotes[name].run(prune_script(old, new))
        self._say(f"{name} is up after {time.monotonic() - began:.1f} s")

    def _start(self, name: str, release: str, text: str) -> None:
        def obstacles(status: FleetStatus) -> list[str]:
            up = [(each.host.address, each.host.port) for each in status.hosts if _is_up(each)]
            return [] if self._addresses[name] in up else [f"the clusters on {name} have not caught up"]

        remote = self.remotes[name]
        self._install(name, release, text)
        if name not in self._joined:
            if self.backup:
                self._restore(name, founds=False)
            token = self.remotes[self._joined[0]].run(f"boreal fleet token --data {DIRECTORY}")
            remote.run(f"{_AS_SERVICE} boreal fleet join - --config {CONFIGURATION}", token.encode())
        remote.run(_START)
        self._wait(name, obstacles)
        remote.run(f"rm {UNFINISHED_FILE}")

    def _restore(self, name: str, *, founds: bool) -> str:
        """Run `boreal fleet restore` on a host, and return its output. Only root can write KMS keys anywhere."""
        assert self.backup is not None
        (target, key), run = self.backup, self.remotes[name].run
        command = f"boreal fleet restore {shlex.quote(target)} --key - --config {CONFIGURATION}"
        run(f"cd /; umask 077; {command} --keys-only", key.encode())
        return run(f"{_AS_SERVICE} {command}", key.encode()) if founds else ""

    def _install(self, name: str, release: str, text: str) -> None:
        """Put a release and a configuration in place, and stop the service."""
        self.remotes[name].run(f"echo {release} > {UNFINISHED_FILE}; {RELEASES}/{release}/bin/activate")
        self._write(name, text)
        self.remotes[name].run(f"systemctl stop {UNIT}\n{_directory_script(self._directories[name])}")
        self._write_name(name)

    def _write_name(self, name: str) -> None:
        """Give a host its name from the inventory. A running service notices that within a second."""
        write = _replace_script(f"{DIRECTORY}/{HOST_NAME_FILE_NAME}", name)
        self.remotes[name].run(f"{_AS_SERVICE} sh -ec {shlex.quote(write)}", name.encode())

    def _write(self, name: str, text: str) -> None:
        """Write a host's configuration, variables and own unit files, without restarting anything."""
        remote, files = self.remotes[name], {CONFIGURATION: text}
        if self._variables[name] or self.variables is not None or self.facts[name].files[VARIABLES_FILE]:
            files[VARIABLES_FILE] = self._variables[name]  # also if it is the host's own, for the sake of its mode
        for path, content in files.items():
            create = f"install -m 0640 -g boreal /dev/null {path}.tmp"
            remote.run(f"{create}; {_replace_script(path, content)}", content.encode())

        for path, content in self._changed_units(name).items():
            # The mount of another directory has no data any more, or `disk_problems` would have reported it.
            unmount = f"systemctl stop '{MOUNT_UNIT}'; " if path == MOUNT_FILE and self._is_moving(name) else ""
            change = _replace_script(shlex.quote(path), content) if content else f"rm -f {shlex.quote(path)}"
            remote.run(f"{unmount}{change}; systemctl daemon-reload", content.encode())
            self.facts[name].files[path] = content

    def _is_moving(self, name: str) -> bool:
        """Check whether a host has a mount unit for another directory than the planned one."""
        present = self.facts[name].files[MOUNT_FILE]
        return bool(present) and f"What={self._directories[name]}\n" not in present

    def _drain_predecessors(self, name: str) -> None:
        """Give up on each host that has returned as another one, without waiting for `host_lost_seconds`."""
        hosts = self._status_with_retries(name).hosts
        taken = {(each.host.address, each.host.port) for each in hosts if _is_up(each)}

        # A host whose directory has been erased may also have a new address. Then only its name, NAME.ID, is the same.
        labels = {each.host.name: each.label.removesuffix(f".{each.host.name}") for each in hosts}
        returned = {labels[each.host.name] for each in hosts if _is_up(each)} & self.remotes.keys()

        for each in [each for each in hosts if each.state == "silent" and not each.host.is_draining]:
            address, shown = (each.host.address, each.host.port), each.shown_name
            if address in taken or labels[each.host.name] in returned:
                self.remotes[name].run(f"boreal fleet drain {shlex.quote(each.host.name)} --data {DIRECTORY}")
                self._say(f"{shown} has lost its disk, so the fleet rebuilds its members")
            elif address not in self._addresses.values():
                advice = f"if it is lost, run `boreal fleet drain {shown}`"
                self._say(f"note: {shown} is silent, and not in the inventory; {advice}")

    def _wait(self, name: str, obstacles: Callable[[FleetStatus], list[str]]) -> FleetStatus:
        """Poll a host until its status shows no obstacles. Raise RolloutError if they stop changing."""
        seen, deadline = set[str](), 0.0
        while text := "; ".join(obstacles(status := self._status_with_retries(name))):
            if text not in seen:
                seen.add(text)
                deadline = time.monotonic() + STALLED_SECONDS_MAX
                self._say(f"waiting: {text}")
            if time.monotonic() > deadline:
                raise RolloutError(f"no progress for {STALLED_SECONDS_MAX} s: {text}")
            time.sleep(POLL_SECONDS)
        return status

    def _status_with_retries(self, name: str) -> FleetStatus:
        for _ in range(STATUS_TRIES_MAX - 1):
            try:
                return self.status(name)
            except RemoteError as error:
                self._say(f"trying again: {error}")
                time.sleep(POLL_SECONDS)
        return self.status(name)

    def _publish(self, name: str) -> None:
        """Write the files with which clients on this machine reach the fleet through a host."""
        remote, own, tls = self.remotes[name], self._settings[name], LocalTls.of(self._kept)
        for file in (tls.ca_file, tls.bundle_file):
            replace_file(file, remote.run(f"cat {own.tls_directory / file.name}").encode(), 0o644)
        host = own.fleet_host if own.pg_host in ("0.0.0.0", "::") else own.pg_host
        variables = client_environment.client_variables(
            key=None, region=own.region, host=host, port=own.pg_port, tls=tls
        )
        for word in shlex.split(remote.run(f"cat {DIRECTORY}/{client_environment.FILE_NAME}")):
            variable, _, value = word.partition("=")
            if variable in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", *ENDPOINT_VARIABLES, "CLUSTER_ZONE"):
                variables[variable] = value
        variables["AWS_CA_BUNDLE"] = str(tls.bundle_file)
        hosts = [HostAddress(it.api_address, it.api_port, it.pg_port) for it in self._settings.values()]
        variables |= hosts_variables(variables[ENDPOINT_VARIABLES[0]], hosts)
        client_environment.publish(variables, self._kept, shows_secret=False)
        self._say(f"the fleet is ready; to use it, run `. {self._kept / client_environment.FILE_NAME}`")


def _is_up(status: HostStatus) -> bool:
    return status.state in ("up", "full")


def _directory_script(directory: str) -> str:
    """Return a script that gives a data directory to the service's user, and makes it appear as `DIRECTORY`."""
    # Files that root has copied, or a disk from another machine, have another owner. The accounts' users keep theirs.
    script = f"""{_SERVICE_USER}
mkdir -p {directory}; cd {directory}
owner=$(stat --format=%u {FLEET_KEY_NAME} 2> /dev/null || id --user "$user")
[ "$owner" = "$(id --user "$user")" ] || chown -R --from="$owner" "$user" .
chown "$user:" .; chmod u=rwx,go-rw ."""
    return script if directory == DIRECTORY else f"{script}; systemctl start '{MOUNT_UNIT}'"


def _fingerprint(key: str) -> str:
    return hashlib.sha256("".join(key.split()[:1]).encode()).hexdigest()


def _replace_script(path: str, text: str) -> str:
    """Return a script that atomically replaces a file with `text` from standard input, unless that is cut short."""
    return f"cat > {path}.tmp; [ $(wc -c < {path}.tmp) = {len(text.encode())} ]; sync {path}.tmp; mv {path}.tmp {path}"
