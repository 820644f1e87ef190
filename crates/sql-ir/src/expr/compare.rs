//! Comparisons with lists of values, in three-valued logic.

use meridian_sql_types::{Datum, SqlResult};

use super::Env;
use crate::function::Descriptor;

/// `left op ANY (values)`, or ALL.
pub(super) fn quantified(
    left: &Datum,
    values: &[Datum],
    operator: &Descriptor,
    is_all: bool,
    env: &Env,
) -> SqlResult<Datum> {
    let mut result = Datum::Bool(is_all);
    let mut pair = [left.clone(), Datum::Null];
    for value in values {
        pair[1] = value.clone();
        match operator.invoke(&pair, env)?.as_bool() {
            Some(found) if found != is_all => return Ok(Datum::Bool(found)),
            Some(_) => {}
            None => result = Datum::Null,
        }
    }
    Ok(result)
}
