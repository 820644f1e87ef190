//! Finds the partition for a row, and checks that a row is in the right one.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::expr::{Env, Expr, eval_all};
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use meridian_types::LockMode;
use parking_lot::Mutex;

use crate::{Definitions, ExecutionContext, may_read_columns, shown, table_names};

/// Evaluates the partition keys of a tree on the rows of one of its tables.
pub struct Router {
    table: Arc<Table>,
    /// `None`: keys with expressions stay unknown.
    definitions: Option<&'static dyn Definitions>,
    /// The keys of the partitioned tables that it has met.
    keys: Mutex<BTreeMap<Oid, Arc<[Expr]>>>,
}

impl Router {
    /// For rows of this table.
    pub fn new(table: Arc<Table>, definitions: Option<&'static dyn Definitions>) -> Self {
        Self {
            table,
            definitions,
            keys: Mutex::default(),
        }
    }

    /// The partition key of a table of the tree, over the rows of the router's own.
    pub fn key_of(&self, parent: &Table, env: &Env) -> SqlResult<Arc<[Expr]>> {
        if let Some(known) = self.keys.lock().get(&parent.oid) {
            return Ok(known.clone());
        }
        let unknown = || SqlError::internal("a part of a partition key is unknown");
        let parts = parent.partition_key.iter().flat_map(|key| &key.parts);
        let bound = parts.map(|part| match (&part.key.expression, &self.definitions) {
            (Some(text), Some(definitions)) => definitions.expression(text, &self.table, env),
            (Some(_), None) => Err(unknown()),
            (None, _) => {
                let position = self
                    .table
                    .position_like(parent, part.key.column)
                    .ok_or_else(unknown)?;
                Ok(Expr::column(position, self.table.columns[position].ty))
            }
        });
        let key: Arc<[Expr]> = bound.collect::<SqlResult<_>>()?;
        self.keys.lock().insert(parent.oid, key.clone());
        Ok(key)
    }

    fn step<'e>(&self, parent: &Table, row: &[Datum], env: &'e Env) -> SqlResult<Result<&'e Table, Row>> {
        let values = eval_all(&self.key_of(parent, env)?, row, env)?;
        Ok(env
            .catalog
            .partition_for(parent, &values, &env.context)?
            .ok_or(values))
    }

    /// The leaf below its table to which a row belongs. Otherwise the table that has no partition
    /// for it, and the values of that table's key.
    fn descend<'e>(&'e self, row: &[Datum], env: &'e Env) -> SqlResult<Result<Oid, (&'e Table, Row)>> {
        let mut table = &*self.table;
        while table.is_partitioned() {
            match self.step(table, row, env)? {
                Ok(partition) => table = partition,
                Err(values) => return Ok(Err((table, values))),
            }
        }
        Ok(Ok(table.oid))
    }

    /// The leaf for a row that is to be stored.
    pub(crate) fn route(&self, row: &[Datum], run: &ExecutionContext, env: &Env) -> SqlResult<Oid> {
        self.descend(row, env)?.map_err(|(parent, values)| {
            run.note_definitions([(parent.oid, LockMode::RowExclusive)], env);
            let what = format!("no partition of relation \"{}\" found for row", parent.name);
            let mut error = SqlError::new(state::CHECK_VIOLATION, what)
                .hint("Create a partition for these values, or a DEFAULT partition.")
                .names(table_names(parent, None, &env.catalog));
            error.detail = self.described_key(parent, &values, env);
            error
        })
    }

    /// Whether a row meets the partition constraint of its table, which includes those above.
    pub fn fits(&self, row: &[Datum], env: &Env) -> SqlResult<bool> {
        let mut child = self.table.oid;
        for parent in env.catalog.ancestors(&self.table) {
            if !self.step(parent, row, env)?.is_ok_and(|found| found.oid == child) {
                return Ok(false);
            }
            child = parent.oid;
        }
        Ok(true)
    }

    /// `None`: the user may not see the values.
    fn described_key(&self, parent: &Table, values: &[Datum], env: &Env) -> Option<String> {
        let parts = &parent.partition_key.as_ref()?.parts;
        let has_expression = parts.iter().any(|part| part.key.expression.is_some());
        let ids = Vec::from_iter(
            parts
                .iter()
                .map(|part| part.key.column)
                .filter(|_| !has_expression),
        );
        if !may_read_columns(parent, &ids, env) {
            return None;
        }
        let names = parts.iter().map(|part| match parent.column(part.key.column) {
            Some(column) => column.name.as_str(),
            None => part.key.expression.as_deref().unwrap_or_default(),
        });
        let key = self.key_of(parent, env).ok()?;
        let values = values
            .iter()
            .zip(&*key)
            .map(|(value, part)| shown(value, part.ty, env));
        let (names, values) = (
            Vec::from_iter(names).join(", "),
            Vec::from_iter(values).join(", "),
        );
        Some(format!(
            "Partition key of the failing row contains ({names}) = ({values})."
        ))
    }
}
