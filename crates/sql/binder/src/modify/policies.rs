//! Row-level security for statements that write.
//!
//! The policies for SELECT count too if a statement reads a column of its target. That is known
//! only at its end, so all policies are added to the finished plan. New rows are checked like those
//! of a view with CHECK OPTION.

use std::sync::atomic::Ordering;

use meridian_sql_ir::catalog::PolicyCommand;
use meridian_sql_ir::logical::{CheckOption, ColumnId, MergeAction, Modify, Operation, Plan, PolicyStage};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{SqlError, SqlResult};

use super::target::Target;
use crate::Binder;
use crate::policies::{Part, Secured};

/// The first operator of a plan, from the top, for which a test holds.
fn find<'p>(plan: &'p mut Plan, is_it: &dyn Fn(&Plan) -> bool) -> Option<&'p mut Plan> {
    if is_it(plan) {
        return Some(plan);
    }
    let mut inputs = plan.inputs_mut().into_iter();
    inputs.find_map(|input| with_stack(|| find(input, is_it)))
}

impl Binder<'_> {
    /// Adds the policies of the target's table to the plan of its statement.
    pub(super) fn secure_modification(&mut self, target: &Target, plan: &mut Plan) -> SqlResult<()> {
        let Some((user, is_read)) =
            (target.accesses.last()).and_then(|last| Some((&last.user, last.is_read.as_ref()?)))
        else {
            return Ok(());
        };
        let Some(Plan::Modify(modify)) = find(plan, &|plan| matches!(plan, Plan::Modify(_))) else {
            return Err(SqlError::internal("a statement that writes has no such operator"));
        };
        let Modify {
            input,
            operation,
            columns,
            check_options,
            returns_rows,
            ..
        } = &mut **modify;
        let row = Secured {
            table: &target.table,
            user,
            ids: columns,
        };
        let read = is_read.load(Ordering::Relaxed).then_some(PolicyCommand::Select);
        let with_read = |command| Vec::from_iter([command].into_iter().chain(read));
        let mut stages = Vec::new();
        match operation {
            Operation::Insert { conflict, .. } => {
                stages.push((PolicyStage::Insert, PolicyCommand::Insert));
                if conflict
                    .as_ref()
                    .is_some_and(|conflict| conflict.update.is_some())
                {
                    stages.push((PolicyStage::Conflict, PolicyCommand::Update));
                    stages.push((PolicyStage::Update, PolicyCommand::Update));
                }
            }
            Operation::Update { old, .. } => {
                self.secure_input(input, row, old, &with_read(PolicyCommand::Update))?;
                stages.push((PolicyStage::Update, PolicyCommand::Update));
            }
            Operation::Merge { old, clauses } => {
                // Only the policies for SELECT keep a row from matching. The others raise an error.
                if let Some(read) = read {
                    self.secure_input(input, row, old, &[read])?;
                }
                let all = [
                    (MergeAction::Insert, PolicyStage::Insert, PolicyCommand::Insert),
                    (
                        MergeAction::Update,
                        PolicyStage::MergeUpdate,
                        PolicyCommand::Update,
                    ),
                    (MergeAction::Update, PolicyStage::Update, PolicyCommand::Update),
                    (
                        MergeAction::Delete,
                        PolicyStage::MergeDelete,
                        PolicyCommand::Delete,
                    ),
                ];
                for (action, stage, command) in all {
                    if clauses.iter().any(|clause| clause.action == action) {
                        stages.push((stage, command));
                    }
                }
            }
            Operation::Delete { old } => {
                self.secure_input(input, row, old, &with_read(PolicyCommand::Delete))?
            }
        }
        let is_merge = matches!(operation, Operation::Merge { .. });
        for (stage, command) in stages {
            check_options.extend(self.policy_checks(row, stage, command)?);
            // MERGE has matched only visible rows, and only RETURNING shows those that it inserts.
            if let Some(read) = read.filter(|_| {
                !is_merge || stage == PolicyStage::Update || *returns_rows && stage == PolicyStage::Insert
            }) {
                check_options.extend(self.policy_checks(row, stage, read)?);
            }
        }
        Ok(())
    }

    /// Filters the scan with the columns `old`.
    fn secure_input(
        &mut self,
        input: &mut Plan,
        row: Secured<'_>,
        old: &[ColumnId],
        commands: &[PolicyCommand],
    ) -> SqlResult<()> {
        let scan = find(input, &|plan| matches!(plan, Plan::Scan(_, ids) if ids == old));
        let scan = scan.ok_or_else(|| SqlError::internal("a statement does not scan its target"))?;
        *scan = self.secured_scan(scan.take(), Secured { ids: old, ..row }, commands)?;
        Ok(())
    }

    fn policy_checks(
        &mut self,
        row: Secured<'_>,
        stage: PolicyStage,
        command: PolicyCommand,
    ) -> SqlResult<Vec<CheckOption>> {
        let part = if stage.is_for_old_row() {
            Part::Using
        } else {
            Part::WithCheck
        };
        let conditions = self.policy_conditions(
            row,
            command,
            match command {
                PolicyCommand::Select => Part::Using,
                _ => part,
            },
        )?;
        let check = |(name, condition): (Option<&str>, _)| CheckOption {
            name: name.unwrap_or_default().to_owned(),
            policy: Some(stage),
            condition,
        };
        Ok(conditions.into_iter().map(check).collect())
    }
}
