"""An invalid parameter of `/v1/stream` is rejected with an error that names the parameter and its value."""

from __future__ import annotations

import http.client
import json

from tests.server import Server


def test_an_invalid_value_is_called_invalid() -> None:
    with Server() as server:
        for name, rest in (("from", ""), ("heartbeat", ""), ("operations", ""), ("timeline", "&from=1")):
            connection = http.client.HTTPConnection("127.0.0.1", server.http_port, timeout=60)
            connection.request("GET", f"/v1/stream?{name}=abc{rest}")
            response = connection.getresponse()
            body = response.read().decode()
            connection.close()
            assert response.status == 400
            assert json.dumps(f'invalid value for {name}: "abc"') in body
