"""HTTP authentication with HTTP Basic (RFC 7617), using the roles, passwords and access rules of the PostgreSQL port.

    access rule ──trust──────────────────▶ the user name is enough; the default is `postgres`
                ├─cert───────────────────▶ a client certificate verified by TLS; it supplies the default user name
                └─any other method───────▶ user name and password, or user name and token

HTTP Basic sends the password in clear text, so remote clients must use TLS.

**Without authentication**, any client can check liveness and readiness, as load balancers do, and loopback clients can
read status and metrics. Remote access to status and metrics is limited to superusers and members of `pg_monitor`. A
witness has no roles, so a certificate or a token is sufficient there.

`trust` applies only to requests for a known host name (`frontend.http.browsers`).
"""

from __future__ import annotations

import asyncio
import base64
import binascii
from collections.abc import Callable, Collection
from dataclasses import replace

from aiohttp import web

from frontend.access.audit import BUDGET, note
from frontend.access.memberships import LoggedIn, has_privileges_of
from frontend.errors import SqlError
from frontend.http.browsers import BROWSERS
from frontend.http.connections import CONNECTIONS, PEER_ENDPOINT
from frontend.http.errors import HttpError
from frontend.http.tls import CLIENT_CERTIFICATE
from frontend.session.state.identity import require_login
from frontend.wire.auth.admission import Authenticator, common_name, note_refusal
from frontend.wire.auth.hba import Caller, parse_address
from frontend.wire.session_contract import Startup
from journal.pending_connections import network_of
from storage.catalog.objects import READ_ALL_STATS_ROLE_OID
from storage.view import StorageView

USER = "postgres"
_LOGIN_SQLSTATES = {"08006": "28P01", "08P01": "28000"}
"""DSQL refuses logins with the SQLSTATEs of connection failures, which would look like server errors over HTTP."""


class Login:
    """Authenticates and authorizes HTTP requests.

    Args:
        view: The storage view, or None on a witness.
        others: Returns all current sessions, for enforcing connection limits.
        is_tenant: The node is a cluster of `boreal serve`. Loopback clients may then be other tenants, and need to log
            in like all others. Every login is audited.

    Attributes:
        count: The number of requests that have logged in so far.
    """

    def __init__(
        self,
        admission: Authenticator,
        view: StorageView | None,
        others: Callable[[], Collection[LoggedIn]],
        *,
        is_tenant: bool = False,
    ) -> None:
        self.count = 0
        self._is_tenant = is_tenant
        self._admission = admission
        self._view = view
        self._others = others

    async def enter(self, request: web.Request, database: str | None) -> tuple[LoggedIn, Startup]:
        """Authenticate the request and return the logged-in role and its connection parameters.

        Args:
            database: The database to read. None selects the first database, which is `postgres` unless it was renamed.

        Raises:
            HttpError: Authentication failed or the role may not connect (28P01, 28000), the database does not exist
                (3D000), or a connection limit was reached (53300).
        """
        assert self._view is not None
        if database is None:
            database = self._view.catalogs.first.database.name
        try:
            startup = await self._identify(request, database)
            if seconds := BUDGET.delay_seconds():
                await asyncio.sleep(seconds)
                if request.transport is None:  # a client must not add records without waiting for them
                    raise SqlError("08006", "the client left while its login waited for the audit log")
            who = require_login(self._view.catalogs, startup, self._others())
        except SqlError as error:
            raise _refused(request, error) from error
        self.count += 1
        if self._is_tenant:
            request.app[CONNECTIONS].note_login(request)
            note("login", role=startup.user, database=database, address=_address(request), principal=startup.principal)
        return who, startup

    async def require_monitor(self, request: web.Request) -> None:
        """Require that the client may read the node's status and metrics.

        Raises:
            HttpError: A remote client failed authentication or lacks the monitoring privilege (42501).
        """
        if parse_address(_address(request)).is_loopback and not self._is_tenant:
            return
        if self._view is None:
            try:
                await self._identify(request, USER)
            except SqlError as error:
                raise _refused(request, error) from error
            return
        who, _ = await self.enter(request, None)
        if not has_privileges_of(self._view.catalogs.first, who.role, READ_ALL_STATS_ROLE_OID):
            raise HttpError("42501", "only superusers and members of the role pg_monitor can access this endpoint")

    def trusts(self, request: web.Request) -> bool:
        """Check whether the access rules let the client log in as `postgres` without a password."""
        try:
            rule = self._admission.rule_for(Caller(USER, USER, _address(request), request.secure))
        except SqlError:  # the rules reject the client
            return False
        return rule.method == "trust" and request.app[BROWSERS].knows_host(request)

    async def _identify(self, request: web.Request, database: str) -> Startup:
        """Authenticate the client."""
        if request.transport is None:
            raise HttpError("08006", "the client has disconnected")
        name, password = basic_credentials(request)
        address = _address(request)
        certificate = request.transport.get_extra_info(CLIENT_CERTIFICATE)
        user = name or default_user(request)
        endpoint = request.transport.get_extra_info(PEER_ENDPOINT)
        caller = Caller(user, database, address, request.secure, endpoint=endpoint)
        rule = self._admission.rule_for(caller)
        self._admission.require_certificate(rule, certificate, user, request.remote)
        startup = Startup(
            user=user,
            database=database,
            client_address=address,
            client_port=request.transport.get_extra_info("peername")[1],
            authentication=rule.method,
        )
        if rule.method == "cert" or (rule.method == "trust" and request.app[BROWSERS].knows_host(request)):
            return startup
        if password is None:
            raise HttpError("28P01", "authentication required: send a role name and password with HTTP Basic")
        if not request.secure and not parse_address(address).is_loopback:
            raise HttpError("28000", "password authentication from another machine requires TLS", "Use https://")
        credential = await self._admission.verify_secret(rule, caller, network_of(address), password)
        return replace(startup, is_revoked=credential.is_revoked, principal=credential.principal)


def _refused(request: web.Request, error: SqlError) -> HttpError:
    """Write a failed login to the audit log and return the error for the client."""
    role = basic_credentials(request)[0] or None
    note_refusal(error, role=role, address=_address(request), method="http")
    return HttpError(_LOGIN_SQLSTATES.get(error.sqlstate, error.sqlstate), error.message, error.hint)


def default_user(request: web.Request) -> str:
    """Return the role of a request that names none."""
    certificate = request.get_extra_info(CLIENT_CERTIFICATE)
    return (certificate and common_name(certificate)) or USER


def basic_credentials(request: web.Request) -> tuple[str, str | None]:
    """Return (user name, password) from the Authorization header, or ("", None) if there is no header."""
    header = request.headers.get("Authorization")
    if header is None:
        return "", None
    scheme, _, encoded = header.partition(" ")
    try:
        if scheme.lower() != "basic":
            raise ValueError
        name, colon, password = base64.b64decode(encoded.strip(), validate=True).decode().partition(":")
    except binascii.Error, ValueError:  # UnicodeDecodeError is a ValueError
        raise HttpError("28P01", "the Authorization header is not valid HTTP Basic authentication") from None
    if not colon or not name or "\0" in name:
        raise HttpError("28P01", "the Authorization header contains no role name")
    return name, password


def _address(request: web.Request) -> str:
    """Return the client's IP address, also after it has disconnected."""
    assert request.remote is not None
    return request.remote
