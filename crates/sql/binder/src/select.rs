//! SELECT: its clauses, and the order in which they are evaluated.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, Plan, RowLock};
use meridian_sql_parser::ast;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use crate::grouping::GroupBy;
use crate::query::Ordered;
use crate::select_list::Item;
use crate::set_functions::is_volatile;
use crate::{Binder, Clause};

impl Binder<'_> {
    /// Binds the clauses in PostgreSQL's order, which decides the types of parameters and which of
    /// several errors is reported.
    pub(crate) fn select(
        &mut self,
        select: &ast::Select,
        order_by: &[ast::OrderBy],
        has_limit: bool,
    ) -> SqlResult<Ordered> {
        let ast::Select {
            distinct,
            items,
            into,
            from,
            filter,
            group_by,
            group_distinct,
            having,
            windows,
        } = select;
        if let Some(into) = into {
            return Err(self.error_at(
                state::SYNTAX_ERROR,
                "SELECT ... INTO is not allowed here",
                into.name.location,
            ));
        }
        let (plan, mut locks) = self.bind_from(from)?;
        self.level.named_windows.clone_from(windows);
        let mut items = self.in_clause(Clause::Select, |binder| binder.select_list(items))?;
        let filter = self.where_clause(filter.as_ref())?;
        let having = having
            .as_ref()
            .map(|having| self.predicate(having, Clause::Having, "HAVING"))
            .transpose()?;
        let mut ordering = self.order_by(order_by, &mut items)?;
        let group_by = self.group_by(group_by, *group_distinct, &mut items)?;
        self.distinct(distinct.as_ref(), &mut ordering, &mut items)?;
        self.check_named_windows()?;
        items.extend(
            self.level
                .window_keys
                .drain(..)
                .map(|key| Item::unnamed(key, ast::Location::NONE)),
        );

        self.check_lockable(select, &locks.rows)?;
        locks.apply_condition(filter.as_ref());
        let locks = self.checked_locks(locks)?;
        let mut plan = plan.unwrap_or_else(Plan::one_row).filter(filter);
        if group_by.is_some() || having.is_some() || self.has_aggregates() {
            plan = self.grouped(
                plan,
                group_by.unwrap_or_else(GroupBy::whole_input),
                &mut items,
                having,
            )?;
        }
        let plan = self.windowed(plan, &mut items);
        Ok(Ordered {
            locks,
            ..self.ordered(plan, items, &ordering, has_limit)?
        })
    }

    pub(crate) fn has_aggregates(&self) -> bool {
        !self.level.aggregates.is_empty() || !self.level.groupings.is_empty()
    }

    /// Adds the window functions. A volatile key is computed once, also for an equal item.
    fn windowed(&mut self, plan: Plan, items: &mut [Item]) -> Plan {
        let mut calls = std::mem::take(&mut self.level.windows);
        if calls.is_empty() {
            return plan;
        }
        let keys = calls.iter_mut().flat_map(|(_, call)| {
            call.partition
                .iter_mut()
                .chain(call.order.iter_mut().map(|key| &mut key.expr))
        });
        let keys: Vec<&mut Expr> = keys.collect();
        let plan = self.expand_sets(plan, &mut keys.iter().map(|key| &**key));
        let mut volatile: Vec<(ColumnId, Expr)> = Vec::new();
        for key in keys.into_iter().filter(|key| is_volatile(key)) {
            let known = volatile.iter().find(|(_, known)| known == key).map(|(id, _)| *id);
            let id = known.unwrap_or_else(|| self.new_column());
            for item in items.iter_mut().filter(|item| item.expr == *key) {
                item.expr = Expr::var(id, key.ty);
            }
            let value = std::mem::replace(key, Expr::var(id, key.ty));
            volatile.extend(known.is_none().then_some((id, value)));
        }
        Plan::Window(Box::new(plan.project(volatile)), calls)
    }

    /// Refuses a locking clause unless each row of the result comes from one row of each table.
    fn check_lockable(&self, select: &ast::Select, locks: &[RowLock]) -> SqlResult<()> {
        let obstacles = [
            (select.distinct.is_some(), "DISTINCT clause"),
            (!select.group_by.is_empty(), "GROUP BY clause"),
            (select.having.is_some(), "HAVING clause"),
            (self.has_aggregates(), "aggregate functions"),
            (!self.level.windows.is_empty(), "window functions"),
            (
                !self.level.set_functions.is_empty() && !self.is_lenient(),
                "set-returning functions in the target list",
            ),
        ];
        match obstacles.iter().find(|(is_present, _)| *is_present) {
            Some((_, obstacle)) => self.level.locking.refuse_with(obstacle, locks),
            None => Ok(()),
        }
    }
}
