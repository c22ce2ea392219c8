"""Replaces the fleet's key, and all that clients hold because of it.

    rotate ─▶ starting ──add the new passwords──▶ overlap ──rotate --finish──▶ finishing ──drop the old ones──▶ finished

A command commits one stage. The steward of the system cluster does the rest from the state alone, so any host may crash
at any time. Connections between hosts and between nodes do not depend on this key.

No credential from before the start may yield one that outlasts the finish. Join tokens end at the start, an old access
key gets only old passwords (`named_clusters`), and hosts and roles of doubted origin prevent the start (`origins`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet.admission import absent, removal
from deploy.control.fleet.commands import ROTATE, ROTATION_STAGE, START_ROTATION, Successor
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.host_keys import HostKey, fingerprint
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.origins import ORIGINS, Origin, doubted, release_keys
from deploy.control.fleet.state import ADMISSIONS, ROTATION_KEY, Changes, Rotation, State
from deploy.control.service.audit import record_action
from deploy.control.service.fleet_keys import KEY_BYTES, key_id
from deploy.control.service.named_clusters import owner_verifier
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT, AccessKey, new_credentials, new_key
from frontend.wire.auth.scram import parse_verifiers
from journal.process_time import trusted_time

CHECK_SECONDS = 0.5
CLUSTERS_MAX = 20
"""How many clusters get their passwords in one transaction. Each takes some milliseconds of the event loop."""
RELOAD_SECONDS = 3.0
"""How long the old CA stays in `ca.pem` after all hosts have told their nodes to use the new one."""
_LISTED_MAX = 10


def lasting_key(state: State, key_id: str) -> AccessKey:
    """Return an operator's key. Raise Unavailable if it has been revoked, or ends with the present rotation."""
    key = state.keys.get(key_id)
    if key is None or key.revoked_at is not None:
        raise Unavailable(f"access key {key_id} has been revoked, or has yet to reach the system cluster")
    if state.rotation is not None and key_id in state.rotation.access_keys:
        raise Unavailable(f"access key {key_id} ends with the rotation that is in progress; source dsql.env again")
    return key


class KeyRotation:
    """Serves `boreal fleet rotate`, and carries out its stages while `is_in_charge` is true."""

    def __init__(self, context: HostContext, is_in_charge: Callable[[], bool]) -> None:
        self._directory = context.settings.directory
        self._control = context.control
        self._state = context.state
        self._names = context.names
        self._is_in_charge = is_in_charge
        context.links.serve(ROTATE, self._rotate)
        context.links.serve(START_ROTATION, self._start_for)
        context.links.serve(ROTATION_STAGE, self._stage)
        context.tasks.repeat("continue the rotation of the fleet's key", self._advance, CHECK_SECONDS)

    def warnings(self) -> list[str]:
        """Return what the disk of a removed host, or an earlier fleet.key, still gives access to."""
        state, found = self._state, []
        current = key_id(state.fleet_keys.current)
        if removed := [name for name, each in state.read(ADMISSIONS).items() if each.removed_under == current]:
            found.append(
                f"the disks of removed hosts ({_listed(removed)}) have access keys, the passwords in URLs and the key "
                "of the clients' CA; erase them, or run `boreal fleet rotate`"
            )
        if state.rotation is not None and state.rotation.stage == "finishing":
            found.append("a rotation is finishing; the old passwords in some URLs may still be valid")
        elif state.rotation is not None and state.rotation.stage != "finished":
            found.append(
                "until `boreal fleet rotate --finish`, the old CA, the old passwords in URLs and these old access keys "
                f"are valid: {_listed([each.id for each in self._exposed(state.rotation)]) or 'none'}"
            )
        return found

    def _exposed(self, rotation: Rotation) -> list[AccessKey]:
        return [key for key in map(self._state.keys.get, rotation.access_keys) if key and key.revoked_at is None]

    async def _start_for(self, successor: Successor) -> bool:
        await self._rotate(False, successor)
        await self._control.spread()  # The caller's next request has the new key.
        return True

    async def _rotate(self, finishes: bool, successor: Successor | None = None) -> bool:
        async def work() -> Changes:
            await self._control.commit(changes := self._finish() if finishes else self._start(successor))
            return changes

        if changes := await self._control.transact(work):
            details = {
                "key": changes[ROTATION_KEY].current,
                "removedHosts": " ".join(
                    self._names.of_all(name for table, name in changes if table == ADMISSIONS.name)
                ),
                "oldAccessKeys": " ".join(changes[ROTATION_KEY].access_keys),
            }
            action = "FinishKeyRotation" if finishes else "StartKeyRotation"
            await asyncio.to_thread(record_action, self._directory, action, details)
        return True

    async def _stage(self, _: bool) -> tuple[str, list[str]]:
        stage = self._state.rotation.stage if self._state.rotation else "finished"
        return stage, self._names.of_all(await self._control.spread())

    def _start(self, successor: Successor | None) -> Changes:
        state, admissions = self._state, self._state.read(ADMISSIONS)
        if successor is not None and successor.key_id in state.keys:
            # The caller has missed the reply to this very request, unless the key is from an earlier rotation.
            rotation, key = state.rotation, state.keys[successor.key_id]
            if rotation is None or rotation.stage == "finished" or key.revoked_at or key.id in rotation.access_keys:
                raise Unavailable("dsql.env.new is left over from an earlier rotation: delete it, and try again")
            return {}
        chosen = self._chosen_key(successor) if successor is not None else None

        for name in state.hosts.keys() - admissions.keys():
            raise Unavailable(f"host {name} has no key of its own: run `boreal fleet remove {name}`")
        if state.rotation is not None and state.rotation.stage == "finishing":
            raise Unavailable("the previous rotation is finishing: wait for it with `boreal fleet rotate --finish`")
        if doubts := list(doubted(state).values()):
            raise Unavailable("\n".join(["a rotation would renew access that may be an intruder's:", *doubts]))
        new, sender = machine.secret_bytes(KEY_BYTES), HostKey("rotation")
        keys = state.fleet_keys = state.fleet_keys.including([new])
        receivers = [admissions[name].certificate for name in state.hosts if not admissions[name].removed_under]
        valid = [key for key in state.keys.values() if key.revoked_at is None]
        valid.sort(key=lambda key: (key.account != DEFAULT_ACCOUNT, not key.is_operator, key.created_at))
        changes: Changes = {}
        changes[ROTATION_KEY] = Rotation(
            stage="starting",
            current=key_id(new),
            signing=key_id(keys.signing),
            trusted=(key_id(keys.signing), key_id(new)),
            access_keys=tuple([key.id for key in valid]),
            sender=sender.certificate,
            encrypted={fingerprint(each): sender.cipher(each).encrypt(keys.text().encode()) for each in receivers},
        )
        # dsql.env and the commands on a host use this unrestricted key from now on (`AccessKeys.defaults`).
        unrestricted = [key for key in valid if key.can_sign and {"*", "dsql:*"} & set(key.actions)]
        roles = {(key.principal, key.trust): key for key in valid if key.trust}  # no client knows their secrets
        for old in (*unrestricted[:1], *roles.values()):
            if chosen is not None and (old.principal, old.actions) == (chosen.principal, chosen.actions):
                continue
            renewed = AccessKey(*new_credentials(), old.principal, old.actions, int(trusted_time()), trust=old.trust)
            changes["key", renewed.id] = replace(renewed, generation=len(keys.all))
            if origin := state.read(ORIGINS).get(old.id):
                changes[ORIGINS.name, renewed.id] = origin
        if successor is not None and chosen is not None:
            changes["key", chosen.id] = replace(chosen, generation=len(keys.all))
            changes[ORIGINS.name, chosen.id] = Origin("", "", access_key=successor.caller)

        for name in absent(state):
            changes |= removal(state, name)
        return changes

    def _chosen_key(self, successor: Successor) -> AccessKey:
        """Return the caller's key with its new credentials. Raise BorealError."""
        old = lasting_key(self._state, successor.caller)
        name = old.principal.rpartition(":")[2].removeprefix("user/")
        return new_key(name, old.account, old.actions, successor.key_id, successor.secret, None)

    def _finish(self) -> Changes:
        if (rotation := self._state.rotation) is None:
            raise Unavailable("no rotation has been started: run `boreal fleet rotate` first")
        if rotation.stage in ("finishing", "finished"):
            return {}
        now = int(trusted_time())
        changes: Changes = {("key", key.id): replace(key, secret="", revoked_at=now) for key in self._exposed(rotation)}
        changes |= release_keys(self._state, [key.id for key in self._exposed(rotation)])
        return changes | {ROTATION_KEY: replace(rotation, stage="finishing", signing=rotation.current)}

    async def _advance(self) -> None:
        state = self._state
        if (
            (rotation := state.rotation) is None
            or rotation.stage in ("overlap", "finished")
            or not self._is_in_charge()
        ):
            return
        names = sorted({each.placement for each in state.clusters.values() if each.owner_verifier})
        for first in range(0, len(names), CLUSTERS_MAX):
            await self._control.change(partial(self._passwords, rotation, names[first : first + CLUSTERS_MAX]))
            await asyncio.sleep(0)
        await self._control.spread()
        done = replace(rotation, stage="overlap")
        if rotation.stage == "finishing":
            await asyncio.sleep(RELOAD_SECONDS)
            done = replace(rotation, stage="finished", trusted=(rotation.current,), access_keys=())
        await self._control.change(lambda: {ROTATION_KEY: done} if state.rotation == rotation else {})

    def _passwords(self, rotation: Rotation, placements: list[str]) -> Changes:
        """Return the changes of some clusters. SCRAM can accept two passwords only if they have the same salt."""
        changes: Changes = {}
        for cluster in self._state.clusters.values() if self._state.rotation == rotation else ():
            if cluster.placement in placements and (old := parse_verifiers(cluster.owner_verifier)):
                new = owner_verifier(self._state.fleet_keys.current, old[0].salt)
                kept = map(str, old if rotation.stage == "starting" else ())
                if (text := " ".join(dict.fromkeys([new, *kept]))) != cluster.owner_verifier:
                    changes["cluster", cluster.identifier] = replace(cluster, owner_verifier=text)
        return changes


def _listed(names: list[str]) -> str:
    return ", ".join(names[:_LISTED_MAX]) + (f" and {len(names) - _LISTED_MAX} more" if names[_LISTED_MAX:] else "")
