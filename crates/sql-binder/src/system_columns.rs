//! The columns that PostgreSQL adds to every table.
//!
//! `ctid` names a row. Here that is its primary key, as an opaque text whose order is that of the
//! key. So unlike PostgreSQL's, it stays the same when the row changes.

use std::fmt::Write;

use super::{Binder, Scope};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{CallPointer, Expr, Kind};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// Those that tell which transactions have written a row.
const TRANSACTIONS: [&str; 4] = ["xmin", "xmax", "cmin", "cmax"];

impl Binder<'_> {
    /// A system column of a table, if the name is one.
    pub(super) fn system_column(
        &self,
        table: Option<&str>,
        name: &str,
        scope: &Scope,
    ) -> SqlResult<Option<Expr>> {
        if !["ctid", "tableoid"].contains(&name) && !TRANSACTIONS.contains(&name) {
            return Ok(None);
        }
        let enclosing = self.outer.iter().rev().enumerate();
        let enclosing = enclosing.map(|(level, outer)| (Some(level), outer));
        for (level, scope) in std::iter::once((None, scope)).chain(enclosing) {
            let mut found: Option<(&Option<String>, Oid)> = None;
            for column in &scope.columns {
                let is_meant = table.is_none() || column.table.as_deref() == table;
                let this = (&column.table, column.source.0);
                if !is_meant || self.catalog.table(this.1).is_none() || found == Some(this) {
                    continue;
                }
                if found.is_some() {
                    let what = format!("column reference \"{name}\" is ambiguous");
                    return Err(SqlError::new(state::AMBIGUOUS_COLUMN, what));
                }
                found = Some(this);
            }
            let Some((shown, oid)) = found else { continue };
            if TRANSACTIONS.contains(&name) {
                return Err(SqlError::unsupported(format!("the system column {name}"))
                    .hint("To find out whether a row has changed, keep a version in a column of your own."));
            }
            if name == "tableoid" {
                return Ok(Some(Expr::constant(Datum::Oid(oid), Oid::OID)));
            }
            let index = self.catalog.table(oid).and_then(|table| table.indexes.first());
            let ids = index.into_iter().flat_map(|index| &index.columns);
            let column = |id: u32| {
                let source = (oid, i16::try_from(id).unwrap_or_default());
                let is_it = |column: &&super::ScopeColumn| column.source == source && column.table == *shown;
                let place = scope.columns.iter().position(|column| is_it(&column))?;
                let ty = scope.columns.get(place)?.ty;
                let kind = match level {
                    None => Kind::Column(place),
                    Some(level) => Kind::Outer(level, place),
                };
                Some(Expr { kind, ty })
            };
            let args = ids.map(|part| column(part.column)).collect::<Option<Vec<_>>>();
            return Ok(args.map(|args| Expr {
                kind: Kind::Call {
                    name: "ctid",
                    call: CallPointer(address),
                    // A row that an outer join has not found has none.
                    is_strict: true,
                    args,
                },
                ty: Oid::TEXT.into(),
            }));
        }
        Ok(None)
    }
}

/// The text that names the row with this primary key.
fn address(_: &Context, key: &[Datum]) -> SqlResult<Datum> {
    let mut bytes = Vec::new();
    for value in key {
        meridian_sql_types::encoding::key::append(value, false, &mut bytes);
    }
    let mut text = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        // Writing to a string does not fail.
        let _ = write!(text, "{byte:02x}");
    }
    Ok(Datum::text(text))
}
