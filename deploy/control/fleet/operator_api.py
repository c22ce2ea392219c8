"""Serves the requests of `commands.OPERATOR_REQUESTS` on the API port, as `POST /fleet/NAME`.

The signature, the validation and the audit entry are those of every API call. A key is checked against this host's own
copy of the keys, so a host without a quorum still answers. Each handler decides whether it needs one.
"""

from __future__ import annotations

from typing import Any

import msgspec
from aiohttp import web

from deploy.control.fleet.commands import FORWARD, OPERATOR_REQUESTS, REFUSED, OnBehalf, OperatorRequest
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.registry import Registry
from deploy.control.service.api import AwsService
from deploy.control.service.client import READY_PATH
from deploy.control.service.clusters import SYSTEM
from deploy.control.service.model import ApiError, Operation, Shape, invalid
from deploy.control.service.operations import Caller, Response
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT, OPERATOR_ACTION


class OperatorApi:
    """The operator's part of the API port."""

    def __init__(self, context: HostContext, registry: Registry) -> None:
        self._state = context.state
        self._links = context.links
        self._names = context.names
        self._tasks = context.tasks
        self._registry = registry
        self._requests = {each.operation: each for each in OPERATOR_REQUESTS.values()}
        context.links.serve(FORWARD, self._forward)

    @property
    def service(self) -> AwsService:
        """Return an operation for each request. Their responses may be large or secret, and are not audited."""
        operations = {name: Operation("POST", each.path, _shape(each)) for name, each in self._requests.items()}
        reads = [name for name, each in self._requests.items() if each.effect == "reads"]
        return AwsService("dsql", operations, self._call, read_only=reads, audits_responses=False)

    @property
    def routes(self) -> list[web.RouteDef]:
        """Return the unsigned route by which commands and load balancers choose a host."""
        return [web.get(READY_PATH, self._ready)]

    async def _ready(self, _: web.Request) -> web.Response:
        system = self._state.placements.get(SYSTEM)
        if not self._links.is_up(self._links.name):
            return web.Response(status=503, text="this host is stopping\n")
        if system is not None and not self._links.has_quorum(system):
            return web.Response(status=503, text="this host has no quorum\n")
        return web.Response(text="ready\n")

    async def _call(self, request: Any, caller: Caller) -> Response:
        wanted, key = self._requests[type(request).__name__], caller.key
        if caller.precondition is not None:
            caller.precondition()
        if not key.is_operator:
            raise ApiError(
                "AccessDeniedException",
                f"{key.principal} is not an operator: that takes a user's key in account {DEFAULT_ACCOUNT} with the "
                f"action {OPERATOR_ACTION}",
            )

        # The rotation may be meant to end this very key, which must not obtain a credential that outlasts it.
        if wanted.effect == "grants" and self._registry.is_exposed(key):
            raise ApiError("AccessDeniedException", f"access key {key.id} ends with the rotation that is in progress")

        if wanted.effect == "grants" and request.host:  # The other host would take it for this host's own request.
            raise invalid(f"{wanted.operation} cannot be forwarded to another host")

        if isinstance(request.body, OnBehalf):
            request.body.caller = key.id
        self._tasks.stay_active()
        try:
            return {"result": await self._links.call(self._host(request.host), wanted.kind, request.body)}
        except Unavailable as error:
            raise ApiError(REFUSED, str(error), detail=str(error)) from error

    async def _forward(self, request: tuple[str, str, bytes]) -> bytes:
        host, name, encoded = request
        if (wanted := OPERATOR_REQUESTS.get(name)) is None:
            raise Unavailable(f"this release does not know the request {name!r}")
        body = wanted.kind.decode_body(msgspec.Raw(encoded))
        return msgspec.msgpack.encode(await self._links.call(self._host(host), wanted.kind, body))

    def _host(self, wanted: str) -> str:
        return self._names.find(wanted).name if wanted else self._links.name


def _shape(request: OperatorRequest) -> type[Shape]:
    fields: list[Any] = [("body", request.kind.types[0]), ("host", str, "")]
    shape = msgspec.defstruct(request.operation, fields, bases=(Shape,), frozen=True)
    assert issubclass(shape, Shape)
    return shape
