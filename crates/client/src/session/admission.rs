//! Admission control. What an operation waits for before it is sent: a slot, if it is to be
//! answered, and room in the send queue.
//!
//! The queue is bounded in operations and in bytes. While the server is busy, operations wait here
//! for a slot ([`crate::slots`]) and not at the server, so one whose caller gives up costs the
//! server nothing.

use meridian_rpc::KvError;
use meridian_rpc::v1::session_op::Op;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use super::{Failure, QUEUE_BYTES, QUEUE_OPS, Session};
use crate::slots::{NoSlot, Purpose, Slot};

/// About how many bytes the numbers and the timeout of an operation take on the wire.
const OVERHEAD: usize = 32;

/// What an operation needs before it is sent.
#[derive(Clone, Copy)]
pub(crate) struct Need {
    /// What it needs a slot for; `None` if it needs none.
    slot: Option<Purpose>,
    /// How many bytes it takes in the queue.
    bytes: usize,
}

impl Need {
    /// The need of an operation that begins a transaction and has a reply.
    pub(crate) fn to_begin(payload: usize) -> Self {
        Self {
            slot: Some(Purpose::Begin),
            bytes: payload + OVERHEAD,
        }
    }

    pub(super) fn of(op: &Op, is_answered: bool) -> Self {
        let slot = match op {
            // The server does no work for an open scan between two pages.
            Op::Scan(_) | Op::ScanNext(_) => None,
            _ if !is_answered => None,
            Op::Begin(_) | Op::Execute(_) => Some(Purpose::Begin),
            _ => Some(Purpose::Continue),
        };
        let bytes = op.encoded_len() + OVERHEAD;
        Self { slot, bytes }
    }
}

/// The slot and the room in the queue that one operation needs.
pub(crate) struct Admitted {
    pub(super) slot: Option<Slot>,
    pub(super) room: OwnedSemaphorePermit,
    pub(super) bytes: usize,
}

impl Session {
    /// Waits until an operation may be sent. Waiting is rare and its future is as large as the rest
    /// of a call, so it is allocated only when it is needed.
    pub(crate) async fn admit(&self, need: Need, deadline: Instant) -> Result<Admitted, Failure> {
        match self.try_admit(need) {
            Some(admitted) => Ok(admitted),
            None => Box::pin(self.wait_for(need, deadline)).await,
        }
    }

    pub(super) fn try_admit(&self, need: Need) -> Option<Admitted> {
        let slot = match need.slot {
            Some(_) => Some(self.slots.try_take()?),
            None => None,
        };
        Some(Admitted {
            slot,
            room: self.room.clone().try_acquire_many_owned(share(need.bytes)).ok()?,
            bytes: need.bytes,
        })
    }

    async fn wait_for(&self, need: Need, deadline: Instant) -> Result<Admitted, Failure> {
        // A caller that is refused immediately and retries in a loop has to let other tasks run.
        // Otherwise no slot would ever come back.
        consume_budget().await;
        let slot = match need.slot {
            Some(purpose) => Some(self.take_slot(purpose, deadline).await?),
            None => None,
        };
        let room = timeout_at(deadline, self.room.clone().acquire_many_owned(share(need.bytes)));
        let room = tokio::select! {
            biased;
            () = self.shared.lost.wait() => None,
            room = room => room.map_err(|_| Failure::NotSent)?.ok(),
        };
        Ok(Admitted {
            slot,
            room: room.ok_or_else(|| self.shared.failure())?,
            bytes: need.bytes,
        })
    }

    async fn take_slot(&self, purpose: Purpose, deadline: Instant) -> Result<Slot, Failure> {
        let slots = &self.slots;
        let reason = match slots.take(purpose, deadline).await {
            Ok(slot) => return Ok(slot),
            Err(NoSlot::Deadline) => return Err(Failure::NotSent),
            Err(NoSlot::Closed) => return Err(self.shared.failure()),
            Err(reason) => reason,
        };
        let retry_after = slots.patience();
        Err(Failure::Refused(KvError::overloaded(
            format!(
                "{reason}, so this one was not sent; send fewer at a time, open more sessions, or raise the queue timeout (Builder::patience)"
            ),
            retry_after,
        )))
    }
}

/// How much of the queue's bytes an operation takes. One operation of any size always fits, and
/// never more than [`QUEUE_OPS`] do.
fn share(bytes: usize) -> u32 {
    let bytes = bytes.max(QUEUE_BYTES as usize / QUEUE_OPS);
    u32::try_from(bytes).unwrap_or(u32::MAX).min(QUEUE_BYTES)
}
