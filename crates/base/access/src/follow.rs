//! Keeps a node's copy of the catalogue current.

use std::time::Duration;

use meridian_rpc::commit_observer::observe;
use meridian_rpc::error::KvResult;
use meridian_rpc::{Env, KvError};
use meridian_types::NodeName;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::Access;
use crate::store::Store;

/// A change must reach all nodes within two seconds. This leaves room for a slow read.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long a caller waits for a read.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets callers wait for a read that begins after they have asked. One read answers all who asked
/// before it began.
#[derive(Default)]
pub(crate) struct Reads {
    /// The number of the last request. Each follower has a receiver.
    asked: watch::Sender<u64>,
    /// That of the last one that was answered: never more than `asked`.
    answered: watch::Sender<u64>,
}

impl Reads {
    pub(crate) async fn next(&self) -> KvResult<()> {
        // Without a follower, only `Access::learn` brings a catalogue.
        if self.asked.is_closed() {
            return Ok(());
        }
        let mut own = 0;
        self.asked.send_modify(|last| {
            *last += 1;
            own = *last;
        });
        let mut answered = self.answered.subscribe();
        match timeout(READ_TIMEOUT, answered.wait_for(|last| *last >= own)).await {
            Ok(_) => Ok(()),
            Err(_) => Err(KvError::unavailable(
                "the users of the cluster cannot be read now: try again",
            )),
        }
    }
}

/// Reads the catalogue from one of these query processors, the nearest first, until `stop`. While
/// none answers, the last known one applies. It is not read while the journal, which began with the
/// nodes `founders`, gets no commits.
pub fn follow(
    access: &Access,
    env: &Env,
    queries: Vec<NodeName>,
    founders: Vec<NodeName>,
    stop: CancellationToken,
) {
    let (access, store) = (access.clone(), Store::new(env.network.clone(), queries));
    let mut asked = access.0.reads.asked.subscribe();
    let (observed, mut is_active) = watch::channel(true);
    let network = env.network.clone();
    let observer = async move { observe(&network, founders, &observed).await };
    tokio::spawn(stop.clone().run_until_cancelled_owned(observer));
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        let mut known = None;
        loop {
            let request = *asked.borrow_and_update();
            // Only a read that begins in an idle cluster is sure to see its last commit.
            let may_change = *is_active.borrow_and_update();
            match store.read(known).await {
                Ok(stored) => {
                    if let Some(stored) = stored {
                        known = Some(stored.timestamp);
                        access.learn(stored.catalogue);
                    }
                    let answered = &access.0.reads.answered;
                    answered.send_modify(|last| *last = request.max(*last));
                    tokio::select! {
                        biased;
                        _ = asked.changed() => {}
                        () = tokio::time::sleep(INTERVAL), if may_change => {}
                        Ok(()) = is_active.changed(), if !may_change => {}
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot read the users");
                    tokio::time::sleep(INTERVAL).await;
                }
            }
        }
    }));
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_read_that_began_after_the_request_answers_it() {
        let reads = Reads::default();
        assert!(reads.next().await.is_ok(), "without a follower");
        let mut asked = reads.asked.subscribe();
        let earlier = *asked.borrow_and_update();
        let mut waiting = Box::pin(reads.next());
        assert!((&mut waiting).now_or_never().is_none());
        reads.answered.send_replace(earlier);
        assert!((&mut waiting).now_or_never().is_none());
        reads.answered.send_replace(*asked.borrow_and_update());
        assert!(waiting.await.is_ok());
        assert!(reads.next().await.is_err(), "while the follower cannot read");
    }
}
