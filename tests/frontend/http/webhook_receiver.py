"""A webhook receiver whose response status the test controls."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Receiver:
    """An HTTP server that records the webhook requests that it accepts.

    Attributes:
        status: The HTTP status to respond with. 0 closes the connection without a response.
        bodies: The bodies of the accepted requests.
    """

    def __init__(self) -> None:
        self.status = 200
        self.bodies: list[bytes] = []
        self.headers: list[dict[str, str]] = []
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                if not receiver.status:
                    self.close_connection = True
                    return
                if receiver.status == 200:
                    receiver.bodies.append(body)
                    receiver.headers.append({name.lower(): value for name, value in self.headers.items()})
                self.send_response(receiver.status, "Erreur \xe9" if receiver.status == 599 else None)
                self.send_header("set-cookie", "secret=1")
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, *arguments: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}/in"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def rows(self) -> list[tuple[str, int]]:
        """Return (cursor, row id) for every change received, excluding redeliveries."""
        found: dict[str, list[int]] = {}
        newest = ""
        for body in self.bodies:
            for line in json.loads(body):
                cursor = line["cursor"].rjust(20)
                if cursor > newest:
                    newest = cursor
                    found[cursor] = [change["after"]["id"] for change in line["changes"]]
        return [(cursor, number) for cursor, numbers in found.items() for number in numbers]

    def close(self) -> None:
        self.server.shutdown()
        self.server.server_close()
