// Regions and their nodes, and in `dev` the buttons that kill and restore them.

import { h } from "./dom.js";
import { age, bytes, duration, sentence } from "./format.js";
import { faults, inject, overview } from "./monitor.js";
import { number, Table, text } from "./table.js";
import { act, button, dim, empty, facts, notice, panel, pill } from "./widgets.js";

const TONES = { healthy: "good", degraded: "warn", down: "bad" };
const SEVERITY = ["down", "degraded", "healthy"];
/** A region with more nodes than this shows those that are healthy without their names. */
const MAX_NAMED = 9;

export function regionCards() {
  // Without an answer from the cluster, only `dev` still knows which nodes run.
  const cluster = overview.error ? null : overview.data;
  const regions = overview.data?.regions ?? [];
  const names = new Set([...regions.map((it) => it.name), ...running().map((it) => it.region)]);
  const card = (name) => regionCard(name, regions.find((it) => it.name === name), cluster);
  return names.size > 0 && h("div.regions", [...names].sort().map(card));
}

const running = () => faults.report?.nodes ?? [];

function regionCard(name, region, cluster) {
  const stopped = running().filter((node) => !node.is_running).map((node) => node.node);
  const names = region?.nodes ?? running().filter((it) => it.region === name).map((it) => it.node);
  const nodes = names.map((name) => {
    const node = cluster?.nodes.find((node) => node.name === name);
    return stopped.includes(name) ? { ...node, name, health: "down" } : (node ?? { name });
  });
  const isDown = nodes.every((node) => node.health === "down");
  const health = isDown ? "down" : cluster && region?.health;
  const kind = [region?.is_witness && "witness", region?.is_drained && "drained"].filter(Boolean);
  return h(
    "section.panel.region",
    { key: name, class: TONES[health], "aria-label": `Region ${name}` },
    h(
      "header",
      h("h2", dim("Region "), name),
      pill(TONES[health] ?? "plain", health ?? "unknown"),
      dim(kind.join(", ")),
      h("div.tools", faults.report && faultButton(name)),
    ),
    h("ul.nodes", nodes.map((node) => chip(node, nodes.length > MAX_NAMED))),
    cluster && roundTrips(name, cluster),
  );
}

function chip({ name, health, reasons = [] }, isCrowded) {
  const title = [`${name}: ${health ?? "unknown"}`, ...reasons].join("\n");
  const label = h("span", { class: isCrowded && health === "healthy" && "unseen" }, name);
  const state = h("span.unseen", ` is ${health ?? "unknown"}`);
  return h("li", { key: name, class: TONES[health] ?? "plain", title }, label, state);
}

function roundTrips(name, { regions, round_trips: trips }) {
  const others = regions.filter((region) => region.name !== name);
  const to = ({ name: other }) => {
    const trip = trips.find(({ from, to }) => [from, to].includes(name) && [from, to].includes(other));
    return h("span", { key: other }, dim(`to ${other} `), duration(trip?.ms));
  };
  return others.length > 0 && h("footer", dim("Round trip"), others.map(to));
}

function faultButton(region) {
  const { nodes, links } = faults.report;
  const isStopped = nodes.some((node) => node.region === region && !node.is_running);
  const itsLinks = links.filter((link) => link.from === region || link.to === region);
  const isCut = itsLinks.length > 0 && itsLinks.every((link) => link.is_cut);
  const action = isStopped ? "restart" : isCut ? "heal" : "kill";
  const label = { restart: "Restore", heal: "Reconnect", kill: "Kill" }[action];
  // Not `disabled`, which would take the focus away.
  const isBusy = faults.busyWith !== null;
  const onclick = () => isBusy || act(() => inject(action, region));
  return button(faults.busyWith === region ? `${label}…` : label, onclick, {
    class: action === "kill" ? "small danger" : "small solid",
    "aria-label": `${label} region ${region}`,
    "aria-disabled": String(isBusy),
  });
}

const table = new Table({
  noun: "nodes",
  key: (node) => node.name,
  sortBy: "Health",
  pageRows: 25,
  columns: [
    text("Node", "name", { class: "wide name" }),
    text("Health", "health", {
      rank: (node) => SEVERITY.indexOf(node.health),
      cell: ({ health, member_state: state }) => [
        pill(TONES[health], health),
        state && state !== "active" && dim(` ${state}`),
      ],
    }),
    text("Region", "region"),
    text("Roles", (node) => node.roles.join(", "), { class: "long minor" }),
    text("Version", "version", { class: "minor" }),
    number("Uptime", (node) => (node.uptime_s === null ? null : node.uptime_s * 1000), age),
    number("Free disk", "disk_free_bytes", bytes, { class: "minor" }),
    number("Clock error", "clock_bound_ms", duration, {
      class: "minor",
      hint: "The bound of the error of the node's clock",
    }),
    number("Round trip", "round_trip_ms", duration, { hint: "From the router that was asked" }),
  ],
  detail: (node) => [
    node.reasons.map((reason) => notice(TONES[node.health], sentence(reason))),
    facts([
      ["Roles", node.roles.join(", ")],
      ["Address", node.address],
      ["Membership", node.member_state],
      ["Version", node.version],
      ["Disk", node.disk_bytes && `${bytes(node.disk_free_bytes)} free of ${bytes(node.disk_bytes)}`],
      ["Clock", node.clock_source && `${node.clock_source}, ± ${duration(node.clock_bound_ms)}`],
    ]),
    ifLost(node.name),
  ],
  empty: () => empty("No nodes", "The router knows of none."),
});

function ifLost(name) {
  const verdict = overview.data.survivability.nodes.find((node) => node.name === name);
  if (!verdict) return null;
  const lead = `The cluster ${verdict.survives ? "survives" : "does not survive"} without this node`;
  return h("p", [lead, ...verdict.reasons, ...verdict.effects].map(sentence).join(" "));
}

export function nodesPanel({ nodes, asked_from: askedFrom }) {
  const origin = askedFrom && h("span.dim.minor", `as seen from region ${askedFrom}`);
  return panel("Nodes", [origin, table.filterBox()], table.view(nodes));
}
