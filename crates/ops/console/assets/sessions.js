// The sessions of all SQL nodes, which can be cancelled and terminated.

import { Failure, query } from "./api.js";
import { h } from "./dom.js";
import { age, count, UNKNOWN } from "./format.js";
import { Poll } from "./poll.js";
import { CANCEL, SESSION, SESSIONS, TERMINATE } from "./queries.js";
import { number, Table, text } from "./table.js";
import {
  act, button, code, confirm, dim, empty, explain, facts, panel, pill, polled, segments,
} from "./widgets.js";

export const title = "Sessions";

const list = new Poll((signal) => query(SESSIONS, { signal }), 2_000);
const details = new Poll(loadDetails, 2_000);
export const polls = [list, details];

/** The kinds of sessions, those that need attention first, with their tones. */
const STATES = new Map([
  ["active", "busy"],
  ["waiting", "warn"],
  ["in transaction", "warn"],
  ["aborted", "bad"],
  ["idle", "plain"],
  ["hidden", "plain"],
]);
const GROUPS = new Map([
  ["All", () => true],
  ["Active", (row) => row.state === "active"],
  ["Waiting", (row) => state(row) === "waiting"],
  ["In transaction", (row) => row.state?.startsWith("idle in")],
]);
let group = "All";

function state(row) {
  if (row.state === "active") return row.wait_event_type === "Lock" ? "waiting" : "active";
  if (row.state === "idle in transaction") return "in transaction";
  if (row.state === "idle in transaction (aborted)") return "aborted";
  return row.state ?? "hidden";
}

const timeInState = (row) => (row.state === "active" ? row.query_ms : row.state_ms);

function loadDetails(signal) {
  const isListed = list.data?.rows.some((row) => row.pid === table.openKey);
  return isListed ? query(SESSION, { params: [table.openKey], signal }) : null;
}

async function signalSession(statement, { pid }, done) {
  const { rows, warnings } = await query(statement, { params: [pid] });
  list.refresh();
  if (rows[0].is_sent) return done;
  const message = warnings.map(explain).join(" ") || `session ${pid} has ended already`;
  throw new Failure({ kind: "sql", message });
}

function actions(row) {
  const cancel = () =>
    act(() => signalSession(CANCEL, row, `Session ${row.pid} was told to cancel its statement.`));
  const terminate = () =>
    confirm(
      `Terminate session ${row.pid}?`,
      [
        h("p", `This disconnects ${row.usename} from ${row.node}, and rolls back its transaction.`),
        row.query && code("Its last statement", row.query),
      ],
      "Terminate",
      () => signalSession(TERMINATE, row, `Session ${row.pid} was told to end.`),
    );
  return h(
    "div.actions",
    row.state === "active" && button("Cancel", cancel, { class: "small" }),
    row.state !== null && button("Terminate", terminate, { class: "small danger" }),
  );
}

const table = new Table({
  noun: "sessions",
  key: (row) => row.pid,
  sortBy: "State",
  columns: [
    text("PID", (row) => String(row.pid), { class: "minor" }),
    text("State", state, {
      // Within a state, the oldest come first.
      rank: (row) => [...STATES.keys()].indexOf(state(row)) + 1 / (2 + Math.abs(timeInState(row))),
      cell: (row) => pill(STATES.get(state(row)) ?? "plain", state(row)),
    }),
    number("For", timeInState, age, { hint: "How long the session has been in this state" }),
    text("Statement", "query", {
      class: "wide sql",
      hint: "The running statement, or else the last one",
      cell: ({ query, state }) =>
        h("span.clip", { title: query, class: state !== "active" && "faint" }, query || UNKNOWN),
    }),
    text("User", (row) => `${row.usename} ${row.datname}`, {
      class: "minor",
      cell: (row) => twoLines(row.usename, row.datname),
    }),
    text("Client", (row) => `${row.application_name} ${row.client}`, {
      class: "minor",
      cell: (row) => twoLines(row.application_name, row.client),
    }),
    text("Node", (row) => `${row.node} region ${row.region}`, {
      class: "minor",
      cell: (row) => twoLines(row.node, `region ${row.region}`),
    }),
    { title: "Actions", class: "double", cell: actions },
  ],
  onOpen: () => details.reset(),
  detail: (row) => [
    facts([
      ["PID", row.pid],
      ["User", row.usename],
      ["Database", row.datname],
      ["Application", row.application_name || null],
      ["Node", `${row.node} in ${row.region}`],
      ["Connected for", age(row.session_ms)],
      ["In its transaction for", age(row.transaction_ms)],
      ["Waits for", row.wait_event && `${row.wait_event_type}: ${row.wait_event}`],
      details.data?.rows[0]?.blockers && ["Blocked by", details.data.rows[0].blockers],
    ]),
    polled(details, ({ rows: [session] }) => {
      const heading = row.state === "active" ? "Statement" : "Last statement";
      return session?.query && code(heading, session.query);
    }),
  ],
  empty: () =>
    group === "All"
      ? empty("No sessions", "No client is connected to a SQL node. The console's own are left out.")
      : empty("No such sessions", "None is in this state right now."),
});

function twoLines(first, second) {
  return [h("span.clip", { title: first }, first || dim(UNKNOWN)), h("small.clip", second)];
}

export function view() {
  const rows = list.data?.rows;
  const choice = ([name, belongs]) => [name, [name, rows && dim(count(rows.filter(belongs).length))]];
  const choose = (name) => {
    group = name;
    table.rewind();
  };
  return panel(
    "On all nodes",
    [segments("State", [...GROUPS].map(choice), group, choose), table.filterBox()],
    polled(list, () => table.view(rows.filter(GROUPS.get(group)))),
  );
}
