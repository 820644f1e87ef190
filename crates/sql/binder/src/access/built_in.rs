//! Checks the privileges for built-in functions, languages and system relations.

use meridian_sql_ir::catalog::routine::Language;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Descriptor, Volatility};
use meridian_sql_ir::privileges::PUBLIC;
use meridian_sql_ir::privileges::built_in::BuiltIn;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::expr::oid_constant;
use crate::{BOOL, Binder};

impl Binder<'_> {
    fn require_built_in(&self, object: BuiltIn<'_>, user: &str) -> SqlResult<()> {
        if !self.checks_privileges() {
            return Ok(());
        }
        object.require(self.catalog, self.context, user)
    }

    /// Refuses a system relation that the user may not read.
    pub(crate) fn require_readable(&self, relation: &Relation) -> SqlResult<()> {
        self.require_built_in(BuiltIn::Relation(relation), self.acting_user())
    }

    /// Refuses a language in which the user may not write routines.
    pub fn require_language(&self, language: Language) -> SqlResult<()> {
        self.require_built_in(BuiltIn::Language(language.name()), &self.context.user)
    }

    /// The functions that a call needs EXECUTE for, as far as not everyone has that.
    fn restricted_functions(&self, called: &'static Descriptor) -> Vec<BuiltIn<'static>> {
        if !self.checks_privileges()
            || self.catalog.built_in_grants().is_none() && BuiltIn::Function(called).is_initially_public()
        {
            return Vec::new();
        }
        let registry = &self.builtins.functions;
        // PostgreSQL writes these two in SQL, so revoking `pg_sleep` stops them too.
        let inner = match called.name {
            "pg_sleep_for" | "pg_sleep_until" => registry.named("pg_sleep"),
            _ => &[],
        };
        std::iter::once(called)
            .chain(inner)
            .map(|function| BuiltIn::function(registry, function))
            .filter(|function| !function.permits(self.catalog, &self.context.roles, PUBLIC))
            .collect()
    }

    /// Refuses a function that the current user may not call. A view lends no privilege for that.
    pub(crate) fn require_function(&self, called: &'static Descriptor) -> SqlResult<()> {
        let mut needed = self.restricted_functions(called).into_iter();
        needed.try_for_each(|function| self.require_built_in(function, &self.context.user))
    }

    /// A call of a function or operator, if the user may make it. Stored expressions are also bound
    /// where they do not run, or run as another user, so theirs checks that when it is evaluated.
    pub(crate) fn permitted(&self, called: &'static Descriptor, mut call: Expr) -> SqlResult<Expr> {
        if !self.is_stored() || !self.open_views.is_empty() || called.returns_set() {
            return self.require_function(called).map(|()| call);
        }
        for needed in self.restricted_functions(called) {
            // The expression of an index must stay equal to that of a query.
            let stays = called.volatility == Volatility::Immutable
                && needed.permits(self.catalog, &self.context.roles, &self.context.user);
            if let (BuiltIn::Function(function), false) = (needed, stays) {
                let check =
                    self.internal_call("require_execute", vec![oid_constant(Oid(function.id.0))], BOOL)?;
                let ty = call.ty;
                call = Expr::new(
                    Kind::Case(vec![(check, call)], Box::new(Expr::constant(Datum::Null, ty))),
                    ty,
                );
            }
        }
        Ok(call)
    }
}
