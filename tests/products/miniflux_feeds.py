"""Miniflux: it migrates an empty database, and several users subscribe to a feed, refresh it, search it and read it."""

import os
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import miniflux

CLIENTS, ENTRIES, START_SECONDS_MAX = 4, 30, 120
PASSWORD = "made-up password"


class Feed(BaseHTTPRequestHandler):
    """An RSS feed with `entries` entries."""

    entries = ENTRIES

    def do_GET(self) -> None:
        items = [
            f"<item><title>Report {n}</title><link>http://feed.test/{n}</link><description>"
            f"{('Sailing ships', 'Steam engines')[n % 2]} arrived.</description></item>"
            for n in range(self.entries)
        ]
        self.send_response(200 if self.path == "/" else 404)
        self.end_headers()
        self.wfile.write(f'<rss version="2.0"><channel><title>News</title>{"".join(items)}</channel></rss>'.encode())


def use(address: str, feed_url: str) -> None:
    admin = miniflux.Client(address, "admin", PASSWORD)
    for number in range(CLIENTS):
        admin.create_user(f"reader{number}", PASSWORD)
    readers = [miniflux.Client(address, f"reader{number}", PASSWORD) for number in range(CLIENTS)]

    def subscribe(reader: miniflux.Client) -> None:
        reader.create_feed(feed_url, reader.get_categories()[0]["id"])
        assert reader.get_entries(status="unread")["total"] == ENTRIES

    def read(reader: miniflux.Client) -> None:
        feed = reader.get_feeds()[0]["id"]
        reader.refresh_feed(feed)
        found = reader.get_entries(search="sailed ship")
        assert found["total"] == ENTRIES
        assert [entry["title"] for entry in reader.get_entries(search="engine 7")["entries"]] == ["Report 7"]
        reader.update_entries([entry["id"] for entry in found["entries"]], "read")
        assert reader.get_feed_counters()["unreads"] == {str(feed): ENTRIES}
        reader.delete_feed(feed)

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(subscribe, readers))
        Feed.entries = 2 * ENTRIES
        list(pool.map(read, readers))


def main() -> None:
    feed = ThreadingHTTPServer(("127.0.0.1", 0), Feed)
    threading.Thread(target=feed.serve_forever, daemon=True).start()
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    os.environ.update(
        DATABASE_URL=os.environ["DATABASE_URL"] + "?sslmode=disable", LISTEN_ADDR=f"127.0.0.1:{port}",
        RUN_MIGRATIONS="1", CREATE_ADMIN="1", ADMIN_USERNAME="admin", ADMIN_PASSWORD=PASSWORD,
        FETCHER_ALLOW_PRIVATE_NETWORKS="1", NO_PROXY="127.0.0.1",
    )  # fmt: skip
    with Path("log").open("w") as log, subprocess.Popen(["miniflux"], stderr=log) as process:
        try:
            deadline = time.monotonic() + START_SECONDS_MAX
            while "Starting HTTP server" not in Path("log").read_text():
                assert process.poll() is None
                assert time.monotonic() < deadline
                time.sleep(0.2)
            use(f"http://127.0.0.1:{port}", f"http://127.0.0.1:{feed.server_port}/")
        finally:
            process.kill()
            print(Path("log").read_text())
    assert "level=ERROR" not in Path("log").read_text()
    print(f"{CLIENTS} users subscribed to, refreshed, searched and read {2 * ENTRIES} entries each")


if __name__ == "__main__":
    main()
