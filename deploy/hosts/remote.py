"""Runs commands on a host through the operator's own `ssh`.

Jump hosts, agents, hardware keys and ~/.ssh/config therefore work as usual. Commands run as root, through sudo if
necessary. Files are sent on standard input, so no intermediate copies are left behind.
"""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from journal.errors import BorealError

UNIT = "boreal-serve"
COMMAND_SECONDS_MAX = 600.0
CONNECT_SECONDS_MAX = 10
_PROBE = Path(__file__).with_name("probe.py")
_PREAMBLE = 'set -e; umask 022; export PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin"'
"""Makes a script independent of the host's umask, and of the search path that sshd or sudo has chosen."""
_SSH_FAILED = 255
"""The exit status of ssh when it has failed itself."""


class RemoteError(BorealError):
    """A host is unreachable, or a command failed on it. The message has the host's name and the error output."""

    sqlstate = "F0000"
    next_step = "Check that `ssh HOST sudo true` works without a password, and read `journalctl -u boreal-serve` there."


class RolloutError(BorealError):
    """The rollout stopped before all hosts matched the inventory. The message gives the reason."""

    sqlstate = "F0000"
    next_step = "Check `boreal status --inventory FILE`, fix the cause, and run the command again."


class Remote:
    """SSH access to one host.

    Args:
        name: The host's name in the inventory.
        destination: Destination argument for `ssh`.
        sockets: Directory for the control sockets that keep connections open between commands.
    """

    def __init__(self, name: str, destination: str, sockets: Path) -> None:
        self.name = name
        options = {
            "BatchMode": "yes",
            "ConnectTimeout": str(CONNECT_SECONDS_MAX),
            "ServerAliveInterval": "15",
            "ControlMaster": "auto",
            "ControlPath": f"{sockets}/%C",
            "ControlPersist": "60",
        }
        self._ssh = ["ssh", *(f"-o{key}={value}" for key, value in options.items())]
        self._destination = destination

    def run(self, script: str, given: bytes = b"") -> str:
        """Run a shell script as root, with `given` as standard input, and return its standard output.

        Raises:
            RemoteError: The host is unreachable, or the script failed or timed out.
        """
        quoted = shlex.quote(f"{_PREAMBLE}\n{script}")
        as_root = f'if [ "$(id -u)" = 0 ]; then exec sh -c {quoted}; else exec sudo -n sh -c {quoted}; fi'
        try:
            done = subprocess.run(
                [*self._ssh, self._destination, as_root],
                input=given,
                capture_output=True,
                timeout=COMMAND_SECONDS_MAX,
                check=False,
            )
        except FileNotFoundError:
            raise RemoteError("the ssh command is missing; run apt-get install openssh-client") from None
        except subprocess.TimeoutExpired:
            raise RemoteError(f"{self.name}: a command did not finish within {COMMAND_SECONDS_MAX:g} s") from None
        except OSError as error:
            raise RemoteError(f"{self.name}: {error}") from error
        if done.returncode:
            said = (done.stderr or done.stdout).decode(errors="replace").strip()
            failure = RemoteError(f"{self.name}: {said or f'{script.splitlines()[0]}: exit status {done.returncode}'}")
            if "Host key verification failed" in said:
                failure.next_step = f"Run `ssh {self._destination}` once, and check and accept the host's key."
            elif "python3: not found" in said:
                failure.next_step = "Install any python3 on the host; on Debian and Ubuntu: apt-get install python3."
            elif done.returncode == _SSH_FAILED:
                failure.next_step = (
                    f"Check that `ssh {self._destination} sudo true` works without a password. Choose the user, port "
                    "and key in ~/.ssh/config, or with the host's `ssh` in the inventory (docs/reference/hosts.md)."
                )
            raise failure
        return done.stdout.decode(errors="replace")

    def probe(self, order: Mapping[str, Any]) -> bytes:
        """Run `deploy.hosts.probe` on the host and return its JSON output. Raise RemoteError on failure."""
        return self.run(f"exec python3 - {shlex.quote(json.dumps(order))}", _PROBE.read_bytes()).encode()

    def close(self) -> None:
        """Close the persistent SSH connection."""
        if shutil.which("ssh"):
            subprocess.run([*self._ssh, "-O", "exit", self._destination], capture_output=True, check=False)


class Remotes:
    """SSH access to several hosts, given their destinations by name."""

    def __init__(self, destinations: Mapping[str, str], sockets: Path) -> None:
        self.remotes = {name: Remote(name, destination, sockets) for name, destination in destinations.items()}

    def each[Answer](self, work: Callable[[Remote], Answer], names: Iterable[str] | None = None) -> dict[str, Answer]:
        """Run `work` concurrently on all hosts, or on the named ones, and return the results by name.

        The first error is raised after all hosts have finished.
        """
        chosen = [self.remotes[name] for name in (self.remotes if names is None else names)]
        with ThreadPoolExecutor(max(1, len(chosen))) as pool:
            futures = {remote.name: pool.submit(work, remote) for remote in chosen}
        return {name: future.result() for name, future in futures.items()}

    def close(self) -> None:
        """Close the SSH connections."""
        self.each(Remote.close)
