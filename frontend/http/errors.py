"""HTTP error responses: a status code and a JSON body with the SQLSTATE that the PostgreSQL protocol would report.

{"error":{"code":"42P01","message":"table \\"public.x\\" does not exist"}}
"""

from __future__ import annotations

import msgspec
from aiohttp import web

from frontend.errors import SqlError

_STATUS = {
    "28000": 403,
    "28P01": 401,
    "3D000": 404,
    "42501": 403,
    "42P01": 404,
    "53300": 503,
    "55000": 503,
    "57P01": 503,
    "57P03": 503,
    "0A000": 400,
    "22023": 400,
    "72000": 410,
}
"""HTTP status by SQLSTATE. All other SQLSTATEs are server errors (500)."""


class HttpError(Exception):
    """An error to report to an HTTP client.

    Attributes:
        code: The SQLSTATE.
        facts: Additional fields of the JSON error object.
    """

    def __init__(self, code: str, message: str, hint: str | None = None, **facts: int | str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.hint = hint
        self.facts = facts

    @classmethod
    def of(cls, error: SqlError) -> HttpError:
        """Build the HTTP error that corresponds to an SQL error."""
        return cls(error.sqlstate, error.message, error.hint)

    @property
    def body(self) -> bytes:
        """Return the error as encoded JSON."""
        error: dict[str, int | str] = {"code": self.code, "message": self.message}
        if self.hint:
            error["hint"] = self.hint
        return msgspec.json.encode({"error": {**error, **self.facts}})

    def response(self) -> web.Response:
        """Build the HTTP response for this error."""
        status = _STATUS.get(self.code, 500)
        own = {"WWW-Authenticate": 'Basic realm="Boreal", charset="UTF-8"'} if status == 401 else {}
        if status == 503:
            own["Retry-After"] = "1"
        return web.Response(
            status=status,
            body=self.body + b"\n",
            content_type="application/json",
            headers={"Cache-Control": "no-store", **own},
        )
