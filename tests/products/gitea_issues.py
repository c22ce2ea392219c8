"""Gitea: it creates its tables, and several users make repositories, issues and pull requests at the same time."""

import base64
import getpass
import os
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import requests

CLIENTS, ISSUES, SECONDS_MAX = 4, 8, 300
PASSWORD = "made-up password"
SETTINGS = """
RUN_USER = {user}
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
[database]
DB_TYPE = postgres
HOST = {PGHOST}:{PGPORT}
NAME = {PGDATABASE}
USER = {PGUSER}
PASSWD = {PGPASSWORD}
[indexer]
ISSUE_INDEXER_TYPE = db
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
"""


def gitea(*arguments: str) -> list[str]:
    return ["gitea", "--work-path", str(Path.cwd()), "--config", str(Path("app.ini").resolve()), *arguments]


def use(address: str) -> None:
    def call(user: str, method: str, path: str, **body: Any) -> Any:
        reply = requests.request(
            method, f"{address}/api/v1{path}", json=body, auth=(user, PASSWORD), timeout=SECONDS_MAX
        )
        assert reply.ok, (path, reply.status_code, reply.text)
        return reply.json() if reply.content else None

    def work(user: str) -> None:
        own, shared = f"/repos/{user}/own", "/repos/boss/shared"
        account = {"email": f"{user}@example.test", "password": PASSWORD, "must_change_password": False}
        call("boss", "POST", "/admin/users", username=user, **account)
        call(user, "POST", "/user/repos", name="own", auto_init=True)
        label = call(user, "POST", f"{own}/labels", name="bug", color="#ff0000")["id"]
        call(user, "PUT", "/user/starred/boss/shared")
        for number in range(ISSUES):
            issue = call(user, "POST", f"{shared}/issues", title=f"Ship {number} of {user}", body="@boss")["number"]
            call(user, "POST", f"{shared}/issues/{issue}/comments", body="See #1")
            if number % 2:
                call(user, "PATCH", f"{shared}/issues/{issue}", state="closed")
        call(user, "POST", f"{own}/contents/a.txt", content=base64.b64encode(b"a").decode(), new_branch="topic")
        call(user, "POST", f"{own}/pulls", title="Add a", head="topic", base="main", labels=[label])
        deadline = time.monotonic() + SECONDS_MAX
        while not call(user, "GET", f"{own}/pulls/1")["mergeable"]:
            assert time.monotonic() < deadline
            time.sleep(0.2)
        call(user, "POST", f"{own}/pulls/1/merge", Do="merge")
        assert call(user, "GET", f"{own}/pulls/1")["merged"]
        assert len(call(user, "GET", f"{shared}/issues?state=all&q={user}")) == ISSUES
        assert call(user, "GET", f"/users/{user}/heatmap")
        for page in ("/explore/repos", f"/{user}?tab=activity", "/boss/shared/issues", f"/{user}/own/pulls/1"):
            requests.get(address + page, timeout=SECONDS_MAX).raise_for_status()
        call(user, "DELETE", own)

    call("boss", "POST", "/user/repos", name="shared")
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(work, [f"user{number}" for number in range(CLIENTS)]))
    issues = call("boss", "GET", "/repos/boss/shared/issues?state=all&limit=50")
    assert sorted([each["number"] for each in issues]) == list(range(1, CLIENTS * ISSUES + 1))
    assert call("boss", "GET", "/repos/boss/shared")["stars_count"] == CLIENTS


def main() -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    Path("app.ini").write_text(SETTINGS.format(user=getpass.getuser(), port=port, **os.environ))
    os.environ.update(NO_PROXY="127.0.0.1", USER=getpass.getuser())
    account = ("--username", "boss", "--password", PASSWORD, "--email", "boss@example.test", "--admin")
    for command in (("migrate",), ("admin", "user", "create", *account)):
        subprocess.run(gitea(*command), check=True)
    with Path("log").open("w") as log, subprocess.Popen(gitea("web"), stdout=log, stderr=log) as process:
        try:
            deadline = time.monotonic() + SECONDS_MAX
            while "Starting new Web server" not in Path("log").read_text():
                assert process.poll() is None
                assert time.monotonic() < deadline
                time.sleep(0.2)
            use(f"http://127.0.0.1:{port}")
        finally:
            process.kill()
            print(*[line for line in Path("log").read_text().splitlines() if "[I]" not in line], sep="\n")
    subprocess.run(gitea("doctor", "check", "--run", "check-db-consistency"), check=True)
    assert "pq:" not in Path("log").read_text()
    print(f"{CLIENTS} users wrote {ISSUES} issues each in one repository, and merged a pull request in their own")


if __name__ == "__main__":
    main()
