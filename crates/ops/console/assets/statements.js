// Which statements take the most time, and how they are planned.

import { query } from "./api.js";
import { h } from "./dom.js";
import { count, duration, percent, plural, rate, sum } from "./format.js";
import { Poll } from "./poll.js";
import { RESET_STATEMENTS, STATEMENT, STATEMENTS } from "./queries.js";
import { number, Table, text } from "./table.js";
import { button, code, confirm, empty, facts, notice, panel, polled } from "./widgets.js";

export const title = "Statements";

/** What identifies the statement whose details are shown, or null. */
let opened = null;

const list = new Poll((signal) => query(STATEMENTS, { signal }), 5_000);
const details = new Poll((signal) => opened && query(STATEMENT, { params: opened, signal }), 30_000);
export const polls = [list, details];

const identity = (row) => [row.userid, row.dbid, row.queryid];
const totalTime = () => sum(list.data.rows, (row) => row.total_exec_time);

const table = new Table({
  noun: "statements",
  key: (row) => identity(row).join(),
  sortBy: "Total time",
  columns: [
    text("Statement", "query", { class: "wide sql" }),
    text("Database", "datname", { class: "minor" }),
    text("User", "usename", { class: "minor" }),
    number("Total time", "total_exec_time", duration, { hasBar: true }),
    number("Calls", "calls"),
    number("Mean", "mean_exec_time", duration),
    number("Slowest", "max_exec_time", duration, { class: "minor" }),
    number("Rows/call", (row) => row.rows / row.calls, rate, { class: "minor" }),
  ],
  onOpen: (row) => {
    opened = row && identity(row);
    details.reset();
  },
  detail: (row) => [
    facts([
      ["Share of all time", percent(row.total_exec_time / totalTime())],
      ["Fastest", duration(row.min_exec_time)],
      ["Slowest", duration(row.max_exec_time)],
      ["Standard deviation", duration(row.stddev_exec_time)],
      ["Rows", count(row.rows)],
      ["Database", row.datname],
      ["User", row.usename],
      ["Query id", row.queryid],
    ]),
    polled(details, ({ rows: [{ query, plan }] }) => [
      code("Statement", query ?? row.query),
      plan === null ? h("p.dim", "This statement has no plan.") : h("div.plan", code("Plan", plan)),
    ]),
  ],
  empty: () => empty("No statements yet", "Those that clients run on any SQL node appear here."),
});

function reset() {
  const warning = h("p", "This forgets the figures of all statements, for all users and nodes.");
  confirm("Reset the statistics?", warning, "Reset", async () => {
    await query(RESET_STATEMENTS);
    list.refresh();
    return "The statistics were reset.";
  });
}

export const tools = () => button("Reset statistics", reset);

export function view() {
  const content = ({ rows }) => {
    // The statements of other users have neither a text nor an id.
    const readable = rows.filter((row) => row.queryid !== null);
    const hidden = rows.length - readable.length;
    const why = "Seeing those of other users takes the role pg_read_all_stats.";
    return [
      hidden > 0 && notice("plain", `Not shown: ${plural(hidden, "statement")}. ${why}`),
      table.view(readable),
    ];
  };
  const totals =
    list.data?.rows.length > 0 &&
    `${plural(sum(list.data.rows, (row) => row.calls), "call")} in ${duration(totalTime())}`;
  return panel("On all nodes", [h("span.dim.minor", totals), table.filterBox()], polled(list, content));
}
