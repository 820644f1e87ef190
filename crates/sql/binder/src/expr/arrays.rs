//! The constructor ARRAY[…].

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_parser::ast::{self, ExprKind};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, SqlError, SqlResult, Type};

use crate::Binder;

impl Binder<'_> {
    /// With `target`, the array type of an enclosing cast, each element is cast on its own.
    pub(super) fn array_constructor(
        &mut self,
        elements: &[ast::Expr],
        target: Option<Type>,
    ) -> SqlResult<Expr> {
        let mut values = Vec::with_capacity(elements.len());
        for element in elements {
            let value = match &element.kind {
                ExprKind::Array(inner) => {
                    self.node(element, &mut |binder| binder.array_constructor(inner, target))?
                }
                _ if target.is_some() => self.unsettled(element)?,
                _ => self.expr(element)?,
            };
            values.push((value, element.start()));
        }
        let Some(target) = target else {
            if values.is_empty() {
                return Err(SqlError::new(
                    state::INDETERMINATE_DATATYPE,
                    "cannot determine type of empty array",
                )
                .hint("Explicitly cast to the desired type, for example ARRAY[]::integer[]."));
            }
            let (values, ty) = self.unify(values, "ARRAY")?;
            return Ok(Expr::new(Kind::Array(values), self.with_dimension(ty)?));
        };
        // Legacy definitions can have an empty `oidvector`, which the constructor refuses.
        if values.is_empty() && self.is_lenient() {
            let empty = Array::new(self.element_of(target.oid).unwrap_or_default(), Vec::new());
            return Ok(Expr::constant(Datum::Array(empty.into()), target));
        }
        let is_nested = values.iter().any(|(value, _)| self.is_true_array(value.ty.oid));
        let oid = self
            .element_of(target.oid)
            .filter(|_| !is_nested)
            .unwrap_or(target.oid);
        let cast = values.into_iter().map(|(value, location)| {
            let ty = Type {
                oid,
                modifier: target.modifier,
            };
            self.coerce(value, ty, CastContext::Explicit)
                .map_err(|error| self.at(error, location))
        });
        Ok(Expr::new(Kind::Array(cast.collect::<SqlResult<_>>()?), target))
    }
}
