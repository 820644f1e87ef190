//! Functions that generate UUIDs.

use super::{Function, Volatility};
use meridian_sql_types::{Datum, Oid};

/// Functions that generate UUIDs.
pub const FUNCTIONS: &[Function] = &[Function::new("gen_random_uuid", &[], Oid::UUID, |context, _| {
    let uuid = uuid::Builder::from_random_bytes(context.random.bytes()).into_uuid();
    Ok(Datum::Uuid(uuid.into_bytes()))
})
.volatility(Volatility::Volatile)];
