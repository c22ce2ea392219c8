"""Keeps web pages of other origins away from every endpoint of the HTTP port.

Any page can make a browser send requests to a port on the browser's own machine, where `trust` accepts all
clients. The browser sets three headers that the page cannot change, and each reveals one kind of attack:

    Origin          a form post, fetch or WebSocket from another origin
    Sec-Fetch-Site  an image, script or frame in a page of another origin, for which browsers send no Origin
    Host            DNS rebinding: the page's own name now resolves to this node, so the request is not cross-origin

A node does not know all the names under which other machines reach it. An unknown Host is therefore refused only on
loopback without TLS (with TLS, the certificate would not match the attacker's name). On other connections it disables
`trust`, so that the client needs a password.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from functools import lru_cache
from urllib.parse import urlsplit

from aiohttp import web
from aiohttp.typedefs import Handler

from frontend.http.errors import HttpError
from frontend.wire.auth.hba import parse_address

PREFLIGHT_SECONDS = 600
"""How long a browser may cache the answer to a CORS preflight request."""


class BrowserPolicy:
    """The host names and origins that the HTTP port accepts.

    Args:
        hosts: Names of this node, besides `localhost` and IP addresses.
        origins: Origins whose pages may use the port, besides its own, such as `https://app.example.com`.
    """

    def __init__(self, hosts: Iterable[str] = (), origins: Iterable[str] = ()) -> None:
        self._hosts = {"localhost", *map(str.lower, hosts)}
        self._origins = set(map(str.lower, origins))

    def knows_host(self, request: web.Request) -> bool:
        """Check whether the request's Host header rules out DNS rebinding. Browsers always send the header."""
        name = _host_name(request.headers.get("Host", "localhost"))
        return name is None or name in self._hosts

    @web.middleware
    async def refuse_foreign(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Respond with 403 to a request from a page of another origin, and answer CORS preflights (middleware)."""
        headers = request.headers
        if not (self.knows_host(request) or request.secure) and is_from_loopback(request):
            message = f'the host name "{headers["Host"]}" is not allowed'
            return HttpError("28000", message, "Use localhost, or add the name to http_allowed_hosts.").response()
        origin = headers.get("Origin", "").lower()
        if origin in self._origins:
            if request.method == "OPTIONS":
                allowed = {
                    "Access-Control-Allow-Headers": headers.get("Access-Control-Request-Headers", ""),
                    "Access-Control-Max-Age": str(PREFLIGHT_SECONDS),
                }
                return web.Response(status=204, headers=allowed)
        elif _is_cross_origin(request, origin):
            message = f"pages from {origin or 'another origin'} may not use this database"
            hint = "Send the request from your own server, or add the origin to http_allowed_origins."
            return HttpError("28000", message, hint).response()
        return await handler(request)

    async def add_cors_header(self, request: web.Request, response: web.StreamResponse) -> None:
        """Let a page of an allowed origin read the response (aiohttp's `on_response_prepare` signal)."""
        origin = request.headers.get("Origin", "")
        if origin.lower() in self._origins:
            response.headers["Access-Control-Allow-Origin"] = origin
            response.headers.add("Vary", "Origin")


BROWSERS = web.AppKey("browsers", BrowserPolicy)


def is_from_loopback(request: web.Request) -> bool:
    """Check whether the client is on this machine."""
    return request.remote is not None and parse_address(request.remote).is_loopback


def _is_cross_origin(request: web.Request, origin: str) -> bool:
    headers = request.headers
    if origin:
        return origin.partition("://")[2] != headers.get("Host", "").lower()
    # A link to the front page is harmless, because the page that contains the link cannot read the result.
    is_link = request.path == "/" and headers.get("Sec-Fetch-Dest") == "document"
    return headers.get("Sec-Fetch-Site") in ("cross-site", "same-site") and not is_link


@lru_cache(maxsize=64)
def _host_name(host: str) -> str | None:
    """Return the name in a Host header, or None if it contains an IP address."""
    name = urlsplit(f"//{host}").hostname or ""
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return name
    return None
