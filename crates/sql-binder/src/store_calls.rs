//! Calls of functions that wait for the store: those of sequences and advisory locks, `pg_sleep`,
//! and `meridian.outcome(token)` with `meridian.committed_at(token)`.

use sqlparser::ast;

use super::registry::NotChosen;
use super::{Binder, Clause, Scope};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::{Plan, Subquery, SubqueryKind};
use crate::system::Relation;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult};

/// The schema of functions that PostgreSQL does not have.
pub(super) const SCHEMA: &str = "meridian";

/// Functions of sequences. They ask the store, so they are computed before the expression.
pub(super) const SEQUENCE_FUNCTIONS: [&str; 8] = [
    "nextval",
    "currval",
    "setval",
    "lastval",
    "pg_sequence_last_value",
    // For a sequence that is read as a table.
    "sequence_value",
    "sequence_is_called",
    // For pg_sequences.
    "sequence_listed_value",
];

/// Functions of advisory locks, with the types of their results.
const ADVISORY_FUNCTIONS: [(&str, Oid); 5] = [
    ("pg_advisory_lock", Oid::VOID),
    ("pg_try_advisory_lock", Oid::BOOL),
    ("pg_advisory_unlock", Oid::BOOL),
    ("pg_advisory_unlock_all", Oid::VOID),
    ("pg_advisory_xact_lock", Oid::VOID),
];

/// The rows of a system relation. The catalogue lacks the last column of `pg_sequences`.
pub(super) fn system_rows(relation: &'static Relation) -> Plan {
    if relation.name != "pg_sequences" {
        return Plan::System(relation);
    }
    let last = relation.columns.len() - 1;
    let value = Subquery {
        plan: Plan::one_row(),
        kind: SubqueryKind::Sequence("sequence_listed_value", vec![Expr::column(last, Oid::REGCLASS)]),
        is_correlated: true,
    };
    let column =
        |(place, (_, ty)): (usize, &(&str, Oid))| Expr::column(place + usize::from(place == last), *ty);
    let rows = Plan::Apply(Box::new(Plan::System(relation)), vec![value]);
    Plan::Project(
        Box::new(rows),
        relation.columns.iter().enumerate().map(column).collect(),
    )
}

impl Binder<'_> {
    pub(super) fn sequence_call(
        &mut self,
        name: &str,
        args: Vec<Expr>,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let name = SEQUENCE_FUNCTIONS
            .iter()
            .copied()
            .find(|known| *known == name)
            .unwrap_or("nextval");
        let types = [Oid::REGCLASS, Oid::INT8, Oid::BOOL];
        let mut bound = Vec::new();
        for (arg, ty) in args.into_iter().zip(types) {
            bound.push(self.coerce(arg, ty.into(), CastContext::Assignment)?);
        }
        let kind = clause.add(Subquery {
            plan: Plan::one_row(),
            kind: SubqueryKind::Sequence(name, bound),
            is_correlated: true,
        });
        Ok(Expr {
            kind,
            ty: Oid::INT8.into(),
        })
    }

    /// `has_database_privilege([user,] database, privileges)`
    pub(super) fn database_privilege_call(
        &mut self,
        args: Vec<Expr>,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let args = args.into_iter().map(|arg| {
            let is_number = matches!(arg.ty.oid, Oid::OID | Oid::INT4 | Oid::INT8);
            let ty = if is_number { Oid::OID } else { Oid::TEXT };
            self.coerce(arg, ty.into(), CastContext::Assignment)
        });
        let args = args.collect::<SqlResult<_>>()?;
        let kind = clause.add(Subquery {
            plan: Plan::one_row(),
            kind: SubqueryKind::DatabasePrivilege(args),
            is_correlated: true,
        });
        Ok(Expr {
            kind,
            ty: Oid::BOOL.into(),
        })
    }

    /// `pg_sleep(seconds)`
    pub(super) fn sleep_call(&mut self, args: Vec<Expr>, clause: &mut Clause) -> SqlResult<Expr> {
        let args = args
            .into_iter()
            .map(|arg| self.coerce(arg, Oid::FLOAT8.into(), CastContext::Implicit));
        let args = args.collect::<SqlResult<_>>()?;
        let kind = clause.add(Subquery {
            plan: Plan::one_row(),
            kind: SubqueryKind::Sleep(args),
            is_correlated: true,
        });
        Ok(Expr {
            kind,
            ty: Oid::VOID.into(),
        })
    }

    pub(super) fn advisory_call(
        &mut self,
        name: &str,
        args: Vec<Expr>,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let found = ADVISORY_FUNCTIONS.iter().find(|(known, _)| *known == name);
        let Some((name, result)) = found else {
            return Err(SqlError::unsupported(name)
                .hint("Use pg_advisory_lock, pg_try_advisory_lock or pg_advisory_xact_lock."));
        };
        let (count, ty) = match args.len() {
            0 => (0, Oid::INT8),
            1 => (1, Oid::INT8),
            _ => (2, Oid::INT4),
        };
        let given: Vec<Oid> = args.iter().map(|arg| arg.ty.oid).collect();
        if args.len() != count || (count == 0) != name.ends_with("_all") {
            return Err(self.no_function(name, &given, NotChosen::None));
        }
        let args = args
            .into_iter()
            .map(|arg| self.coerce(arg, ty.into(), CastContext::Implicit));
        let args = args.collect::<SqlResult<_>>()?;
        let kind = clause.add(Subquery {
            plan: Plan::one_row(),
            kind: SubqueryKind::Advisory(name, args),
            is_correlated: true,
        });
        Ok(Expr {
            kind,
            ty: (*result).into(),
        })
    }

    /// A function of this schema.
    pub(super) fn own_call(
        &mut self,
        function: &ast::Function,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let mut call = self.bound_call(function, scope, clause)?;
        let field = match call.name.as_str() {
            "outcome" => Some((0, Oid::TEXT)),
            "committed_at" => Some((1, Oid::TIMESTAMPTZ)),
            _ => None,
        };
        let (Some((place, ty)), Some(token), true) = (field, call.args.pop(), call.args.is_empty()) else {
            let what = format!(
                "function {SCHEMA}.{} does not exist for these arguments",
                call.name
            );
            return Err(SqlError::new(state::UNDEFINED_FUNCTION, what)
                .hint("There are meridian.outcome(token) and meridian.committed_at(token)."));
        };
        let token = self.coerce(token, Oid::TEXT.into(), CastContext::Assignment)?;
        let kind = clause.add(Subquery {
            plan: Plan::one_row(),
            kind: SubqueryKind::Outcome(vec![token]),
            is_correlated: true,
        });
        let record = Expr {
            kind,
            ty: Oid::RECORD.into(),
        };
        Ok(Expr {
            kind: Kind::Field(Box::new(record), place),
            ty: ty.into(),
        })
    }
}
