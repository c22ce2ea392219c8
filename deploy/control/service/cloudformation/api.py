"""The operations of CloudFormation's API. Source: botocore's model `cloudformation/2010-05-15`.

A change is checked in full, saved in one transaction, and then left to the `Runner`. Some messages are AWS's own,
because its clients search them for phrases.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from functools import partial
from typing import Annotated, Any, Literal

from msgspec import Meta
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.service.api import AwsService
from deploy.control.service.cloudformation.resources import Tag
from deploy.control.service.cloudformation.runner import Runner
from deploy.control.service.cloudformation.stacks import (
    CHANGE_SETS_MAX,
    DEFINITIONS,
    STACKS,
    STACKS_MAX,
    ChangeSet,
    Definition,
    Event,
    Plan,
    Resource,
    Stack,
    plan,
    read_template,
    saved,
)
from deploy.control.service.cloudformation.templates import CHECK_STEPS_MAX
from deploy.control.service.clusters import Receipt
from deploy.control.service.model import ApiError, ClientToken, invalid
from deploy.control.service.operations import Caller, Response, digest_of
from deploy.control.service.protocols import PascalShape, posted
from deploy.control.service.tables import Changes
from journal.errors import BorealError

_NAME_PATTERN = r"^[a-zA-Z][-a-zA-Z0-9]{0,127}\Z"
_UPDATABLE = ("CREATE_COMPLETE", "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE")
_NO_CHANGES = "The submitted information didn't contain changes. Submit different information to create a change set."
_Text = Annotated[str, Meta(max_length=1024)]


class ParameterValue(PascalShape, frozen=True):
    parameter_key: _Text
    parameter_value: Annotated[str, Meta(max_length=4096)] | None = None
    use_previous_value: bool = False


class OnStack(PascalShape, frozen=True):
    """A request that names a stack, or one of its change sets, by name or ARN."""

    stack_name: _Text = ""


class Start(OnStack, frozen=True):
    """A request that starts an operation."""

    client_request_token: ClientToken | None = None


class Define(Start, frozen=True):
    """A request with a definition. The capabilities allow only resources that are refused anyway."""

    template_body: str | None = None
    use_previous_template: bool = False
    parameters: tuple[ParameterValue, ...] = ()
    tags: Annotated[tuple[Tag, ...], Meta(max_length=50)] | None = None
    capabilities: tuple[Literal["CAPABILITY_IAM", "CAPABILITY_NAMED_IAM", "CAPABILITY_AUTO_EXPAND"], ...] = ()


class CreateStack(Define, frozen=True):
    on_failure: Literal["ROLLBACK"] = "ROLLBACK"


class UpdateStack(Define, frozen=True):
    pass


class DeleteStack(Start, frozen=True):
    retain_resources: tuple[_Text, ...] = ()


class ContinueUpdateRollback(Start, frozen=True):
    pass


class CreateChangeSet(Define, frozen=True, kw_only=True):
    change_set_name: Annotated[str, Meta(pattern=_NAME_PATTERN)]
    change_set_type: Literal["CREATE", "UPDATE"] = "UPDATE"
    description: _Text | None = None
    client_token: ClientToken | None = None


class OnChangeSet(Start, frozen=True, kw_only=True):
    change_set_name: _Text


class DescribeChangeSet(OnChangeSet, frozen=True):
    pass


class ExecuteChangeSet(OnChangeSet, frozen=True):
    pass


class DeleteChangeSet(OnChangeSet, frozen=True):
    pass


class DescribeStacks(OnStack, frozen=True):
    pass


class ListStacks(OnStack, frozen=True):
    stack_status_filter: tuple[_Text, ...] = ()


class DescribeStackEvents(OnStack, frozen=True):
    pass


class DescribeStackResources(OnStack, frozen=True):
    logical_resource_id: _Text | None = None


class ListStackResources(OnStack, frozen=True):
    pass


class GetTemplate(OnStack, frozen=True):
    template_stage: Literal["Original", "Processed"] = "Original"


class GetTemplateSummary(OnStack, frozen=True):
    template_body: str | None = None


class ValidateTemplate(GetTemplateSummary, frozen=True):
    pass


OPERATIONS = posted(
    CreateStack, UpdateStack, DeleteStack, ContinueUpdateRollback, CreateChangeSet, DescribeChangeSet, ExecuteChangeSet,
    DeleteChangeSet, DescribeStacks, ListStacks, DescribeStackEvents, DescribeStackResources, ListStackResources,
    GetTemplate, GetTemplateSummary, ValidateTemplate,
)  # fmt: skip


class CloudFormation:
    """The operations, as `service`."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._tables = runner.tables
        self._compute = runner.records.accounts.compute
        self.service = AwsService("cloudformation", OPERATIONS, self._call, "query")

    async def _call(self, request: OnStack, caller: Caller) -> Response:
        is_read = OPERATIONS[type(request).__name__].method == "GET"
        caller.require("GetStack" if is_read else "UpdateStack", _arn(caller, "stack/*"))
        try:
            await self._tables.refresh()
            if is_read:
                return await self._read(request, caller)
            assert isinstance(request, Start)
            return await (
                self._define(request, caller) if isinstance(request, Define) else self._change(request, caller)
            )
        except ApiError:
            raise
        except BorealError as error:
            raise ApiError("InternalServerException", f"{error}; try again") from error

    def _stacks(self, caller: Caller) -> list[Stack]:
        """Return the stacks of the caller's account and region, newest first, including deleted ones."""
        stacks = filter(None, map(self._tables.read(STACKS).get, _slots(caller)))
        return sorted((each for each in stacks if each.region == caller.region), key=lambda each: -each.created_at)

    def _find(self, request: OnStack, caller: Caller) -> Stack | None:
        name = request.stack_name or (request.change_set_name if isinstance(request, OnChangeSet) else "")
        for stack in self._stacks(caller):
            is_named = request.stack_name == stack.name and stack.status != "DELETE_COMPLETE"
            if is_named or name in (stack.arn, *(each.arn for each in stack.change_sets)):
                return stack
        return None

    def _get(self, request: OnStack, caller: Caller) -> Stack:
        if (stack := self._find(request, caller)) is None:
            if isinstance(request, OnChangeSet) and not request.stack_name:
                raise _no_change_set(request)
            raise invalid(f"Stack with id {request.stack_name} does not exist")
        return stack

    async def _read(self, request: OnStack, caller: Caller) -> Response:
        """Answer an operation that changes nothing."""
        # These requests name no stack.
        match request:
            case ListStacks(stack_status_filter=wanted):
                stacks = [each for each in self._stacks(caller) if not wanted or each.status in wanted]
                return {"StackSummaries": list(map(_summary, stacks))}
            case DescribeStacks(stack_name=""):
                return {
                    "Stacks": [
                        self._describe(each) for each in self._stacks(caller) if each.status != "DELETE_COMPLETE"
                    ]
                }
            case GetTemplateSummary(template_body=str(body)):
                return await self._compute(caller.key.account, partial(_template_summary, body))

        # The others are about one stack, which must exist.
        stack = self._get(request, caller)
        match request:
            case DescribeStacks():
                return {"Stacks": [self._describe(stack)]}
            case DescribeStackEvents():
                return {
                    "StackEvents": [
                        _status(stack, each) | {"EventId": f"{stack.arn[-36:]}-{each.number}"}
                        for each in stack.events[::-1]
                    ]
                }
            case DescribeStackResources(logical_resource_id=name):
                return {
                    "StackResources": [
                        _status(stack, each) for each in stack.resources if name in (None, each.logical_id)
                    ]
                }
            case ListStackResources():
                return {
                    "StackResourceSummaries": [_status(stack, each, "LastUpdatedTimestamp") for each in stack.resources]
                }
            case DescribeChangeSet():
                found = _change_set(stack, request)
                return self._describe_definition(found.definition) | _describe_change_set(stack, found)

        # GetTemplate and GetTemplateSummary remain. A stack that has only change sets has no template yet.
        if not stack.target:
            raise invalid(f"Stack:{stack.arn} is in {stack.status} state and has no template")
        body = self._tables.read(DEFINITIONS)[stack.target].body
        if isinstance(request, GetTemplate):
            return {"TemplateBody": body}
        return await self._compute(caller.key.account, partial(_template_summary, body))

    def _describe(self, stack: Stack) -> Response:
        return (
            _summary(stack)
            | self._describe_definition(stack.target)
            | {"Outputs": stack.outputs or None, "DisableRollback": False}
        )

    def _describe_definition(self, name: str) -> Response:
        if (definition := self._tables.read(DEFINITIONS).get(name)) is None:
            return {}
        shown = definition.parameters | dict.fromkeys(definition.no_echo, "****")
        return {
            "Description": definition.description,
            "Parameters": [{"ParameterKey": key, "ParameterValue": value} for key, value in shown.items()],
            "Tags": [{"Key": key, "Value": value} for key, value in definition.tags.items()],
        }

    async def _define(self, request: Define, caller: Caller) -> Response:
        """Answer CreateStack, UpdateStack or CreateChangeSet. A change set is only saved, and the others deploy."""
        proposal = request if isinstance(request, CreateChangeSet) else None
        creates = proposal.change_set_type == "CREATE" if proposal else isinstance(request, CreateStack)
        old = self._find(request, caller) if creates else self._get(request, caller)

        # A retry gets its first response. A stack that exists cannot be created, except by a further change set while
        # it is still in review.
        if old is not None:
            if (response := _earlier_response(old, request)) is not None:
                return response
            if not creates:
                _require_status(old, _UPDATABLE, "updated")
            elif old.status != "REVIEW_IN_PROGRESS" or not proposal:
                raise ApiError("AlreadyExistsException", f"Stack [{old.name}] already exists")
        elif not re.match(_NAME_PATTERN, request.stack_name):
            raise invalid("StackName must start with a letter, and have at most 128 letters, digits and hyphens")
        stack = old or Stack(
            _arn(caller, f"stack/{request.stack_name}/{machine.new_uuid()}"), request.stack_name, machine.wall_seconds()
        )

        # As in AWS, an update without changes is an error, but a change set without any is saved, and shown as failed.
        previous = self._tables.read(DEFINITIONS).get(stack.current)
        definition, found = await self._compute(caller.key.account, partial(_check, request, stack, previous))
        changes = None if definition == previous else _changes(found)
        if changes is None and not proposal:
            raise invalid("No updates are to be performed.")
        arn = _arn(caller, f"changeSet/{proposal.change_set_name}/{machine.new_uuid()}") if proposal else None

        def decide(slot: str) -> Changes:
            # The definition takes the lowest name that the stack is not using, so that names are reused.
            name = min({f"{slot}/{number}" for number in range(len(stack.definitions) + 1)} - stack.definitions)
            new = replace(stack, slot=slot)
            if proposal and arn:
                added = ChangeSet(
                    arn,
                    proposal.change_set_name,
                    proposal.description,
                    machine.wall_seconds(),
                    name,
                    changes,
                    proposal.client_token,
                )
                new = replace(new, change_sets=(*new.change_sets, added)[-CHANGE_SETS_MAX:])
                new = new if old else new.with_status("REVIEW_IN_PROGRESS")
            else:
                new = _deploying(new, name, request, caller)
            return saved(self._tables.read(STACKS).get(slot), new) | {(DEFINITIONS.name, name): definition}

        await self._commit(request, caller, old, decide)
        return {"StackId": stack.arn, "Id": arn}

    async def _change(self, request: Start, caller: Caller) -> Response:
        old = self._find(request, caller) if isinstance(request, DeleteStack) else self._get(request, caller)
        if old is not None and _earlier_response(old, request) is None and (new := _changed(old, request, caller)):
            await self._commit(request, caller, old, lambda _: saved(old, new))
        return {}

    async def _commit(
        self, request: OnStack, caller: Caller, old: Stack | None, decide: Callable[[str], Changes]
    ) -> None:
        """Commit what `decide` returns for the stack's slot if the stack is still `old`, and start its steps."""
        slot = ""

        def checked() -> Changes:
            nonlocal slot
            if self._find(request, caller) != old:
                raise ApiError("ThrottlingException", "another call has just changed the stack: try again")
            slot = old.slot if old else self._free_slot(caller)
            return decide(slot)

        await self._tables.change(checked)
        self._runner.start(slot)

    def _free_slot(self, caller: Caller) -> str:
        stacks = self._tables.read(STACKS)
        free = [slot for slot in _slots(caller) if slot not in stacks or stacks[slot].status == "DELETE_COMPLETE"]
        if not free:
            raise ApiError("LimitExceededException", f"an account can have at most {STACKS_MAX} stacks")
        return min(free, key=lambda slot: stacks[slot].events[-1].changed_at if slot in stacks else 0)


def _arn(caller: Caller, resource: str) -> str:
    return f"arn:aws:cloudformation:{caller.region}:{caller.key.account}:{resource}"


def _slots(caller: Caller) -> list[str]:
    return [f"{caller.key.account}/{number}" for number in range(STACKS_MAX)]


def _earlier_response(stack: Stack, request: Start) -> Response | None:
    """Return the response to a request that is a retry, or None. Raise ApiError if it only reuses a name or a token."""
    if isinstance(request, CreateChangeSet):
        for each in stack.change_sets:
            if each.name == request.change_set_name and not each.is_executed:
                if each.token is None or each.token != request.client_token:
                    raise ApiError("AlreadyExistsException", f"ChangeSet {each.name} already exists")
                return {"StackId": stack.arn, "Id": each.arn}
    elif stack.receipt is not None and stack.receipt.token == request.client_request_token:
        if stack.receipt != _receipt(request):
            raise ApiError("TokenAlreadyExistsException", "the ClientRequestToken has been used with other parameters")
        return {"StackId": stack.arn}
    return None


def _receipt(request: Start) -> Receipt | None:
    return Receipt(request.client_request_token, digest_of(request)) if request.client_request_token else None


def _check(request: Define, stack: Stack, previous: Definition | None) -> tuple[Definition, Plan]:
    """Return the definition that a request asks for, and its plan. Raise ApiError if it is invalid."""
    body = previous.body if previous and request.use_previous_template else request.template_body
    if body is None or (request.use_previous_template and request.template_body is not None):
        raise invalid("either TemplateBody or, for an update, UsePreviousTemplate is required")

    # A parameter has the value in the request, or its previous value if the request says so, or else its default.
    template, earlier = read_template(body), previous.parameters if previous else {}
    given = {name: each.default for name, each in template.parameters.items()}
    for each in request.parameters:
        if each.parameter_key not in given:
            raise invalid(f"Parameters: [{each.parameter_key}] do not exist in the template")
        given[each.parameter_key] = earlier.get(each.parameter_key) if each.use_previous_value else each.parameter_value
    values = {name: value for name, value in given.items() if value is not None}
    if missing := sorted(given.keys() - values):
        raise invalid(f"Parameters: [{', '.join(missing)}] must have values")

    # All parameters share one limit on the work of checking them.
    steps_left = CHECK_STEPS_MAX
    for name, value in values.items():
        steps_left -= template.parameters[name].check(name, value, steps_left)

    # An update without tags keeps the previous ones, whereas an empty list removes them.
    tags = previous.tags if previous and request.tags is None else {tag.key: tag.value for tag in request.tags or ()}
    no_echo = [name for name, each in template.parameters.items() if each.no_echo]
    definition = Definition(body, values, tags, no_echo, template.description)
    return definition, plan(stack, definition, template)


def _changed(stack: Stack, request: Start, caller: Caller) -> Stack | None:
    """Return a stack after a request without a definition, or None if there is nothing to do."""
    if isinstance(request, ContinueUpdateRollback):
        _require_status(stack, ["UPDATE_ROLLBACK_FAILED"], "rolled back")
        return _started(stack, "UPDATE_ROLLBACK_IN_PROGRESS", request, caller)
    if isinstance(request, DeleteStack) and stack.status in ("DELETE_IN_PROGRESS", "DELETE_COMPLETE"):
        return None
    if stack.is_running:  # a new revision would lose the step that is under way
        raise invalid(f"Stack:{stack.arn} is in {stack.status} state: wait until that operation has ended")
    if isinstance(request, DeleteStack):
        for name in set(request.retain_resources) - {each.logical_id for each in stack.resources}:
            raise invalid(f"RetainResources names {name}, which is not a resource of the stack")
        stack = _started(stack, "DELETE_IN_PROGRESS", request, caller)
        for each in stack.resources:
            if each.logical_id in request.retain_resources:
                stack = stack.with_resource(each, each, "DELETE_SKIPPED")
        return stack.wanting_nothing()
    assert isinstance(request, OnChangeSet)
    found = _change_set(stack, request)
    if isinstance(request, DeleteChangeSet):
        return replace(stack, change_sets=tuple(each for each in stack.change_sets if each is not found))
    if found.is_executed or found.changes is None:
        raise ApiError("InvalidChangeSetStatus", f"ChangeSet [{found.arn}] has no changes, or has been executed")
    return replace(
        _deploying(stack, found.definition, request, caller), change_sets=(replace(found, is_executed=True),)
    )


def _deploying(stack: Stack, definition: str, request: Start, caller: Caller) -> Stack:
    stack = replace(stack, target=definition, updated_at=machine.wall_seconds() if stack.current else None)
    return _started(stack, "UPDATE_IN_PROGRESS" if stack.current else "CREATE_IN_PROGRESS", request, caller)


def _started(stack: Stack, status: str, request: Start, caller: Caller) -> Stack:
    stack = replace(stack, key_id=caller.key.id, principal=caller.key.principal, address=caller.address)
    return replace(stack, receipt=_receipt(request), change_sets=()).with_status(status)


def _require_status(stack: Stack, statuses: Collection[str], verb: str) -> None:
    if stack.status not in statuses:
        raise invalid(f"Stack:{stack.arn} is in {stack.status} state and can not be {verb}.")


def _change_set(stack: Stack, request: OnChangeSet) -> ChangeSet:
    for each in reversed(stack.change_sets):
        if request.change_set_name in (each.name, each.arn):
            return each
    raise _no_change_set(request)


def _no_change_set(request: OnChangeSet) -> ApiError:
    return ApiError("ChangeSetNotFound", f"ChangeSet [{request.change_set_name}] does not exist")


def _changes(found: Plan) -> list[dict[str, Any]]:
    removed, changes = {each.logical_id: each for each in found.unwanted}, []
    for old, new in found.wanted:
        if replaced := removed.pop(new.logical_id, None):
            changes.append(_names(replaced) | {"Action": "Modify", "Replacement": "True"})
        elif old is None:
            changes.append(_names(new) | {"Action": "Add"})
        elif (old.members, old.policies) != (new.members, new.policies):
            changes.append(_names(old) | {"Action": "Modify", "Replacement": "False"})
    return changes + [_names(each) | {"Action": "Remove"} for each in removed.values()]


def _describe_change_set(stack: Stack, found: ChangeSet) -> Response:
    if stack.is_running:
        outcome = "IN_PROGRESS"
    else:
        outcome = "FAILED" if "ROLLBACK" in stack.status else "COMPLETE"
    response = {
        "ChangeSetId": found.arn,
        "ChangeSetName": found.name,
        "StackId": stack.arn,
        "StackName": stack.name,
        "Description": found.description,
        "CreationTime": found.created_at,
        "Changes": [{"Type": "Resource", "ResourceChange": each} for each in found.changes or ()],
        "Status": "CREATE_COMPLETE",
        "ExecutionStatus": f"EXECUTE_{outcome}" if found.is_executed else "AVAILABLE",
    }
    if found.changes is None:
        response |= {"Status": "FAILED", "StatusReason": _NO_CHANGES, "ExecutionStatus": "UNAVAILABLE"}
    return response


def _summary(stack: Stack) -> Response:
    return {
        "StackId": stack.arn,
        "StackName": stack.name,
        "StackStatus": stack.status,
        "StackStatusReason": stack.reason or None,
        "CreationTime": stack.created_at,
        "LastUpdatedTime": stack.updated_at,
    }


def _names(of: Resource | Event) -> Response:
    return {"LogicalResourceId": of.logical_id, "PhysicalResourceId": of.physical_id or None, "ResourceType": of.type}


def _status(stack: Stack, of: Resource | Event, time_member: str = "Timestamp") -> Response:
    status = {"ResourceStatus": of.status, "ResourceStatusReason": of.reason or None, time_member: of.changed_at}
    return {"StackId": stack.arn, "StackName": stack.name, **_names(of), **status}


def _template_summary(body: str) -> Response:
    template = read_template(body)
    parameters = [
        {
            "ParameterKey": name,
            "ParameterType": each.type,
            "DefaultValue": each.default,
            "NoEcho": each.no_echo,
            "Description": each.description,
        }
        for name, each in template.parameters.items()
    ]
    types = sorted({each.type for each in template.resources.values()})
    return {"Description": template.description, "Parameters": parameters, "ResourceTypes": types}
