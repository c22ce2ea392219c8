"""Who asks over HTTP: the same roles, passwords and access rules as at the PostgreSQL port, by HTTP Basic (RFC 7617).

    access rule ──trust──────────────────▶ the user's name is enough, `postgres` where there is none
                ├─cert───────────────────▶ TLS has verified the client's certificate; without a name the one in it
                └─scram, password, token─▶ name and password, or name and token

Basic sends the password itself. So one that comes from another machine has to come over TLS.

**Without a login** everybody may ask whether the node is alive and ready, which load balancers do; and who is on this machine, how it is. From elsewhere
metrics and status are for superusers and members of `pg_monitor`. A witness knows no roles: there a certificate or a token is enough.

**Browsers.** A page from anywhere can have the reader's browser ask a port of the reader's machine, where `trust` lets everybody in. A browser says
so: a request from another origin is refused, and `trust` counts only where the server is called by an address or as localhost, so that
no foreign name can be pointed here.
"""

from __future__ import annotations

import base64
import binascii
import ipaddress
from collections.abc import Callable, Collection
from dataclasses import replace
from urllib.parse import urlsplit

from aiohttp import web

from frontend.access.audit import note
from frontend.access.memberships import LoggedIn, has_privileges_of
from frontend.errors import SqlError
from frontend.http.errors import Refusal
from frontend.http.tls import CLIENT_CERTIFICATE
from frontend.session.state.identity import require_login
from frontend.wire.auth.admission import Admission, common_name
from frontend.wire.auth.hba import Caller, parse_address
from frontend.wire.session_contract import Startup
from journal.pending_connections import network_of
from storage.catalog.objects import READ_ALL_STATS_ROLE_OID
from storage.view import View

USER = "postgres"


class Login:
    """The door.

    Args:
        view: None on a witness.
        others: all sessions, for their limits.
    """

    def __init__(self, admission: Admission, view: View | None, others: Callable[[], Collection[LoggedIn]]) -> None:
        self._admission = admission
        self._view = view
        self._others = others

    async def enter(self, request: web.Request, database: str | None) -> tuple[LoggedIn, Startup]:
        """Return who it is and how it has connected. `database` is the one to read; None: the first one, which is `postgres` unless it was renamed.

        Raises:
            Refusal: 28P01, 28000: nobody, or nobody who may; 3D000: there is no such database; 53300: not once more.
        """
        assert self._view is not None
        if database is None:
            database = self._view.catalogs.first.database.name
        try:
            startup = await self._identify(request, database)
            return require_login(self._view.catalogs, startup, self._others()), startup
        except SqlError as error:
            raise _refused(request, error) from error

    async def require_monitor(self, request: web.Request) -> None:
        """Who asks may see how the node is.

        Raises:
            Refusal: he may not.
        """
        if parse_address(_address(request)).is_loopback:
            return
        if self._view is None:
            try:
                await self._identify(request, USER)
            except SqlError as error:
                raise _refused(request, error) from error
            return
        who, _ = await self.enter(request, None)
        if not has_privileges_of(self._view.catalogs.first, who.role, READ_ALL_STATS_ROLE_OID):
            raise Refusal("42501", "this is for superusers and members of the role pg_monitor")

    async def _identify(self, request: web.Request, database: str) -> Startup:
        """Authenticate the client."""
        _require_own_origin(request)
        assert request.transport is not None
        name, password = _credentials(request)
        address = _address(request)
        certificate = request.transport.get_extra_info(CLIENT_CERTIFICATE)
        user = name or (certificate and common_name(certificate)) or USER
        caller = Caller(user, database, address, request.secure)
        rule = self._admission.rule_for(caller)
        self._admission.require_certificate(rule, certificate, user)
        startup = Startup(
            user=user,
            database=database,
            client_address=address,
            client_port=request.transport.get_extra_info("peername")[1],
            authentication=rule.method,
        )
        if rule.method == "cert" or (rule.method == "trust" and _is_called_by_address(request)):
            return startup
        if password is None:
            raise Refusal("28P01", "this needs the name and password of a role, by HTTP Basic")
        if not request.secure and not parse_address(address).is_loopback:
            raise Refusal("28000", "passwords are taken over TLS only, but from this machine", "Use https://")
        return replace(startup, is_revoked=await self._admission.prove(rule, caller, network_of(address), password))


def _refused(request: web.Request, error: SqlError) -> Refusal:
    """What the client is told, and the audit log."""
    role = _credentials(request)[0] or None
    note("login refused", refused=True, role=role, address=_address(request), method="http", reason=error.message)
    return Refusal.of(error)


def _credentials(request: web.Request) -> tuple[str, str | None]:
    """Name and password; "" and None where the client has said nothing."""
    header = request.headers.get("Authorization")
    if header is None:
        return "", None
    scheme, _, encoded = header.partition(" ")
    try:
        if scheme.lower() != "basic":
            raise ValueError
        name, colon, password = base64.b64decode(encoded.strip(), validate=True).decode().partition(":")
    except (binascii.Error, ValueError):  # UnicodeDecodeError is one
        raise Refusal("28P01", "the header Authorization is not that of HTTP Basic") from None
    if not colon or not name or "\0" in name:
        raise Refusal("28P01", "the header Authorization names no role")
    return name, password


def _address(request: web.Request) -> str:
    assert request.transport is not None
    return str(request.transport.get_extra_info("peername")[0])


def _require_own_origin(request: web.Request) -> None:
    origin = request.headers.get("Origin")
    if origin is not None and urlsplit(origin).netloc.lower() != request.host.lower():
        raise Refusal("28000", f"pages from {origin} may not read this database: ask from your own server instead")


def _is_called_by_address(request: web.Request) -> bool:
    name = urlsplit(f"//{request.host}").hostname or ""
    if name == "localhost":
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
