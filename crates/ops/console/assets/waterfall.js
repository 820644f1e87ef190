// The hops of a commit, each as a bar from its start to its end.

import { h } from "./dom.js";
import { capitalized, duration } from "./format.js";
import { dim, panel, quantity } from "./widgets.js";

export function waterfall(hops) {
  const totalMs = Math.max(...hops.map((hop) => hop.start_ms + hop.duration_ms), 0.001);
  const at = (ms) => `${(ms / totalMs) * 100}%`;
  const regions = [...new Set(hops.map((hop) => hop.region).filter(Boolean))].sort();
  const colour = (region) => ["first", "second", "third", "fourth"][regions.indexOf(region) % 4];
  const row = (hop, index) => {
    const hasParts = hops[index + 1]?.depth > hop.depth;
    // Even the shortest hop is visible, and within the picture.
    const widthMs = Math.max(hop.duration_ms, totalMs / 250);
    const shape = { x: at(Math.min(hop.start_ms, totalMs - widthMs)), width: at(widthMs) };
    const indent = Array.from({ length: hop.depth }, () => h("i"));
    return h(
      "tr",
      { title: capitalized(hop.detail) },
      h("th", { scope: "row" }, indent, hop.step, hop.is_parallel && h("small", " in parallel")),
      h("td.minor.dim", hop.node),
      h("td.number", quantity(duration(hop.duration_ms))),
      h(
        "td.lane",
        h(
          "svg",
          { class: colour(hop.region) ?? "plain", "aria-hidden": "true" },
          h("rect", { ...shape, y: 7, height: 11, rx: 2, class: hasParts && "whole" }),
        ),
      ),
      h("td.wide.minor.dim", h("span.clip", { title: hop.detail }, hop.detail)),
    );
  };
  const axis = h("div.split", h("span", "0"), h("span", duration(totalMs)));
  const head = h(
    "tr",
    h("th", "Step"),
    h("th.minor", "Node"),
    h("th.number", "Took"),
    h("th.lane", axis),
    h("th.minor", "What it waited for"),
  );
  const legend = regions.map((region) => h("li", { class: colour(region) }, `region ${region}`));
  return panel(
    "Commit",
    [regions.length > 1 && h("ul.legend", legend), dim(`${duration(totalMs)} in all`)],
    h("div.scroll", h("table.waterfall", h("thead", head), h("tbody", hops.map(row)))),
  );
}
