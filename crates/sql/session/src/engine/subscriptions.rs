//! Subscriptions: logical replication from a publisher.
//!
//! ```text
//! CREATE SUBSCRIPTION   the slot at the publisher, then the definition
//! a worker              a temporary slot, whose snapshot has the commits below an LSN
//!                       each table in that snapshot, with that LSN
//!                       …
//! a worker              whole transactions of the publisher, with the position after them
//!                       …
//! ```
//! Each line of a worker that writes rows is one transaction. It checks that the definition is
//! unchanged, and that no other worker has written its record. So every change is applied exactly
//! once, however many workers run, and none after DISABLE has committed. Claims only save work.
//!
//! The publisher is told only committed positions. The position stands still while a table lacks
//! its copy, so it is never beyond the LSN of that copy, and the commits in between are left out
//! for that table.
//!
//! | module | purpose |
//! |---|---|
//! | `statements`, `options` | CREATE, ALTER and DROP SUBSCRIPTION |
//! | `worker` | the claim, the fence, and what follows an error |
//! | `copy` | the initial copy of tables |
//! | `stream`, `batch` | receives transactions; writes their changes |

mod batch;
mod copy;
mod options;
mod statements;
mod stream;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_sql_ir::catalog::subscriptions::{Status, Subscription};
use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::liveness::{AT_REST, JobRecord, Runner};
use meridian_sql_ir::records::{encode, load_range, try_commit};
use meridian_sql_ir::store::{Begin, Transaction, read_range};
use meridian_sql_jobs::Kind;
use meridian_sql_publisher::Subscriber;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::{Engine, Engines};

/// How soon the job looks again at a subscription whose worker is yet to claim it.
const RECHECK_MICROS: i64 = 1_000_000;

/// An enabled subscription without a worker.
pub struct DueSubscription {
    /// Its OID.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// The worker. It ends after an error or a change of the subscription, and immediately if
    /// another process was faster. It may be dropped at any time.
    pub work: BoxFuture<'static, SqlResult<()>>,
}

impl Engines {
    /// The subscriptions that need a worker. The death of a node is no event, so this schedules the
    /// job `subscriptions` for when the first claim may expire or be challenged.
    pub fn due_subscriptions(&self) -> BoxFuture<'_, SqlResult<Vec<DueSubscription>>> {
        Box::pin(async move {
            let (first, mut due) = (&self.first, Vec::new());
            let txn = first.store.begin(Begin::default()).await?;
            let all: Vec<Subscription> = load_range(&*txn, keys::subscriptions(None)).await?;
            let mut has_written = forget_dropped(&*txn, &all).await?;
            let exists = |oid: u32| all.iter().any(|subscription| subscription.oid.0 == oid);
            first.monitor.keepalives.lock().retain(|oid, _| exists(*oid));
            let job = self.jobs().of_node(Kind::Subscriptions);
            for mut subscription in all {
                if !subscription.is_enabled {
                    continue;
                }
                // It would consume the changes that the original cluster needs.
                if subscription.cluster != first.subscriber()?.cluster() {
                    subscription.is_enabled = false;
                    txn.put(subscription.key(), encode(&subscription)?).await?;
                    has_written = true;
                    continue;
                }
                let status = Status::load(&*txn, subscription.oid).await?;
                let expiry = status.stamp().expiry(&*txn, Runner::TERM_MICROS).await?;
                if expiry == AT_REST {
                    job.wake_on_commit();
                    continue;
                }
                let left = expiry.saturating_sub((first.clock)());
                let delay = left.clamp(RECHECK_MICROS, Runner::TERM_MICROS);
                job.run_within(Duration::from_micros(delay.unsigned_abs()));
                if left <= 0 {
                    due.push(subscription);
                }
            }
            if has_written {
                try_commit(&*txn).await?;
            } else {
                txn.rollback().await;
            }
            let engines = if due.is_empty() {
                Vec::new()
            } else {
                self.all().await
            };
            let with_work = |subscription: Subscription| {
                let is_own =
                    |engine: &&Arc<Engine>| engine.known_catalog().database.number == subscription.database;
                Some(DueSubscription {
                    work: Box::pin(worker::run(
                        engines.iter().find(is_own)?.clone(),
                        subscription.key(),
                    )),
                    oid: subscription.oid,
                    name: subscription.name,
                })
            };
            Ok(due.into_iter().filter_map(with_work).collect())
        })
    }
}

impl Engine {
    fn subscriber(&self) -> SqlResult<Arc<dyn Subscriber>> {
        self.options.subscriber.clone().ok_or_else(|| {
            SqlError::unsupported("a subscription on this server")
                .hint("Connect to a node with the role sql, or to an embedded cluster.")
        })
    }
}

/// Deletes the records of the workers of dropped subscriptions, and returns whether there were any.
/// DROP leaves them, because it would conflict with every transaction of a worker.
async fn forget_dropped(txn: &dyn Transaction, all: &[Subscription]) -> SqlResult<bool> {
    let mut has_found = false;
    for (key, _) in read_range(txn, keys::subscription_positions()).await? {
        let oid = Oid(key.last_chunk().copied().map_or(0, u32::from_be_bytes));
        if all.iter().all(|subscription| subscription.oid != oid) {
            let (start, end) = keys::subscription_copies(oid);
            txn.clear(start, end).await?;
            txn.delete(keys::subscription_status(oid)).await?;
            txn.delete(key).await?;
            has_found = true;
        }
    }
    Ok(has_found)
}

/// Refuses to drop a database with subscriptions, whose slots would stay at their publishers.
pub(super) async fn refuse_subscribed(txn: &dyn Transaction, database: &Database) -> SqlResult<()> {
    let (start, end) = keys::subscriptions(Some(database.number));
    txn.check_range(start.clone(), end.clone()).await?;
    if read_range(txn, (start, end)).await?.is_empty() {
        return Ok(());
    }
    let what = format!(
        "database \"{}\" is being used by logical replication subscription",
        database.name
    );
    Err(SqlError::new(state::OBJECT_IN_USE, what).hint("Connect to it, and use DROP SUBSCRIPTION."))
}
