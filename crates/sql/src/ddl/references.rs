//! Keeps foreign keys true when the columns and indexes change that they depend on.

use super::Ddl;
use super::validate::Place;
use meridian_sql_ir::catalog::{ForeignKey, Object, Table};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

impl Ddl<'_> {
    /// Refuses a foreign key whose columns cannot be compared with the referenced ones.
    pub(super) fn check_comparable(&self, child: &Table, parent: &Table, key: &ForeignKey) -> SqlResult<()> {
        let type_of = |table: &Table, id: u32| table.column(id).map_or(Oid::UNKNOWN, |column| column.ty.oid);
        let binder = self.binder();
        for (from, to) in key.columns.iter().zip(&key.to_columns) {
            let (from, to) = (type_of(child, *from), type_of(parent, *to));
            if binder.find_operator("=", &[to, from]).is_err() {
                let what = format!("foreign key constraint \"{}\" cannot be implemented", key.name);
                let (from, to) = (binder.type_name(from), binder.type_name(to));
                return Err(SqlError::new(state::DATATYPE_MISMATCH, what)
                    .detail(format!("Key columns are of incompatible types: {from} and {to}.")));
            }
        }
        Ok(())
    }

    /// Checks the foreign keys again whose columns ALTER … TYPE has given new values. That waits
    /// for the end of the statement, which may change both sides of a key.
    pub(super) async fn check_retyped_keys(&self) -> SqlResult<()> {
        if self.retyped.is_empty() {
            return Ok(());
        }
        for child in self.catalog.tables() {
            for (place, key) in child.foreign_keys.iter().enumerate() {
                let referring = key.columns.iter().map(|id| (child.oid, *id));
                let columns = referring.chain(key.to_columns.iter().map(|id| (key.to, *id)));
                let has_new_values = columns.filter_map(|column| self.retyped.get(&column)).max();
                let Some((has_new_values, parent)) = has_new_values.zip(self.catalog.table(key.to)) else {
                    continue;
                };
                self.check_comparable(child, parent, key)?;
                if *has_new_values && !key.is_unchecked {
                    self.check_rows(child, Place::ForeignKey(place), true).await?;
                }
            }
        }
        Ok(())
    }

    /// Drops the foreign keys that `table` has no unique index for any more, or refuses without
    /// CASCADE. `dropped`: what was taken from it, for example `index i`.
    pub(super) fn drop_dependent_keys(
        &mut self,
        table: &mut Table,
        dropped: &str,
        cascade: bool,
    ) -> SqlResult<()> {
        let others = self.catalog.tables().filter(|other| other.oid != table.oid);
        let old = self.catalog.table(table.oid);
        let has_index = |parent: &Table, key: &ForeignKey| parent.unique_over(&key.to_columns).is_some();
        let mut dependents = Vec::new();
        for child in others.chain([&*table]) {
            let keys = child.foreign_keys.iter().filter(|key| key.to == table.oid);
            for key in keys.filter(|key| old.is_some_and(|old| has_index(old, key)) && !has_index(table, key))
            {
                let shown = format!("constraint {} on table {}", key.name, child.name);
                dependents.push((child.oid, key.oid, shown));
            }
        }
        for (child, key, shown) in dependents {
            if !cascade {
                let what = format!("cannot drop {dropped} because other objects depend on it");
                return Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
                    .detail(format!("{shown} depends on {dropped}"))
                    .hint("Use DROP ... CASCADE to drop the dependent objects too."));
            }
            self.notice(SqlError::new("00000", format!("drop cascades to {shown}")));
            if child == table.oid {
                table.foreign_keys.retain(|known| known.oid != key);
            } else if let Some(mut child) = self.catalog.table(child).cloned() {
                child.foreign_keys.retain(|known| known.oid != key);
                self.put(Object::Table(child));
            }
        }
        Ok(())
    }
}
