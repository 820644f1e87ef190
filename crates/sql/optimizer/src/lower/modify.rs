//! Lowers INSERT, UPDATE and DELETE.

use meridian_sql_ir::logical::{self, ColumnId, Plan as Logical};
use meridian_sql_ir::plan::{Modify, Operation, Plan};
use meridian_sql_types::SqlResult;

use super::layout::projection;
use super::{Lowered, Lowering};
use crate::properties::{contains, has_subquery};

impl Lowering<'_> {
    pub(super) fn modify(&mut self, mut modify: logical::Modify, above: usize) -> SqlResult<Lowered> {
        let unread = self.unread_columns(&mut modify);
        let logical::Modify {
            table,
            rules,
            input,
            operation,
            mut columns,
            mut check_options,
            returns_rows,
        } = modify;
        self.exprs(
            check_options.iter_mut().map(|check| &mut check.condition),
            &columns,
        )?;
        let (mut set_can_wait, mut returns_old) = (false, false);
        let (input, operation) = match operation {
            logical::Operation::Insert {
                mut values,
                mut conflict,
            } => {
                let input = self.plan(input)?;
                self.exprs(&mut values, &input.columns)?;
                if let Some(update) = conflict.as_mut().and_then(|it| it.update.as_deref_mut()) {
                    let mut row = [update.existing.as_slice(), &update.excluded].concat();
                    row.extend(update.shared.iter().map(|(id, _)| *id));
                    let shared = update.shared.iter_mut().map(|(_, value)| value);
                    let set = update.set.iter_mut().map(|(_, value)| value);
                    self.exprs(update.filter.iter_mut().chain(shared).chain(set), &row)?;
                    update.unread = unread;
                }
                (
                    projection(input.plan, input.columns.len(), values),
                    Operation::Insert(conflict),
                )
            }
            logical::Operation::Update { old, mut set } => {
                returns_old = old.iter().any(|id| self.live_above(above).contains(id));
                self.unread.extend(unread.iter().filter_map(|at| old.get(*at)));
                let input = self.old_rows(input, old, above, &mut columns)?;
                self.exprs(set.iter_mut().map(|(_, value)| value), &input.columns)?;
                set_can_wait = set.iter().any(|(_, value)| value.can_wait());
                (input.plan, Operation::Update(set))
            }
            logical::Operation::Delete { old } => {
                self.unread.extend(unread.iter().filter_map(|at| old.get(*at)));
                let input = self.old_rows(input, old, above, &mut columns)?;
                (input.plan, Operation::Delete)
            }
            logical::Operation::Merge { old, mut clauses } => {
                let input = self.old_rows(input, old, above, &mut columns)?;
                for clause in &mut clauses {
                    let mut row = input.columns.clone();
                    row.extend(clause.shared.iter().map(|(id, _)| *id));
                    let shared = clause.shared.iter_mut().map(|(_, value)| value);
                    let values = clause.set.iter_mut().map(|(_, value)| value);
                    self.exprs(clause.condition.iter_mut().chain(shared).chain(values), &row)?;
                }
                (input.plan, Operation::Merge(clauses))
            }
        };
        let others = columns.len().saturating_sub(table.columns.len());
        let is_returned = |at: usize| {
            columns
                .get(at)
                .is_none_or(|id| self.live_above(above).contains(id))
        };
        let returns_assigned = returns_rows
            && matches!(&operation, Operation::Update(set) if returns_old || set.iter().any(|(at, _)| is_returned(*at)));
        let modify = Modify {
            table,
            rules,
            input,
            others,
            set_can_wait,
            operation,
            check_options,
            returns_rows,
            returns_assigned,
            sets_tag: !self.is_in_cte,
            mode: self.write_mode,
        };
        Ok(Lowered::new(Plan::Modify(Box::new(modify)), columns))
    }

    /// The positions of the columns of a changed row that neither the statement nor a rule of the
    /// table uses.
    fn unread_columns(&self, modify: &mut logical::Modify) -> Vec<usize> {
        let mut stages = modify.check_options.iter().filter_map(|check| check.policy);
        if stages.any(logical::PolicyStage::is_for_old_row) {
            return Vec::new();
        }
        let (old, set) = match &modify.operation {
            logical::Operation::Update { old, set } => (old, Some(set)),
            logical::Operation::Delete { old } => (old, None),
            // Rows that different clauses update are written together, as if all had assigned.
            logical::Operation::Merge { .. } => return Vec::new(),
            logical::Operation::Insert { conflict, .. } => {
                match conflict.as_ref().and_then(|conflict| conflict.update.as_ref()) {
                    Some(update) => (&update.existing, Some(&update.set)),
                    None => return Vec::new(),
                }
            }
        };
        let assigned: Option<Vec<usize>> = set.map(|set| set.iter().map(|(at, _)| *at).collect());
        let needed = modify.rules.needed_columns(&modify.table, assigned.as_deref());
        // The expressions of this operator and of those above it are live already.
        let mut used = self.live.clone();
        modify.input.visit_exprs(&mut |node| used.extend(node.as_var()));
        modify
            .input
            .transform(&mut |plan| plan.listed_mut(&mut |id| used.push(*id)));
        let is_returned = |at: usize| {
            let is_replaced = assigned.as_ref().is_some_and(|assigned| assigned.contains(&at));
            !is_replaced && modify.columns.get(at).is_some_and(|id| used.contains(id))
        };
        let unread = (0..).zip(old);
        let unread =
            unread.filter(|(at, id)| !(needed.contains(at) || used.contains(id) || is_returned(*at)));
        unread.map(|(at, _)| at).collect()
    }

    /// The input of UPDATE or DELETE: the old row, what RETURNING uses, and what SET uses. The
    /// second part is added to `returned`.
    fn old_rows(
        &mut self,
        input: Logical,
        mut columns: Vec<ColumnId>,
        above: usize,
        returned: &mut Vec<ColumnId>,
    ) -> SqlResult<Lowered> {
        self.live.extend(&columns);
        let input = self.plan(input)?;
        let others = input
            .columns
            .iter()
            .filter(|id| self.live_above(above).contains(id));
        returned.extend(others.clone());
        columns.extend(others);
        for id in &input.columns {
            if !columns.contains(id) && self.live.contains(id) {
                columns.push(*id);
            }
        }
        Ok(Lowered::new(input.arrange(&columns)?, columns))
    }
}

/// Whether a statement may read a table after it has begun to write. A plain one does only if
/// it is large, which the executor finds out.
pub(super) fn reads_after_writing(plan: &Logical) -> bool {
    let is_modify = |plan: &Logical| matches!(plan, Logical::Modify(_));
    let (mut plan, mut reads_later) = (plan, false);
    loop {
        match plan {
            Logical::With(cte, _) if contains(&cte.query.plan, &is_modify) => return true,
            Logical::With(_, body) => plan = body,
            Logical::Project(input, returning) => {
                reads_later |= returning.iter().any(|(_, expr)| has_subquery(expr));
                plan = input;
            }
            Logical::Modify(modify) => {
                if let logical::Operation::Insert {
                    conflict: Some(_), ..
                } = modify.operation
                {
                    plan.exprs(&mut |expr| reads_later |= has_subquery(expr));
                }
                return reads_later
                    || modify
                        .check_options
                        .iter()
                        .any(|check| has_subquery(&check.condition));
            }
            _ => return contains(plan, &is_modify),
        }
    }
}
