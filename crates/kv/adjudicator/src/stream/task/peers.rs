//! Messages of other adjudicators, and the results of calls to them.

use super::{Role, Task};
use crate::peer_message::{PeerContent, PeerMessage};
use crate::stream::calls::CallResult;

impl Task {
    /// A message of another adjudicator.
    pub(super) fn on_peer(&mut self, message: PeerMessage) {
        match &mut self.role {
            Role::Owner(owner) => owner.on_peer(message),
            Role::Standby | Role::Recovering => self.forward(message),
        }
    }

    /// The outcome of an attempt that was voted on here is for the successor.
    fn forward(&self, message: PeerMessage) {
        let is_outcome = !matches!(message.content, PeerContent::Vote { .. });
        if let Some(successor) = self
            .known_owner
            .as_ref()
            .filter(|_| self.handover.waits_for_successor())
            && is_outcome
        {
            let message = message.into_wire(self.stream);
            self.ctx.exchange.send(&successor.node, message);
        }
    }

    /// A call to another adjudicator ended.
    pub(super) fn on_call_result(&mut self, result: CallResult) {
        match (result, &mut self.role) {
            (CallResult::PreferredOwner { node, answer }, _) => self.on_preferred_owner(&node, answer),
            (result, Role::Owner(owner)) => owner.on_call_result(result),
            _ => {}
        }
    }
}
