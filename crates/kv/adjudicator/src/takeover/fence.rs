//! Fencing: a quorum of the journal nodes promises to refuse older epochs.

use std::collections::BTreeMap;

use meridian_protocol::fencing::FenceAnswer;
use meridian_protocol::takeover::{FenceOutcome, FenceRound, Fenced, recovered_floor};
use meridian_rpc::internal::FenceResponse;
use meridian_types::{DiskId, Epoch, Lsn, Position, StreamId, Timestamp};

use super::survey::ReplicaKnowledge;
use crate::context::Context;
use crate::journals::{self, GRACE};

/// Confirmations before the fence fails. One is enough unless disks are being lost right now.
const MAX_CONFIRMS: usize = 3;

/// A fence that a majority answered.
pub(crate) struct Fence {
    pub(crate) epoch: Epoch,
    pub(crate) fenced: Fenced,
    /// The end of each replica's log, where it answered.
    pub(crate) lasts: Vec<Option<Position>>,
    /// The new owner's floor by the adopted log (R18).
    pub(crate) floor: Timestamp,
}

/// Fences the journal nodes with `epoch`. Fails if no majority promises it.
pub(super) async fn win(
    ctx: &Context,
    stream: StreamId,
    epoch: Epoch,
    known: &ReplicaKnowledge,
) -> Result<Fence, String> {
    // Other candidates take an owner without connections for gone.
    ctx.journals.connect(ctx.replicas(stream));
    let mut round = FenceRound::new(epoch, ctx.voters(stream), known.rejoining.clone());
    let call = |replica: usize| {
        let acknowledged = known.acknowledged.get(&ctx.journals.name(replica)).copied();
        journals::fence(ctx, replica, stream, epoch, acknowledged)
    };
    // A voter can be rebuilt only if all others answer the fence, however far away they are.
    let grace = match known.rebuilds_voter {
        true => ctx.config.call_timeout(),
        false => GRACE,
    };
    let answers = journals::canvass(ctx, stream, call, grace).await.answers;
    for (replica, answer) in &answers {
        note(ctx, &mut round, *replica, answer);
    }
    for _ in 0..MAX_CONFIRMS {
        match round.outcome() {
            FenceOutcome::Pending => return Err("no majority of the journal nodes answers".to_owned()),
            FenceOutcome::Lost { promised } => return Err(format!("epoch {promised} is promised already")),
            FenceOutcome::Confirm(open) => confirm(ctx, stream, &mut round, open).await,
            FenceOutcome::Won(fenced) => return won(epoch, fenced, &answers, ctx.nearest_voter(stream)),
        }
    }
    Err("the journal nodes did not confirm their promises".to_owned())
}

fn note(ctx: &Context, round: &mut FenceRound, replica: usize, answer: &FenceResponse) {
    let disk = DiskId::from_slice(&answer.disk_id);
    match disk {
        Some(disk) if answer.refused_by_epoch == 0 && !answer.rejoining => {
            let last = position(answer);
            let voters = ctx.journals.voters_of_log(last, answer.voters.as_ref());
            let voters = voters.filter(|_| !answer.voters_unknown);
            let answer = FenceAnswer {
                last,
                committed: Lsn(answer.committed_lsn),
            };
            round.on_answer(replica, disk, answer, voters);
        }
        _ => round.on_refused(replica, Epoch(answer.refused_by_epoch)),
    }
}

/// Asks the replicas that answered whether they still hold the promise, on the same disk.
async fn confirm(ctx: &Context, stream: StreamId, round: &mut FenceRound, open: Vec<usize>) {
    let calls = open.iter().map(|replica| journals::state(ctx, *replica, stream));
    let answers = journals::gather(calls.collect(), open.len()).await;
    for (replica, answer) in open.iter().zip(answers) {
        let Some(answer) = answer else { continue };
        let promised = answer
            .streams
            .iter()
            .find(|state| state.stream == stream.0)
            .map_or(Epoch(0), |state| Epoch(state.promised));
        let disk = DiskId::from_slice(&answer.disk_id).filter(|_| !answer.rejoining);
        round.on_confirmed(*replica, promised, disk);
    }
}

fn won(
    epoch: Epoch,
    mut fenced: Fenced,
    answers: &BTreeMap<usize, FenceResponse>,
    nearest: usize,
) -> Result<Fence, String> {
    let Some(adopted) = answers.get(&fenced.adopt) else {
        return Err("the replica to adopt from did not answer".to_owned());
    };
    let released = (adopted.released_floor > 0).then_some(Timestamp(adopted.released_floor));
    let accepted = |replica: usize| {
        let answer = answers.get(&replica)?;
        (answer.refused_by_epoch == 0 && !answer.rejoining).then(|| position(answer))
    };
    // Logs that end with the same entry are equal, and reading one takes two round trips.
    let is_whole = answers.get(&nearest).is_some_and(|answer| !answer.voters_unknown);
    if is_whole && accepted(nearest) == Some(fenced.last) {
        fenced.adopt = nearest;
    }
    let highest = answers.keys().next_back().copied().unwrap_or_default();
    Ok(Fence {
        epoch,
        fenced,
        lasts: (0..=highest).map(accepted).collect(),
        floor: recovered_floor(
            Timestamp(adopted.lease_end),
            Timestamp(adopted.last_commit),
            released,
        ),
    })
}

fn position(answer: &FenceResponse) -> Position {
    answer.last.map(Position::from).unwrap_or_default()
}
