//! Makes the rows of a rewrite from the old ones. Only the columns that expressions and indexes use
//! are decoded. The others are *carried*: they keep their stored bytes.

use std::collections::BTreeSet;

use meridian_sql_executor::{Acting, ExecutionContext};
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::expr::{Expr, Row};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::types::order;
use meridian_sql_types::{Datum, SqlResult};

use super::backfill::NewValues;

pub(super) struct RowCopier<'v> {
    /// For each column of the new table.
    pub(super) is_carried: Vec<bool>,
    /// The ids of the columns in which a value has changed so far.
    pub(super) changed: BTreeSet<u32>,
    computed: Vec<Computed<'v>>,
    /// The old and the new positions of the other columns that are decoded.
    moved: Vec<(usize, usize)>,
    decoder: RowDecoder,
    /// All old rows are decoded into this memory.
    old: Row,
}

/// A column that gets new values.
struct Computed<'v> {
    id: u32,
    from: Option<usize>,
    to: usize,
    value: &'v Expr,
}

impl<'v> RowCopier<'v> {
    /// `rules`: those of the new table.
    pub(super) fn new(
        old: &Table,
        new: &Table,
        rules: &TableRules,
        values: &'v NewValues,
        catalog: &Catalog,
    ) -> Self {
        let indexed = (0..new.indexes.len()).flat_map(|index| rules.entry_columns(new, index));
        let mut used: BTreeSet<usize> = indexed.collect();
        for (position, value) in &rules.generated {
            used.insert(*position);
            used.extend(value.columns());
        }
        let mut decoded: BTreeSet<usize> = values.values().flat_map(Expr::columns).collect();
        let (mut is_carried, mut computed, mut moved) = (Vec::new(), Vec::new(), Vec::new());
        for (to, column) in new.columns.iter().enumerate() {
            let id = column.id;
            let (from, value) = (old.position(id), values.get(&id));
            // A missing value is in the descriptor, not in the rows.
            let is_stored = old.column(id).is_some_and(|old| old.missing.is_none());
            let carries = is_stored && value.is_none() && !used.contains(&to);
            is_carried.push(carries);
            if carries {
                continue;
            }
            decoded.extend(from);
            match value {
                Some(value) => computed.push(Computed { id, from, to, value }),
                None => moved.extend(from.map(|from| (from, to))),
            }
        }
        let projection: Vec<bool> = (0..old.columns.len()).map(|at| decoded.contains(&at)).collect();
        Self {
            is_carried,
            changed: BTreeSet::new(),
            computed,
            moved,
            decoder: RowDecoder::of_index(old, 0, Some(projection.as_slice()), catalog),
            old: Row::new(),
        }
    }

    /// Fills an empty row. Its carried columns are NULL.
    pub(super) async fn copy(
        &mut self,
        stored: &[u8],
        new: &mut Row,
        run: &ExecutionContext,
        env: &Acting,
    ) -> SqlResult<()> {
        self.decoder.decode(&[], stored, &mut self.old)?;
        new.resize_with(self.is_carried.len(), Datum::default);
        for column in &self.computed {
            let value = run.eval_stored(column.value, &self.old, env).await?;
            let before = column.from.and_then(|from| self.old.get(from));
            if order::compare(before.unwrap_or(&Datum::Null), &value).is_ne() {
                self.changed.insert(column.id);
            }
            new[column.to] = value;
        }
        for &(from, to) in &self.moved {
            std::mem::swap(&mut new[to], &mut self.old[from]);
        }
        // What the expressions have read may be large.
        if !self.computed.is_empty() {
            self.old.clear();
        }
        Ok(())
    }
}
