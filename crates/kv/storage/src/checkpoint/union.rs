//! Makes one checkpoint of several that each hold a part of the keys, after shards merge (R34).
//!
//! ```text
//! keys a..m   checkpoint ──────────┤ entries from the journal ┤
//! keys m..z   checkpoint ─────────────────────────────────────┤ the positions of the union
//! ```
//! The union cannot continue from the earliest positions instead. The journal might then bring back
//! a version from one stream, but not the tombstone from another one that a later checkpoint has
//! already dropped with it.

use std::sync::Arc;

use meridian_rpc::Env;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{KeyRange, Timestamp};
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::changes::{Positions, lacks};
use super::directory::NEXT;
use super::format::Content;
use super::output::Output;
use super::replay::{Journals, Logs, Replay};
use super::writer::{new_id, step_limits};
use super::{Checkpoint, Header, Merged, Part, Throttle, WriteError, cluster_version};
use crate::history::JournalHistory;
use crate::shared::Shared;

/// A verified checkpoint, and the keys that are taken from it. It has no others.
pub(crate) type Piece = (KeyRange, Checkpoint);

/// Writes the union of pieces that have all keys of the replica, which becomes its checkpoint.
/// `false`: the journal did not deliver what one of them lacks. The caller holds `write_lock`.
pub(crate) async fn unite(
    shared: &Shared,
    env: &Env,
    history: &JournalHistory,
    pieces: &[Piece],
    throttle: Throttle,
) -> Result<bool, WriteError> {
    let mut rng = env.rng();
    let begun = pieces.iter().map(|(_, piece)| piece.header.begun).min();
    let header = Header {
        id: new_id(env, &mut rng),
        cluster: shared.checkpoints.cluster,
        keys: shared.config.keys.clone(),
        begun: begun.unwrap_or_default(),
        progress: latest(pieces),
        content: Content::WholeWithDeletions.at(cluster_version(shared)),
    };
    let mut union = Union {
        shared,
        env,
        header,
        rng,
        throttle,
        parts: Vec::new(),
    };
    let logs = Journals::of(history);
    let written = async {
        for piece in pieces {
            if !union.add(piece, &logs).await? {
                return Ok(false);
            }
        }
        union.write().await.map(|()| true)
    };
    written.await.inspect_err(|_| shared.checkpoints.discard(NEXT))
}

/// The last entry of each stream that any piece has.
fn latest(pieces: &[Piece]) -> Positions {
    let mut latest = Positions::new();
    for (stream, at) in pieces.iter().flat_map(|(_, piece)| &piece.header.progress) {
        if lacks(latest.get(stream), at) {
            latest.insert(*stream, *at);
        }
    }
    latest
}

struct Union<'a> {
    shared: &'a Shared,
    env: &'a Env,
    header: Header,
    rng: StdRng,
    throttle: Throttle,
    /// Their files have no names any more, so nothing is left of an attempt that fails.
    parts: Vec<Arc<Part>>,
}

impl Union<'_> {
    /// Adds the parts of a piece, and the entries after it. Returns whether it has got all.
    async fn add(&mut self, (keys, piece): &Piece, logs: &dyn Logs) -> Result<bool, WriteError> {
        let (shared, wanted) = (self.shared, &self.header.progress);
        self.parts.extend(piece.parts.iter().cloned());
        let mut held = piece.header.progress.clone();
        while wanted.iter().any(|(stream, to)| lacks(held.get(stream), to)) {
            let read = Replay::after(held.clone(), shared, logs)
                .of_piece(keys)
                .read(wanted);
            let Some(increment) = read.await.filter(|increment| increment.progress != held) else {
                return Ok(false);
            };
            if !increment.is_empty() && !is_broken(Rule::MergedPositions) {
                let id = new_id(self.env, &mut self.rng);
                let header = self.header.of_part(id, cluster_version(shared));
                let (max_versions, _) = step_limits(&shared.config);
                let checkpoints = &shared.checkpoints;
                let mut out = Output::create(checkpoints, NEXT, &header, &increment.deletions, max_versions)?;
                for version in increment.sorted() {
                    out.push(version)?;
                }
                let part = out.finish(Timestamp::ZERO, &mut self.throttle).await?;
                self.parts.push(Arc::new(part));
                checkpoints.discard(NEXT);
                tracing::trace!(target: PATHS, path = "union-replayed");
            }
            held = increment.progress;
        }
        Ok(true)
    }

    async fn write(&mut self) -> Result<(), WriteError> {
        let (shared, checkpoints) = (self.shared, &self.shared.checkpoints);
        let deletions = Merged::deletions(&self.parts, &self.header.keys);
        let (max_versions, _) = step_limits(&shared.config);
        let mut out = Output::create(checkpoints, NEXT, &self.header, &deletions, max_versions)?;
        let (mut merged, mut began) = (Merged::open(&self.parts)?, Instant::now());
        while let Some(version) = merged.next()? {
            if out.push(version.borrowed())? {
                self.throttle.pause_after(began.elapsed(), checkpoints).await;
                began = Instant::now();
            }
        }
        let horizon = self.parts.iter().map(|part| part.horizon).max();
        let whole = out
            .finish(horizon.unwrap_or_default(), &mut self.throttle)
            .await?;
        self.env.reached("storage: checkpoint synced").await;
        checkpoints.install(NEXT, Checkpoint::whole(whole), &shared.figures)?;
        tracing::trace!(target: PATHS, path = "union");
        Ok(())
    }
}
