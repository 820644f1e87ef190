// A table that sorts, filters, and shows its rows page by page.

import { h } from "./dom.js";
import { count, UNKNOWN } from "./format.js";
import { bar, button, dim, empty, icon, quantity } from "./widgets.js";

/** For this long after the pointer has moved over them, rows keep their order. */
const HOLD_MS = 10_000;
const collator = new Intl.Collator("en", { numeric: true });

const getter = (field) => (typeof field === "function" ? field : (row) => row[field]);

// A column is `{ title, value(row), cell(row, largest), class, hint }`. It sorts and filters by
// `value`, or sorts by `rank(row)` if it has that. The class "wide" takes the spare width. On
// narrow screens "minor" is left out, and "double" gets two shares of the width. A "long" text is
// cut later than others.

export function text(title, field, more = {}) {
  const value = getter(field);
  const cell = (row) => h("span.clip", { title: value(row) }, value(row) ?? dim(UNKNOWN));
  return { title, value, cell, ...more };
}

/** With `hasBar`, a bar compares each value with the largest. */
export function number(title, field, format = count, more = {}) {
  const value = getter(field);
  const cell = (row, largest) => [
    more.hasBar && bar(value(row) / largest),
    quantity(format(value(row))),
  ];
  return { title, value, cell, isNumber: true, ...more };
}

export class Table {
  /** The key of the row whose details are shown, or null. */
  openKey = null;

  #options;
  #sort;
  #filter = "";
  #page = 0;
  /** The position of each key when the table was last drawn. */
  #order = new Map();
  #pointedAt = -Infinity;

  /**
   * `noun` names the rows, `key(row)` identifies one, and `empty()` stands in for none. `sortBy`
   * is the title of a column. With `detail(row)` a row can be opened, which calls `onOpen(row)`.
   */
  constructor(options) {
    this.#options = { pageRows: 50, ...options };
    const column = options.columns.find(({ title }) => title === options.sortBy);
    this.#sort = column && { column, isDescending: Boolean(column.isNumber) };
  }

  filterBox() {
    const label = `Filter ${this.#options.noun}`;
    const oninput = (event) => {
      this.#filter = event.target.value;
      this.rewind();
    };
    const attributes = { type: "search", placeholder: label, "aria-label": label };
    return h("input.filter", { ...attributes, spellcheck: "false", value: this.#filter, oninput });
  }

  /** Goes to the first page, and sorts again. */
  rewind() {
    this.#page = 0;
    this.#order.clear();
  }

  view(all) {
    const { columns, noun, pageRows } = this.#options;
    if (all.length === 0) return this.#options.empty();
    const rows = this.#held(this.#sorted(this.#filtered(all)));
    if (rows.length === 0) return empty(`No ${noun} match`, "Try fewer or other words.");
    this.#page = Math.min(this.#page, Math.ceil(rows.length / pageRows) - 1);
    const first = this.#page * pageRows;
    const largest = columns.map(({ hasBar, value }) => hasBar && Math.max(...rows.map(value)));
    const table = h(
      "table",
      {
        "aria-label": noun,
        class: columns.some((column) => column.class?.includes("wide")) && "folds",
        onpointerover: () => (this.#pointedAt = performance.now()),
        onpointerleave: () => (this.#pointedAt = -Infinity),
      },
      h("thead", h("tr", this.#options.detail && h("td.opener"), columns.map(this.#head, this))),
      rows.slice(first, first + pageRows).map((row) => this.#row(row, largest)),
    );
    return [h("div.scroll", table), rows.length > pageRows && this.#pager(first, rows.length)];
  }

  #filtered(rows) {
    const words = this.#filter.toLowerCase().split(/\s+/).filter(Boolean);
    if (words.length === 0) return rows;
    const columns = this.#options.columns.filter(({ value, isNumber }) => value && !isNumber);
    return rows.filter((row) => {
      const all = columns.map(({ value }) => value(row)).join("\n").toLowerCase();
      return words.every((word) => all.includes(word));
    });
  }

  /** Unknown values come last in both directions. */
  #sorted(rows) {
    if (!this.#sort) return rows;
    const { column, isDescending } = this.#sort;
    const value = column.rank ?? column.value;
    const compare = (a, b) => {
      if (a == null || b == null) return (a == null) - (b == null);
      const order = typeof a === "number" ? a - b : collator.compare(a, b);
      return isDescending ? -order : order;
    };
    return rows.toSorted((a, b) => compare(value(a), value(b)));
  }

  /** Rows do not change places while one is being read, or just before a click on one. */
  #held(rows) {
    const { key } = this.#options;
    const isHeld =
      performance.now() - this.#pointedAt < HOLD_MS || this.#order.has(this.openKey);
    if (isHeld) {
      const position = (row) => this.#order.get(key(row));
      const known = rows.filter((row) => position(row) !== undefined);
      known.sort((a, b) => position(b) - position(a));
      rows = rows.map((row) => (position(row) === undefined ? row : known.pop()));
    }
    this.#order = new Map(rows.map((row, index) => [key(row), index]));
    return rows;
  }

  #head(column) {
    const isSorted = this.#sort?.column === column;
    const onclick = () => {
      const isDescending = isSorted ? !this.#sort.isDescending : Boolean(column.isNumber);
      this.#sort = { column, isDescending };
      this.rewind();
    };
    const direction = isSorted && (this.#sort.isDescending ? "descending" : "ascending");
    return h(
      "th",
      { scope: "col", class: classes(column), title: column.hint, "aria-sort": direction },
      column.value
        ? h("button", { type: "button", onclick }, column.title)
        : h("span.unseen", column.title),
    );
  }

  #row(row, largest) {
    const { columns, key, detail, onOpen } = this.#options;
    const cells = columns.map((column, index) =>
      h("td", { class: classes(column) }, column.cell(row, largest[index])),
    );
    if (!detail) return h("tbody", { key: key(row) }, h("tr", cells));
    const isOpen = this.openKey === key(row);
    const toggle = () => {
      this.openKey = isOpen ? null : key(row);
      onOpen?.(isOpen ? null : row);
    };
    const onclick = (event) => {
      if (getSelection().isCollapsed && !event.composedPath().some(isButton)) toggle();
    };
    const opener = { type: "button", "aria-label": "Details", "aria-expanded": String(isOpen) };
    return h(
      "tbody",
      { key: key(row), class: isOpen && "open" },
      h(
        "tr.opens",
        { onclick },
        h("td.opener", h("button", { ...opener, onclick: toggle }, icon("open"))),
        cells,
      ),
      isOpen && h("tr.detail", h("td", { colspan: columns.length + 1 }, detail(row))),
    );
  }

  #pager(first, total) {
    const end = Math.min(first + this.#options.pageRows, total);
    const turn = (pages) => (event) => {
      this.#page += pages;
      const top = event.target.closest(".pager").previousSibling;
      if (top.getBoundingClientRect().top < 0) top.scrollIntoView();
    };
    return h(
      "div.pager",
      dim(`${count(first + 1)}–${count(end)} of ${count(total)} ${this.#options.noun}`),
      button("Previous", turn(-1), { disabled: first === 0 }),
      button("Next", turn(1), { disabled: end === total }),
    );
  }
}

const isButton = (node) => node.localName === "button";

function classes(column) {
  return [column.class, column.isNumber && "number"].filter(Boolean).join(" ");
}
