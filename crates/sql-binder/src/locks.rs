//! Which rows FOR UPDATE locks, and which tables LOCK TABLE does.
//!
//! A locking clause reaches through the views and subqueries in FROM to their tables. These hand
//! the primary keys of their rows up as hidden columns, so that only the rows are locked that the
//! whole query returns.

use sqlparser::ast::{self, LockTableMode as Mode};

use super::from::Source;
use super::names::{Found, name_text, object_name, undefined_table};
use super::{Binder, Scope, ScopeColumn};
use meridian_sql_ir::catalog::{Object, Table};
use meridian_sql_types::error::state;
use meridian_sql_executor::TableMode;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::plan::{Plan, Query, RowLock};
use meridian_sql_ir::privileges::{Privilege, may, refusal, require};
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

/// The items of FROM whose rows a SELECT locks.
#[derive(Clone, Debug, Default)]
pub(super) struct Locking {
    /// A clause without OF, of this query or of the one in whose FROM it stands.
    is_all: bool,
    /// The names after OF.
    names: Vec<String>,
}

impl Locking {
    pub(super) fn new(clauses: &[ast::LockClause], is_inherited: bool) -> Self {
        let names = clauses.iter().filter_map(|clause| clause.of.as_ref());
        Self {
            is_all: is_inherited || clauses.iter().any(|clause| clause.of.is_none()),
            names: names.map(|name| object_name(name).1).collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_all && self.names.is_empty()
    }

    /// Whether OF names this item.
    pub(super) fn names(&self, item: &str) -> bool {
        self.names.iter().any(|name| name == item)
    }

    pub(super) fn covers(&self, item: Option<&str>) -> bool {
        self.is_all || item.is_some_and(|item| self.names(item))
    }

    /// Refuses names after OF that FROM does not have.
    pub(super) fn check_names(&self, scope: &Scope) -> SqlResult<()> {
        match self.names.iter().find(|name| !scope.has_table(name)) {
            None => Ok(()),
            Some(name) => {
                let what = format!("relation \"{name}\" in FOR UPDATE clause not found in FROM clause");
                Err(SqlError::new(state::UNDEFINED_TABLE, what))
            }
        }
    }
}

/// The error for a query whose rows do not each come from one row of its tables.
pub(super) fn not_lockable(with: &str) -> SqlError {
    let what = format!("FOR UPDATE is not allowed with {with}");
    SqlError::new(state::FEATURE_NOT_SUPPORTED, what)
}

/// Refuses a locking clause on the result of a set operation.
pub(super) fn check_lockable(body: &ast::SetExpr) -> SqlResult<()> {
    match body {
        ast::SetExpr::SetOperation { .. } => Err(not_lockable("UNION/INTERSECT/EXCEPT")),
        ast::SetExpr::Query(query) => check_lockable(&query.body),
        _ => Ok(()),
    }
}

/// The lock for rows that are read from a table as they are stored.
pub(super) fn row_lock(table: &Table) -> RowLock {
    let parts = table.primary().into_iter().flat_map(|index| &index.columns);
    RowLock {
        key: parts.filter_map(|part| table.position(part.column)).collect(),
        table: table.clone().into(),
    }
}

impl Binder<'_> {
    /// Binds the query of a view or a subquery in FROM. `is_locked`: the SELECT around it locks its
    /// rows.
    pub(super) fn query_in_from(&mut self, query: &ast::Query, is_locked: bool) -> SqlResult<Query> {
        self.inherits_lock = is_locked;
        self.query(query)
    }
}

/// A view or subquery as a part of FROM. With `lifts_locks`, the SELECT around it takes over the
/// locking of its rows.
pub(super) fn source_of(query: Query, shown: Option<&str>, lifts_locks: bool) -> Source {
    let mut scope = Scope::of(shown, &query.columns);
    let mut plan = query.plan;
    if lifts_locks {
        scope.locks = lift(&mut plan);
        for ty in scope.locks.iter().flat_map(key_types).collect::<Vec<_>>() {
            scope.push(ScopeColumn {
                table: shown.map(str::to_owned),
                schema: None,
                name: String::new(),
                ty,
                source: (Oid(0), 0),
                is_hidden: true,
                is_merged: false,
                place: None,
            });
        }
    }
    Source { plan, scope }
}

/// Removes the step that locks the rows of a query, and appends their keys to the result.
fn lift(plan: &mut Plan) -> Vec<RowLock> {
    match plan {
        Plan::Lock(input, locks) => {
            let locks = std::mem::take(locks);
            *plan = std::mem::replace(&mut **input, Plan::one_row());
            locks
        }
        // The keys are hidden columns, so this step is always above the one that locks.
        Plan::Project(input, exprs) => {
            let mut locks = lift(input);
            for lock in &mut locks {
                let types = key_types(lock);
                for (place, ty) in lock.key.iter_mut().zip(types) {
                    exprs.push(Expr::column(*place, ty));
                    *place = exprs.len() - 1;
                }
            }
            locks
        }
        Plan::With { body, .. } => lift(body),
        _ => Vec::new(),
    }
}

/// The types of the columns of a lock's key.
pub(super) fn key_types(lock: &RowLock) -> Vec<Type> {
    let parts = lock.table.primary().into_iter().flat_map(|index| &index.columns);
    let columns = parts.filter_map(|part| lock.table.column(part.column));
    columns.map(|column| column.ty).collect()
}

impl Binder<'_> {
    /// The tables that LOCK TABLE locks, by the numbers under which they are stored.
    pub(crate) fn table_locks(&self, lock: &ast::Lock) -> SqlResult<Vec<(u32, TableMode)>> {
        use Privilege::{Delete, Insert, Select, Truncate, Update};
        // No lock is waited for, and no table inherits from another.
        let ast::Lock {
            tables,
            lock_mode,
            nowait: _,
        } = lock;
        let changes: &[Privilege] = &[Update, Delete, Truncate];
        let (mode, any_of): (_, &[Privilege]) = match lock_mode.clone().unwrap_or(Mode::AccessExclusive) {
            Mode::AccessShare => (None, &[Select]),
            Mode::RowShare => (Some(TableMode::RowExclusive), changes),
            Mode::RowExclusive => (Some(TableMode::RowExclusive), &[Insert, Update, Delete, Truncate]),
            Mode::ShareUpdateExclusive => (Some(TableMode::ShareUpdateExclusive), changes),
            Mode::Share | Mode::ShareRowExclusive | Mode::Exclusive | Mode::AccessExclusive => {
                (Some(TableMode::Exclusive), changes)
            }
        };
        let mut found = Vec::new();
        for target in tables {
            let (schema, name) = object_name(&target.name);
            match self.find_relation(schema.as_deref(), &name)? {
                None => return Err(undefined_table(&name_text(schema.as_deref(), &name))),
                // Only schema changes write these, and they conflict with each other anyway.
                Some(Found::System(_)) if mode.is_none() => {}
                Some(Found::System(_)) if self.context.roles.is_superuser(&self.context.user) => {}
                Some(Found::System(_)) => {
                    return Err(refusal(
                        self.context,
                        format!("permission denied for table {name}"),
                    ));
                }
                Some(Found::Object(object)) if matches!(*object, Object::Table(_) | Object::View(_)) => {
                    self.require_own_session(&object)?;
                    self.tables_behind(&object, &self.context.user, any_of, &mut found)?;
                }
                Some(Found::Object(_)) => {
                    let what = format!("cannot lock relation \"{name}\"");
                    return Err(SqlError::new(state::WRONG_OBJECT_TYPE, what)
                        .detail("This operation is not supported for sequences."));
                }
            }
        }
        let tables = found.into_iter().filter_map(|oid| self.catalog.table(oid));
        Ok(tables.filter_map(|table| Some((table.storage, mode?))).collect())
    }

    /// Adds a table, or a view and all relations that it reads. The user needs one of the
    /// privileges.
    fn tables_behind(
        &self,
        object: &Object,
        user: &str,
        any_of: &[Privilege],
        found: &mut Vec<Oid>,
    ) -> SqlResult<()> {
        let is_held = |privilege: &Privilege| may(&self.context.roles, user, object, *privilege);
        if let Some(first) = any_of.first().filter(|_| !any_of.iter().any(is_held)) {
            require(self.context, user, object, *first)?;
        }
        if found.contains(&object.oid()) {
            return Ok(());
        }
        found.push(object.oid());
        if let Object::View(view) = object {
            let reader = match view.is_security_invoker() {
                true => &self.context.user,
                false => &view.owner,
            };
            for used in view.uses.iter().filter_map(|oid| self.catalog.object(*oid)) {
                if matches!(**used, Object::Table(_) | Object::View(_)) {
                    self.tables_behind(used, reader, any_of, found)?;
                }
            }
        }
        Ok(())
    }
}
