//! UNIQUE and PRIMARY KEY constraints over an index that exists already.

use sqlparser::ast::ConstraintUsingIndex;

use super::constraints::refuse_deferred;
use super::{Ddl, shortened};
use meridian_sql_binder::ident;
use meridian_sql_ir::catalog::{Index, Table};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

impl Ddl<'_> {
    /// ADD CONSTRAINT … USING INDEX. The rows stay where they are, also for a primary key.
    pub(super) async fn adopt_index(
        &mut self,
        table: &mut Table,
        using: &ConstraintUsingIndex,
        is_primary: bool,
    ) -> SqlResult<()> {
        refuse_deferred(using.characteristics.as_ref())?;
        let old = ident(&using.index_name);
        let found = table.indexes.iter().position(|index| index.name == old);
        let Some((place, index)) = found.and_then(|place| Some((place, table.indexes.get(place)?))) else {
            let what = format!("index \"{old}\" does not exist");
            return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
        };
        check(index)?;
        if is_primary {
            if table.primary_key().is_some() {
                let what = format!(
                    "multiple primary keys for table \"{}\" are not allowed",
                    table.name
                );
                return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
            }
            let columns = index.columns.iter().map(|part| part.column);
            let places: Vec<usize> = columns.filter_map(|id| table.position(id)).collect();
            for column in places {
                self.check_not_null(table, column).await?;
                if let Some(column) = table.columns.get_mut(column) {
                    column.not_null = true;
                }
            }
        }
        let name = using.name.as_ref().map(|name| shortened(&ident(name)));
        if let Some(new) = name.as_ref().filter(|name| **name != old) {
            self.exists(table.schema, new, false)?;
            let what =
                format!("ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index \"{old}\" to \"{new}\"");
            self.notice(SqlError::new("00000", what));
        }
        if let Some(index) = table.indexes.get_mut(place) {
            index.name = name.unwrap_or(old);
            index.is_constraint = true;
            index.is_primary = is_primary;
        }
        Ok(())
    }
}

/// Refuses an index that does not enforce what the constraint says.
fn check(index: &Index) -> SqlResult<()> {
    let name = &index.name;
    let not_ready = |what: String| Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
    if index.is_constraint {
        return not_ready(format!(
            "index \"{name}\" is already associated with a constraint"
        ));
    }
    if index.is_building {
        return not_ready(format!("index \"{name}\" is not valid"));
    }
    let what = if !index.is_unique {
        format!("\"{name}\" is not a unique index")
    } else if index.columns.iter().any(|part| part.expression.is_some()) {
        format!("index \"{name}\" contains expressions")
    } else if index.predicate.is_some() {
        format!("\"{name}\" is a partial index")
    } else if let Some(place) = index.columns.iter().position(|part| part.is_descending) {
        let number = place + 1;
        format!("index \"{name}\" column number {number} does not have default sorting behavior")
    } else {
        return Ok(());
    };
    Err(SqlError::new(state::WRONG_OBJECT_TYPE, what)
        .detail("Cannot create a primary key or unique constraint using such an index."))
}
