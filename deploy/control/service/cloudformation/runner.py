"""Carries out the operations on stacks, in steps that make at most one change and then save the stack.

Every operation moves a stack towards a definition, and then deletes the resources that the definition lacks. A rollback
moves towards the previous definition, and a deletion towards none.

Any host continues a stack whose record has stopped changing. That needs no lease: hosts at the same revision make
the same call with the same client token, and the call's transaction refuses a host whose revision is outdated.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections import defaultdict
from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.service import model
from deploy.control.service.api import CALLS_MAX, Calls
from deploy.control.service.audit import AuditLog, Entry, without_secrets
from deploy.control.service.cloudformation import resources
from deploy.control.service.cloudformation.resources import TYPES, Members
from deploy.control.service.cloudformation.stacks import (
    DEFINITIONS,
    STACKS,
    Resource,
    Stack,
    plan,
    read_template,
    saved,
)
from deploy.control.service.cloudformation.templates import Template
from deploy.control.service.clusters import default_recovery_days
from deploy.control.service.model import ApiError, convert
from deploy.control.service.operations import Caller, Records, Response
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.tables import Changes, Tables
from frontend.wire.auth.access_keys import AccessKeys
from journal.errors import BorealError

logger = logging.getLogger(__name__)

TAKEOVER_SECONDS = 5.0
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.1, 5.0
STEP_SECONDS_MAX = 12 * 3600
"""How long a resource may take. A clone of a large cluster takes hours."""
_TRANSIENT = ("InternalServerException", "ThrottlingException")


class _Phase(NamedTuple):
    """Whether a status deletes resources, and the next status. Without `on_failure`, a resource is left behind."""

    deletes: bool
    on_success: str
    on_failure: str


_PHASES = {
    "CREATE_IN_PROGRESS": _Phase(False, "CREATE_COMPLETE", "ROLLBACK_IN_PROGRESS"),
    "ROLLBACK_IN_PROGRESS": _Phase(True, "ROLLBACK_COMPLETE", "ROLLBACK_FAILED"),
    "UPDATE_IN_PROGRESS": _Phase(False, "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS", "UPDATE_ROLLBACK_IN_PROGRESS"),
    "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS": _Phase(True, "UPDATE_COMPLETE", ""),
    "UPDATE_ROLLBACK_IN_PROGRESS": _Phase(
        False, "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS", "UPDATE_ROLLBACK_FAILED"
    ),
    "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS": _Phase(True, "UPDATE_ROLLBACK_COMPLETE", ""),
    "DELETE_IN_PROGRESS": _Phase(True, "DELETE_COMPLETE", "DELETE_FAILED"),
}


class _Outdated(Exception):
    """Another host has saved the step."""


class Runner:
    """Runs stacks with the privileges and quotas of their callers."""

    def __init__(
        self, settings: ServiceSettings, calls: Calls, records: Records, tables: Tables, audit: AuditLog
    ) -> None:
        self.settings = settings
        self.calls = calls
        self.records = records
        self.tables = tables
        self.audit = audit
        self.keys = AccessKeys(settings.access_keys_file)
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._one_per_account: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def run(self) -> None:
        """Continue the stacks that make no progress, until cancelled."""
        try:
            while True:
                seen = {slot: stack for slot, stack in self.tables.read(STACKS).items() if stack.is_running}
                await asyncio.sleep(TAKEOVER_SECONDS)
                for slot, stack in seen.items():
                    if self.tables.read(STACKS).get(slot) is stack:
                        self.start(slot)
        finally:
            for task in self._tasks.values():
                task.cancel()

    def start(self, slot: str) -> None:
        """Run a stack's remaining steps in the background."""
        if slot not in self._tasks or self._tasks[slot].done():
            self._tasks[slot] = asyncio.create_task(self._finish(slot))

    async def _finish(self, slot: str) -> None:
        parse, pause_seconds = functools.lru_cache(1)(read_template), PAUSE_SECONDS_MIN
        accounts = self.records.accounts
        try:
            while (stack := self.tables.read(STACKS)[slot]).is_running:
                async with self._one_per_account[stack.account]:
                    try:
                        with accounts.calling(stack.account, CALLS_MAX):
                            has_advanced = await accounts.metered(lambda: stack.account, _Step(self, stack).run(parse))
                    except ApiError as error:  # the account has exceeded its rate of calls or changes
                        logger.debug("stack %s waits: %s", slot, error)
                        has_advanced = False
                pause_seconds = PAUSE_SECONDS_MIN if has_advanced else min(2 * pause_seconds, PAUSE_SECONDS_MAX)
                await asyncio.sleep(0 if has_advanced else pause_seconds)
        except _Outdated:
            logger.debug("another host continues stack %s", slot)
        except Exception as error:
            is_bug = not isinstance(error, BorealError | OSError)
            logger.warning("stack %s will be continued later: %r", slot, error, exc_info=is_bug)


class _Step:
    """The step that follows one revision of a stack. Its methods return the new record, or None to wait."""

    def __init__(self, runner: Runner, stack: Stack) -> None:
        self._runner = runner
        self._stack = stack
        self._phase = _PHASES[stack.status]
        self._token = f"{stack.arn.rpartition('/')[2]}-{stack.revision}"
        self._subject: tuple[Resource | None, Resource] | None = None
        self._after_change: Callable[[Response], Stack] | None = None

    async def run(self, parse: Callable[[str], Template]) -> bool:
        """Take the step and save it, or return False if it has to wait."""
        stack, reason = self._stack, f"it did not finish within {STEP_SECONDS_MAX // 3600} hours"
        may_wait, new = machine.wall_seconds() < stack.events[-1].changed_at + STEP_SECONDS_MAX, None
        self._require_current()
        try:
            new = await self._next(parse)
        except ApiError as error:
            may_wait, reason = may_wait and error.name in _TRANSIENT, f"{error.name}: {error}"
        if new is None and may_wait:
            return False

        def decide() -> Changes:
            self._require_current()
            return saved(stack, new or self._done_elsewhere() or self._failed(reason))

        await self._runner.tables.change(decide)
        return True

    def _require_current(self) -> None:
        if self._runner.tables.read(STACKS)[self._stack.slot].revision != self._stack.revision:
            raise _Outdated

    async def _next(self, parse: Callable[[str], Template]) -> Stack | None:
        stack, phase = self._stack, self._phase
        if phase.deletes:
            return await self._delete_next()
        definition, compute = self._runner.tables.read(DEFINITIONS)[stack.target], self._runner.records.accounts.compute
        found = await compute(stack.account, lambda: plan(stack, definition, parse(definition.body)))
        for old, new in found.wanted:
            self._subject = old, old or new
            if old is None:
                return await self._create(new)
            if old.members != new.members:
                return await self._update(old, new.members)
            if old.status.endswith("_IN_PROGRESS"):
                return await self._complete(old)
            if old.status == "UPDATE_FAILED":  # the rollback has nothing to undo
                return stack.with_resource(old, old, "UPDATE_COMPLETE")
        # The new policies apply only now, because a rollback must use the old ones.
        kept = [replace(old, policies=new.policies) for old, new in found.wanted if old]
        on_replace = {each.logical_id: "Delete" if "ROLLBACK" in stack.status else each.policies[1] for each in kept}
        unwanted = [
            replace(each, is_unwanted=True, policies=(on_replace.get(each.logical_id, each.policies[0]), "Delete"))
            for each in found.unwanted
        ]
        stack = replace(stack, current=stack.target, outputs=found.outputs, resources=(*unwanted, *kept))
        return stack.with_status(phase.on_success, stack.reason)

    async def _create(self, new: Resource) -> Stack:
        stack, kind = self._stack, TYPES[new.type]
        if not kind.noun:
            return stack.with_resource(None, replace(new, physical_id=kind.examples["Ref"]), "CREATE_COMPLETE")
        self._after_change = lambda response: stack.with_resource(
            None, replace(new, physical_id=resources.physical_id(response)), "CREATE_IN_PROGRESS"
        )
        return self._after_change(await self._call(f"Create{kind.noun}", new.members))

    async def _update(self, old: Resource, wanted: Members) -> Stack:
        days = default_recovery_days(self._runner.settings.profile)
        name, request, members = resources.next_update(old.attributes, old.members, wanted, days)
        self._after_change = lambda _: self._stack.with_resource(
            old, replace(old, members=members), "UPDATE_IN_PROGRESS"
        )
        return self._after_change(await self._call(name, request, may_be_missing=name == "DeleteClusterPolicy"))

    async def _complete(self, old: Resource) -> Stack | None:
        if (attributes := await resources.read_attributes(self._call, old.type, old.physical_id, old.members)) is None:
            return None
        status = old.status.replace("IN_PROGRESS", "COMPLETE")
        return self._stack.with_resource(old, replace(old, attributes=attributes), status)

    async def _delete_next(self) -> Stack | None:
        stack, phase = self._stack, self._phase
        if not (pending := [each for each in stack.resources if each.is_unwanted]):
            failed = [each for each in stack.resources if each.status == "DELETE_FAILED"]
            left = "".join(f" {each.logical_id} ({each.physical_id}) was not deleted: {each.reason}" for each in failed)
            if failed and phase.on_failure:
                return stack.with_status(phase.on_failure, (stack.reason + left).strip())
            stack = replace(stack, resources=tuple(each for each in stack.resources if each not in failed))
            if phase.on_success == "DELETE_COMPLETE":
                stack = replace(stack, current="", target="", outputs=[])
            return stack.with_status(phase.on_success, (stack.reason + left).strip())
        old = pending[-1]
        self._subject, noun = (old, old), TYPES[old.type].noun
        if old.policies[0] == "Retain" or (old.policies[0] != "Delete" and "ROLLBACK" not in stack.status):
            return stack.with_resource(old, old, "DELETE_SKIPPED")
        verb = "Get" if old.status == "DELETE_IN_PROGRESS" else "Delete"
        found = await self._call(verb + noun, resources.address(old.physical_id), may_be_missing=True) if noun else {}
        if not found or found["status"] == "PENDING_DELETE":  # the latter waits for the stack of its peer
            return stack.with_resource(old, old, "DELETE_COMPLETE")
        return stack.with_resource(old, old, "DELETE_IN_PROGRESS") if verb == "Delete" else None

    def _done_elsewhere(self) -> Stack | None:
        """Look for the change that has just been refused. A host may have made it and died before a revocation."""
        if self._after_change is not None:
            token = f"{self._stack.principal} {self._token}"
            for cluster in self._runner.records.all():
                for receipt in (cluster.creation, *cluster.receipts):
                    if receipt is not None and receipt.token == token:
                        return self._after_change(receipt.response or {"identifier": cluster.identifier})
        return None

    def _failed(self, reason: str) -> Stack:
        stack = self._stack
        if self._subject is not None:
            old, new = self._subject
            if self._phase.deletes:
                return stack.with_resource(old, replace(new, is_unwanted=False), "DELETE_FAILED", reason)
            stack = stack.with_resource(old, new, "UPDATE_FAILED" if new.attributes else "CREATE_FAILED", reason)
            reason = f"{new.logical_id} failed: {reason}"
        stack = replace(stack, target=stack.current) if stack.current else stack.wanting_nothing()
        return stack.with_status(self._phase.on_failure, reason)

    async def _call(self, name: str, members: Members, *, may_be_missing: bool = False) -> Response:
        """Call DSQL's API as the stack's caller. With `may_be_missing`, return {} if the resource does not exist."""
        runner, stack, operation = self._runner, self._stack, model.OPERATIONS[name]
        if (key := runner.keys.find(stack.key_id)) is None:
            raise ApiError("AccessDeniedException", f"the access key of {stack.principal} has been revoked")
        if "client_token" in operation.request.__struct_fields__:
            members = members | {"clientToken": self._token}
        request = convert(members, operation.request, name)
        owners = set[str]()
        caller = Caller(key, stack.address, stack.region, runner.settings.memberships, self._require_current, owners)
        entry = Entry.now("dsql.amazonaws.com", name, stack.region, stack.address, "cloudformation.amazonaws.com")
        entry.identify(key)
        entry.request_parameters = without_secrets(request)
        try:
            response = entry.response_elements = await runner.calls.call(request, caller)
        except ApiError as error:
            entry.error_code, entry.error_message = error.name, str(error)
            if not (may_be_missing and error.name == "ResourceNotFoundException"):
                raise
            response = {}
        finally:
            if operation.method != "GET" and (entry.error_code or entry.response_elements is not None):
                await runner.audit.write(entry, *entry.copies_for(owners))
        return response
