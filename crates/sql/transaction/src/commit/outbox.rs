//! Turns the [row events](meridian_sql_ir::events) of a write buffer into one key of the outbox.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::events::{PART_BYTES, outbox_value};
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::SqlResult;
use meridian_sql_types::random::identifier;

use super::partition::PartitionedWrites;
use crate::Workspace;
use crate::block::Version;
use crate::layer::Stager;
use crate::lease::Lease;
use crate::overlay::Writes;
use crate::workspace::{LAST, Size};

/// What events add to a commit: their key, and the two marks of their staged parts.
pub(crate) const OUTBOX: Size = Size {
    keys: 3,
    bytes: PART_BYTES + 1_024,
};

impl Workspace {
    /// Stages values like the parts of row events, once in an attempt to commit. They are retained
    /// like those if the attempt succeeds, and are garbage otherwise. Returns their number and
    /// their count, for [`keys::staged_events`].
    pub async fn stage_parts(
        &self,
        parts: &mut (impl Iterator<Item = Bytes> + Send),
    ) -> SqlResult<(u32, u32)> {
        let (mut stager, mut count) = (Stager::for_parts(self).await?, 0);
        for part in parts {
            stager.add_events(count, part).await?;
            count += 1;
        }
        let lease = stager.finish_events().await?;
        let number = lease.number;
        Transaction::put(self, keys::retained_events(number), Bytes::new()).await?;
        // The commit deletes the lease's mark, so that must count in its size.
        Transaction::delete(self, keys::garbage(number)).await?;
        self.state().parts = Some(lease);
        Ok((number, count))
    }
}

impl PartitionedWrites {
    /// Adds the lease of [`Workspace::stage_parts`], which stands for the deletion of its mark.
    pub(super) fn add_parts(&mut self, lease: Arc<Lease>) {
        let mark = keys::garbage(lease.number);
        self.writes.retain(|(key, _)| *key != mark);
        self.leases.push(lease);
    }

    /// Replaces the events among its writes, and stages those that do not fit.
    pub(super) async fn pack_events(&mut self, workspace: &Workspace) -> SqlResult<()> {
        self.writes.retain(|(key, _)| !keys::is_event(key));
        let resources = &workspace.shared.resources;
        let part_bytes = resources.thresholds.buffer_bytes.clamp(1, PART_BYTES);
        let span = (Bytes::from_static(keys::EVENTS), keys::prefix_end(keys::EVENTS));
        let mut events = Writes::new(workspace.buffer.reading(&span, None), &[span], false);
        let (mut pending, mut stager, mut parts) = (BytesMut::new(), None::<Stager>, 0);
        while let Some((key, piece)) = events.next().await? {
            if keys::is_spare_event(&key) {
                continue;
            }
            pending.extend_from_slice(&piece.value.unwrap_or_default());
            while pending.len() > part_bytes {
                let stager = match &mut stager {
                    Some(stager) => stager,
                    None => stager.insert(Stager::new(workspace).await?),
                };
                let part = pending.split_to(part_bytes).freeze();
                stager.add_events(parts, part).await?;
                parts += 1;
            }
        }
        if pending.is_empty() {
            // All are spare, or undone by a rollback to a savepoint.
            return Ok(());
        }
        let mut number = 0;
        if let Some(stager) = stager {
            let lease = stager.finish_events().await?;
            number = lease.number;
            // It takes the place of the lease's mark, which the commit deletes.
            self.add_write(keys::retained_events(number), Bytes::new());
            self.leases.push(lease);
        }
        let mut key = keys::outbox_generation((resources.clock)());
        key.extend(identifier().to_be_bytes());
        self.add_write(key.into(), outbox_value(number, parts, &pending));
        Ok(())
    }

    fn add_write(&mut self, key: Bytes, value: Bytes) {
        let position = self.writes.partition_point(|(other, _)| *other < key);
        let version = Version {
            epoch: 0,
            since: LAST,
            value: Some(value),
        };
        self.writes.insert(position, (key, version));
    }
}
