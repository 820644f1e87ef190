//! Checks the rows that a table has already against its constraints.
//!
//! A constraint that was added with NOT VALID is known to all writers since its transaction has
//! committed. So VALIDATE CONSTRAINT reads one snapshot, and does not conflict with them.

use std::collections::HashSet;
use std::sync::Arc;

use futures::TryStreamExt;
use sqlparser::ast;

use super::Ddl;
use meridian_sql_binder::ident;
use meridian_sql_ir::catalog::{ForeignKey, Object, Table, keys};
use meridian_sql_types::error::state;
use meridian_sql_executor::{PendingCheck, Rows};
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::plan::TableScan;
use meridian_sql_ir::store::Begin;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// The place of a constraint that rows can break, in its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Check(usize),
    ForeignKey(usize),
}

impl Place {
    fn find(table: &Table, name: &str) -> Option<Self> {
        let check = table.checks.iter().position(|check| check.name == name);
        let key = table.foreign_keys.iter().position(|key| key.name == name);
        check.map(Self::Check).or(key.map(Self::ForeignKey))
    }

    fn oid(self, table: &Table) -> Option<Oid> {
        match self {
            Self::Check(place) => table.checks.get(place).map(|check| check.oid),
            Self::ForeignKey(place) => table.foreign_keys.get(place).map(|key| key.oid),
        }
    }

    /// Whether older rows may break the constraint.
    fn is_unchecked(self, table: &Table) -> bool {
        match self {
            Self::Check(place) => table.checks.get(place).is_some_and(|check| check.is_unchecked),
            Self::ForeignKey(place) => table.foreign_keys.get(place).is_some_and(|key| key.is_unchecked),
        }
    }

    /// Says whether older rows may break the constraint.
    pub(super) fn set_unchecked(self, table: &mut Table, is_unchecked: bool) {
        match self {
            Self::Check(place) => {
                if let Some(check) = table.checks.get_mut(place) {
                    check.is_unchecked = is_unchecked;
                }
            }
            Self::ForeignKey(place) => {
                if let Some(key) = table.foreign_keys.get_mut(place) {
                    key.is_unchecked = is_unchecked;
                }
            }
        }
    }
}

impl Ddl<'_> {
    /// VALIDATE CONSTRAINT.
    pub(super) async fn validate(&mut self, table: &mut Table, name: &str) -> SqlResult<()> {
        let Some(place) = Place::find(table, name) else {
            return Err(super::alter::no_constraint(name, table));
        };
        if !place.is_unchecked(table) {
            return Ok(());
        }
        let is_known = self.is_committed(table, place).await?;
        self.check_rows(table, place, !is_known).await?;
        place.set_unchecked(table, false);
        Ok(())
    }

    /// Whether other transactions know a constraint already. The own one may have added it.
    async fn is_committed(&self, table: &Table, place: Place) -> SqlResult<bool> {
        let begin = Begin {
            read_only: true,
            ..Begin::default()
        };
        let txn = self.run.store.begin(begin).await?;
        let found = txn.get(vec![keys::descriptor(table.oid)], false).await?;
        txn.rollback().await;
        let object = found
            .into_iter()
            .flatten()
            .next()
            .and_then(|bytes| serde_json::from_slice::<Object>(&bytes).ok());
        let known = object.as_ref().and_then(Object::as_table);
        let oid = place.oid(table);
        let is_same = |known: &Table| {
            let checks = known.checks.iter().map(|check| check.oid);
            let mut all = checks.chain(known.foreign_keys.iter().map(|key| key.oid));
            all.any(|known| Some(known) == oid)
        };
        Ok(known.is_some_and(is_same))
    }

    /// Checks all rows of a table. With `for_update`, the commit fails if others write the table
    /// meanwhile.
    pub(super) async fn check_rows(&self, table: &Table, place: Place, for_update: bool) -> SqlResult<()> {
        match place {
            Place::Check(place) => self.check_condition(table, place, for_update).await,
            Place::ForeignKey(place) => match table.foreign_keys.get(place) {
                Some(key) => self.check_references(table, key, for_update).await,
                None => Ok(()),
            },
        }
    }

    /// Checks that a column has no NULLs, unless a constraint says so already.
    pub(super) async fn check_not_null(&self, table: &Table, place: usize) -> SqlResult<()> {
        let Some(column) = table.columns.get(place) else {
            return Ok(());
        };
        if column.not_null || is_proved(table, &column.name)? {
            return Ok(());
        }
        let scan = TableScan::all(Arc::new(table.clone()));
        let mut rows = self.run.scan(&scan, self.env(), true);
        while let Some(batch) = rows.try_next().await? {
            if batch.iter().any(|row| row.get(place).is_some_and(Datum::is_null)) {
                let what = format!(
                    "column \"{}\" of relation \"{}\" contains null values",
                    column.name, table.name
                );
                return Err(SqlError::new(state::NOT_NULL_VIOLATION, what));
            }
        }
        Ok(())
    }

    fn rows_to_check<'s>(&'s self, scan: &'s TableScan, for_update: bool) -> Rows<'s> {
        match for_update {
            true => self.run.scan(scan, self.env(), true),
            false => self.run.scan_online(scan, self.env()),
        }
    }

    async fn check_condition(&self, table: &Table, place: usize, for_update: bool) -> SqlResult<()> {
        let rules = self.binder().rules(table)?;
        let Some((name, condition)) = rules.checks.get(place) else {
            return Ok(());
        };
        let env = self.env();
        let scan = TableScan::all(Arc::new(table.clone()));
        let mut rows = self.rows_to_check(&scan, for_update);
        while let Some(batch) = rows.try_next().await? {
            for row in batch {
                if condition.eval(&row, &env)?.as_bool() == Some(false) {
                    let what = format!(
                        "check constraint \"{name}\" of relation \"{}\" is violated by some row",
                        table.name
                    );
                    return Err(SqlError::new(state::CHECK_VIOLATION, what));
                }
            }
        }
        Ok(())
    }

    async fn check_references(&self, table: &Table, key: &ForeignKey, for_update: bool) -> SqlResult<()> {
        let Some(parent) = self.catalog.table(key.to) else {
            return Ok(());
        };
        let places = |ids: &mut dyn Iterator<Item = u32>| -> Vec<usize> {
            ids.filter_map(|id| table.position(id)).collect()
        };
        let referring = places(&mut key.columns.iter().copied());
        let primary = table.primary().map(|index| index.columns.as_slice());
        let primary = places(&mut primary.unwrap_or_default().iter().map(|part| part.column));
        let take = |row: &Row, places: &[usize]| -> Row {
            let value = |place: &usize| row.get(*place).cloned().unwrap_or_default();
            places.iter().map(value).collect()
        };
        let env = self.env();
        let scan = TableScan::all(Arc::new(table.clone()));
        let mut rows = self.rows_to_check(&scan, for_update);
        let mut seen = HashSet::new();
        let mut locks = for_update;
        while let Some(batch) = rows.try_next().await? {
            let (mut wanted, mut from) = (Vec::new(), Vec::new());
            for row in &batch {
                let values = take(row, &referring);
                if !key.is_exempt(&values) && seen.insert(format!("{values:?}")) {
                    wanted.push(values);
                    from.push(take(row, &primary));
                }
            }
            locks = locks && self.run.held.admit_parents(wanted.len());
            let orphan = self
                .run
                .first_orphan((table, parent), key, &wanted, locks, self.context)
                .await?;
            if let Some((values, row)) = orphan.and_then(|place| wanted.get(place).zip(from.get(place))) {
                let check = PendingCheck::Parent {
                    table: table.oid,
                    key: key.oid,
                    values: values.clone(),
                    row: row.clone(),
                };
                // Fails, and says why.
                self.run.check(vec![check], &env).await?;
            }
        }
        if for_update && !locks {
            self.run.lock_parents(parent, key).await?;
        }
        Ok(())
    }
}

/// Whether a constraint that all rows keep is `CHECK (column IS NOT NULL)`.
fn is_proved(table: &Table, column: &str) -> SqlResult<bool> {
    for check in table.checks.iter().filter(|check| !check.is_unchecked) {
        let mut condition = crate::syntax::expression(&check.condition)?;
        while let ast::Expr::Nested(inner) = condition {
            condition = *inner;
        }
        if let ast::Expr::IsNotNull(value) = condition
            && let ast::Expr::Identifier(name) = *value
            && ident(&name) == column
        {
            return Ok(true);
        }
    }
    Ok(false)
}
