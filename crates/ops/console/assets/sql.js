// The SQL box. It has one session, which lasts while the user looks at other pages.

import { call, connection, Failure, NUMERIC_TYPES } from "./api.js";
import { database, databaseChoice, databases } from "./databases.js";
import { h, redraw } from "./dom.js";
import { age, count, duration, plural } from "./format.js";
import { Table } from "./table.js";
import { waterfall } from "./waterfall.js";
import { act, button, dim, empty, explain, notice, panel, pill, select } from "./widgets.js";

export const title = "SQL";
export const polls = [databases];

const REMEMBERED = 20;
/** Of a script with more statements, only the last results are shown. */
const MAX_RESULTS = 50;

let draft = "";
let editor = null;
let region;
/** `{ session, pid, database, region }`, or null until a statement needs one. */
let session = null;
/** "idle", "open" or "failed". */
let transaction = "idle";
/** `{ began, isCancelled }` while a statement runs. */
let running = null;
/** The last answer with its `sql`, or `{ failure }`. */
let last = null;
/** Earlier texts, newest first. They may hold passwords, so they are stored nowhere. */
let earlier = [];

/** Forgets the session, which the server has ended or is about to. */
export function forget() {
  session = null;
  transaction = "idle";
}

function close() {
  // The server ends an idle session anyway.
  if (session) call("sql/close", { session: session.session }, { keepalive: true }).catch(() => {});
  forget();
}

addEventListener("pagehide", close);
addEventListener("beforeunload", (event) => {
  if (transaction === "open") event.preventDefault();
});

async function send(sql) {
  // Another page may have chosen another database.
  const isElsewhere = session && database() && session.database !== database();
  if (isElsewhere && transaction === "idle") close();
  const isNew = session === null;
  session ??= await call("sql/open", { database: database(), region });
  if (running.isCancelled) throw new Failure({ message: "the statement was cancelled" });
  try {
    return await call("sql/run", { session: session.session, sql }, { isPatient: true });
  } catch (failure) {
    if (failure.kind === "request" || failure.kind === "busy") throw failure;
    const wasInTransaction = transaction !== "idle";
    close();
    if (failure.kind !== "ended") {
      failure.hint = "the session has ended, and it is unknown whether the statement took effect";
      throw failure;
    }
    // Statements that were meant for a transaction must not run outside of it.
    if (isNew || wasInTransaction) {
      failure.hint = `nothing was run${wasInTransaction ? ", and the transaction is rolled back" : ""}`;
      throw failure;
    }
    const answer = await send(sql);
    const message = "the session had ended, so this ran in a new one, without earlier settings";
    return { ...answer, notices: [{ severity: "NOTICE", message }, ...answer.notices] };
  }
}

async function run(sql) {
  if (running || sql.trim() === "") return;
  running = { began: Date.now(), isCancelled: false };
  earlier = [sql, ...earlier.filter((text) => text !== sql)].slice(0, REMEMBERED);
  const clock = setInterval(redraw, 1_000);
  try {
    const answer = await send(sql);
    const results = answer.results.slice(-MAX_RESULTS).map(withTable);
    last = { ...answer, sql, results, leftOut: answer.results.length - results.length };
    transaction = answer.transaction;
    if (answer.is_ended || !session) forget();
    if (results.some(({ tag }) => tag?.endsWith("DATABASE"))) databases.refresh();
  } catch (failure) {
    if (!(failure instanceof Failure)) throw failure;
    last = { failure };
  } finally {
    clearInterval(clock);
    running = null;
    redraw();
  }
}

/** Runs what is selected, or else everything. */
function runDraft() {
  run(editor.value.slice(editor.selectionStart, editor.selectionEnd) || editor.value);
}

function cancel() {
  if (!running) return;
  running.isCancelled = true;
  if (session) act(async () => void (await call("sql/cancel", { session: session.session })));
}

function onkeydown(event) {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    runDraft();
  } else if (event.key === "Escape") {
    cancel();
  }
}

/** Shown beside the page's name everywhere, because an open transaction can block others. */
export const mark = () => transaction !== "idle" && pill("warn", "open");

export function tools() {
  if (session && (transaction !== "idle" || running)) {
    return dim(`Session ${session.pid} in ${session.database}, region ${session.region}`);
  }
  const { regions } = connection.server;
  const choose = (name) => {
    region = name;
    close();
  };
  const shown = session?.region ?? region ?? regions[0];
  return [regions.length > 1 && select("Region", regions, shown, choose), databaseChoice(close)];
}

export function view() {
  const textarea = h("textarea", {
    "aria-label": "SQL",
    placeholder: "SELECT version();",
    spellcheck: "false",
    autocapitalize: "none",
    value: draft,
    oninput: (event) => (draft = event.target.value),
    onkeydown,
    onmount: (element) => (editor = element).focus(),
  });
  const controls = h(
    "footer",
    button("Run", runDraft, { class: "solid", "aria-disabled": String(running !== null) }),
    running
      ? [button("Cancel", cancel), dim(`Running for ${age(Date.now() - running.began)}`)]
      : h("span.faint.minor", h("kbd", "Ctrl"), " ", h("kbd", "Enter"), " runs all, or the selection"),
    h("div.tools", transactionTools(), history()),
  );
  const attributes = { class: running && "stale", "aria-busy": String(running !== null) };
  return [h("section.panel.editor", textarea, controls), h("div.answer-list", attributes, answer())];
}

function transactionTools() {
  if (transaction === "idle") return null;
  const isOpen = transaction === "open";
  return [
    isOpen ? pill("warn", "Transaction open") : pill("bad", "Transaction failed"),
    isOpen && button("Commit", () => run("COMMIT")),
    button("Roll back", () => run("ROLLBACK")),
  ];
}

function history() {
  const onchange = (event) => {
    draft = earlier[event.target.value] ?? draft;
  };
  const option = (sql, index) => h("option", { value: String(index) }, sql.slice(0, 100));
  const options = [h("option", { value: "", hidden: true }, "History"), earlier.map(option)];
  return earlier.length > 0 && h("select.history", { "aria-label": "History", value: "", onchange }, options);
}

function answer() {
  if (!last) {
    const text = "Statements run with your rights. After a commit you see where its time went.";
    return h("section.panel", empty("Nothing has run yet", text));
  }
  if (last.failure) return h("div", { role: "alert" }, notice("bad", explain(last.failure)));
  const { sql, results, leftOut, notices, error, hops, elapsed_ms: elapsedMs } = last;
  const tags = results.filter((result) => !result.table).map((result) => result.tag).filter(Boolean);
  const summary = [
    leftOut > 0 && `${plural(leftOut, "earlier result")} left out`,
    ...tags,
    `${error ? "Failed after" : "Done in"} ${duration(elapsedMs)}`,
    last.is_ended && "The session has ended",
  ];
  return [
    h("p.summary", { role: "status" }, summary.filter(Boolean).join(" · ")),
    error && h("div", { role: "alert" }, note("bad", error, sql)),
    notices.map((one) => note(one.severity === "WARNING" ? "warn" : "plain", one, sql)),
    results.filter((result) => result.table).map(resultPanel),
    hops.length > 0 && waterfall(hops),
  ];
}

/** An error or a notice, with the parts that psql would print. */
function note(tone, { severity, code, message, detail, hint, position, context }, sql) {
  const part = (name, text) => text && h("p", dim(`${name}: `), text);
  return notice(
    tone,
    h("p", h("strong", severity, tone === "bad" && ` ${code}`), " ", message),
    position && excerpt(sql, position),
    [part("Detail", detail), part("Hint", hint), part("Context", context)],
  );
}

/** The line of `sql` with the word at `position` marked. That counts characters from 1. */
function excerpt(sql, position) {
  const characters = [...sql];
  const lines = characters.slice(0, position - 1).join("").split("\n");
  const [, word, rest] = characters.slice(position - 1).join("").match(/^(\w+|.?)(.{0,60})/u);
  return h("pre", dim(`Line ${lines.length}: `), lines.at(-1).slice(-60), h("mark", word || " "), rest);
}

function withTable(result) {
  if (!result.columns) return result;
  const column = ({ name, type }, index) => {
    const isNumber = NUMERIC_TYPES.has(type);
    return {
      title: name,
      isNumber,
      class: "value",
      value: ({ values }) => values[index],
      rank: ({ values: { [index]: value } }) => (isNumber && value !== null ? Number(value) : value),
      cell: ({ values: { [index]: value } }) => (value === null ? h("span.null", "NULL") : h("div", value)),
    };
  };
  const table = new Table({
    noun: "rows",
    key: (row) => row.position,
    pageRows: 100,
    // The last column takes the spare width.
    columns: [...result.columns.map(column), { title: "", class: "spare", cell: () => null }],
    empty: () => h("p.none", "No rows. Columns: ", result.columns.map(({ name }) => name).join(", ")),
  });
  return { ...result, table, rows: result.rows.map((values, position) => ({ values, position })) };
}

function resultPanel({ table, rows, row_count: rowCount, is_cut: isCut, tag }) {
  const lacksRows = rows.length < rowCount;
  const cut = lacksRows ? `the first ${count(rows.length)} are shown` : "long values are shortened";
  const about = [plural(rowCount, "row"), isCut && cut, !tag?.startsWith("SELECT") && tag];
  const tools = [dim(about.filter(Boolean).join(" · ")), rows.length > 10 && table.filterBox()];
  return panel("Result", tools, table.view(rows));
}
