//! Applies row filters and column lists when events are read.
//!
//! Writers record whole rows, and put each publication's selection into its label. So a filter
//! costs them no evaluation, and a change of it reaches their earlier rows like any other.

use std::sync::Arc;

use meridian_sql_types::{SqlError, SqlResult};
use serde::{Deserialize, Serialize};

use super::decode::{Change, Relation, Value};
use crate::catalog::{RowFilter, Selection, Table};

/// A [`Selection`] in a label. Records know columns only by their names.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Selected {
    /// The column list, or nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    columns: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    filter: Option<RowFilter>,
    /// The recorded column for each input of the filter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    inputs: Vec<String>,
}

impl Selected {
    pub(super) fn encode(selection: &Selection, sent: &Table) -> SqlResult<Vec<u8>> {
        let selected = Self {
            columns: Selection::names(sent, selection.columns.iter().copied())?,
            filter: selection.filter.clone(),
            inputs: Selection::names(sent, selection.filtered_columns())?,
        };
        serde_json::to_vec(&selected).map_err(|error| SqlError::internal(error.to_string()))
    }

    /// Whether its names mean the same columns in an older record as in the `present` table. A
    /// rename may have passed a name to another column, but moves none.
    pub(super) fn fits(&self, recorded: &[String], present: &[String]) -> bool {
        let mut names = self.columns.iter().chain(&self.inputs);
        names.all(|name| recorded.iter().zip(present).any(|pair| pair == (name, name)))
    }

    pub(super) fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// For each column of a relation, whether it is sent.
    pub(super) fn sent_columns(&self, relation: &Relation) -> Vec<bool> {
        let is_sent = |name| self.columns.is_empty() || self.columns.contains(name);
        relation.columns.iter().map(|it| is_sent(&it.name)).collect()
    }

    /// Its filter for the rows of a record. `Some(None)`: it has none. `None`: it does not fit.
    pub(super) fn into_filter(self, recorded: &Relation) -> Option<Option<Arc<Filter>>> {
        let Some(rule) = self.filter else {
            return Some(None);
        };
        let position = |name: &String| recorded.columns.iter().position(|it| it.name == *name);
        let inputs = self.inputs.iter().map(position).collect::<Option<_>>()?;
        Some(Some(Arc::new(Filter { rule, inputs })))
    }
}

/// A row filter, and the position of each of its inputs in the recorded rows.
#[derive(Debug, PartialEq)]
pub(super) struct Filter {
    rule: RowFilter,
    inputs: Vec<usize>,
}

/// A change that is sent only as far as its rows pass one of some filters.
#[derive(Clone, Debug, PartialEq)]
pub struct Filtered {
    pub(super) change: Change,
    pub(super) filters: Vec<Arc<Filter>>,
    /// Its one or two rows as they were recorded, the old one first.
    pub(super) rows: Vec<Vec<Value>>,
}

impl Filtered {
    /// What is sent. `passes` evaluates a filter for the values of its inputs.
    ///
    /// A subscriber has only the rows that pass. So an update that takes a row in or out becomes an
    /// insert or a delete.
    pub fn decide(
        self,
        mut passes: impl FnMut(&RowFilter, &[&Value]) -> SqlResult<bool>,
    ) -> SqlResult<Option<Change>> {
        let mut verdicts = Vec::new();
        for row in &self.rows {
            let mut is_wanted = false;
            for filter in &self.filters {
                let inputs = Vec::from_iter(filter.inputs.iter().map(|at| &row[*at]));
                is_wanted = is_wanted || passes(&filter.rule, &inputs)?;
            }
            verdicts.push(is_wanted);
        }
        Ok(match (self.change, &verdicts[..]) {
            (Change::Update { relation, new, .. }, [false, true]) => Some(Change::Insert { relation, new }),
            (Change::Update { relation, old, .. }, [true, false]) => {
                old.map(|old| Change::Delete { relation, old })
            }
            (change, verdicts) => verdicts.contains(&true).then_some(change),
        })
    }
}
