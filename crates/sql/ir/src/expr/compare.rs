//! Comparisons with lists of values, in three-valued logic.

use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::{Datum, SqlResult};

use super::{Env, quick};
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
    for value in values.iter().paced() {
        let found = match quick::compare(operator, left, value) {
            None => operator.invoke(&[left.clone(), value.clone()], env)?.as_bool(),
            found => found,
        };
        match found {
            Some(found) if found != is_all => return Ok(Datum::Bool(found)),
            Some(_) => {}
            None => result = Datum::Null,
        }
    }
    Ok(result)
}
