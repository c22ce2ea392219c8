"""AWS's protocols that post every request to `/`: Query, a form that is answered in XML, and JSON.

Source: "AWS protocols" in the Smithy specification.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Any, get_args, get_origin
from urllib.parse import parse_qsl
from xml.sax.saxutils import escape

import msgspec

from deploy.control.service.model import ApiError, Operation, Shape, convert, invalid

FIELDS_MAX = 1000
_QUERY_ERRORS = {
    "AccessDeniedException": "AccessDenied",
    "InternalServerException": "InternalFailure",
    "InvalidSignatureException": "SignatureDoesNotMatch",
    "MissingAuthenticationTokenException": "MissingAuthenticationToken",
    "ThrottlingException": "Throttling",
    "UnrecognizedClientException": "InvalidClientTokenId",
    "ValidationException": "ValidationError",
}
_NOT_XML = re.compile("[\0-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")


class PascalShape(Shape, frozen=True, rename="pascal"):
    """A structure whose members start with a capital letter."""


def posted(*requests: type[Shape]) -> dict[str, Operation]:
    """Return the operations of these requests. Those that only read have the method GET."""
    reads = ("Describe", "Get", "List", "Lookup", "Validate")
    return {
        each.__name__: Operation("GET" if each.__name__.startswith(reads) else "POST", "/", each) for each in requests
    }


def action_of(form: bytes) -> str:
    """Return the operation that a Query request names, or ""."""
    found = re.search(rb"(?:^|&)Action=(\w{1,64})(?:&|\Z)", form)
    return found[1].decode() if found else ""


def decode_form(request: type[Shape], form: bytes) -> Shape:
    """Validate a Query request, in which a list is written `NAME.member.N[.FIELD]`. Raise ApiError if it is invalid."""
    try:
        fields = dict(parse_qsl(form.decode(), keep_blank_values=True, errors="strict", max_num_fields=FIELDS_MAX))
    except ValueError:
        raise invalid(f"the body is not a form in UTF-8 with at most {FIELDS_MAX} fields") from None
    types = {field.encode_name: field.type for field in msgspec.structs.fields(request)}
    members: dict[str, Any] = {}
    lists: dict[str, dict[str, dict[str, str]]] = {}
    for key, text in fields.items():
        name, _, item = key.partition(".member.")
        if name not in types:
            if name not in ("Action", "Version") and text not in ("", "false"):  # clients send unused options too
                raise invalid(f"{name} of {request.__name__} is not supported")
        elif item:
            number, _, field = item.partition(".")
            lists.setdefault(name, {}).setdefault(number, {})[field] = text
        else:
            members[name] = [] if not text and _is_list(types[name]) else text
    members |= {name: [item.get("", item) for item in items.values()] for name, items in lists.items()}
    return convert(members, request, request.__name__)


def _is_list(annotation: object) -> bool:
    return get_origin(annotation) is tuple or any(map(_is_list, get_args(annotation)))


def query_error_code(error: ApiError) -> str:
    """Return the name that an error has in the Query protocol."""
    return _QUERY_ERRORS.get(error.name, error.name)


def to_xml(value: object) -> str:
    """Encode a Query response. None is omitted, and a float is a Unix time."""
    match value:
        case dict():
            return "".join(f"<{name}>{to_xml(each)}</{name}>" for name, each in value.items() if each is not None)
        case list() | tuple():
            return "".join(f"<member>{to_xml(each)}</member>" for each in value)
        case bool():
            return str(value).lower()
        case float():
            return iso_time(value)
    return escape(_NOT_XML.sub("\ufffd", str(value)), {"\r": "&#13;"})


def iso_time(seconds: float) -> str:
    """Format a Unix time in UTC, with milliseconds."""
    return f"{datetime.fromtimestamp(seconds // 1, UTC):%Y-%m-%dT%H:%M:%S}.{int(seconds % 1 * 1000):03}Z"
