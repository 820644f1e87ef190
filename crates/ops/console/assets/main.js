// The frame around the pages: logging in, navigation, the theme.

import { call, connection, keepLogin } from "./api.js";
import * as contention from "./contention.js";
import { h, mount, redraw } from "./dom.js";
import { timeOfDay } from "./format.js";
import * as jobs from "./jobs.js";
import { logIn, loginForm } from "./login.js";
import { stopWatching, verdict, watch } from "./monitor.js";
import * as overview from "./overview.js";
import * as ranges from "./ranges.js";
import * as replication from "./replication.js";
import * as sessions from "./sessions.js";
import * as sql from "./sql.js";
import * as statements from "./statements.js";
import * as tables from "./tables.js";
import { empty, explain, icon, loading, notice, overlays, pill } from "./widgets.js";

/**
 * Each page has a `title`, the `polls` that run while it is shown, and `view()`. It may have
 * `tools()` beside its title, and a `mark()` in the navigation.
 */
const PAGES = new Map(
  Object.entries({
    overview, ranges, statements, sessions, contention, tables, jobs, replication, sql,
  }),
);

/** The page that is shown, or null while nobody is logged in. */
let page = null;
/** Why the console could not start, or null. */
let failure = null;
let needsLogin = false;

function show(next) {
  for (const poll of page?.polls ?? []) poll.stop();
  page = next;
  for (const poll of page?.polls ?? []) poll.start();
  if (page) watch(page === overview || page === ranges);
  else stopWatching();
  document.title = page ? `${page.title} · Meridian` : "Meridian";
  redraw();
}

const addressed = () => PAGES.get(location.hash.slice("#/".length)) ?? overview;

async function enter() {
  const me = await call("me");
  // Nothing that one user has seen may remain for the next.
  if (connection.me && connection.me.user !== me.user) return location.reload();
  connection.me = me;
  needsLogin = false;
  show(addressed());
}

async function start() {
  try {
    connection.server = await call("hello");
    if (!connection.login && !connection.server.has_users) await logIn();
    if (connection.login) await enter();
    else needsLogin = true;
    failure = null;
  } catch (error) {
    if (error.kind === "login" && connection.server.has_users) {
      needsLogin = true;
    } else {
      failure = error;
      setTimeout(start, 3_000);
    }
  }
  redraw();
}

connection.onLoginEnded = () => {
  if (!page) return;
  show(null);
  start();
};

async function logOut() {
  // The login is forgotten here even if the server cannot be told.
  const told = call("logout", {}, { keepalive: true }).catch(() => {});
  keepLogin(null);
  sql.forget();
  show(null);
  await told;
  location.reload();
}

/** Choosing the system's theme follows the system again. */
function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const root = document.documentElement.dataset;
  const next = (root.theme ?? system) === "dark" ? "light" : "dark";
  if (next === system) delete root.theme;
  else root.theme = next;
  try {
    localStorage.setItem("meridian.theme", root.theme ?? "");
  } catch {
    // The browser allows no storage, so the choice lasts until the page is loaded again.
  }
}

function sidebar() {
  const link = ([name, one]) =>
    h(
      "a",
      { href: `#/${name}`, "aria-current": one === page && "page" },
      icon(name),
      one.title,
      one.mark?.(),
    );
  const tool = (name, label, onclick) =>
    h("button.quiet", { type: "button", title: label, "aria-label": label, onclick }, icon(name));
  const { server, me } = connection;
  return h(
    "aside",
    h("div.brand", h("img", { src: "icon.svg", alt: "" }), "Meridian"),
    h("nav", { "aria-label": "Pages" }, [...PAGES].map(link)),
    h(
      "footer",
      h(
        "div.who",
        h("span.clip", { title: me.user }, me.user),
        h("span.faint", server.version, server.is_dev && " · dev"),
      ),
      tool("theme", "Switch between light and dark", switchTheme),
      server.has_users && tool("logout", "Log out", logOut),
    ),
  );
}

function view() {
  if (needsLogin) return loginForm(connection.me !== null, enter);
  if (!page) {
    const reason = failure && empty("No answer", explain(failure), " The console keeps trying.");
    return h("main.entrance", reason ?? loading());
  }
  const state = page !== overview && verdict();
  const health = state && pill(state.tone, `Cluster ${state.word}`);
  const lost =
    connection.lostAt &&
    notice(
      "bad",
      h("strong", "Disconnected. "),
      `The console's server has not answered since ${timeOfDay(connection.lostAt)}, so what you `,
      "see is out of date. The console keeps trying.",
    );
  return h(
    "div.frame",
    sidebar(),
    h(
      "main",
      { key: page.title },
      h("div.lost", { role: "alert" }, lost),
      h(
        "header",
        { class: page === overview && "unseen" },
        h("h1", page.title),
        health && h("a", { href: "#/overview", title: state.title }, health),
        h("div.tools", page.tools?.()),
      ),
      page.view(),
    ),
    overlays(),
  );
}

addEventListener("hashchange", () => {
  if (page) show(addressed());
  scrollTo(0, 0);
});
mount(document.getElementById("app"), view);
start();
