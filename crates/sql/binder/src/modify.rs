//! INSERT, UPDATE, DELETE and MERGE.

mod assignments;
mod conflict;
mod current_of;
mod insert;
mod merge;
mod policies;
mod returning;
mod rules;
mod target;
mod views;

use std::sync::Arc;

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, JoinKind, MergeAction, Modify, Operation, Plan, Query, TableRules};
use meridian_sql_parser::ast;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::Binder;
use crate::scope::Visibility;
use crate::with::with_ctes;
use crate::xmin::Xmin;
use target::{Command, Target};

impl Binder<'_> {
    pub(crate) fn update(&mut self, update: &ast::Update) -> SqlResult<Query> {
        let ast::Update {
            with,
            table: ast::Relation { name, only },
            alias,
            assignments,
            from,
            filter,
            returning,
        } = update;
        self.in_level(|binder| {
            let ctes = binder.with_clause(with.as_ref())?;
            let target = binder.target(name, alias.as_ref(), Command::Update)?;
            let (input, old) = binder.affected_rows((&target, *only), from, filter.as_ref())?;
            let values = binder.assignments(assignments, &target, &old)?;
            let assigned = values.whole_columns();
            let operation = Operation::Update { old, set: values.set };
            let query = binder.modification(
                &target,
                input.project(values.shared),
                operation,
                assigned,
                returning,
            )?;
            Ok(with_ctes(ctes, query))
        })
    }

    pub(crate) fn delete(&mut self, delete: &ast::Delete) -> SqlResult<Query> {
        let ast::Delete {
            with,
            table: ast::Relation { name, only },
            alias,
            using,
            filter,
            returning,
        } = delete;
        self.in_level(|binder| {
            let ctes = binder.with_clause(with.as_ref())?;
            let target = binder.target(name, alias.as_ref(), Command::Delete)?;
            let (input, old) = binder.affected_rows((&target, *only), using, filter.as_ref())?;
            let query =
                binder.modification(&target, input, Operation::Delete { old }, Vec::new(), returning)?;
            Ok(with_ctes(ctes, query))
        })
    }

    /// The rows to change, joined with the other tables, and the columns of the target's table.
    fn affected_rows(
        &mut self,
        (target, only): (&Target, bool),
        from: &[ast::FromItem],
        filter: Option<&ast::Expr>,
    ) -> SqlResult<(Plan, Vec<ColumnId>)> {
        let (ids, stored) = self.stored_row(&target.table);
        let (range, conditions) = self.target_row(target, stored)?;
        let mut plan = Plan::Scan(target.table.clone(), ids.clone());
        if let Some(view) = self
            .catalog
            .object(target.table.oid)
            .and_then(|found| found.as_view())
        {
            let rows = self.view(view, None)?;
            let values = rows.range.columns.into_iter().map(|column| column.value);
            plan = rows.plan.project(ids.iter().copied().zip(values).collect());
        }
        for (layer, condition) in target.views.iter().rev().zip(conditions) {
            plan = plan.filter(condition);
            if layer.view.is_security_barrier() {
                plan = Plan::Barrier(Box::new(plan));
            }
        }
        let mut filter = filter;
        if let Some(ast::ExprKind::CurrentOf(cursor)) = filter.map(|written| &written.kind) {
            (plan, filter) = (self.current_of(cursor, target, plan, &ids)?, None);
        }
        self.level.scope = self.introduce(range);
        self.level.scope.set_visibility(Visibility::Target);
        if let (Some(others), _) = self.bind_from(from)? {
            plan = plan.join(JoinKind::Inner, others, None);
        }
        if only && target.views.is_empty() {
            plan = self.without_partitions(plan, Some(target.table.oid));
        }
        Ok((plan.filter(self.where_clause(filter)?), ids))
    }

    /// The operator that writes, and RETURNING.
    fn modification(
        &mut self,
        target: &Target,
        input: Plan,
        operation: Operation,
        assigned: Vec<usize>,
        returning: &[ast::SelectItem],
    ) -> SqlResult<Query> {
        let (mut columns, mut stored) = self.table_row(&target.table);
        stored.xmin = match &operation {
            _ if target.table.stands_for_view() => Xmin::Unknown,
            Operation::Delete { old } => old.first().copied().map_or(Xmin::Unknown, Xmin::Deleted),
            // A row that it deletes has not got the transaction's stamp.
            Operation::Merge { clauses, .. } if clauses.iter().any(|it| it.action == MergeAction::Delete) => {
                Xmin::Unknown
            }
            _ => Xmin::Written,
        };
        let (mut range, conditions) = self.target_row(target, stored)?;
        if let Operation::Insert { values: _, conflict } = &operation {
            let mut is_updated = Expr::boolean(false);
            if !returning.is_empty()
                && conflict
                    .as_ref()
                    .is_some_and(|conflict| conflict.update.is_some())
            {
                let id = self.new_column();
                columns.push(id);
                is_updated = Expr::var(id, Oid::BOOL);
            }
            range.is_updated = Some(is_updated);
        }
        let versions = (!returning.is_empty()).then(|| self.row_versions(&operation, &mut columns));
        let rules = self.needed_rules(&target.table, &input, &operation)?;
        let mut plan = Plan::Modify(Box::new(Modify {
            table: target.table.clone(),
            rules: Arc::new(TableRules {
                assigned,
                trigger_conditions: self.trigger_conditions(&target.table)?,
                ..rules
            }),
            input,
            operation,
            columns,
            check_options: target.check_options(conditions),
            returns_rows: !returning.is_empty(),
        }));
        // The name of the target now means the row as it was written.
        match self.level.scope.entries.first_mut() {
            Some(entry) => entry.range = Arc::new(range),
            None => self.level.scope = self.introduce(range),
        }
        let items = match versions {
            Some(versions) => self.returned_items(target, &versions, returning)?,
            None => Vec::new(),
        };
        if items.is_empty() && !returning.is_empty() {
            return Err(SqlError::syntax("RETURNING must have at least one column"));
        }
        if self.exprs.xmins.has_written
            && let Plan::Modify(modify) = &mut plan
        {
            Arc::make_mut(&mut modify.rules).returns_xmin = true;
        }
        let mut query = self.projected(plan, items)?;
        self.settle_columns(&mut query)?;
        self.secure_modification(target, &mut query.plan)?;
        self.exprs.xmins.provide(&mut query.plan);
        Ok(query)
    }
}
