//! What runs concurrently with large transactions: the background tasks of an SQL node, and nodes
//! that die in the middle of a commit and leave their layers behind.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_client::{Client, Key, KeyRange, LockerId, ScanOptions};
use meridian_sql::catalog::{self, Catalog, FIRST_AHEAD, keys};
use meridian_sql::engine::Engine;
use meridian_sql::error::state;
use meridian_sql::store::{Begin, Locker, Store, Transaction};
use meridian_sql::{SqlError, SqlResult};
use meridian_sql_gateway::ClientStore;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::session::{Level, Session};
use super::{Process, Work, lots};
use crate::plan::SQL_HOST;
use crate::workload::{Connect, Connector, Phase};

const ROUND: Duration = Duration::from_millis(200);

/// Renews leases, collects garbage and folds abandoned layers. Errors only delay that.
pub(super) async fn run_tasks(process: &Process, engine: &Arc<Engine>) {
    process.notes.ready().await;
    // One process stands for a node that is paused while it commits.
    let is_paused = || process.number == 2 && process.control.phase.get() == Phase::Chaos;
    let renew = async || match is_paused() {
        true => Ok(()),
        false => engine.keep_locks().await,
    };
    futures::join!(
        repeat(process, ROUND, renew),
        repeat(process, 2 * ROUND, async || engine.collect_garbage().await),
        repeat(process, 5 * ROUND, async || engine.fold_layers().await),
    );
}

async fn repeat(process: &Process, pause: Duration, task: impl AsyncFn() -> SqlResult<()>) {
    while process.control.phase.get() < Phase::Audit {
        sleep(pause).await;
        let _ = task().await;
    }
}

/// Starts one engine after the other, and drops each with all its tasks at a random moment.
pub(super) async fn run_mortals(process: &Process, connector: &Connector, mut rng: StdRng) {
    process.notes.ready().await;
    let name = format!("{SQL_HOST}{}-mortal", process.number);
    while process.control.phase.get() == Phase::Chaos {
        let Ok(client) = connector.client() else { return };
        let (store, death) = (ClientStore::new(client), CancellationToken::new());
        let dies = death.clone().drop_guard();
        let engine = process.engine_on(Arc::new(MortalStore { store, death }), Duration::ZERO);
        let Ok(mut session) = Session::new(&name, &engine, Level::Snapshot, process.rng(&name)) else {
            return;
        };
        let life = Duration::from_millis(rng.random_range(100..2_000));
        let work = async {
            loop {
                if let Err(error) = lots::gather(&mut session, &mut rng, None).await {
                    process.judge(Work::Lots, &session, &error);
                }
                session.leave().await;
                session.think().await;
            }
        };
        let _ = timeout(life, work).await;
        drop((session, dies));
        sleep(5 * ROUND).await;
    }
}

/// Describes a layer, or a key of one that no table owns.
pub(super) async fn leftover(client: &Client) -> SqlResult<Option<String>> {
    let failed = |error: meridian_client::Error| SqlError::new(state::CONNECTION_FAILURE, error.to_string());
    let layers = client.get(Key(keys::layers())).await.map_err(failed)?;
    if let Some((number, _)) = meridian_sql::transaction::listed_layers(layers.as_ref())?.first() {
        return Ok(Some(format!("layer {number} is not folded")));
    }
    let txn = ClientStore::new(client.clone()).begin(Begin::default()).await?;
    let catalog = catalog::load(&*txn, &Arc::new(Catalog::new(0, []))).await?;
    let leased = KeyRange::new(Key(keys::table(FIRST_AHEAD).0), Key(keys::table(u32::MAX).1));
    let rows = client
        .scan(leased, ScanOptions::default().keys_only())
        .await
        .map_err(failed)?;
    let is_owned = |key: &Key| {
        catalog
            .tables()
            .any(|table| Some(table.storage) == keys::storage(&key.0))
    };
    let left = rows.iter().find(|row| !is_owned(&row.key));
    Ok(left.map(|row| format!("{} belongs to no table", row.key)))
}

/// A store whose background work ends with its process.
struct MortalStore {
    store: ClientStore,
    death: CancellationToken,
}

impl Store for MortalStore {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        self.store.begin(begin)
    }

    fn locker(&self, id: LockerId) -> Option<Arc<dyn Locker>> {
        self.store.locker(id)
    }

    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        let mortal = self.death.clone().run_until_cancelled_owned(work);
        let died = || Err(SqlError::new(state::QUERY_CANCELED, "its process has died"));
        self.store
            .spawn(mortal.map(move |ended| ended.unwrap_or_else(died)).boxed())
    }

    fn wait(&self) -> BoxFuture<'_, ()> {
        self.store.wait()
    }

    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        self.store.sleep(millis)
    }
}
