//! Sends one attempt once: to the home, and at the same time to every other range that it touches.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use meridian_rpc::internal::{DecideRequest, Decided, HomeTrace, Participant, decision};
use meridian_rpc::v1::hop::Kind;
use meridian_rpc::{KvError, RecordStatus};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, Epoch, Lsn, NodeName, Timestamp};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Prepared;
use super::attempts::Deadlines;
use super::participants::Voters;
use super::verdict::{Verdict, VoteRefusal};
use crate::mux::CallError;
use crate::processor::Processor;
use crate::retry::remaining_ms;
use crate::trace::{HomeCall, hop};

/// How long to wait for the home's answer after another range refused. That range informs the home,
/// whose answer contains the reason.
const AFTER_REFUSAL: Duration = Duration::from_millis(250);

/// How long to wait for the home's measurements after a traced transaction is known to have
/// committed.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of sending an attempt.
pub(super) struct Sent {
    pub(super) verdict: Verdict,
    /// The refusal of another range, if one arrived.
    pub(super) refusal: Option<VoteRefusal>,
}

/// An attempt that was sent to its home.
#[derive(Clone, Copy)]
struct Call<'a> {
    prepared: &'a Prepared,
    attempt: Attempt,
    node: &'a NodeName,
    deadlines: Deadlines,
    /// Only if the transaction is traced.
    sent: Option<Instant>,
}

type Answer = Result<Option<decision::Result>, CallError>;

impl Processor {
    /// Sends an attempt and waits for its result.
    pub(super) async fn send(
        &self,
        prepared: &Prepared,
        attempt: Attempt,
        node: &NodeName,
        voters: Voters,
        deadlines: Deadlines,
    ) -> Sent {
        let is_single_range = voters.is_empty();
        let call = Call {
            prepared,
            attempt,
            node,
            deadlines,
            sent: prepared.span.now(),
        };
        let (early, receiver) = oneshot::channel();
        let request = Box::new(decide_request(prepared, attempt, &voters, deadlines.client));
        let mut answer = pin!(self.adjudicators.decide(node, request, deadlines.client, early));
        let mut decision_notice = pin!(early_decision(receiver));
        let mut votes = match is_single_range {
            true => std::future::pending().boxed(),
            false => self
                .prepare_all(prepared, attempt, node, voters, deadlines)
                .boxed(),
        };
        let mut refusal: Option<VoteRefusal> = None;
        let mut until = deadlines.last_attempt;
        let verdict = loop {
            tokio::select! {
                biased;
                // Check the decision first: it says more than an error of the stream after it.
                decided = &mut decision_notice => {
                    // Boxed because a home in this region sends none.
                    break Box::pin(self.wait_until_durable(call, &decided, answer)).await;
                }
                answer = &mut answer => {
                    call.note(None, home_trace(&answer));
                    break self.interpret_answer(prepared, attempt, is_single_range, answer, &mut refusal);
                }
                refused = &mut votes, if refusal.is_none() => {
                    tracing::debug!(txn = %attempt.txn, error = %refused.error, "a range refuses to take part");
                    refusal = Some(refused);
                    until = until.min(Instant::now() + AFTER_REFUSAL);
                }
                // No decision arrived in time, so the caller resolves the attempt. In one range,
                // the call's own deadline ends the wait.
                () = async move { Box::pin(tokio::time::sleep_until(until)).await }, if !is_single_range => break Verdict::Unknown,
            }
        };
        Sent { verdict, refusal }
    }

    /// Interprets the home's answer if no decision arrived before it.
    fn interpret_answer(
        &self,
        prepared: &Prepared,
        attempt: Attempt,
        is_single_range: bool,
        answer: Answer,
        refusal: &mut Option<VoteRefusal>,
    ) -> Verdict {
        match answer {
            Ok(Some(decision::Result::Committed(committed))) => {
                prepared.guard.txn.note_repeated(&committed.repeated_keys);
                Verdict::Committed(Timestamp(committed.commit))
            }
            Ok(Some(decision::Result::Refused(refused))) => {
                prepared.note_refusal(&refused);
                if refused.has_turn {
                    prepared.guard.txn.note_turn();
                }
                match self.interpret_refusal(prepared, attempt, refused) {
                    // This attempt holds keys in other ranges that another home may wait for. End
                    // it so that they are released.
                    Verdict::RetrySame(error @ KvError::Conflict { .. }, pause) if !is_single_range => {
                        refusal.get_or_insert(VoteRefusal::temporary(error, pause));
                        Verdict::Unknown
                    }
                    verdict => verdict,
                }
            }
            // Only `Unknown` is a valid answer here.
            Ok(
                Some(
                    decision::Result::Unknown(_)
                    | decision::Result::Decided(_)
                    | decision::Result::Voted(_)
                    | decision::Result::Locked(_)
                    | decision::Result::Relayed(_)
                    | decision::Result::Locks(_),
                )
                | None,
            ) => {
                self.owners.forget(attempt.home, attempt.home_epoch);
                Verdict::Unknown
            }
            Err(CallError::NotSent(what)) => {
                self.owners.forget(attempt.home, attempt.home_epoch);
                let what = format!(
                    "the owner of stream {} could not be reached ({what})",
                    attempt.home
                );
                Verdict::NotSent(KvError::unavailable(what))
            }
            Err(CallError::Lost(what)) => {
                tracing::debug!(txn = %attempt.txn, %what, "no answer to a commit");
                self.owners.forget(attempt.home, attempt.home_epoch);
                Verdict::Unknown
            }
        }
    }

    /// The home has decided, and the record is on its way to the journal. Waits until the home or
    /// this region's journal node reports it as committed, whichever comes first. If neither does,
    /// asks for the outcome.
    async fn wait_until_durable(
        &self,
        call: Call<'_>,
        decided: &Decided,
        answer: impl Future<Output = Answer>,
    ) -> Verdict {
        let heard = Instant::now();
        let attempt = call.attempt;
        let mut answer = pin!(answer);
        call.prepared.guard.txn.note_repeated(&decided.repeated_keys);
        self.env.reached("query: commit decided").await;
        let (epoch, lsn) = (Epoch(decided.epoch), Lsn(decided.lsn));
        let commit = Timestamp(decided.commit);
        let known = || self.committed.wait(attempt.home, epoch, lsn);
        let silence = Duration::from_millis(self.config.outcome_attempt_ms);
        tokio::select! {
            biased;
            answer = &mut answer => match answer {
                Ok(Some(decision::Result::Committed(committed))) => {
                    call.note(Some(heard), committed.trace);
                    return Verdict::Committed(Timestamp(committed.commit));
                }
                _ => self.owners.forget(attempt.home, attempt.home_epoch),
            },
            known = known() => if known == RecordStatus::Committed {
                if call.prepared.span.is_on() {
                    Box::pin(self.collect(call, heard, commit, answer)).await;
                }
                return self.committed_early(commit);
            },
            () = tokio::time::sleep(silence) => {}
        }
        let token = call.prepared.token();
        tokio::select! {
            biased;
            verdict = Box::pin(self.resolve(&token, attempt, call.deadlines.client)) => verdict,
            RecordStatus::Committed = known() => self.committed_early(commit),
        }
    }

    /// Collects the measurements of a traced transaction whose commit this region's journal node
    /// reported before the home did. The home's measurements are in its answer, so this waits for
    /// it, while the commit timestamp passes.
    async fn collect(
        &self,
        call: Call<'_>,
        heard: Instant,
        commit: Timestamp,
        answer: impl Future<Output = Answer>,
    ) {
        let known = Instant::now();
        let learned = known.saturating_duration_since(heard);
        let not_past = if is_broken(Rule::CommitWait) {
            Timestamp::ZERO
        } else {
            commit
        };
        let wait = async {
            meridian_clock::wait_until_past(&*self.env.clock, not_past).await;
            known.elapsed()
        };
        let until = call.deadlines.client.min(known + COLLECT_TIMEOUT);
        let (waited, answer) = tokio::join!(
            tokio::time::timeout_at(until, wait),
            tokio::time::timeout_at(until, answer)
        );
        let trace = answer.ok().and_then(|answer| home_trace(&answer));
        let by = "this region's journal node".to_owned();
        call.add(heard, Some((learned, by)), trace);
        let whole = known.elapsed();
        let waited = waited.unwrap_or(whole);
        call.prepared.span.add(|| {
            let collected = whole.saturating_sub(waited);
            vec![hop(Kind::CommitWait, 1, waited), hop(Kind::Collect, 1, collected)]
        });
    }

    fn committed_early(&self, commit: Timestamp) -> Verdict {
        self.figures.count_early_commit();
        Verdict::Committed(commit)
    }
}

impl Call<'_> {
    /// Records the home's answer, which arrived now. `heard`: when the decision arrived, if it came
    /// before the answer.
    fn note(&self, heard: Option<Instant>, trace: Option<HomeTrace>) {
        if self.prepared.span.is_on() {
            let learned = heard.map(|heard| (heard.elapsed(), self.node.0.clone()));
            self.add(heard.unwrap_or_else(Instant::now), learned, trace);
        }
    }

    /// Records the call. `until`: when the decision or the answer arrived.
    fn add(&self, until: Instant, learned: Option<(Duration, String)>, trace: Option<HomeTrace>) {
        self.prepared.span.add(|| {
            let call = HomeCall {
                node: &self.node.0,
                stream: self.attempt.home.0,
                took: until.saturating_duration_since(self.sent.unwrap_or(until)),
                learned,
                trace,
            };
            call.hops()
        });
    }
}

/// The home's measurements, if its answer contains them.
fn home_trace(answer: &Answer) -> Option<HomeTrace> {
    match answer {
        Ok(Some(decision::Result::Committed(committed))) => committed.trace.clone(),
        _ => None,
    }
}

/// Waits for the decision that the home sends before its answer. Never returns if there is none.
async fn early_decision(receiver: oneshot::Receiver<Option<decision::Result>>) -> Decided {
    // Like the answer, it must not use up the budget that the commits of a session share.
    if let Ok(Some(decision::Result::Decided(decided))) = tokio::task::coop::unconstrained(receiver).await {
        return decided;
    }
    std::future::pending().await
}

fn decide_request(
    prepared: &Prepared,
    attempt: Attempt,
    voters: &Voters,
    deadline: Instant,
) -> DecideRequest {
    let part = prepared.plan.part(prepared.home);
    let participants = voters.iter().map(|(stream, owner)| Participant {
        stream: stream.0,
        node: owner.node.0.clone(),
    });
    let options = &prepared.options;
    let has_additions = prepared.plan.has_additions;
    let (additions, addition_reads) = match part {
        Some(part) if has_additions => (options.additions_in(part), part.addition_reads.clone()),
        Some(part) if voters.is_empty() => options.additions_alone(&part.checked_keys()),
        _ => Default::default(),
    };
    // The home refuses the commit if it may have forgotten a bar since then (R22a, R25).
    let first_run = prepared.guard.txn.options.first_run.unwrap_or(Timestamp::MAX);
    let first_start = prepared.first_start.min(first_run);
    let is_refreshed = first_start < prepared.start;
    DecideRequest {
        id: 0,
        attempt: Some(attempt.into()),
        start: prepared.start.0,
        blind: prepared.is_blind,
        waits_for_turn: options.waits_for_turn,
        write_set: prepared.write_set.clone(),
        reads: part.map(|part| part.reads(&prepared.reads)).unwrap_or_default(),
        timeout_ms: remaining_ms(deadline),
        participants: participants.collect(),
        trace: prepared.span.is_on(),
        locker: options.locker(),
        has_waited: prepared.has_waited,
        ignores_locks: prepared.options.ignores_locks(),
        earlier: part
            .map(|part| options.earlier(&part.checked_keys(), prepared.start))
            .unwrap_or_default(),
        first_start: if is_refreshed { first_start.0 } else { 0 },
        additions,
        addition_reads,
        has_additions,
    }
}
