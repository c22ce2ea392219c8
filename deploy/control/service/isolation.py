"""Gives each account a Unix user, and each process that opens a cluster's data a control group (`isolate_accounts`).

    DIR, DIR/clusters        service           0711   everything else in DIR is private
    DIR/clusters/ID          service:account   0750   the account reads its policy and certificates, and writes nothing
    DIR/clusters/ID/data     account           0700   the service trusts nothing in here

An account's user ID is chosen at random, so that two services on one host do not share it. The group of its clusters'
directories is the only record of it. docs/reference/isolation.md says what a tenant can still do.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import secrets
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from deploy.control.service.settings import ServiceSettings
from deploy.server.backup.status_file import without_secrets
from deploy.server.certificates import CertificateError, ensure_server_certificate
from deploy.server.config import Config, ConfigError
from deploy.server.confinement import DIRECTORY_MODE, USER_IDS, VARIABLE, Confinement, user_of_cluster
from deploy.server.keys.fscrypt import read_wrapped_key, remove_key
from journal.durable_files import replace_file

logger = logging.getLogger(__name__)

DATA_NAME = "data"
CERTIFICATE_NAME = "server.key"
EXIT_SECONDS_MAX = 10.0
SERVICE_CPU_WEIGHT = 1000
"""The service routes the clients of all clusters, each of which has the kernel's default weight of 100."""
_CPU_PERIOD_US = 100_000
_CAPABILITIES = {"CHOWN": 0, "DAC_OVERRIDE": 1, "FOWNER": 3, "KILL": 5, "SETGID": 6, "SETUID": 7}
_PUBLIC_VARIABLES = ("JOURNAL_STREAM", "LANG", "LC_", "LD_LIBRARY_PATH", "OTEL_", "PATH", "PYTHON", "SSL_CERT_", "TZ")
_ROOT = Path(__file__).parents[3]


class Reencryption(NamedTuple):
    """The broker decrypts objects with `secret_keys`, and encrypts them to the public key of the process."""

    secret_keys: tuple[str, ...]
    recipient: str


class Isolation:
    """The users and control groups of one service. Methods raise OSError.

    An *owner* is an account, or the name of a fleet's system cluster.

    Args:
        owners: The owner of each existing cluster, by its directory.

    Attributes:
        backup_targets: The address that each running backup may use, by its token.
        reencryptions: By token, for each process that restores a backup whose secret keys it must not have.
        uploaders, writing_tokens: The identifiers of the nodes, and the tokens, that may also write.

    Raises:
        ConfigError: The process lacks the privileges.
    """

    def __init__(self, settings: ServiceSettings, owners: Mapping[Path, str]) -> None:
        self.backup_targets: dict[str, str] = {}
        self.reencryptions: dict[str, Reencryption] = {}
        self.uploaders: set[str] = set()
        self.writing_tokens: set[str] = set()
        self._settings = settings
        self._users: dict[str, int] = {}
        _require_privileges(settings.directory)
        self._groups = _take_over_control_group()
        clusters = settings.directory / "clusters"
        for path in (*settings.directory.iterdir(), *clusters.iterdir()):
            if path in owners and (user_id := user_of_cluster(path)) and user_id not in self._users.values():
                self._users.setdefault(owners[path], user_id)
            if not path.is_symlink() and path != clusters:
                path.chmod(path.stat().st_mode & 0o770)
        for directory, owner in owners.items():
            self.admit(directory, owner)
        for path in (clusters, settings.directory):
            path.chmod(0o711)

    def user_id(self, owner: str) -> int:
        """Return the owner's user and group ID."""
        while owner not in self._users:
            if (user_id := secrets.choice(USER_IDS)) not in self._users.values():
                self._users[owner] = user_id
        return self._users[owner]

    def admit(self, directory: Path, owner: str) -> None:
        """Let the owner enter a cluster's directory, and give it the data that another user has left there."""
        user_id, data = self.user_id(owner), directory / DATA_NAME
        if data.exists() and data.stat().st_uid != user_id:
            directory.chmod(0o700)
            if read_wrapped_key(data):
                remove_key(data)  # only the user who has added a key can remove it
            for _, folders, files, parent in os.fwalk(data.resolve(), topdown=False):
                for name in folders + files:
                    os.chown(name, user_id, user_id, dir_fd=parent, follow_symlinks=False)
            os.chown(data, user_id, user_id)  # last, so that an interrupted change is repeated
        if user_of_cluster(directory) != user_id:
            os.chown(directory, -1, user_id)
            directory.chmod(DIRECTORY_MODE)

    def node_config(self, config: Config, peer_endpoints: list[str], *, is_system: bool) -> Config:
        """Return the settings of a confined node, after issuing or renewing a certificate for its endpoints alone."""
        file = Path(config.node.data_directory).with_name(CERTIFICATE_NAME)
        try:
            ensure_server_certificate(file, self._settings.tls_directory, [config.endpoint_name, *peer_endpoints])
        except CertificateError as error:
            raise OSError(str(error)) from error
        file.chmod(0o644)
        config = config.replace(
            tls_certificate_file=str(file), tls_key_file=str(file), archive=without_secrets(config.archive.archive)
        )
        if not is_system:
            return config
        # Peer authentication would refuse the service, which is the only other user that can reach the socket.
        if not (rules := file.with_name("pg_hba.conf")).exists():
            replace_file(rules, b"local all all trust\n", 0o644)
        return config.replace(hba_file=str(rules), authentication="trust-loopback")

    def confine(self, directory: Path, owner: str) -> Confinement:
        """Prepare the data directory and a control group for a new process. The caller must call `release`."""
        (directory / DATA_NAME).mkdir(0o700, exist_ok=True)
        self.admit(directory, owner)
        if self._groups is None:
            return Confinement(self.user_id(owner), str(directory))
        settings, group = self._settings, self._groups / f"{directory.name}-{secrets.token_hex(4)}"
        group.mkdir()
        group.chmod(0o755)  # a node sizes its memory by its limit
        limits = {
            "memory.max": settings.cluster_memory_limit_bytes,
            "memory.swap.max": 0,
            "cpu.max": f"{settings.cluster_cpu_percent_max * _CPU_PERIOD_US // 100 or 'max'} {_CPU_PERIOD_US}",
            "pids.max": settings.cluster_tasks_max,
        }
        for name, value in limits.items():
            if (group / name).exists():  # the start has warned of missing controllers
                (group / name).write_text(str(value))
        return Confinement(self.user_id(owner), str(directory), str(group))


async def release(confinement: Confinement) -> None:
    """Kill whatever a process has left in its control group, and remove that. Log a failure."""
    if not confinement.group:
        return
    group, deadline = Path(confinement.group), time.monotonic() + EXIT_SECONDS_MAX
    try:
        while not _kill(group) and time.monotonic() < deadline:  # noqa: ASYNC110 - this takes milliseconds
            await asyncio.sleep(0.005)
        os.rmdir(group)
    except OSError as error:
        logger.error("could not remove the control group %s: %s", group, error)


def _kill(group: Path) -> bool:
    """Kill the processes of a control group, and return whether they have all exited."""
    (group / "cgroup.kill").write_text("1")
    return "populated 0" in (group / "cgroup.events").read_text()


def public_environment() -> dict[str, str]:
    """Return the variables that a confined process may see. Deleting others later would leave them in its memory."""
    names = [name for name in os.environ if name.startswith(_PUBLIC_VARIABLES)]
    return {name: os.environ[name] for name in names if not name.endswith("_HEADERS")}  # a collector's credentials


@contextlib.asynccontextmanager
async def command_environment(
    isolation: Isolation | None,
    directory: Path,
    owner: str,
    backup_target: str = "",
    reencryption: Reencryption | None = None,
    *,
    writes: bool = False,
) -> AsyncIterator[dict[str, str]]:
    """Yield the environment of a program that opens a cluster's data after `enter_from_environment`."""
    path = {"PYTHONPATH": os.pathsep.join(filter(None, [str(_ROOT), os.environ.get("PYTHONPATH")]))}
    if isolation is None:
        yield os.environ | path
        return
    confinement, token = isolation.confine(directory, owner), secrets.token_hex()
    if backup_target:
        isolation.backup_targets[token] = backup_target
        confinement = msgspec.structs.replace(confinement, backup_token=token)
    if reencryption is not None:
        isolation.reencryptions[token] = reencryption
    if writes:
        isolation.writing_tokens.add(token)
    try:
        yield public_environment() | path | {VARIABLE: msgspec.json.encode(confinement).decode()}
    finally:
        isolation.writing_tokens.discard(token)
        isolation.backup_targets.pop(token, None)
        isolation.reencryptions.pop(token, None)
        await release(confinement)


def _require_privileges(directory: Path) -> None:
    status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    inherited = int(status["CapAmb" if os.geteuid() else "CapEff"], 16)
    try:
        if missing := [f"CAP_{name}" for name, bit in _CAPABILITIES.items() if not inherited >> bit & 1]:
            raise PermissionError(f"the service lacks {', '.join(missing)}")
        # A node imports modules after it has changed its user, by paths that may lead through a symbolic link.
        libraries = [_ROOT, Path(sys.base_prefix), Path(sys.prefix)]
        for needed in (directory.resolve().parent, *libraries, *map(Path.resolve, libraries)):
            for path in (needed, *needed.parents):
                if not path.stat().st_mode & 0o001:
                    raise PermissionError(f"other users cannot enter {path}, so they cannot use {needed}")
        with tempfile.TemporaryFile(dir=directory) as file:  # a container may have only 65,536 user IDs
            os.fchown(file.fileno(), USER_IDS[-1], USER_IDS[-1])
    except OSError as error:
        refusal = ConfigError(f"isolate_accounts: clusters cannot run with user IDs from {USER_IDS[0]}: {error}")
        refusal.next_step = (
            "Use the unit boreal-serve.service, or turn the setting off: see docs/reference/isolation.md."
        )
        raise refusal from error


def _take_over_control_group() -> Path | None:
    """Move the service into a subgroup of its unit, and return the unit's group. Return None unless it is delegated."""
    unit = Path("/sys/fs/cgroup" + Path("/proc/self/cgroup").read_text().rpartition("::")[2].strip())
    # systemd gives a delegated group to the unit's user. Root also owns the groups that systemd manages itself.
    if not (unit.suffix == ".service" and (unit / "cgroup.kill").exists() and 0 != unit.stat().st_uid == os.geteuid()):
        logger.warning("clusters have no resource limits: those need Linux 5.14, and a unit with User= and Delegate=")
        return None
    (own := unit / "service").mkdir(exist_ok=True)
    for pid in (unit / "cgroup.procs").read_text().split():
        with contextlib.suppress(ProcessLookupError):
            (own / "cgroup.procs").write_text(pid)
    for controller in ("cpu", "memory", "pids"):
        if controller in (unit / "cgroup.controllers").read_text().split():
            (unit / "cgroup.subtree_control").write_text(f"+{controller}")
        else:
            logger.warning("clusters have no %s limit, because the unit lacks that controller of cgroup v2", controller)
    if (own / "cpu.weight").exists():
        (own / "cpu.weight").write_text(str(SERVICE_CPU_WEIGHT))
    return unit
