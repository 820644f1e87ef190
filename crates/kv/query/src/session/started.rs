//! An operation between its start and its reply.

use std::sync::Arc;

use futures::FutureExt;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::session_reply::Reply;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::output::{Output, Queued, Sending};
use super::table::{CompletedOp, Place};
use crate::figures::Operation;
use crate::processor::Processor;

/// What the future of an operation needs besides its request. With it, that future is a single
/// allocation.
pub(super) struct Started {
    pub(super) id: u64,
    pub(super) place: Place,
    pub(super) operation: Operation,
    /// Counts it as in progress on this node. A commit needs none.
    pub(super) permit: Option<OwnedSemaphorePermit>,
    pub(super) output: Arc<Output>,
    pub(super) began: Instant,
}

impl Started {
    pub(super) fn processor(&self) -> &Arc<Processor> {
        &self.output.processor
    }

    /// Sends a reply that precedes the result. `may_wait`: it may leave together with the next one.
    pub(super) fn announce(&self, reply: Reply, may_wait: bool) -> Sending {
        self.output.send(Queued::new(self.id, reply).interim(may_wait))
    }

    /// Sends the result.
    pub(super) fn finish(self, result: KvResult<Reply>) -> impl Future<Output = CompletedOp> {
        self.processor()
            .figures
            .time(self.operation, self.began.elapsed());
        // A client that reads slowly must not keep the permit from others.
        drop(self.permit);
        let place = self.place;
        let sending = self.output.answer(self.id, result);
        sending.map(move |answered| CompletedOp {
            place,
            page: None,
            answered,
        })
    }
}
