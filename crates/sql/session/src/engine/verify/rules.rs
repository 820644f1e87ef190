//! What must hold for each row of a table, as far as the row alone tells. No I/O.
//!
//! The functions of users run detached, as for the keys of indexes, so they can use no
//! table. They run in the name of the table's owner, but among no roles: it is neither a superuser
//! nor a member of anything there.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_binder::{Binder, DomainConstraints};
use meridian_sql_executor::{Acting, Entry, Router, index_entries, rest_of_key, row_key, row_key_of};
use meridian_sql_ir::catalog::{ForeignKey, Index, Table};
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::error::state;
use meridian_sql_types::roles::Roles;
use meridian_sql_types::{Context, Oid, SqlResult};

use super::report::{Report, Verdict};
use crate::engine::plans::StoredDefinitions;

/// A row of the snapshot.
pub(super) struct Stored {
    pub(super) key: Bytes,
    pub(super) bytes: Bytes,
    pub(super) values: Row,
}

impl Stored {
    /// Reports that it breaks a rule.
    pub(super) fn breaks(&self, rule: &'static str, what: String, report: &mut Report<'_>) {
        report.violation(rule, what, (&self.key, Some(&self.bytes)), &self.key);
    }
}

/// A CHECK constraint, or a constraint of a column's domain.
struct Condition {
    rule: &'static str,
    name: String,
    expr: Expr,
}

pub(super) struct Rules<'a> {
    pub(super) table: &'a Table,
    /// For expressions.
    pub(super) env: Acting,
    pub(super) writers: TableRules,
    conditions: Vec<Condition>,
    /// Present if the table is a partition.
    router: Option<Router>,
    /// For each index that is being built, the last row that must have its entries.
    built: BTreeMap<Oid, Bytes>,
}

impl<'a> Rules<'a> {
    pub(super) fn new(table: &'a Table, env: &Env, built: BTreeMap<Oid, Bytes>) -> SqlResult<Self> {
        let mut binder = meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &[], "", Vec::new());
        let writers = binder.rules(table)?;
        let mut conditions = domain_conditions(&mut binder, table, env)?;
        for check in table.checks.iter().filter(|check| !check.is_unchecked) {
            let bound = writers.checks.iter().find(|(name, _)| *name == check.name);
            conditions.extend(bound.map(|(name, expr)| Condition {
                rule: "check",
                name: format!("the constraint {name}"),
                expr: expr.clone(),
            }));
        }
        let context = Context {
            database: env.context.database.clone(),
            postgres_version: env.catalog.postgres_version(),
            memory: env.context.memory.clone(),
            roles: Arc::new(Roles::new([])),
            ..env.catalog.database.context()
        };
        let env = Env {
            context: Arc::new(context),
            ..env.clone()
        };
        Ok(Self {
            table,
            env: Acting::restricted_owner(table, &env),
            writers,
            conditions,
            router: table
                .parent()
                .map(|_| Router::new(Arc::new(table.clone()), Some(&StoredDefinitions))),
            built,
        })
    }

    /// Reports what no row can be checked for.
    pub(super) fn report_skipped(&self, report: &mut Report<'_>) {
        for Condition { rule, name, .. } in self.conditions.iter().filter(|it| !it.is_immutable()) {
            let what = format!("{name} is not checked: it is not immutable");
            report.omit(Verdict::Skipped, rule, what);
        }
        for index in self.table.indexes.iter().filter(|index| is_legacy(index)) {
            let what = format!("the index {} is not checked: it needs REINDEX", index.name);
            report.omit(Verdict::Skipped, "index", what);
        }
        let outdated = self.writers.outdated_indexes.iter();
        for index in outdated.filter_map(|position| self.table.indexes.get(*position)) {
            let what = format!(
                "the index {} is not used by queries: it needs REINDEX",
                index.name
            );
            report.omit(Verdict::Skipped, "index", what);
        }
        for key in self.table.foreign_keys.iter().filter(|key| self.is_disabled(key)) {
            let what = format!("the constraint {} is not checked: it is disabled", key.name);
            report.omit(Verdict::Skipped, "foreign-key", what);
        }
    }

    fn is_disabled(&self, key: &ForeignKey) -> bool {
        let (catalog, to) = (&self.env.catalog, self.env.catalog.table(key.to));
        let below = to.into_iter().flat_map(|to| catalog.descendants(to));
        let mut sides = [self.table].into_iter().chain(to).chain(below);
        sides.any(|table| table.disabled_keys.contains(&key.oid))
    }

    /// The foreign keys that hold for all rows.
    pub(super) fn foreign_keys(&self) -> Vec<&'a ForeignKey> {
        let all = self.table.foreign_keys.iter();
        all.filter(|key| !key.is_unchecked && !self.is_disabled(key))
            .collect()
    }

    /// The indexes that do not hold the rows, with their positions.
    pub(super) fn indexes(&self) -> Vec<(usize, &'a Index)> {
        let secondary = self.table.indexes.iter().enumerate().skip(1);
        secondary.filter(|(_, index)| !is_legacy(index)).collect()
    }

    /// Whether an evaluation can take long.
    pub(super) fn calls_routines(&self) -> bool {
        let keys = self.writers.indexes.iter();
        let keys = keys.flat_map(|(keys, predicate)| keys.iter().chain(predicate));
        let conditions = self.conditions.iter().map(|condition| &condition.expr);
        let above = self.env.catalog.ancestors(self.table);
        let mut bounds = above.filter_map(|parent| self.router.as_ref()?.key_of(parent, &self.env).ok());
        keys.chain(conditions).any(Expr::can_wait) || bounds.any(|key| key.iter().any(Expr::can_wait))
    }

    /// Whether the index must have the entries of this row already.
    pub(super) fn is_due(&self, index: &Index, row: &Bytes) -> bool {
        !index.is_building || self.built.get(&index.oid).is_some_and(|last| row <= last)
    }

    /// The key that a row with these values has.
    pub(super) fn key_of(&self, values: &Row) -> SqlResult<Bytes> {
        let primary = self
            .writers
            .indexes
            .first()
            .map(|(columns, _)| columns.as_slice());
        let values = eval_all(primary.unwrap_or_default(), values, &self.env)?;
        Ok(row_key(self.table, &values))
    }

    /// The entries of a row in the index at this position.
    pub(super) fn entries(&self, position: usize, key: &Bytes, values: &Row) -> SqlResult<Vec<Entry>> {
        index_entries(
            self.table,
            &self.writers,
            position,
            &rest_of_key(key),
            values,
            &self.env,
        )
    }

    /// Checks the primary key, the partition's bound, NOT NULL, CHECK and domains.
    pub(super) fn check(&self, row: &Stored, report: &mut Report<'_>) {
        if !self.key_of(&row.values).is_ok_and(|key| key == row.key) {
            let what = "the row has another primary key than the one under which it is stored";
            row.breaks("primary-key", what.to_owned(), report);
        }
        match self
            .router
            .as_ref()
            .map(|router| router.fits(&row.values, &self.env))
        {
            Some(Ok(false)) => row.breaks(
                "partition",
                "the row does not belong in this partition".to_owned(),
                report,
            ),
            Some(Err(error)) => report.failed("partition", "the bound of the partition", &error),
            Some(Ok(true)) | None => {}
        }
        for (column, value) in self.table.columns.iter().zip(&row.values) {
            if column.not_null && value.is_null() {
                row.breaks("not-null", format!("the column {} is NULL", column.name), report);
            }
        }
        for condition in self.conditions.iter().filter(|it| it.is_immutable()) {
            let Condition { rule, name, expr } = condition;
            let holds = match expr.eval(&row.values, &self.env) {
                Ok(result) => result.as_bool() != Some(false),
                // The conditions of domains raise their own errors.
                Err(error) if matches!(error.code, state::CHECK_VIOLATION | state::NOT_NULL_VIOLATION) => {
                    false
                }
                Err(error) => {
                    report.failed(rule, name, &error);
                    true
                }
            };
            if !holds {
                row.breaks(rule, format!("the row violates {name}"), report);
            }
        }
    }

    /// Compares an entry that a row should have with what its key holds. Returns whether it has
    /// reported a violation.
    pub(super) fn compare(
        &self,
        row: &Bytes,
        entry: &Entry,
        found: Option<&Bytes>,
        report: &mut Report<'_>,
    ) -> bool {
        let Some(index) = self.table.indexes.get(entry.index) else {
            return false;
        };
        if found == Some(&entry.value) {
            return false;
        }
        let (name, is_due) = (&index.name, self.is_due(index, row));
        let holder = found.map(|value| row_key_of(self.table, entry.index, value));
        let (rule, what) = match holder {
            None if !is_due => return false,
            None => ("index", format!("the row lacks its entry in the index {name}")),
            // The builder will fail at this row.
            Some(holder) if entry.is_unique && holder != *row && !is_due => return false,
            Some(holder) if entry.is_unique && holder != *row => {
                let other = report.other_row(&holder);
                (
                    "unique",
                    format!("{other} holds its entry in the unique index {name}"),
                )
            }
            Some(_) => ("index", format!("its entry in the index {name} has other values")),
        };
        report.violation(rule, what, (&entry.key, found), row);
        true
    }
}

impl Condition {
    /// Any other one may have been true when the row was written.
    fn is_immutable(&self) -> bool {
        self.expr.volatility() == Volatility::Immutable
    }
}

/// Whether its expressions may give other values than when its entries were written.
fn is_legacy(index: &Index) -> bool {
    !index.is_building && !index.is_readable()
}

/// The valid constraints of all domains within the types of the columns.
fn domain_conditions(binder: &mut Binder<'_>, table: &Table, env: &Env) -> SqlResult<Vec<Condition>> {
    let (catalog, mut conditions) = (&env.catalog, Vec::new());
    // The outer join of a materialized view can give NULL in any column.
    if !catalog.has_domains() || table.materialized.is_some() {
        return Ok(conditions);
    }
    for ty in catalog.nested_types(table.columns.iter().map(|column| column.declared().oid)) {
        let named = catalog.type_object(ty).and_then(|object| object.as_type());
        let Some((named, domain)) = named.zip(catalog.domain(ty)) else {
            continue;
        };
        let valid = domain.checks.iter().filter(|check| !check.is_unchecked);
        let checks = valid.map(|check| (DomainConstraints::Check(check.oid), check.name.as_str()));
        let not_null = (DomainConstraints::NotNull(named.oid), "NOT NULL");
        for (which, constraint) in checks.chain(domain.not_null.then_some(not_null)) {
            for (position, expr) in binder.domain_checks(table, which)? {
                let column = table.columns.get(position).map_or("", |column| &column.name);
                conditions.push(Condition {
                    rule: "domain",
                    name: format!("{constraint} of the domain {} in the column {column}", named.name),
                    expr,
                });
            }
        }
    }
    Ok(conditions)
}
