// How the keys are divided: into ranges for commits, and into shards for reads.

import { connection } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, duration, percent, rate } from "./format.js";
import { overview } from "./monitor.js";
import { noStatus } from "./overview.js";
import { number, Table, text } from "./table.js";
import { code, dim, empty, facts, panel, pill, polled } from "./widgets.js";

export const title = "Ranges and shards";
export const polls = [];

const STATES = { owned: "good", recovering: "warn", unused: "plain" };

const keys = {
  title: "Keys",
  class: "wide",
  hint: "From the first key up to, but without, the second",
  value: ({ start, end }) => `${start ?? ""} ${end ?? ""}`,
  rank: (row) => row.position,
  cell: ({ start, end }) => {
    const key = (text, otherwise) => (text === null ? dim(otherwise) : h("code", h("bdi", text)));
    return h("span.clip", key(start, "first key"), h("span.faint", " → "), key(end, "last key"));
  },
};

const borders = ({ start, end }) =>
  h("div.pair", code("From", start ?? "the first key"), code("Up to", end ?? "the last key"));

const ranges = new Table({
  noun: "ranges",
  key: (range) => range.id,
  sortBy: "Keys",
  pageRows: 15,
  columns: [
    text("Range", "id", { class: "minor" }),
    keys,
    text("Owner", "owner", { class: "double" }),
    text("Region", "region", { class: "minor" }),
    text("State", "state", { cell: ({ state }) => pill(STATES[state] ?? "plain", state) }),
    number("Commits/s", "commits_per_s", rate, { hasBar: true }),
  ],
  detail: (range) => [
    facts([
      ["Range", range.id],
      range.journal_group && ["Journal group", range.journal_group],
      ["Journal nodes", range.journal_nodes.join(", ")],
      ["Lead", duration(range.lead_ms)],
      ["Owner", range.is_pinned ? "pinned" : "may move"],
      ...range.load.map((load) => [`Commits/s from ${load.region}`, rate(load.commits_per_s)]),
    ]),
    borders(range),
  ],
  empty: () => empty("No ranges", "No node that answers knows the range map."),
});

function replicaState({ state, copied }) {
  return copied === null ? state : `${state}, ${percent(copied)} copied`;
}

function replicaChip(replica) {
  const attributes = { class: replica.is_ready ? "good" : "warn", title: replicaState(replica) };
  const progress = replica.copied === null ? replica.state : percent(replica.copied);
  return h("li", attributes, replica.node, !replica.is_ready && dim(progress));
}

const shards = new Table({
  noun: "shards",
  key: ({ start, end }) => JSON.stringify([start, end]),
  sortBy: "Keys",
  pageRows: 15,
  columns: [
    keys,
    text("Replicas", (shard) => shard.replicas.map((replica) => replica.node).join(" "), {
      class: "double",
      cell: (shard) => h("ul.nodes", shard.replicas.map(replicaChip)),
    }),
    number("Reads/s", "reads_per_s", rate),
    number("Writes/s", "writes_per_s", rate),
    number("Size", "bytes", bytes, { hasBar: true }),
  ],
  detail: (shard) => [
    shard.replicas.map((replica) =>
      facts([
        ["Replica", `${replica.node} in ${replica.region}`],
        ["State", replicaState(replica)],
        ["On disk", bytes(replica.disk_bytes)],
        ["Reads/s", rate(replica.reads_per_s)],
        ["Writes/s", rate(replica.writes_per_s)],
      ]),
    ),
    borders(shard),
  ],
  empty: () => empty("No shards", "No storage node answers."),
});

export function view() {
  if (!connection.me.may_see_status) return h("section.panel", noStatus());
  const part = (title, table, field, meaning) => {
    const rows = overview.data?.[field].map((row, position) => ({ ...row, position }));
    const about = h("span.dim.minor", rows && `${count(rows.length)} in all. `, meaning);
    return panel(title, [about, table.filterBox()], polled(overview, () => table.view(rows)));
  };
  return [
    part("Ranges", ranges, "ranges", "The owner of a range decides its commits."),
    part("Shards", shards, "shards", "The replicas of a shard answer its reads."),
  ];
}
