//! Holds back the refusals of transactions that wait for their turn to run again.

use meridian_protocol::adjudication::Refusal;
use meridian_rpc::internal::Refused;
use tokio::time::Instant;

use super::Owner;
use crate::request::{ReplyTo, to_wire};
use crate::stream::turns::{Conflict, Loser};

impl Owner {
    /// Refuses the transaction when its turn has come, or at once if it cannot take one.
    pub(super) fn refuse_in_turn(&mut self, loser: &Loser<'_>, reply: ReplyTo, refused: &Refusal) {
        let now = Instant::now();
        let place = self.ctx.turns.clone().try_acquire_owned();
        match place.ok().filter(|_| loser.can_take_turn(now)) {
            Some(place) => self.turns.join(loser, reply, place, now),
            None => self.refuse(reply, refused),
        }
    }

    pub(super) fn send_due_refusals(&mut self) {
        for due in self.turns.take_due() {
            let Conflict { key, with } = due.conflict;
            let is_final = true;
            due.reply.refused(Refused {
                has_turn: due.has_turn,
                ..to_wire(&Refusal::Conflict { key, with, is_final }, &self.ctx.env.node)
            });
        }
    }
}
