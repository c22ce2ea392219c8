"""What has to change on a host, found by comparing what it has with what the inventory says. Nothing is asked or done here.

Whoever reads the plan knows all that will happen: each change is a sentence.
"""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Literal

import msgspec

from deploy.hosts.checks import Facts
from deploy.hosts.inventory import BACKUP_FILE, CONFIGURATION, SETTINGS_DIRECTORY, SOCKET_UNIT

NOT_KEPT_BY_NODES = frozenset(("members",))
"""Settings that a running node does not need to read again: the journal knows who belongs."""


class Effect(IntEnum):
    """What the node has to do about a change; the larger includes the smaller."""

    NONE = 0
    RELOAD = 1
    RESTART = 2
    START = 3


class Plan(msgspec.Struct, frozen=True):
    """The way of one host to what the inventory says.

    Attributes:
        release: what is to run; `unpacks`: it is not there yet.
        files: texts to write, by path.
        sentences: every change, for people.
        backup: what happens to the backup unit once all nodes are ready.
    """

    name: str
    release: str
    unpacks: bool
    activates: bool
    files: dict[str, str]
    effect: Effect
    sentences: list[str]
    backup: Literal["", "start", "stop"] = ""

    @property
    def is_empty(self) -> bool:
        """Whether the host is as it should be."""
        return not self.sentences


def make(
    name: str, facts: Facts, release: str, texts: Mapping[str, str], credentials: Mapping[str, Mapping[str, str]]
) -> Plan:
    """The plan for one host.

    Args:
        release: name of the package that is to run.
        texts: the node's files, by path: its configuration, and what this names.
        credentials: new files of those authorities (`members`, `clients`) whose certificate has to be made anew.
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
        if not present or any(each.split(" ")[0] not in NOT_KEPT_BY_NODES for each in changed):
            effect = Effect.RESTART
    for path, text in texts.items():
        if path != CONFIGURATION and facts.files.get(path, "") != text:
            files[path] = text
            sentences.append(f"write {path}")
            if path != BACKUP_FILE:
                effect = max(effect, Effect.RESTART if path == SOCKET_UNIT else Effect.RELOAD)
    for kind, made in credentials.items():
        files |= {f"{SETTINGS_DIRECTORY}/{kind}/{file}": text for file, text in made.items()}
        sentences.append(f"make a certificate for {kind}")
        effect = max(effect, Effect.RELOAD)
    if not facts.is_active:
        effect = Effect.START
    if effect:
        sentences.append(
            {Effect.RELOAD: "have the node read it", Effect.RESTART: "restart the node"}.get(effect, "start the node")
        )
    backup: Literal["", "start", "stop"] = ""
    if BACKUP_FILE in texts and (BACKUP_FILE in files or activates or not facts.backup_is_active):
        backup = "start"
        sentences.append("restart the backup" if facts.backup_is_active else "start the backup")
    elif BACKUP_FILE not in texts and facts.files.get(BACKUP_FILE):
        backup = "stop"
        sentences.append("stop the backup")
    return Plan(name, release, unpacks, activates, files, effect, sentences, backup)


def _changed(before: dict[str, Any], after: dict[str, Any]) -> list[str]:
    """The settings that differ, each with its new value first."""
    found = []
    for key in [*after, *(key for key in before if key not in after)]:
        if before.get(key) == after.get(key):
            continue
        if key in NOT_KEPT_BY_NODES:
            found.append(f"{key} differ")
        elif key not in after:
            found.append(f"{key} no longer {before[key]!r}")
        else:
            found.append(f"{key} = {after[key]!r}" + (f" (was {before[key]!r})" if key in before else ""))
    return found
