"""A client that disconnects while its login waits causes no internal error, and does not escape the audit log."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock, patch

import pytest
from aiohttp.test_utils import make_mocked_request

from frontend.errors import SqlError
from frontend.http.auth import Login
from frontend.http.errors import HttpError


def test_a_client_disconnects_during_and_before_its_login() -> None:
    transport = Mock(get_extra_info={"peername": ("127.0.0.1", 4711)}.get)
    request = make_mocked_request("GET", "/", {"Authorization": "Basic YW5uOndyb25n"}, transport=transport)

    def refuse(*_: object) -> None:
        request.protocol.transport = None
        raise SqlError("28P01", "wrong password")

    login = Login(Mock(verify_secret=refuse), Mock(), list)
    with patch("frontend.http.auth.note_refusal") as note:
        for message in ("wrong password", "disconnected"):
            with pytest.raises(HttpError, match=message):
                asyncio.run(login.enter(request, "postgres"))
    assert [call.kwargs for call in note.call_args_list] == [{"role": "ann", "address": "127.0.0.1", "method": "http"}]
