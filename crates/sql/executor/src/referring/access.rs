//! Chooses the index in which referencing rows are looked for, and its ranges.

use bytes::Bytes;
use meridian_sql_ir::catalog::{Index, IndexColumn, Table, keys};
use meridian_sql_ir::expr::{Expr, Kind, Row};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::{Datum, SqlResult};

use super::Search;
use crate::counts::Reads;
use crate::foreign_keys::positions;
use crate::rows::as_stored;
use crate::scan::under;

pub(crate) type Range = (Bytes, Bytes);

/// An index, and how much of it a search can use.
pub(super) struct Access {
    /// Its position.
    pub(super) index: usize,
    /// How many of its first columns have wanted values. 0: the whole table is read.
    prefix: usize,
    /// Whether these are all columns of the foreign key.
    pub(super) is_exact: bool,
}

impl Access {
    /// The index that begins with the most columns of the foreign key; among equals the first,
    /// which may hold the rows. `bind` is called if a candidate has expressions.
    pub(super) fn choose(search: &Search<'_>, bind: impl Fn() -> SqlResult<TableRules>) -> SqlResult<Self> {
        let (searchable, mut rules) = (search.searchable(), None);
        let (mut best, mut best_matched) = (
            Self {
                index: 0,
                prefix: 0,
                is_exact: false,
            },
            0,
        );
        for (position, index) in search.child.indexes.iter().enumerate() {
            let mut ids = index.column_ids();
            let serves = |part: &&IndexColumn| searchable.contains(&part.column) && search.finds_all_in(part);
            ids.truncate(index.columns.iter().take_while(serves).count());
            let found = search.key.columns.iter().filter(|id| ids.contains(id)).count();
            if found <= best_matched || index.is_building || index.is_inverted() {
                continue;
            }
            if rules.is_none() && index.expressions().next().is_some() {
                rules = Some(bind()?);
            }
            if rules
                .as_ref()
                .is_some_and(|rules: &TableRules| rules.outdated_indexes.contains(&position))
            {
                continue;
            }
            if index.predicate.is_some() {
                let predicate = rules
                    .as_ref()
                    .and_then(|rules| rules.indexes.get(position)?.1.as_ref());
                let columns = positions(search.child, &search.key.columns);
                if search.finds_nulls() || !predicate.is_some_and(|it| only_excludes_nulls(it, &columns)) {
                    continue;
                }
            }
            best_matched = found;
            best = Self {
                index: position,
                prefix: ids.len(),
                is_exact: found == search.key.columns.len()
                    && index
                        .columns
                        .iter()
                        .take(ids.len())
                        .all(|part| search.finds_only_in(part)),
            };
        }
        Ok(best)
    }

    /// Counts searches, the entries that they have found, and the rows of these.
    pub(super) fn count(
        &self,
        reads: Reads<'_>,
        table: &Table,
        searches: usize,
        entries: usize,
        rows: usize,
    ) {
        match self.prefix {
            0 => reads.table(table, searches, entries),
            _ => reads.index(table, self.index, searches, entries, rows),
        }
    }

    /// The ranges that hold the entries of all wanted rows, in ascending order.
    pub(super) fn ranges(&self, search: &Search<'_>) -> Vec<Range> {
        let mut starts = Vec::new();
        if let Some(index) = search.child.indexes.get(self.index) {
            for values in search.wanted {
                starts.extend(self.start(search, index, values));
            }
        }
        starts.sort_unstable();
        starts.dedup();
        starts.into_iter().map(under).collect()
    }

    /// How the entries for these values begin. `None`: no row can have them.
    fn start(&self, search: &Search<'_>, index: &Index, values: &Row) -> Option<Bytes> {
        let mut start = keys::index(search.child.storage, index.id);
        for part in index.columns.iter().take(self.prefix) {
            let at = search.key.columns.iter().position(|id| *id == part.column);
            let value: Datum = at.and_then(|at| values.get(at)).cloned().unwrap_or_default();
            let column = search.child.column(part.column)?;
            part.append(&as_stored(value, column.ty)?, &mut start);
        }
        Some(start.into())
    }
}

/// Whether a predicate holds for all rows that have no NULL in the columns at these positions.
fn only_excludes_nulls(predicate: &Expr, columns: &[usize]) -> bool {
    match &predicate.kind {
        Kind::And(all) => all.iter().all(|part| only_excludes_nulls(part, columns)),
        Kind::Or(all) => all.iter().any(|part| only_excludes_nulls(part, columns)),
        Kind::Not(inner) => match &inner.kind {
            Kind::IsNull(operand) => matches!(operand.kind, Kind::Column(at) if columns.contains(&at)),
            _ => false,
        },
        _ => false,
    }
}
