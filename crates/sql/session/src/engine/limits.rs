//! The limits of Aurora DSQL, for tests of programs that will run there: `SET meridian.limits =
//! 'dsql'`.
//!
//! What DSQL refuses is refused with the same code. Conflicts reach the program as they do there,
//! because transactions are not replayed.

mod counted;

use std::sync::Arc;

use meridian_sql_binder::has_modifying_cte;
use meridian_sql_parser::ast::{self, Ddl, Dml, Statement as Tree, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use self::counted::Counted;
use super::client::EngineSession;
use super::modes::level_name;
use super::replay::NoReplay;
use super::transaction::{Concurrency, Redo, TransactionState};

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
            schema: matches!(tree, Tree::Ddl(_)),
            rows: match tree {
                Tree::Dml(Dml::Query(query)) => has_modifying_cte(query),
                Tree::Dml(_) => true,
                Tree::Copy(copy) => copy.is_from,
                _ => false,
            },
        }
    }
}

impl EngineSession {
    /// Whether the limits of DSQL hold.
    pub(super) fn has_limits(&self) -> bool {
        self.context.settings.text("meridian.limits") == "dsql"
    }

    /// Refuses what DSQL would refuse.
    pub(super) fn check_limits(&mut self, tree: &Tree) -> SqlResult<()> {
        if !self.has_limits() {
            return Ok(());
        }
        check(tree)?;
        // A transaction that is too old can still end.
        if !matches!(
            tree,
            Tree::Transaction(Transaction::Commit { .. } | Transaction::Rollback { .. })
        ) {
            self.check_age()?;
        }
        self.block.done = follow(self.block.done, Done::by(tree))?;
        Ok(())
    }

    /// Refuses a statement or the commit of a transaction that is too old for DSQL.
    pub(super) fn check_age(&self) -> SqlResult<()> {
        if self.open.is_none()
            || !self.has_limits()
            || (self.engine.clock)() - self.context.transaction_time <= AGE_MICROS
        {
            return Ok(());
        }
        let what = "the transaction is older than 300 s, the limit of Aurora DSQL";
        Err(SqlError::over_limit(what).hint(
            "Divide its work among several transactions. SET meridian.limits = 'default' lifts the limit.",
        ))
    }
}

impl TransactionState {
    /// Lets the limits hold for this transaction.
    pub(super) fn limit(&mut self) {
        self.txn = Arc::new(Counted::new(self.txn.clone(), self.catalog.clone()));
        self.log
            .forbid_replay(NoReplay::Used("the limits of Aurora DSQL"));
        self.redo = Redo::Forbidden;
        self.concurrency = Concurrency::Lockless;
    }
}

fn refused(what: &str) -> SqlError {
    SqlError::no_feature(format!("Aurora DSQL does not support {what}"))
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

/// Refuses a statement that DSQL does not know, whatever else its transaction does.
fn check(tree: &Tree) -> SqlResult<()> {
    let is_shared = |lock: &ast::Locking| lock.strength == ast::LockStrength::Share;
    match tree {
        Tree::Ddl(ddl) => check_ddl(ddl),
        Tree::Transaction(
            Transaction::Savepoint(_) | Transaction::Release(_) | Transaction::RollbackTo(_),
        ) => Err(refused("savepoints")),
        Tree::Transaction(Transaction::Begin { modes, .. }) => modes.iter().try_for_each(check_mode),
        Tree::Listen(_) | Tree::Notify { .. } => Err(refused("LISTEN and NOTIFY")),
        Tree::Vacuum(vacuum) if vacuum.is_vacuum => Err(refused("VACUUM")),
        Tree::Set {
            setting: ast::Setting::Transaction(_) | ast::Setting::SessionCharacteristics(_),
            ..
        } => Err(refused("SET TRANSACTION")),
        Tree::Dml(Dml::Query(query)) if query.locking.iter().any(is_shared) => Err(refused("FOR SHARE")),
        _ => Ok(()),
    }
}

fn check_ddl(ddl: &Ddl) -> SqlResult<()> {
    use ast::Persistence::Temporary;
    match ddl {
        Ddl::Truncate(_) => Err(refused("TRUNCATE")),
        Ddl::Reindex(_) => Err(refused("REINDEX")),
        Ddl::CreateTrigger(_) => Err(refused("triggers")),
        Ddl::CreateMaterializedView(_) => Err(refused("materialized views")),
        Ddl::CreateExtension(_) => Err(refused("extensions")),
        Ddl::Publication(_) => Err(refused("publications")),
        Ddl::CreateCollation(_) => Err(refused("CREATE COLLATION")),
        Ddl::CreateEnum(_) => Err(refused("CREATE TYPE")),
        Ddl::Type(statement) if statement.command() == "CREATE TYPE" => Err(refused("CREATE TYPE")),
        Ddl::Drop(drop) if drop.kind == ast::ObjectKind::Type => Err(refused("DROP TYPE")),
        Ddl::CreateIndex(create) if !create.is_async => {
            Err(refused("CREATE INDEX without ASYNC").hint("Use CREATE INDEX ASYNC."))
        }
        Ddl::CreateTable(create) if create.persistence == Temporary => Err(refused("temporary tables")),
        Ddl::CreateTableAs(create) if create.persistence == Temporary => Err(refused("temporary tables")),
        Ddl::CreateView(create) if create.persistence == Temporary => Err(refused("temporary views")),
        Ddl::CreateTable(create) if create.partition_by.is_some() || create.partition_of.is_some() => {
            Err(refused("partitioning"))
        }
        Ddl::CreateTable(create) => create.elements.iter().try_for_each(|element| match element {
            ast::TableElement::Column(column) => check_type(&column.type_name),
            _ => Ok(()),
        }),
        Ddl::AlterTable(alter) => alter.actions.iter().try_for_each(check_action),
        _ => Ok(()),
    }
}

fn check_mode(mode: &ast::TransactionMode) -> SqlResult<()> {
    match *mode {
        ast::TransactionMode::Isolation(level) if level != ast::IsolationLevel::RepeatableRead => {
            Err(refused(&format!(
                "the isolation level {}",
                level_name(level).to_uppercase()
            )))
        }
        _ => Ok(()),
    }
}

fn check_type(ty: &ast::TypeName) -> SqlResult<()> {
    match ty.name.name.as_str() {
        _ if !ty.array_bounds.is_empty() => Err(refused("columns with arrays")),
        name @ ("serial" | "bigserial" | "smallserial" | "serial2" | "serial4" | "serial8") => {
            let what = format!("type \"{name}\" does not exist in Aurora DSQL");
            Err(SqlError::new(state::UNDEFINED_OBJECT, what)
                .hint("Use GENERATED BY DEFAULT AS IDENTITY (CACHE 1), or uuid."))
        }
        _ => Ok(()),
    }
}

fn check_action(action: &ast::TableAction) -> SqlResult<()> {
    match action {
        ast::TableAction::AddColumn { column, .. } => check_type(&column.type_name),
        ast::TableAction::AddConstraint(ast::Constraint {
            kind: ast::ConstraintKind::Check { .. } | ast::ConstraintKind::ForeignKey(_),
            not_valid: false,
            ..
        }) => Err(refused("ADD CONSTRAINT without NOT VALID")),
        ast::TableAction::AttachPartition(_)
        | ast::TableAction::AttachIndex(_)
        | ast::TableAction::DetachPartition(..) => Err(refused("partitioning")),
        _ => Ok(()),
    }
}
