//! Row-level security: the conditions that the policies of a table add to a statement.
//!
//! ```text
//! the statement's own conditions     only leakproof ones pass the barrier
//!   barrier
//!     (permissive OR permissive) AND restrictive AND restrictive
//!       scan
//! ```

use std::sync::Arc;

use meridian_sql_ir::catalog::{Policy, PolicyCommand, Table};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, Plan};
use meridian_sql_ir::privileges::refusal;
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use crate::scope::Range;
use crate::{Binder, Clause};

/// A row of a table to which the policies for a user apply.
#[derive(Clone, Copy)]
pub(crate) struct Secured<'t> {
    pub(crate) table: &'t Table,
    pub(crate) user: &'t str,
    /// The columns of the row.
    pub(crate) ids: &'t [ColumnId],
}

/// Which condition of a policy is meant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Using,
    WithCheck,
}

impl Part {
    fn of(self, policy: &Policy) -> Option<&String> {
        let check = policy.check.as_ref().filter(|_| self == Self::WithCheck);
        check.or(policy.using.as_ref())
    }
}

impl Binder<'_> {
    /// Whether the policies of a table apply to a user. Fails if they do and the session wants all
    /// rows or none.
    pub(crate) fn applies_policies(&self, table: &Table, user: &str) -> SqlResult<bool> {
        let roles = &self.context.roles;
        if !self.checks_privileges_of(user) || !table.has_policies_for(roles, user) {
            return Ok(false);
        }
        if self.context.settings.is_on("row_security") {
            return Ok(true);
        }
        let name = &table.name;
        let what = format!("query would be affected by row-level security policy for table \"{name}\"");
        let error = refusal(self.context, what);
        Err(match roles.has(user, &table.owner) {
            true => error.hint("ALTER TABLE … NO FORCE ROW LEVEL SECURITY exempts the owner."),
            false => error,
        })
    }

    /// The scan of a table in FROM. `is_locked`: the statement locks its rows.
    pub(crate) fn visible_rows(
        &mut self,
        table: Arc<Table>,
        ids: Vec<ColumnId>,
        is_locked: bool,
    ) -> SqlResult<Plan> {
        if !self.applies_policies(&table, self.acting_user())? {
            return Ok(Plan::Scan(table, ids));
        }
        let user = self.acting_user().to_owned();
        let row = Secured {
            table: &table,
            user: &user,
            ids: &ids,
        };
        let commands: &[PolicyCommand] = match is_locked {
            true => &[PolicyCommand::Update, PolicyCommand::Select],
            false => &[PolicyCommand::Select],
        };
        self.secured_scan(Plan::Scan(table.clone(), ids.clone()), row, commands)
    }

    /// Keeps the rows of a scan that the policies for all of these commands let through.
    pub(crate) fn secured_scan(
        &mut self,
        scan: Plan,
        row: Secured<'_>,
        commands: &[PolicyCommand],
    ) -> SqlResult<Plan> {
        let mut all = Vec::new();
        for command in commands {
            let conditions = self.policy_conditions(row, *command, Part::Using)?;
            all.extend(conditions.into_iter().map(|(_, condition)| condition));
        }
        Ok(Plan::Barrier(Box::new(scan.filter(Expr::all(all)))))
    }

    /// What a row must satisfy: one condition for the permissive policies, and then one for each
    /// restrictive policy, with its name.
    pub(crate) fn policy_conditions<'t>(
        &mut self,
        row: Secured<'t>,
        command: PolicyCommand,
        part: Part,
    ) -> SqlResult<Vec<(Option<&'t str>, Expr)>> {
        let (catalog, context) = (self.catalog, self.context);
        let policies = row.table.row_security.policies.iter();
        let policies = policies.filter(|policy| policy.applies(command, catalog, &context.roles, row.user));
        let (restrictive, permissive): (Vec<_>, Vec<_>) = policies
            .filter_map(|policy| Some((policy, part.of(policy)?)))
            .partition(|(policy, _)| policy.is_restrictive);
        let mut any = Vec::new();
        for (policy, text) in permissive {
            any.push(self.policy_condition(row, policy, text)?);
        }
        if any.is_empty() {
            return Ok(vec![(None, Expr::boolean(false))]);
        }
        let mut all = vec![(None, Expr::or(any))];
        for (policy, text) in restrictive {
            all.push((
                Some(policy.name.as_str()),
                self.policy_condition(row, policy, text)?,
            ));
        }
        Ok(all)
    }

    /// Binds a stored condition. Its subqueries have the privileges and the policies of the user.
    fn policy_condition(&mut self, row: Secured<'_>, policy: &Policy, text: &str) -> SqlResult<Expr> {
        let Secured { table, user, ids } = row;
        if self.open_policies.contains(&policy.oid) {
            let what = format!(
                "infinite recursion detected in policy for relation \"{}\"",
                table.name
            );
            return Err(SqlError::new(state::INVALID_OBJECT_DEFINITION, what));
        }
        let values = ids.iter().zip(&table.columns);
        let values = values.map(|(id, column)| Expr::var(*id, column.ty));
        let range = Range::of_table(table, values.collect());
        // A view in a policy may read the table whose policy another view has reached.
        let views = std::mem::take(&mut self.open_views);
        self.open_policies.push(policy.oid);
        let bound = self.with_stored_expression(text, Some(table), |binder, condition| {
            binder.isolated(Some(user.to_owned()), |binder| {
                binder.in_level(|binder| binder.policy_over(range, condition))
            })
        });
        self.open_policies.pop();
        self.open_views = views;
        bound
    }

    /// Binds a condition in a query level that has only this range.
    pub(crate) fn policy_over(&mut self, range: Range, condition: &ast::Expr) -> SqlResult<Expr> {
        self.level.scope = self.introduce(range);
        self.mention_table_row();
        self.predicate(condition, Clause::Plain("policy expressions"), "POLICY")
    }
}
