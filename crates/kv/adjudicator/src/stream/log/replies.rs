//! What the journal nodes answer to appends.

use std::time::Duration;

use meridian_protocol::replication::Reply;
use meridian_rpc::internal::AppendReply;
use meridian_rpc::internal::append_reply::Result as Replied;
use meridian_types::{DiskId, Epoch, Lsn};
use tokio::time::Instant;

use super::OwnerLog;
use crate::stream::replica_link::{ReplicaLink, SentAppend};

/// How long to send nothing to a node that refused an append for a reason of its own.
const PAUSE: Duration = Duration::from_millis(200);

/// What one reply changed.
#[derive(Default)]
pub(in crate::stream) struct Progress {
    /// The log is committed up to here now.
    pub(in crate::stream) committed: Option<Lsn>,
    /// The node refuses this owner, or has lost its disk: check [`OwnerLog::standing`].
    pub(in crate::stream) is_refused: bool,
}

impl OwnerLog {
    /// The connection to a journal node opened or closed: whatever was in flight on the old one is
    /// sent again.
    pub(in crate::stream) fn on_disconnected(&mut self, replica: usize) {
        self.replication.on_disconnected(replica);
    }

    /// The next reply of a journal node. Replies come in the order of the appends.
    pub(in crate::stream) fn on_reply(
        &mut self,
        replica: usize,
        link: &mut ReplicaLink,
        reply: AppendReply,
        now: Instant,
    ) -> Progress {
        let Some(sent) = link.on_reply(now) else {
            tracing::warn!(stream = %self.stream, replica, "a reply to no append");
            return Progress::default();
        };
        if reply.epoch != sent.epoch.0 || sent.epoch != self.replication.epoch() {
            return Progress::default();
        }
        let Some(reply) = self.read_reply(replica, link, &sent, reply.result, now) else {
            return Progress::default();
        };
        let is_refused = matches!(reply, Reply::Refused { .. } | Reply::Rejoining { .. });
        Progress {
            committed: self.replication.on_reply(replica, sent.epoch, reply),
            is_refused,
        }
    }

    fn read_reply(
        &mut self,
        replica: usize,
        link: &mut ReplicaLink,
        sent: &SentAppend,
        reply: Option<Replied>,
        now: Instant,
    ) -> Option<Reply> {
        Some(match reply? {
            Replied::Matched(position) => Reply::Matched(position.into()),
            Replied::Mismatch(last) => Reply::Mismatch {
                prev: sent.prev,
                last: last.into(),
            },
            Replied::RefusedByEpoch(promised) => Reply::Refused {
                promised: Epoch(promised),
            },
            Replied::RejoinDiskId(disk) => Reply::Rejoining {
                disk: DiskId::from_slice(&disk)?,
            },
            Replied::Invalid(why) => {
                let journal = self.ctx.journals.name(replica).0;
                tracing::warn!(stream = %self.stream, %journal, why, "a journal node refuses an append; retrying");
                self.replication.on_disconnected(replica);
                link.paused_until = Some(now + PAUSE);
                return None;
            }
        })
    }
}
