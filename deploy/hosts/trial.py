"""The checks that run on a host inside the release that it will use, with the variables that its service will have.

`boreal fleet trial` runs them for `boreal fleet check`. The operator's machine may have another release, so the
structures here only gain fields with defaults.
"""

from __future__ import annotations

import importlib
import os
import secrets
import tempfile
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from deploy.control.service.settings import ServiceSettings
from deploy.server.backup.target import BackupError, open_target
from deploy.server.config import ConfigError, load_settings
from deploy.server.keys import kms
from journal.errors import BorealError

ANSWER_SECONDS_MAX = 45.0
FOLDER = "checks"
_MODULES = ("deploy.control.fleet.server", "deploy.server.node.server", "duckdb", "faiss", "numkong", "obstore")
"""These load the compiled libraries, which depend on the host's C library and CPU."""
_HIDDEN = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""The directories that the unit's sandbox hides."""


class Finding(msgspec.Struct, frozen=True):
    """A problem found on a host. If `stops` is set, it must be fixed before deploying; otherwise it is a warning."""

    text: str
    stops: bool = True


class TrialOrder(msgspec.Struct, frozen=True):
    """What to try.

    Attributes:
        configuration: The text of the service's configuration file.
        is_new_release: The release has never run on this host.
        is_restore: The key files are yet to be restored.
    """

    configuration: str
    variables: dict[str, str]
    is_new_release: bool = False
    is_restore: bool = False


def run_trial(order: TrialOrder) -> list[Finding]:
    """Return the problems with the libraries, the settings, the backup target and the KMS key.

    This changes the environment of the process.
    """
    for module in _MODULES if order.is_new_release else ():
        try:
            importlib.import_module(module)
        except ImportError as error:
            return [Finding(f"the package does not run on this host: {error}")]

    os.environ.update(order.variables)
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", suffix=".toml") as file:
        print(order.configuration, file=file, flush=True)
        try:
            settings = load_settings(ServiceSettings, Path(file.name), order.variables, {})
        except ConfigError as error:
            return [Finding(f"the service would refuse its settings: {error}")]

    found = []
    if settings.backup_target:
        found += _within_time_limit("backup_target", partial(_try_target, settings.backup_target))
    if settings.kms_key and not (order.is_restore and settings.kms_key.startswith("file:")):
        found += _within_time_limit("kms_key", partial(_try_key, settings.kms_key))
    return found


def _within_time_limit(setting: str, attempt: Callable[[], list[Finding]]) -> list[Finding]:
    """Return the findings of an attempt to use a setting. The clients' own retries can last for minutes."""
    advice = "check the setting, and the variables in service.env; a server other than AWS's needs AWS_ENDPOINT_URL"
    results = list[list[Finding]]()

    def run() -> None:
        try:
            results.append(attempt())
        except (BorealError, OSError) as error:
            results.append([Finding(f"{setting} does not work: {error}; {advice}")])

    (thread := threading.Thread(target=run, daemon=True)).start()
    thread.join(ANSWER_SECONDS_MAX)
    return results[0] if results else [Finding(f"{setting} gave no answer in {ANSWER_SECONDS_MAX:g} s; {advice}")]


def _try_target(address: str) -> list[Finding]:
    """Write, list, read and delete an object. Raise BackupError if one of the first three fails."""
    if "://" not in address:
        if not (os.path.isabs(address) and os.path.isdir(address)):
            raise BackupError(f"{address} is not the absolute path of a directory on this host")
        if hidden := next(filter(Path(address).resolve().is_relative_to, _HIDDEN), None):
            raise BackupError(f"the service cannot see {hidden}")

    target, name, content = open_target(address), f"{FOLDER}/{secrets.token_hex(8)}", secrets.token_bytes(32)
    with tempfile.TemporaryDirectory() as folder:
        (written := Path(folder, "written")).write_bytes(content)
        target.put(name, written)
        target.get(name, read := Path(folder, "read"))
        if read.read_bytes() != content or name not in [item.name for item in target.items(FOLDER)]:
            raise BackupError(f"{target} does not return what was written")

    # Backups work in a target that forbids deletion, and some operators want that.
    try:
        target.remove([name])
    except BackupError as error:
        return [Finding(f"backups cannot expire, because backup_target forbids deletion: {error}", stops=False)]
    return []


def _try_key(uri: str) -> list[Finding]:
    kms.wrap(uri, secrets.token_bytes(32))  # which also unwraps
    return []
