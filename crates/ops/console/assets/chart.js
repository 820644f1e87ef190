// A line chart over time. Its coordinates are fractions of the plot, so it needs no measuring.

import { h } from "./dom.js";
import { timeOfDay } from "./format.js";

/** Samples that are further apart are not connected: nothing was measured between them. */
const GAP_MS = 20_000;
const SIZE = 1000;

/** Where the pointer is, as a fraction of the width. All charts show the values of that time. */
let pointer = null;

/**
 * `samples` each have a `time`, and `lines` are `{ name, colour, value(sample), isFilled }`.
 * `marks` are `{ time, text, tone }`. The chart shows the `spanMs` before `now`, or else `idle`.
 */
export function chart({ title, unit, format, samples, lines, marks, now, spanMs, idle }) {
  const x = (time) => 1 - (now - time) / spanMs;
  const shown = samples.filter((sample) => x(sample.time + GAP_MS) > 0);
  const visible = shown.filter((sample) => x(sample.time) >= 0);
  const values = lines.flatMap((line) => visible.map(line.value)).filter(Boolean);
  const top = ceiling(Math.max(0, ...values));
  const chosen = nearest(visible, pointer === null ? now : now - (1 - pointer) * spanMs);
  const onpointermove = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    pointer = Math.min(Math.max((event.clientX - left) / width, 0), 1);
  };
  const label = (value) => format(value).replace(/\.0+(?= |$)|(?<=\.\d)0(?= |$)/, "");
  const plot = h(
    "svg.plot",
    { role: "img", "aria-label": title, onpointermove, onpointerleave: () => (pointer = null) },
    [0, 0.5, 1].map((part) => level(1 - part, values.length > 0 && label(top * part))),
    times(now, spanMs).map((time) =>
      h("text.time", { key: time, x: at(x(time)), y: "100%", dy: 16 }, timeOfDay(time)),
    ),
    h(
      "svg",
      { viewBox: `0 -10 ${SIZE} ${SIZE + 20}`, preserveAspectRatio: "none" },
      lines.map((line) => curve(line, shown, x, top)).reverse(),
    ),
    marks.filter(({ time }) => x(time) >= 0).map((one) => mark(one, x(one.time), marks)),
    pointer !== null && chosen && upright("line.pointer", x(chosen.time)),
    values.length === 0 && h("text.idle", { x: "50%", y: "32%" }, idle),
  );
  const entry = (line) =>
    h("li", { class: line.colour }, line.name, " ", h("b", format(chosen && line.value(chosen))));
  const when = pointer !== null && chosen && ` at ${timeOfDay(chosen.time)}`;
  return h(
    "figure.chart",
    { "aria-label": title },
    h("figcaption", h("h3", title), h("span.dim", unit, when)),
    h("ul.legend", lines.map(entry)),
    plot,
  );
}

const at = (fraction) => `${(fraction * 100).toFixed(2)}%`;

/** A round number of at least `value`, whose half is round too. */
function ceiling(value) {
  if (value <= 0) return 2;
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * power >= value);
}

function nearest(samples, time) {
  const distance = (sample) => Math.abs(sample.time - time);
  const best = samples.reduce((a, b) => (distance(a) < distance(b) ? a : b), samples[0]);
  return best && distance(best) < GAP_MS / 2 ? best : null;
}

/** Round times, none so close to an edge that its label would be cut. */
function times(now, spanMs) {
  const stepMs = spanMs <= 60e3 ? 20e3 : spanMs <= 300e3 ? 120e3 : 300e3;
  const last = Math.floor((now - spanMs / 14) / stepMs) * stepMs;
  return [0, 1, 2].map((back) => last - back * stepMs).filter((time) => time > now - spanMs);
}

function level(y, label) {
  return [
    h("line.level", { x1: 0, x2: "100%", y1: at(y), y2: at(y) }),
    h("text.value", { x: -8, y: at(y), dy: 4 }, label),
  ];
}

function upright(selector, x) {
  return h(selector, { x1: at(x), x2: at(x), y1: 0, y2: "100%" });
}

/** Labels of successive marks alternate between heights, and stay within the plot. */
function mark(one, x, all) {
  const isLate = x > 0.25;
  const place = { x: at(x), dx: isLate ? -5 : 5, y: 12 + 13 * (all.indexOf(one) % 3) };
  const label = h("text", { ...place, class: isLate && "late" }, one.text);
  return h("g.mark", { class: one.tone }, upright("line", x), label);
}

function curve(line, samples, x, top) {
  const runs = [];
  let lastTime = -Infinity;
  for (const sample of samples) {
    const value = line.value(sample);
    if (value == null || sample.time - lastTime > GAP_MS) runs.push([]);
    lastTime = sample.time;
    if (value == null) continue;
    const point = [x(sample.time), 1 - value / top];
    runs.at(-1).push(point.map((fraction) => (fraction * SIZE).toFixed(1)));
  }
  const drawn = runs.filter((run) => run.length > 0);
  // A run of one sample has no length, and its round cap makes it a dot.
  const stroke = (run) => `M${run.join("L")}h0`;
  const area = (run) => `M${run.join("L")}V${SIZE}H${run[0][0]}Z`;
  return h(
    "g",
    { class: line.colour },
    line.isFilled && h("path.area", { d: drawn.map(area).join("") }),
    h("path.line", { d: drawn.map(stroke).join("") }),
  );
}
