//! Answers the questions of other SQL nodes.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql::engine::{Engines, Monitor};
use tokio::sync::Semaphore;

/// How many answers a server computes concurrently.
const CONCURRENCY: usize = 4;

/// Answers for the server that is started with [`Options::peers`](crate::Options::peers). Clones
/// share it.
#[derive(Clone, Debug)]
pub struct Responder {
    engines: Arc<OnceLock<Weak<Engines>>>,
    turns: Arc<Semaphore>,
}

impl Default for Responder {
    fn default() -> Self {
        Self {
            engines: Arc::default(),
            turns: Arc::new(Semaphore::new(CONCURRENCY)),
        }
    }
}

impl Responder {
    pub(crate) fn serve(&self, engines: &Arc<Engines>) {
        self.engines.get_or_init(|| Arc::downgrade(engines));
    }

    /// The other end of [`Peers::ask`](crate::Peers::ask). It checks no privileges, so only nodes
    /// of the cluster may get here.
    pub fn answer(&self, question: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let (engines, turns) = (self.engines.get().and_then(Weak::upgrade), self.turns.clone());
        Box::pin(async move {
            let engines = engines.ok_or_else(|| "its SQL server is not running".to_owned())?;
            if Monitor::is_urgent(&question) {
                return Ok(engines.monitor().answer(&question));
            }
            let turn = turns.acquire_owned().await;
            // Megabytes of statistics must not block the statements of this thread.
            let answer = tokio::task::spawn_blocking(move || {
                let _turn = turn;
                engines.monitor().answer(&question)
            });
            answer
                .await
                .map_err(|error| format!("its answer has failed: {error}"))
        })
    }
}
