// Describes the page as a tree, and changes the document where it differs from that tree.
//
// Elements that stay are not replaced, so polling keeps the focus, the selection and scroll
// positions. Strings only ever become text nodes and values of attributes: nothing parses HTML.

const SVG = "http://www.w3.org/2000/svg";

class Tag {
  constructor(selector, attributes, children) {
    Object.assign(this, { selector, attributes, children });
  }
}

/**
 * Describes an element: `h("td.number", { title: "Calls" }, 12)`. Children may be nested in
 * arrays, and null and false are left out. The attribute `key` identifies an element among its
 * siblings, `onclick` and the like handle events, and `onmount` is called with the new element.
 */
export function h(selector, ...rest) {
  const hasAttributes = rest[0]?.constructor === Object;
  return new Tag(selector, hasAttributes ? rest.shift() : {}, rest);
}

/** The attributes and the child nodes by key that each element was last given. */
const drawn = new WeakMap();
let drawPage = () => {};
let isDue = false;

/** Shows `view()` in `root`, now and after each `redraw`. */
export function mount(root, view) {
  drawPage = () => update(root, new Tag("", {}, [view()]));
  redraw();
}

/** Draws the page again. Handlers of events need not call it, unless they await. */
export function redraw() {
  if (isDue) return;
  isDue = true;
  queueMicrotask(() => {
    isDue = false;
    drawPage();
  });
}

/** Children without a key are identified by their index, which absent siblings do not shift. */
function* keyed(children, path = "") {
  for (const [index, child] of children.entries()) {
    if (Array.isArray(child)) {
      yield* keyed(child, `${path}${index}.`);
    } else if (child instanceof Tag) {
      yield [`${path}${child.selector} ${child.attributes.key ?? index}`, child];
    } else if (child != null && child !== false) {
      yield [`${path}${index}`, String(child)];
    }
  }
}

function create(parent, child) {
  if (!(child instanceof Tag)) return document.createTextNode(child);
  const [name] = child.selector.split(".");
  const isSvg = name === "svg" || parent.namespaceURI === SVG;
  const element = isSvg ? document.createElementNS(SVG, name) : document.createElement(name);
  if (child.attributes.onmount) queueMicrotask(() => child.attributes.onmount(element));
  return element;
}

function update(element, tag) {
  const before = drawn.get(element) ?? { attributes: {}, nodes: new Map() };
  const { key: _key, onmount: _onmount, value, ...attributes } = tag.attributes;
  const classes = [...tag.selector.split(".").slice(1), attributes.class].filter(Boolean);
  attributes.class = classes.join(" ") || null;
  setAttributes(element, before.attributes, attributes);

  const nodes = new Map();
  for (let [key, child] of keyed(tag.children)) {
    while (nodes.has(key)) key += "+";
    const node = before.nodes.get(key) ?? create(element, child);
    if (child instanceof Tag) update(node, child);
    else if (node.data !== child) node.data = child;
    nodes.set(key, node);
  }
  drawn.set(element, { attributes, nodes });
  for (const [key, node] of before.nodes) {
    if (!nodes.has(key)) node.remove();
  }
  arrange(element, [...nodes.values()]);
  // After the children, because a list can only select an option that it has.
  if (value !== undefined && element.value !== value) element.value = value;
  if (value !== undefined && element.localName === "option") element.setAttribute("value", value);
}

function setAttributes(element, before, after) {
  for (const name of Object.keys({ ...before, ...after })) {
    const value = after[name];
    if (name.startsWith("on")) {
      // Adding the same listener again does nothing.
      element.addEventListener(name.slice(2), dispatch);
    } else if (value === before[name]) {
      continue;
    } else if (value == null || value === false) {
      element.removeAttribute(name);
    } else {
      element.setAttribute(name, value === true ? "" : value);
    }
  }
}

function dispatch(event) {
  drawn.get(event.currentTarget).attributes[`on${event.type}`]?.(event);
  redraw();
}

/** A node that is moved loses the focus and the selection, so its siblings move around it. */
function arrange(parent, nodes) {
  if (nodes.every((node, index) => parent.childNodes[index] === node)) return;
  const inUse = [document.activeElement, getSelection().anchorNode];
  const fixed = nodes.find((node) => inUse.some((used) => node.contains(used)));
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next || node === fixed) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}
