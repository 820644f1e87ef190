//! Privileges for single columns.
//!
//! In the range of a relation, a column that the user may not read has a placeholder for its value.
//! So no plan can contain the column, however a statement gets at it. Naming a placeholder fails
//! the binding, and evaluating one fails the statement.

use meridian_sql_ir::catalog::{Object, Table};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::columns::{granted_on, may_on_all, may_on_any};
use meridian_sql_ir::privileges::{Privilege, denied, may};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::Binder;
use crate::expr::oid_constant;
use crate::scope::Range;

static UNREADABLE: Descriptor =
    Descriptor::catalog("unreadable column", &[Oid::OID], Oid::ANY, unreadable).volatile();

fn unreadable(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let relation = match args {
        [Datum::Oid(oid)] => env.catalog.object(*oid),
        _ => None,
    };
    Err(match relation {
        Some(relation) => denied(&env.context, relation, Privilege::Select),
        None => SqlError::internal("a column of an unknown relation cannot be read"),
    })
}

impl Binder<'_> {
    /// Refuses a user who may do this neither with a relation nor with any of its columns.
    pub(crate) fn require_any_column(
        &self,
        user: &str,
        relation: &Object,
        privilege: Privilege,
    ) -> SqlResult<()> {
        if !self.checks_privileges_of(user) {
            return Ok(());
        }
        if !may_on_any(&self.context.roles, user, relation, privilege) {
            return Err(denied(self.context, relation, privilege));
        }
        self.catalog.require_current(relation, &self.context.roles, user)
    }

    /// Refuses a user who may not do this with all columns of these ids.
    pub(crate) fn require_columns(
        &self,
        user: &str,
        relation: &Object,
        ids: &[u32],
        privilege: Privilege,
    ) -> SqlResult<()> {
        (!self.checks_privileges_of(user) || may_on_all(&self.context.roles, user, relation, ids, privilege))
            .ok_or_else(|| denied(self.context, relation, privilege))
    }

    /// Refuses COPY FROM for the columns at these positions, or without any, for every column.
    pub fn require_copy_into(&self, table: &Table, positions: &[usize]) -> SqlResult<()> {
        let (Some(relation), user) = (self.catalog.object(table.oid), self.acting_user()) else {
            return Ok(());
        };
        self.require_any_column(user, relation, Privilege::Insert)?;
        for column in positions
            .iter()
            .filter_map(|position| table.columns.get(*position))
        {
            self.require_columns(user, relation, &[column.id], Privilege::Insert)?;
        }
        match self.applies_policies(table, user)? {
            true => Err(
                SqlError::no_feature("COPY FROM not supported with row-level security")
                    .hint("Use INSERT statements instead."),
            ),
            false => Ok(()),
        }
    }

    /// Hides the columns of a relation's range from a user who may read only others of them. The
    /// caller refuses one who may read none.
    pub(crate) fn hide_unreadable(&self, range: &mut Range, relation: &Object, user: &str) {
        let roles = &self.context.roles;
        if !self.checks_privileges_of(user)
            || may(roles, user, relation, Privilege::Select)
            || !may_on_any(roles, user, relation, Privilege::Select)
        {
            return;
        }
        range.has_unreadable = true;
        for shown in &mut range.columns {
            let column = relation
                .columns()
                .find(|column| u32::try_from(shown.source.1) == Ok(column.id));
            if !column.is_some_and(|column| granted_on(roles, user, column).0.has(Privilege::Select)) {
                shown.value = Expr::call(&UNREADABLE, vec![oid_constant(relation.oid())], shown.value.ty);
            }
        }
    }

    /// Remembers that a statement names this value, if it is that of a hidden column.
    pub(crate) fn note_unreadable(&mut self, value: &Expr) {
        if let Kind::Call { function, args } = &value.kind
            && std::ptr::eq(*function, &raw const UNREADABLE)
            && let Some(Kind::Const(Datum::Oid(relation))) = args.first().map(|arg| &arg.kind)
        {
            self.unreadable.get_or_insert(*relation);
        }
    }

    /// Refuses to read a relation, if there is one, as a whole or beyond the user's columns.
    pub(crate) fn refuse_unreadable(&self, relation: Option<Oid>) -> SqlResult<()> {
        match relation.and_then(|oid| self.catalog.object(oid)) {
            Some(relation) => Err(denied(self.context, relation, Privilege::Select)),
            None => Ok(()),
        }
    }
}
