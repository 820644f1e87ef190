// The first page: is the cluster well, what would it survive, and how much does it do?

import { connection } from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { bytes, count, duration, rate, sentence, some, sum, timeOfDay } from "./format.js";
import { HISTORY_MS, kvHistory, marks, overview, sqlHistory, sqlNodes, verdict } from "./monitor.js";
import { nodesPanel, regionCards } from "./regions.js";
import { badge, dim, empty, explain, facts, loading, panel, segments } from "./widgets.js";

export const title = "Overview";
export const polls = [];

const SPANS = [60e3, 300e3, HISTORY_MS].map((ms) => [ms, `${ms / 60e3} min`]);
const REGION_COLOURS = ["second", "third", "fourth"];
const TONES = { problem: "bad", warning: "warn", note: "plain" };
let spanMs = 60e3;

export function view() {
  if (!connection.me.may_see_status) return [h("section.panel", noStatus()), charts(false)];
  const cluster = overview.data;
  const stale = { class: overview.error && "stale" };
  return [
    banner(),
    regionCards(),
    charts(true),
    cluster && h("div.pair", stale, survival(cluster), findings(cluster)),
    cluster && h("div", stale, nodesPanel(cluster)),
  ];
}

/** What a user without the permission sees in place of the cluster's status. */
export function noStatus() {
  return h(
    "div.empty",
    h("strong", "You may not see the status of the cluster"),
    h("p", "Nodes, regions and ranges need the permission “status”. An administrator can grant it:"),
    h("code", `kv-cli user grant ${connection.me.user} status`),
  );
}

function banner() {
  const state = verdict();
  if (!state) return h("section.panel", loading());
  return h(
    "section.panel.verdict",
    { class: state.tone, "aria-label": "Verdict" },
    badge(state.tone),
    h("div", { role: "status" }, h("h2", state.title), h("p", state.text)),
    !overview.error && figures(overview.data),
  );
}

function figures({ nodes, ranges, shards, archive }) {
  const healthy = nodes.filter((node) => node.health === "healthy");
  const isSized = shards.some((shard) => shard.bytes !== null);
  const reach = archive?.restorable_to_ms && `Restorable to ${timeOfDay(archive.restorable_to_ms)}`;
  const lag = archive?.lag_ms == null ? archive?.state : duration(archive.lag_ms);
  return facts([
    ["Healthy nodes", [count(healthy.length), dim(` of ${nodes.length}`)]],
    ["Ranges", count(ranges.length)],
    ["Data", isSized ? bytes(sum(shards, (shard) => shard.bytes)) : null],
    ["Archive lag", archive ? h("span", { title: reach }, lag) : dim("no archive")],
  ]);
}

function charts(hasKeyValue) {
  const line = (name, colour, field, isFilled = false) => {
    return { name, colour, isFilled, value: (sample) => sample[field] };
  };
  const shared = { marks, now: Date.now(), spanMs };
  const source = (poll, { samples }, nothing) => {
    const isMeasuring = samples.length < 2 && !poll.error;
    return { ...shared, samples, idle: poll.error ? "No answer" : isMeasuring ? "Measuring…" : nothing };
  };
  const sql = source(sqlNodes, sqlHistory, "No statements in this time");
  const kv = source(overview, kvHistory, "No reads or commits in this time");
  const throughput = { unit: "per second", format: rate };
  const latency = { unit: "percentiles", format: duration };
  const span = segments("Time span", SPANS, spanMs, (ms) => (spanMs = ms));
  return panel(
    "Throughput and latency",
    [h("span.gap", sqlGap()), span],
    h(
      "div.charts",
      chart({
        ...sql,
        ...throughput,
        title: "SQL statements",
        lines: [
          line("all", "first", "statements", true),
          ...regionLines(),
          line("errors", "bad", "errors"),
        ],
      }),
      chart({
        ...sql,
        ...latency,
        title: "SQL latency",
        lines: [line("p50", "first", "p50", true), line("p99", "third", "p99")],
      }),
      hasKeyValue && [
        chart({
          ...kv,
          ...throughput,
          title: "Key-value operations",
          unit: "per second, with those of SQL",
          lines: [
            line("reads", "first", "reads", true),
            line("commits", "second", "commits"),
            line("conflicts", "bad", "conflicts"),
          ],
        }),
        chart({
          ...kv,
          ...latency,
          title: "Key-value latency",
          lines: [
            line("read p99", "first", "readP99"),
            line("commit p50", "second", "commitP50"),
            line("commit p99", "third", "commitP99"),
          ],
        }),
      ],
    ),
  );
}

/** One line for each region, if there are several and the colours suffice. */
function regionLines() {
  const regions = [...new Set(sqlNodes.data?.rows.map((row) => row.region))].sort();
  if (regions.length < 2 || regions.length > REGION_COLOURS.length) return [];
  return regions.map((region, index) => ({
    name: `in ${region}`,
    colour: REGION_COLOURS[index],
    value: (sample) => sample.byRegion?.get(region),
  }));
}

/** What the charts of SQL lack. */
function sqlGap() {
  if (sqlNodes.error) return `SQL: ${explain(sqlNodes.error)}`;
  const silent = sqlNodes.data?.rows.filter((row) => !row.answered).map((row) => row.node) ?? [];
  return silent.length > 0 && `Partial: ${some(silent)} did not answer`;
}

function survival({ survivability, regions, nodes }) {
  const down = (list) => new Set(list.filter((it) => it.health === "down").map((it) => it.name));
  const [downRegions, downNodes] = [down(regions), down(nodes)];
  const fatal = survivability.nodes.filter((node) => !node.survives && !downNodes.has(node.name));
  const lossOf = (region) =>
    downRegions.has(region.name)
      ? loss(`Loss of region ${region.name}`, "plain", "Already down")
      : loss(`Loss of region ${region.name}`, ...outcome(region));
  const [tone, answer] = fatal.length > 0 ? outcome(worst(fatal)) : yesOrNo(survivability.any_node);
  const without = fatal.length > 0 && `It depends on ${some(fatal.map((it) => it.name), 6)}.`;
  return panel(
    "Which failures would this cluster survive right now?",
    null,
    h(
      "ul.items",
      survivability.regions.map(lossOf),
      loss("Loss of any one node", tone, answer, without),
      loss("Loss of any two nodes", ...yesOrNo(survivability.any_two_nodes)),
    ),
  );
}

const worst = (verdicts) => verdicts.find((one) => !one.keeps_commits) ?? verdicts[0];

/** The tone, the answer and its reasons. */
function outcome({ survives, keeps_commits: keepsCommits, reasons, effects }) {
  const why = [...reasons.slice(0, 3), ...effects].map(sentence).join(" ");
  if (survives) return ["good", "Survives", why];
  return keepsCommits ? ["warn", "Stops, but keeps all commits", why] : ["bad", "Can lose commits", why];
}

function yesOrNo(survives) {
  if (survives === null) return ["plain", "Too many pairs to try"];
  return survives ? ["good", "Survives"] : ["plain", "Not in every case"];
}

function loss(what, tone, answer, why) {
  const head = h("div.split", h("strong", what), h("span.answer", { class: tone }, answer));
  return h("li", { key: what }, badge(tone), h("div", head, why && h("p", why)));
}

function findings({ findings }) {
  const one = ({ severity, what, advice }) =>
    h(
      "li",
      { key: what },
      badge(TONES[severity] ?? "plain"),
      h("div", h("span.unseen", `${severity}: `), sentence(what), advice && h("p", sentence(advice))),
    );
  return panel(
    "Findings",
    dim("as in ", h("code", "kv-cli doctor")),
    findings.length > 0
      ? h("ul.items.limited", findings.map(one))
      : empty("Nothing to report", "No check has found a problem."),
  );
}
