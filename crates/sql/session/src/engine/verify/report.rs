//! What a step of the verification has found.

use bytes::Bytes;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::SqlError;
use meridian_sql_types::error::state;

use crate::engine::conflict;

/// What a finding means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An index or a constraint does not hold.
    Violation,
    /// It could not be checked this time.
    Unchecked,
    /// It can never be checked.
    Skipped,
}

/// Something that is wrong with a table, or was not checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What it means.
    pub verdict: Verdict,
    /// The kind of index or constraint, such as `foreign-key`.
    pub rule: &'static str,
    /// What was found.
    pub what: String,
    /// The key in the store; empty if it is about no single one.
    pub key: Bytes,
    /// What the snapshot has under that key.
    pub value: Option<Bytes>,
    /// The table, and the row.
    pub place: Place,
}

/// A key as users know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// `database.schema.table`
    pub table: String,
    /// The primary key, as in `(id)=(1)`. Empty if there is none.
    pub row: String,
}

/// The findings about one table.
pub(super) struct Report<'a> {
    pub(super) table: &'a Table,
    /// Of a user who may read everything.
    pub(super) env: &'a Env,
    pub(super) findings: Vec<Finding>,
}

impl Report<'_> {
    /// The row with this key.
    pub(super) fn place(&self, row: &[u8]) -> Place {
        let (table, catalog) = (self.table, &self.env.catalog);
        let schema = catalog.schema_name(table.schema);
        Place {
            table: format!("{}.{schema}.{}", self.env.context.database, table.name),
            row: conflict::row(table, row, self.env).unwrap_or_default(),
        }
    }

    /// Another row, within a sentence.
    pub(super) fn other_row(&self, row: &[u8]) -> String {
        match conflict::row(self.table, row, self.env) {
            Some(shown) => format!("the row {shown}"),
            None => "another row".to_owned(),
        }
    }

    /// `seen`: the key that is wrong, with what it holds. `row`: the key of the row.
    pub(super) fn violation(
        &mut self,
        rule: &'static str,
        what: String,
        seen: (&Bytes, Option<&Bytes>),
        row: &[u8],
    ) {
        self.findings.push(Finding {
            verdict: Verdict::Violation,
            rule,
            what,
            key: keys::across(0, self.env.catalog.database.number, seen.0),
            value: seen.1.cloned(),
            place: self.place(row),
        });
    }

    /// Says once that something is left out.
    pub(super) fn omit(&mut self, verdict: Verdict, rule: &'static str, what: String) {
        let is_same = |known: &Finding| (known.verdict, known.rule) == (verdict, rule) && known.what == what;
        if !self.findings.iter().any(is_same) {
            self.findings.push(Finding {
                verdict,
                rule,
                what,
                key: Bytes::new(),
                value: None,
                place: self.place(&[]),
            });
        }
    }

    /// Says that `subject` is left out because of an error. The message of that may show values,
    /// and a function can put anything there.
    pub(super) fn failed(&mut self, rule: &'static str, subject: &str, error: &SqlError) {
        let (verdict, why) = match error.code {
            state::FEATURE_NOT_SUPPORTED | state::INSUFFICIENT_PRIVILEGE => (
                Verdict::Skipped,
                "it calls a function that needs tables or privileges".to_owned(),
            ),
            code => (Verdict::Unchecked, format!("it fails with SQLSTATE {code}")),
        };
        self.omit(verdict, rule, format!("{subject} is not checked: {why}"));
    }
}

/// Whether the store has failed, so that the same step may succeed later.
pub(super) fn is_transient(error: &SqlError) -> bool {
    let codes = [
        state::CANNOT_CONNECT_NOW,
        state::CONNECTION_FAILURE,
        state::INSUFFICIENT_RESOURCES,
        state::SNAPSHOT_TOO_OLD,
    ];
    error.is_refusal() || codes.contains(&error.code)
}
