// The parts that all pages are made of.

import { Failure } from "./api.js";
import { h, redraw } from "./dom.js";
import { count, sentence, timeOfDay, UNKNOWN } from "./format.js";

/** Strokes on a grid of 16 by 16. */
const ICONS = {
  overview: "M1.5 8.5h3l2-5.5 3 10 2-4.5h3",
  ranges: "M2 4h4M9 4h5M2 8h8M13 8h1M2 12h2M7 12h7",
  statements: "M4 2h8a1 1 0 0 1 1 1v10a1 1 0 0 1-1 1H4a1 1 0 0 1-1-1V3a1 1 0 0 1 1-1M6 6h4M6 9h3",
  sessions: "M8 2.5a2.5 2.5 0 1 0 0 5a2.5 2.5 0 1 0 0-5M3 13.5c.5-4.5 9.5-4.5 10 0",
  contention: "M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2",
  tables: "M2 3h12v10H2zM2 6.5h12M6.5 6.5V13",
  jobs: "M8 2a6 6 0 1 0 0 12A6 6 0 1 0 8 2M8 5v3.2l2 1.3",
  replication: "M2.5 5h11M11 2.5L13.5 5 11 7.5M13.5 11h-11M5 8.5L2.5 11 5 13.5",
  sql: "M3 4l4 4-4 4M9 12h4",
  theme: "M8 2a6 6 0 1 0 0 12A6 6 0 1 0 8 2v12M8 5l3-2M8 8l5-3M8 11l6-3.5",
  logout: "M6.5 2.5h-4v11h4M6.5 8H14M11 5l3 3-3 3",
  open: "M6 4l4 4-4 4",
  good: "M3.5 8.5l3 3 6-7",
  warn: "M8 3.5v5.5M8 12.2v.1",
  bad: "M4.5 4.5l7 7M11.5 4.5l-7 7",
  plain: "M8 7v5.5M8 3.8v.1",
};

export function icon(name) {
  const attributes = { viewBox: "0 0 16 16", "aria-hidden": "true" };
  return h("svg.icon", attributes, h("path", { d: ICONS[name] }));
}

// A tone is "good", "warn", "bad", "busy" or "plain". Colour is never its only sign.

export const badge = (tone) => h("span.badge", { class: tone }, icon(tone));

export const pill = (tone, text) => h("span.pill", { class: tone }, text);

export const dim = (...children) => h("span.dim", children);

export function button(label, onclick, attributes = {}) {
  return h("button.button", { type: "button", onclick, ...attributes }, label);
}

/** A list to choose from. */
export function select(label, names, value, choose) {
  const onchange = (event) => choose(event.target.value);
  const options = names.map((name) => h("option", { key: name, value: name }, name));
  const list = h("select", { value, onchange, "aria-label": label }, options);
  return h("label.field", dim(label), list);
}

/** A few choices side by side, each `[value, label]`. */
export function segments(label, choices, chosen, choose) {
  const one = ([value, text]) => {
    const attributes = { type: "button", "aria-pressed": String(value === chosen) };
    return h("button", { ...attributes, onclick: () => choose(value) }, text);
  };
  return h("div.segments", { role: "group", "aria-label": label }, choices.map(one));
}

/** A formatted number, whose unit has a fixed width so that the digits of a column line up. */
export function quantity(text) {
  const [number, unit] = text.split(" ");
  const isQuiet = number === "0" || number === UNKNOWN;
  return h("span", { class: isQuiet && "faint" }, number, unit && h("span.unit", ` ${unit}`));
}

export function bar(fraction) {
  const width = `${Math.min(Math.max(fraction || 0, 0), 1) * 100}%`;
  const shapes = [h("rect.track", { width: "100%", height: 6 }), h("rect", { width, height: 6 })];
  return h("svg.bar", { "aria-hidden": "true" }, shapes);
}

export function panel(title, tools, ...body) {
  const head = h("header", h("h2", title), h("div.tools", tools));
  return h("section.panel", { "aria-label": title }, head, body);
}

/** Names with values, each `[name, value]`. */
export function facts(pairs) {
  const one = ([name, value]) => h("div", { key: name }, h("dt", name), h("dd", value ?? UNKNOWN));
  return h("dl.facts", pairs.filter(Boolean).map(one));
}

export function code(title, text) {
  return h("div.code", h("h3", title), h("pre", text));
}

export function empty(title, ...text) {
  return h("div.empty", h("strong", title), h("p", text));
}

export function notice(tone, ...text) {
  return h("div.notice", { class: tone }, badge(tone), h("div", text));
}

export function loading() {
  return h("div.loading", { role: "status", "aria-label": "Loading" }, h("i"), h("i"), h("i"));
}

export function explain(error) {
  return [error.message, error.detail, error.hint].filter(Boolean).map(sentence).join(" ");
}

/** Shows `view(data)` of a poll, and says so if that is missing, partial or out of date. */
export function polled(poll, view) {
  const { data, error } = poll;
  if (error?.kind === "denied") {
    const again = button("Try again", () => poll.refresh());
    return h("div.empty", h("strong", "You may not see this"), h("p", explain(error)), again);
  }
  if (!data) {
    return error ? empty("No answer", explain(error), " The console keeps trying.") : loading();
  }
  // A lost connection has one notice for the whole page.
  const isNews = error && error.kind !== "disconnected";
  const warnings = new Set(data.warnings?.map(explain));
  return [
    isNews && notice("warn", explain(error), ` This is from ${timeOfDay(poll.at)}.`),
    [...warnings].map((text) => notice("warn", h("strong", "Partial answer. "), text)),
    data.isCut && notice("plain", `Only the first ${count(data.rows.length)} rows were loaded.`),
    h("div", { class: error && "stale" }, view(data)),
  ];
}

let toast = null;
let question = null;

/** Does what the user asked for, and reports the sentence that `action` returns, or its failure. */
export async function act(action) {
  try {
    toast = { tone: "good", text: await action() };
  } catch (error) {
    if (!(error instanceof Failure)) throw error;
    toast = { tone: "bad", text: explain(error) };
  }
  const shown = toast;
  const hide = () => {
    if (toast === shown) toast = null;
    redraw();
  };
  setTimeout(hide, shown.tone === "good" ? 5_000 : 15_000);
  redraw();
}

/** Asks before it calls `act` with something that cannot be undone. */
export function confirm(title, body, label, action) {
  question = { title, body, label, action };
}

/** What lies above the page. */
export function overlays() {
  const message = toast?.text && notice(toast.tone, toast.text);
  return [h("div.toast", { role: "status" }, message), question && dialog(question)];
}

function dialog({ title, body, label, action }) {
  const close = (event) => event.target.closest("dialog").close();
  const agree = (event) => {
    close(event);
    act(action);
  };
  return h(
    "dialog",
    {
      "aria-label": title,
      onmount: (element) => element.showModal(),
      onclose: () => (question = null),
    },
    h("h2", title),
    body,
    h("div.tools", button("Keep", close), button(label, agree, { class: "danger solid" })),
  );
}
