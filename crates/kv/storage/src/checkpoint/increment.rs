//! Adds to the checkpoint what was applied after its positions. Reads nothing of the store.
//!
//! Invariant: the parts together hold every write of the entries up to the manifest's positions,
//! except what is hidden at their horizon.
//!
//! The same 1,000 overwrites of 100 bytes wrote 133 kB on a checkpoint of 13 MB and on one of
//! 133 MB: `KEYS=100000 cargo test -p meridian-storage the_same_changes -- --nocapture`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_rpc::Env;
use meridian_types::Timestamp;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::changes::{self, Increment, Taken};
use super::directory::{NEXT, Revision};
use super::merge_policy::MAX_PARTS;
use super::output::Output;
use super::replay::{Logs, Replay};
use super::thinning::Thinning;
use super::writer::{new_id, note_written, step_limits};
use super::{Checkpoint, CheckpointState, Header, Part, Throttle, WriteError, cluster_version};
use crate::shared::Shared;

/// The result of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The checkpoint has all that was applied when the attempt began.
    Complete,
    /// It has got further, and another increment must follow.
    Partial,
    /// The node cannot write one now: it follows no feed, or has lost its checkpoint.
    Postponed,
    /// The journal did not deliver the entries that follow the checkpoint.
    Unreadable,
}

/// Writes and publishes one increment.
pub(super) async fn write(
    shared: &Shared,
    env: &Env,
    rng: &mut StdRng,
    logs: &dyn Logs,
) -> Result<Outcome, WriteError> {
    let checkpoints = &shared.checkpoints;
    let _turn = checkpoints.write_lock.lock().await;
    let Some(current) = checkpoints.verified().filter(|_| has_feed(shared)) else {
        return Ok(Outcome::Postponed);
    };
    if current.parts.len() >= MAX_PARTS {
        return Err(WriteError::TooManyParts(current.parts.len()));
    }
    let (began, held) = (Instant::now(), &current.header.progress);
    changes::resume(shared)?;
    // Before the changes are taken, so that they include all that these closed timestamps depend
    // on.
    let closed = closed(shared);
    match checkpoints.changes.take(held) {
        Some(Taken::Recorded(increment)) => {
            let begun = env.clock.now().latest;
            if increment.is_empty() && increment.progress == *held {
                note_closed(shared, closed);
            } else if publish(shared, env, rng, &current, increment, (begun, closed)).await? {
                note_written(&shared.figures, began.elapsed());
            } else {
                return Ok(Outcome::Postponed);
            }
            Ok(Outcome::Complete)
        }
        Some(Taken::Gap(wanted)) => {
            let read = Replay::after(held.clone(), shared, logs).read(&wanted);
            let Some(increment) = read.await.filter(|increment| increment.progress != *held) else {
                return Ok(if has_feed(shared) {
                    Outcome::Unreadable
                } else {
                    Outcome::Postponed
                });
            };
            tracing::trace!(target: PATHS, path = "increment-replayed");
            let times = (current.header.begun, Timestamp::ZERO);
            let counts = publish(shared, env, rng, &current, increment, times).await?;
            Ok(if counts {
                Outcome::Partial
            } else {
                Outcome::Postponed
            })
        }
        None => Ok(Outcome::Postponed),
    }
}

/// A feed shows that the store is complete, and that the journal holds what was applied. Otherwise
/// the present checkpoint may be the only one that fits the journal.
fn has_feed(shared: &Shared) -> bool {
    shared.figures.feed_connected.load(Ordering::Relaxed)
}

/// The timestamp through which all keys of the node are closed.
fn closed(shared: &Shared) -> Timestamp {
    let map = shared.owners.map();
    let ranges = map.overlapping(&shared.config.keys);
    ranges
        .map(|range| shared.closed(range.id))
        .min()
        .unwrap_or_default()
}

/// Lets merges drop tombstones although nothing is written any more.
fn note_closed(shared: &Shared, closed: Timestamp) {
    shared.checkpoints.known.send_modify(|known| {
        if let CheckpointState::Verified(checkpoint) = known {
            let checkpoint = Arc::make_mut(checkpoint);
            checkpoint.closed = checkpoint.closed.max(closed);
        }
    });
}

/// Returns whether the increment counts.
async fn publish(
    shared: &Shared,
    env: &Env,
    rng: &mut StdRng,
    current: &Checkpoint,
    increment: Increment,
    (begun, closed): (Timestamp, Timestamp),
) -> Result<bool, WriteError> {
    let checkpoints = &shared.checkpoints;
    let mut header = current.revised_header(new_id(env, rng), &shared.config.keys);
    header.begun = begun;
    for (stream, to) in &increment.progress {
        if changes::lacks(header.progress.get(stream), to) {
            header.progress.insert(*stream, *to);
        }
    }
    // A crash must not leave the store behind its checkpoint: it would be restored as a whole.
    shared.store.flush()?;
    let mut added = None;
    if !increment.is_empty() {
        let of_part = header.of_part(new_id(env, rng), cluster_version(shared));
        let written = write_part(shared, &of_part, current, &increment).await;
        added = Some((NEXT, written.inspect_err(|_| checkpoints.discard(NEXT))?));
        tracing::trace!(target: PATHS, path = "increment");
    }
    drop(increment);
    env.reached("storage: checkpoint synced").await;
    // Damage may have been found meanwhile.
    if !has_feed(shared) || checkpoints.verified().is_none() {
        checkpoints.discard(NEXT);
        return Ok(false);
    }
    let revision = Revision {
        header,
        closed,
        added,
        removed: &[],
    };
    let revised = checkpoints.revise(current, revision, &shared.figures);
    revised.inspect_err(|_| checkpoints.discard(NEXT))?;
    Ok(true)
}

async fn write_part(
    shared: &Shared,
    header: &Header,
    current: &Checkpoint,
    increment: &Increment,
) -> Result<Part, WriteError> {
    let checkpoints = &shared.checkpoints;
    let (max_versions, _) = step_limits(&shared.config);
    let mut out = Output::create(checkpoints, NEXT, header, &increment.deletions, max_versions)?;
    let mut thinning = Thinning::new(shared.horizon());
    // The work follows that of the applier, and what waits for it takes memory. With a pause after
    // each frame it would fall behind a load, whose changes would be read from the journal again.
    let mut throttle = match increment.is_of_load() {
        true => Throttle::urgent(),
        false => Throttle::awaited(),
    };
    let mut sorted = increment.sorted();
    if is_broken(Rule::IncrementPosition) {
        let latest = current
            .header
            .progress
            .values()
            .map(|held| held.last_commit)
            .max();
        sorted.retain(|version| Some(version.timestamp) > latest);
    }
    for version in sorted {
        if thinning.keeps(version) && out.push(version)? {
            throttle.pause_after(Duration::ZERO, checkpoints).await;
        }
    }
    out.finish(thinning.horizon, &mut throttle).await
}
