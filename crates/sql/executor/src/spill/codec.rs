//! Rows in temporary files: their length, their number of columns, and their values as tables
//! store them. No file outlives its statement, so this format may change freely.

use std::borrow::Cow;

use meridian_sql_ir::expr::Row;
use meridian_sql_types::encoding::row;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::value::{EnumValue, Record};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

const HEADER_BYTES: usize = 8;

pub(super) fn encode<'a>(values: impl Iterator<Item = &'a Datum>, out: &mut Vec<u8>) -> SqlResult<()> {
    let start = out.len();
    out.extend([0; HEADER_BYTES]);
    let (mut width, mut previous) = (0_u32, 0);
    for value in values {
        if !value.is_null() {
            row::encode(&[(width - previous, &packed(value))], out);
            previous = width;
        }
        width += 1;
    }
    let len = u32::try_from(out.len() - start - HEADER_BYTES).map_err(|_| damaged())?;
    let header = out.get_mut(start..start + HEADER_BYTES).ok_or_else(damaged)?;
    header.copy_from_slice([len.to_le_bytes(), width.to_le_bytes()].as_flattened());
    Ok(())
}

/// Takes the first row, if it is complete.
pub(super) fn decode(bytes: &mut &[u8]) -> SqlResult<Option<Row>> {
    let Some((width, values, rest)) = split(bytes) else {
        return Ok(None);
    };
    *bytes = rest;
    let mut row = vec![Datum::Null; width];
    let mut reader = row::Reader::new(values)?;
    while let Some(column) = reader.column() {
        let value = row.get_mut(column as usize).ok_or_else(damaged)?;
        reader.take_into(value)?;
        if is_packed(value) {
            *value = unpacked(value)?;
        }
    }
    Ok(Some(row))
}

/// Whether [`decode`] would return a row.
pub(super) fn has_row(bytes: &[u8]) -> bool {
    split(bytes).is_some()
}

fn split(bytes: &[u8]) -> Option<(usize, &[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (width, rest) = rest.split_first_chunk()?;
    let (values, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    Some((u32::from_le_bytes(*width) as usize, values, rest))
}

fn is_packed(value: &Datum) -> bool {
    match value {
        Datum::Enum(_) | Datum::Record(_) => true,
        Datum::Array(array) => array.values.iter().any(is_packed),
        _ => false,
    }
}

/// Tables store neither the labels of enums nor the names and paddings of fields. So such values
/// become records that have these too.
fn packed(value: &Datum) -> Cow<'_, Datum> {
    let all = |values: &[Datum]| -> Row {
        with_stack(|| values.iter().map(|value| packed(value).into_owned()).collect())
    };
    Cow::Owned(match value {
        Datum::Enum(label) => Datum::Record([value.clone(), Datum::Text(label.label.clone())].into()),
        Datum::Record(fields) => {
            let names = fields.names().map_or(Datum::Null, |names| {
                Datum::Record(names.iter().map(|name| Datum::text(name.as_str())).collect())
            });
            let padded = (0..fields.len()).map(|position| Datum::Bool(fields.is_padded(position)));
            let values = Datum::Record(all(fields).into());
            Datum::Record([values, names, Datum::Record(padded.collect())].into())
        }
        Datum::Array(array) if is_packed(value) => array.with_values(array.element, all(&array.values)),
        _ => return Cow::Borrowed(value),
    })
}

fn unpacked(value: &Datum) -> SqlResult<Datum> {
    let all = |values: &[Datum]| with_stack(|| values.iter().map(unpacked).collect::<SqlResult<Row>>());
    let parts = match value {
        Datum::Record(parts) => parts,
        Datum::Array(array) => return Ok(array.with_values(array.element, all(&array.values)?)),
        _ => return Ok(value.clone()),
    };
    match &**parts {
        [Datum::Enum(value), Datum::Text(label)] => Ok(Datum::Enum(EnumValue {
            label: label.clone(),
            ..*value
        })),
        [Datum::Record(values), names, Datum::Record(padded)] => {
            let record = match names {
                Datum::Record(names) => {
                    let names = names.iter().filter_map(Datum::as_text).map(str::to_owned);
                    Record::named(all(values)?, names.collect())
                }
                _ => all(values)?.into(),
            };
            let types = padded.iter().map(|is_padded| match is_padded {
                Datum::Bool(true) => Oid::BPCHAR,
                _ => Oid::UNKNOWN,
            });
            Ok(Datum::Record(record.with_types(types)))
        }
        _ => Err(damaged()),
    }
}

pub(super) fn damaged() -> SqlError {
    SqlError::internal("a row of a temporary file is damaged")
}
