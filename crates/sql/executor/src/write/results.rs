//! What a statement does with each row that it has written.

use meridian_sql_ir::expr::Row;
use meridian_sql_ir::logical::PolicyStage;
use meridian_sql_ir::plan::{CheckOption, Modify, Operation};
use meridian_sql_ir::privileges::refusal;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use super::Writer;
use crate::spill::Spool;
use crate::{ExecutionContext, Output};

/// Checks and counts rows, and keeps them for RETURNING.
#[derive(Default)]
pub(crate) struct Results<'a> {
    check_options: &'a [CheckOption],
    pub(crate) returned: Option<Spool>,
    pub(crate) count: u64,
    /// Whether the returned rows of INSERT say if they were updated.
    pub(crate) marks_updates: bool,
    /// After an insert has refused one of its rows: the position of that among them.
    pub(crate) refused: Option<usize>,
    /// How many values a returned row has beyond the columns of the table.
    pub(crate) others: usize,
    /// Those values for the next row of MERGE.
    pub(crate) suffix: Row,
}

impl<'a> Results<'a> {
    pub(crate) fn of(modify: &'a Modify, run: &ExecutionContext) -> Self {
        Self {
            check_options: &modify.check_options,
            returned: modify.returns_rows.then(|| Spool::new(run)),
            count: 0,
            marks_updates: modify.others > 0 && !matches!(modify.operation, Operation::Merge(_)),
            others: modify.others,
            suffix: Row::new(),
            refused: None,
        }
    }

    /// Whether any row must pass a policy.
    pub(crate) fn has_policies(&self) -> bool {
        self.check_options.iter().any(|check| check.policy.is_some())
    }

    /// Row-level security. The error shows no values, because the user may not see such a row.
    pub(crate) async fn check_policies(
        &self,
        stage: PolicyStage,
        row: &Row,
        writer: &Writer<'_>,
    ) -> SqlResult<()> {
        for check in self.check_options {
            if check.policy != Some(stage)
                || writer
                    .run
                    .holds(&check.condition, &writer.as_named(row), &writer.env)
                    .await?
            {
                continue;
            }
            let name = match check.name.as_str() {
                "" => String::new(),
                name => format!(" \"{name}\""),
            };
            let (which, part) = match stage {
                PolicyStage::Insert | PolicyStage::Update => ("new", ""),
                PolicyStage::Conflict => ("new", " (USING expression)"),
                PolicyStage::MergeUpdate | PolicyStage::MergeDelete => ("target", " (USING expression)"),
            };
            let table = &writer.member().map_or(&writer.table, |member| &member.root).name;
            let what =
                format!("{which} row violates row-level security policy{name}{part} for table \"{table}\"");
            return Err(refusal(&writer.env.context, what));
        }
        Ok(())
    }

    /// WITH CHECK OPTION.
    pub(crate) async fn check_views(&self, row: &Row, writer: &Writer<'_>) -> SqlResult<()> {
        for check in self.check_options {
            if check.policy.is_none()
                && !writer
                    .run
                    .holds(&check.condition, &writer.as_named(row), &writer.env)
                    .await?
            {
                let message = format!("new row violates check option for view \"{}\"", check.name);
                return Err(writer.failing(state::WITH_CHECK_OPTION_VIOLATION, message, row));
            }
        }
        Ok(())
    }

    /// Row by row, RETURNING is computed before the next row is written.
    pub(crate) async fn return_early(
        &mut self,
        writer: &Writer<'_>,
        out: Option<&mut Output>,
    ) -> SqlResult<()> {
        match (&mut self.returned, out) {
            (Some(returned), Some(out)) if writer.is_row_by_row => {
                Box::pin(std::mem::replace(returned, Spool::new(writer.run)).send(out)).await
            }
            _ => Ok(()),
        }
    }

    /// Counts a row, which is made only for RETURNING.
    pub(crate) fn add(&mut self, row: impl FnOnce() -> Row, writer: &Writer<'_>) -> SqlResult<()> {
        self.count += 1;
        let Some(returned) = &mut self.returned else {
            return Ok(());
        };
        let mut row = match writer.member() {
            Some(_) => writer.as_named(&row()).into_owned(),
            None => row(),
        };
        row.append(&mut self.suffix);
        returned.push(row, writer.run, &writer.env)
    }
}
