//! A fast path for functions in SQL that compute one expression from their arguments. It serves
//! the calls that are not inlined, such as those of indexes, constraints and aggregates.
//!
//! The first call takes the usual way, which checks rights and makes the plan. Further calls from
//! the same call site evaluate its expression directly, while nothing has changed that it depends
//! on.

use std::sync::{Arc, Weak};

use meridian_sql_binder::Variables;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::expr::{Callee, Env};
use meridian_sql_types::{Context, Datum, Oid, SqlResult};

use super::embedded::Planned;
use super::{Embedded, RoutineRuntime, Spi};
use crate::engine::tracking::NestedCall;

/// The limit of a transaction's cache.
const MAX_SIMPLE_FUNCTIONS: usize = 16;

/// The plan of a function, for one call site.
pub(super) struct SimpleFunction {
    callee: Weak<Callee>,
    context: Weak<Context>,
    catalog: Weak<Catalog>,
    planned: Arc<Planned>,
}

fn is<T>(known: &Weak<T>, present: &Arc<T>) -> bool {
    std::ptr::eq(known.as_ptr(), Arc::as_ptr(present))
}

impl Spi {
    /// Caches the plan of the only statement of a body, if its value is the result as it is.
    pub(super) fn cache_if_simple(
        &self,
        callee: &Arc<Callee>,
        only: &Embedded,
        inputs: &dyn Variables,
    ) -> SqlResult<()> {
        let (routine, present) = (&callee.routine, self.present()?);
        if routine.is_security_definer || !routine.settings.is_empty() || routine.is_procedure {
            return Ok(());
        }
        let is_result = |ty: Oid| ty == callee.result && callee.columns.is_none() && !ty.is_row();
        let planned = only.planned(&present, inputs);
        if let Some(planned) =
            planned.filter(|found| found.simple().is_some_and(|expr| is_result(expr.ty.oid)))
            // The fast path counts no calls.
            && !NestedCall::is_wanted(&present.env.context)
        {
            let level = self.level();
            let mut simple_functions = level.host.simple_functions.lock();
            simple_functions.retain(|known| known.callee.strong_count() > 0 && !is(&known.callee, callee));
            if simple_functions.len() == MAX_SIMPLE_FUNCTIONS {
                simple_functions.remove(0);
            }
            simple_functions.push(SimpleFunction {
                callee: Arc::downgrade(callee),
                context: Arc::downgrade(&present.env.context),
                catalog: Arc::downgrade(&present.env.catalog),
                planned,
            });
        }
        Ok(())
    }
}

impl RoutineRuntime {
    /// The result of a call, if the fast path applies.
    pub(super) fn call_simple(
        &self,
        env: &Env,
        callee: &Arc<Callee>,
        args: &[Datum],
    ) -> Option<SqlResult<Datum>> {
        let is_same = |known: &&SimpleFunction| {
            is(&known.callee, callee) && is(&known.context, &env.context) && is(&known.catalog, &env.catalog)
        };
        let planned = self.simple_functions.lock().iter().find(is_same)?.planned.clone();
        let is_current = self.is_changing() || Arc::ptr_eq(&self.pending.lock().catalog, &env.catalog);
        if !is_current || !env.context.requests.lock().is_empty() {
            return None;
        }
        let env = Env {
            context: env.context.clone(),
            catalog: env.catalog.clone(),
            params: planned.bound.among(args),
            outer: Vec::new(),
        };
        Some(planned.simple()?.eval(&[], &env))
    }
}
