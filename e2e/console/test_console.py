"""Uses the console as an operator does. All tests share one cluster."""

import os
import re
import unittest
from contextlib import ExitStack

import psycopg
from playwright.sync_api import expect

from browser import PAGES, Tab, chromium
from cluster import Background, dev, wait_for

HOSTILE = "<img src=x onerror=alert(1)>"
POSITIVE = re.compile(r"[1-9]")


def setUpModule():
    global cluster, browser
    stack = ExitStack()
    unittest.addModuleCleanup(stack.close)
    cluster = stack.enter_context(dev(os.environ["KV_CLI"], "--split", "<script>"))
    browser = stack.enter_context(chromium())
    cluster.add_user("operator", "SUPERUSER")
    cluster.add_user("guest")
    with cluster.connect("a") as admin:
        admin.execute('CREATE TABLE "<script>" (name text PRIMARY KEY, note text)')
        admin.execute("""INSERT INTO "<script>" VALUES (%s, 'new')""", [HOSTILE])


class Console(unittest.TestCase):
    def setUp(self):
        self.tab = Tab(browser, cluster.console)
        self.page = self.tab.page
        self.addCleanup(self.tab.context.close)

    def tearDown(self):
        self.page.screenshot(path=f"{os.environ['PICTURES']}/{self._testMethodName}.png")
        self.assertEqual(self.tab.offences, [])

    def test_logging_in_and_out(self):
        tab, page = self.tab, self.page
        tab.try_login("operator", "wrong")
        expect(page.get_by_role("alert")).to_contain_text(re.compile("password", re.I))
        expect(page.get_by_role("navigation")).to_have_count(0)

        tab.log_in("operator")
        expect(tab.panel("Verdict")).to_contain_text("survives the loss of any one node or region")
        expect(tab.panel("Region a")).to_contain_text(re.compile(r"to b [\d.]+ m?s"))
        expect(tab.panel("Region w")).to_contain_text("witness")

        # The login and the theme outlast loading the page again.
        tab.button("Switch between light and dark").click()
        page.reload()
        expect(page.locator("aside")).to_contain_text("operator")
        expect(page.locator("html")).to_have_css("color-scheme", "dark")

        tab.button("Log out").click()
        expect(tab.button("Log in")).to_be_visible()
        self.assertEqual(page.evaluate("sessionStorage.getItem('meridian.login')"), "null")

    def test_a_runaway_query_in_the_other_region_is_cancelled(self):
        tab, page = self.tab, self.page
        tab.log_in("operator")
        with cluster.connect("b", "reports") as connection:
            with Background(connection, "SELECT pg_sleep(600) AS runaway") as runaway:
                tab.open("sessions")
                page.get_by_label("Filter sessions").fill("runaway")
                row = tab.row("runaway")
                for text in ["active", "reports", "region b", str(connection.info.backend_pid)]:
                    expect(row).to_contain_text(text)
                row.get_by_role("button", name="Cancel").click()
                error = wait_for("the end of the query", lambda: runaway.error)
                self.assertEqual(error.sqlstate, "57014")

            expect(row).to_contain_text("idle")
            row.get_by_role("button", name="Terminate").click()
            page.get_by_role("dialog").get_by_role("button", name="Terminate").click()
            expect(row).to_have_count(0)
            with self.assertRaises(psycopg.OperationalError):
                connection.execute("SELECT 1")

    def test_a_slow_node_is_named(self):
        # The nodes of `dev` share a process, so none can be slow alone. e2e/tests/it/outages.rs
        # and stalled_disk.rs check what the server answers during real faults.
        tab = self.tab
        what = "journal-a1 answers much later than the other nodes"

        def add_slow_node(route):
            overview = route.fetch().json()
            node = next(node for node in overview["nodes"] if node["name"] == "journal-a1")
            node.update(health="degraded", reasons=["it answers much later"])
            finding = {"severity": "warning", "what": what, "advice": "check its network"}
            overview["findings"].append(finding)
            route.fulfill(json=overview)

        self.page.route("**/api/overview", add_slow_node)
        self.addCleanup(self.page.unroute_all, behavior="ignoreErrors")
        tab.log_in("operator")
        expect(tab.panel("Verdict")).to_contain_text("journal-a1 is degraded")
        expect(tab.panel("Findings")).to_contain_text(f"warning: {what}")
        expect(tab.panel("Findings")).to_contain_text("Check its network")
        expect(tab.details("journal-a1", "Nodes")).to_contain_text("It answers much later")

    def test_slots_and_subscriptions_are_shown(self):
        self.tab.log_in("operator")
        with cluster.connect("a") as connection:
            connection.execute("SELECT pg_create_logical_replication_slot('outward', 'pgoutput')")
            connection.execute(
                "CREATE SUBSCRIPTION inward CONNECTION 'host=127.0.0.1 user=app' PUBLICATION stock"
                " WITH (connect = false, slot_name = NONE)"
            )
            self.tab.open("replication")
            expect(self.tab.row("outward")).to_contain_text("reserved")
            expect(self.tab.row("inward")).to_contain_text("disabled")
            expect(self.tab.details("inward")).to_contain_text("stock")
            connection.execute("SELECT pg_drop_replication_slot('outward')")
            connection.execute("DROP SUBSCRIPTION inward")

    def test_stored_text_stays_text(self):
        tab, page = self.tab, self.page
        tab.log_in("operator")

        def shows(place, text):
            expect(place).to_contain_text(text)
            expect(page.locator("main").locator("img, script")).to_have_count(0)

        with cluster.connect("b", HOSTILE) as loser, cluster.connect("a") as winner:
            read = f'SELECT note AS "{HOSTILE}" FROM "<script>" WHERE name = %s'
            write = 'UPDATE "<script>" SET note = %s WHERE name = %s'
            winner.execute(f'CREATE INDEX ASYNC "{HOSTILE}" ON "<script>" (note)')
            tab.open("jobs")
            shows(tab.row(HOSTILE), "completed")

            with self.assertRaises(psycopg.errors.SerializationFailure), loser.transaction():
                loser.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
                loser.execute(read, [HOSTILE])
                winner.execute(write, ["won", HOSTILE])
                loser.execute(write, ["lost", HOSTILE])
            loser.execute(read, [HOSTILE])

            tab.open("sessions")
            shows(tab.details(HOSTILE), f'AS "{HOSTILE}" FROM "<script>"')
            tab.row(HOSTILE).get_by_role("button", name="Terminate").click()
            shows(page.get_by_role("dialog"), HOSTILE)
            tab.button("Keep").click()

        tab.open("statements")
        page.get_by_label("Filter statements").fill("select onerror")
        shows(tab.details(HOSTILE).locator(".plan"), "<script>")
        tab.open("contention")
        shows(tab.row(HOSTILE, "Rows"), "public.<script>")
        shows(tab.panel("Statements"), '"<script>"')
        tab.open("tables")
        shows(tab.row("<script>", "Tables"), "KiB")
        shows(tab.details("<script>", "Tables"), HOSTILE)
        tab.open("ranges")
        shows(tab.details("<script>", "Ranges"), "<script>")
        tab.open("sql")
        shows(tab.run('SELECT name AS "<script>" FROM "<script>"'), HOSTILE)
        shows(tab.run(f'SELECT * FROM "{HOSTILE}!"'), f'"{HOSTILE}!" does not exist')
        shows(tab.run(f"DO $$ BEGIN RAISE NOTICE '{HOSTILE}'; END $$"), f"NOTICE {HOSTILE}")

    def test_a_user_without_rights_sees_nothing_of_others(self):
        tab, page = self.tab, self.page
        tab.log_in("guest")
        expect(page.locator("main")).to_contain_text("You may not see the status of the cluster")
        expect(page.get_by_role("button", name="Kill")).to_have_count(0)

        with cluster.connect("b", "payroll") as connection:
            connection.execute("SELECT 1 AS secret_bonus")
            for name in PAGES:
                tab.open(name)
                tab.wait_until_loaded()
                expect(page.get_by_text("No answer")).to_have_count(0)
                for secret in ["secret_bonus", "onerror", "journal-a1"]:
                    expect(page.locator("main")).not_to_contain_text(secret)

            tab.open("sessions")
            expect(tab.row("payroll")).to_contain_text("<insufficient privilege>")
            expect(tab.row("payroll").get_by_role("button", name="Terminate")).to_have_count(0)
            tab.open("statements")
            tab.button("Reset statistics").click()
            tab.button("Reset").click()
            expect(page.locator(".toast")).to_contain_text("Permission denied")
            tab.open("sql")
            expect(tab.run('SELECT * FROM "<script>"')).to_contain_text("42501")
            signal = f"SELECT pg_terminate_backend({connection.info.backend_pid})"
            expect(tab.run(signal)).to_contain_text("42501")
            connection.execute("SELECT 1")

        # The server refuses what the page does not offer.
        refusals = page.evaluate("""async () => {
            const { call } = await import("./api.js");
            const calls = [call("overview"), call("faults", { action: "kill", target: "w" })];
            return Promise.all(calls.map((one) => one.catch((failure) => failure.kind)));
        }""")
        self.assertEqual(refusals, ["denied", "denied"])

    def test_the_sql_box(self):
        tab, page = self.tab, self.page
        tab.log_in("operator")
        tab.open("sql")
        answer = tab.run("SELECT NULL::text AS a, 'NULL' AS b, 9007199254740993 AS c")
        expect(answer.locator("td.value")).to_have_text(["NULL", "NULL", "9007199254740993"])
        expect(answer.locator(".null")).to_have_count(1)

        tab.run("SELECT 1,\n  nonsense")
        expect(answer).to_contain_text("42703")
        expect(answer.locator("mark")).to_have_text("nonsense")

        # A transaction stays open while the user looks at another page.
        tab.run("CREATE TABLE visit (id int PRIMARY KEY)")
        tab.run("BEGIN; INSERT INTO visit VALUES (1)")
        expect(page.locator(".editor")).to_contain_text("Transaction open")
        tab.open("sessions")
        expect(tab.row("INSERT INTO visit")).to_contain_text("in transaction")
        tab.open("sql")
        tab.button("Commit").click()
        journal = tab.panel("Commit").locator("tr", has=page.locator("th", has_text="journal"))
        expect(journal.first).to_contain_text(re.compile(r"[\d.]+ m?s"))
        self.assertGreater(journal.first.locator("rect").bounding_box()["width"], 0)
        expect(page.locator(".editor")).not_to_contain_text("Transaction open")

        tab.run("SELECT count(*) FROM visit")
        expect(answer.locator("td.value")).to_have_text(["1"])
        expect(tab.panel("Commit")).to_have_count(0)

        tab.run("SELECT n FROM generate_series(1, 1500) AS n")
        expect(answer).to_contain_text("1,500 rows · the first 1,000 are shown")
        tab.button("n").click()
        expect(answer.locator("td.value").first).to_have_text("1000")

        tab.start("SELECT pg_sleep(600) AS boxed")
        with cluster.connect("b") as other:
            running = (
                "SELECT 1 FROM pg_stat_activity WHERE query LIKE '%boxed' AND state = 'active'"
            )
            wait_for("the statement", lambda: other.execute(running).fetchall())
            tab.button("Cancel").click()
            expect(answer).to_contain_text("57014")
            other.execute("CREATE DATABASE annex")

        page.reload()
        page.get_by_label("Database").select_option("annex")
        expect(tab.run("SELECT current_database()").locator("td.value")).to_have_text(["annex"])

    def test_polling_keeps_what_the_user_is_doing(self):
        tab, page = self.tab, self.page
        tab.log_in("operator")
        page.set_viewport_size({"width": 400, "height": 500})
        tab.open("sessions")
        with cluster.connect("a") as connection:
            connection.execute("SELECT 1 AS watched")
            statement = tab.details("watched").locator("pre")
            statement.select_text()
            scrolled = page.evaluate("scrollY")
            for _ in range(2):
                page.wait_for_event("response", lambda r: "query_ms" in (r.request.post_data or ""))
            self.assertEqual(page.evaluate("String(getSelection())"), "SELECT 1 AS watched")
            self.assertEqual(page.evaluate("scrollY"), scrolled)
            self.assertLessEqual(page.evaluate("document.documentElement.scrollWidth"), 400)

            tab.context.set_offline(True)
            expect(page.get_by_role("alert")).to_contain_text("Disconnected")
            expect(statement).to_be_visible()
            tab.context.set_offline(False)
            expect(page.get_by_text("Disconnected")).to_have_count(0)

    def test_polls_never_overlap_and_rest_in_a_hidden_tab(self):
        loads = self.page.evaluate("""async () => {
            const { Poll } = await import("./poll.js");
            const turn = () => new Promise((resolve) => setTimeout(resolve));
            const setHidden = (value) => {
                Object.defineProperty(document, "hidden", { value, configurable: true });
                document.dispatchEvent(new Event("visibilitychange"));
            };
            const [loads, counts] = [[], []];
            const poll = new Poll(() => new Promise((resolve) => loads.push(resolve)), 0);
            const steps = [
                () => poll.start(),
                () => poll.refresh(),
                () => loads[0](),
                () => (setHidden(true), loads[1]()),
                () => setHidden(false),
                () => (poll.stop(), loads[2]()),
            ];
            for (const step of steps) {
                step();
                await turn().then(turn);
                counts.push(loads.length);
            }
            return counts;
        }""")
        self.assertEqual(loads, [1, 1, 2, 2, 3, 3])

    def test_rates_leave_out_nodes_that_restart_come_or_go(self):
        figures = self.page.evaluate("""async () => {
            const { differences, percentile, totalRate } = await import("./rates.js");
            const reading = (node, timeMs, calls, counts) => ({
                node, timeMs, counters: { calls },
                histograms: { time: { bounds: [2, 10], counts } },
            });
            const nodes = differences(
                ["steady", "restarts", "goes"].map((node) => reading(node, 0, 100, [100, 0, 0])),
                [
                    reading("steady", 2000, 120, [110, 8, 2]),
                    reading("restarts", 2000, 50, [0, 50, 0]),
                    reading("comes", 2000, 9000, [0, 0, 9000]),
                ],
            );
            const times = [0.25, 0.7, 0.99].map((fraction) => percentile(nodes, "time", fraction));
            return [totalRate(nodes, "calls"), ...times, totalRate([], "calls")];
        }""")
        self.assertEqual(figures, [10, 1, 6, 10, None])

    # Tests run in the order of their names, and this one disturbs the cluster.
    def test_z_a_region_is_killed_and_restored_while_the_charts_run(self):
        tab, page = self.tab, self.page
        tab.log_in("operator")
        verdict = tab.panel("Verdict")
        losses = tab.panel("Which failures would this cluster survive right now?")
        loss_of_b = losses.locator("li", has=page.get_by_text("Loss of region b"))
        with cluster.connect("b") as connection:
            connection.execute("CREATE TABLE beat (id serial PRIMARY KEY)")

        with cluster.load("b", "beat", lambda c: c.execute("INSERT INTO beat DEFAULT VALUES"), 0.1):
            expect(loss_of_b).to_contain_text("Survives")
            expect(tab.legend("SQL statements", "in b")).to_have_text(POSITIVE)

            # The console has asked the nodes of this region so far.
            tab.button("Kill region a").click()
            expect(verdict).to_contain_text("Available, but region a is down")
            expect(verdict).to_contain_text("does not survive")
            expect(loss_of_b).not_to_contain_text("Survives")
            expect(tab.panel("Findings")).to_contain_text("a1")
            expect(page.locator(".chart .mark", has_text="a killed")).to_have_count(4)
            # Only a sample from after the kill lacks that region.
            expect(tab.legend("SQL statements", "in a")).to_have_text("\N{EN DASH}")
            expect(tab.legend("SQL statements", "in b")).to_have_text(POSITIVE)
            expect(tab.legend("Key-value operations", "commits")).to_have_text(POSITIVE)
            expect(tab.legend("Key-value latency", "commit p50")).to_have_text(POSITIVE)

            tab.open("sessions")
            expect(page.locator("main")).to_contain_text('in region "a" did not answer')
            expect(tab.row("INSERT INTO beat")).to_contain_text("region b")

            tab.open("overview")
            tab.button("Restore region a").click()
            expect(page.locator(".chart .mark", has_text="a restored")).to_have_count(4)
            expect(verdict).to_contain_text("survives the loss of any one node or region")
            expect(loss_of_b).to_contain_text("Survives")
            expect(tab.legend("SQL statements", "in a")).to_have_text(re.compile(r"\d"))
