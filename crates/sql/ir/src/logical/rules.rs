//! Which columns the change of a row depends on. Large values of the others need not be read.

use super::TableRules;
use crate::catalog::{Event, Table, Trigger};
use crate::expr::{Expr, Kind};

impl TableRules {
    /// Whether an UPDATE that assigns the columns at these positions gives this one a new value.
    pub fn changes(&self, assigned: &[usize], position: usize) -> bool {
        assigned.contains(&position) || self.generated.iter().any(|(at, _)| *at == position)
    }

    /// Removes the checks of domains for the columns that an UPDATE with this SET leaves alone.
    /// Their values may be older than a constraint that is NOT VALID.
    pub fn skip_unchanged_domains(&mut self, set: &[(usize, Expr)]) {
        let is_changed = |position: &usize| set.iter().chain(&self.generated).any(|(at, _)| at == position);
        self.checks
            .retain(|(name, condition)| !name.is_empty() || condition.columns().iter().any(is_changed));
    }

    /// Removes the generated columns that call routines, and whose inputs this SET leaves alone.
    pub fn skip_unchanged_generated(&mut self, set: &[(usize, Expr)]) {
        let is_assigned = |position: &usize| set.iter().any(|(at, _)| at == position);
        self.generated.retain(|(at, value)| {
            !value.can_wait() || is_assigned(at) || value.columns().iter().any(is_assigned)
        });
    }

    /// Whether the key or the predicate of an index calls a routine.
    pub fn indexes_call_routines(&self) -> bool {
        (1..self.indexes.len()).any(|index| self.index_exprs(index).any(Expr::can_wait))
    }

    /// The CHECK constraints, those of domains, and WHEN of triggers.
    pub fn conditions(&self) -> impl Iterator<Item = &Expr> {
        let checks = self.checks.iter().map(|(_, condition)| condition);
        checks.chain(self.trigger_conditions.iter().map(|(_, condition)| condition))
    }

    /// Whether an UPDATE of these columns may change a row's entry in the index at this position.
    pub fn changes_entry(&self, table: &Table, assigned: &[usize], index: usize) -> bool {
        let mut is_changed =
            |node: &Expr| matches!(node.kind, Kind::Column(at) if self.changes(assigned, at));
        // Every entry has the primary key.
        let mut changes_key = |index: usize| {
            self.index_exprs(index).any(|expr| match expr.kind {
                Kind::Column(_) => is_changed(expr),
                _ => expr.any(&mut is_changed),
            })
        };
        changes_key(0)
            || index > 0 && changes_key(index)
            || stored_positions(table, index).any(|at| self.changes(assigned, at))
    }

    /// The positions of the unique indexes in which it may change a row's entry.
    pub fn changed_unique_indexes(&self, table: &Table, assigned: &[usize]) -> Vec<usize> {
        let unique = (0..).zip(&table.indexes).filter(|(_, index)| index.is_unique);
        let positions = unique.map(|(position, _)| position);
        positions
            .filter(|position| self.changes_entry(table, assigned, *position))
            .collect()
    }

    /// Whether writers record the rows of this command, if only as spare records.
    pub fn records(&self, command: Event) -> bool {
        let published = self.published.as_ref();
        published.is_some_and(|published| published.can_send(command))
    }

    /// Whether a publication sends them.
    pub fn publishes(&self, command: Event) -> bool {
        let published = self.published.as_ref();
        published.is_some_and(|published| published.includes(command))
    }

    /// The positions of the columns from which the entries of the index at this position are made.
    pub fn entry_columns(&self, table: &Table, index: usize) -> Vec<usize> {
        let keys = self.index_exprs(index).flat_map(Expr::columns);
        keys.chain(stored_positions(table, index)).collect()
    }

    /// The positions of the old row's columns that are needed for constraints, indexes and events.
    /// `assigned`: those to which an UPDATE gives values; `None` for DELETE.
    pub fn needed_columns(&self, table: &Table, assigned: Option<&[usize]>) -> Vec<usize> {
        // A partition may have further rules, and a row may move to another.
        if table.is_partitioned() || table.triggers.iter().any(Trigger::sees_rows) {
            return (0..table.columns.len()).collect();
        }
        let mut needed = Vec::new();
        if let Some(published) = &self.published {
            // An update of a unique key may be recorded as a delete and an insert.
            let may_split = assigned.is_some_and(|set| !self.changed_unique_indexes(table, set).is_empty());
            let recorded = published
                .columns
                .iter()
                .filter(|column| may_split || column.is_key);
            needed.extend(recorded.map(|column| column.position));
        }
        for (position, index) in table.indexes.iter().enumerate() {
            match assigned {
                Some(assigned) if position > 0 && !self.changes_entry(table, assigned, position) => {}
                None if !index.is_building => {
                    needed.extend(self.index_exprs(position).flat_map(Expr::columns))
                }
                _ => needed.extend(self.entry_columns(table, position)),
            }
        }
        if assigned.is_some() {
            let generated = self.generated.iter().map(|(_, value)| value);
            let checks = self.checks.iter().map(|(_, condition)| condition);
            needed.extend(generated.chain(checks).flat_map(Expr::columns));
            let referring = table.foreign_keys.iter().flat_map(|key| &key.columns);
            needed.extend(referring.filter_map(|id| table.position(*id)));
        }
        needed
    }

    fn index_exprs(&self, index: usize) -> impl Iterator<Item = &Expr> {
        let found = self.indexes.get(index).into_iter();
        found.flat_map(|(keys, predicate)| keys.iter().chain(predicate))
    }
}

fn stored_positions(table: &Table, index: usize) -> impl Iterator<Item = usize> {
    let ids = table.indexes.get(index).map(|index| index.stored_columns());
    ids.unwrap_or_default()
        .iter()
        .filter_map(|id| table.position(*id))
}
