"""The web console does what it offers, in a real browser.

Method: operate each page in headless Chromium as a user would, and check the effects through another connection. Every
test also requires that the browser has logged no error. `Console.inspect` runs axe-core.
"""

from __future__ import annotations

import csv
import json
import re
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import datetime
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
import psycopg
import pytest
from psycopg import sql

from deploy.server.config import Config
from deploy.server.monitoring.metric_history import Point
from deploy.tools.cli.demo import load_shop
from frontend.wire.auth.access_keys import AccessKeys
from frontend.wire.auth.sigv4 import create_token
from tests.cluster.test_cluster_activity import make_leader
from tests.cluster.test_cross_region_locks import near_and_far, running
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, until
from tests.deploy.control.service.aws import Service
from tests.local_cluster import LocalCluster
from tests.server import Server

if find_spec("playwright"):  # Only the extra `release` has it, but every tier collects this file.
    from playwright.sync_api import Browser, expect

    from tests.frontend.http.browser import SHOP_QUERY, Console, chromium, program

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(not shutil.which("chromium"), reason="needs chromium"),
    pytest.mark.timeout(600),
    pytest.mark.xdist_group("console"),
]

MARKUP = "<img src=x onerror=alert(1)>"
Open = Callable[..., "Console"]


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as started:
        yield started


@pytest.fixture
def open_console(browser: Browser) -> Iterator[Open]:
    """Return a function that opens a URL. Its argument `failures` is a pattern for the requests that must fail."""
    opened: list[tuple[Console, str]] = []

    def open_url(url: str, failures: str = "$^") -> Console:
        opened.append((Console(browser, url), failures))
        return opened[-1][0]

    yield open_url
    for console, _ in opened:
        console.page.context.close()
    assert [text for console, failures in opened for text in console.errors if not re.search(failures, text)] == []


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as node:
        load_shop(node.data)
        yield node


@pytest.fixture
def console(server: Server, open_console: Open) -> Console:
    return open_console(url_of(server))


def url_of(server: Server) -> str:
    return f"http://localhost:{server.http_port}"


def execute(server: Server, text: str | sql.Composed) -> Any:
    """Run SQL in a new session, and return the first value of its result, if there is one."""
    with server.connect() as connection:
        cursor = connection.execute(text)
        return cursor.fetchall()[0][0] if cursor.description else None


def wait_for(server: Server, query: str) -> None:
    while not execute(server, query):
        time.sleep(0.05)


def next_second() -> str:
    """Wait until a whole second has begun and ended, and return it as the browser's local time."""
    time.sleep(1)
    point = datetime.now(ZoneInfo("Asia/Kolkata")).strftime("%Y-%m-%dT%H:%M:%S")
    time.sleep(1)
    return point.removesuffix(":00")  # the normal form of a datetime-local value


SLEEPING = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query = 'SELECT pg_sleep(500)'"


# ── Query ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_query_and_plan(server: Server, console: Console) -> None:
    console.click("products")
    console.shows("numeric(10,2)")
    console.inspect("query-empty")
    expect(console.run(SHOP_QUERY)).to_contain_text("20 rows")
    expect(console.page.get_by_role("gridcell").first).to_have_text(execute(server, SHOP_QUERY))
    console.inspect("query")
    expect(console.run(SHOP_QUERY, "Explain")).to_contain_text(re.compile("Total DPU.*Sort.*on products", re.S))
    expect(console.run(SHOP_QUERY, "Analyze")).to_contain_text(re.compile(r"20 rows \(.*s · cost \d"))
    console.inspect("query-plan")
    for button in ("Explain", "Analyze"):
        expect(console.run("DELETE FROM order_items", button)).to_contain_text("(Delete)")
        expect(console.run("SELECT 1; COMMIT; DELETE FROM order_items", button)).to_contain_text("one statement")
    assert execute(server, "SELECT count(*) FROM order_items") > 0
    console.click("Show rows of customers")
    console.shows("100 rows")
    expect(console.run("SELECT $1")).to_contain_text("cannot supply parameters")


def test_control_characters_and_long_values(console: Console) -> None:
    console.click("orders")
    name = console.page.locator(".columns").get_by_text("created_at")
    assert name.evaluate("name => name.scrollWidth <= name.clientWidth")
    console.run(r"SELECT E'line one\nline two', E'\nhidden\t\x01', '', repeat('x', 201)")
    console.has_cells(r"line one\nline two", r"\nhidden\t\u0001", "", "x" * 200 + "…")
    console.page.get_by_role("gridcell").first.click()
    assert console.find("group", "Value").text_content() == "line one\nline two"
    console.inspect("query-control-characters")
    console.run("SELECT " + "1 + " * 100 + "1")
    assert console.page.locator(".cm-scroller").evaluate("editor => editor.scrollWidth <= editor.clientWidth")


def test_completion_and_error_position(console: Console) -> None:
    editor, keyboard = console.find("textbox", "SQL"), console.page.keyboard
    console.shows("customers")
    for typed, offered in (("SELECT * FROM custo", "customers"), (" WHERE countr", "country")):
        keyboard.type(typed)
        expect(console.page.get_by_role("option", name=offered)).to_be_visible()
        console.page.wait_for_timeout(200)  # CodeMirror ignores keys just after the list has opened
        keyboard.press("Tab")
    expect(editor).to_have_text("SELECT * FROM customers WHERE country")
    expect(console.run("TABLE products ORDER BY id DESC")).to_contain_text("20 rows")
    expect(console.page.get_by_role("listbox")).to_have_count(0)
    for button in ("Run", "Explain"):
        expect(console.run("SELECT '😀😀é',\n  nme FROM products", button)).to_contain_text("42703")
        expect(console.page.locator(".cm-lintRange-error")).to_have_text("nme")
    console.inspect("query-error")
    editor.press("Control+a")
    keyboard.insert_text("SELECT 1;\nSELECT 2, nope")
    keyboard.press("Shift+Home")
    keyboard.press("Control+Enter")
    expect(console.page.locator(".cm-lintRange-error")).to_have_text("nope")


def test_completion_does_not_insert_sql(console: Console) -> None:
    console.run('CREATE TABLE "planted"";select 1;--" (); CREATE TABLE planted_plain ()')
    console.shows("planted_plain")
    console.find("textbox", "SQL").press("Control+a")
    console.page.keyboard.type("SELECT * FROM planted")
    expect(console.page.get_by_role("option", name="planted")).to_have_text(["planted_plain"])
    console.run('DROP TABLE "planted"";select 1;--", planted_plain')


def test_scripts_transactions_and_cancel(server: Server, console: Console) -> None:
    console.run("CREATE TABLE note (id int PRIMARY KEY); DO $$BEGIN RAISE NOTICE 'hello'; END$$; SELECT 7")
    console.has_cells("7")
    console.shows("NOTICE: hello")
    expect(console.find("button", "note")).to_be_visible()
    console.run("BEGIN; INSERT INTO note VALUES (1)")
    console.visit("Usage")
    console.visit("Query")
    assert execute(server, "SELECT count(*) FROM note") == 0
    console.click("Commit")
    wait_for(server, "SELECT count(*) FROM note")

    console.start("SELECT pg_sleep(500)")
    wait_for(server, SLEEPING)
    console.click("Cancel")
    console.shows("57014")
    for text in ("COPY note FROM STDIN", "COPY note FROM STDIN; SELECT 1"):
        expect(console.run(text)).to_contain_text("the console cannot send data")
    console.run("COPY note TO STDOUT")
    console.has_cells("1")

    console.run("BEGIN; DELETE FROM note")
    execute(server, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE state = 'idle in transaction'")
    wait_for(server, "SELECT count(*) = 0 FROM pg_stat_activity WHERE state = 'idle in transaction'")
    expect(console.run("INSERT INTO note VALUES (2)")).to_contain_text(re.compile("08006|57P01"))
    console.run("TABLE note")
    console.has_cells("1")

    console.run("CREATE ROLE keeper PASSWORD 'hunter2'")
    assert "hunter2" not in console.page.evaluate("JSON.stringify(localStorage)")
    console.click("Recent")
    console.inspect("query-recent")
    console.page.get_by_role("button", name="COPY note TO STDOUT").click()
    expect(console.find("textbox", "SQL")).to_have_text("COPY note TO STDOUT")


def test_time_travel(server: Server, console: Console) -> None:
    execute(server, "CREATE TABLE counter AS SELECT 1 AS n")
    point = next_second()
    console.run("WITH changed AS (UPDATE counter SET n = n + 1 RETURNING n) TABLE changed")
    console.find("slider", "As of").hover()
    expect(console.find("slider", "As of")).to_have_attribute("min", re.compile(r"^([1-9]|1\d|20)$"))
    console.fill({"As of": "21"})
    console.shows("25006")
    console.fill({"As of": "22"})
    console.run("TABLE counter")
    console.has_cells("2")
    console.fill({"Exact time": point})
    console.has_cells("1")
    console.inspect("query-past")
    expect(console.run("DELETE FROM counter")).to_contain_text("25006")
    console.run("TABLE counter")
    console.fill({"Exact time": "2020-01-01T00:00"})
    console.shows('Relation "counter" does not exist')
    console.fill({"Exact time": ""})
    console.has_cells("2")
    console.find("slider", "As of").press("Home")
    console.shows("AS OF SYSTEM TIME interval")
    console.run("SELECT count(*) FROM products")
    console.has_cells("20")
    console.fill({"Exact time": point})
    console.run("TABLE counter")
    console.find("slider", "As of").press("End")
    console.has_cells("2")


def download(console: Console) -> Path:
    with console.page.expect_download() as started:
        console.click("Download CSV")
    return started.value.path()


def test_many_rows(console: Console) -> None:
    result = console.run("SELECT n, md5(n::text) FROM generate_series(1, 100000) AS n")
    expect(result).to_contain_text("100,000 rows")
    expect(result).not_to_contain_text("Only the first")
    for key in ("End", "ArrowUp"):
        console.find("grid", "Rows").press(key)
    expect(console.find("group", "Value")).to_have_text("99999")
    expect(console.find("gridcell", "99999")).to_be_in_viewport()
    assert console.page.get_by_role("row").count() < 100
    console.inspect("query-many-rows")
    with download(console).open(encoding="utf-8-sig") as file:
        assert [row[0] for row in csv.reader(file)] == ["n", *map(str, range(1, 100_001))]
    for text in ("SELECT generate_series(1, 1e15::int8)", "SELECT 1; SELECT generate_series(1, 100001)"):
        expect(console.run(text)).to_contain_text("Only the first 100,000 rows")
    console.run("SELECT repeat('é', 2000000) || 'end'")
    console.find("grid", "Rows").press("Home")
    assert console.find("group", "Value").text_content() == "é" * 2_000_000 + "end"


def test_csv(console: Console) -> None:
    console.run(
        r"""SELECT 9007199254740993 AS "=name", -1.10 AS n, NULL AS z, '' AS e, E'a,"b"\né' AS t, '=1+1' AS f,
        E'\t@x' AS g, '''-x' AS h, '''tis' AS i"""
    )
    assert download(console).read_bytes().decode("utf-8-sig") == (
        '"\'=name","n","z","e","t","f","g","h","i"\r\n'
        '"9007199254740993","-1.10",,"","a,""b""\né","\'=1+1","\'\t@x","\'\'-x","\'tis"\r\n'
    )
    console.shows("4 values in the file got a leading apostrophe")


# ── the other pages of a node ───────────────────────────────────────────────────────────────────────────────────────


def test_markup_in_names_and_values(server: Server, console: Console) -> None:
    name = sql.Identifier(MARKUP)
    with server.connect(application_name=MARKUP) as other:
        other.execute(sql.SQL('CREATE TABLE {0} ({0} text PRIMARY KEY, "__proto__" int)').format(name))
        other.execute(sql.SQL("INSERT INTO {} VALUES ({}, 1)").format(name, MARKUP))
        console.click("Reload the tables")
        console.click(f"Show rows of {MARKUP}")
        console.has_cells(MARKUP, "1")
        expect(console.find("columnheader", MARKUP)).to_be_visible()
        for button in ("Explain", "Run"):
            expect(console.run(f"""SELECT "{MARKUP}"::int FROM "{MARKUP}" """, button)).to_contain_text(MARKUP)
        for page in ("Activity", "History", "Usage"):
            console.visit(page)
            expect(console.page.locator(".page")).to_contain_text(MARKUP)
            assert console.page.locator("main img").count() == 0
    with pytest.raises(Exception, match="TrustedHTML"):
        console.page.evaluate("markup => document.body.innerHTML = markup", MARKUP)
    console.errors = [text for text in console.errors if "TrustedHTML" not in text]


def test_markup_in_statements_roles_errors_and_metadata(server: Server, console: Console) -> None:
    name = sql.Identifier(f"role {MARKUP}")
    execute(server, sql.SQL("CREATE ROLE {} SUPERUSER LOGIN").format(name).as_string())
    with server.connect(user=f"role {MARKUP}") as other:
        other.execute("SELECT set_config('boreal.metadata', %s, false)", [json.dumps({"why": MARKUP})])
        other.execute(f"UPDATE products SET stock = stock + 1 WHERE id = 1 /* {MARKUP} */".encode())
        raised = f"DO $$BEGIN RAISE NOTICE '{MARKUP}'; RAISE 'x' USING DETAIL = '{MARKUP}', HINT = '{MARKUP}'; END$$"
        expect(console.run(raised)).to_contain_text(MARKUP)
        assert console.page.locator("main img").count() == 0
        for page, text in (("Activity", f"/* {MARKUP} */"), ("History", f'"why": "{MARKUP}"')):
            console.visit(page)
            console.shows(text)
            console.shows(f"role {MARKUP}")
            assert console.page.locator("main img").count() == 0


def test_the_search_path_applies_only_to_the_editor(open_console: Open) -> None:
    with Server() as server:
        execute(server, "CREATE TABLE pg_stat_activity AS SELECT 'planted' AS trap")
        execute(server, "ALTER ROLE postgres SET search_path = public, pg_catalog")
        console = open_console(url_of(server))
        console.run("TABLE pg_stat_activity")
        console.has_cells("planted")
        console.visit("Activity")
        expect(console.find("group", "Sessions")).to_contain_text("boreal console")
        console.page.close()


def test_activity(server: Server, console: Console) -> None:
    update = "UPDATE products SET stock = stock + 1 WHERE id = 3"
    with (
        ThreadPoolExecutor() as threads,
        server.connect(application_name="billing") as holder,
        server.connect(application_name="shop") as waiter,
    ):
        waiter.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE products")
        holder.execute(update)
        with pytest.raises(psycopg.errors.SerializationFailure):
            waiter.execute(f"{update}; COMMIT")
        waiter.execute("ROLLBACK")
        holder.execute("CREATE INDEX ASYNC by_country ON customers (country)")
        holder.execute(f"BEGIN; {update}")
        process = waiter.info.backend_pid
        waiting = threads.submit(waiter.execute, update)
        try:
            console.visit("Cluster")
            console.shows("Sessions of this node that wait for a lock: 1.")
            console.inspect("cluster-lock-wait")
            console.visit("Activity")
            expect(console.find("group", "Lock waits")).to_contain_text(
                re.compile(f"{process} shop.*row.*{holder.info.backend_pid} billing", re.S)
            )
            expect(console.find("group", "Conflicts")).to_contain_text('public.products{"id": 3}1shopbilling')
            expect(console.find("group", "Statements")).to_contain_text("UPDATE products SET stock")
            assert execute(server, "SELECT count(*) FROM pg_stat_statements WHERE query LIKE '/* boreal console */%'")
            expect(console.find("group", "Statements")).not_to_contain_text(re.compile("pg_class|pg_has_role"))
            expect(console.find("group", "Jobs")).to_contain_text(re.compile("by_country.*completed"))
            console.inspect("activity")
            console.find("region", "Jobs").scroll_into_view_if_needed()
            console.inspect("activity-end")
            console.click(f"Cancel the statement of {process}")
            assert isinstance(waiting.exception(), psycopg.errors.QueryCanceled)
            console.click(f"End session {holder.info.backend_pid}")
            console.click("End the session")
            expect(console.find("group", "Sessions")).not_to_contain_text("billing")
        finally:
            holder.close()


def test_activity_shows_all_regions(open_console: Open, tmp_path: Path) -> None:
    update = "UPDATE orders SET status = 'paid' WHERE id = 1"
    with running(tmp_path) as cluster, ThreadPoolExecutor() as threads:
        [here], [there] = near_and_far(cluster)
        with (
            closing(psycopg.connect(here.dsn, autocommit=True, application_name="shop")) as waiter,
            closing(psycopg.connect(there.dsn, autocommit=True, application_name="billing")) as holder,
        ):
            waiter.execute("CREATE TABLE orders (id serial PRIMARY KEY, status text)")
            for session in (waiter, holder) * 3:
                session.execute("INSERT INTO orders (status) VALUES ('new')")
                session.execute(update)
            holder.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE orders")
            waiter.execute(update)
            with pytest.raises(psycopg.errors.SerializationFailure):
                holder.execute(f"{update}; COMMIT")
            holder.execute("ROLLBACK")
            holder.execute("SELECT count(*), pg_sleep(2) FROM orders")
            holder.execute("BEGIN")
            holder.execute(update)
            waiting = threads.submit(waiter.execute, update)

            console = open_console(here.url)
            console.visit("Activity")
            blocked = f"shop in {here.region}.*{holder.info.backend_pid} billing in {there.region}.*idle in transaction"
            expect(console.find("group", "Lock waits")).to_contain_text(re.compile(blocked, re.S))
            slow = console.find("group", "Slowest statements").get_by_role("row").filter(has_text="pg_sleep")
            expect(slow).to_contain_text(there.region)
            expect(console.find("group", "Statements")).to_contain_text(re.compile(r"Waits for other.*s commit", re.S))
            expect(console.find("group", "Conflicts")).to_contain_text(f'{{"id": 1}}1billing{there.region}shop')
            console.inspect("activity-regions")
            for name, card in (("statements", "Statements by cost"), ("end", "Jobs")):
                console.find("region", card).evaluate("card => card.scrollIntoView()")
                console.inspect(f"activity-regions-{name}")

            console.click(f"End session {holder.info.backend_pid}")
            console.click("End the session")
            waiting.result()

        make_leader(cluster, here)
        cluster.kill(there.name)
        console.shows(f'This page is incomplete: node "{there.name}" did not answer.')
        console.find("heading", "Activity").scroll_into_view_if_needed()
        console.inspect("activity-missing-node")
        console.page.close()


def test_history_and_undo(server: Server, console: Console) -> None:
    execute(server, "CREATE TABLE account (id int PRIMARY KEY, owner text, balance int8)")
    execute(server, "INSERT INTO account VALUES (1, 'alice', 9007199254740993), (2, 'bob', 20)")
    console.visit("History")
    console.shows("public.account")
    execute(server, "SET application_name = 'billing'; UPDATE account SET balance = 0")
    newest = console.page.get_by_role("article").first
    expect(newest).to_contain_text(re.compile(r"billing.*9007199254740993\s*→\s*0", re.S))
    console.inspect("history")
    console.click("Undo…")
    console.shows("UPDATE public.account")
    console.inspect("history-undo")
    console.click("Undo the transaction")
    expect(newest).to_contain_text("undo_of")
    assert execute(server, "SELECT array_agg(balance ORDER BY id) FROM account") == [9007199254740993, 20]

    console.click("Undo…")
    console.shows("UPDATE public.account")
    execute(server, "UPDATE account SET balance = 21 WHERE id = 2")
    console.click("Undo the transaction")
    console.shows("55000")
    console.click("Cancel")
    assert execute(server, "SELECT array_agg(balance ORDER BY id) FROM account") == [9007199254740993, 21]

    console.find("combobox", "Table").select_option(label="public.account")
    expect(console.page.locator(".change")).to_have_count(8)
    console.click('{"id": 1}')
    expect(console.page.locator(".change")).to_have_count(3)
    console.fill({"Row": "id=2"})
    console.page.keyboard.press("Enter")
    expect(console.page.locator(".change")).to_have_count(4)
    console.page.get_by_role("button", name="Undo…").last.click()
    console.shows("public.account (id)=(2)")
    console.shows("Click a row's key")
    console.inspect("history-refusal")
    console.click("Close")

    console.fill({"Row": ""})
    console.page.keyboard.press("Enter")
    execute(server, "INSERT INTO account SELECT generate_series(100, 400)")
    expect(newest).to_contain_text(re.compile("Show more changes.*at least 200 changes, and may have many more"))
    console.click("Show older changes")
    expect(console.page.locator(".change")).to_have_count(8)

    execute(server, "CREATE TABLE ordered (longest int, b int); INSERT INTO ordered VALUES (1, 2)")
    console.page.reload()
    expect(newest.get_by_role("term")).to_have_text(["longest", "b"])

    execute(server, "DROP TABLE ordered")
    expect(newest).to_contain_text(re.compile(r"drop\s*public.ordered\s*table"))
    console.inspect("history-ddl")
    console.click("Undo…")
    console.shows("RESTORE TABLE public.ordered")
    console.click("Undo the transaction")
    expect(newest).to_contain_text(re.compile("undo_of.*create.*insert", re.S))
    assert execute(server, "SELECT b FROM ordered") == 2


def test_usage(server: Server, console: Console) -> None:
    with server.connect(application_name="reports") as other:
        other.execute("CREATE TABLE report AS SELECT * FROM order_items")
    total = execute(server, "SELECT sum(total_dpu) FROM sys.usage WHERE application = 'reports'")
    console.visit("Usage")
    row = console.page.get_by_role("row").filter(has_text="reports")
    expect(row).to_contain_text(f"{Decimal(f'{total * 8 / 1e6:.3g}'):f} USD")
    tile, *cells = console.page.locator(".tiles > :first-child dd, tbody td.wide + td").all_inner_texts()
    assert int(tile.replace(",", "")) == sum(int(cell.replace(",", "")) for cell in cells)
    console.inspect("usage")
    console.fill({"One million DPUs": "1000000", "Currency": "EUR"})
    console.find("combobox", "Period").select_option("Last 7 days")
    expect(row).to_contain_text(f"{total:.2f} EUR" if total >= 1 else f"{total:.3g} EUR")


def test_a_role_without_privileges(open_console: Open) -> None:
    with Server() as server:
        execute(server, "CREATE TABLE salary (id int PRIMARY KEY); INSERT INTO salary VALUES (4711)")
        execute(server, "CREATE ROLE guest LOGIN PASSWORD 'sésame'; ALTER ROLE postgres PASSWORD 'open'")
        server.stop()
        server.settings["authentication"] = "scram"
        server.start()
        console = open_console(url_of(server))
        console.sign_in({"Role": "guest", "Password or token": "wrong"})
        console.shows("28P01")
        console.inspect("sign-in")
        console.sign_in({"Password or token": "sésame"})
        expect(console.find("button", "salary")).to_have_attribute("title", "Your role may not read public.salary")
        expect(console.run("TABLE salary")).to_contain_text("Permission denied for table salary")
        with server.connect(password="open") as other:
            other.execute("SELECT 4711")
            for page, text in {
                "Cluster": "Healthy",
                "Activity": "<insufficient privilege>",
                "History": "no table on which guest has the privileges SELECT and HISTORY",
                "Usage": "sees only its own usage",
            }.items():
                console.visit(page)
                console.shows(text)
                console.inspect(f"guest-{page.lower()}")
                expect(console.page.locator(".page").get_by_role("alert")).to_have_count(0)
                expect(console.page.locator(".page")).not_to_contain_text("SELECT 4711")
        assert "sésame" not in json.dumps(console.page.context.storage_state(), ensure_ascii=False)
        console.click("Use the dark theme")
        console.page.reload()
        expect(console.page.locator("html")).to_have_attribute("data-theme", "dark")
        console.click("Sign out")
        assert "sésame" not in console.page.evaluate("JSON.stringify(sessionStorage)")
        console.page.close()


def test_no_password_is_sent_over_an_insecure_connection(browser: Browser) -> None:
    with Server(http_allowed_hosts="db.test", authentication="scram") as server:
        other = browser.browser_type.launch(executable_path=program(), args=["--host-resolver-rules=MAP * 127.0.0.1"])
        with closing(other):
            console = Console(other, f"http://db.test:{server.http_port}")
            sockets: list[object] = []
            console.page.on("websocket", lambda socket: sockets.append(socket))
            console.sign_in({"Password or token": "secret"})
            console.shows("requires https://")
            assert sockets == []


def test_the_charts_open_with_the_last_hour(console: Console) -> None:
    points = [Point(5000 * step, 0, 11 if step < 360 else 22, 0, 0, 1 + step % 7, 9) for step in range(720)]
    console.page.route(re.compile(r"/metrics\?history"), lambda route: route.fulfill(body=msgspec.json.encode(points)))
    console.visit("Cluster")
    chart = console.find("group", "Throughput")
    expect(chart).to_contain_text("06:29:55This node22")
    chart.locator(".u-over").hover(position={"x": 2, "y": 20})
    expect(chart).to_contain_text(re.compile(r"05:30:\d\dThis node11"))
    console.inspect("cluster-hour")


def test_regions_roles_and_ranges(tmp_path: Path, open_console: Open) -> None:
    cluster = LocalCluster.make(tmp_path, regions=1, witness=False, gateways=1, storage_nodes=1)
    names = ["g1", "n1", "s1"]
    try:
        for name in names:
            cluster.start(name)
        cluster.wait_until_ready(names)
        for name in ("s1", "n1", "g1"):
            console = open_console(f"{cluster.node(name).url}/#cluster", "net::ERR_")
            region = console.find("group", f"Region {cluster.node(name).region}")
            expect(region.locator("strong")).to_have_text(names)
            expect(region.locator(".badge")).to_have_text(["gateway", "leader", "storage node"])
            expect(console.find("img", "1 of 1 range")).to_contain_text("serving")
        cluster.kill("s1")
        expect(console.find("img", "1 of 1 range")).to_contain_text("unreachable")
        console.inspect("cluster-roles")
        cluster.kill("n1")
        console.shows("No member has reported its state")
    finally:
        cluster.stop()


def test_the_documentation_is_searchable_on_disk(tmp_path: Path, open_console: Open) -> None:
    subprocess.run(
        [sys.executable, "-m", "mkdocs", "build", "-qd", tmp_path], cwd=Path(__file__).parents[3], check=True
    )
    site = open_console(f"{tmp_path.as_uri()}/search.html?q=console")
    expect(site.page.locator("#mkdocs-search-results")).to_contain_text("The web console")


def test_the_leader_is_killed(tmp_path: Path, open_console: Open) -> None:
    cluster = LocalCluster.make(tmp_path)
    names = [node.name for node in cluster.nodes]
    try:
        for name in names:
            cluster.start(name)
        cluster.wait_until_ready(names)
        old = cluster.node_for_clients()
        new = cluster.node("n2" if old.name == "n1" else "n1")
        on_old, on_new = open_console(f"{old.url}/#cluster", "net::ERR_"), open_console(f"{new.url}/#cluster")
        expect(on_new.find("group", old.name)).to_contain_text("leader")
        for node in cluster.nodes:
            expect(on_new.find("heading", node.region)).to_be_visible()
        with psycopg.connect(new.dsn, autocommit=True) as client:
            client.execute("CREATE TABLE t (n int)")
            median = on_new.find("group", "Commit latency").get_by_role("row", name=re.compile(r"Median.*\d"))
            while not median.count():
                client.execute("INSERT INTO t VALUES (1)")
        on_old.inspect("cluster")

        cluster.kill(old.name)
        expect(on_new.find("group", new.name)).to_contain_text("leader")
        expect(on_new.find("group", old.name)).to_contain_text("unreachable")
        on_new.shows("One more failure will lose quorum")
        on_new.inspect("cluster-degraded")
        on_old.shows("The server does not respond")
        on_old.inspect("cluster-lost")
        on_witness = open_console(cluster.node("n3").url)
        on_witness.shows("cannot be reached from this node")

        cluster.start(old.name)
        expect(on_new.find("group", old.name)).to_contain_text("connected")
        for console in (on_old, on_new, on_witness):
            expect(console.page.get_by_role("alert")).to_have_count(0)
        on_old.page.close()
        on_witness.page.close()

        expect(on_new.find("region", "This node")).to_contain_text(re.compile(r"\d .iB free of \d"))
        for name in (old.name, "n3"):
            cluster.kill(name)
        severe = on_new.page.locator(".notice:nth-child(-n + 3).bad")
        expect(severe).to_contain_text(["has no leader", "is not ready", "cannot accept writes"])
        expect(on_new.find("group", old.name).locator(".badge")).to_have_text("unreachable")
        on_new.inspect("cluster-outage")
        on_new.page.close()
    finally:
        cluster.stop()


# ── Tables ────────────────────────────────────────────────────────────────────────────────────────────────────────────

PARTS = """
    CREATE SCHEMA depot; CREATE TABLE depot.bin (id int PRIMARY KEY); INSERT INTO depot.bin VALUES (1);
    CREATE TABLE depot."Part;" (
        id int GENERATED ALWAYS AS IDENTITY, code varchar(9) COLLATE "C", "a ""note" text DEFAULT 'none', data json,
        bin int REFERENCES depot.bin, twice int GENERATED ALWAYS AS (bin * 2) STORED, is_new bool DEFAULT true,
        PRIMARY KEY (id, code), CHECK (code <> ''));
    CREATE INDEX by_bin ON depot."Part;" (bin) WHERE is_new"""
OTHER_KINDS = """
    CREATE EXTENSION citext; CREATE TYPE depot.size AS ENUM ('s');
    CREATE TABLE depot.stock (tag char(3), name citext, size depot.size, at timestamptz, weight real, list int[],
        PRIMARY KEY (tag, name, size, at, weight)) PARTITION BY LIST (tag);
    CREATE TABLE depot.rest PARTITION OF depot.stock DEFAULT; CREATE VIEW depot.recent AS TABLE depot.stock;
    INSERT INTO depot.stock VALUES ('x', 'Ab', 's', now(), 0.1, '{1,NULL}')"""


def test_the_page_of_a_table(server: Server, console: Console) -> None:
    console.click("Open the page of orders")
    console.shows("1 to 50.")
    console.inspect("table")
    console.click("Next")
    expect(console.find("group", "Rows").get_by_role("cell").first).to_have_text("51")
    console.fill({"Condition": "id = 7 -- one"})
    console.click("Find")
    console.shows("1 to 1.")
    console.inspect("table-structure")
    console.find("region", "Foreign keys").get_by_role("button", name="public.customers").click()
    expect(console.find("region", "Referenced by")).to_contain_text("public.orders")

    execute(server, PARTS)
    console.click("Reload the tables")
    console.click("Part;")
    expect(console.find("region", "Indexes")).to_contain_text("by_bin")
    definition = console.find("region", "Definition").locator("pre").inner_text()
    assert all(text in definition for text in ('"C"', "CHECK", "REFERENCES depot.bin(id)", "WHERE is_new"))
    execute(server, f'DROP TABLE depot."Part;"; {definition}')  # the rest shows that the definition is complete
    console.page.reload()

    def save(button: str = "Save") -> object:
        console.click(button)
        expect(console.page.get_by_role("dialog")).to_have_count(0)
        return execute(server, 'SELECT array_agg(t::text ORDER BY id) FROM ONLY depot."Part;" t')

    console.click("Add row")
    console.fill({"code": "it's", "bin": "2", "data": "[]"})
    console.click("Save")
    console.shows("23503")
    console.inspect("table-edit")
    console.fill({"bin": "1"})
    assert save() == ["(2,it's,none,[],1,2,t)"]
    execute(server, 'CREATE TABLE depot.child () INHERITS (depot."Part;")')
    execute(server, "INSERT INTO depot.child (id, code, data, bin) VALUES (2, 'it''s', '[]', 1)")
    console.click("Edit")
    console.fill({'a "note': "", "code": "b"})
    console.find("checkbox", "bin is NULL").check()
    assert save() == ['(2,b,"",[],,,t)']
    assert execute(server, "SELECT code FROM depot.child") == "it's"

    expect(console.find("cell", "b")).to_be_visible()
    console.click("Delete")
    execute(server, """UPDATE depot."Part;" SET data = '[42]'""")
    console.click("Delete the row")
    console.shows("The row was not changed")
    console.click("Cancel")
    console.shows("[42]")
    console.click("Delete")
    assert save("Delete the row") is None

    execute(server, OTHER_KINDS)
    console.click("Reload the tables")
    for name, text in {"recent": "CREATE VIEW", "rest": "ATTACH PARTITION", "stock": "PARTITION BY LIST (tag)"}.items():
        console.click(name)
        console.shows(text)
        expect(console.find("cell", "Ab")).to_be_visible()
        expect(console.find("button", "Edit")).to_have_count(int(name != "recent"))
    console.click("Delete")
    execute(
        server,
        """CREATE FUNCTION depot.trap(depot.size) RETURNS text LANGUAGE plpgsql AS 'BEGIN ASSERT false; END';
        CREATE CAST (depot.size AS text) WITH FUNCTION depot.trap AS IMPLICIT""",
    )
    console.click("Delete the row")
    console.shows("42725")  # The cast makes the type's equality ambiguous, but it must not run.
    execute(server, "DROP CAST (depot.size AS text); CREATE CAST (depot.size AS text) WITH FUNCTION depot.trap")
    save("Delete the row")
    assert execute(server, "SELECT count(*) FROM depot.stock") == 0
    execute(server, "DROP SCHEMA depot CASCADE; DROP EXTENSION citext")


def test_a_table_offers_only_what_the_role_may_do(server: Server, console: Console) -> None:
    execute(server, "CREATE ROLE browser LOGIN; GRANT SELECT (id, name) ON products TO browser")
    console.click("Sign out")
    console.sign_in({"Role": "browser"})
    console.click("Open the page of products")
    expect(console.find("group", "Rows").get_by_role("columnheader")).to_have_text(["id", "name"])
    expect(console.find("button", "Add row")).to_have_count(0)
    console.click("orders")
    console.shows("Your role may not read them")


# ── the dsql profiles and `boreal serve` ────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("profile", ["dsql", "dsql-strict"])
def test_dsql_profiles(profile: str, open_console: Open) -> None:
    with Server(profile=profile) as server:
        [key] = AccessKeys(server.data / "access-keys.json").all()
        console = open_console(url_of(server))
        console.sign_in({"Access key ID": key.id, "Secret access key": "wrong"})
        console.shows("signature we calculated does not match")
        console.inspect(f"{profile}-sign-in")
        console.sign_in({"Secret access key": key.secret})
        console.run("CREATE TABLE t (id int PRIMARY KEY)")
        expect(console.run("INSERT INTO t VALUES (1)", "Analyze")).to_contain_text("Write DPU")
        console.run("INSERT INTO t VALUES (2)")
        expect(console.find("slider", "As of")).to_have_count(int(profile == "dsql"))
        console.start("SELECT pg_sleep(500)")
        wait_for(server, SLEEPING)
        console.click("Cancel")
        console.shows("57014")
        wait_for(server, f"SELECT ({SLEEPING}) = 0")

        console.click("Sign out")
        console.click("Paste a token instead")
        token = create_token(key.id, key.secret, "us-east-1", Config().endpoint_name, "DbConnectAdmin")
        console.sign_in({"Token": token})
        console.run("TABLE t")
        console.has_cells("2")
        for page, text in {"Cluster": "Journal", "Activity": "No jobs", "Usage": "Stored now"}.items():
            console.visit(page)
            console.shows(text)
            expect(console.page.get_by_role("alert")).to_have_count(0)
        console.visit("History")
        console.click("Undo…")
        console.click("Undo the transaction")
        console.shows("was undone")
        assert execute(server, "SELECT count(*) FROM t") == 0
        execute(server, "INSERT INTO t VALUES (3)")
        console.visit("Tables")
        console.click("t")
        console.click("Edit")
        console.fill({"id": "4"})
        console.click("Save")
        expect(console.find("cell", "4")).to_be_visible()
        console.page.close()


def test_clusters(tmp_path: Path, open_console: Open) -> None:
    with Service(tmp_path) as service:
        console = open_console(service.addresses.api_url, "status of 403")
        console.sign_in({"Access key ID": service.key.id, "Secret access key": "wrong"})
        console.shows("The secret access key is wrong")
        console.sign_in({"Secret access key": service.key.secret})
        console.shows("No clusters yet")
        console.visit("Query")
        console.shows("No cluster is open")
        console.visit("Clusters")
        console.click("Create cluster")
        console.fill({"Name": "shop"})
        console.click("Create")
        console.shows("Connect to shop")
        console.click("Close")
        expect(console.page.get_by_role("dialog")).to_have_count(0)
        console.click("Open")
        console.click("Open")
        console.run("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        point = next_second()
        console.run("UPDATE t SET n = 2 RETURNING current_setting('transaction_isolation')")
        console.has_cells("read committed")
        console.start("SELECT pg_sleep(500)")
        [listed] = service.client().list_clusters()["clusters"]
        with service.connect(service.client().get_cluster(identifier=listed["identifier"])) as other:
            while other.execute(SLEEPING).fetchall() != [(1,)]:
                time.sleep(0.05)
        console.click("Cancel")
        console.shows("57014")
        console.visit("History")
        console.shows("public.t")
        console.visit("Cluster")
        console.shows("Commit latency")

        console.visit("Clusters")
        console.click("Connect")
        console.shows(f"{listed['identifier']}.dsql.us-east-1.on.aws")
        console.page.context.grant_permissions(["clipboard-read", "clipboard-write"])
        console.click("Copy")
        console.shows("Copied")
        with psycopg.connect(console.page.evaluate("navigator.clipboard.readText()")) as owner:
            assert owner.execute("TABLE t").fetchall() == [(2,)]
            expect(console.page.locator("body")).not_to_contain_text(owner.info.password)
        console.inspect("clusters-connect")
        console.click("Close")
        console.click("Branch")
        console.fill({"Name": "earlier", "Point in time": point})
        console.inspect("clusters-branch")
        console.click("Create")
        copy = console.page.get_by_role("row").filter(has_text="earlier")
        expect(copy).to_contain_text(re.compile("Branch of shop.*(active|asleep)"))
        console.inspect("clusters")
        copy.get_by_role("button", name="Open").click()
        console.click("Open")
        console.shows("admin on earlier")
        console.run("TABLE t")
        console.has_cells("1")

        console.visit("Clusters")
        expect(copy.get_by_role("button", name="Delete")).to_be_disabled()
        copy.get_by_role("button", name="Turn off").click()
        copy.get_by_role("button", name="Delete").click()
        console.inspect("clusters-delete")
        console.click("Delete the cluster")
        expect(console.page.locator("tbody tr")).to_have_text([re.compile("^shop")])
        expect(console.page.locator("body")).not_to_contain_text("earlier")
        until(lambda: service.client().list_clusters()["clusters"] == [listed])
        console.page.close()


def test_bill(tmp_path: Path, open_console: Open) -> None:
    with Service(tmp_path) as service:
        with service.connect(service.client().create_cluster(tags={"Name": "shop"})) as session:
            session.execute("CREATE TABLE t AS SELECT repeat('x', 10000) FROM generate_series(1, 2000)")
        until(lambda: any(each["stored_bytes"] for each in service.call("GetBill")["accounts"]))
        console = open_console(service.addresses.api_url)
        console.sign_in({"Access key ID": service.key.id, "Secret access key": service.key.secret})
        console.visit("Bill")
        console.shows("100,000 DPUs")
        console.shows("shop")
        console.inspect("bill")
        with console.page.expect_download() as saved:
            console.page.get_by_role("button", name="CSV", exact=True).click()
        assert saved.value.path().read_text("utf-8-sig").startswith('"account","hour","compute_dpu"')


def open_fleet(fleet: Fleet, number: int, open_console: Open) -> Console:
    service = fleet.services[number]
    console = open_console(service.addresses.api_url, "net::ERR_")
    console.sign_in({"Access key ID": service.key.id, "Secret access key": service.key.secret})
    return console


def create_in_dialog(console: Console, name: str, choices: dict[str, str]) -> str:
    """Create a cluster, and return its URL."""
    console.click("Create cluster")
    console.fill({"Name": name})
    for label, choice in choices.items():
        console.find("combobox", label).select_option(label=choice)
    console.inspect(f"fleet-create-{name}")
    console.click("Create")
    console.page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    console.find("group", "URL").get_by_role("button").click()
    console.shows("Copied")
    console.inspect(f"fleet-connect-{name}")
    console.click("Close")
    return str(console.page.evaluate("navigator.clipboard.readText()"))


@contextmanager
def writing(url: str) -> Iterator[None]:
    """Insert into the table `t` on four connections."""
    stop = threading.Event()

    def write() -> None:
        with psycopg.connect(url, autocommit=True) as connection:
            while not stop.is_set():
                connection.execute("INSERT INTO t VALUES (1)")

    with ThreadPoolExecutor(4) as threads:
        writers = [threads.submit(write) for _ in range(4)]
        try:
            yield
        finally:
            stop.set()
    for each in writers:
        each.result()


def test_a_fleet_loses_a_host_a_region_and_its_quorum(tmp_path: Path, open_console: Open) -> None:
    fleet = Fleet(
        tmp_path,
        EAST,
        OHIO,
        WEST,
        EAST,
        wan="12ms,60ms,50ms",
        backup_target=str(tmp_path / "backups"),
        backup_seconds=100,
        idle_seconds=3600,
    )
    zones = {"east1": f"{EAST}a", "ohio1": f"{OHIO}a", "west1": f"{WEST}a", "east2": f"{EAST}b"}
    for number, (name, zone) in enumerate(zones.items()):
        settings = f'{fleet.config(number).read_text()}host_name = "{name}"\navailability_zone = "{zone}"'
        fleet.config(number).write_text(settings)
    with fleet:
        console = open_fleet(fleet, 0, open_console)
        url = create_in_dialog(console, "shop", {})
        create_in_dialog(console, "ledger", {"Compatible with": "Aurora DSQL, strictly", "Witness region": EAST})
        ledger = fleet.services[0].call("GetNamedCluster", name="ledger")
        assert (ledger["profile"], ledger["witnessRegion"]) == ("dsql-strict", EAST)
        shop = console.page.get_by_role("row").filter(has=console.find("link", "shop"))
        with psycopg.connect(url) as connection:
            connection.execute("CREATE TABLE t (n int)")
        expect(shop).to_contain_text(re.compile(f"active{EAST}.*standby.*{OHIO}replica{WEST}witness.* ago"))
        console.shows("Healthy.")
        round_trip = console.find("group", f"Region {EAST}").get_by_role("definition").last
        expect(round_trip).to_have_text(re.compile(r"^([6-9]\d|\d{3})[.\d]* ms"))
        console.inspect("fleet-healthy")
        console.find("link", "ledger").click()
        console.shows("The cluster is asleep")
        console.visit("Fleet")

        with writing(url):
            expect(shop).to_contain_text(re.compile(r"4 connections[1-9]"))
            console.inspect("fleet-under-load")
            console.find("link", "shop").click()
            expect(console.find("group", "Throughput")).to_contain_text(re.compile(r"This node[1-9]"))
            console.inspect("fleet-cluster-under-load")
        console.find("combobox", "Region").select_option(OHIO)
        console.shows(f"in {OHIO} sees it")
        console.visit("Query")
        console.run("SELECT DISTINCT n FROM t")
        console.has_cells("1")
        console.visit("Fleet")
        shop.get_by_role("button", name="Branch").click()
        console.fill({"Name": "trial"})
        console.inspect("fleet-branch")
        console.click("Create")
        trial = console.page.get_by_role("row").filter(has_text="Branch of shop")
        expect(trial).to_contain_text(re.compile(f"(active|asleep).*{WEST}witness"))
        trial.get_by_role("button", name="Turn off").click()
        trial.get_by_role("button", name="Delete", exact=True).click()
        console.click("Delete the cluster")
        expect(trial).to_have_count(0)

        tenant = fleet.services[0].new_key(account="555555555555")
        foreign = fleet.services[0].call("CreateNamedCluster", tenant, name="foreign", regions=[OHIO, WEST])
        fleet.power_off(3)
        expect(console.find("group", "Host east2")).to_contain_text("unreachable")
        expect(shop).to_contain_text("standby down")
        console.shows(f"Some hosts in {EAST} do not respond")
        console.inspect("fleet-host-down")
        onward = console.find("link", f"Continue in {OHIO}")
        expect(console.find("group", "Host ohio1")).to_contain_text("up")
        fleet.power_off(0)
        expect(onward).to_have_attribute("href", fleet.services[1].addresses.api_url)
        console.inspect("fleet-own-host-down")

        console = open_fleet(fleet, 1, open_console)
        console.shows(f"Region {EAST} is unreachable")
        console.shows("not after one more failure: ledger, shop")
        assert foreign["identifier"] not in str(fleet.services[1].call("GetOverview"))
        console.inspect("fleet-region-down")
        console.find("link", "shop").click()
        console.visit("Query")
        expect(console.run("INSERT INTO t VALUES (2)")).to_contain_text("INSERT 0 1")
        console.visit("Cluster")
        console.shows("unreachable")
        console.inspect("fleet-cluster-region-down")

        fleet.power_off(2)
        console = open_fleet(fleet, 1, open_console)
        console.shows("Too few members are up to serve ledger, shop")
        console.shows("reaches no quorum")
        console.inspect("fleet-no-quorum")


# ── other origins ───────────────────────────────────────────────────────────────────────────────────────────────────

ATTACKS = """async (node) => {
    const body = JSON.stringify({query: "CREATE TABLE stolen ()"});
    const headers = {"Neon-Connection-String": "postgresql://postgres@localhost/postgres"};
    const read = (path, options) => fetch(node + path, options).then((reply) => reply.text(), () => "");
    const add = (tag, attributes) => document.body.appendChild(Object.assign(document.createElement(tag), attributes));
    const loaded = (element) => new Promise((resolve) => element.onload = resolve);
    const socket = new WebSocket(node.replace("http", "ws") + "/v2");
    const opened = new Promise((resolve) => {
        socket.onopen = () => resolve("opened");
        socket.onclose = () => resolve("");
    });
    await loaded(add("iframe", {src: node}));
    const target = add("iframe", {name: "target"});
    const posted = loaded(target);
    add("form", {action: node + "/sql", method: "post", enctype: "text/plain", target: "target"}).submit();
    await posted;
    return [
        await opened, await read("/status"), await read("/console/site.json"), await read("/v1/stream"),
        await read("/sql", {method: "POST", headers, body}),
        await read("/sql", {method: "POST", mode: "no-cors", body}),
    ].join("");
}"""


class _ForeignPage(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><body>")


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"], ids=["same site", "another site"])
def test_another_origin_gets_nothing(host: str, server: Server, open_console: Open) -> None:
    node = url_of(server)
    with ThreadingHTTPServer(("127.0.0.1", 0), _ForeignPage) as foreign:
        threading.Thread(target=foreign.serve_forever).start()
        try:
            page = open_console(f"http://{host}:{foreign.server_port}", "403|CORS|net::ERR_").page
        finally:
            foreign.shutdown()
    statuses: list[tuple[str, int]] = []
    page.on("response", lambda reply: statuses.append((reply.url.removeprefix(node), reply.status)))
    assert page.evaluate(ATTACKS, node) == ""
    assert {("/", 403), ("/sql", 403)} <= set(statuses)
    assert {status for _, status in statuses} == {403}
    assert execute(server, "SELECT to_regclass('stolen')") is None
    page.evaluate("node => { location = node }", node)
    expect(page.get_by_role("button", name="products", exact=True)).to_be_visible()


def test_a_rebound_name_gets_nothing(server: Server, open_console: Open) -> None:
    """Chromium resolves every name below localhost to loopback, as an attacker's DNS server would."""
    node = f"http://rebound.localhost:{server.http_port}"
    page = open_console(node, "403|CORS|net::ERR_").page
    statuses: set[int] = set()
    page.on("response", lambda reply: statuses.add(reply.status))
    page.evaluate(ATTACKS, node)
    assert statuses == {403}
    assert execute(server, "SELECT to_regclass('stolen')") is None
