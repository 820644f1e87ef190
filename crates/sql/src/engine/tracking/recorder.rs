//! Counts the calls of one session in the entries of its node.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_parser::ast::Statement as Tree;
use meridian_sql_types::session::Statement;
use meridian_sql_types::{Context, Oid};

use super::counters::Counters;
use super::table::{Handle, Key, Table};
use crate::engine::lock;
use crate::syntax;

/// The limit of entries that a session finds without the lock of the table.
const MAX_HANDLES: usize = 256;
/// The plan of an entry is taken again after this time, or when the catalog has changed.
const PLAN_AGE_MICROS: i64 = 60_000_000;

/// A call that has succeeded.
pub(super) struct Sample {
    pub(super) micros: i64,
    pub(super) rows: u64,
    /// When it ended.
    pub(super) at: i64,
    /// The version of the catalog, if it has made a new plan.
    pub(super) planned_for: Option<u64>,
    /// The part of its time that the plan took, if that is tracked.
    pub(super) planning_micros: Option<u64>,
}

pub(super) struct Recorder {
    table: Arc<Table>,
    database: Oid,
    is_top_level: bool,
    /// By query id, because a simple query is parsed again each time. With the user who ran it
    /// last.
    handles: BTreeMap<i64, (String, Handle)>,
}

impl Recorder {
    pub(super) fn new(table: Arc<Table>, database: Oid, is_top_level: bool) -> Self {
        Self {
            table,
            database,
            is_top_level,
            handles: BTreeMap::new(),
        }
    }

    fn key(&self, context: &Context, statement: &Statement) -> Key {
        Key {
            query_id: syntax::query_id(statement),
            database: self.database.0,
            is_top_level: self.is_top_level,
            user: context.user.clone(),
        }
    }

    /// Counts a call for the current user. Returns whether [`Self::keep_plan`] should follow.
    pub(super) fn record(&mut self, context: &Context, statement: &Statement, sample: &Sample) -> bool {
        let id = syntax::query_id(statement);
        if id == 0 {
            return false;
        }
        let known = self.handles.get(&id).filter(|(user, _)| *user == context.user);
        let is_due = match known.and_then(|(_, handle)| count(handle, sample)) {
            Some(is_due) => is_due,
            None => self.record_first(context, statement, sample),
        };
        is_due && matches!(syntax::tree(statement), Some(Tree::Dml(_)))
    }

    fn record_first(&mut self, context: &Context, statement: &Statement, sample: &Sample) -> bool {
        let key = self.key(context, statement);
        let (id, text) = (key.query_id, || syntax::normalized(statement));
        let handle = self.table.entry(key, context.login_user(), &context.roles, text);
        // If it is gone already, the call came just before a reset.
        let is_due = count(&handle, sample).unwrap_or(false);
        if self.handles.len() >= MAX_HANDLES {
            self.handles.clear();
        }
        self.handles.insert(id, (context.user.clone(), handle));
        is_due
    }

    pub(super) fn keep_plan(&self, context: &Context, statement: &Statement, plan: Option<String>) {
        self.table.keep_plan(&self.key(context, statement), plan);
    }
}

/// Counts a call, and returns whether the plan is due. `None`: the entry was removed.
fn count(handle: &Handle, sample: &Sample) -> Option<bool> {
    let mut live = lock(handle);
    if live.is_removed {
        return None;
    }
    let mut micros = sample.micros.unsigned_abs();
    if let Some(planning) = sample.planning_micros {
        live.planning.add(&Counters::of_call(planning, 0));
        micros = micros.saturating_sub(planning);
    }
    live.counters.add(&Counters::of_call(micros, sample.rows));
    live.usage += 1.0;
    let (at, known) = live.explained.unwrap_or_default();
    let version = sample.planned_for.unwrap_or(known);
    let is_due = live.explained.is_none() || version != known || sample.at - at >= PLAN_AGE_MICROS;
    if is_due {
        live.explained = Some((sample.at, version));
    }
    Some(is_due)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_taken_at_first_after_ddl_and_once_a_minute() {
        let (context, table) = (Context::default(), Arc::new(Table::new(&[], 0)));
        let mut recorder = Recorder::new(table.clone(), Oid(5), true);
        let mut is_due = |text: &str, seconds: i64, planned_for: Option<u64>| {
            let sample = Sample {
                micros: 1,
                rows: 1,
                at: seconds * 1_000_000,
                planned_for,
                planning_micros: None,
            };
            recorder.record(&context, &syntax::parse(text).unwrap()[0], &sample)
        };
        assert!(is_due("select 1", 0, Some(3)));
        assert!(!is_due("select 2", 1, Some(3)));
        assert!(is_due("select 3", 2, Some(4)));
        assert!(!is_due("select 4", 61, None));
        assert!(is_due("select 5", 62, None));
        assert!(!is_due("commit", 62, None));
        table.reset(0, |_| true);
        assert!(is_due("select 6", 63, None));
        let entries = table.entries();
        assert_eq!(
            (entries.len(), entries[0].counters.calls, &*entries[0].text),
            (1, 1, "select $1")
        );
    }
}
