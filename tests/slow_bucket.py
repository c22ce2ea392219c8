"""A link that is slow and stalls, and a small S3 server whose policy can forbid deleting and overwriting objects.

The server knows only the requests that Boreal sends. `tests.bucket` has a real one, which takes longer to start.
"""

from __future__ import annotations

import contextlib
import itertools
import re
import socket
import socketserver
import threading
import time
from collections import Counter
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

_MODIFIED = "2026-01-31T12:00:00.000Z"


@contextlib.contextmanager
def _serving(server: socketserver.TCPServer) -> Iterator[str]:
    with server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


class SmallBucket(ThreadingHTTPServer):
    """The bucket s3://backups, in memory.

    Attributes:
        is_locked: Deleting and overwriting are answered with 403.
        counts: The numbers of stored objects ("put") and of refused requests ("refused").
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Request)
        self.objects: dict[str, bytes] = {}
        self.parts: dict[str, dict[int, bytes]] = {}
        self.is_locked = False
        self.counts: Counter[str] = Counter()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore clients that disconnect."""

    @contextlib.contextmanager
    def serving(self) -> Iterator[dict[str, str]]:
        """Answer requests, and yield the environment variables for access to the bucket."""
        with _serving(self) as url:
            yield {"AWS_ENDPOINT_URL": url, "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_REGION": "x"}


class _Request(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: SmallBucket

    def log_message(self, *_: Any) -> None:
        pass

    def _reply(self, status: int, body: bytes | str = b"", **headers: str) -> None:
        body = body.encode() if isinstance(body, str) else body
        self.server.counts["refused"] += status == 403
        self.send_response(status)
        for name, value in {"Content_Length": str(len(body)), "ETag": '"0"', **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body)

    def _answer(self) -> None:
        bucket, url = self.server, urlsplit(self.path)
        key, query = unquote(url.path).removeprefix("/backups").lstrip("/"), parse_qs(url.query, True)
        body = self.rfile.read(length := int(self.headers.get("Content-Length", 0)))
        if len(body) < length:
            return
        if "list-type" in query:
            found = sorted(
                each for each in bucket.objects.copy().items() if each[0].startswith(*query.get("prefix", [""]))
            )
            entry = f"<Contents><Key>{{}}</Key><Size>{{}}</Size><LastModified>{_MODIFIED}</LastModified></Contents>"
            entries = "".join(entry.format(name, len(content)) for name, content in found)
            self._reply(200, f"<ListBucketResult>{entries}</ListBucketResult>")
        elif self.command == "GET":
            self._get(bucket.objects.get(key))
        elif self.command == "DELETE" or "delete" in query:
            self._delete(re.findall("<Key>(.*?)</Key>", body.decode()) or [key])
        elif "uploads" in query:
            bucket.parts[key] = {}
            self._reply(200, "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
        elif "partNumber" in query:
            bucket.parts[key][int(query["partNumber"][0])] = body
            self._reply(200)
        elif bucket.is_locked and key in bucket.objects:
            self._reply(403)
        else:
            parts = sorted(bucket.parts.pop(key).items()) if "uploadId" in query else [(0, body)]
            bucket.objects[key] = b"".join(part for _, part in parts)
            bucket.counts["put"] += 1
            self._reply(200, "<CompleteMultipartUploadResult><ETag>0</ETag></CompleteMultipartUploadResult>")

    def _get(self, content: bytes | None) -> None:
        if content is None:
            self._reply(404)
        elif wanted := re.match(r"bytes=(\d+)-", self.headers.get("Range", "")):
            start, size = int(wanted[1]), len(content)
            self._reply(206, content[start:], Content_Range=f"bytes {start}-{size - 1}/{size}")
        else:
            self._reply(200, content)

    def _delete(self, keys: list[str]) -> None:
        if self.server.is_locked:
            self._reply(403)
            return
        for key in keys:
            self.server.objects.pop(key, None)
        self._reply(
            200, f"<DeleteResult>{''.join(f'<Deleted><Key>{key}</Key></Deleted>' for key in keys)}</DeleteResult>"
        )

    do_GET = do_PUT = do_POST = do_DELETE = _answer


class SlowLink(socketserver.ThreadingTCPServer):
    """A TCP proxy whose connections share one rate.

    Args:
        stall_bytes: After each such amount, the connection that is being served stalls.
        stall_seconds: For how long. The values are used in turn.
    """

    daemon_threads = True

    def __init__(self, bytes_per_second: float, stall_bytes: int = 1 << 62, *stall_seconds: float) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.stall_count = self.byte_count = 0
        self._bytes_per_second, self._stall_bytes = bytes_per_second, stall_bytes
        self._stall_seconds = itertools.cycle(stall_seconds)
        self._lock, self._closed = threading.Lock(), threading.Event()
        self._free_at, self._port = 0.0, 0

    @contextlib.contextmanager
    def before(self, variables: dict[str, str]) -> Iterator[dict[str, str]]:
        """Yield the environment variables that reach a bucket through this link."""
        self._port = int(variables["AWS_ENDPOINT_URL"].rpartition(":")[2])
        with _serving(self) as url:
            yield variables | {"AWS_ENDPOINT_URL": url}
            self._closed.set()

    def finish_request(self, request: Any, client_address: Any) -> None:
        with socket.create_connection(("127.0.0.1", self._port)) as server:
            replies = threading.Thread(target=self._forward, args=(server, request), daemon=True)
            replies.start()
            self._forward(request, server)
            replies.join()

    def _forward(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(int(min(self._bytes_per_second / 20, 256 << 10))):
                with self._lock:
                    now, self.byte_count = time.monotonic(), self.byte_count + len(data)
                    self._free_at = max(self._free_at, now - 0.05) + len(data) / self._bytes_per_second
                    pause_seconds = self._free_at - now
                    if self.byte_count // self._stall_bytes > self.stall_count:
                        self.stall_count += 1
                        pause_seconds = next(self._stall_seconds)
                self._closed.wait(max(pause_seconds, 0))
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
