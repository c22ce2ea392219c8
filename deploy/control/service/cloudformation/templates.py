"""Reads templates, and evaluates their parameters, conditions and functions. All errors are `ApiError`.

Templates are hostile input, so their depth and the size of all results are bounded. As in CloudFormation, every scalar
is a string, and YAML's aliases are refused. JSON is read as YAML.
"""

from __future__ import annotations

import base64
import json
import math
import re
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Literal

import re2
import yaml
from msgspec import Meta, field

from deploy.control.service.model import convert, invalid
from deploy.control.service.protocols import PascalShape

BODY_BYTES_MAX = 51_200
RESOURCES_MAX = 50
DEPTH_MAX = 40
COST_MAX = 500_000
"""Limit on the characters that one `Evaluator` produces. Each value counts as `_VALUE_COST` more."""
CHECK_STEPS_MAX = 20_000_000
"""Limit on checking all parameters of a call. RE2 takes at most a step per instruction and byte, of about 6 ns."""
BOOTSTRAP_VERSION = "99"
"""The CDK checks that its buckets and roles are recent enough. DSQL's resources need none of them."""
_VALUE_COST = 16
_COMPILE_STEPS, _ITEM_STEPS = 200, 2000  # for each instruction of a pattern, and for each item of a list
_SURROGATE_PAIR = re.compile(r"(?<!\\)\\u(?i:d[89ab][0-9a-f]{2})\\u(?i:d[c-f][0-9a-f]{2})")
_SSM_TYPE = "AWS::SSM::Parameter::Value<String>"
_FUNCTIONS = {f"Fn::{name}" for name in (
    "And", "Base64", "Contains", "Equals", "FindInMap", "GetAtt", "If", "Join", "Not", "Or", "Select", "Split", "Sub",
)}  # fmt: skip

_Name = Annotated[str, Meta(pattern=r"^[A-Za-z0-9]{1,255}\Z")]
Retention = Literal["Delete", "Retain", "RetainExceptOnCreate"]


class Parameter(PascalShape, frozen=True):
    type: Literal["String", "Number", "CommaDelimitedList", "List<Number>", "AWS::SSM::Parameter::Value<String>"]
    default: str | None = None
    description: str | None = None
    constraint_description: str | None = None
    no_echo: bool = False
    allowed_values: list[str] | None = None
    allowed_pattern: Annotated[str, Meta(max_length=1024)] | None = None
    min_length: int = 0
    max_length: int | None = None
    min_value: float | None = None
    max_value: float | None = None

    def value(self, text: str) -> str | list[str]:
        """Return what a reference to the parameter gives."""
        if self.type == _SSM_TYPE:
            return BOOTSTRAP_VERSION
        return [each.strip() for each in text.split(",")] if "List" in self.type else text

    def check(self, name: str, text: str, steps_max: int) -> int:
        """Refuse a value that violates a constraint, or whose check may exceed `steps_max`. Return the check's steps.

        The message omits the value, which may be secret.
        """
        if self.type == _SSM_TYPE and not re.fullmatch(r"/cdk-bootstrap/[\w-]+/version", text):
            raise invalid(f"parameter {name}: {_SSM_TYPE} is supported only for the CDK's bootstrap version")
        options = re2.Options()
        options.log_errors, options.max_mem = False, 256 << 10
        try:
            pattern = re2.compile(self.allowed_pattern or "(?s).*", options)
        except re2.error:
            raise invalid(f"the AllowedPattern of parameter {name} is not supported: use the syntax of RE2") from None
        items = [value] if isinstance(value := self.value(text), str) else value
        steps: int = pattern.programsize * (len(text.encode()) + _COMPILE_STEPS) + _ITEM_STEPS * len(items)
        if steps > steps_max:
            raise invalid(f"checking parameter {name} takes too long: use shorter values, or simpler AllowedPatterns")
        allowed = set(self.allowed_values or ())
        for each in items:
            number = float(each) if re.fullmatch(r"-?[0-9]+(\.[0-9]+)?", each) else math.nan
            holds = {
                "Type": "Number" not in self.type or not math.isnan(number),
                "AllowedValues": self.allowed_values is None or each in allowed,
                "AllowedPattern": pattern.fullmatch(each),
                "MinLength": len(each) >= self.min_length,
                "MaxLength": self.max_length is None or len(each) <= self.max_length,
                "MinValue": self.min_value is None or number >= self.min_value,
                "MaxValue": self.max_value is None or number <= self.max_value,
            }
            if violated := [constraint for constraint in holds if not holds[constraint]]:
                reason = self.constraint_description or violated[0]
                raise invalid(f"Parameter '{name}' failed to satisfy constraint: {reason}")
        return steps


class Declaration(PascalShape, frozen=True):
    type: str
    properties: dict[str, Any] = {}
    condition: str | None = None
    depends_on: str | list[str] = []
    deletion_policy: Any = "Delete"
    update_replace_policy: Any = "Delete"
    metadata: Any = None


class Output(PascalShape, frozen=True):
    value: Any
    description: str | None = None
    condition: str | None = None
    export: dict[Literal["Name"], Any] = {}


class Assertion(PascalShape, frozen=True):
    test: Any = field(name="Assert")
    assert_description: str = ""


class Rule(PascalShape, frozen=True):
    assertions: list[Assertion]
    rule_condition: Any = "true"


class Template(PascalShape, frozen=True):
    resources: Annotated[dict[_Name, Declaration], Meta(min_length=1, max_length=RESOURCES_MAX)]
    version: Literal["2010-09-09"] = field(name="AWSTemplateFormatVersion", default="2010-09-09")
    description: Annotated[str, Meta(max_length=1024)] | None = None
    metadata: Any = None
    parameters: Annotated[dict[_Name, Parameter], Meta(max_length=200)] = {}
    mappings: dict[str, dict[str, dict[str, str | list[str]]]] = {}
    conditions: dict[str, Any] = {}
    rules: dict[str, Rule] = {}
    outputs: Annotated[dict[_Name, Output], Meta(max_length=200)] = {}


def parse_template(body: str) -> Template:
    """Read a template in YAML or JSON."""
    if len(body.encode()) > BODY_BYTES_MAX:
        raise invalid(f"the template is larger than {BODY_BYTES_MAX} bytes")
    if body.lstrip().startswith("{"):  # YAML lacks JSON's surrogate pairs
        body = _SURROGATE_PAIR.sub(lambda pair: json.loads(f'"{pair[0]}"'), body.strip())
    depth = 0
    try:
        for event in yaml.parse(body, yaml.CSafeLoader):  # unlike `compose`, this does not recurse
            depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
            if isinstance(event, yaml.AliasEvent):
                raise invalid("Template format error: YAML aliases are not allowed")
            if depth > DEPTH_MAX:
                raise invalid(f"Template format error: it is nested more than {DEPTH_MAX} levels deep")
        root = yaml.compose(body, yaml.CSafeLoader)
    except yaml.YAMLError as error:
        raise invalid(f"Template format error: {' '.join(str(error).split())}") from None
    return convert(root and _plain(root), Template, "template")


def _plain(node: yaml.Node) -> Any:
    """Return strings, lists and dictionaries, with functions in their long form."""
    value, kind = node.value, node.tag.removeprefix("tag:yaml.org,2002:")

    # Scalars stay text, as CloudFormation treats them, and only Booleans get one spelling. Null members are left out.
    if isinstance(node, yaml.MappingNode):
        members = {key.value: _plain(each) for key, each in value if isinstance(key, yaml.ScalarNode)}
        if len(members) < len(value):
            raise invalid(f"Template format error: line {node.start_mark.line + 1} has a repeated or complex key")
        value = {_supported(key): each for key, each in members.items() if each is not None}
    elif isinstance(node, yaml.SequenceNode):
        value = list(map(_plain, value))
    elif kind == "bool":
        value = _text(value.lower() in ("true", "yes", "on"))
    elif "{{resolve:" in value:
        raise invalid("dynamic references ({{resolve:...}}) are not supported")

    # A tag is the short form of a function: `!Sub x` means `{"Fn::Sub": x}`. Ref and Condition have no prefix.
    if kind.startswith("!"):
        return {kind[1:] if kind in ("!Ref", "!Condition") else _supported(f"Fn::{kind[1:]}"): value}
    if kind not in ("map", "seq", "str", "bool", "int", "float", "timestamp", "value", "null"):
        raise invalid(f"the YAML tag {kind} is not supported")
    return None if kind == "null" else value


def _supported(key: str) -> str:
    if key.startswith("Fn::") and key not in _FUNCTIONS:
        raise invalid(f"{key} is not supported")
    return key


def _text(truth: bool) -> str:
    return "true" if truth else "false"


class Evaluator:
    """Evaluates the parts of one template. None stands for `AWS::NoValue`.

    Args:
        variables: The values of the parameters and pseudo parameters.
        attribute: Returns an attribute of a resource, or its ID for "Ref".
    """

    def __init__(self, template: Template, variables: Mapping[str, Any], attribute: Callable[[str, str], str]) -> None:
        self._template = template
        self._variables = variables
        self._attribute = attribute
        self._conditions: dict[str, bool] = {}
        self._cost = self._depth = 0

    def holds(self, condition: str | None) -> bool:
        """Evaluate the condition with this name. None is true."""
        if condition is not None and condition not in self._conditions:
            if condition not in self._template.conditions:
                raise invalid(f"Template format error: Unresolved condition {condition}")
            self._conditions[condition] = self.is_true(self._template.conditions[condition])
        return condition is None or self._conditions[condition]

    def is_true(self, node: Any) -> bool:
        """Evaluate a test."""
        if (value := self.evaluate(node)) not in ("true", "false"):
            raise invalid("Template format error: a condition must be true or false")
        return bool(value == "true")

    def evaluate(self, node: Any) -> Any:
        """Replace the functions in a part of the template with their results."""
        self._charge(len(node) if isinstance(node, str) else 0)
        self._depth += 1
        if self._depth > 2 * DEPTH_MAX:
            raise invalid("Template format error: the conditions are circular, or nested too deeply")
        if isinstance(node, list):
            node = [each for each in map(self.evaluate, node) if each is not None]
        elif isinstance(node, dict) and len(node) == 1 and node.keys() <= {"Ref", "Condition", *_FUNCTIONS}:
            [(name, argument)] = node.items()
            node = self._apply(name, argument if name == "Fn::If" else self.evaluate(argument))
        elif isinstance(node, dict):
            node = {key: value for key, each in node.items() if (value := self.evaluate(each)) is not None}
        self._depth -= 1
        return node

    def _apply(self, name: str, argument: Any) -> Any:
        """Apply a function. Results that are copies pass through `evaluate`, which counts their size."""
        # Each pattern also checks the arguments, so invalid ones match no case and reach the last line.
        match name.removeprefix("Fn::"), argument:
            # References: to a parameter, or to a resource, whose own Ref is stored like an attribute.
            case "Ref", str(target):
                variables = self._variables
                return self.evaluate(variables[target] if target in variables else self._attribute(target, "Ref"))
            case "GetAtt", str(path):
                return self._apply(name, path.split(".", 1))
            case "GetAtt", [str(resource), str(attribute)] if attribute != "Ref":
                return self.evaluate(self._attribute(resource, attribute))
            # Conditions. Truth values are text, like all scalars. Only If gets its arguments unevaluated, so that the
            # branch that is not taken cannot fail.
            case "Condition", str(condition):
                return _text(self.holds(condition))
            case "If", [str(condition), if_true, if_false]:
                return self.evaluate(if_true if self.holds(condition) else if_false)
            case "Equals", [left, right]:
                return _text(left == right)
            case "Contains", [list(items), str(item)]:
                return _text(item in items)
            case "Not", [test]:
                return _text(not self.is_true(test))
            case "And" | "Or", [_, *_]:
                return _text((all if name == "Fn::And" else any)(map(self.is_true, argument)))
            # A lookup in a mapping or a list has no default, so a missing key or index is an error.
            case "FindInMap", [str(mapping), str(first), str(second)]:
                if (found := self._template.mappings.get(mapping, {}).get(first, {}).get(second)) is None:
                    raise invalid(f"Template error: the mapping {mapping} has no value for the keys of Fn::FindInMap")
                return self.evaluate(found)
            case "Select", [str(index), list(items)] if index in map(str, range(len(items))):
                return items[int(index)]
            # Text. The separators of Join can be far longer than its arguments, so they are counted before it runs.
            case "Split", [str(separator), str(text)] if separator:
                return self.evaluate(text.split(separator))
            case "Join", [str(separator), list(items)] if all(isinstance(each, str) for each in items):
                self._charge(len(separator) * len(items))
                return separator.join(items)
            case "Base64", str(text):
                return self.evaluate(base64.b64encode(text.encode()).decode())
            case "Sub", str(text):
                return self._apply(name, [text, {}])
            case "Sub", [str(text), dict(own)]:
                return re.sub(r"\$\{([^${}]*)\}", lambda found: self._substitute(found[1].strip(), own), text)
        raise invalid(f"Template error: the arguments of {name} are invalid")

    def _substitute(self, name: str, own: dict[str, Any]) -> str:
        if name.startswith("!"):
            return f"${{{name[1:]}}}"
        if not isinstance(value := self.evaluate(own.get(name, {"Fn::GetAtt" if "." in name else "Ref": name})), str):
            raise invalid(f"Template error: the variable {name} of Fn::Sub is not a string")
        return value

    def _charge(self, length: int) -> None:
        self._cost += _VALUE_COST + length
        if self._cost > COST_MAX:
            raise invalid("the template is too large once its functions are evaluated")
