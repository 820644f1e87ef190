//! Remembers the user and the settings with which a transaction has written a table, for a refit.

use std::sync::Arc;

use meridian_sql_ir::expr::Env;
use meridian_sql_types::Context;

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
pub(crate) enum Drift {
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
    pub(crate) drift: Drift,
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
    pub(crate) fn restored(&self, present: &Env) -> Env {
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
