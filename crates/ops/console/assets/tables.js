// The size and the use of tables, indexes and databases.

import { query } from "./api.js";
import { database, databaseChoice, databases } from "./databases.js";
import { h } from "./dom.js";
import { age, bytes, count } from "./format.js";
import { Poll } from "./poll.js";
import { DATABASE_COUNTS, INDEXES, TABLE_SIZES, TABLES } from "./queries.js";
import { number, Table, text } from "./table.js";
import { dim, empty, explain, facts, panel, polled } from "./widgets.js";

export const title = "Tables";

/** Measuring a table reads it, so it is done for a few at a time, and seldom. */
const MEASURED_AT_ONCE = 20;
const MEASURE_AGAIN_MS = 60_000;
/** `{ bytes, at }` for each OID. */
let sizes = new Map();

const list = new Poll(async (signal) => {
  const answer = await query(TABLES, { database: database(), signal });
  const { rows: counts } = await query(DATABASE_COUNTS, { signal });
  if (answer.rows.some((row) => !sizes.has(row.relid))) setTimeout(() => measuring.resume());
  return { ...answer, counts };
}, 5_000);

const measuring = new Poll(measure, () => (due().length > 0 && !measuring.error ? 100 : 5_000));

const indexes = new Poll(
  (signal) => tables.openKey && query(INDEXES, { params: [tables.openKey], database: database(), signal }),
  10_000,
);

export const polls = [databases, list, measuring, indexes];

/** The tables to measure, those that have waited longest first. */
function due() {
  const measuredAt = (oid) => sizes.get(oid)?.at ?? 0;
  const oids = list.data?.rows.map((row) => row.relid) ?? [];
  const old = oids.filter((oid) => measuredAt(oid) < Date.now() - MEASURE_AGAIN_MS);
  return old.sort((a, b) => measuredAt(a) - measuredAt(b));
}

async function measure(signal) {
  const oids = due().slice(0, MEASURED_AT_ONCE);
  if (oids.length === 0) return;
  // Tables that cannot be measured wait for their next turn, and do not hold up the others.
  for (const oid of oids) sizes.set(oid, { ...sizes.get(oid), at: Date.now() });
  signal.onabort = () => oids.forEach((oid) => sizes.delete(oid));
  const { rows } = await query(TABLE_SIZES, { params: [`{${oids}}`], database: database(), signal });
  for (const { relid, bytes } of rows) sizes.set(relid, { bytes, at: Date.now() });
}

const indexTable = new Table({
  noun: "indexes",
  key: (row) => row.indexrelid,
  sortBy: "Index",
  columns: [
    text("Index", "indexrelname", { class: "name" }),
    text("Definition", "definition", { class: "wide sql" }),
    number("Scans", "idx_scan"),
    number("Entries read", "idx_tup_read"),
    number("Size", "bytes", bytes),
  ],
  empty: () => h("p.dim", "This table has no indexes."),
});

const tables = new Table({
  noun: "tables",
  key: (row) => row.relid,
  sortBy: "Size",
  pageRows: 25,
  columns: [
    text("Table", (row) => `${row.schemaname}.${row.relname}`, {
      class: "wide name",
      cell: (row) => h("span.clip", { title: row.relname }, dim(`${row.schemaname}.`), row.relname),
    }),
    number("Size", (row) => sizes.get(row.relid)?.bytes ?? null, bytes, {
      hasBar: true,
      hint: "Keys and values with indexes, without replicas",
    }),
    number("Rows", "n_live_tup", count, { hint: "An estimate" }),
    number("Full scans", "seq_scan"),
    number("Index scans", "idx_scan"),
    number("Inserted", "n_tup_ins", count, { class: "minor" }),
    number("Updated", "n_tup_upd", count, { class: "minor" }),
    number("Deleted", "n_tup_del", count, { class: "minor" }),
  ],
  onOpen: () => indexes.reset(),
  detail: (row) => [
    facts([
      ["Rows read by full scans", count(row.seq_tup_read)],
      ["Rows read through indexes", count(row.idx_tup_fetch)],
      ["Analyzed", row.analyzed_ms === null ? "never" : `${age(row.analyzed_ms)} ago`],
    ]),
    polled(indexes, ({ rows }) => indexTable.view(rows)),
  ],
  empty: () => empty("No tables", "This database has none yet."),
});

const databaseTable = new Table({
  noun: "databases",
  key: (row) => row.datname,
  sortBy: "Database",
  pageRows: 10,
  columns: [
    text("Database", "datname", { class: "wide name" }),
    number("Sessions", "numbackends"),
    number("Commits", "xact_commit"),
    number("Rollbacks", "xact_rollback"),
    number("Deadlocks", "deadlocks", count, { class: "minor" }),
    number("Rows read", "tup_returned", count, { class: "minor" }),
    number("Inserted", "tup_inserted", count, { class: "minor" }),
    number("Updated", "tup_updated", count, { class: "minor" }),
    number("Deleted", "tup_deleted", count, { class: "minor" }),
  ],
  empty: () => empty("No databases", "No SQL node has counted any."),
});

export function tools() {
  return databaseChoice(() => {
    tables.openKey = null;
    for (const poll of [list, measuring, indexes]) poll.reset();
    sizes = new Map();
  });
}

export function view() {
  const gap = measuring.error && h("span.gap", `Sizes: ${explain(measuring.error)}`);
  return [
    panel("Tables", [gap, tables.filterBox()], polled(list, ({ rows }) => tables.view(rows))),
    list.data && panel("Databases", null, databaseTable.view(list.data.counts)),
  ];
}
