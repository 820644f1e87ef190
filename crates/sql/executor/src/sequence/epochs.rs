//! How a statement learns whether the blocks of its process are still valid.
//!
//! An INSERT needs its values to know which unique keys to read. So that one request suffices, a
//! simple one *assumes* that the epochs are unchanged, and reads them together with those keys,
//! before it writes. If an epoch has changed, it computes its rows again. The first statement of a
//! transaction need not assume: its epochs come with the version of the catalog.

use bytes::Bytes;
use meridian_sql_ir::catalog::{Sequence, keys};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::Plan;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::block::Version;
use super::record::{Record, decode_epoch, dropped};
use super::{CallKind, SequenceCalls};
use crate::ExecutionContext;

/// The volatile functions of which a further call does no harm.
const REPEATABLE: [&str; 3] = ["clock_timestamp", "gen_random_uuid", "uuid_generate_v4"];

/// Whether a statement has taken values before it has read their epochs.
#[derive(Debug, Default)]
pub(super) enum Assumption {
    #[default]
    None,
    /// The statement takes at most so many values, and has not read the epochs of these sequences.
    Open { values: u64, unread: Vec<Oid> },
    /// The statement has taken void values.
    Wrong,
}

/// The rows of a plan and its calls of `nextval`, if it has no other effects and reads nothing.
fn rows_and_calls(plan: &Plan) -> Option<(u64, u64)> {
    match plan {
        Plan::Values(rows) => Some((rows.len() as u64, calls_in(rows.iter().flatten())?)),
        Plan::Project(input, exprs) => {
            let (rows, calls) = with_stack(|| rows_and_calls(input))?;
            Some((rows, calls + rows * calls_in(exprs.iter())?))
        }
        _ => None,
    }
}

fn calls_in<'a>(mut exprs: impl Iterator<Item = &'a Expr>) -> Option<u64> {
    let mut calls = 0;
    let mut has_effect = |node: &Expr| match &node.kind {
        Kind::Call { function, .. } if matches!(function.name, "nextval" | "next identity") => {
            calls += 1;
            false
        }
        Kind::Call { function, .. } if REPEATABLE.contains(&function.name) => false,
        Kind::SubPlan(_) | Kind::Routine { .. } => true,
        _ => node.is_volatile_node(),
    };
    let is_repeatable = !exprs.any(|expr| expr.any(&mut has_effect));
    is_repeatable.then_some(calls)
}

impl SequenceCalls {
    /// Lets an INSERT of these rows assume its epochs, if it can compute the rows again. It must
    /// then call [`Self::check_epochs`] before any effect, and `end_assumption` at its end.
    pub(crate) fn assume_epochs(&mut self, rows: &Plan) -> bool {
        if self.has_fresh_snapshot
            && !self.has_prefetched_epochs
            && self.made.is_empty()
            && self.earlier.is_empty()
            && let Some((_, values @ 1..)) = rows_and_calls(rows)
        {
            let unread = Vec::new();
            self.assumption = Assumption::Open { values, unread };
            return true;
        }
        false
    }

    /// Notes a newer version of a sequence, unless values of the assumed one await their check.
    pub(super) fn renew_version(&mut self, oid: Oid, version: Version) {
        let is_assumed = matches!(&self.assumption, Assumption::Open { unread, .. } if unread.contains(&oid));
        if !is_assumed || self.made.iter().all(|call| call.callee.sequence != oid) {
            self.versions.insert(oid, version);
        }
    }

    /// The keys of the assumed epochs.
    pub(crate) fn unread_epochs(&self) -> Vec<Bytes> {
        match &self.assumption {
            Assumption::Open { unread, .. } => unread.iter().copied().map(keys::sequence_epoch).collect(),
            Assumption::None | Assumption::Wrong => Vec::new(),
        }
    }

    /// Takes the values of those keys. Fails if the statement has taken void values.
    pub(crate) fn check_epochs(&mut self, found: &[Option<Bytes>]) -> SqlResult<()> {
        let Assumption::Open { unread, .. } = &self.assumption else {
            return Ok(());
        };
        let mut is_right = true;
        for (oid, stored) in unread.iter().zip(found) {
            let epoch = decode_epoch(stored.as_deref())?;
            if let Some(version) = self.versions.get_mut(oid).filter(|version| version.epoch < epoch) {
                version.epoch = epoch;
                // What an awaited change has yielded is newer than the snapshot.
                let is_newer = |kind| matches!(kind, CallKind::Next(of) if of > version.generation);
                self.made
                    .retain(|call| call.callee.sequence != *oid || is_newer(call.callee.kind));
                is_right = false;
            }
        }
        if is_right {
            self.assumption = Assumption::None;
            return Ok(());
        }
        // The values of the other sequences are used again.
        self.earlier = Self::after(std::mem::take(&mut self.made)).earlier;
        self.assumption = Assumption::Wrong;
        Err(SqlError::internal("the epoch of a sequence has changed"))
    }
}

impl ExecutionContext {
    /// Ends the assumption of an INSERT. Returns whether its result counts: an error before the
    /// check may be due to a void value too.
    pub(crate) async fn end_assumption(&self) -> SqlResult<bool> {
        let unread = self.sequence_calls().unread_epochs();
        let found = match unread.is_empty() {
            true => Ok(Vec::new()),
            false => self.txn.get(unread, false).await,
        };
        let mut calls = self.sequence_calls();
        let checked = found.and_then(|found| calls.check_epochs(&found));
        match std::mem::take(&mut calls.assumption) {
            Assumption::Wrong => return Ok(false),
            Assumption::None => {
                for call in &calls.made {
                    self.note_used_sequence(call.callee.sequence);
                }
            }
            // Neither a later run nor an exception handler may rely on what was not checked.
            Assumption::Open { .. } => {
                calls.made.clear();
                calls.versions.clear();
            }
        }
        checked.map(|()| true)
    }

    /// The version of a sequence at some moment since the statement began, or the assumed one.
    pub(super) async fn sequence_version(&self, sequence: &Sequence, is_ordered: bool) -> SqlResult<Version> {
        let (has_fresh_snapshot, assumed_values) = {
            let calls = self.sequence_calls();
            if let Some(known) = calls.versions.get(&sequence.oid) {
                return Ok(*known);
            }
            let values = match calls.assumption {
                Assumption::Open { values, .. } if !is_ordered => Some(values),
                _ => None,
            };
            (calls.has_fresh_snapshot, values)
        };
        // The descriptor of a pending sequence does not tell the committed generation.
        let version = if has_fresh_snapshot && self.transaction.pending_sequences.get(sequence).is_none() {
            Version {
                generation: sequence.generation,
                epoch: self.epoch(sequence, assumed_values).await?,
            }
        } else {
            let record = Record::read(&*self.session.store, sequence.oid).await?;
            record.ok_or_else(|| dropped(sequence))?.version()
        };
        self.sequence_calls().versions.insert(sequence.oid, version);
        Ok(version)
    }

    /// The epoch in the snapshot. It is assumed only if the current block has all values, because
    /// those of a new block would be valid, and computing the rows again would skip them.
    async fn epoch(&self, sequence: &Sequence, assumed_values: Option<u64>) -> SqlResult<u64> {
        let held = match assumed_values {
            Some(values) => self.session.sequences.held_epoch(sequence, values).await,
            None => None,
        };
        if let Some(epoch) = held {
            let mut calls = self.sequence_calls();
            if let Assumption::Open { unread, .. } = &mut calls.assumption {
                unread.push(sequence.oid);
                return Ok(epoch);
            }
        }
        let mut found = self
            .txn
            .get(vec![keys::sequence_epoch(sequence.oid)], false)
            .await?;
        decode_epoch(found.pop().flatten().as_deref())
    }
}
