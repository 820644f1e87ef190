// Logical replication: the slots that consumers read, and the subscriptions to other servers.

import { query } from "./api.js";
import { age, bytes } from "./format.js";
import { Poll } from "./poll.js";
import { SLOTS, SUBSCRIPTIONS } from "./queries.js";
import { number, Table, text } from "./table.js";
import { code, empty, facts, panel, pill, polled } from "./widgets.js";

export const title = "Replication";

const poll = (sql) => new Poll((signal) => query(sql, { signal }), 5_000);
const slots = poll(SLOTS);
const subscriptions = poll(SUBSCRIPTIONS);
export const polls = [slots, subscriptions];

/** Those that need attention first. */
const STATUSES = new Map([
  ["lost", "bad"],
  ["unreserved", "bad"],
  ["failing", "bad"],
  ["extended", "warn"],
  ["disabled", "plain"],
  ["starting", "busy"],
  ["copying", "busy"],
  ["reserved", "good"],
  ["streaming", "good"],
]);

const statusColumn = text("Status", "status", {
  rank: ({ status }) => [...STATUSES.keys()].indexOf(status),
  cell: ({ status }) => pill(STATUSES.get(status) ?? "plain", status),
});

const slotTable = new Table({
  noun: "slots",
  key: (slot) => slot.slot_name,
  sortBy: "Status",
  pageRows: 15,
  columns: [
    text("Slot", "slot_name", { class: "wide name" }),
    text("Database", "database", { class: "minor" }),
    statusColumn,
    text("Consumer", (slot) => (slot.active_pid === null ? "none" : `PID ${slot.active_pid}`)),
    number("Lag", "lag_bytes", bytes, { hint: "The changes that it has not confirmed" }),
    number("Room", "safe_wal_size", bytes, { hint: "How much the log may grow before it is lost" }),
  ],
  empty: () => empty("No slots", "Consumers such as Debezium read changes through slots."),
});

const subscriptionTable = new Table({
  noun: "subscriptions",
  key: (subscription) => subscription.subid,
  sortBy: "Status",
  pageRows: 15,
  columns: [
    text("Subscription", "subname", { class: "wide name" }),
    text("Database", "datname", { class: "minor" }),
    statusColumn,
    text("Error", "last_error", { class: "long double" }),
    number("Last message", "heard_ms", age),
  ],
  detail: (subscription) => [
    facts([
      ["Publications", subscription.publications],
      ["Applied up to", subscription.latest_end_lsn],
    ]),
    subscription.last_error && code("Why it fails", subscription.last_error),
  ],
  empty: () => empty("No subscriptions", "Subscriptions and running migrations appear here."),
});

export function view() {
  return [
    panel("Slots", slotTable.filterBox(), polled(slots, ({ rows }) => slotTable.view(rows))),
    panel("Subscriptions", null, polled(subscriptions, ({ rows }) => subscriptionTable.view(rows))),
  ];
}
