"""Drives the web console in headless Chromium, which must be on PATH.

`python -m tests.frontend.http.browser` regenerates docs/console.png. If the variable `CONSOLE_SCREENSHOTS` names a
directory, `Console.inspect` saves what it has inspected there.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, ConsoleMessage, Locator, expect, sync_playwright

from deploy.tools.cli.demo import load_shop
from tests.server import Server

WAIT_MS_MAX = 60_000
WIDE = {"width": 1280, "height": 800}
NARROW = {"width": 390, "height": 800}
SHOP_QUERY = """-- The best-selling products
SELECT p.name, sum(i.quantity) AS sold, sum(i.quantity * i.price) AS revenue, p.stock
FROM order_items i
JOIN products p ON p.id = i.product_id
JOIN orders o ON o.id = i.order_id
WHERE o.status <> 'canceled'
GROUP BY p.name, p.stock
ORDER BY revenue DESC"""


def program() -> str:
    found = shutil.which("chromium") or shutil.which("chromium-browser")
    assert found, "install Chromium, for example with `apt-get install chromium`"
    return found


@contextmanager
def chromium() -> Iterator[Browser]:
    expect.set_options(timeout=WAIT_MS_MAX)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program())


class Console:
    """A browser profile with the console open in one tab.

    Attributes:
        errors: Uncaught exceptions, and the errors and warnings that the browser has logged, such as CSP violations.
    """

    def __init__(self, browser: Browser, url: str, **options: Any) -> None:
        # A time zone other than the server's shows where the two are confused.
        self.page = browser.new_context(**{"viewport": WIDE, "timezone_id": "Asia/Kolkata", **options}).new_page()
        self.page.set_default_timeout(WAIT_MS_MAX)
        self.errors: list[str] = []
        self.page.on("pageerror", lambda error: self.errors.append(f"{error.message}\n{error.stack}"))
        self.page.on("console", self._note)
        self.page.goto(url)

    def _note(self, message: ConsoleMessage) -> None:
        if message.type in ("error", "warning"):
            self.errors.append(message.text)

    def find(self, role: Any, name: str) -> Locator:
        return self.page.get_by_role(role, name=name, exact=True)

    def click(self, button: str) -> None:
        dialog = self.page.get_by_role("dialog")
        (dialog if dialog.count() else self.page).get_by_role("button", name=button, exact=True).first.click()

    def visit(self, page: str) -> None:
        self.find("link", page).click()
        expect(self.page).to_have_title(f"{page} – Boreal")

    def fill(self, fields: dict[str, str]) -> None:
        for label, text in fields.items():
            self.page.get_by_label(label, exact=True).fill(text)

    def sign_in(self, fields: dict[str, str]) -> None:
        self.fill(fields)
        self.click("Sign in")

    def shows(self, text: str) -> None:
        expect(self.page.locator("body")).to_contain_text(text, use_inner_text=True)

    def start(self, sql: str, button: str = "Run") -> None:
        """Replace the editor's text and press a button."""
        self.find("textbox", "SQL").press("Control+a")
        self.page.keyboard.insert_text(sql)
        self.click(button)

    def run(self, sql: str, button: str = "Run") -> Locator:
        """Run SQL, wait for it to end, and return the area of the result."""
        self.start(sql, button)
        result = self.find("region", "Result")
        expect(result).to_have_attribute("aria-busy", "false")
        return result

    def has_cells(self, *texts: str) -> None:
        expect(self.page.get_by_role("gridcell")).to_have_text(list(texts))

    def inspect(self, name: str) -> None:
        """Check the page with axe-core in both themes, and check that it fits a phone without scrolling sideways."""
        page = self.page
        for theme, size in (("dark", WIDE), ("light", NARROW), ("light", WIDE)):
            page.set_viewport_size(size)
            page.evaluate("theme => document.documentElement.dataset.theme = theme", theme)
            findings = Axe().run(page).response["violations"] if size is WIDE else []
            if directory := os.environ.get("CONSOLE_SCREENSHOTS"):
                page.screenshot(path=Path(directory) / f"{name}-{theme}-{size['width']}.png")
            serious = [each for each in findings if each["impact"] in ("serious", "critical")]
            assert [(each["id"], [node["html"] for node in each["nodes"]]) for each in serious] == [], (theme, size)
            for element in ("html", "main"):
                assert page.locator(element).evaluate("element => element.scrollWidth") <= size["width"], element


def main() -> None:
    with Server() as server, chromium() as browser:
        load_shop(server.data)
        console = Console(browser, f"http://localhost:{server.http_port}", viewport={"width": 1200, "height": 680})
        console.click("products")
        console.run(SHOP_QUERY)
        console.page.mouse.move(0, 0)
        console.page.screenshot(path=Path(__file__).parents[3] / "docs/console.png")


if __name__ == "__main__":
    main()
