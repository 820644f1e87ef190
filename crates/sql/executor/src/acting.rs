//! The user in whose name the stored expressions and the triggers of a table run.
//!
//! A user who writes a table, or alters it, has chosen to trust its code. Nobody else has, so for
//! everything that reaches the table in another way, the code runs as the table's owner.

use std::ops::Deref;
use std::sync::Arc;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::{Context, Datum, SqlResult};

use crate::ExecutionContext;

/// An environment whose user was chosen for the code of a table. Whatever writes rows or evaluates
/// stored expressions takes one, so that no call site can forget the choice.
#[derive(Clone)]
pub struct Acting {
    env: Arc<Env>,
    /// What stable routines read, if the code runs as a statement of its own within another.
    pub(crate) snapshot: Option<Arc<dyn Transaction>>,
}

impl Acting {
    /// The current user, whose statement names the table.
    pub fn caller(env: Arc<Env>) -> Self {
        Self { env, snapshot: None }
    }

    /// The table's owner, as in a SECURITY DEFINER function.
    pub fn owner(table: &Table, env: &Env) -> Self {
        Self::user(&table.owner, false, env)
    }

    /// The table's owner, in a security-restricted operation.
    pub fn restricted_owner(table: &Table, env: &Env) -> Self {
        Self::user(&table.owner, true, env)
    }

    pub(crate) fn user(name: &str, is_restricted: bool, env: &Env) -> Self {
        let mut context = Context::clone(&env.context);
        if is_restricted {
            context.run_restricted(name);
        } else {
            context.run_as(name);
        }
        Self::caller(Arc::new(Env {
            context: Arc::new(context),
            ..env.clone()
        }))
    }
}

impl Deref for Acting {
    type Target = Arc<Env>;

    fn deref(&self) -> &Arc<Env> {
        &self.env
    }
}

impl ExecutionContext {
    /// Who writes a table that the statement names. A subscription does so as the table's owner.
    pub(crate) fn acting_on(&self, table: &Table, env: &Arc<Env>) -> Acting {
        // The statements of a subscription's triggers have their user already.
        if !self.is_subscriber || env.context.is_definer {
            Acting::caller(env.clone())
        } else if env.context.roles.is_superuser(&table.owner) {
            Acting::owner(table, env)
        } else {
            Acting::restricted_owner(table, env)
        }
    }

    /// The value of a table's expression outside of a plan. Its routines do not share the snapshot
    /// of this run, and so hide no later writes from it.
    pub async fn eval_stored(&self, expr: &Expr, row: &[Datum], acting: &Acting) -> SqlResult<Datum> {
        if !expr.can_wait() {
            return expr.eval(row, acting);
        }
        let run = Box::new(self.nested());
        if let Some(snapshot) = &acting.snapshot {
            run.frozen.get_or_init(|| snapshot.clone());
        }
        run.targets.lock().clone_from(&self.targets.lock());
        run.eval(expr, row, acting).await
    }

    /// The value of a constraint or of WHEN, for a row that is being written.
    pub(crate) async fn eval_rule(&self, expr: &Expr, row: &[Datum], acting: &Acting) -> SqlResult<Datum> {
        match acting.snapshot {
            Some(_) => self.eval_stored(expr, row, acting).await,
            None => self.eval(expr, row, acting).await,
        }
    }
}
