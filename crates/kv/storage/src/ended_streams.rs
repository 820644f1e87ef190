//! Finds owners for streams that ended in a split or merge, while this node lacks their last
//! entries.
//!
//! Such streams have no owner, but closed timestamps wait for their last records. After a restart,
//! journal nodes know how much of a log is committed only when an owner reports it. So a storage
//! node that lacks the end of such a stream asks for an owner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_types::{Lsn, StreamId};

use crate::shared::Shared;

/// Runs until shutdown. Sends nothing while no entries are missing.
pub(crate) async fn run(shared: Arc<Shared>) {
    let shutdown = shared.shutdown.clone();
    tokio::select! {
        biased;
        () = shutdown.cancelled() => {}
        () = ask(&shared) => {}
    }
}

async fn ask(shared: &Shared) {
    let pause = Duration::from_millis(shared.config.feed_quiet_ms);
    let mut missed = BTreeSet::new();
    loop {
        shared.common.activity.sleep(pause).await;
        let missing = missing(shared);
        // Act only on streams that stood at the same entry in the last round: others may have ended
        // just now, or are being caught up with.
        for (stream, _) in missing.intersection(&missed) {
            tracing::info!(node = %shared.node, %stream, "the end of a stream is not known to be committed");
            // A process that answers owns the stream, and reports to the journal nodes what is
            // committed.
            if let Err(error) = shared.owners.find_again(*stream).await {
                tracing::debug!(node = %shared.node, %stream, %error, "no owner found for a stream that has \
                                                                       ended");
            }
        }
        missed = missing;
    }
}

/// Ended streams that a feed has not delivered to their end, each with its last applied entry.
fn missing(shared: &Shared) -> BTreeSet<(StreamId, Option<Lsn>)> {
    let (map, applied) = (shared.owners.map(), shared.applied());
    let retired = map.reshaping.retired.iter();
    let missing =
        retired.filter(|(stream, retired)| applied.get(stream).is_none_or(|lsn| *lsn < retired.last));
    // An owner is of no use without a feed, as while the store is restored.
    let fed = missing.filter(|_| shared.figures.feed_connected.load(Ordering::Relaxed));
    fed.map(|(stream, _)| (*stream, applied.get(stream).copied()))
        .collect()
}
