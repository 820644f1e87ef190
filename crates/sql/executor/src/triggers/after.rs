//! The events of AFTER triggers, which wait for the end of their statement, and its transition
//! tables. Both spill.
//!
//! As in PostgreSQL 18, a trigger runs as the user who has queued its event. Otherwise code that
//! runs as its owner could leave an event behind, and get the privileges of its caller.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_sql_ir::catalog::{Event, Object, Timing};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::logical::{CteId, TransitionTables};
use meridian_sql_types::error::state::INSUFFICIENT_PRIVILEGE;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use parking_lot::Mutex;

use super::{TriggerCall, Triggers};
use crate::locks::{Place, Step};
use crate::spill::{SharedRows, Spool};
use crate::{Acting, CheckKind, Checks, ExecutionContext, PendingCheck, Rows, pace};

/// What the triggers of one statement have left for its end.
#[derive(Default)]
pub(crate) struct AfterEvents(Mutex<Option<Box<State>>>);

#[derive(Default)]
struct State {
    queue: Checks,
    /// The BEFORE STATEMENT triggers that have fired.
    begun: BTreeSet<(Oid, Event)>,
    /// An AFTER STATEMENT trigger fires only at the last of its positions in the queue.
    last: BTreeMap<(Oid, Event), usize>,
    /// The old and the new rows, by table.
    captured: BTreeMap<(Oid, Event), [Spool; 2]>,
}

/// The same rows once they are complete.
type Captured = BTreeMap<(Oid, Event), [Arc<SharedRows>; 2]>;

/// The transition tables of one call.
pub(crate) struct TransitionRows {
    pub(super) tables: TransitionTables,
    /// `None`: the statement has changed no row.
    rows: Option<[Arc<SharedRows>; 2]>,
}

impl TransitionRows {
    /// The rows of the table with this id, if it is that of a transition table.
    pub(crate) fn scan(&self, id: CteId) -> Option<Rows<'static>> {
        let position = TransitionTables::IDS.iter().position(|known| *known == id)?;
        Some(match self.rows.as_ref().and_then(|rows| rows.get(position)) {
            Some(rows) => rows.clone().rows(),
            None => Box::pin(futures::stream::empty()),
        })
    }
}

impl AfterEvents {
    /// Notes that a BEFORE STATEMENT trigger fires. Returns whether it is the first time.
    pub(super) fn begins(&self, trigger: Oid, event: Event) -> bool {
        self.0
            .lock()
            .get_or_insert_default()
            .begun
            .insert((trigger, event))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_none()
    }
}

/// An event as the queues keep it: the command, the acting user, whether that is fixed and whether
/// it is restricted, and then the old row and the new one, if it has them.
fn queued(
    of: &Triggers,
    trigger: Oid,
    event: Event,
    rows: [Option<&[Datum]>; 2],
    place: Place,
) -> PendingCheck {
    let context = &of.env.context;
    let head = [
        Datum::Int4(event as i32),
        Datum::text(context.user.as_str()),
        Datum::Bool(context.is_definer),
        Datum::Bool(context.is_restricted),
    ];
    let mut values = Vec::with_capacity(head.len() + rows.iter().flatten().count() * of.table.columns.len());
    values.extend(head);
    for row in rows.into_iter().flatten() {
        of.add_visible(row, &mut values);
    }
    PendingCheck {
        place,
        ..PendingCheck::new(CheckKind::Trigger, (of.relation.oid(), trigger), values)
    }
}

/// The reverse. `None`: its trigger was dropped.
pub(super) fn dequeued<'a>(
    check: &PendingCheck,
    env: &'a Arc<Env>,
) -> SqlResult<Option<(TriggerCall<'a>, Acting)>> {
    let damaged = || SqlError::internal("the event of a trigger is damaged");
    let (CheckKind::Trigger, (table, key)) = (check.kind, &check.id) else {
        return Err(damaged());
    };
    let relation = env.catalog.object(*table);
    let Some((relation, trigger)) = relation.and_then(|found| Some((found, found.trigger(*key)?))) else {
        return Ok(None);
    };
    let [
        Datum::Int4(code),
        Datum::Text(user),
        Datum::Bool(is_definer),
        Datum::Bool(is_restricted),
        rows @ ..,
    ] = check.values.as_slice()
    else {
        return Err(damaged());
    };
    let event = Event::ALL
        .into_iter()
        .find(|event| *event as i32 == *code)
        .ok_or_else(damaged)?;
    let (old, new) = match event {
        _ if !trigger.is_for_rows => (None, None),
        Event::Update => {
            let (old, new) = rows.split_at(rows.len() / 2);
            (Some(old.to_vec()), Some(new.to_vec()))
        }
        Event::Insert => (None, Some(rows.to_vec())),
        Event::Delete | Event::Truncate => (Some(rows.to_vec()), None),
    };
    let now = &env.context;
    let acting =
        if (&**user, *is_definer, *is_restricted) == (now.user.as_str(), now.is_definer, now.is_restricted) {
            Acting::caller(env.clone())
        } else {
            Acting::user(user, *is_restricted, env)
        };
    let call = TriggerCall {
        relation,
        trigger,
        event,
        old,
        new,
    };
    Ok(Some((call, acting)))
}

impl Triggers {
    /// Queues AFTER ROW for a row that is written. [`ExecutionContext::flush_spilled`] must follow
    /// soon.
    pub(crate) async fn after_row(
        &self,
        run: &ExecutionContext,
        event: Event,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
        place: Place,
    ) -> SqlResult<()> {
        self.capture(run, event, [old, new])?;
        for armed in &self.armed {
            if let Some(trigger) = self.for_row(*armed, Timing::After, event)
                && self.applies(run, trigger, old, new).await?
            {
                let mut state = run.after_events.0.lock();
                let queue = &mut state.get_or_insert_default().queue;
                queue.push(queued(self, trigger.oid, event, [old, new], place));
                queue.limit(run, &self.env)?;
            }
        }
        Ok(())
    }

    /// Keeps the rows that a trigger wants in a transition table.
    pub(crate) fn capture(
        &self,
        run: &ExecutionContext,
        event: Event,
        rows: [Option<&[Datum]>; 2],
    ) -> SqlResult<()> {
        let own = || self.all().filter(|(_, armed)| *armed == event);
        let wanted = [
            own().any(|(trigger, _)| trigger.old_table.is_some()),
            own().any(|(trigger, _)| trigger.new_table.is_some()),
        ];
        if !wanted.contains(&true) {
            return Ok(());
        }
        let mut state = run.after_events.0.lock();
        let captured = state
            .get_or_insert_default()
            .captured
            .entry((self.table.oid, event));
        let spools = captured.or_insert_with(|| [Spool::new(run), Spool::new(run)]);
        for ((spool, row), is_wanted) in spools.iter_mut().zip(rows).zip(wanted) {
            if let Some(row) = row.filter(|_| is_wanted) {
                spool.push(self.visible(row), run, &self.env)?;
            }
        }
        Ok(())
    }

    /// Queues AFTER STATEMENT, for the commands in the reverse order of BEFORE STATEMENT.
    pub(crate) async fn end(&self, run: &ExecutionContext) -> SqlResult<()> {
        let mut triggers = self.for_statement(Timing::After);
        triggers.sort_by_key(|(_, event)| Reverse(self.armed.iter().position(|(_, armed)| armed == event)));
        for (trigger, event) in triggers {
            if self.applies(run, trigger, None, None).await? {
                let mut state = run.after_events.0.lock();
                let State { queue, last, .. } = &mut **state.get_or_insert_default();
                last.insert((trigger.oid, event), queue.len());
                queue.push(queued(self, trigger.oid, event, [None; 2], run.turns.next()));
            }
        }
        Ok(())
    }
}

fn transition_rows(call: &TriggerCall<'_>, captured: &Captured) -> Option<Arc<TransitionRows>> {
    let names = [call.trigger.old_table.clone(), call.trigger.new_table.clone()];
    let relation: &Arc<Object> = names.iter().any(Option::is_some).then_some(call.relation)?;
    Some(Arc::new(TransitionRows {
        rows: captured.get(&(relation.oid(), call.event)).cloned(),
        tables: TransitionTables {
            relation: relation.clone(),
            names,
        },
    }))
}

impl ExecutionContext {
    /// Fires the AFTER triggers of the statement, or defers them, unless a COPY goes on.
    pub(crate) async fn fire_after(&self, env: &Arc<Env>) -> SqlResult<()> {
        if self.postponed.lock().is_some() {
            return Ok(());
        }
        let Some(state) = self.after_events.0.lock().take() else {
            return Ok(());
        };
        let mut captured = Captured::new();
        for (id, [old, new]) in state.captured {
            captured.insert(id, [old.share().await?, new.share().await?]);
        }
        let (mut chunks, mut positions) = (state.queue.into_chunks(), 0..);
        while let Some(checks) = chunks.next().await? {
            let mut events = Vec::from_iter(checks.into_iter().zip(&mut positions));
            if self.locking.locks_writes {
                events.sort_by_key(|(check, _)| check.place);
            }
            for (check, position) in events {
                pace(1).await;
                if self.transaction.constraints.lock().defers(&check, &env.catalog) {
                    // A subscription defers all that it can.
                    if env.context.is_restricted && !self.is_subscriber {
                        let what = "cannot fire deferred trigger within security-restricted operation";
                        return Err(SqlError::new(INSUFFICIENT_PRIVILEGE, what));
                    }
                    let mut deferred = self.transaction.deferred.lock();
                    deferred.push(self.with_deferred_place(check));
                    deferred.limit(self, env)?;
                } else if let Some((call, acting)) = dequeued(&check, env)?
                    && state
                        .last
                        .get(&(call.trigger.oid, call.event))
                        .is_none_or(|last| *last == position)
                {
                    self.reach_turn((check.place, Step::of_trigger(&call.trigger.name)));
                    let transition = transition_rows(&call, &captured);
                    self.call_trigger(call, transition, &acting).await?;
                }
            }
            self.flush_spilled().await?;
        }
        Ok(())
    }
}
