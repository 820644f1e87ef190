//! The expressions whose results a table stores: those of indexes and generated columns.

use super::Ddl;
use meridian_sql_binder::table_scope;
use meridian_sql_ir::catalog::{Index, Table};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_types::{Oid, SqlError, SqlResult};

impl Ddl<'_> {
    /// Refuses new expressions that are not immutable: their stored results could not be computed
    /// again. Those that a table has already stay.
    pub(super) fn check_immutable(&self) -> SqlResult<()> {
        for table in self.changed.iter().filter_map(|oid| self.catalog.table(*oid)) {
            let old = self.before.table(table.oid);
            for column in &table.columns {
                if let Some(text) = &column.generated
                    && old.is_none_or(|old| old.column(column.id).is_none())
                {
                    self.require_immutable(table, text, "generation expression is not immutable")?;
                }
            }
            let is_new = |index: &&Index| {
                index.replaces.is_none()
                    && old.is_none_or(|old| old.indexes.iter().all(|known| known.oid != index.oid))
            };
            for index in table.indexes.iter().filter(is_new) {
                for text in index.columns.iter().filter_map(|part| part.expression.as_ref()) {
                    self.require_immutable(
                        table,
                        text,
                        "functions in index expression must be marked IMMUTABLE",
                    )?;
                }
                if let Some(text) = &index.predicate {
                    self.require_immutable(
                        table,
                        text,
                        "functions in index predicate must be marked IMMUTABLE",
                    )?;
                }
            }
        }
        Ok(())
    }

    fn require_immutable(&self, table: &Table, text: &str, what: &str) -> SqlResult<()> {
        let mut binder = self.binder();
        let scope = table_scope(table, &table.name);
        let bound =
            binder.table_expression(&crate::syntax::expression(text)?, &scope, "stored expressions")?;
        let mut is_mutable = binder.calls_mutable;
        bound.walk(&mut |part| is_mutable |= reads_session(part));
        match is_mutable {
            true => Err(SqlError::new(state::INVALID_OBJECT_DEFINITION, what).hint(
                "Its result must depend on the row alone. For a timestamptz, name the zone with AT TIME ZONE.",
            )),
            false => Ok(()),
        }
    }

    /// Whether a stored expression reads the column at this place.
    pub(super) fn reads_place(&self, table: &Table, text: &str, place: usize) -> SqlResult<bool> {
        let scope = table_scope(table, &table.name);
        let parsed = crate::syntax::expression(text)?;
        // One that an older version has left without its column must not block the others.
        let bound = self
            .binder()
            .table_expression(&parsed, &scope, "stored expressions");
        Ok(bound.is_ok_and(|bound| bound.columns().contains(&place)))
    }

    /// The indexes whose expressions or predicates read a column.
    pub(super) fn indexes_reading(&self, table: &Table, place: usize) -> SqlResult<Vec<Oid>> {
        let mut found = Vec::new();
        for index in &table.indexes {
            let expressions = index.columns.iter().filter_map(|part| part.expression.as_ref());
            for text in expressions.chain(&index.predicate) {
                found.extend(self.reads_place(table, text, place)?.then_some(index.oid));
            }
        }
        Ok(found)
    }

    /// Drops the generated columns that read a column, if CASCADE allows it.
    pub(super) async fn drop_generated_from(
        &mut self,
        table: &mut Table,
        name: &str,
        cascade: bool,
    ) -> SqlResult<()> {
        for column in table.columns.clone() {
            let Some((text, place)) = column.generated.as_ref().zip(table.named(name)) else {
                continue;
            };
            if column.name == name || !self.reads_place(table, text, place)? {
                continue;
            }
            let (of, dependent) = (format!("of table {}", table.name), &column.name);
            if !cascade {
                let what = format!("cannot drop column {name} {of} because other objects depend on it");
                return Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
                    .detail(format!("column {dependent} {of} depends on column {name} {of}"))
                    .hint("Use DROP ... CASCADE to drop the dependent objects too."));
            }
            self.notice(SqlError::new(
                "00000",
                format!("drop cascades to column {dependent} {of}"),
            ));
            Box::pin(self.drop_column(table, dependent, false, true)).await?;
        }
        Ok(())
    }
}

/// Whether an operator or a cast depends on the settings or the catalogue. Functions say so
/// themselves.
fn reads_session(expr: &Expr) -> bool {
    const ZONELESS: [Oid; 4] = [Oid::DATE, Oid::TIME, Oid::TIMETZ, Oid::TIMESTAMP];
    const STYLED: [Oid; 4] = [Oid::DATE, Oid::TIMESTAMP, Oid::TIMESTAMPTZ, Oid::INTERVAL];
    match &expr.kind {
        Kind::Lookup { .. } => true,
        Kind::Call { name: "+" | "-", .. } => expr.ty.oid == Oid::TIMESTAMPTZ && !adds_date_and_time(expr),
        Kind::Cast { input, .. } => match (input.ty.oid, expr.ty.oid) {
            (Oid::TIMESTAMPTZ, other) | (other, Oid::TIMESTAMPTZ) if ZONELESS.contains(&other) => true,
            (Oid::TIME, Oid::TIMETZ) => true,
            (from, to) => from.is_text() && STYLED.contains(&to) || to.is_text() && STYLED.contains(&from),
        },
        _ => false,
    }
}

/// `date + timetz` brings its own zone.
fn adds_date_and_time(expr: &Expr) -> bool {
    matches!(&expr.kind, Kind::Call { args, .. } if args.iter().any(|arg| arg.ty.oid == Oid::TIMETZ))
}
