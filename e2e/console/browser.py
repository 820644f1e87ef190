"""Drives the console in the system's Chromium, and notes what a page must never do."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Browser, ConsoleMessage, Locator, Request, expect, sync_playwright

from cluster import PASSWORD, PATIENCE_S

# The address of each page, and its title.
PAGES = {
    "overview": "Overview",
    "ranges": "Ranges and shards",
    "statements": "Statements",
    "sessions": "Sessions",
    "contention": "Contention",
    "tables": "Tables",
    "jobs": "Jobs",
    "replication": "Replication",
    "sql": "SQL",
}


@contextmanager
def chromium() -> Iterator[Browser]:
    expect.set_options(timeout=PATIENCE_S * 1000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=os.environ["CHROMIUM"])
        try:
            yield browser
        finally:
            browser.close()


class Tab:
    """The console in a browser profile of its own."""

    def __init__(self, browser: Browser, url: str, scale: float = 1) -> None:
        self.url = url
        # Script errors, violations of the content security policy, requests to other origins.
        self.offences: list[str] = []
        self.context = browser.new_context(
            # The cluster has its own certificate authority.
            ignore_https_errors=True,
            viewport={"width": 1280, "height": 800},
            device_scale_factor=scale,
        )
        self.context.set_default_timeout(PATIENCE_S * 1000)
        self.context.add_init_script(
            "addEventListener('securitypolicyviolation',"
            " (event) => console.error(`violates ${event.violatedDirective}`))"
        )
        self.context.on("request", self.check_request)
        self.page = self.context.new_page()
        self.page.on("console", self.check_message)
        self.page.on("pageerror", lambda error: self.offences.append(f"{error}\n{error.stack}"))
        self.page.goto(url)

    def check_request(self, request: Request) -> None:
        if not request.url.startswith(self.url):
            self.offences.append(f"asked for {request.url}")

    def check_message(self, message: ConsoleMessage) -> None:
        # The browser also logs each call that the server refuses.
        is_refusal = message.location["url"].startswith(f"{self.url}api/")
        if message.type == "error" and not is_refusal:
            self.offences.append(message.text)

    def try_login(self, user: str, password: str) -> None:
        self.page.get_by_label("User", exact=True).fill(user)
        self.page.get_by_label("Password").fill(password)
        self.page.keyboard.press("Enter")

    def log_in(self, user: str) -> None:
        self.try_login(user, PASSWORD)
        expect(self.page.get_by_role("navigation")).to_be_visible()

    def open(self, name: str) -> None:
        self.page.locator(f"nav a[href='#/{name}']").click()
        expect(self.page.locator("h1")).to_have_text(PAGES[name])

    def wait_until_loaded(self) -> None:
        expect(self.page.locator(".loading")).to_have_count(0)

    def button(self, name: str) -> Locator:
        return self.page.get_by_role("button", name=name, exact=True)

    def panel(self, title: str) -> Locator:
        return self.page.get_by_role("region", name=title, exact=True)

    def row(self, text: str, panel: str | None = None) -> Locator:
        """The first row that has this text, with its details."""
        within = self.panel(panel) if panel else self.page.locator("main")
        return within.locator("tbody", has_text=text).first

    def details(self, text: str, panel: str | None = None) -> Locator:
        """Opens the first row that has this text."""
        self.row(text, panel).get_by_role("button", name="Details").click()
        return self.page.locator("tbody.open", has_text=text).locator(".detail")

    def legend(self, chart: str, line: str) -> Locator:
        """The latest value of a line."""
        figure = self.page.get_by_role("figure", name=chart)
        return figure.locator("li", has_text=line).locator("b")

    def start(self, sql: str) -> None:
        """Sends statements from the SQL box."""
        self.page.get_by_role("textbox", name="SQL").fill(sql)
        self.page.keyboard.press("Control+Enter")

    def run(self, sql: str) -> Locator:
        """Returns what the SQL box shows once the statements have ended."""
        self.start(sql)
        answer = self.page.locator(".answer-list")
        expect(answer).to_have_attribute("aria-busy", "false")
        return answer
