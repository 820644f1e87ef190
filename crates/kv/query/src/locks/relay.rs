//! R36: has an owner in another region send the copies and watches that must follow its grant.

use meridian_rpc::internal::range_lock_request::Request;
use meridian_rpc::internal::{RelayedLockRequest, decision};
use meridian_rpc::locks::MAX_RELAYED;
use meridian_rpc::v1::{LockRequest, LockResponse};

use super::owner::{Failed, unexpected};
use super::places::Places;
use super::request::{self, Step};
use super::{Limits, renewal};
use crate::processor::Processor;

impl Processor {
    /// What the owner of one of so many `concurrent` steps relays: its copies, and all watches,
    /// because any of these steps may be granted last. `None`: this node sends them.
    pub(super) fn relayed(
        &self,
        places: Places<'_>,
        request: &LockRequest,
        step: &Step,
        watches: &[Step],
        concurrent: usize,
    ) -> Option<Vec<RelayedLockRequest>> {
        let later = request::with_copies(places, request, &step.positions, watches.to_vec());
        if later.is_empty() {
            return Some(Vec::new());
        }
        if later.len() * concurrent > MAX_RELAYED || self.far_owner(step.stream).is_none() {
            return None;
        }
        let renewal = renewal(request);
        let relayed = |next: &Step| {
            let whole = if next.positions.is_empty() {
                request
            } else {
                &renewal
            };
            Some(RelayedLockRequest {
                node: self.far_owner(next.stream)?.node.to_string(),
                stream: next.stream.0,
                lock: Some(next.request(whole, 0)),
            })
        };
        later.iter().map(relayed).collect()
    }

    /// Sends a step with what [`Self::relayed`] has returned. Also returns whether nothing has to
    /// follow its grant any more.
    pub(super) async fn ask_relaying(
        &self,
        step: &Step,
        part: LockRequest,
        relayed: Option<Vec<RelayedLockRequest>>,
        limits: Limits,
    ) -> Result<(LockResponse, bool), Failed> {
        // A try that wants no further lock names none, and must copy none.
        let relayed = relayed.filter(|_| part.locks.len() == step.positions.len());
        let is_complete = relayed.as_ref().is_some_and(Vec::is_empty);
        let (part, relayed) = (Request::Lock(part), relayed.unwrap_or_default());
        match self
            .ask_owner(step.stream, part, relayed, limits.wait, limits.deadline)
            .await?
        {
            decision::Result::Locked(answer) => Ok((answer, is_complete)),
            decision::Result::Relayed(answer) => Ok((answer, true)),
            _ => Err(unexpected()),
        }
    }
}
