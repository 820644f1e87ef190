//! Decides how a transaction goes on after a refused commit. Nothing here waits or does I/O.
//!
//! The caller takes the step, notes its result in the [`Facts`], and asks again until the
//! transaction is ready for another commit, or fails.

use meridian_sql_types::error::Refusal;

/// The limits for one transaction. With locks, it is rarely refused more than twice.
const MAX_REFUSALS: usize = 1_000;
const MAX_KEYLESS: usize = 100;
/// A bulk load that has taken too long to be checked will probably do so again.
const MAX_KEYLESS_OF_LOAD: usize = 4;
/// The limits for one [`Submission`](crate::Submission).
const MAX_RESUBMISSIONS: usize = 200;
const MAX_KEYLESS_RESUBMISSIONS: usize = 10;

/// The steps, from the cheapest on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Send the same writes and checks from a newer snapshot. A staged layer stays.
    Resubmit,
    /// Queue for the contended keys, so that the next commit wins.
    Wait,
    /// Keep the writes of the statements, and repeat the last checks on a newer snapshot.
    Redo,
    /// Run the statements again.
    Rerun(Rerun),
    /// Give the client the error.
    Fail,
}

/// How the statements of a transaction run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rerun {
    /// The client has seen no result of the only statement, so any result will do.
    Restart,
    /// Every result must be the one that the client has seen.
    Replay,
}

/// Counts refusals.
#[derive(Clone, Copy, Debug, Default)]
pub struct Refusals {
    /// Refusals of any kind.
    pub total: usize,
    /// Refusals that name no key, as after a takeover.
    pub keyless: usize,
}

impl Refusals {
    /// Counts one.
    pub fn add(&mut self, refusal: &Refusal) {
        self.total += 1;
        self.keyless += usize::from(refusal.key().is_none());
    }
}

/// What is known about a refused transaction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Facts {
    /// The refusals of the submission, if the last one says nothing against its writes and checks.
    pub incidental: Option<Refusals>,
    /// The refusals for which the transaction has waited.
    pub refusals: Refusals,
    /// Once it has waited for this refusal: the newest write of the keys that it has queued for.
    pub waited: Option<u64>,
    /// The snapshot since which its statements need the key unchanged. `None`: they do not.
    pub needs_key_since: Option<u64>,
    /// The key is one that all schema changes write, so the winner may be a temporary table.
    pub is_about_catalog: bool,
    /// The check is coarse, and a redo would replace it by an exact one.
    pub can_refine: bool,
    /// A redo is allowed, and has not failed.
    pub can_redo: bool,
    /// `None`: a replay is forbidden, or has failed.
    pub rerun: Option<Rerun>,
    /// One of its statements is a bulk load.
    pub is_load: bool,
}

/// The next step of a refused transaction.
pub fn decide(refusal: &Refusal, facts: &Facts) -> Next {
    if *refusal == Refusal::LostLock {
        return Next::Fail;
    }
    let is_few =
        |count: Refusals| count.total <= MAX_RESUBMISSIONS && count.keyless <= MAX_KEYLESS_RESUBMISSIONS;
    if facts.incidental.is_some_and(is_few) {
        return Next::Resubmit;
    }
    let max_keyless = if facts.is_load {
        MAX_KEYLESS_OF_LOAD
    } else {
        MAX_KEYLESS
    };
    let is_exhausted = facts.refusals.total >= MAX_REFUSALS || facts.refusals.keyless >= max_keyless;
    let written_at = refusal.written_at().or(facts.waited);
    let is_unchanged = facts
        .needs_key_since
        .is_none_or(|since| written_at <= Some(since));
    let redo_should_pass = facts.can_redo && refusal.key().is_some() && (is_unchanged || facts.can_refine);
    if facts.waited.is_none() {
        let has_hope = !is_exhausted && (redo_should_pass || facts.rerun.is_some());
        return if has_hope { Next::Wait } else { Next::Fail };
    }
    match facts.rerun {
        _ if redo_should_pass && (facts.is_about_catalog || facts.can_refine) => Next::Redo,
        Some(Rerun::Restart) => Next::Rerun(Rerun::Restart),
        _ if redo_should_pass => Next::Redo,
        Some(Rerun::Replay) if !is_exhausted => Next::Rerun(Rerun::Replay),
        // Only the store knows whether the holder of the lock has changed what matters here.
        _ if facts.can_redo && matches!(refusal, Refusal::Locked(_)) => Next::Redo,
        _ => Next::Fail,
    }
}
