// Work that takes long: index builds and validations, large writes and commits.

import { query } from "./api.js";
import { database, databaseChoice, databases } from "./databases.js";
import { h } from "./dom.js";
import { age, count, duration, UNKNOWN } from "./format.js";
import { Poll } from "./poll.js";
import { JOBS, PROGRESS } from "./queries.js";
import { number, Table, text } from "./table.js";
import { bar, code, dim, empty, facts, panel, pill, polled } from "./widgets.js";

export const title = "Jobs";

const poll = (sql) => new Poll((signal) => query(sql, { database: database(), signal }), 2_000);
const [jobs, writes] = [poll(JOBS), poll(PROGRESS)];
export const polls = [databases, jobs, writes];

/** Those that need attention first. */
const STATUSES = new Map([
  ["processing", "busy"],
  ["submitted", "plain"],
  ["failed", "bad"],
  ["cancelled", "plain"],
  ["completed", "good"],
]);
const KINDS = new Map([
  ["INDEX_BUILD", "build an index"],
  ["VALIDATE_CONSTRAINT", "validate a constraint"],
]);

function progress(done, total) {
  if (done === null) return dim(UNKNOWN);
  if (!total) return count(done);
  return [bar(done / total), count(done), dim(` of ${count(total)}`)];
}

const isRunning = (job) => job.status === "processing" || job.status === "submitted";

const jobTable = new Table({
  noun: "jobs",
  key: (job) => job.job_id,
  sortBy: "Status",
  pageRows: 15,
  columns: [
    text("Object", "object_name", { class: "wide name" }),
    text("Task", (job) => KINDS.get(job.job_type) ?? job.job_type, { class: "minor" }),
    text("Status", "status", {
      // Within a status, the newest come first.
      rank: (job) => [...STATUSES.keys()].indexOf(job.status) - 1 / (2 + Math.abs(job.started_ms)),
      cell: ({ status }) => pill(STATUSES.get(status) ?? "plain", status),
    }),
    text("Progress", "details", {
      class: "long double",
      cell: (job) => h("span.clip", job.details ?? progress(job.tuples_done, job.tuples_total)),
    }),
    number("Age", "started_ms", age),
    number("Took", (job) => (isRunning(job) ? null : job.took_ms), duration, { class: "minor" }),
  ],
  detail: (job) => [
    facts([
      ["Job id", job.job_id],
      ["Object", job.object_name],
    ]),
    job.details && code("Why it failed", job.details),
  ],
  empty: () => empty("No jobs", "Index builds and validations of constraints appear here."),
});

const writeTable = new Table({
  noun: "writes",
  key: (write) => write.pid,
  sortBy: "For",
  pageRows: 15,
  columns: [
    text("PID", (write) => String(write.pid), { class: "minor" }),
    text("User", "usename", { class: "minor" }),
    text("Command", "command", { class: "long" }),
    text("Table", "relname", { class: "wide name" }),
    text("Phase", "phase", { class: "long" }),
    {
      title: "Progress",
      class: "long double",
      value: (write) => write.done,
      cell: (write) => h("span.clip", progress(write.done, write.total)),
    },
    number("For", "elapsed_ms", age),
  ],
  empty: () => empty("Nothing is being written", "Writes and commits appear here while they run."),
});

export const tools = () => databaseChoice(() => [jobs, writes].forEach((poll) => poll.reset()));

export function view() {
  return [
    panel("Background jobs", jobTable.filterBox(), polled(jobs, ({ rows }) => jobTable.view(rows))),
    panel("Running writes", null, polled(writes, ({ rows }) => writeTable.view(rows))),
  ];
}
