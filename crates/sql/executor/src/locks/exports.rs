//! Exported snapshots.
//!
//! A snapshot is a timestamp, so its identifier only needs a proof that a transaction has exported
//! it and is still open. That proof is a lock: every node can see it, it needs no write, and it
//! ends with its transaction or its process. The lock's key has the database and the exporter's
//! modes.

use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::Store;
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use meridian_types::{Key, Lock, LockEntry, LockMode, LockWait};

use super::{Tenure, Waiting};
use crate::ExecutionContext;
use crate::waiting::{WaitingFunction, declare};

/// After a takeover, the exporter's next renewal restores its lock within this many pauses.
const ATTEMPTS: u32 = 5;
const PAUSE_MS: u64 = 500;

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[WaitingFunction {
    descriptor: declare("pg_export_snapshot", &[], Oid::TEXT),
    call: |run, env, _| Box::pin(export(run, env)),
}];

/// A snapshot that an open transaction has exported.
#[derive(Clone, Copy, Debug)]
pub struct ExportedSnapshot {
    /// Its timestamp in the store.
    pub at: u64,
    /// The number of the exporter's database.
    pub database: u32,
    /// Whether the exporter is SERIALIZABLE.
    pub is_serializable: bool,
    /// Whether it is READ ONLY.
    pub is_read_only: bool,
}

async fn export(run: &ExecutionContext, env: &Env) -> SqlResult<Datum> {
    if run.is_in_subtransaction {
        let what = "cannot export a snapshot from a subtransaction";
        return Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
    }
    let settings = &env.context.settings;
    let (identifier, lock) = ExportedSnapshot::proof(
        env.context.session_id,
        run.locking.since,
        settings.text("transaction_isolation") == "serializable",
        settings.is_on("transaction_read_only"),
    );
    let waiting = Waiting {
        wait: LockWait::Briefly,
        tenure: Tenure::Yielding,
        timeout_ms: 0,
    };
    match run.transaction.held.take(vec![lock], Vec::new(), waiting).await? {
        Some(_) if run.locking.since != 0 => Ok(Datum::text(identifier)),
        _ => Err(
            SqlError::unsupported("pg_export_snapshot() before cluster version 3")
                .hint("Upgrade all nodes, and raise the cluster version."),
        ),
    }
}

impl ExportedSnapshot {
    /// The identifier under which a session exports a snapshot, and the lock that it must hold.
    pub fn proof(session: u64, at: u64, is_serializable: bool, is_read_only: bool) -> (String, Lock) {
        let identifier = format!("{:08X}-{at:016X}-1", backend_pid(session));
        let mut key = keys::exported_snapshot(&identifier);
        key.extend([is_serializable, is_read_only].map(u8::from));
        let lock = Lock {
            key: Key::from(key),
            mode: LockMode::AccessShare,
        };
        (identifier, lock)
    }

    /// The snapshot with this identifier.
    pub async fn find(store: &dyn Store, identifier: &str) -> SqlResult<Self> {
        let at = identifier
            .split('-')
            .nth(1)
            .and_then(|at| u64::from_str_radix(at, 16).ok());
        let (start, invalid) = (keys::exported_snapshot(identifier), || {
            SqlError::invalid_value(format!("invalid snapshot identifier: \"{identifier}\""))
                .hint("A snapshot can be imported only until the transaction that has exported it ends.")
        });
        let at = at
            .filter(|_| identifier.len() == "00000000-0000000000000000-1".len())
            .ok_or_else(invalid)?;
        let exported = |entry: &LockEntry| {
            let (database, key) = keys::split_database(&entry.lock.key.0);
            let [is_serializable, is_read_only] = <[u8; 2]>::try_from(key.strip_prefix(&start[..])?)
                .ok()?
                .map(|mode| mode != 0);
            Some(Self {
                at,
                database,
                is_serializable,
                is_read_only,
            })
        };
        for attempt in 0..ATTEMPTS {
            if attempt > 0 {
                store.sleep(PAUSE_MS).await;
            }
            let entries = store.locks().await?;
            let mut of_sql = entries
                .iter()
                .filter(|entry| entry.lock.key.0.starts_with(keys::PREFIX));
            if let Some(found) = of_sql.find_map(exported) {
                return Ok(found);
            }
        }
        Err(invalid())
    }
}
