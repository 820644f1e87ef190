//! Inlines the functions in SQL that a statement calls.

use meridian_sql_binder::{Binder, Inliner};
use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::logical::Plan;
use meridian_sql_types::{Oid, SqlResult, interrupt};

use super::client::search_path_of;
use super::frame::Frame;

impl Frame {
    /// Inlines the calls in a plan that this binder has made.
    pub(super) fn inline_functions(&self, plan: &mut Plan, binder: &mut Binder<'_>) -> SqlResult<()> {
        if !binder.calls_routines {
            return Ok(());
        }
        interrupt::catch(|| {
            Inliner::new(binder, self.path_for_bodies()).plan(plan);
            Ok(())
        })
    }

    /// The search path with which a call would bind a quoted body, if a change of it invalidates
    /// the plan. It does not within BEGIN ATOMIC, whose statements always search `pg_catalog`.
    fn path_for_bodies(&self) -> Option<&[Oid]> {
        let own = &*self.search_path;
        (*own != [PG_CATALOG] && *own == *search_path_of(&self.env.context, &self.env.catalog)).then_some(own)
    }
}
