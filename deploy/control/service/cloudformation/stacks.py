"""The records of stacks, and the comparison of a stack with a template.

An account's stacks have numbered slots. A deleted stack keeps its slot until a new one needs it, so the records and the
deleted names that a fleet remembers are bounded. Templates have records of their own, which the steps do not rewrite.
"""

from __future__ import annotations

import graphlib
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.service.cloudformation.resources import TYPES, Members, is_replaced, members_of
from deploy.control.service.cloudformation.templates import Evaluator, Retention, Template, parse_template
from deploy.control.service.clusters import Receipt
from deploy.control.service.model import ApiError, convert, invalid
from deploy.control.service.tables import Changes, Table

STACKS_MAX = 100
CHANGE_SETS_MAX = 3
EVENTS_MAX = 100
REASON_LENGTH_MAX = 400
VALUES_BYTES_MAX = 64 << 10
"""Limit on a stack's parameters, tags, evaluated properties and outputs together."""


class Definition(msgspec.Struct, frozen=True):
    """What a caller has asked for. `no_echo` and `description` repeat the template."""

    body: str
    parameters: dict[str, str]
    tags: dict[str, str]
    no_echo: list[str]
    description: str | None


class Resource(msgspec.Struct, frozen=True):
    """A resource that exists, or that a template asks for. During a replacement, two have the same `logical_id`.

    Attributes:
        policies: DeletionPolicy and UpdateReplacePolicy.
        is_unwanted: The present operation has yet to delete it.
    """

    logical_id: str
    type: str
    members: Members
    policies: tuple[Retention, Retention]
    physical_id: str = ""
    attributes: dict[str, str] = {}
    status: str = ""
    reason: str = ""
    changed_at: float = 0.0
    is_unwanted: bool = False


class Event(NamedTuple):
    """A new status of a stack or of one of its resources."""

    number: int
    changed_at: float
    logical_id: str
    type: str
    physical_id: str
    status: str
    reason: str


class ChangeSet(msgspec.Struct, frozen=True):
    """A proposed definition. `changes` has the API's form, and is None if the definition is the stack's own."""

    arn: str
    name: str
    description: str | None
    created_at: float
    definition: str
    changes: list[dict[str, Any]] | None
    token: str | None
    is_executed: bool = False


class Stack(msgspec.Struct, frozen=True):
    """A stack.

    Attributes:
        slot: The name of its record, ACCOUNT/NUMBER.
        revision: Rises with every change of the record.
        current, target: The names of the definition that was last reached, and of the latest one, or "".
        key_id, principal, address, receipt: The caller of the latest operation, and its ClientRequestToken.
    """

    arn: str
    name: str
    created_at: float
    slot: str = ""
    revision: int = 0
    status: str = ""
    reason: str = ""
    updated_at: float | None = None
    current: str = ""
    target: str = ""
    key_id: str = ""
    principal: str = ""
    address: str = ""
    receipt: Receipt | None = None
    resources: tuple[Resource, ...] = ()
    outputs: list[dict[str, str | None]] = []
    events: tuple[Event, ...] = ()
    change_sets: tuple[ChangeSet, ...] = ()

    @property
    def region(self) -> str:
        """Return the region of its resources."""
        return self.arn.split(":")[3]

    @property
    def account(self) -> str:
        """Return the account that owns it."""
        return self.arn.split(":")[4]

    @property
    def is_running(self) -> bool:
        """Check whether an operation has steps left."""
        return self.status.endswith("_IN_PROGRESS") and self.status != "REVIEW_IN_PROGRESS"

    @property
    def definitions(self) -> set[str]:
        """Return the names of the definitions that it refers to."""
        return {self.current, self.target, *(each.definition for each in self.change_sets)} - {""}

    def wanting_nothing(self) -> Stack:
        """Return the stack with all resources marked for deletion."""
        return replace(self, resources=tuple(replace(each, is_unwanted=True) for each in self.resources))

    def with_status(self, status: str, reason: str = "") -> Stack:
        """Return the stack with a new status and its event."""
        stack = replace(self, status=status, reason=reason[:REASON_LENGTH_MAX])
        return stack._with_event(self.name, "AWS::CloudFormation::Stack", self.arn, status, stack.reason)

    def with_resource(self, old: Resource | None, new: Resource, status: str, reason: str = "") -> Stack:
        """Return the stack with a resource added, changed or, if the status says so, removed."""
        new = replace(new, status=status, reason=reason[:REASON_LENGTH_MAX], changed_at=machine.wall_seconds())
        resources = [new if each is old else each for each in self.resources] + [new] * (old is None)
        if status in ("DELETE_COMPLETE", "DELETE_SKIPPED") or not new.physical_id:
            resources.remove(new)
        stack = replace(self, resources=tuple(resources))
        return stack._with_event(new.logical_id, new.type, new.physical_id, status, new.reason)

    def _with_event(self, *fields: str) -> Stack:
        event = Event(self.events[-1].number + 1 if self.events else 1, machine.wall_seconds(), *fields)
        return replace(self, events=(*self.events, event)[-EVENTS_MAX:])


STACKS = Table("stack", Stack)
DEFINITIONS = Table("stack-definition", Definition)


def saved(old: Stack | None, new: Stack) -> Changes:
    """Return the changes that replace the record in a slot, and delete the definitions that only it referred to."""
    changes: Changes = {(DEFINITIONS.name, name): None for name in old.definitions - new.definitions} if old else {}
    return changes | {(STACKS.name, new.slot): replace(new, revision=old.revision + 1 if old else 1)}


def read_template(body: str) -> Template:
    """Parse a template. Raise ApiError if it is invalid, or has a resource of another type."""
    template = parse_template(body)
    if others := sorted({each.type for each in template.resources.values()} - TYPES.keys()):
        raise invalid(f"Template format error: Unrecognized resource types: {others}; supported are {list(TYPES)}")
    return template


class Plan(NamedTuple):
    """How a stack differs from a definition. Values that refer to resources which do not exist yet are examples.

    Attributes:
        wanted: Each resource of the definition after those that it depends on, with the present one that can become it.
        unwanted: The other present resources, oldest first.
    """

    wanted: list[tuple[Resource | None, Resource]]
    unwanted: list[Resource]
    outputs: list[dict[str, str | None]]


def plan(stack: Stack, definition: Definition, template: Template) -> Plan:
    """Evaluate a definition with the stack's present resources. Raise ApiError if it is invalid."""
    attributes: dict[str, dict[str, str]] = {}
    used: list[str] = []

    def attribute(resource: str, name: str) -> str:
        if resource not in attributes:
            raise invalid(f"Template format error: Unresolved resource dependencies [{resource}]")
        if name not in attributes[resource]:
            raise invalid(f"Template error: the resource {resource} has no attribute {name}")
        used.append(resource)
        return attributes[resource][name]

    evaluator = Evaluator(template, _variables(stack, definition, template), attribute)
    for condition in template.conditions:  # these and the rules come first, because they must not refer to resources
        evaluator.holds(condition)
    for name, rule in template.rules.items():
        for assertion in rule.assertions if evaluator.is_true(rule.rule_condition) else ():
            if not evaluator.is_true(assertion.test):
                raise invalid(f"the parameters violate the rule {name}: {assertion.assert_description}")
    declared = {name: each for name, each in template.resources.items() if evaluator.holds(each.condition)}
    attributes |= {name: TYPES[each.type].examples for name, each in declared.items()}
    sorter: graphlib.TopologicalSorter[str] = graphlib.TopologicalSorter()
    for name, each in declared.items():
        used.clear()
        evaluator.evaluate(each.properties)
        for other in [each.depends_on] if isinstance(each.depends_on, str) else each.depends_on:
            attribute(other, "Ref")
        sorter.add(name, *used)
    try:
        order = list(sorter.static_order())
    except graphlib.CycleError as error:
        raise invalid(f"Circular dependency between resources: {error.args[1][1:]}") from None
    wanted = []
    for name in order:
        each = declared[name]
        try:
            policies = evaluator.evaluate([each.deletion_policy, each.update_replace_policy])
            properties = convert(evaluator.evaluate(each.properties), dict[str, Any], "Properties")
            members = members_of(each.type, properties, definition.tags)
            new = Resource(name, each.type, members, convert(policies, tuple[Retention, Retention], "DeletionPolicy"))
        except ApiError as error:
            raise invalid(f"resource {name}: {error}") from None
        wanted.append((old := _present(stack, new), new))
        attributes[name] = old.attributes if old and old.attributes else attributes[name]
    outputs = [
        {"OutputKey": name, "Description": output.description}
        | evaluator.evaluate({"OutputValue": output.value, "ExportName": output.export.get("Name")})
        for name, output in template.outputs.items()
        if evaluator.holds(output.condition)
    ]
    values = definition.parameters, definition.tags, [new.members for _, new in wanted], outputs
    if len(msgspec.json.encode(values)) > VALUES_BYTES_MAX:
        raise invalid(f"the parameters, tags, properties and outputs have more than {VALUES_BYTES_MAX} bytes")
    unwanted = [each for each in stack.resources if all(each is not old for old, _ in wanted)]
    return Plan(wanted, unwanted, convert(outputs, list[dict[str, str | None]], "Outputs"))


def _present(stack: Stack, new: Resource) -> Resource | None:
    for old in stack.resources:
        if old.logical_id == new.logical_id:
            if old.type != new.type:
                raise invalid(f"Update of resource type is not permitted: {new.logical_id} is {old.type}")
            if not is_replaced(new.type, old.members, new.members):
                return old
    return None


def _variables(stack: Stack, definition: Definition, template: Template) -> dict[str, Any]:
    return {
        **{name: each.value(definition.parameters[name]) for name, each in template.parameters.items()},
        "AWS::AccountId": stack.account,
        "AWS::NoValue": None,
        "AWS::NotificationARNs": [],
        "AWS::Partition": "aws",
        "AWS::Region": stack.region,
        "AWS::StackId": stack.arn,
        "AWS::StackName": stack.name,
        "AWS::URLSuffix": "amazonaws.com",
    }
