//! The system columns `xmin` and `xmax`.
//!
//! Few statements name `xmin`, so a scan gets that column afterwards: a reference notes it, and
//! the query level adds it when its plan is complete.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_ir::expr::{ColumnId, Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::{ColumnSet, Plan};
use meridian_sql_ir::system::SIZE_COLUMNS;
use meridian_sql_ir::xmin;
use meridian_sql_types::encoding::row;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::Binder;
use crate::level::Origin;
use crate::scope::Range;

static OF_VALUES: Descriptor = Descriptor::pure("xmin", &[Oid::ANY], Oid::XID, of_values)
    .variadic()
    .with_nulls();

/// Where the `xmin` of a range comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Xmin {
    /// The row need not be stored, as in a constraint.
    #[default]
    Unknown,
    /// From the stored row whose first column has this id.
    Stored(ColumnId),
    /// The same for a row that the statement has deleted.
    Deleted(ColumnId),
    /// The statement has written the row.
    Written,
    /// From its values, since it is a row of a system catalog with these columns.
    Computed(&'static [(&'static str, Oid)]),
}

impl Xmin {
    /// For a stored row with these columns.
    pub(crate) fn of(columns: &[ColumnId]) -> Self {
        columns
            .first()
            .map_or(Self::Unknown, |first| Self::Stored(*first))
    }
}

/// The references to `xmin` so far.
#[derive(Default)]
pub(crate) struct References {
    /// The columns that scans have yet to get, by the first column of each.
    pending: BTreeMap<ColumnId, ColumnId>,
    /// Whether one is about a written row.
    pub(crate) has_written: bool,
}

impl References {
    /// The columns of a plan, with those that its scans have yet to get.
    pub(crate) fn columns_of(&self, plan: &Plan) -> ColumnSet {
        let mut columns = plan.columns();
        for (first, id) in &self.pending {
            if columns.contains(first) {
                columns.insert(*id);
            }
        }
        columns
    }

    /// The column that stands for the `xmin` of a range, if it was named.
    pub(crate) fn column(&self, range: &Range) -> Option<ColumnId> {
        match range.xmin {
            Xmin::Stored(first) => self.pending.get(&first).copied(),
            _ => None,
        }
    }

    /// The same for a stored row that no scan reads. The caller provides the column.
    pub(crate) fn take(&mut self, columns: &[ColumnId]) -> Option<ColumnId> {
        self.pending.remove(columns.first()?)
    }

    /// Adds their columns to the scans of a complete plan.
    pub(crate) fn provide(&mut self, plan: &mut Plan) {
        if self.pending.is_empty() {
            return;
        }
        let mut provided = Vec::new();
        plan.transform(&mut |operator| {
            if let Plan::Scan(table, ids) = operator
                && let Some(first) = ids.first().copied()
                && let Some(id) = self.pending.get(&first)
            {
                *table = Arc::new(table.with_xmin());
                ids.push(*id);
                provided.push(first);
            }
        });
        self.pending.retain(|first, _| !provided.contains(first));
    }
}

fn of_values(_: &Context, values: &[Datum]) -> SqlResult<Datum> {
    let mut bytes = Vec::new();
    row::encode_columns((1..).zip(values), &mut bytes);
    Ok(Datum::Oid(Oid(xmin::of_bytes(&bytes, 0))))
}

fn xid(number: u32) -> Expr {
    Expr::constant(Datum::Oid(Oid(number)), Oid::XID)
}

fn unknown(name: &str) -> SqlError {
    SqlError::unsupported(format!("the system column {name} in this place"))
        .hint("Use it in a query, in WHERE or in RETURNING.")
}

impl Binder<'_> {
    pub(crate) fn xmin_of(&mut self, range: &Range) -> SqlResult<Expr> {
        match range.xmin {
            Xmin::Unknown => Err(unknown("xmin")),
            Xmin::Stored(first) | Xmin::Deleted(first) => {
                let id = match self.exprs.xmins.pending.get(&first) {
                    Some(id) => *id,
                    None => {
                        let info = self.column_info(first);
                        self.new_result(info.level, Origin::Input, info.location)
                    }
                };
                self.exprs.xmins.pending.insert(first, id);
                Ok(Expr::var(id, Oid::XID))
            }
            Xmin::Written => {
                self.exprs.xmins.has_written = true;
                self.own_stamp()
            }
            Xmin::Computed(declared) => {
                // PostgreSQL's `ANALYZE` stores a table's size in place, without a new row version.
                // The progress of a subscription's copy is not in its catalog at all.
                let values = (range.columns.iter().zip(declared))
                    .filter(|(_, (name, _))| !SIZE_COLUMNS.contains(name) && *name != "srrows")
                    .map(|(column, _)| column.value.clone());
                Ok(self.unless_missing(range, Expr::call(&OF_VALUES, values.collect(), Oid::XID)))
            }
        }
    }

    /// No other transaction has deleted a row that a snapshot has, and locks leave no trace in it.
    pub(crate) fn xmax_of(&mut self, range: &Range) -> SqlResult<Expr> {
        match (range.xmin, &range.is_updated) {
            // Programs tell the inserted rows of an upsert by `xmax = 0`.
            (_, Some(is_updated)) => {
                let cases = vec![(is_updated.clone(), xid(1))];
                Ok(Expr::new(Kind::Case(cases, Box::new(xid(0))), Oid::XID))
            }
            (Xmin::Unknown, _) => Err(unknown("xmax")),
            (Xmin::Deleted(_), _) => self.own_stamp(),
            _ => Ok(self.unless_missing(range, xid(0))),
        }
    }

    fn own_stamp(&self) -> SqlResult<Expr> {
        self.internal_call("own stamp", Vec::new(), Oid::XID.into())
    }
}
