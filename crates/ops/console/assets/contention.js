// The rows and statements that conflict, are retried and wait most.

import { query } from "./api.js";
import { database, databaseChoice, databases } from "./databases.js";
import { h } from "./dom.js";
import { age, count, duration, some, UNKNOWN } from "./format.js";
import { Poll } from "./poll.js";
import { CONTENDED_ROWS, CONTENDED_STATEMENTS, RESET_CONTENTION } from "./queries.js";
import { number, Table, text } from "./table.js";
import { button, code, confirm, dim, empty, facts, panel, polled } from "./widgets.js";

export const title = "Contention";

// Only a session in a table's own database learns its name.
const both = new Poll(async (signal) => {
  const options = { database: database(), signal };
  const here = (answer) => ({
    ...answer,
    rows: answer.rows.filter((row) => row.is_here),
    elsewhere: new Set(answer.rows.filter((row) => !row.is_here).map((row) => row.datname)),
  });
  const rows = here(await query(CONTENDED_ROWS, options));
  return { ...rows, statements: here(await query(CONTENDED_STATEMENTS, options)).rows };
}, 3_000);
export const polls = [databases, both];

const failures = (row) => row.serialization_failures + row.deadlocks + row.lock_timeouts;

const COUNTS = [
  number("Conflicts", "conflicts", count, { hasBar: true }),
  number("Retries", "retries", count, { class: "minor", hint: "Replays and restarts by the server" }),
  number("Lock waits", "lock_waits"),
  number("Waited", "total_wait_time", duration),
  number("Failures", failures, count, { hint: "Errors that clients got: 40001, 40P01 and 55P03" }),
  number("Last seen", "seen_ms", age, { class: "minor", hint: "How long ago" }),
];

const moreCounts = (row) => [
  ["Retries", count(row.retries)],
  ["Longest wait", duration(row.max_wait_time)],
  ["Serialization failures", count(row.serialization_failures)],
  ["Deadlocks", count(row.deadlocks)],
  ["Lock timeouts", count(row.lock_timeouts)],
];

const tableName = (row) => row.relname && `${row.schemaname}.${row.relname}`;

const rows = new Table({
  noun: "rows",
  key: (row) => JSON.stringify([row.locktype, row.relid, row.indexrelname, row.key]),
  sortBy: "Conflicts",
  pageRows: 10,
  columns: [
    text("Row", (row) => `${tableName(row) ?? ""} ${row.key ?? ""}`, {
      class: "wide name",
      cell: (row) => h("span.clip", tableName(row) ?? dim(row.locktype), " ", h("code.dim", row.key)),
    }),
    text("Kind", "locktype", { class: "minor" }),
    ...COUNTS,
  ],
  detail: (row) => [
    facts([["Table", tableName(row)], row.indexrelname && ["Index", row.indexrelname], ...moreCounts(row)]),
    row.key !== null && code("Key", row.key),
  ],
  empty: () => empty("No contended rows", "No transactions have conflicted or waited for a lock."),
});

const statements = new Table({
  noun: "statements",
  key: (row) => JSON.stringify([row.usename, row.queryid]),
  sortBy: "Conflicts",
  pageRows: 10,
  columns: [
    text("Statement", "query", { class: "wide sql" }),
    text("User", "usename", { class: "minor" }),
    ...COUNTS,
  ],
  detail: (row) => [
    facts([["User", row.usename], ["Query id", row.queryid], ...moreCounts(row)]),
    code("Statement", row.query ?? UNKNOWN),
  ],
  empty: () => empty("No contended statements", "None has conflicted or waited for a lock."),
});

function reset() {
  const warning = h("p", "This forgets the conflicts and waits of all databases and nodes.");
  confirm("Reset the statistics?", warning, "Reset", async () => {
    await query(RESET_CONTENTION);
    both.refresh();
    return "The statistics were reset.";
  });
}

export const tools = () => [databaseChoice(() => both.reset()), button("Reset statistics", reset)];

export function view() {
  const others = [...(both.data?.elsewhere ?? [])].filter(Boolean);
  const hint = others.length > 0 && dim(`There is also contention in ${some(others)}`);
  return [
    panel("Rows", [hint, rows.filterBox()], polled(both, (data) => rows.view(data.rows))),
    panel("Statements", statements.filterBox(), polled(both, (data) => statements.view(data.statements))),
  ];
}
