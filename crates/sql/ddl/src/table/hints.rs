//! Clauses about PostgreSQL's physical storage, statistics and replication. They are validated and
//! shown in the catalog, and do not change how rows are stored.

use meridian_sql_ir::catalog::{Index, Object, Sequence, Table};
use meridian_sql_parser::ast::{Ident, ReplicaIdentity};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::Ddl;

/// PostgreSQL's access methods for indexes.
pub(super) const INDEX_METHODS: [&str; 6] = ["btree", "hash", "gist", "spgist", "gin", "brin"];
const MAX_STATISTICS_TARGET: i32 = 10_000;

/// Only the default tablespace exists.
pub(super) fn check_tablespace(name: Option<&Ident>) -> SqlResult<()> {
    match name.map(|name| name.value.as_str()) {
        None | Some("pg_default") => Ok(()),
        Some("pg_global") => Err(SqlError::invalid_value(
            "only shared relations can be placed in pg_global tablespace",
        )),
        Some(name) => Err(SqlError::undefined_object("tablespace", name)),
    }
}

pub(super) fn check_table_method(name: Option<&Ident>) -> SqlResult<()> {
    match name.map(|name| name.value.as_str()) {
        None | Some("heap") => Ok(()),
        Some(name) if INDEX_METHODS.contains(&name) => {
            let what = format!("access method \"{name}\" is not of type TABLE");
            Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what))
        }
        Some(name) => Err(SqlError::undefined_object("access method", name)),
    }
}

impl Ddl<'_> {
    pub(super) fn statistics_target(&mut self, target: i32) -> SqlResult<Option<i32>> {
        if target < -1 {
            return Err(SqlError::invalid_value(format!(
                "statistics target {target} is too low"
            )));
        }
        if target > MAX_STATISTICS_TARGET {
            self.warn(SqlError::invalid_value(format!(
                "lowering statistics target to {MAX_STATISTICS_TARGET}"
            )));
        }
        Ok((target >= 0).then_some(target.min(MAX_STATISTICS_TARGET)))
    }

    pub(super) fn storage_mode(&self, ty: Oid, mode: &Ident) -> SqlResult<Option<char>> {
        let letter = match mode.value.to_ascii_lowercase().as_str() {
            "default" => return Ok(None),
            "plain" => return Ok(Some('p')),
            "external" => 'e',
            "extended" => 'x',
            "main" => 'm',
            other => {
                return Err(SqlError::invalid_value(format!(
                    "invalid storage type \"{other}\""
                )));
            }
        };
        self.require_variable_length(ty, "can only have storage PLAIN")?;
        Ok(Some(letter))
    }

    pub(super) fn compression_method(&self, ty: Oid, method: &Ident) -> SqlResult<Option<char>> {
        if method.value == "default" {
            return Ok(None);
        }
        self.require_variable_length(ty, "does not support compression")?;
        match method.value.as_str() {
            "pglz" => Ok(Some('p')),
            "lz4" => Ok(Some('l')),
            other => Err(SqlError::invalid_value(format!(
                "invalid compression method \"{other}\""
            ))),
        }
    }

    fn require_variable_length(&self, ty: Oid, otherwise: &str) -> SqlResult<()> {
        if ty.built_in().is_none_or(|found| found.length == -1) && self.catalog.enum_type(ty).is_none() {
            return Ok(());
        }
        let what = format!("column data type {} {otherwise}", self.binder().type_name(ty));
        Err(SqlError::no_feature(what))
    }

    /// SET LOGGED and SET UNLOGGED.
    pub(super) fn set_logged(&mut self, table: &mut Table, is_logged: bool) -> SqlResult<()> {
        let name = &table.name;
        let refuse = |what: String| Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
        if self.catalog.is_temporary_schema(table.schema) {
            return refuse(format!(
                "cannot change logged status of table \"{name}\" because it is temporary"
            ));
        }
        if table.is_unlogged != is_logged {
            return Ok(());
        }
        if !is_logged
            && self
                .catalog
                .publications()
                .iter()
                .any(|found| found.has(table.oid))
        {
            let what =
                format!("cannot change table \"{name}\" to unlogged because it is part of a publication");
            return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                .detail("Unlogged relations cannot be replicated."));
        }
        let related: Vec<&Table> = match is_logged {
            true => table
                .foreign_keys
                .iter()
                .filter_map(|key| self.catalog.table(key.to))
                .collect(),
            false => self
                .catalog
                .references_to(table.oid)
                .map(|(child, _)| child)
                .collect(),
        };
        let obstacle = related
            .into_iter()
            .find(|other| other.oid != table.oid && other.is_unlogged == is_logged);
        if let Some(other) = obstacle {
            let (new, old) = if is_logged {
                ("logged", "unlogged")
            } else {
                ("unlogged", "logged")
            };
            return refuse(format!(
                "could not change table \"{name}\" to {new} because it references {old} table \"{}\"",
                other.name
            ));
        }
        table.is_unlogged = !is_logged;
        for sequence in self.catalog.sequences_of(table.oid).cloned().collect::<Vec<_>>() {
            self.put(Object::Sequence(Sequence {
                is_unlogged: !is_logged,
                ..sequence
            }));
        }
        Ok(())
    }

    /// CLUSTER ON and SET WITHOUT CLUSTER. Rows stay in the order of their primary key.
    pub(super) fn cluster_on(&self, table: &mut Table, name: Option<&Ident>) -> SqlResult<()> {
        let chosen = name.map(|name| self.index_of(table, &name.value)).transpose()?;
        if let Some(index) = chosen.filter(|index| !can_cluster(index) || !index.has_all_rows()) {
            let name = &index.name;
            let what = match (!can_cluster(index), index.is_building) {
                (true, _) => format!("index \"{name}\" because access method does not support clustering"),
                (_, true) => format!("invalid index \"{name}\""),
                _ => format!("partial index \"{name}\""),
            };
            return Err(SqlError::no_feature(format!("cannot cluster on {what}")));
        }
        let chosen = chosen.map(|index| index.oid);
        for index in &mut table.indexes {
            index.is_clustered = Some(index.oid) == chosen;
        }
        Ok(())
    }

    pub(super) fn set_replica_identity(
        &self,
        table: &mut Table,
        identity: &ReplicaIdentity,
    ) -> SqlResult<()> {
        let (letter, chosen) = match identity {
            ReplicaIdentity::Default => (None, None),
            ReplicaIdentity::Full => (Some('f'), None),
            ReplicaIdentity::Nothing => (Some('n'), None),
            ReplicaIdentity::Index(name) => {
                let index = self.index_of(table, &name.value)?;
                check_replica_identity(table, index)?;
                (Some('i'), Some(index.oid))
            }
        };
        table.replica_identity = letter;
        for index in &mut table.indexes {
            index.is_replica_identity = Some(index.oid) == chosen;
        }
        Ok(())
    }

    fn index_of<'t>(&self, table: &'t Table, name: &str) -> SqlResult<&'t Index> {
        let Some(oid) = self.catalog.relation_in(table.schema, name) else {
            let what = format!("index \"{name}\" for table \"{}\" does not exist", table.name);
            return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
        };
        table
            .indexes
            .iter()
            .find(|index| index.oid == oid)
            .ok_or_else(|| {
                let what = format!("\"{name}\" is not an index for table \"{}\"", table.name);
                SqlError::wrong_object(what)
            })
    }
}

fn can_cluster(index: &Index) -> bool {
    matches!(index.method(), "btree" | "gist")
}

/// Refuses an index that does not identify every row at all times.
fn check_replica_identity(table: &Table, index: &Index) -> SqlResult<()> {
    let name = &index.name;
    let faults = [
        (
            !index.is_declared_unique(),
            state::WRONG_OBJECT_TYPE,
            "non-unique",
        ),
        (index.is_deferrable, state::FEATURE_NOT_SUPPORTED, "non-immediate"),
        (
            index.column_ids().contains(&0),
            state::FEATURE_NOT_SUPPORTED,
            "expression",
        ),
        (index.predicate.is_some(), state::FEATURE_NOT_SUPPORTED, "partial"),
    ];
    if let Some((_, code, kind)) = faults.into_iter().find(|(applies, ..)| *applies) {
        return Err(SqlError::new(
            code,
            format!("cannot use {kind} index \"{name}\" as replica identity"),
        ));
    }
    let mut columns = index.columns.iter().filter_map(|key| table.column(key.column));
    let Some(column) = columns.find(|column| !column.not_null) else {
        return Ok(());
    };
    let what = format!(
        "index \"{name}\" cannot be used as replica identity because column \"{}\" is nullable",
        column.name
    );
    Err(SqlError::wrong_object(what))
}
