"""Aurora DSQL's API, and those of the AWS services around it, over HTTP.

    request ─▶ signature ─▶ validation (model.py) ─▶ permission and change (operations.py) ─▶ audit log ─▶ response

Every request but those for `console.py`, `metrics.py` and `/ready` takes this path, including one for an unknown URL,
so an unauthenticated caller learns nothing and every refusal is audited. Only signed parts of a request decide what is
done: its method, path and body, and the `SignedRequest`. The service in the signature determines the protocol.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial
from typing import Any, Literal, NamedTuple, Protocol

import msgspec
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from deploy.control import machine
from deploy.control.service.accounts import Accounts
from deploy.control.service.audit import AuditLog, Entry, without_secrets
from deploy.control.service.console import ServiceConsole
from deploy.control.service.model import (
    ALL_OPERATIONS,
    POLLED_OPERATIONS,
    ApiError,
    Operation,
    Shape,
    decode_request,
    invalid,
)
from deploy.control.service.operations import Caller, Response
from deploy.control.service.protocols import action_of, decode_form, query_error_code, to_xml
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Destinations
from frontend.http.app import refuse_malformed, request_logger
from frontend.http.connections import CONNECTIONS, HttpConnections
from frontend.http.lazy_listener import BACKLOG
from frontend.wire.auth.access_keys import AccessKey, AccessKeys
from frontend.wire.auth.policies import InvalidPolicy, parse_policy
from frontend.wire.auth.sigv4 import InvalidSignature, SignedRequest, verify_request
from frontend.wire.tls import ServerTls

logger = logging.getLogger(__name__)

BODY_BYTES_MAX = 256 << 10
UNSIGNED_BODY_BYTES_MAX = 24 << 10
BODY_SECONDS_MAX = 30.0
DRAIN_SECONDS = 10.0
CONNECTIONS_MAX = 512
"""Beyond this, the longest-idle connection is closed, so that the router never runs out of file descriptors."""
CALLS_MAX = 256
"""How many authenticated calls may be in progress. Further ones get a ThrottlingException, which AWS's SDKs retry."""
TEXT_LENGTH_MAX = 500
"""Limit on text that repeats a caller's input, in error messages and in the audit log."""
POLLS_MAX = 10_000
_UNKNOWN = "UnknownOperation"


class Calls(Protocol):
    """Carries out requests: `Operations`, or a fleet."""

    @property
    def regions(self) -> Collection[str]:
        """Return the regions for which requests may be signed."""

    async def call(self, request: Shape, caller: Caller) -> Response:
        """Carry out a request."""


class AwsService(NamedTuple):
    """One of AWS's APIs. Its calls are authenticated, validated, limited and audited like DSQL's.

    Attributes:
        name: Its name in signatures, such as `backup`.
        call: Authorizes and carries out a request. It raises ApiError to refuse it.
        protocol: With `rest`, each operation has a route. The others are in `protocols.py`.
        unsigned: For each operation that needs no signature, the function that authenticates its request.
        read_only: The operations that change nothing, besides those with the method GET.
        audits_responses: Whether the audit entry of a change contains its response.
    """

    name: str
    operations: Mapping[str, Operation]
    call: Callable[[Any, Caller], Awaitable[Response]]
    protocol: Literal["rest", "query", "json"] = "rest"
    unsigned: Mapping[str, Callable[[Any], Awaitable[AccessKey]]] = {}
    read_only: Collection[str] = ()
    audits_responses: bool = True


@asynccontextmanager
async def serve_api(
    settings: ServiceSettings,
    operations: Calls,
    supervisor: Destinations,
    sockets: Sequence[machine.Socket],
    tls: ServerTls,
    routes: Sequence[web.RouteDef] = (),
    services: Sequence[AwsService] = (),
    audit: AuditLog | None = None,
) -> AsyncIterator[HttpConnections]:
    """Serve the API, the console and further `routes` and `services` on listening sockets.

    Yield the connections, whose `tls` can be replaced. Leave the context before the supervisor stops.
    """
    connections = HttpConnections(tls, CONNECTIONS_MAX)
    handler = _Handler(
        settings, operations, supervisor.accounts, audit or AuditLog(settings.directory, settings.audit_bytes_max)
    )
    application = web.Application(client_max_size=BODY_BYTES_MAX)
    connections.install(application)
    console = ServiceConsole(settings, supervisor, connections)
    for route in (*console.routes, *routes):
        application.router.add_get(route.path, partial(refuse_malformed, handler=route.handler))
    application.router.add_get("/ready/{identifier:[a-z0-9]{26}}", partial(_ready, supervisor))
    application.on_shutdown.append(console.close)
    dsql = AwsService("dsql", ALL_OPERATIONS, operations.call)
    for service in (dsql, *services):
        for name, (method, path, _) in service.operations.items() if service.protocol == "rest" else ():
            application.router.add_route(method, path, partial(handler.handle, service, name))
    application.router.add_route("*", "/{path:(?s:.*)}", partial(handler.handle_other, [dsql, *services]))
    # With decompression, a few megabytes from an unauthenticated client would cost seconds of CPU time.
    runner = web.AppRunner(
        application, access_log=None, logger=request_logger(), shutdown_timeout=DRAIN_SECONDS, auto_decompress=False
    )
    await runner.setup()
    protocols = runner.server
    assert protocols is not None  # created by setup()
    async with AsyncExitStack() as closing:
        closing.push_async_callback(runner.cleanup)
        for each in sockets:
            listener = await asyncio.get_running_loop().create_server(
                lambda: connections.admit(protocols()), sock=each, backlog=BACKLOG
            )
            closing.callback(listener.close)
        yield connections


async def _ready(destinations: Destinations, request: web.Request) -> web.Response:
    """Answer a load balancer's health check. The PostgreSQL port reveals as much to a client without a login."""
    refusal = destinations.refusal(request.match_info["identifier"])
    return web.Response(text="ready\n") if refusal is None else web.Response(status=503, text=f"{refusal.message}\n")


class _Handler:
    def __init__(self, settings: ServiceSettings, operations: Calls, accounts: Accounts, audit: AuditLog) -> None:
        self._settings = settings
        self._operations = operations
        self._keys = AccessKeys(settings.access_keys_file)
        self._audit = audit
        self._accounts = accounts
        self._minute, self._polls = 0.0, set[bytes]()

    async def handle_other(self, services: Sequence[AwsService], request: web.Request) -> web.Response:
        """Handle a request that has no route, for the service that its signature names."""
        scope = request.headers.get("Authorization", "/sts/aws4_request" if request.path == "/" else "")
        service = next((each for each in services if f"/{each.name}/aws4_request" in scope), services[0])
        return await self.handle(service, _UNKNOWN, request)

    async def handle(self, service: AwsService, name: str, request: web.Request) -> web.Response:
        authorization = request.headers.get("Authorization", "")
        signed_for = (region for region in self._operations.regions if f"/{region}/{service.name}/" in authorization)
        region, agent = next(signed_for, self._settings.region), _bounded(request.headers.get("User-Agent", ""))
        entry = Entry.now(f"{service.name}.amazonaws.com", name, region, request.remote or "", agent)
        entry.read_only, entry.request_parameters = request.method == "GET", {"path": _bounded(request.path)}
        # The entry names the account as soon as the signature has been checked.
        responding = self._respond(service, name, request, entry)
        return await self._accounts.metered(partial(_account_in, entry), responding, entry.source_address)

    async def _respond(self, service: AwsService, name: str, request: web.Request, entry: Entry) -> web.Response:
        status, headers = 200, {"x-amzn-RequestId": entry.request_id, "Cache-Control": "no-store"}
        owners = set[str]()

        # A call keeps its slot until it is in the audit log. On a slow disk, further calls are then refused unexecuted.
        with ExitStack() as slot:
            try:
                response = await self._call(service, name, request, entry, owners, slot)
                if service.audits_responses and not entry.read_only:
                    entry.response_elements = without_secrets(response)
            except Exception as caught:
                error = _as_api_error(caught, entry)
                code = query_error_code(error) if service.protocol == "query" else error.name
                entry.error_code = headers["x-amzn-ErrorType"] = code
                entry.error_message = _bounded(str(error))
                status, response = error.status, {"message": entry.error_message, **error.members}
            if name not in POLLED_OPERATIONS or entry.error_code or self._is_first_of_minute(entry):
                await self._audit.write(entry, *entry.copies_for(owners))
        body, content_type = _encode(service, entry, response)
        return web.Response(status=status, body=body, headers=headers, content_type=content_type)

    def _is_first_of_minute(self, entry: Entry) -> bool:
        if (minute := machine.monotonic() // 60) != self._minute or len(self._polls) >= POLLS_MAX:
            self._minute, self._polls = minute, set()
        count = len(self._polls)
        self._polls.add(msgspec.json.encode((entry.user_identity, entry.source_address, entry.request_parameters)))
        return len(self._polls) > count

    async def _call(
        self, service: AwsService, name: str, request: web.Request, entry: Entry, owners: set[str], slot: ExitStack
    ) -> Response:
        """Carry out a call, and add its caller and its parameters to the audit entry as they become known.

        Args:
            slot: Gets the call's place among `CALLS_MAX`.
        """
        if self._settings.api_uses_tls and not request.secure:
            raise ApiError("AccessDeniedException", "TLS is required: use an endpoint URL that starts with https://")
        await self._accounts.wait_for_address(entry.source_address)
        try:
            body = await asyncio.wait_for(request.read(), BODY_SECONDS_MAX)
        except web.HTTPRequestEntityTooLarge:
            raise invalid(f"the body is larger than {BODY_BYTES_MAX} bytes", "cannotParse") from None
        except OSError, HttpProcessingError, web.RequestPayloadError, RuntimeError:  # the last: the client has left
            raise invalid("the body is malformed or did not arrive in time", "cannotParse") from None

        # The audit log names the operation that a refused request claims, too.
        claimed = _operation_name(service, name, request.headers, body)
        if claimed in service.operations:
            entry.event_name = claimed
            entry.read_only = service.operations[claimed].method == "GET" or claimed in service.read_only

        signed: SignedRequest | None = None
        if claimed not in service.unsigned:
            sent = request.method, request.raw_path, request.headers, body
            signed = verify_request(*sent, self._keys, entry.aws_region, service.name)
            entry.identify(key := signed.key)
        elif len(body) > UNSIGNED_BODY_BYTES_MAX:
            raise invalid(f"the body is larger than {UNSIGNED_BODY_BYTES_MAX} bytes", "cannotParse")

        name = _operation_name(service, name, signed.headers if signed else {}, body)
        operation = service.operations.get(name)
        if operation is None:
            name = f"{request.method} {request.path}" if name == _UNKNOWN else name
            raise invalid(f"{name} is not an operation of this API", "unknownOperation")
        if service.protocol == "query":
            decoded = decode_form(operation.request, body)
        else:
            path = request.match_info if service.protocol == "rest" else {}
            decoded = decode_request(operation, path, signed.query if signed else [], body)
        entry.request_parameters = without_secrets(decoded)
        if signed is None:
            entry.identify(key := await service.unsigned[name](decoded))
        slot.enter_context(self._accounts.calling(key.account, CALLS_MAX))

        # Otherwise a slow call would count as an idle connection, which other callers could evict.
        request.app[CONNECTIONS].mark_authenticated(request, lambda: None)
        await self._accounts.take_turn(key.account)
        if policy := getattr(decoded, "policy", None):  # the operation then finds it in the parser's cache
            await self._accounts.compute(key.account, partial(_check_policy, policy))
        return await service.call(
            decoded, Caller(key, entry.source_address, entry.aws_region, self._settings.memberships, owners=owners)
        )


def _operation_name(service: AwsService, routed: str, headers: Mapping[str, str], body: bytes) -> str:
    """Return the operation of a request. Each protocol has one place for it; that of `rest` is the route."""
    if service.protocol == "query":
        return action_of(body) or routed
    if service.protocol == "json":
        return headers.get("x-amz-target", "").rpartition(".")[2] or routed
    return routed


def _account_in(entry: Entry) -> str | None:
    return entry.user_identity.account_id if entry.user_identity else None


def _check_policy(policy: str) -> None:
    try:
        parse_policy(policy)
    except InvalidPolicy as error:
        raise invalid(str(error)) from error


def _encode(service: AwsService, entry: Entry, response: Response) -> tuple[bytes, str]:
    """Return the body of a response in the service's protocol, and its content type."""
    name, request_id = entry.event_name, {"RequestId": entry.request_id}
    if service.protocol == "rest":
        return msgspec.json.encode(response), "application/json"
    if service.protocol == "json":
        typed = {"__type": entry.error_code} if entry.error_code else {}
        return msgspec.json.encode(response | typed), "application/x-amz-json-1.1"
    if entry.error_code:
        response = {
            "ErrorResponse": {"Error": {"Code": entry.error_code, "Message": entry.error_message}, **request_id}
        }
    else:
        response = {f"{name}Response": {f"{name}Result": response, "ResponseMetadata": request_id}}
    return to_xml(response).encode(), "text/xml"


def _as_api_error(error: Exception, entry: Entry) -> ApiError:
    if isinstance(error, ApiError):
        return error
    if isinstance(error, InvalidSignature):
        return ApiError(error.code, str(error))
    payer = {"address": entry.source_address} if entry.user_identity is None else {}
    logger.error("%s failed (request %s)", entry.event_name, entry.request_id, exc_info=error, extra=payer)
    return ApiError("InternalServerException", f"the call failed: see request {entry.request_id} in the service's log")


def _bounded(text: str) -> str:
    """Shorten text, and replace the surrogates that aiohttp makes of invalid UTF-8."""
    return text[:TEXT_LENGTH_MAX].encode(errors="replace").decode()
