// The console's own statements. They run with the rights of the user who has logged in.
//
// `pg_meridian` is the name of the schema `meridian` that no user's schema can hide. Times are in
// milliseconds, and ages are measured by the server, whose clock may differ from the browser's.

const epoch = (time) => `extract(epoch FROM ${time}) * 1000`;
const since = (time) => epoch(`statement_timestamp() - ${time}`);

export const DATABASES = `
  SELECT datname, datname = current_database() AS is_current FROM pg_database
  WHERE datallowconn AND has_database_privilege(oid, 'CONNECT') ORDER BY datname`;

export const SQL_NODES = `
  SELECT node, region, answered, ${epoch("answered_at")} AS time_ms, statements, errors,
    latency_bounds_ms, latency_counts
  FROM pg_meridian.sql_nodes`;

/** Leaves out the console's polling. Anyone can take its name, but it has no long transactions. */
export const SESSIONS = `
  SELECT pid, node, region, usename, datname, application_name, host(client_addr) AS client, state,
    wait_event_type, wait_event, left(query, 300) AS query, ${since("backend_start")} AS session_ms,
    ${since("xact_start")} AS transaction_ms, ${since("state_change")} AS state_ms,
    ${since("query_start")} AS query_ms
  FROM pg_meridian.sessions
  WHERE pid <> pg_backend_pid() AND (application_name IS DISTINCT FROM 'meridian console'
    OR xact_start < statement_timestamp() - interval '10 s')
  ORDER BY xact_start, pid`;

export const SESSION = `
  SELECT query, array_to_string(pg_blocking_pids(pid), ', ') AS blockers
  FROM pg_meridian.sessions WHERE pid = $1::int`;

export const CANCEL = "SELECT pg_cancel_backend($1::int) AS is_sent";

export const TERMINATE = "SELECT pg_terminate_backend($1::int) AS is_sent";

/** Texts are shortened, so that thousands of rows fit into one answer. */
export const STATEMENTS = `
  SELECT s.userid, s.dbid, s.queryid::text AS queryid, pg_get_userbyid(s.userid) AS usename,
    d.datname, left(s.query, 300) AS query, s.calls, s.rows, s.total_exec_time, s.mean_exec_time,
    s.min_exec_time, s.max_exec_time, s.stddev_exec_time
  FROM pg_stat_statements s LEFT JOIN pg_database d ON d.oid = s.dbid
  WHERE s.toplevel ORDER BY s.total_exec_time DESC`;

const THAT_STATEMENT = "userid = $1::oid AND dbid = $2::oid AND queryid = $3::bigint";

export const STATEMENT = `
  SELECT (SELECT min(query) FROM pg_stat_statements WHERE ${THAT_STATEMENT}) AS query,
    (SELECT min(plan) FROM pg_meridian.statement_plans WHERE ${THAT_STATEMENT}) AS plan`;

export const RESET_STATEMENTS = "SELECT pg_stat_statements_reset()";

const CONTENTION = `conflicts, retries, lock_waits, total_wait_time, max_wait_time,
    serialization_failures, deadlocks, lock_timeouts, ${since("last_seen")} AS seen_ms,
    datname, datname = current_database() AS is_here`;

export const CONTENDED_ROWS = `
  SELECT locktype, relid, schemaname, relname, indexrelname, key, ${CONTENTION}
  FROM pg_meridian.contended_rows ORDER BY conflicts + lock_waits DESC`;

export const CONTENDED_STATEMENTS = `
  SELECT usename, queryid::text AS queryid, left(query, 2000) AS query, ${CONTENTION}
  FROM pg_meridian.contended_statements ORDER BY conflicts + lock_waits DESC`;

export const RESET_CONTENTION = "SELECT pg_meridian.reset_contention()";

export const DATABASE_COUNTS = `
  SELECT datname, numbackends, xact_commit, xact_rollback, tup_returned, tup_inserted, tup_updated,
    tup_deleted, deadlocks
  FROM pg_stat_database WHERE datname IS NOT NULL`;

export const TABLES = `
  SELECT relid, schemaname, relname, n_live_tup, seq_scan, seq_tup_read, idx_scan, idx_tup_fetch,
    n_tup_ins, n_tup_upd, n_tup_del,
    ${since("greatest(last_analyze, last_autoanalyze)")} AS analyzed_ms
  FROM pg_stat_user_tables ORDER BY relname`;

export const TABLE_SIZES = `
  SELECT relid, pg_total_relation_size(relid) AS bytes FROM unnest($1::oid[]) AS t (relid)`;

export const INDEXES = `
  SELECT indexrelid, indexrelname, idx_scan, idx_tup_read, pg_relation_size(indexrelid) AS bytes,
    pg_get_indexdef(indexrelid) AS definition
  FROM pg_stat_user_indexes WHERE relid = $1::oid`;

export const JOBS = `
  SELECT j.job_id, j.status, j.details, j.job_type, j.object_name, p.tuples_done, p.tuples_total,
    ${since("j.start_time")} AS started_ms, ${epoch("j.update_time - j.start_time")} AS took_ms
  FROM sys.jobs j LEFT JOIN pg_stat_progress_create_index p ON p.index_relid = j.object_id`;

export const PROGRESS = `
  SELECT pid, usename, command, relname, phase, done, total, ${epoch("elapsed")} AS elapsed_ms
  FROM sys.progress`;

export const SLOTS = `
  SELECT slot_name, database, wal_status AS status, active_pid, safe_wal_size,
    CASE WHEN wal_status <> 'lost' THEN greatest(wal.lsn - confirmed_flush_lsn, 0) END AS lag_bytes
  FROM pg_current_wal_lsn() AS wal (lsn), pg_replication_slots`;

export const SUBSCRIPTIONS = `
  SELECT w.subid, w.subname, d.datname, w.last_error, w.latest_end_lsn,
    array_to_string(s.subpublications, ', ') AS publications,
    ${since("w.last_msg_receipt_time")} AS heard_ms,
    CASE WHEN NOT s.subenabled THEN 'disabled' WHEN w.last_error IS NOT NULL THEN 'failing'
      WHEN w.pid IS NULL THEN 'starting' WHEN w.relid IS NOT NULL THEN 'copying'
      ELSE 'streaming' END AS status
  FROM pg_stat_subscription w JOIN pg_subscription s ON s.oid = w.subid
    LEFT JOIN pg_database d ON d.oid = s.subdbid`;
