"""Computes the changes that a host needs by comparing its state with the inventory, without any I/O.

The plan describes every change in a sentence, so the operator can review everything that will happen.
"""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Literal

import msgspec

from deploy.hosts.checks import CONVERSIONS, Facts, kind_in
from deploy.hosts.inventory import BACKUP_FILE, CONFIGURATION, KMS_UNITS, SETTINGS_DIRECTORY, SOCKET_UNIT

SETTINGS_WITHOUT_RESTART = frozenset(("members",))
"""Settings whose change needs no restart. A running node takes the membership from the journal."""


class Effect(IntEnum):
    """The action that a change requires of the node. A larger value includes the smaller ones."""

    NONE = 0
    RELOAD = 1
    RESTART = 2
    START = 3


class Plan(msgspec.Struct, frozen=True):
    """The changes that bring one host to the state in the inventory.

    Attributes:
        release: The release to run.
        unpacks: Whether that release must be unpacked on the host first.
        files: File contents to write, by path.
        sentences: A human-readable description of every change.
        backup: What to do with the backup unit once all nodes are ready.
        drops_tables: Whether the node's new roles leave its tables to the storage nodes.
        encrypts: Whether the data directory must be replaced with an encrypted copy.
    """

    name: str
    release: str
    unpacks: bool
    activates: bool
    files: dict[str, str]
    effect: Effect
    sentences: list[str]
    backup: Literal["", "start", "stop"] = ""
    drops_tables: bool = False
    encrypts: bool = False

    @property
    def is_empty(self) -> bool:
        """Check whether the host needs no changes."""
        return not self.sentences


def make(
    name: str, facts: Facts, release: str, texts: Mapping[str, str], credentials: Mapping[str, Mapping[str, str]]
) -> Plan:
    """Build the plan for one host.

    Args:
        release: Name of the package to run.
        texts: Desired file contents by path: the node's configuration and the files it refers to.
        credentials: New files for each CA (`members`, `clients`) whose certificate must be reissued.
    """
    sentences, files, effect = [], {}, Effect.NONE
    unpacks, activates = release not in facts.releases, release != facts.release
    if activates:
        sentences.append(f"install {release}" + (f" in place of {facts.release}" if facts.release else ""))
        effect = Effect.RESTART
    present, configuration = facts.files.get(CONFIGURATION, ""), texts[CONFIGURATION]
    if present != configuration:
        files[CONFIGURATION] = configuration
        changed = _changed(tomllib.loads(present), tomllib.loads(configuration))
        sentences.append(f"write {CONFIGURATION}" + (f": {', '.join(changed)}" if present and changed else ""))
        if not present or any(each.split(" ")[0] not in SETTINGS_WITHOUT_RESTART for each in changed):
            effect = Effect.RESTART
    wanted = kind_in(configuration)
    # A gateway has data only if it was a follower, and perhaps an earlier run was interrupted.
    drops_tables = facts.has_data and (wanted == "gateway" or (kind_in(present), wanted) in CONVERSIONS)
    if drops_tables:
        sentences.append("delete its tables once the storage nodes serve them")
        effect = Effect.RESTART
        if wanted != "gateway":
            sentences.append("STOP SERVING SQL, so its clients must be able to reach a gateway")
    encrypts = facts.encryption == "plain" and bool(tomllib.loads(configuration).get("kms_key"))
    if encrypts:
        sentences.append("stop the node while its data is encrypted and the disk's free space is overwritten")
        effect = Effect.RESTART
    for path, text in texts.items():
        if path != CONFIGURATION and facts.files.get(path, "") != text:
            files[path] = text
            sentences.append(f"write {path}")
            if path != BACKUP_FILE:
                effect = max(effect, Effect.RESTART if path in (SOCKET_UNIT, *KMS_UNITS) else Effect.RELOAD)
    for kind, made in credentials.items():
        files |= {f"{SETTINGS_DIRECTORY}/{kind}/{file}": text for file, text in made.items()}
        sentences.append(f"issue a certificate for {kind}")
        effect = max(effect, Effect.RELOAD)
    if not facts.is_active:
        effect = Effect.START
    if effect:
        sentences.append(
            {Effect.RELOAD: "reload the node", Effect.RESTART: "restart the node"}.get(effect, "start the node")
        )
    backup: Literal["", "start", "stop"] = ""
    is_outdated = activates or drops_tables or encrypts or any(path in files for path in (BACKUP_FILE, *KMS_UNITS))
    if BACKUP_FILE in texts and (is_outdated or not facts.backup_is_active):
        backup = "start"
        sentences.append("restart the backup" if facts.backup_is_active else "start the backup")
    elif BACKUP_FILE not in texts and facts.files.get(BACKUP_FILE):
        backup = "stop"
        sentences.append("stop the backup")
    return Plan(name, release, unpacks, activates, files, effect, sentences, backup, drops_tables, encrypts)


def _changed(before: dict[str, Any], after: dict[str, Any]) -> list[str]:
    """Describe each setting that differs. Each description starts with the setting's name."""
    found = []
    for key in [*after, *(key for key in before if key not in after)]:
        if before.get(key) == after.get(key):
            continue
        if key in SETTINGS_WITHOUT_RESTART:
            found.append(f"{key} differ")
        elif key not in after:
            found.append(f"{key} no longer {before[key]!r}")
        else:
            found.append(f"{key} = {after[key]!r}" + (f" (was {before[key]!r})" if key in before else ""))
    return found
