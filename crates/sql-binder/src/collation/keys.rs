//! Sort keys within records and arrays. The arguments after the first are names of collations.

use meridian_sql_functions::collation::SORT_KEY;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// `record[]`. Unlike `record`, it has `min` and `max`.
pub(super) const RECORDS: Oid = Oid(2287);
/// `bytea[]`
const KEYS: Oid = Oid(1001);

/// `ARRAY[ROW(key, value)]`
pub(super) static WITH_SORT_KEY: Descriptor = Descriptor::pure(
    "with_sort_key",
    &[Oid::ANY, Oid::TEXT],
    RECORDS,
    |context, args| {
        let [value, collation] = args else {
            return Err(unexpected());
        };
        let pair = vec![key(context, value, collation)?, value.clone()];
        Ok(Datum::Array(
            Array::new(Oid::RECORD, vec![Datum::Record(pair.into())]).into(),
        ))
    },
);

pub(super) static WITHOUT_SORT_KEY: Descriptor =
    Descriptor::pure("without_sort_key", &[RECORDS], Oid::ANY, |_, args| {
        let [Datum::Array(array)] = args else {
            return Err(unexpected());
        };
        let [Datum::Record(pair)] = array.values.as_slice() else {
            return Err(unexpected());
        };
        pair.last().cloned().ok_or_else(unexpected)
    });

pub(super) static ELEMENT_KEYS: Descriptor =
    Descriptor::pure("sort_keys", &[Oid::ANYARRAY, Oid::TEXT], KEYS, |context, args| {
        let [Datum::Array(array), collation] = args else {
            return Err(unexpected());
        };
        let keys = array.values.iter().map(|value| key(context, value, collation));
        Ok(Datum::Array(
            Array::new(Oid::BYTEA, keys.collect::<SqlResult<_>>()?).into(),
        ))
    });

/// Takes a name for each field. A field whose name is empty or missing stays as it is.
pub(super) static RECORD_KEY: Descriptor = Descriptor::pure(
    "sort_keys",
    &[Oid::RECORD, Oid::TEXT],
    Oid::RECORD,
    |context, args| {
        let [Datum::Record(record), collations @ ..] = args else {
            return Err(unexpected());
        };
        let mut fields = record.to_vec();
        for (position, (field, collation)) in fields.iter_mut().zip(collations).enumerate() {
            if let Some(text) = field.as_text().filter(|_| record.is_padded(position)) {
                *field = Datum::text(text.trim_end_matches(' '));
            }
            if collation.as_text() != Some("") {
                *field = key(context, field, collation)?;
            }
        }
        Ok(Datum::Record(record.with_values(fields)))
    },
)
.variadic();

fn key(context: &Context, value: &Datum, collation: &Datum) -> SqlResult<Datum> {
    match value {
        Datum::Text(_) | Datum::Array(_) => (SORT_KEY.call)(context, &[value.clone(), collation.clone()]),
        other => Ok(other.clone()),
    }
}

fn unexpected() -> SqlError {
    SqlError::internal("a sort key has unexpected arguments")
}
