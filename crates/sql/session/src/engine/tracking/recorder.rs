//! Counts the calls of one session in the entries of its node.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_monitor::statement_table::{Handle, Sample, StatementKey, StatementTable, count};
use meridian_sql_parser::ast::Statement as Tree;
use meridian_sql_types::session::Statement;
use meridian_sql_types::{Context, Oid};

use crate::syntax;

/// The limit of entries that a session finds without the lock of the table.
const MAX_HANDLES: usize = 256;

pub(in crate::engine) struct Recorder {
    table: Arc<StatementTable>,
    database: Oid,
    is_top_level: bool,
    /// By query id, because a simple query is parsed again each time. With the user who ran it
    /// last.
    handles: BTreeMap<i64, (String, Handle)>,
}

impl Recorder {
    pub(super) fn new(table: Arc<StatementTable>, database: Oid, is_top_level: bool) -> Self {
        Self {
            table,
            database,
            is_top_level,
            handles: BTreeMap::new(),
        }
    }

    fn key(&self, context: &Context, statement: &Statement) -> StatementKey {
        StatementKey {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_taken_at_first_after_ddl_and_once_a_minute() {
        let (context, table) = (Context::default(), Arc::new(StatementTable::new(&[], 0)));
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
