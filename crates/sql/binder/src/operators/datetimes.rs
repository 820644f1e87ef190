//! Comparisons between dates and timestamps, which succeed even where the cast would overflow.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::cast;
use meridian_sql_types::{Context, Datum, Oid, SqlResult};

use crate::Binder;

/// The microseconds next to the range of finite timestamps, in 4714 BC and in 294277.
const BEFORE_FIRST: i64 = -211_813_488_000_000_001;
const AFTER_LAST: i64 = 9_223_371_331_200_000_000;

static TO_TIMESTAMP: Descriptor =
    Descriptor::pure("timestamp", &[Oid::DATE], Oid::TIMESTAMP, |context, args| {
        saturating_cast(context, args, Datum::Timestamp)
    });
static TO_TIMESTAMPTZ: Descriptor =
    Descriptor::pure("timestamptz", &[Oid::ANY], Oid::TIMESTAMPTZ, |context, args| {
        saturating_cast(context, args, Datum::TimestampTz)
    })
    .stable();

impl Binder<'_> {
    /// Converts an operand to the type that its operator takes.
    pub(super) fn operand_as(&mut self, operator: &Descriptor, value: Expr, ty: Oid) -> SqlResult<Expr> {
        let conversion = match (operator.comparison, value.ty.oid, ty) {
            (Some(_), Oid::DATE, Oid::TIMESTAMP) => &TO_TIMESTAMP,
            (Some(_), Oid::DATE | Oid::TIMESTAMP, Oid::TIMESTAMPTZ) => &TO_TIMESTAMPTZ,
            _ => return self.implicitly(value, ty),
        };
        Ok(Expr::call(conversion, vec![value], ty))
    }
}

fn saturating_cast(context: &Context, args: &[Datum], timestamp: fn(i64) -> Datum) -> SqlResult<Datum> {
    let value = args.first().cloned().unwrap_or_default();
    let limit = timestamp(match value {
        Datum::Date(..0) | Datum::Timestamp(..0) => BEFORE_FIRST,
        _ => AFTER_LAST,
    });
    let (from, to) = (value.type_of().into(), limit.type_of().into());
    match cast(value, from, to, false, context) {
        Err(error) if error.code == state::DATETIME_FIELD_OVERFLOW => Ok(limit),
        result => result,
    }
}
