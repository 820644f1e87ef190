// The choice of a database, which the pages that look into one share.

import { connection, query } from "./api.js";
import { Poll } from "./poll.js";
import { DATABASES } from "./queries.js";
import { select } from "./widgets.js";

let chosen = null;

export const databases = new Poll((signal) => query(DATABASES, { signal }), 15_000);

/**
 * The chosen database, or else that of the login, if it is known yet. A choice stays when its
 * database is dropped, so that no statement runs in another one.
 */
export function database() {
  const current = databases.data?.rows.find((row) => row.is_current)?.datname;
  return chosen ?? current ?? connection.login?.database;
}

/** Calls `onChange` after the user has chosen another database. */
export function databaseChoice(onChange) {
  const choose = (name) => {
    chosen = name;
    onChange();
  };
  if (!databases.data) return null;
  const names = new Set([...databases.data.rows.map((row) => row.datname), database()]);
  return select("Database", [...names].filter(Boolean), database(), choose);
}
