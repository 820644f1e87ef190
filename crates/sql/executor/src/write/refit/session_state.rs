//! Keeps a refit independent of what the session has set since it wrote its rows.
//!
//! The refit of a table runs with the user and the settings of its first written row. If later rows
//! had others, it refuses the rules whose results may depend on the difference.

use std::sync::Arc;

use meridian_sql_ir::catalog::{ForeignKey, Table};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_types::Context;

use super::Refit;
use crate::foreign_keys::resolve;
use crate::key_types::KeyTypes;

/// The settings that built-in functions follow, apart from those on which plans depend.
const READ_BY_FUNCTIONS: [&str; 8] = [
    "default_text_search_config",
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    "pg_trgm.similarity_threshold",
    "pg_trgm.strict_word_similarity_threshold",
    "pg_trgm.word_similarity_threshold",
    "timezone_abbreviations",
];
/// No budget counts the text of a statement that has ended, so a longer one is not kept.
const KEPT_QUERY_BYTES: usize = 8 << 10;

/// How the session has changed between the writes of a table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Drift {
    None,
    /// Only an expression that asks for a setting can tell, as with a custom one or a timeout.
    /// Another user counts as this too, because the rules run as the table's owner.
    Variables,
    /// Casts, built-in functions or foreign keys may work in another way.
    Behavior,
}

/// The state of a session at its writes of one table.
#[derive(Clone)]
pub(crate) struct WrittenIn {
    first: Arc<Context>,
    pub(super) drift: Drift,
}

impl WrittenIn {
    pub(crate) fn new(context: &Arc<Context>) -> Self {
        let first = match &context.query {
            Some(text) if text.len() > KEPT_QUERY_BYTES => Arc::new(Context {
                query: None,
                ..Context::clone(context)
            }),
            _ => context.clone(),
        };
        Self {
            first,
            drift: Drift::None,
        }
    }

    /// Records a write in this context.
    pub(crate) fn note(&mut self, context: &Context) {
        if self.drift == Drift::Behavior || context.has_state_of(&self.first) {
            return;
        }
        let (first, now) = (&self.first.settings, &context.settings);
        let behaves_alike = first.generation() == now.generation()
            && READ_BY_FUNCTIONS
                .iter()
                .all(|name| first.text(name) == now.text(name));
        self.drift = if behaves_alike {
            Drift::Variables
        } else {
            Drift::Behavior
        };
    }

    /// The environment of the refit. It enforces foreign keys unless all writes may skip them.
    pub(super) fn restored(&self, present: &Env) -> Env {
        let mut context = Context {
            roles: present.context.roles.clone(),
            requests: Arc::default(),
            ..Context::clone(&self.first)
        };
        if self.drift == Drift::Behavior {
            context.settings.publish("session_replication_role", "origin");
        }
        Env::new(Arc::new(context), present.catalog.clone())
    }
}

impl Drift {
    /// Whether a value may depend on it. Routines that are declared immutable often follow the time
    /// zone, and the text of a float or a `bytea` counts as immutable although a setting shapes it.
    fn may_change(self, expr: &Expr) -> bool {
        expr.any(&mut |node| match (self, &node.kind) {
            (Self::Variables, Kind::Call { function, .. }) => function.name == "current_setting",
            (Self::Behavior, Kind::Routine { .. }) => true,
            (Self::Behavior, Kind::Cast { input, .. }) if node.ty.oid.is_text() => !input.ty.oid.is_text(),
            (Self::Variables, Kind::Routine { .. }) | (Self::Behavior, _) => {
                node.own_volatility() != Volatility::Immutable
            }
            _ => false,
        })
    }
}

impl Refit<'_> {
    /// Whether a new check, index or foreign key may have other results after this drift.
    pub(super) fn may_notice(&self, drift: Drift) -> bool {
        let (table, rules, catalog) = (&*self.writer.table, &self.writer.rules, &self.writer.env.catalog);
        let mut indexes = table.indexes.iter().zip(&rules.indexes);
        let own_keys = table.foreign_keys.iter().map(|key| (table, key));
        let converts = |(child, key): (&Table, &ForeignKey)| {
            let parent = catalog.table(key.to);
            resolve(self.earlier, (child.oid, key.oid)).is_none()
                && parent.is_some_and(|parent| KeyTypes::new(child, parent, key).reads_session())
        };
        rules
            .checks
            .iter()
            .any(|(_, condition)| drift.may_change(condition))
            || indexes.any(|(index, (keys, predicate))| {
                self.is_new(index) && keys.iter().chain(predicate).any(|expr| drift.may_change(expr))
            })
            || drift == Drift::Behavior && own_keys.chain(catalog.references_to(table.oid)).any(converts)
    }
}
