//! What the binder decides about the SQL of PostgreSQL 16 to 18 as a whole.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::Binder;
use crate::collation::with_element_keys;

static SORT_BY_KEYS: Descriptor = Descriptor::pure(
    "array_sort",
    &[Oid::ANY],
    Oid::ANYARRAY,
    meridian_sql_functions::newer::sort_by_keys,
)
.variadic();

impl Binder<'_> {
    /// Refuses in a new definition what some node may not know.
    pub(crate) fn require_newer_sql(&self, what: &str) -> SqlResult<()> {
        match self.defines_without(Feature::NewerSql) {
            true => Err(Feature::NewerSql.refusal(what)),
            false => Ok(()),
        }
    }

    /// Whether a name without a schema finds a routine of a user. Stored definitions qualify those.
    pub(crate) fn has_own_routine(&self, name: &str) -> bool {
        let mut all = self.catalog.routines_named(name);
        !self.is_stored() && all.any(|routine| self.search_path.contains(&routine.schema))
    }

    /// The call of `array_sort` or `casefold`, if a collation changes it.
    pub(crate) fn collated_newer_call(
        &mut self,
        function: &Descriptor,
        args: &mut Vec<Expr>,
        ty: Type,
    ) -> SqlResult<Option<Expr>> {
        match function.name {
            "array_sort" => {
                args.iter().try_for_each(|arg| self.refuse_shapes(arg.ty.oid))?;
                let (Some(collation), Some(array)) = (self.sort_collation(&args[..1])?, args.first_mut())
                else {
                    return Ok(None);
                };
                *array = with_element_keys(array.take(), &collation);
                Ok(Some(Expr::call(&SORT_BY_KEYS, std::mem::take(args), ty)))
            }
            "casefold" => {
                let collation = self.input_collation(args, "casefold() function")?;
                let is_of_database = collation == Collation::DEFAULT;
                if collation.is_icu()
                    || is_of_database && self.catalog.database.properties.icu_locale.is_some()
                {
                    return Err(SqlError::unsupported("casefold with a collation of ICU").hint("Use lower."));
                }
                self.function("lower", std::mem::take(args)).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// The value that a text gives as the input of a type, with the checks of its domains.
    pub fn input_value(&mut self, text: &str, ty: Type) -> SqlResult<Expr> {
        let literal = Expr::constant(Datum::text(text), Oid::UNKNOWN);
        self.coerce_checked(literal, ty, CastContext::Assignment)
    }
}
