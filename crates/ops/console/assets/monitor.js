// Watches the cluster on every page, and keeps the history that the charts show.

import { call, connection, query } from "./api.js";
import { plural, sentence, some } from "./format.js";
import { Poll } from "./poll.js";
import { SQL_NODES } from "./queries.js";
import { differences, percentile, totalRate } from "./rates.js";
import { explain } from "./widgets.js";

export const HISTORY_MS = 15 * 60e3;

/** Samples of rates and latencies, oldest first. One that has only a time is a gap. */
class History {
  samples = [];
  #readings = [];

  constructor(summarize) {
    this.summarize = summarize;
  }

  add(readings) {
    const nodes = differences(this.#readings, readings);
    this.#readings = readings;
    keep(this.samples, nodes.length > 0 ? this.summarize(nodes) : {});
  }
}

function keep(list, entry) {
  const time = Date.now();
  list.push({ ...entry, time });
  while (list[0].time < time - HISTORY_MS) list.shift();
}

export const sqlHistory = new History((nodes) => ({
  statements: totalRate(nodes, "statements"),
  errors: totalRate(nodes, "errors"),
  byRegion: new Map(
    [...Map.groupBy(nodes, (node) => node.region)].map(([region, itsNodes]) => [
      region,
      totalRate(itsNodes, "statements"),
    ]),
  ),
  p50: percentile(nodes, "latency", 0.5),
  p99: percentile(nodes, "latency", 0.99),
}));

export const kvHistory = new History((nodes) => ({
  reads: totalRate(nodes, "reads"),
  commits: totalRate(nodes, "commits"),
  conflicts: totalRate(nodes, "conflicts"),
  readP99: percentile(nodes, "read", 0.99),
  commitP50: percentile(nodes, "commit", 0.5),
  commitP99: percentile(nodes, "commit", 0.99),
}));

/** When regions went and came back, for the charts. */
export const marks = [];
let wasDown = new Map();

function markChanges(isDown, gone, back) {
  for (const [region, is] of isDown) {
    if (wasDown.get(region) !== !is) continue;
    keep(marks, { text: `${region} ${is ? gone : back}`, tone: is ? "bad" : "good" });
  }
  wasDown = isDown;
}

export const faults = {
  /** In `dev`, which nodes run and which links are cut. Otherwise null. */
  report: null,
  /** The region that is being killed or restored, or null. */
  busyWith: null,
};
let injections = 0;

function takeReport(report) {
  faults.report = report;
  const regions = [...Map.groupBy(report.nodes, (node) => node.region)];
  const isKilled = regions.map(([name, nodes]) => [name, nodes.every((node) => !node.is_running)]);
  markChanges(new Map(isKilled), "killed", "restored");
}

/** Kills or restarts the nodes of a region, or heals its links. */
export async function inject(action, region) {
  faults.busyWith = region;
  try {
    takeReport(await call("faults", { action, target: region }, { isPatient: true }));
  } finally {
    faults.busyWith = null;
    injections += 1;
    overview.refresh();
  }
}

async function loadFaults(signal) {
  const before = injections;
  const report = await call("faults", { action: "show" }, { signal });
  // An answer that an injection has overtaken would undo it on the page.
  if (injections === before && faults.busyWith === null) takeReport(report);
}

async function loadOverview(signal) {
  // First, so that a region can be restored even if no router is left. Failures that matter show
  // in the next call too.
  if (connection.me.may_inject_faults) await loadFaults(signal).catch(() => {});
  const cluster = await call("overview", {}, { signal });
  if (!faults.report) {
    const isDown = cluster.regions.map(({ name, health }) => [name, health === "down"]);
    markChanges(new Map(isDown), "down", "back");
  }
  // The server shares its answers for a moment.
  if (cluster.time_ms !== overview.data?.time_ms) kvHistory.add(cluster.kv.map(kvReading));
  return cluster;
}

function kvReading({ node, region, time_ms: timeMs, reads, commits, conflicts, ...latencies }) {
  const histogram = (given) => given && { bounds: given.bounds_ms, counts: given.counts };
  return {
    node,
    region,
    timeMs,
    counters: { reads, commits, conflicts },
    histograms: {
      read: histogram(latencies.read_latency),
      commit: histogram(latencies.commit_latency),
    },
  };
}

async function loadSqlNodes(signal) {
  const answer = await query(SQL_NODES, { signal });
  sqlHistory.add(answer.rows.filter((row) => row.answered).map(sqlReading));
  return answer;
}

function sqlReading({ node, region, time_ms: timeMs, statements, errors, ...row }) {
  const numbers = (array) => array.slice(1, -1).split(",").map(Number);
  const latency = row.latency_counts && {
    bounds: numbers(row.latency_bounds_ms),
    counts: numbers(row.latency_counts),
  };
  return { node, region, timeMs, counters: { statements, errors }, histograms: { latency } };
}

/** Charts have a gap where their source has failed. */
const orGap = (load, history) => (signal) =>
  load(signal).catch((error) => {
    if (!signal.aborted) history.add([]);
    throw error;
  });

let isWatched = false;
const intervalMs = () => (!isWatched ? 5_000 : connection.server.is_dev ? 1_000 : 2_000);

export const overview = new Poll(orGap(loadOverview, kvHistory), intervalMs);
export const sqlNodes = new Poll(orGap(loadSqlNodes, sqlHistory), intervalMs);

/** Starts watching, or changes the pace: it is faster while a page shows the figures. */
export function watch(isShown) {
  isWatched = isShown;
  if (connection.me.may_see_status) overview.start();
  sqlNodes.start();
}

export function stopWatching() {
  overview.stop();
  sqlNodes.stop();
}

/** The state of the cluster in a few words, as `{ tone, word, title, text }`, or null at first. */
export function verdict() {
  const { data: cluster, error } = overview;
  if (error?.kind === "unavailable") {
    const title = "The cluster does not answer";
    return { tone: "bad", word: "not answering", title, text: explain(error) };
  }
  if (error) {
    const title = "The state of the cluster is unknown";
    return { tone: "plain", word: "state unknown", title, text: explain(error) };
  }
  if (!cluster) return null;
  const { now, summary } = cluster.survivability;
  if (!now.stays_available) {
    const title = "Reads or commits have stopped";
    return { tone: "bad", word: "unavailable", title, text: now.reasons.map(sentence).join(" ") };
  }
  const text = sentence(summary);
  const trouble = worstTrouble(cluster) || (!now.survives && "commits may be missing");
  if (trouble) return { tone: "warn", word: "degraded", title: `Available, but ${trouble}`, text };
  return { tone: "good", word: "healthy", title: "The cluster is healthy", text };
}

function worstTrouble({ regions, nodes, findings }) {
  const named = (list, health) => list.filter((one) => one.health === health).map((it) => it.name);
  const are = (names) => `${some(names)} ${names.length === 1 ? "is" : "are"}`;
  const lost = named(regions, "down");
  if (lost.length > 0) return `${lost.length === 1 ? "region" : "regions"} ${are(lost)} down`;
  for (const health of ["down", "degraded"]) {
    if (named(nodes, health).length > 0) return `${are(named(nodes, health))} ${health}`;
  }
  const problems = findings.filter((finding) => finding.severity === "problem");
  return problems.length > 0 && `with ${plural(problems.length, "problem")}`;
}
