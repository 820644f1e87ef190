//! Statements that change the catalogue.
//!
//! They run within the transaction of the session, so several of them, also together with changes
//! of data, take effect together or not at all. Every transaction that writes a table checks at its
//! commit that the table's descriptor is still the one that it used.
//!
//! Invariant: a statement finds its targets through `ownership`, which checks the user's rights
//! before any row is read and before anything is changed.

mod alter;
mod change;
mod constraints;
mod create;
mod database;
mod default_privileges;
mod drop;
mod expressions;
mod grant;
mod index;
mod like;
mod owned;
mod ownership;
mod references;
mod reindex;
mod relocate;
mod table;
mod texts;
mod triggers;
mod types;
mod using_index;
mod validate;
mod view_options;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sqlparser::ast::{CommentObject, Expr, ObjectName, Statement, UnaryOperator, Value};

use meridian_sql_binder::{Binder, object_name};
use meridian_sql_ir::catalog::{self, Catalog, Object, PUBLIC, Table, keys};
use meridian_sql_types::error::state;
use meridian_sql_executor::Run;
use meridian_sql_ir::expr::Env;
use crate::session::Notice;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

pub(crate) use database::apply_options;

/// Names are cut to this length.
const MAX_NAME: usize = 63;
/// How many numbers for objects are taken at once.
const NUMBERS: u32 = 32;

/// Runs one statement that changes the catalogue.
pub(crate) struct Ddl<'a> {
    pub(crate) run: &'a Run,
    /// The catalogue with the changes so far.
    pub(crate) catalog: Catalog,
    /// The catalogue before the statement.
    before: Arc<Catalog>,
    pub(crate) context: &'a Arc<Context>,
    pub(crate) search_path: &'a [Oid],
    pub(crate) text: &'a str,
    pub(crate) notices: Vec<Notice>,
    /// Temporary relations that were created, and whether they end with the transaction.
    temporary: Vec<(Oid, bool)>,
    /// Whether an index may be left for a job.
    may_build: bool,
    /// The indexes that were.
    building: Vec<Oid>,
    completed_job: Option<Oid>,
    numbers: (u32, u32),
    changed: BTreeSet<Oid>,
    /// The columns that ALTER … TYPE has rewritten, by table and id: whether a value has changed.
    retyped: BTreeMap<(Oid, u32), bool>,
    has_changed_database: bool,
}

/// The result of a statement.
pub(crate) struct Done {
    /// The tag for the client.
    pub(crate) tag: String,
    /// Whether it has changed the schema or privileges.
    pub(crate) has_changed: bool,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) notices: Vec<Notice>,
    /// Temporary relations that were created, and whether they end with the transaction.
    pub(crate) temporary: Vec<(Oid, bool)>,
    /// Indexes whose entries a job has to add after the commit.
    pub(crate) building: Vec<Oid>,
    /// A job that the statement has done itself, and whose number the client gets.
    pub(crate) completed_job: Option<Oid>,
}

impl<'a> Ddl<'a> {
    /// Runs a statement. `None`: it does not change the catalogue. `may_build`: whether it may
    /// leave the entries of an index for a job.
    pub(crate) async fn run(
        run: &'a Run,
        env: &'a Env,
        search_path: &'a [Oid],
        statement: &'a crate::session::Statement,
        may_build: bool,
    ) -> SqlResult<Option<Done>> {
        let mut ddl = Self {
            run,
            catalog: (*env.catalog).clone(),
            before: env.catalog.clone(),
            context: &env.context,
            search_path,
            text: &statement.text,
            notices: Vec::new(),
            temporary: Vec::new(),
            may_build,
            building: Vec::new(),
            completed_job: None,
            numbers: (0, 0),
            changed: BTreeSet::new(),
            retyped: BTreeMap::new(),
            has_changed_database: false,
        };
        let tag = match (&statement.tree, &statement.extension) {
            (Some(tree), _) => ddl.statement(tree).await?,
            (None, Some(extension)) => ddl.extension(extension).await?,
            (None, None) => None,
        };
        let Some(tag) = tag else {
            return Ok(None);
        };
        ddl.check_retyped_keys().await?;
        let has_changed = ddl.has_changed_database || !ddl.changed.is_empty();
        ddl.store().await?;
        Ok(Some(Done {
            has_changed,
            tag: tag.to_owned(),
            catalog: Arc::new(ddl.catalog),
            notices: ddl.notices,
            temporary: ddl.temporary,
            building: ddl.building,
            completed_job: ddl.completed_job,
        }))
    }

    /// Runs a statement, and returns its tag. `None`: it does not change the catalogue.
    async fn statement(&mut self, statement: &Statement) -> SqlResult<Option<&'static str>> {
        Ok(Some(match statement {
            Statement::CreateTable(create) => self.create_table(create).await?,
            Statement::CreateIndex(create) => self.create_index(create).await?,
            Statement::CreateView(create) => self.create_view(create).await?,
            Statement::CreateSequence {
                temporary,
                if_not_exists,
                name,
                sequence_options,
                ..
            } => {
                self.create_sequence(name, *temporary, *if_not_exists, sequence_options)
                    .await?
            }
            Statement::CreateSchema {
                schema_name,
                if_not_exists,
                ..
            } => self.create_schema(schema_name, *if_not_exists).await?,
            Statement::CreateType { name, representation } => {
                self.create_type(name, representation.as_ref()).await?
            }
            Statement::AlterTable(alter) => self.alter_table(alter).await?,
            Statement::AlterIndex { name, operation } => self.alter_index(name, operation)?,
            Statement::AlterView(alter) => self.alter_view(alter)?,
            Statement::AlterType(alter) => self.alter_type(alter)?,
            Statement::AlterSchema(alter) => self.alter_schema(alter)?,
            Statement::Drop { .. } => self.drop(statement).await?,
            Statement::Truncate(truncate) => self.truncate(truncate).await?,
            Statement::Comment {
                object_type: CommentObject::Database,
                object_name: name,
                ..
            } => {
                self.owned_database(&object_name(name).1).await?;
                "COMMENT"
            }
            Statement::Comment {
                object_type,
                object_name,
                comment,
                ..
            } => self.comment(object_type, object_name, comment.clone())?,
            Statement::Grant(_) | Statement::Revoke(_) => self.grant_or_revoke(statement, false).await?,
            Statement::AlterDefaultPrivileges(alter) => self.alter_default_privileges(alter)?,
            _ => return Ok(None),
        }))
    }

    /// Stores the changed descriptors.
    async fn store(&mut self) -> SqlResult<()> {
        if self.changed.is_empty() {
            return Ok(());
        }
        self.rename_in_texts();
        self.check_immutable()?;
        if self.numbers.1 == 0 {
            self.take_numbers().await?;
        }
        for oid in std::mem::take(&mut self.changed) {
            if self.before.object(oid).is_none()
                && let Some(mut new) = self.catalog.object(oid).map(|object| (**object).clone())
            {
                self.add_default_grants(&mut new);
                self.catalog.insert(new);
            }
            let object = self.catalog.object(oid).cloned();
            catalog::store(&*self.run.txn, oid, object.as_deref()).await?;
        }
        Ok(())
    }

    async fn take_numbers(&mut self) -> SqlResult<()> {
        let (version, first) = catalog::touch(&*self.run.txn, NUMBERS).await?;
        self.catalog.version = version;
        self.numbers = (first.0, first.0 + NUMBERS);
        Ok(())
    }

    /// The number for a new object.
    pub(crate) async fn oid(&mut self) -> SqlResult<Oid> {
        if self.numbers.0 == self.numbers.1 {
            self.take_numbers().await?;
        }
        self.numbers.0 += 1;
        Ok(Oid(self.numbers.0 - 1))
    }

    /// Adds or replaces an object.
    pub(crate) fn put(&mut self, object: Object) {
        self.changed.insert(object.oid());
        self.catalog.insert(object);
    }

    pub(crate) fn remove(&mut self, oid: Oid) {
        self.changed.insert(oid);
        self.catalog.remove(oid);
    }

    /// Marks the rows of a table for deletion, and lets transactions that write them fail.
    pub(crate) async fn discard(&self, storage: u32) -> SqlResult<()> {
        self.run
            .txn
            .put(keys::garbage(storage), bytes::Bytes::new())
            .await?;
        self.run
            .txn
            .put(keys::table_version(storage), bytes::Bytes::new())
            .await
    }

    pub(crate) fn notice(&mut self, error: SqlError) {
        self.notices.push(Notice {
            severity: "NOTICE",
            error,
        });
    }

    pub(crate) fn binder(&self) -> Binder<'_> {
        Binder::new(
            &self.catalog,
            self.context,
            self.search_path,
            self.text,
            Vec::new(),
        )
    }

    /// The environment of expressions, with the catalogue as it is now.
    pub(crate) fn env(&self) -> Arc<Env> {
        Arc::new(Env {
            context: self.context.clone(),
            catalog: Arc::new(self.catalog.clone()),
            params: Arc::new([]),
            outer: Vec::new(),
        })
    }

    /// The schema and the name of a new object. The user must be allowed to create it there.
    pub(crate) fn new_name(&self, name: &ObjectName) -> SqlResult<(Oid, String)> {
        let (schema, bare) = object_name(name);
        let schema = match schema {
            Some(schema) => self.catalog.schema_for(&schema, self.context)?,
            None => self.default_schema()?,
        };
        self.require_create(schema)?;
        Ok((schema, shortened(&bare)))
    }

    /// The first schema of the search path that the user may use.
    fn default_schema(&self) -> SqlResult<Oid> {
        let path = self.search_path.iter().copied();
        let mut path = path
            .filter(|schema| Some(*schema) != self.context.temporary_schema)
            .peekable();
        if path.peek().is_none() {
            return Ok(PUBLIC);
        }
        path.find(|schema| self.binder().is_usable(*schema))
            .ok_or_else(|| {
                SqlError::new(
                    state::INVALID_SCHEMA_NAME,
                    "no schema has been selected to create in",
                )
                .hint("Name a schema, or ask for the privilege USAGE on one of the search path.")
            })
    }

    /// Refuses a name that a relation of the schema has already. With IF NOT EXISTS, tells the
    /// client and returns true.
    pub(crate) fn exists(&mut self, schema: Oid, name: &str, if_not_exists: bool) -> SqlResult<bool> {
        if self.catalog.relation_in(schema, name).is_none() {
            return Ok(false);
        }
        let error = SqlError::new(
            state::DUPLICATE_TABLE,
            format!("relation \"{name}\" already exists"),
        );
        if !if_not_exists {
            return Err(error);
        }
        self.notice(SqlError::new(error.code, format!("{}, skipping", error.message)));
        Ok(true)
    }

    /// A name for an index or constraint that no relation of the schema and no constraint of the
    /// table has yet: `table_column_key`.
    pub(crate) fn free_name(&self, table: &Table, columns: &[String], ending: &str) -> String {
        let mut parts = vec![table.name.clone()];
        parts.extend(columns.iter().cloned());
        let base = parts.join("_");
        let is_taken = |name: &str| {
            self.catalog.relation_in(table.schema, name).is_some()
                || table.indexes.iter().any(|index| index.name == name)
                || table.checks.iter().any(|check| check.name == name)
                || table.foreign_keys.iter().any(|key| key.name == name)
        };
        let mut number = 0;
        loop {
            let suffix = if number == 0 {
                format!("_{ending}")
            } else {
                format!("_{ending}{number}")
            };
            let mut start = base.clone();
            while start.len() + suffix.len() > MAX_NAME {
                start.pop();
            }
            let name = start + &suffix;
            if !is_taken(&name) {
                return name;
            }
            number += 1;
        }
    }

    /// The table with this name, which the user must own. `None` if IF EXISTS allows that.
    pub(crate) fn table_named(
        &mut self,
        name: &ObjectName,
        if_exists: bool,
    ) -> SqlResult<Option<Arc<Table>>> {
        match self.owned_table(name) {
            Ok(table) => Ok(Some(table)),
            Err(error)
                if if_exists
                    && [state::UNDEFINED_TABLE, state::INVALID_SCHEMA_NAME].contains(&error.code) =>
            {
                self.notice(SqlError::new("00000", format!("{}, skipping", error.message)));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// A name that fits.
pub(crate) fn shortened(name: &str) -> String {
    let mut end = name.len().min(MAX_NAME);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    name.get(..end).unwrap_or_default().to_owned()
}

/// An integer that is written in a statement.
pub(crate) fn integer(expr: &Expr) -> SqlResult<i64> {
    let number = match expr {
        Expr::Value(value) => match &value.value {
            Value::Number(digits, _) => digits.parse().ok(),
            _ => None,
        },
        Expr::UnaryOp {
            op: UnaryOperator::Minus,
            expr,
        } => match &**expr {
            Expr::Value(value) => match &value.value {
                Value::Number(digits, _) => format!("-{digits}").parse().ok(),
                _ => None,
            },
            _ => None,
        },
        _ => None,
    };
    number.ok_or_else(|| SqlError::new(state::SYNTAX_ERROR, format!("syntax error at or near \"{expr}\"")))
}
