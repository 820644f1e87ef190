//! CREATE, ALTER, DROP and COMMENT ON POLICY.

use meridian_sql_ir::catalog::{Object, Policy, PolicyCommand, Table};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::PUBLIC;
use meridian_sql_parser::ast::{self, PolicyAction, PolicyClauses, Role};
use meridian_sql_pg_catalog::views::inspector;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::Ddl;

impl Ddl<'_> {
    pub(super) async fn policy(&mut self, statement: &ast::PolicyStatement) -> SqlResult<()> {
        let ast::PolicyStatement { name, table, action } = statement;
        let (name, if_exists) = (&name.value, *action == PolicyAction::Drop { if_exists: true });
        let mut table = match self.owned_table(table) {
            Ok(table) => (*table).clone(),
            Err(error) => return self.skip_missing(error, if_exists),
        };
        self.require_kind(table.oid, &table.name, ast::ObjectKind::Table)?;
        let policies = &mut table.row_security.policies;
        let found = policies.iter().position(|policy| policy.name == *name);
        let policy = match (action, found.map(|position| policies.remove(position))) {
            (PolicyAction::Create { .. }, Some(_)) => return Err(duplicate(name, &table)),
            (
                PolicyAction::Create {
                    is_restrictive,
                    command,
                    clauses,
                },
                None,
            ) => {
                self.run.require_feature(Feature::RowSecurity, "CREATE POLICY")?;
                let new = Policy {
                    oid: self.oid().await?,
                    name: name.clone(),
                    command: *command,
                    is_restrictive: *is_restrictive,
                    roles: vec![PUBLIC.to_owned()],
                    using: None,
                    check: None,
                    comment: None,
                };
                Some(self.with_clauses(new, clauses, &table)?)
            }
            (_, None) => {
                let kind = if if_exists { "relation" } else { "table" };
                let what = format!("policy \"{name}\" for {kind} \"{}\" does not exist", table.name);
                let error = SqlError::new(state::UNDEFINED_OBJECT, what);
                return self.skip_missing(error, if_exists);
            }
            (PolicyAction::Alter(clauses), Some(old)) => Some(self.with_clauses(old, clauses, &table)?),
            (PolicyAction::Rename(new), Some(old)) => {
                let mut others = table.row_security.policies.iter();
                if new.value == *name || others.any(|policy| policy.name == new.value) {
                    return Err(duplicate(&new.value, &table));
                }
                let name = new.value.clone();
                Some(Policy { name, ..old })
            }
            (PolicyAction::Comment(text), Some(old)) => {
                self.lock_part(table.oid, old.oid);
                let comment = text.clone().filter(|text| !text.is_empty());
                Some(Policy { comment, ..old })
            }
            (PolicyAction::Drop { if_exists: _ }, Some(_)) => None,
        };
        let policies = &mut table.row_security.policies;
        policies.extend(policy);
        policies.sort_by(|one, other| one.name.cmp(&other.name));
        self.put(Object::Table(table));
        Ok(())
    }

    /// The policy with the clauses that a statement has. It keeps the others.
    fn with_clauses(
        &mut self,
        mut policy: Policy,
        clauses: &PolicyClauses,
        table: &Table,
    ) -> SqlResult<Policy> {
        let PolicyClauses { roles, using, check } = clauses;
        match policy.command {
            Some(PolicyCommand::Select | PolicyCommand::Delete) if check.is_some() => {
                let what = "WITH CHECK cannot be applied to SELECT or DELETE";
                return Err(SqlError::syntax(what));
            }
            Some(PolicyCommand::Insert) if using.is_some() => {
                let what = "only WITH CHECK expression allowed for INSERT";
                return Err(SqlError::syntax(what));
            }
            _ => {}
        }
        if roles.contains(&Role::Public) {
            if roles.len() > 1 {
                let what = "ignoring specified roles other than PUBLIC";
                self.warn(SqlError::invalid_value(what));
            }
            policy.roles = vec![PUBLIC.to_owned()];
        } else if !roles.is_empty() {
            policy.roles = roles
                .iter()
                .map(|role| self.role_named(role))
                .collect::<SqlResult<_>>()?;
        }
        for (stored, written) in [(&mut policy.using, using), (&mut policy.check, check)] {
            if let Some(written) = written {
                *stored = Some(self.stored_condition(written, table)?);
            }
        }
        Ok(policy)
    }

    fn stored_condition(&self, written: &ast::Expr, table: &Table) -> SqlResult<String> {
        let mut binder = self.definer();
        // As in PostgreSQL, its errors have no position.
        binder.text = "";
        let text = binder.define_policy(written, table)?.stored();
        // The end of its session would drop the policy, and so let more rows through.
        if !self.is_temporary(table.oid) && binder.uses.iter().any(|oid| self.is_temporary(*oid)) {
            return Err(SqlError::unsupported(
                "a temporary relation in the policy of a permanent table",
            ));
        }
        inspector(&self.catalog, self.context, &[]).policy_definition(&text, table)?;
        Ok(text)
    }
}

fn duplicate(name: &str, table: &Table) -> SqlError {
    let what = format!("policy \"{name}\" for table \"{}\" already exists", table.name);
    SqlError::new(state::DUPLICATE_OBJECT, what)
}
