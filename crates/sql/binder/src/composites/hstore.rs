//! `populate_record` and `#=` of `hstore`, whose first argument tells the type of the result.

use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::types::hstore::pairs;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::Binder;
use crate::expr::oid_constant;

/// Takes the value whose other fields remain, the new fields, and the type of the result.
static POPULATE: Descriptor = Descriptor::catalog(
    "populate_record",
    &[Oid::ANY, Oid::HSTORE, Oid::OID],
    Oid::ANY,
    populate,
)
.with_nulls();

impl Binder<'_> {
    /// A composite value with the fields of an `hstore`. It takes the arguments only if they fit.
    pub(crate) fn with_hstore(&mut self, base: &mut Expr, fields: &mut Expr) -> SqlResult<Option<Expr>> {
        let (ty, declared) = (base.ty.oid, self.declared_type(base));
        if self.catalog.extension_schema("hstore").is_none() || !self.is_implicit(fields.ty.oid, Oid::HSTORE)
        {
            return Ok(None);
        }
        if ty == Oid::RECORD {
            return Err(SqlError::unsupported("populate_record for an anonymous record")
                .hint("Cast the first argument to a composite type."));
        }
        if !ty.is_composite() {
            return Err(SqlError::type_mismatch("first argument must be a rowtype"));
        }
        let args = vec![
            base.take(),
            self.implicitly(fields.take(), Oid::HSTORE)?,
            oid_constant(ty),
        ];
        self.checked(Expr::call(&POPULATE, args, ty), declared).map(Some)
    }
}

fn populate(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let [base, Datum::Opaque(_, fields), Datum::Oid(ty)] = args else {
        return Ok(args.first().cloned().unwrap_or_default());
    };
    let found = env.catalog.empty_record(*ty).zip(env.catalog.attributes(*ty));
    let (empty, attributes) = found.ok_or_else(|| SqlError::internal("a composite type is missing"))?;
    let mut values = Vec::new();
    for (position, attribute) in attributes.enumerate() {
        values.push(
            match (pairs(fields).find(|(key, _)| *key == attribute.name), base) {
                (Some((_, Some(text))), _) => env.catalog.read_text(text, attribute.ty, &env.context)?,
                (None, Datum::Record(old)) => old.get(position).cloned().unwrap_or_default(),
                _ => Datum::Null,
            },
        );
    }
    Ok(Datum::Record(empty.with_values(values)))
}
