//! References to columns, to whole rows and to system columns.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::{self, ExprKind, Location};
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::Binder;
use crate::expr::{is_null, null_when, oid_constant};
use crate::resolve::Resolved;
use crate::scope::Range;

/// `tableoid` of a row of a partitioned table, from its locator.
static PARTITION_OID: Descriptor = Descriptor::catalog("tableoid", &[Oid::BYTEA], Oid::OID, |env, args| {
    Ok(match args {
        [Datum::Bytea(locator)] => env
            .catalog
            .located(locator)
            .map_or(Datum::Null, |leaf| Datum::Oid(leaf.oid)),
        _ => Datum::Null,
    })
});

impl Binder<'_> {
    pub(crate) fn column_reference(&mut self, parts: &[String], location: Location) -> SqlResult<Expr> {
        let Some((name, table)) = parts.split_last() else {
            return Err(SqlError::internal("a column without a name"));
        };
        if let Some(variable) = self.named_variable(parts, false, location)? {
            return Ok(variable);
        }
        match self.resolve_column(parts) {
            Ok(Resolved::Column(column)) => {
                self.note_reference(&column.value, location);
                Ok(column.value)
            }
            Ok(Resolved::Row(range)) => Ok(self.whole_row(&range, location)),
            Ok(Resolved::System(range)) => {
                let value = self.system_column(&range, name)?;
                self.note_reference(&value, location);
                Ok(value)
            }
            Err(error) if error.code == state::UNDEFINED_COLUMN && !table.is_empty() => {
                let row = self.star_reference(table, location)?;
                self.attribute_call(name, row, location)?.ok_or(error)
            }
            // It is no keyword here, so that columns keep that name.
            Err(error) if error.code == state::UNDEFINED_COLUMN && name == "system_user" => {
                Err(SqlError::unsupported("the function system_user"))
            }
            Err(error) => Err(error),
        }
    }

    /// `t.*` where it is not expanded.
    pub(crate) fn star_reference(&mut self, parts: &[String], location: Location) -> SqlResult<Expr> {
        if let Some(variable) = self.named_variable(parts, true, location)? {
            return Ok(variable);
        }
        let range = self.resolve_range(parts)?;
        Ok(self.whole_row(&range, location))
    }

    /// The names and the values of the columns for which `t.*` stands.
    pub(crate) fn star_columns(&mut self, range: &Range, location: Location) -> Vec<(String, Expr)> {
        let columns = range
            .star()
            .inspect(|column| self.note_reference(&column.value, location));
        columns
            .map(|column| (column.name.clone(), column.value.clone()))
            .collect()
    }

    /// Binds what stands before a field or a subscript. `(t).a` is just the column `t.a`.
    pub(crate) fn indirection_base(&mut self, base: &ast::Expr) -> SqlResult<Expr> {
        let value = self.expr(base)?;
        let resolved = match &base.kind {
            ExprKind::Star(parts) => self.resolve_range(parts).map(Resolved::Row),
            ExprKind::Column(parts) => self.resolve_column(parts),
            _ => return Ok(value),
        };
        Ok(match resolved {
            Ok(Resolved::Row(range)) if !range.is_scalar => {
                let (names, values): (Vec<_>, _) =
                    self.star_columns(&range, base.location).into_iter().unzip();
                Expr::new(Kind::NamedRow(values, names.into()), Oid::RECORD)
            }
            _ => value,
        })
    }

    fn whole_row(&mut self, range: &Range, location: Location) -> Expr {
        let (mut names, mut values): (Vec<String>, Vec<Expr>) =
            self.star_columns(range, location).into_iter().unzip();
        // The row type of a table does not change with the aliases of its columns.
        let row_type = range.relation.map(Oid::row_type).or(range.result_type);
        if let Some(columns) = row_type
            .and_then(|ty| self.catalog.attributes(ty))
            .filter(|_| !self.is_lenient())
        {
            for (name, column) in names.iter_mut().zip(columns) {
                name.clone_from(&column.name);
            }
        }
        if let Some(result) = values.pop_if(|_| range.is_scalar) {
            return result;
        }
        // The columns of a view of an earlier release may have other types than it has stored.
        let ty = row_type.filter(|ty| {
            let types = self
                .catalog
                .attributes(*ty)
                .map(|all| all.map(|column| column.ty.oid));
            !self.is_lenient() && types.is_some_and(|types| types.eq(values.iter().map(|value| value.ty.oid)))
        });
        let row = Expr::new(Kind::NamedRow(values, names.into()), ty.unwrap_or(Oid::RECORD));
        let row = self.unless_missing(range, row);
        if range.marker.is_some() {
            self.exprs.nullable_rows.push(row.clone());
        }
        row
    }

    /// The value, or NULL if an outer join has found no row of the range.
    pub(crate) fn unless_missing(&self, range: &Range, value: Expr) -> Expr {
        match range.marker.clone() {
            Some(marker) => null_when(is_null(marker), value),
            None => value,
        }
    }

    fn system_column(&mut self, range: &Range, name: &str) -> SqlResult<Expr> {
        self.refuse_unreadable(range.relation.filter(|_| range.has_unreadable))?;
        match (name, range.relation) {
            ("xmin", _) => self.xmin_of(range),
            ("xmax", _) => self.xmax_of(range),
            ("tableoid", Some(relation))
                if self.catalog.table(relation).is_some_and(|it| it.is_partitioned()) =>
            {
                Ok(Expr::call(&PARTITION_OID, range.key.clone(), Oid::OID))
            }
            ("tableoid", Some(relation)) => Ok(self.unless_missing(range, oid_constant(relation))),
            ("ctid", _) if !range.key.is_empty() => Ok(self.ctid_of(range)),
            _ => Err(SqlError::unsupported(format!("the system column {name}"))
                .hint("To find out whether a row has changed, use xmin.")),
        }
    }
}
