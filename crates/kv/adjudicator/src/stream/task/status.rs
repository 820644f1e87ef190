//! Publishing what a stream's task does, for `status` and for a passive `Locate`.

use meridian_rpc::v1::OwnedRangeStatus;

use super::{Role, Task};
use crate::request::KnownOwner;
use crate::stream::lifecycle::Phase;
use crate::stream::range_status;

impl Task {
    /// Publishes what the task is doing now.
    pub(super) fn publish_status(&mut self) {
        let mut shown = self.handle.status.lock();
        match &self.role {
            Role::Standby => *shown = self.not_owner("standby"),
            Role::Recovering => *shown = self.not_owner("recovering"),
            Role::Owner(owner) => owner.update_status(&mut shown),
        }
        shown.retired = self.map.borrow().is_retired(self.stream);
        drop(shown);
        let first = self.handover.successor_first();
        let successor = first.and_then(|first| Some((self.known_owner.clone()?, first)));
        match &self.role {
            Role::Recovering => {}
            Role::Owner(owner) if owner.phase() == Phase::Opening => {}
            Role::Owner(_) | Role::Standby => self.handover.end_claim(),
        }
        let claim = self.handover.claim().map(|(epoch, until)| {
            let node = self.ctx.env.node.clone();
            (KnownOwner { node, epoch }, until)
        });
        *self.handle.successor.lock() = claim.or(successor);
    }

    fn not_owner(&self, role: &str) -> OwnedRangeStatus {
        let (range, _) = self.ctx.range(self.stream);
        OwnedRangeStatus {
            stream: self.stream.0,
            role: role.to_owned(),
            ..range.as_ref().map(range_status::of).unwrap_or_default()
        }
    }
}
