//! Leaves out the stored expressions that PostgreSQL does not evaluate for a statement. They may
//! call the routines of another user, which would get the privileges of this one.

use meridian_sql_ir::catalog::{Table, Timing};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{Operation, Plan, TableRules};
use meridian_sql_types::SqlResult;

use crate::Binder;

impl Binder<'_> {
    /// What this operation has to compute and check.
    pub(super) fn needed_rules(
        &mut self,
        table: &Table,
        input: &Plan,
        operation: &Operation,
    ) -> SqlResult<TableRules> {
        let mut rules = self.rules(table)?;
        // A trigger may change any column.
        if table
            .triggers
            .iter()
            .any(|trigger| trigger.timing == Timing::Before)
        {
            return Ok(rules);
        }
        if let Operation::Update { old: _, set } = operation {
            rules.skip_unchanged_generated(set);
            rules.skip_unchanged_domains(set);
        }
        let keeps_domain = |position: &usize| {
            let domain = table
                .columns
                .get(*position)
                .filter(|column| column.generated.is_none())
                .and_then(|column| column.domain);
            let mut values = assignments(operation)
                .into_iter()
                .filter(|(at, _)| at == position);
            domain.is_some() && values.all(|(_, value)| self.domain_of(value) == domain)
        };
        rules.checks.retain(|(name, condition)| {
            let is_of_domain = name.is_empty() && condition.can_wait();
            !is_of_domain || is_copied(input) || !condition.columns().iter().all(keeps_domain)
        });
        Ok(rules)
    }
}

/// All values that an operation gives to columns, with the positions of these.
fn assignments(operation: &Operation) -> Vec<(usize, &Expr)> {
    let (inserted, sets) = match operation {
        Operation::Insert { values, conflict } => {
            let updates = conflict.iter().flat_map(|conflict| &conflict.update);
            (values.as_slice(), updates.map(|update| &update.set).collect())
        }
        Operation::Update { old: _, set } => (&[][..], vec![set]),
        Operation::Delete { old: _ } => (&[][..], Vec::new()),
        Operation::Merge { old: _, clauses } => (&[][..], clauses.iter().map(|clause| &clause.set).collect()),
    };
    let assigned = sets.into_iter().flatten().map(|(at, value)| (*at, value));
    inserted.iter().enumerate().chain(assigned).collect()
}

/// Whether a plan has the rows of COPY, which were read as values of the base types.
fn is_copied(input: &Plan) -> bool {
    let mut found = false;
    input.visit(&mut |plan| found |= matches!(plan, Plan::Input(_)));
    found
}
