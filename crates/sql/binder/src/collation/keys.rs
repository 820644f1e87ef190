//! Sort keys within records and arrays. The second argument of each function is a
//! [`SortCollation`].

use meridian_sql_functions::collation::SORT_KEY;
use meridian_sql_ir::catalog::Collated;
use meridian_sql_ir::collated;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::value::{Array, Record};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// `record[]`. Unlike `record`, it has `min` and `max`.
pub(crate) const RECORDS: Oid = Oid(2287);
/// `bytea[]`
const KEYS: Oid = Oid(1001);

/// How values are ordered whose bytes do not tell.
pub(crate) enum SortCollation {
    /// Of strings, or of arrays of them.
    Whole(Collation),
    /// Of records, or of arrays of them.
    Fields(Collated),
}

impl SortCollation {
    /// The name of the collation, or for each field a record of its path and such a name.
    pub(super) fn argument(&self) -> Expr {
        match self {
            Self::Whole(collation) => Expr::constant(Datum::text(&*collation.name()), Oid::TEXT),
            Self::Fields(fields) => collated::fields(fields),
        }
    }
}

/// `ARRAY[ROW(key, value)]`. The third argument says whether the value is a `character`.
pub(super) static WITH_SORT_KEY: Descriptor = Descriptor::pure(
    collated::WITH_SORT_KEY,
    &[Oid::ANY, Oid::ANY, Oid::BOOL],
    RECORDS,
    |context, args| {
        let [value, collation, Datum::Bool(is_padded)] = args else {
            return Err(unexpected());
        };
        let padded = value.as_text().filter(|_| *is_padded);
        let trimmed = padded.map(|text| Datum::text(text.trim_end_matches(' ')));
        let key = key(context, trimmed.as_ref().unwrap_or(value), collation)?;
        let types = is_padded.then_some([Oid::BYTEA, Oid::BPCHAR]);
        let pair = Record::from([key, value.clone()]).with_types(types.into_iter().flatten());
        Ok(Datum::array(Oid::RECORD, vec![Datum::Record(pair)]))
    },
);

/// The same for an array of strings, with an array that has the key of each element.
pub(super) static WITH_ELEMENT_KEYS: Descriptor = Descriptor::pure(
    "with_sort_keys",
    &[Oid::ANYARRAY, Oid::TEXT, Oid::BOOL],
    RECORDS,
    |context, args| {
        let [whole @ Datum::Array(array), collation, Datum::Bool(is_padded)] = args else {
            return Err(unexpected());
        };
        let mut keys = Vec::with_capacity(array.values.len());
        for value in &array.values {
            let padded = value.as_text().filter(|_| *is_padded);
            let trimmed = padded.map(|text| Datum::text(text.trim_end_matches(' ')));
            keys.push(key(context, trimmed.as_ref().unwrap_or(value), collation)?);
        }
        let pair = Record::from([array.with_values(Oid::BYTEA, keys), whole.clone()]);
        Ok(Datum::array(Oid::RECORD, vec![Datum::Record(pair)]))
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
        Ok(array.with_values(Oid::BYTEA, keys.collect::<SqlResult<_>>()?))
    });

/// For a record, or an array of records.
pub(super) static RECORD_KEY: Descriptor = Descriptor::pure(
    "sort_keys",
    &[Oid::ANY, Oid::RECORD],
    Oid::ANY,
    |context, args| {
        let [value, collation] = args else {
            return Err(unexpected());
        };
        key(context, value, collation)
    },
);

fn key(context: &Context, value: &Datum, collation: &Datum) -> SqlResult<Datum> {
    let Datum::Record(fields) = collation else {
        return key_at(context, value, &[], collation);
    };
    fields.iter().try_fold(value.clone(), |value, field| {
        let Datum::Record(field) = field else {
            return Err(unexpected());
        };
        let (name, path) = field.split_last().ok_or_else(unexpected)?;
        key_at(context, &value, path, name)
    })
}

/// The value with a sort key in place of the part to which the path leads.
fn key_at(context: &Context, value: &Datum, path: &[Datum], name: &Datum) -> SqlResult<Datum> {
    match (value, path) {
        (Datum::Text(_) | Datum::Array(_), []) => (SORT_KEY.call)(context, &[value.clone(), name.clone()]),
        (Datum::Array(array), _) => {
            let keys = array
                .values
                .iter()
                .map(|element| key_at(context, element, path, name));
            let keys = Array {
                element: Oid::RECORD,
                dimensions: array.dimensions.clone(),
                values: keys.collect::<SqlResult<_>>()?,
            };
            Ok(Datum::Array(keys.into()))
        }
        (Datum::Record(record), [Datum::Int4(position), rest @ ..]) => {
            let position = usize::try_from(*position).map_err(|_| unexpected())?;
            let mut fields = record.to_vec();
            if let Some(field) = fields.get_mut(position) {
                if let Some(text) = field.as_text().filter(|_| record.is_padded(position)) {
                    *field = Datum::text(text.trim_end_matches(' '));
                }
                *field = with_stack(|| key_at(context, field, rest, name))?;
            }
            Ok(Datum::Record(record.with_values(fields)))
        }
        _ => Ok(value.clone()),
    }
}

fn unexpected() -> SqlError {
    SqlError::internal("a sort key has unexpected arguments")
}
