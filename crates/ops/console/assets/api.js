// Calls the server, and keeps the login of this tab.

import { redraw } from "./dom.js";

const STORED = "meridian.login";
/** The server gives up earlier. This limit is for a network that drops packets. */
const PATIENCE_MS = 30_000;
/** The OIDs of the types whose values are numbers. */
export const NUMERIC_TYPES = new Set([20, 21, 23, 26, 700, 701, 1700]);
const BOOLEAN = 16;

/** A call that failed. `kind` is the server's, or "disconnected" if it did not answer. */
export class Failure extends Error {
  constructor(error) {
    super(error.message);
    Object.assign(this, error);
  }
}

export const connection = {
  /** What the server says of itself, and of the user. */
  server: null,
  me: null,
  /** `{ token, user, database }`, or null. */
  login: JSON.parse(storage((stored) => stored.getItem(STORED)) ?? "null"),
  /** The time since which the server has not answered, or null. */
  lostAt: null,
  /** Called when the server no longer accepts the login. */
  onLoginEnded: () => {},
};

function storage(use) {
  try {
    return use(sessionStorage);
  } catch {
    // The browser allows no storage, so the login lasts until the page is loaded again.
    return null;
  }
}

export function keepLogin(login) {
  connection.login = login;
  storage((stored) => stored.setItem(STORED, JSON.stringify(login)));
}

/** Sends a request, and returns its answer or throws a `Failure`. */
export async function call(name, body = {}, { signal, isPatient = false, keepalive } = {}) {
  const login = connection.login;
  const headers = { "Content-Type": "application/json" };
  if (login) headers.Authorization = `Bearer ${login.token}`;
  const signals = [signal, !isPatient && AbortSignal.timeout(PATIENCE_MS)].filter(Boolean);
  let response, answer;
  try {
    response = await fetch(`api/${name}`, {
      method: "POST",
      headers,
      body: JSON.stringify(body),
      signal: AbortSignal.any(signals),
      keepalive,
    });
    answer = await response.json();
  } catch (error) {
    if (signal?.aborted) throw error;
    connection.lostAt ??= Date.now();
    redraw();
    throw new Failure({ kind: "disconnected", message: "the console's server does not answer" });
  }
  connection.lostAt = null;
  if (response.ok) return answer;
  const failure = new Failure(answer.error ?? { kind: "request", message: response.statusText });
  if (failure.kind === "login" && login && login === connection.login) {
    keepLogin(null);
    connection.onLoginEnded();
  }
  throw failure;
}

/** Runs one of the console's own statements. Its rows become objects with the columns' names. */
export async function query(sql, { params = [], database, signal } = {}) {
  const body = {
    sql,
    params: params.map((param) => (param === null ? null : String(param))),
    database: database ?? connection.login?.database,
  };
  const { columns, rows, is_cut: isCut, warnings } = await call("query", body, { signal });
  const fields = (row) => columns.map(({ name, type }, index) => [name, parse(type, row[index])]);
  return { rows: rows.map((row) => Object.fromEntries(fields(row))), isCut, warnings };
}

function parse(type, text) {
  if (text === null) return null;
  if (type === BOOLEAN) return text === "t";
  return NUMERIC_TYPES.has(type) ? Number(text) : text;
}
