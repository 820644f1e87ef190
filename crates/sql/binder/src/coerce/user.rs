//! User-defined casts.

use meridian_sql_ir::catalog::conversions::needs_cast;
use meridian_sql_ir::catalog::operators_and_casts::Cast;
use meridian_sql_ir::catalog::routine::Support;
use meridian_sql_ir::expr::Expr;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlResult, Type};

use crate::Binder;

impl Binder<'_> {
    pub(super) fn apply_cast(
        &mut self,
        cast: &Cast,
        value: Expr,
        to: Type,
        context: CastContext,
    ) -> SqlResult<Expr> {
        let (from, is_explicit) = (value.ty.oid, context == CastContext::Explicit);
        if cast.context > context {
            return Err(self.no_cast(from, to.oid, context));
        }
        self.mention_cast(from, to.oid, context);
        let Some(function) = &cast.function else {
            let text = self.cast(value, Oid::TEXT.into(), true)?;
            return self.cast(text, to, is_explicit);
        };
        let count = match function {
            Support::Routine(oid) => self
                .catalog
                .routine(*oid)
                .map_or(1, |found| found.inputs().count()),
            Support::BuiltIn(_) => 1,
        };
        let modifier = Expr::constant(Datum::Int4(to.modifier), Oid::INT4);
        let args = [value, modifier, Expr::boolean(is_explicit)];
        // Its argument may need a further cast.
        let result =
            self.nested(|binder| binder.support(function, args.into_iter().take(count).collect()))?;
        match result.ty.oid == to.oid {
            true => self.convert_to_base(result, to, context),
            false => self.cast(result, to, is_explicit),
        }
    }

    /// Records that a definition needs a user-defined cast, unless it has the same result without.
    pub(crate) fn mention_cast(&self, from: Oid, to: Oid, context: CastContext) {
        self.mention_conversion(from, to, context);
        if let Some((routine, cast)) = self.catalog.cast(from, to)
            && (cast.function.is_some() || needs_cast(from, to, context))
        {
            self.mention_key(routine.oid);
        }
    }

    /// Whether only a user-defined cast lets a value be passed as another type.
    pub(crate) fn needs_user_cast(&self, from: Oid, to: Oid) -> bool {
        self.catalog.cast(self.base_of(from), self.base_of(to)).is_some()
    }
}
