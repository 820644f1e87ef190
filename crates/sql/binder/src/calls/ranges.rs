//! The constructors of user-defined range and multirange types, which have the names of the types.

use meridian_sql_functions::ranges::{construct, construct_multirange};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::{QualifiedName, TypeName};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::Binder;
use crate::expr::oid_constant;

/// Takes the type first.
static CONSTRUCT: Descriptor =
    Descriptor::pure("range", &[Oid::OID, Oid::ANY], Oid::ANY, |_, args| match args {
        [Datum::Oid(ty), args @ ..] if ty.is_range() => construct(*ty, args),
        [Datum::Oid(ty), args @ ..] => construct_multirange(*ty, args),
        _ => Err(SqlError::internal("a range without its type")),
    })
    .variadic()
    .with_nulls();

impl Binder<'_> {
    /// The call of a constructor, if the name is that of one. It takes the arguments only if they
    /// fit.
    pub(super) fn range_constructor(
        &mut self,
        name: &QualifiedName,
        args: &mut [Expr],
    ) -> SqlResult<Option<Expr>> {
        let Ok(Some(ty)) = self.find_type(name) else {
            return Ok(None);
        };
        let types = match (ty.range(), self.catalog.subtype(ty), args.len()) {
            (Some(range), _, count) => vec![range; count],
            (None, Some(subtype), 2 | 3) => vec![subtype, subtype, Oid::TEXT],
            _ => return Ok(None),
        };
        if !args
            .iter()
            .zip(&types)
            .all(|(arg, ty)| self.is_implicit(arg.ty.oid, *ty))
        {
            return Ok(None);
        }
        let mut values = vec![oid_constant(ty)];
        for (arg, ty) in args.iter_mut().zip(types) {
            values.push(self.implicitly(arg.take(), ty)?);
        }
        self.mention_type(&TypeName::new(name.clone()), ty.into());
        self.checked(Expr::call(&CONSTRUCT, values, ty), ty).map(Some)
    }
}
