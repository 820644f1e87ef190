//! Decides what a thin checkpoint leaves out, and when one is worth writing. No I/O.
//!
//! Most versions of a busy store expire within minutes. Copying them would be most of the work.
//!
//! ```text
//! k@50   k@30   k@20   k@10        the writer begins at 35, which is the checkpoint's horizon
//! copy   copy   skip   skip        it is published at 35 + retention, when no read needs these
//! ```
//!
//! Until then it waits as `next`, so a restored store answers all reads within the retention.
//! Besides the conditions of `Extent::choose`, a checkpoint is thin only if:
//!
//! - with increments, the node has applied more bytes in this interval than the newest versions
//!   take. It then writes no more increments;
//! - the last attempt of this process has published a checkpoint. A restart or a restore discards a
//!   waiting one;
//! - no snapshot is pinned. A pin that needs what a waiting one lacks discards it too.

use std::time::Duration;

use meridian_types::Timestamp;
use meridian_types::mutation::{Rule, is_broken};

use crate::store::VersionRef;

/// Which versions a checkpoint holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// All of the store.
    Full,
    /// Without those that were overwritten before the writer began.
    Thin,
}

impl Extent {
    /// The extent of the next checkpoint. The last one has so many `keys`, and the node has
    /// `applied` so many versions since. Waiting for the retention must not delay the checkpoint
    /// after this one, and saves little if most of the store is unchanged.
    pub fn choose(keys: u64, applied: u64, retention: Duration, interval: Duration) -> Self {
        match applied > keys && retention <= interval * 3 / 4 {
            true => Self::Thin,
            false => Self::Full,
        }
    }
}

/// Finds the versions that reads from a horizon on can see.
pub(super) struct Thinning {
    pub horizon: Timestamp,
    /// The last key whose version at the horizon was met. That version hides all later ones.
    hiding: Option<Vec<u8>>,
}

impl Thinning {
    pub fn new(horizon: Timestamp) -> Self {
        let hiding = None;
        Self { horizon, hiding }
    }

    /// Must be called for all versions in order. A tombstone counts like a value, because the
    /// journal may still deliver a version that it hides.
    pub fn keeps(&mut self, version: VersionRef<'_>) -> bool {
        if version.timestamp > self.horizon {
            return true;
        }
        if self.hiding.as_deref() == Some(version.key) || is_broken(Rule::ThinVisible) {
            return false;
        }
        version.key.clone_into(self.hiding.get_or_insert_default());
        true
    }
}
