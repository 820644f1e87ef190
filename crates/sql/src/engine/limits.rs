//! The limits of Aurora DSQL, for tests of programs that will run there: `SET meridian.limits =
//! 'dsql'`.
//!
//! What DSQL refuses is refused with the same code. Conflicts reach the program as they do there,
//! because transactions are not run again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use sqlparser::ast::{
    AlterTableOperation, ArrayElemTypeDef, ColumnDef, DataType, LockType, ObjectType, Query, SetExpr,
    Statement as Tree, TableConstraint, TransactionIsolationLevel, TransactionMode,
};

use super::client::EngineSession;
use super::statement::{is_change, is_planned};
use super::transaction::Open;
use meridian_sql_ir::catalog::{Catalog, keys};
use meridian_sql_types::error::state;
use meridian_sql_ir::store::{Hop, Pages, Scan, Transaction};
use crate::syntax::Extension;
use meridian_sql_types::{SqlError, SqlResult};

/// The setting, and its only value besides `default`.
pub(super) const SETTING: &str = "meridian.limits";
const DSQL: &str = "dsql";

const ROWS: u64 = 3_000;
const BYTES: u64 = 10 << 20;
const AGE_MICROS: i64 = 300_000_000;

/// What a transaction has done so far that limits what may follow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Done {
    /// It has changed the schema.
    schema: bool,
    /// It has changed rows.
    rows: bool,
}

impl Done {
    fn by(tree: &Tree) -> Self {
        Self {
            schema: is_schema_change(tree),
            rows: is_planned(tree) && is_change(tree) || matches!(tree, Tree::Copy { to: false, .. }),
        }
    }
}

impl EngineSession {
    /// Whether the limits of DSQL hold.
    pub(super) fn has_limits(&self) -> bool {
        self.settings.is(SETTING, DSQL)
    }

    /// Refuses what DSQL would refuse.
    pub(super) fn check_limits(&mut self, tree: &Tree) -> SqlResult<()> {
        if !self.has_limits() {
            return Ok(());
        }
        check(tree)?;
        self.admit(Done::by(tree))
    }

    /// Adds a statement to the transaction, if DSQL allows it there.
    fn admit(&mut self, next: Done) -> SqlResult<()> {
        if self.open.is_some() && self.context.statement_time - self.context.transaction_time > AGE_MICROS {
            let what = "the transaction is older than 300 s, the limit of Aurora DSQL";
            return Err(SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, what));
        }
        self.done = follow(self.done, next)?;
        Ok(())
    }

    /// The same for statements that sqlparser does not know.
    pub(super) fn check_limits_of(&mut self, extension: &Extension) -> SqlResult<()> {
        match extension {
            Extension::Reindex { .. } if self.has_limits() => Err(refused("REINDEX")),
            Extension::ValidateAsync { .. } if self.has_limits() => self.admit(Done {
                schema: true,
                rows: false,
            }),
            _ => Ok(()),
        }
    }
}

impl Open {
    /// Lets the limits hold for this transaction.
    pub(super) fn limit(&mut self) {
        self.txn = Arc::new(Counted::new(self.txn.clone(), self.catalog.clone()));
        self.is_replayable = false;
    }
}

/// Checks the value of the setting.
pub(super) fn check_value(value: &str) -> SqlResult<()> {
    match value {
        DSQL | "default" | "" => Ok(()),
        other => {
            let what = format!("invalid value for parameter \"{SETTING}\": \"{other}\"");
            Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what).hint("Available values: default, dsql."))
        }
    }
}

fn refused(what: &str) -> SqlError {
    SqlError::new(
        state::FEATURE_NOT_SUPPORTED,
        format!("Aurora DSQL does not support {what}"),
    )
    .hint("SET meridian.limits = 'default' lifts its limits.")
}

/// A transaction changes the schema once, or rows.
fn follow(done: Done, next: Done) -> SqlResult<Done> {
    if next.schema && done.schema {
        return Err(refused("several changes of the schema in one transaction"));
    }
    if next.schema && done.rows || next.rows && done.schema {
        return Err(refused("changes of the schema and of rows in one transaction"));
    }
    Ok(Done {
        schema: done.schema || next.schema,
        rows: done.rows || next.rows,
    })
}

fn is_schema_change(tree: &Tree) -> bool {
    matches!(
        tree,
        Tree::CreateTable(_)
            | Tree::CreateView(_)
            | Tree::CreateIndex(_)
            | Tree::CreateSchema { .. }
            | Tree::CreateSequence { .. }
            | Tree::AlterTable(_)
            | Tree::AlterIndex { .. }
            | Tree::Drop { .. }
            | Tree::Comment { .. }
            | Tree::Grant(_)
            | Tree::Revoke(_)
    )
}

/// Refuses a statement that DSQL does not know, whatever else its transaction does.
fn check(tree: &Tree) -> SqlResult<()> {
    match tree {
        Tree::Truncate(_) => Err(refused("TRUNCATE")),
        Tree::Savepoint { .. } | Tree::ReleaseSavepoint { .. } => Err(refused("savepoints")),
        Tree::Rollback {
            savepoint: Some(_), ..
        } => Err(refused("savepoints")),
        Tree::CreateExtension(_) => Err(refused("extensions")),
        Tree::CreateType { .. } => Err(refused("CREATE TYPE")),
        Tree::Vacuum(_) => Err(refused("VACUUM")),
        Tree::Drop {
            object_type: ObjectType::Type,
            ..
        } => Err(refused("DROP TYPE")),
        Tree::CreateIndex(create) if !create.r#async => {
            Err(refused("CREATE INDEX without ASYNC").hint("Use CREATE INDEX ASYNC."))
        }
        Tree::StartTransaction { modes, .. } => modes.iter().try_for_each(mode),
        Tree::Set(sqlparser::ast::Set::SetTransaction { .. }) => Err(refused("SET TRANSACTION")),
        Tree::CreateTable(create) if create.temporary => Err(refused("temporary tables")),
        Tree::CreateView(create) if create.temporary => Err(refused("temporary views")),
        Tree::CreateTable(create) => create.columns.iter().try_for_each(column),
        Tree::AlterTable(alter) => alter.operations.iter().try_for_each(operation),
        Tree::Query(query) => locks(query),
        _ => Ok(()),
    }
}

fn mode(mode: &TransactionMode) -> SqlResult<()> {
    match mode {
        TransactionMode::IsolationLevel(level) if *level != TransactionIsolationLevel::RepeatableRead => {
            Err(refused(&format!("the isolation level {level}")))
        }
        _ => Ok(()),
    }
}

fn column(column: &ColumnDef) -> SqlResult<()> {
    let name = column.data_type.to_string().to_lowercase();
    match &column.data_type {
        DataType::Array(ArrayElemTypeDef::SquareBracket(..) | ArrayElemTypeDef::AngleBracket(_)) => {
            Err(refused("columns with arrays"))
        }
        _ if ["serial", "bigserial", "smallserial"].contains(&name.as_str()) => {
            let what = format!("type \"{name}\" does not exist in Aurora DSQL");
            Err(SqlError::new(state::UNDEFINED_OBJECT, what)
                .hint("Use GENERATED BY DEFAULT AS IDENTITY (CACHE 1), or uuid."))
        }
        _ => Ok(()),
    }
}

fn operation(operation: &AlterTableOperation) -> SqlResult<()> {
    match operation {
        AlterTableOperation::AddColumn { column_def, .. } => column(column_def),
        AlterTableOperation::AddConstraint {
            constraint: TableConstraint::Check(_) | TableConstraint::ForeignKey(_),
            not_valid: false,
        } => Err(refused("ADD CONSTRAINT without NOT VALID")),
        _ => Ok(()),
    }
}

fn locks(query: &Query) -> SqlResult<()> {
    if query.locks.iter().any(|lock| lock.lock_type == LockType::Share) {
        return Err(refused("FOR SHARE"));
    }
    match &*query.body {
        SetExpr::Query(inner) => locks(inner),
        _ => Ok(()),
    }
}

/// A transaction that counts the rows that it changes.
pub(super) struct Counted {
    inner: Arc<dyn Transaction>,
    catalog: Arc<Catalog>,
    rows: AtomicU64,
    bytes: AtomicU64,
}

impl Counted {
    pub(super) fn new(inner: Arc<dyn Transaction>, catalog: Arc<Catalog>) -> Self {
        Self {
            inner,
            catalog,
            rows: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        }
    }

    fn count(&self, key: &Bytes, value: usize) -> SqlResult<()> {
        let is_row = keys::storage(key).is_some_and(|storage| {
            let table = self.catalog.tables().find(|table| table.storage == storage);
            table.is_some_and(|table| {
                let rows = keys::index(storage, table.primary().map_or(0, |index| index.id));
                key.starts_with(&rows)
            })
        });
        if !is_row {
            return Ok(());
        }
        let size = (key.len() + value) as u64;
        let exceeded = |what: &str| {
            let what = format!("the transaction changes more than {what}, the limit of Aurora DSQL");
            Err(SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, what))
        };
        if self.rows.fetch_add(1, Ordering::Relaxed) >= ROWS {
            return exceeded("3000 rows");
        }
        if self.bytes.fetch_add(size, Ordering::Relaxed) + size > BYTES {
            return exceeded("10 MiB");
        }
        Ok(())
    }
}

impl Transaction for Counted {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        self.inner.get(keys, for_update)
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.inner.scan(scan)
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        match self.count(&key, value.len()) {
            Ok(()) => self.inner.put(key, value),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        match self.count(&key, 0) {
            Ok(()) => self.inner.delete(key),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }

    fn savepoint(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.savepoint(name)
    }

    fn rollback_to(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.rollback_to(name)
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        self.inner.count(start, end)
    }

    fn token(&self) -> Option<String> {
        self.inner.token()
    }

    fn hops(&self) -> Vec<Hop> {
        self.inner.hops()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.commit()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        self.inner.rollback()
    }
}
