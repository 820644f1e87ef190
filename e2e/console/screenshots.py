"""Takes pictures of every page, light and dark, empty and busy: screenshots.py KV-CLI DIR"""

import random
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from playwright.sync_api import expect

from browser import PAGES, Tab, chromium
from cluster import Background, Cluster, Connection, dev

ACCOUNTS = 2000
SHOP = [
    "CREATE TABLE account (id int PRIMARY KEY, owner text NOT NULL, balance numeric NOT NULL)",
    "CREATE TABLE transfer (id uuid PRIMARY KEY, payer int, payee int, amount numeric)",
    "CREATE TABLE product (id int PRIMARY KEY, name text NOT NULL, stock int NOT NULL, note text)",
    f"INSERT INTO account SELECT n, 'owner ' || n, 1000 FROM generate_series(1, {ACCOUNTS}) n",
    "INSERT INTO product VALUES (1, 'teapot', 900000, 'on sale'), (2, 'kettle', 900000, NULL),"
    " (3, 'cup', 900000, NULL), (4, 'saucer', 12, 'last ones')",
    "CREATE INDEX transfer_payer ON transfer (payer)",
    "CREATE INDEX ASYNC account_owner ON account (owner)",
]
PURCHASE = """UPDATE account SET balance = balance - 25 WHERE id = 7
RETURNING id, owner, balance, NULL AS note"""


def look_up(connection: Connection) -> None:
    account = random.randint(1, ACCOUNTS)
    connection.execute("SELECT owner, balance FROM account WHERE id = %s", [account])
    if account % 10 == 0:
        connection.execute(
            "SELECT a.owner, sum(t.amount) FROM transfer t JOIN account a ON a.id = t.payee"
            " WHERE t.payer = %s GROUP BY a.owner",
            [account],
        )


def pay(connection: Connection) -> None:
    """Reads and writes one of a few products, so that buyers in both regions conflict."""
    product, (payer, payee) = random.choice([1, 1, 1, 2, 3]), random.sample(range(10, ACCOUNTS), 2)
    with connection.transaction():
        connection.execute("SELECT stock FROM product WHERE id = %s", [product])
        connection.execute("UPDATE product SET stock = stock - 1 WHERE id = %s", [product])
        connection.execute("UPDATE account SET balance = balance - 5 WHERE id = %s", [payer])
        connection.execute(
            "INSERT INTO transfer VALUES (gen_random_uuid(), %s, %s, 5)", [payer, payee]
        )


@contextmanager
def shop(cluster: Cluster) -> Iterator[None]:
    with ExitStack() as stack:
        admin = stack.enter_context(cluster.connect("a", "psql"))
        for statement in SHOP:
            admin.execute(statement)
        for region in cluster.postgres:
            stack.enter_context(cluster.load(region, "storefront", look_up, 0.01))
            stack.enter_context(cluster.load(region, "checkout", pay, 0.05))
        yield


@contextmanager
def stuck_sessions(cluster: Cluster) -> Iterator[None]:
    """One holds a lock, one waits for it, and one does not end."""
    with ExitStack() as stack:
        holder, waiter, sleeper = (
            stack.enter_context(cluster.connect(region, application))
            for region, application in [("a", "psql"), ("b", "inventory"), ("b", "reports")]
        )
        lock = "SELECT stock FROM product WHERE id = 4 FOR UPDATE"
        for session in [holder, waiter]:
            session.execute("SET lock_timeout = '10min'")
            session.execute("BEGIN")
        holder.execute(lock)
        stack.enter_context(Background(waiter, lock))
        stack.enter_context(Background(sleeper, "SELECT count(*), pg_sleep(600) FROM transfer"))
        yield


class Camera:
    def __init__(self, tab: Tab, directory: Path) -> None:
        self.tab = tab
        self.directory = directory

    def take(self, name: str, is_whole: bool = True) -> None:
        page = self.tab.page
        self.tab.wait_until_loaded()
        page.mouse.move(0, 0)
        page.evaluate("scrollTo(0, 0)")
        for scheme in ("light", "dark"):
            page.emulate_media(color_scheme=scheme)
            page.screenshot(path=self.directory / f"{name}-{scheme}.png", full_page=is_whole)

    def take_all(self, state: str) -> None:
        for name in PAGES:
            self.tab.open(name)
            self.take(f"{name}-{state}")


def record(tab: Tab, seconds: int) -> None:
    """Lets the charts fill."""
    tab.page.wait_for_timeout(seconds * 1000)


def lose_a_region(tab: Tab, camera: Camera) -> None:
    tab.open("overview")
    record(tab, 40)
    camera.take("overview-busy")
    tab.button("Kill region b").click()
    expect(tab.panel("Verdict")).to_contain_text("region b is down")
    record(tab, 18)
    camera.take("readme", is_whole=False)
    camera.take("overview-region-down")
    tab.open("sessions")
    camera.take("sessions-region-down")
    tab.open("overview")
    tab.button("Restore region b").click()
    expect(tab.panel("Verdict")).to_contain_text("survives the loss of any one node or region")


def show_busy_pages(tab: Tab, camera: Camera) -> None:
    opened = {
        "ranges": "first key",
        "statements": "JOIN account",
        "sessions": "inventory",
        "contention": "product",
        "tables": "transfer",
        "jobs": "account_owner",
    }
    for name, row in opened.items():
        tab.open(name)
        tab.details(row)
        camera.take(f"{name}-busy")
    tab.open("sql")
    tab.run("BEGIN;\nSELECT * FROM product;\nSELECT id, prize FROM product")
    camera.take("sql-error")
    tab.run("ROLLBACK")
    tab.run(PURCHASE)
    camera.take("sql-busy")


def main(kv_cli: str, directory: Path) -> None:
    with dev(kv_cli, "--ranges", "4") as cluster, chromium() as browser:
        cluster.add_user("operator", "SUPERUSER")
        cluster.add_user("guest")
        guest = Tab(browser, cluster.console)
        expect(guest.button("Log in")).to_be_visible()
        Camera(guest, directory).take("login")
        guest.log_in("guest")
        Camera(guest, directory).take("overview-without-rights")
        guest.context.close()

        tab = Tab(browser, cluster.console, scale=1.5)
        camera = Camera(tab, directory)
        with cluster.connect("a") as admin:
            admin.execute("SELECT pg_stat_statements_reset()")
        tab.log_in("operator")
        camera.take_all("empty")
        with shop(cluster):
            lose_a_region(tab, camera)
            with stuck_sessions(cluster):
                show_busy_pages(tab, camera)
                tab.page.set_viewport_size({"width": 400, "height": 800})
                camera.take_all("narrow")
        if guest.offences or tab.offences:
            sys.exit("\n".join(guest.offences + tab.offences))
    print(f"the pictures are in {directory}")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
