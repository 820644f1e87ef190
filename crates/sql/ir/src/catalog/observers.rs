//! Finds the routines that can tell which rows their calling statement has written so far.
//!
//! Such a statement writes row by row, with a round trip for each new unique key. But routines are
//! volatile by default, and many only compute a value, such as the default of a key. A body is
//! bound only when it runs, so the decision rests on its words: a routine cannot use a table
//! without naming it, or a routine that does. A word that merely looks like a name costs only time.

use std::collections::BTreeSet;

use meridian_sql_types::Oid;
use meridian_sql_types::types::text::truncate_name;

use super::{Catalog, Object, Routine};
use crate::expr::{Expr, Kind};
use crate::function::Volatility;

/// The functions whose results tell which row has last drawn from a sequence.
pub const SEQUENCE_READERS: [&str; 2] = ["currval", "lastval"];

/// The words with which a body runs a statement that it does not spell out.
pub(super) const DYNAMIC_SQL: [&str; 3] = ["execute", "ts_stat", "ts_rewrite"];

impl Catalog {
    /// Whether a routine may see, or change, the rows that its calling statement has written.
    pub fn observes_writes(&self, routine: &Routine) -> bool {
        let mut search = Search {
            catalog: self,
            waiting: vec![(routine, false)],
            seen: BTreeSet::new(),
            has_implicit_calls: false,
        };
        while let Some((next, is_below_volatile)) = search.waiting.pop() {
            let sees_writes = is_below_volatile || next.volatility == Volatility::Volatile;
            if search.seen.insert((next.oid, sees_writes)) && search.visit(next, sees_writes) {
                return true;
            }
        }
        false
    }

    /// Whether an expression calls a routine that [observes writes](Self::observes_writes).
    pub fn calls_observer(&self, expr: &Expr) -> bool {
        expr.any(&mut |node| matches!(&node.kind, Kind::Routine { callee, .. } if self.observes_writes(&callee.routine)))
    }
}

impl Routine {
    /// Whether its body names one of the [`SEQUENCE_READERS`].
    pub fn reads_sequences(&self) -> bool {
        let mut words = self.texts().flat_map(words);
        words.any(|word| {
            SEQUENCE_READERS
                .iter()
                .any(|name| name.eq_ignore_ascii_case(word))
        })
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &str> {
        self.definitions().chain([&self.body]).map(String::as_str)
    }
}

/// A search through the routines that one routine may call.
struct Search<'c> {
    catalog: &'c Catalog,
    /// Each with whether its caller sees the latest writes, as then even a stable one does.
    waiting: Vec<(&'c Routine, bool)>,
    seen: BTreeSet<(Oid, bool)>,
    has_implicit_calls: bool,
}

impl Search<'_> {
    /// Queues what a routine may call. Returns whether the routine itself observes writes.
    fn visit(&mut self, routine: &Routine, sees_writes: bool) -> bool {
        let catalog = self.catalog;
        let supports = routine.supports().filter_map(|oid| catalog.routine(oid));
        self.waiting.extend(supports.map(|found| (&**found, sees_writes)));
        routine.texts().for_each(|text| self.add_calls(text, sees_writes));
        if !sees_writes {
            return false;
        }
        self.add_implicit_calls();
        routine.reads_sequences() || routine.texts().any(|text| self.may_use_tables(text))
    }

    fn add_calls(&mut self, text: &str, sees_writes: bool) {
        for name in names(text) {
            self.waiting.extend(
                self.catalog
                    .routines_named(&name)
                    .map(|found| (&**found, sees_writes)),
            );
        }
    }

    /// Operators, casts and the constraints of domains call routines that a body does not name.
    fn add_implicit_calls(&mut self) {
        if std::mem::replace(&mut self.has_implicit_calls, true) {
            return;
        }
        let catalog = self.catalog;
        for routine in catalog.routines().filter(|routine| routine.notation.is_some()) {
            self.waiting.push((routine, true));
        }
        for check in catalog.user_types().flat_map(|ty| ty.checks()) {
            self.add_calls(&check.condition, true);
        }
    }

    fn may_use_tables(&self, text: &str) -> bool {
        let has_escaped_name = text.contains("\"\"") || text.contains("&\"");
        has_escaped_name
            || names(text).any(|name| DYNAMIC_SQL.contains(&name.as_str()) || self.is_table(&name))
    }

    /// Whether a table or view of any schema has this name.
    fn is_table(&self, name: &str) -> bool {
        let named = self.catalog.relations_named(name).into_iter();
        named
            .filter_map(|oid| self.catalog.object(oid))
            .any(|object| matches!(**object, Object::Table(_) | Object::View(_)))
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let is_separator = |c: char| c.is_ascii() && !c.is_ascii_alphanumeric() && !matches!(c, '_' | '$');
    text.split(is_separator).filter(|word| !word.is_empty())
}

/// All that could be an identifier in a text, quoted or not.
pub fn names(text: &str) -> impl Iterator<Item = String> {
    let quoted = text.split('"').skip(1).map(|name| truncate_name(name).to_owned());
    quoted.chain(words(text).map(|word| truncate_name(word).to_ascii_lowercase()))
}
