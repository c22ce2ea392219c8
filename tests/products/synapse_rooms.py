"""Synapse, the Matrix server: it creates its schema, and several users join a room, chat, synchronize and search."""

import json
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

import psycopg2

CLIENTS, MESSAGES, WAIT_SECONDS_MAX = 4, 10, 300
SERVER = [sys.executable, "-m", "synapse.app.homeserver", "--config-path", "homeserver.yaml"]
UNLIMITED = {"per_second": 1000, "burst_count": 1000}

with socket.create_server(("127.0.0.1", 0)) as probe:
    PORT = probe.getsockname()[1]


def call(method: str, path: str, token: str = "", body: object = None) -> Any:
    request = Request(
        f"http://127.0.0.1:{PORT}/_matrix/client/v3/{path}",
        None if body is None else json.dumps(body).encode(),
        {"Authorization": f"Bearer {token}"} if token else {},
        method=method,
    )
    with build_opener(ProxyHandler({})).open(request) as response:
        return json.load(response)


def register(number: int) -> str:
    body = {"username": f"user{number}", "password": "made-up password", "auth": {"type": "m.login.dummy"}}
    return str(call("POST", "register", body=body)["access_token"])


def use() -> None:
    with ThreadPoolExecutor(CLIENTS) as pool:
        tokens = list(pool.map(register, range(CLIENTS)))
        room = call("POST", "createRoom", tokens[0], {"preset": "public_chat", "name": "Harbor"})["room_id"]
        list(pool.map(lambda token: call("POST", f"join/{room}", token, {}), tokens[1:]))

        def chat(token: str) -> None:
            for number in range(MESSAGES):
                text = f"{('Sailing ships', 'Steam engines')[number % 2]} arrived, {number}"
                call("PUT", f"rooms/{room}/send/m.room.message/{number}", token, {"msgtype": "m.text", "body": text})

        def read(token: str) -> None:
            assert list(call("GET", "sync", token)["rooms"]["join"]) == [room]
            events = call("GET", f"rooms/{room}/messages?dir=b&limit=1000", token)["chunk"]
            assert sum(event["type"] == "m.room.message" for event in events) == CLIENTS * MESSAGES
            call("POST", f"rooms/{room}/receipt/m.read/{events[0]['event_id']}", token, {})
            search = {"search_categories": {"room_events": {"search_term": "sailed ship"}}}
            found = call("POST", "search", token, search)["search_categories"]["room_events"]
            assert found["count"] == CLIENTS * MESSAGES // 2, found

        list(pool.map(chat, tokens))
        list(pool.map(read, tokens))
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not call("POST", "user_directory/search", tokens[0], {"search_term": "user1"})["results"]:
        assert time.monotonic() < deadline, "the user directory stayed empty"
        time.sleep(0.5)


def configure() -> None:
    connection = psycopg2.connect(os.environ["DATABASE_URL"])
    connection.autocommit = True
    connection.cursor().execute("CREATE DATABASE synapse ENCODING 'UTF8' LOCALE 'C' TEMPLATE template0")
    connection.close()
    settings = {
        "server_name": "matrix.test",
        "report_stats": False,
        "signing_key_path": "signing.key",
        "macaroon_secret_key": "made-up secret",
        "trusted_key_servers": [],
        "listeners": [
            {"port": PORT, "bind_addresses": ["127.0.0.1"], "type": "http", "resources": [{"names": ["client"]}]}
        ],
        "database": {"name": "psycopg2", "args": {"dbname": "synapse", "cp_min": 5, "cp_max": 10}},
        "enable_registration": True,
        "enable_registration_without_verification": True,
        "bcrypt_rounds": 4,
        "rc_message": UNLIMITED,
        "rc_registration": UNLIMITED,
    }
    Path("homeserver.yaml").write_text(json.dumps(settings))
    subprocess.run([*SERVER, "--generate-keys"], check=True)


def main() -> None:
    configure()
    log = Path("log")
    with log.open("w") as output, subprocess.Popen(SERVER, stdout=output, stderr=output) as process:
        try:
            deadline = time.monotonic() + WAIT_SECONDS_MAX
            while "Synapse now listening" not in log.read_text():
                assert process.poll() is None, "Synapse ended"
                assert time.monotonic() < deadline, "Synapse did not start"
                time.sleep(0.2)
            use()
        finally:
            process.terminate()
            lines = log.read_text().splitlines()
            print(*[line for line in lines if " - INFO - " not in line][-100:], sep="\n")
    assert not [line for line in lines if " - ERROR - " in line], "Synapse logged an error"
    print(f"{CLIENTS} users sent {CLIENTS * MESSAGES} messages to a room, synchronized and searched them")


main()
