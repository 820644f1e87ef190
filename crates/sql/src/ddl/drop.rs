//! DROP and TRUNCATE.

use sqlparser::ast::{self, CascadeOption, ObjectName, ObjectType, Statement, TruncateIdentityOption};

use super::Ddl;
use meridian_sql_binder::object_name;
use meridian_sql_ir::catalog::{Catalog, Column, Object, PUBLIC, Table, keys};
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::Privilege;
use crate::system::describe::named_relations;
use meridian_sql_types::{Oid, SqlError, SqlResult};

impl Ddl<'_> {
    pub(super) async fn drop(&mut self, statement: &Statement) -> SqlResult<&'static str> {
        let Statement::Drop {
            object_type,
            if_exists,
            names,
            cascade,
            ..
        } = statement
        else {
            return Err(SqlError::internal("not a DROP"));
        };
        let mut targets = Vec::new();
        for name in names {
            targets.extend(self.target(*object_type, name, *if_exists)?);
        }
        for oid in targets {
            // An earlier one may have taken it along.
            match self.catalog.object(oid).cloned() {
                Some(object) => self.drop_object(&object, *cascade).await?,
                None => self.drop_index(oid, *cascade).await?,
            }
        }
        Ok(match object_type {
            ObjectType::Table => "DROP TABLE",
            ObjectType::View => "DROP VIEW",
            ObjectType::Index => "DROP INDEX",
            ObjectType::Schema => "DROP SCHEMA",
            ObjectType::Sequence => "DROP SEQUENCE",
            ObjectType::Type => "DROP TYPE",
            _ => "DROP",
        })
    }

    /// What DROP names, if the user may drop it. `None` if IF EXISTS allows that.
    fn target(&mut self, kind: ObjectType, name: &ObjectName, if_exists: bool) -> SqlResult<Option<Oid>> {
        let bare = object_name(name).1;
        let found = match kind {
            ObjectType::Schema => self.catalog.schema(&bare).ok(),
            ObjectType::Type => self.in_path(name, Catalog::type_in)?,
            _ => self.in_path(name, Catalog::relation_in)?,
        };
        let (label, code) = match kind {
            ObjectType::Table => ("table", state::UNDEFINED_TABLE),
            ObjectType::View => ("view", state::UNDEFINED_TABLE),
            ObjectType::Index => ("index", state::UNDEFINED_OBJECT),
            ObjectType::Schema => ("schema", state::INVALID_SCHEMA_NAME),
            ObjectType::Sequence => ("sequence", state::UNDEFINED_TABLE),
            ObjectType::Type => ("type", state::UNDEFINED_OBJECT),
            other => return Err(SqlError::unsupported(format!("DROP {other}"))),
        };
        let Some(oid) = found else {
            let what = format!("{label} \"{bare}\" does not exist");
            if !if_exists {
                return Err(SqlError::new(code, what));
            }
            self.notice(SqlError::new("00000", format!("{what}, skipping")));
            return Ok(None);
        };
        let found = self.catalog.object(oid).map_or("index", |object| object.kind());
        if found != label {
            let article = if kind == ObjectType::Index { "an" } else { "a" };
            let what = format!("\"{bare}\" is not {article} {label}");
            return Err(SqlError::new(state::WRONG_OBJECT_TYPE, what));
        }
        self.require_drop(oid)?;
        Ok(Some(oid))
    }

    async fn drop_index(&mut self, oid: Oid, cascade: bool) -> SqlResult<()> {
        let found = self.catalog.index(oid);
        let Some((mut table, index)) = found.map(|(table, index)| (table.clone(), index.clone())) else {
            return Ok(());
        };
        let name = &index.name;
        if index.is_constraint {
            let what = format!(
                "cannot drop index {name} because constraint {name} on table {} requires it",
                table.name
            );
            let hint = format!("You can drop constraint {name} on table {} instead.", table.name);
            return Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what).hint(hint));
        }
        table.indexes.retain(|index| index.oid != oid);
        self.drop_dependent_keys(&mut table, &format!("index {name}"), cascade)?;
        self.delete_index(&table, index.id).await?;
        self.put(Object::Table(table));
        Ok(())
    }

    /// Marks the entries of an index for deletion. There may be more of them than a transaction can
    /// write.
    pub(super) async fn delete_index(&self, table: &Table, id: u32) -> SqlResult<()> {
        let mark = keys::dropped_index(table.storage, id);
        self.run.txn.put(mark, bytes::Bytes::new()).await
    }

    /// Drops an object. Without CASCADE, others must not need it.
    pub(super) async fn drop_object(&mut self, object: &Object, cascade: bool) -> SqlResult<()> {
        let oid = object.oid();
        let label = match object {
            Object::Table(_) => "table",
            Object::View(_) => "view",
            Object::Schema(_) => "schema",
            Object::Sequence(_) => "sequence",
            Object::Enum(_) => "type",
        };
        if oid == PUBLIC && !cascade {
            // It always exists, so there is nothing to store.
        }
        let mut dependents: Vec<(Object, String)> = Vec::new();
        let mut changed: Vec<Table> = Vec::new();
        // The columns of a type.
        let mut typed: Vec<(Oid, Vec<String>)> = Vec::new();
        for other in self.catalog.objects().filter(|other| other.oid() != oid) {
            let needs = match (object, &**other) {
                (_, Object::View(view)) if view.uses.contains(&oid) => Some(format!("view {}", view.name)),
                (Object::Schema(_), other) if other.schema() == oid => {
                    Some(format!("{} {}", other.kind(), other.name()))
                }
                (Object::Table(_), Object::Table(table)) => {
                    let keys: Vec<&str> = table
                        .foreign_keys
                        .iter()
                        .filter(|key| key.to == oid)
                        .map(|key| key.name.as_str())
                        .collect();
                    if let Some(key) = keys.first() {
                        if !cascade {
                            return Err(needed(
                                label,
                                object.name(),
                                &format!("constraint {key} on table {}", table.name),
                            ));
                        }
                        let mut table = table.clone();
                        table.foreign_keys.retain(|key| key.to != oid);
                        changed.push(table);
                    }
                    None
                }
                (Object::Enum(found), Object::Table(table)) => {
                    let is_used = |column: &Column| column.ty.oid == oid || column.ty.oid == found.array;
                    match table.columns.iter().find(|column| is_used(column)) {
                        Some(column) if !cascade => {
                            let what = format!("column {} of table {}", column.name, table.name);
                            return Err(needed(label, object.name(), &what));
                        }
                        Some(_) => {
                            let columns = table.columns.iter().filter(|column| is_used(column));
                            let names = columns.map(|column| column.name.clone());
                            typed.push((table.oid, names.collect::<Vec<_>>()));
                            None
                        }
                        None => None,
                    }
                }
                (Object::Sequence(_), Object::Table(table)) => {
                    let takes_it = |column: &Column| {
                        let default = column.default.as_deref();
                        default.is_some_and(|default| named_relations(default).contains(&oid))
                    };
                    match table.columns.iter().position(takes_it) {
                        Some(place) if cascade => {
                            let mut table = table.clone();
                            if let Some(column) = table.columns.get_mut(place) {
                                column.default = None;
                            }
                            changed.push(table);
                            None
                        }
                        Some(_) => {
                            let what = format!("default value for column of table {}", table.name);
                            return Err(needed(label, object.name(), &what));
                        }
                        None => None,
                    }
                }
                _ => None,
            };
            if let Some(needs) = needs {
                dependents.push(((**other).clone(), needs));
            }
        }
        if let (Some((_, first)), false) = (dependents.first(), cascade) {
            return Err(needed(label, object.name(), first));
        }
        changed
            .into_iter()
            .for_each(|table| self.put(Object::Table(table)));
        for (table, columns) in typed {
            for column in columns {
                let Some(mut table) = self.catalog.table(table).cloned() else {
                    break;
                };
                let what = format!("drop cascades to column {column} of table {}", table.name);
                self.notice(SqlError::new("00000", what));
                Box::pin(self.drop_column(&mut table, &column, true, true)).await?;
                self.put(Object::Table(table));
            }
        }
        // Tables go before the types of their columns.
        dependents.sort_by_key(|(dependent, _)| matches!(dependent, Object::Enum(_)));
        for (dependent, what) in dependents {
            // An earlier one may have taken it along.
            if self.catalog.object(dependent.oid()).is_some() {
                self.notice(SqlError::new("00000", format!("drop cascades to {what}")));
                Box::pin(self.drop_object(&dependent, true)).await?;
            }
        }
        if let Object::Table(table) = object {
            self.discard(table.storage).await?;
            let owned: Vec<Oid> = self
                .catalog
                .objects()
                .filter(|other| matches!(&***other, Object::Sequence(found) if found.owned_by.is_some_and(|(owner, _)| owner == oid)))
                .map(|other| other.oid())
                .collect();
            for sequence in owned {
                self.remove(sequence);
            }
        }
        self.remove(oid);
        Ok(())
    }

    pub(super) async fn truncate(&mut self, truncate: &ast::Truncate) -> SqlResult<&'static str> {
        let is_cascade = matches!(truncate.cascade, Some(CascadeOption::Cascade));
        let mut tables = Vec::new();
        for target in &truncate.table_names {
            tables.push((*self.binder().table(&target.name)?).clone());
        }
        let mut place = 0;
        while let Some(table) = tables.get(place).cloned() {
            self.require(table.oid, Privilege::Truncate)?;
            if truncate.identity == Some(TruncateIdentityOption::Restart) {
                for sequence in self.catalog.sequences_of(table.oid) {
                    self.require_owner(sequence.oid)?;
                }
            }
            let referring: Vec<Table> = self
                .catalog
                .references_to(table.oid)
                .map(|(table, _)| table.clone())
                .collect();
            for other in referring {
                if tables.iter().any(|known| known.oid == other.oid) {
                    continue;
                }
                if !is_cascade {
                    let what = "cannot truncate a table referenced in a foreign key constraint";
                    return Err(SqlError::new(state::FEATURE_NOT_SUPPORTED, what)
                        .detail(format!("Table \"{}\" references \"{}\".", other.name, table.name))
                        .hint(format!(
                            "Truncate table \"{}\" at the same time, or use TRUNCATE ... CASCADE.",
                            other.name
                        )));
                }
                self.notice(SqlError::new(
                    "00000",
                    format!("truncate cascades to table \"{}\"", other.name),
                ));
                tables.push(other);
            }
            place += 1;
        }
        for mut table in tables {
            self.discard(table.storage).await?;
            table.storage = self.oid().await?.0;
            table.set_built();
            if truncate.identity == Some(TruncateIdentityOption::Restart) {
                let owned: Vec<_> = self.catalog.sequences_of(table.oid).cloned().collect();
                for sequence in owned {
                    self.restart(sequence, None).await?;
                }
            }
            self.put(Object::Table(table));
        }
        Ok("TRUNCATE TABLE")
    }
}

fn needed(label: &str, name: &str, dependent: &str) -> SqlError {
    let what = format!("cannot drop {label} {name} because other objects depend on it");
    SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
        .detail(format!("{dependent} depends on {label} {name}"))
        .hint("Use DROP ... CASCADE to drop the dependent objects too.")
}
