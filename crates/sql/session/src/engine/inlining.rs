//! Inlines the functions in SQL that a statement calls.

use std::sync::Arc;

use meridian_sql_binder::{Binder, Inliner};
use meridian_sql_ir::catalog::{Catalog, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::logical::Query;
use meridian_sql_optimizer::check_constants;
use meridian_sql_types::{SqlResult, interrupt};

use super::client::search_path_of;

/// Inlines the calls in a query that this binder has made from this catalog.
pub(super) fn inline_functions(
    query: &mut Query,
    binder: &mut Binder<'_>,
    catalog: &Arc<Catalog>,
) -> SqlResult<()> {
    if !binder.calls_routines {
        return Ok(());
    }
    // A call binds a quoted body with the session's search path, so a change of that must
    // invalidate the plan. It does not within BEGIN ATOMIC, which always searches `pg_catalog`.
    let path = search_path_of(binder.context, catalog);
    let path = (*path != [PG_CATALOG] && *path == *binder.search_path).then_some(&*path);
    interrupt::catch(|| {
        let (with_calls, uses) = (query.plan.clone(), binder.uses.len());
        Inliner::new(binder, path).plan(&mut query.plan);
        // With a constant for `s`, folding `CASE WHEN is_number(s) THEN s::int END` can fail in a
        // branch that the call does not take.
        let env = Env::new(Arc::clone(binder.context), catalog.clone());
        if binder.uses.len() > uses
            && let Err(error) = check_constants(query.clone(), &env)
        {
            tracing::debug!(
                code = error.code,
                "a statement keeps its calls, because folding fails"
            );
            query.plan = with_calls;
            binder.uses.truncate(uses);
        }
        interrupt::repeat_failure()
    })
}
