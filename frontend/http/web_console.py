"""Serves the web console, whose files are in the folder `console` next to this module.

    GET /                   the page, if the client is a browser
    GET /console/NAME       its scripts and styles
    GET /console/site.json  what the page must know before anyone has signed in

None of this needs authentication, because the console has no privileges of its own. It runs SQL over a WebSocket, and
calls the other endpoints, with the credentials that the user enters.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import cache
from pathlib import Path

import msgspec
from aiohttp import web

DIRECTORY = Path(__file__).with_name("console")

_CONTENT_TYPES = {
    ".html": "text/html",
    ".js": "text/javascript",
    ".css": "text/css",
    ".svg": "image/svg+xml",
    ".txt": "text/plain",
}
_HEADERS = {
    # Rows and names are untrusted text. With Trusted Types required, the browser itself refuses `innerHTML`.
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    # The browser revalidates each file, so that it never mixes the modules of two releases.
    "Cache-Control": "no-cache",
    "Vary": "Accept",
}


class Site(msgspec.Struct, kw_only=True):
    """The server's description of itself. It is public.

    Attributes:
        trusts: Whether this client can log in as `postgres` without a password.
        region, endpoint: What IAM tokens must be signed for. Empty if logins do not use them.
        zone: The DNS zone of the clusters of `boreal serve` in `region`. Empty on a node.
    """

    profile: str
    trusts: bool = False
    is_witness: bool = False
    region: str = ""
    endpoint: str = ""
    zone: str = ""
    is_fleet: bool = False


def console_routes(describe: Callable[[web.Request], Site]) -> list[web.RouteDef]:
    """Return the routes below /console. The caller serves `/` with `front_page`."""

    async def site(request: web.Request) -> web.Response:
        return web.Response(
            body=msgspec.json.encode(describe(request)), content_type="application/json", headers=_HEADERS
        )

    async def file(request: web.Request) -> web.Response:
        return _file_response(request, request.match_info["name"])

    return [web.get("/console/site.json", site), web.get("/console/{name:.+}", file)]


def is_browser(request: web.Request) -> bool:
    """Check whether the client asks for a web page, which curl does not."""
    return "text/html" in request.headers.get("Accept", "")


def front_page(request: web.Request) -> web.Response:
    """Return the console's page."""
    return _file_response(request, "index.html")


def _file_response(request: web.Request, name: str) -> web.Response:
    if name not in _files():
        raise web.HTTPNotFound
    body, tag = _files()[name]
    headers = {**_HEADERS, "ETag": tag}
    if tag in request.headers.get("If-None-Match", ""):
        return web.Response(status=304, headers=headers)
    return web.Response(body=body, content_type=_CONTENT_TYPES[Path(name).suffix], charset="utf-8", headers=headers)


@cache
def _files() -> dict[str, tuple[bytes, str]]:
    """Return (content, ETag) by relative path. A request only selects from these, and never names a file on disk."""
    paths = [path for path in DIRECTORY.rglob("*") if path.suffix in _CONTENT_TYPES]
    contents = {path.relative_to(DIRECTORY).as_posix(): path.read_bytes() for path in paths}
    return {name: (body, f'"{hashlib.sha256(body).hexdigest()[:32]}"') for name, body in contents.items()}
