"""The process-wide settings of a running node, and its heartbeat to systemd."""

from __future__ import annotations

import asyncio
import atexit
import faulthandler
import gc
import logging
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import sdnotify

from deploy.server import logs
from deploy.server.config import Config, ConfigError, EncryptionSettings
from deploy.server.debug import stacks
from deploy.server.keys.fscrypt import read_wrapped_key
from journal import system
from journal.errors import EXTRAS_HINT
from storage import optimizations

if TYPE_CHECKING:
    from deploy.server.monitoring.traces import TraceExporter


def prepare_process(config: Config, *, is_shared: bool = False, **process: object) -> None:
    """Set up this process to run a node. `logs.configure` describes the other arguments."""
    gc.disable()  # startup creates no garbage, and collecting would take a tenth of the startup time
    system.raise_file_limit()
    os.umask(0o077)
    log = config.logging
    logs.configure(log.log_level, log.log_format, audits=log.audit_log, is_shared=is_shared, **process)
    optimizations.turn_off(config.execution.optimizations_off)
    if config.execution.optimizations_off:
        logging.getLogger(__name__).warning("optimizations are off: %s", ", ".join(config.execution.optimizations_off))
    optimizations.check_plans = config.execution.check_plans
    faulthandler.enable()  # print a traceback on a crash in C code
    stacks.install_handler()
    # The parser and binder recurse on deeply nested SQL. Beyond this limit a statement fails with 54001.
    sys.setrecursionlimit(10_000)


def load_tracing() -> type[TraceExporter] | None:
    """Import the exporter of traces if OpenTelemetry's variables ask for one, and otherwise return None.

    Variables that cannot be followed cause only a warning, because they may be meant for another program.
    """

    def otlp(name: str) -> str:
        return os.environ.get(f"OTEL_EXPORTER_OTLP_TRACES_{name}") or os.environ.get(f"OTEL_EXPORTER_OTLP_{name}", "")

    exporter = os.environ.get("OTEL_TRACES_EXPORTER") or ("otlp" if otlp("ENDPOINT") else "none")
    if exporter == "none" or os.environ.get("OTEL_SDK_DISABLED", "").lower() == "true":
        return None
    problem = "Boreal supports only OTEL_TRACES_EXPORTER=otlp with OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf"
    if exporter == "otlp" and otlp("PROTOCOL") in ("", "http/protobuf"):
        try:
            from deploy.server.monitoring.traces import TraceExporter
        except ModuleNotFoundError:
            problem = f"they need the extra `traces`, which is not installed. {EXTRAS_HINT}"
        else:
            return TraceExporter
    logging.getLogger(__name__).warning("no traces are sent: %s", problem)
    return None


def unlock_data(config: Config) -> None:
    """Unlock the data directory if the node has a KMS key, and end this process when that key is revoked.

    Raises:
        EncryptionError, OSError: The directory cannot be encrypted or unlocked.
        ConfigError: It is encrypted, but the node has no KMS key.
    """
    directory = Path(config.node.data_directory)
    if config.encryption.kms_key:
        from deploy.server.keys.watch import unlock_and_watch

        unlock_and_watch(
            directory,
            config.encryption.kms_key,
            config.encryption.kms_check_seconds,
            config.encryption.kms_grace_seconds,
        )
    elif read_wrapped_key(directory):
        from deploy.server.keys.directory import kms_key_of

        raise ConfigError(f"kms_key: must be set, because {directory} is encrypted with {kms_key_of(directory)}")


def kms_key_in_use(config: Config) -> str:
    """Return the KMS key that protects the node's directory, or "". After a rotation it differs from the setting."""
    if not config.encryption.kms_key:
        return ""
    from deploy.server.keys.directory import kms_key_of

    return kms_key_of(Path(config.node.data_directory))


def encryption_problems(encryption: EncryptionSettings) -> list[str]:
    """Return the warnings about the encryption of the node that this process runs."""
    if not encryption.kms_key:
        return []
    from deploy.server.keys.watch import key_problems

    return list(key_problems())


def tune_garbage_collection() -> None:
    """Enable Python's garbage collector after startup, tuned to run rarely and scan little."""
    # Objects loaded so far live as long as the process. Scanning them even once would delay the first client by 0.1 s
    # to free about a megabyte.
    gc.freeze()
    gc.enable()
    # Rows in flight are tuples without cycles, so frequent collections would find nothing.
    gc.set_threshold(20_000, 20, 50)
    atexit.register(gc.freeze)  # The interpreter's last collections would delay the exit of a large node by seconds.


async def keep_watchdog(notifier: sdnotify.SystemdNotifier) -> None:
    """Ping the systemd watchdog from the event loop, at twice the required frequency."""
    interval_us = int(os.environ.get("WATCHDOG_USEC", "0"))
    while interval_us:
        notifier.notify("WATCHDOG=1")
        await asyncio.sleep(interval_us / 2_000_000)
