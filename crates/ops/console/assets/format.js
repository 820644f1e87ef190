// Turns numbers into text. A unit follows its number after a space, and what is unknown is a dash.

export const UNKNOWN = "–";

const decimals = [0, 1, 2, 3].map(
  (digits) =>
    new Intl.NumberFormat("en-US", { minimumFractionDigits: digits, maximumFractionDigits: digits }),
);

const known = (format) => (value) => (Number.isFinite(value) ? format(value) : UNKNOWN);

/** About three significant digits. */
function rounded(value) {
  const size = Math.abs(value);
  if (size === 0 || size >= 99.95) return decimals[0].format(value);
  return decimals[size >= 9.995 ? 1 : size >= 0.00995 ? 2 : 3].format(value);
}

export const count = known((value) => decimals[0].format(value));

export const rate = known((value) =>
  decimals[value < 9.95 && !Number.isInteger(value) ? 1 : 0].format(value),
);

export const percent = known((fraction) => `${decimals[0].format(fraction * 100)} %`);

/** Each unit of time, its length, and the number from which the next one is used. */
const TIME_UNITS = [
  ["ms", 1, 999.5],
  ["s", 1e3, 120],
  ["min", 60e3, 120],
  ["h", 3600e3, 48],
  ["d", 86400e3, Infinity],
];

export const duration = known((ms) => {
  const [unit, length] = TIME_UNITS.find(([, length, limit]) => ms / length < limit);
  return `${rounded(ms / length)} ${unit}`;
});

/** A time that keeps growing, so that fractions would only flicker. */
export const age = known((ms) => {
  const [unit, length] = TIME_UNITS.slice(1).find(([, length, limit]) => ms / length < limit);
  return `${Math.floor(Math.max(ms, 0) / length)} ${unit}`;
});

export const bytes = known((value) => {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = units.findIndex((unit, power) => value < 1000 * 1024 ** power || unit === "PiB");
  return `${power === 0 ? count(value) : rounded(value / 1024 ** power)} ${units[power]}`;
});

export const timeOfDay = known((ms) => new Date(ms).toLocaleTimeString("en-GB"));

export function plural(number, noun, nouns = `${noun}s`) {
  return `${count(number)} ${number === 1 ? noun : nouns}`;
}

/** Begins with a capital, unless the first word is a name such as `journal-a1`. */
export function capitalized(text) {
  return /^[a-z]+[ ,']/.test(text) ? text[0].toUpperCase() + text.slice(1) : text;
}

export function sentence(text) {
  return capitalized(text) + (/[.?!]$/.test(text) ? "" : ".");
}

/** `a, b, c and 4 more`. */
export function some(names, limit = 3) {
  if (names.length <= limit) return names.join(", ");
  return `${names.slice(0, limit).join(", ")} and ${names.length - limit} more`;
}

export function sum(items, value = (item) => item) {
  return items.reduce((total, item) => total + (value(item) ?? 0), 0);
}
