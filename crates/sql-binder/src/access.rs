//! Checks what the user may do with the relations that a statement names.

use super::Binder;
use meridian_sql_ir::catalog::{Object, Table};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::{Plan, Subquery};
use meridian_sql_ir::privileges::{Privilege, denied, may, refusal, require};
use crate::system::Relation;
use meridian_sql_types::{Oid, SqlError, SqlResult};

/// Which privileges a binder asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checks {
    /// All that the statement needs. Only such plans may run.
    All,
    /// Only USAGE on schemas: the statement is described or stored.
    Names,
    /// None: the text is one that the catalogue has stored, and is only inspected.
    None,
}

impl Binder<'_> {
    /// The same binder with other checks.
    pub(crate) fn checking(mut self, checks: Checks) -> Self {
        self.checks = checks;
        self
    }

    /// The user whose privileges count: within a view its owner, unless the view says otherwise.
    fn acting_user(&self) -> &str {
        self.view_owner.as_deref().unwrap_or(&self.context.user)
    }

    fn checks_privileges(&self) -> bool {
        self.checks == Checks::All && !self.context.roles.is_open()
    }

    /// Names in a view were resolved for the user who has created it.
    fn checks_names(&self) -> bool {
        self.checks != Checks::None && self.view_owner.is_none()
    }

    /// Refuses what the user may not do with an object.
    pub(crate) fn require(&self, oid: Oid, privilege: Privilege) -> SqlResult<()> {
        if !self.checks_privileges() {
            return Ok(());
        }
        let object = self.catalog.object(oid);
        object.map_or(Ok(()), |object| {
            require(self.context, self.acting_user(), object, privilege)
        })
    }

    /// Refuses a relation of the system that only superusers may read.
    pub(super) fn require_readable(&self, relation: &Relation) -> SqlResult<()> {
        let is_refused = relation.is_restricted()
            && self.checks_privileges()
            && !self.context.roles.is_superuser(self.acting_user());
        match is_refused {
            true => Err(refusal(
                self.context,
                format!("permission denied for table {}", relation.name),
            )),
            false => Ok(()),
        }
    }

    /// Refuses expressions that read the row which a statement changes, unless the user has SELECT.
    /// `input`: the steps that compute their row, which begins with the columns of the table.
    pub(super) fn require_reads<'e>(
        &self,
        table: &Table,
        input: &Plan,
        exprs: impl IntoIterator<Item = &'e Expr>,
    ) -> SqlResult<()> {
        let width = table.columns.len();
        let is_read = self.checks_privileges()
            && (exprs.into_iter().any(|expr| reads(expr, width)) || steps_read(input, width));
        match is_read {
            true => self.require(table.oid, Privilege::Select),
            false => Ok(()),
        }
    }

    /// Whether names are looked up in this schema. Without the privilege USAGE its objects do not
    /// exist for the user.
    pub(crate) fn is_usable(&self, schema: Oid) -> bool {
        let Some(object) = self.catalog.object(schema) else {
            return true;
        };
        let (roles, user) = (&self.context.roles, &self.context.user);
        if !self.checks_names() || roles.is_superuser(user) {
            return true;
        }
        may(roles, user, object, Privilege::Usage) && !self.catalog.is_of_other_session(schema, self.context)
    }

    /// Refuses a schema that a statement names, and that the user may not use.
    pub(crate) fn require_schema(&self, schema: Oid) -> SqlResult<()> {
        match self.catalog.object(schema).filter(|_| !self.is_usable(schema)) {
            Some(object) => Err(denied(self.context, object, Privilege::Usage)),
            None => Ok(()),
        }
    }

    /// Refuses a temporary relation of another session, also to superusers.
    pub(super) fn require_own_session(&self, object: &Object) -> SqlResult<()> {
        if self.checks == Checks::All && self.catalog.is_of_other_session(object.schema(), self.context) {
            let what = "cannot access temporary tables of other sessions";
            return Err(SqlError::new(state::FEATURE_NOT_SUPPORTED, what));
        }
        Ok(())
    }
}

/// Whether an expression reads one of the first `width` columns of its row.
fn reads(expr: &Expr, width: usize) -> bool {
    expr.columns().into_iter().any(|place| place < width)
}

/// The same for the conditions and subqueries at the top of a plan.
fn steps_read(plan: &Plan, width: usize) -> bool {
    match plan {
        Plan::Filter(input, condition) => reads(condition, width) || steps_read(input, width),
        Plan::Apply(input, subqueries) => {
            let mut all = subqueries.iter().cloned();
            all.any(|subquery| subquery_reads(subquery, width)) || steps_read(input, width)
        }
        Plan::Scan(_) | Plan::Join(_) | Plan::Modify(_) => false,
        _ => true,
    }
}

fn subquery_reads(mut subquery: Subquery, width: usize) -> bool {
    let mut found = subquery.kind.inputs().iter().any(|expr| reads(expr, width));
    subquery.plan.transform(0, &mut |expr, depth| {
        expr.walk(&mut |part| {
            found |= matches!(part.kind, Kind::Outer(level, place) if level == depth && place < width);
        });
    });
    found
}
