// Computes rates and percentiles from the cumulative counters of nodes.
//
// Differences are taken node by node. A sum over the cluster would fall when a node dies, and jump
// when it is back.

import { sum } from "./format.js";

/**
 * What each node has done between two lists of readings. A reading is
 * `{ node, region, timeMs, counters: { name: number }, histograms: { name: { bounds, counts } } }`.
 * Nodes that are missing from either list, or have restarted between them, are left out.
 */
export function differences(earlier, later) {
  const byNode = new Map(earlier.map((reading) => [reading.node, reading]));
  return later.flatMap((now) => {
    const before = byNode.get(now.node);
    if (!before || now.timeMs <= before.timeMs) return [];
    const seconds = (now.timeMs - before.timeMs) / 1000;
    const rates = mapKnown(now.counters, before.counters, (now, then) => (now - then) / seconds);
    const histograms = mapKnown(now.histograms, before.histograms, (now, then) => ({
      bounds: now.bounds,
      counts: now.counts.map((count, bucket) => count - then.counts[bucket]),
    }));
    const changes = [...Object.values(rates), ...Object.values(histograms).flatMap((h) => h.counts)];
    return changes.every((change) => change >= 0) ? [{ region: now.region, rates, histograms }] : [];
  });
}

/** Combines the fields that both have. Older nodes lack some. */
function mapKnown(now, before, combine) {
  const names = Object.keys(now).filter((name) => now[name] != null && before[name] != null);
  return Object.fromEntries(names.map((name) => [name, combine(now[name], before[name])]));
}

/** The sum of a rate over these nodes, or null if none of them has it. */
export function totalRate(nodes, name) {
  const rates = nodes.map((node) => node.rates[name]).filter((rate) => rate !== undefined);
  return rates.length > 0 ? sum(rates) : null;
}

/**
 * The time within which `fraction` of the operations of these nodes ended, or null if there were
 * none. It is interpolated within its bucket, and at most the last bound.
 */
export function percentile(nodes, name, fraction) {
  const histograms = nodes.map((node) => node.histograms[name]).filter(Boolean);
  if (histograms.length === 0) return null;
  const { bounds } = histograms[0];
  const counts = histograms[0].counts.map((_, bucket) => sum(histograms, (h) => h.counts[bucket]));
  let rank = fraction * sum(counts);
  for (const [bucket, count] of counts.entries()) {
    if (count > 0 && rank <= count) {
      const lower = bounds[bucket - 1] ?? 0;
      return lower + (((bounds[bucket] ?? lower) - lower) * rank) / count;
    }
    rank -= count;
  }
  return null;
}
