//! The events of deferred constraint triggers. They wait among the deferred checks.
//!
//! A check may run twice, but a trigger must not. And a rollback to a savepoint makes those events
//! wait again that have fired since. So firing removes nothing from the queue, but appends a mark,
//! which a rollback cuts off like any other entry.

use std::sync::Arc;

use meridian_sql_ir::expr::Env;
use meridian_sql_types::{Oid, SqlResult};

use super::after::dequeued;
use crate::locks::Step;
use crate::{CheckKind, Checks, ConstraintModes, ExecutionContext, PendingCheck, pace};

/// A table and its trigger.
type TriggerId = (Oid, Oid);

/// For each trigger the positions in a queue at which its events began to wait, and those of its
/// marks. They alternate, so it has waiting events if their number is odd.
#[derive(Clone, Default)]
pub(crate) struct EventLog(Vec<(TriggerId, Vec<usize>)>);

impl EventLog {
    /// Notes an entry of the queue. A mark is an event without values.
    pub(crate) fn note(&mut self, check: &PendingCheck, position: impl FnOnce() -> usize) {
        let (CheckKind::Trigger, values) = (check.kind, &check.values) else {
            return;
        };
        match self.0.iter_mut().find(|(id, _)| *id == check.id) {
            Some((_, turns)) if turns.len().is_multiple_of(2) != values.is_empty() => turns.push(position()),
            Some(_) => {}
            None => self.0.push((check.id, vec![position()])),
        }
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        for (_, turns) in &mut self.0 {
            turns.truncate(turns.partition_point(|position| *position < len));
        }
    }

    /// The triggers whose events wait, each with the position of the first.
    fn waiting(&self) -> impl Iterator<Item = (TriggerId, usize)> {
        let odd = self.0.iter().filter(|(_, turns)| !turns.len().is_multiple_of(2));
        odd.filter_map(|(id, turns)| Some((*id, *turns.last()?)))
    }

    /// Whether an entry at this position is a mark, or an event that has fired.
    pub(crate) fn is_spent(&self, check: &PendingCheck, position: usize) -> bool {
        check.kind == CheckKind::Trigger
            && !self
                .waiting()
                .any(|(id, first)| id == check.id && first <= position)
    }
}

impl Checks {
    /// The tables that have events of triggers waiting.
    pub fn triggered_tables(&self) -> impl Iterator<Item = Oid> {
        self.events.waiting().map(|((table, _), _)| table)
    }
}

fn mark(id: TriggerId) -> PendingCheck {
    PendingCheck::new(CheckKind::Trigger, id, Vec::new())
}

impl ExecutionContext {
    /// Fires the events that these modes no longer defer, or at the commit all, and then those that
    /// they cause. The checks run afterwards, but their rows are locked in turn with the triggers.
    pub async fn fire_deferred(&self, modes: Option<&ConstraintModes>, env: &Arc<Env>) -> SqlResult<()> {
        let is_due = |id| modes.is_none_or(|modes| !modes.defers(&mark(id), &env.catalog));
        let (mut unseen, mut needed) = (0, self.next_wanted());
        if self.locking.locks_writes {
            // The other checks follow all triggers, and an update moves no check to a later turn.
            self.leave_order();
        }
        loop {
            let (due, start, queue) = {
                let mut deferred = self.transaction.deferred.lock();
                let due: Vec<_> = deferred.events.waiting().filter(|(id, _)| is_due(*id)).collect();
                let Some(first) = due.iter().map(|(_, first)| *first).min() else {
                    break;
                };
                let (start, queue) = deferred.since(if self.locking.locks_writes { unseen } else { first });
                unseen = deferred.len();
                due.iter().for_each(|(id, _)| deferred.push(mark(*id)));
                (due, start, queue)
            };
            let (mut chunks, mut positions) = (queue.into_chunks(), start..);
            while let Some(checks) = chunks.next().await? {
                if self.locking.locks_writes {
                    let references = checks
                        .iter()
                        .filter(|it| it.kind == CheckKind::Parent && is_due(it.id));
                    self.want_parents(references.cloned().collect(), env).await?;
                }
                for (check, position) in checks.into_iter().zip(&mut positions) {
                    pace(1).await;
                    if due
                        .iter()
                        .any(|(id, first)| *id == check.id && *first <= position)
                        && let Some((call, acting)) = dequeued(&check, env)?
                    {
                        self.reach_turn((check.place, Step::of_trigger(&call.trigger.name)));
                        let own = self.next_wanted();
                        self.call_trigger(call, None, &acting).await?;
                        if self.lacks_wanted(own) {
                            needed = self.next_wanted();
                        }
                    }
                }
            }
        }
        // A row that no trigger's lock follows is not worth a request, since the commit checks it.
        self.forget_wanted(needed);
        Ok(())
    }
}
