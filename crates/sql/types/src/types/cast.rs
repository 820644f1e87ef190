//! Casts between types.

mod number;
mod table;

pub use table::{context, is_immutable, listed};

use super::opaque::{citext, macaddr8, money};
use super::{bits, datetime, geometry, hstore, inet, json, numeric, text, xml};
use crate::error::state;
use crate::interrupt::tick;
use crate::value::Range;
use crate::{Context, Datum, Oid, SqlError, SqlResult, Type};

/// The context in which a cast applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CastContext {
    /// In every expression.
    Implicit,
    /// When a value is stored in a column.
    Assignment,
    /// Only with CAST or `::`.
    Explicit,
}

/// Casts a value, and applies the typmod of `to`. A value that is too long for it is refused,
/// or truncated with `is_explicit`.
pub fn cast(value: Datum, from: Type, to: Type, is_explicit: bool, context: &Context) -> SqlResult<Datum> {
    if value.is_null() || (from.oid == to.oid && to.modifier < 0) {
        return Ok(value);
    }
    if let (Datum::Array(array), Some(element)) = (&value, to.oid.element()) {
        let from = Type {
            oid: array.element,
            modifier: from.modifier,
        };
        let to = Type {
            oid: element,
            modifier: to.modifier,
        };
        let values = array
            .values
            .iter()
            .map(|value| cast(value.clone(), from, to, is_explicit, context))
            .collect::<SqlResult<Vec<_>>>()?;
        return Ok(array.with_values(element, values));
    }
    tick(16 + value.steps());
    let value = if from.oid == to.oid {
        value
    } else {
        convert(value, from.oid, to, context)?
    };
    tick(value.steps());
    apply_modifier(value, to, is_explicit)
}

/// Casts to the type without its typmod.
fn convert(value: Datum, from: Oid, to: Type, context: &Context) -> SqlResult<Datum> {
    if let Some(text) = citext::as_text(&value) {
        return convert(text, Oid::TEXT, to, context);
    }
    match (&value, to.oid) {
        (_, Oid::CITEXT) => {
            let text = convert(value, from, Oid::TEXT.into(), context)?;
            return text::parse(text.as_text().unwrap_or_default(), to, context);
        }
        (Datum::Range(range), ty) if ty.is_multirange() => {
            let spans = range.spans.clone();
            return Ok(Range { ty, spans }.into());
        }
        // An interval's typmod also says which unit a number without one has.
        (Datum::Text(text), Oid::INTERVAL) => return text::parse(text, to, context),
        (Datum::Text(text), Oid::INT4) if from == Oid::CHAR => {
            return Ok(Datum::Int4(text::char_byte(text).cast_signed().into()));
        }
        (Datum::Text(text), Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR | Oid::UNKNOWN) => {
            return Ok(
                if from == Oid::BPCHAR && to.oid != Oid::BPCHAR && text.ends_with(' ') {
                    Datum::text(text.trim_end_matches(' '))
                } else {
                    value
                },
            );
        }
        (Datum::Text(text), Oid::NAME) if from == Oid::BPCHAR => {
            return Ok(Datum::text(text::truncate_name(text).trim_end_matches(' ')));
        }
        (Datum::Text(text), _) => return text::parse(text, to.oid.into(), context),
        (Datum::Bool(value), Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR) => {
            return Ok(Datum::text(if *value { "true" } else { "false" }));
        }
        // Unlike its text form, the text of an address always has its mask.
        (Datum::Inet(value), to) if to.is_text() => {
            let mut written = String::new();
            inet::write(*value, true, &mut written);
            return text::parse(&written, to.into(), context);
        }
        (Datum::Inet(value), Oid::CIDR) => return Ok(Datum::Inet(value.network())),
        (Datum::Inet(value), Oid::INET) => return Ok(Datum::Inet(*value)),
        (Datum::Opaque(Oid::MACADDR, octets), Oid::MACADDR8) => return macaddr8::from_macaddr(octets),
        (Datum::Opaque(Oid::MACADDR8, octets), Oid::MACADDR) => return macaddr8::to_macaddr(octets),
        // Unlike its text form, the text of XML has the declaration as it was written.
        (Datum::Opaque(Oid::XML, bytes), Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR) => {
            return Ok(Datum::text(xml::stored(bytes)));
        }
        (Datum::Array(array), Oid::HSTORE) => return hstore::from_array(array),
        (Datum::Opaque(Oid::HSTORE, bytes), Oid::JSON | Oid::JSONB) => return hstore::to_json(bytes, to.oid),
        (Datum::Opaque(Oid::XID8, bytes), Oid::XID) => {
            let low = bytes.last_chunk().copied().unwrap_or_default();
            return Ok(Datum::Oid(Oid(u32::from_be_bytes(low))));
        }
        (Datum::Opaque(..), to) if to.is_geometric() => return geometry::cast(&value, to),
        (Datum::Json(text), Oid::JSONB) => return json::parse_jsonb(text),
        (Datum::Jsonb(value), to) if !to.is_text() && to != Oid::JSON => return number::from_json(value, to),
        (Datum::Enum(value), to) if value.oid == to => return Ok(Datum::Enum(value.clone())),
        _ => {}
    }
    if let Some(converted) = super::vector::cast(&value, to.oid) {
        return converted;
    }
    let converted = bits::cast(&value, to).or_else(|| money::cast(&value, to.oid));
    if let Some(converted) = converted.or_else(|| number::convert(&value, to.oid)) {
        return converted;
    }
    if to.oid.is_text() || (matches!(value, Datum::Jsonb(_)) && to.oid == Oid::JSON) {
        let written = text::to_string(&value, from.into(), context);
        return text::parse(&written, to.oid.into(), context);
    }
    datetime::cast(&value, to.oid, context).unwrap_or_else(|| {
        let name = |oid: Oid| {
            oid.built_in()
                .map_or_else(|| oid.to_string(), |found| found.sql_name.to_owned())
        };
        Err(SqlError::new(
            state::CANNOT_COERCE,
            format!("cannot cast type {} to {}", name(from), name(to.oid)),
        ))
    })
}

/// Truncates, pads or rounds a value to the typmod of its type.
fn apply_modifier(value: Datum, ty: Type, is_explicit: bool) -> SqlResult<Datum> {
    if ty.modifier < 0 {
        return Ok(value);
    }
    Ok(match (&value, ty.oid) {
        (Datum::Text(text), Oid::VARCHAR) => {
            let fitted = text::fit_varchar(text, ty.modifier, is_explicit)?;
            if fitted.len() == text.len() {
                value
            } else {
                Datum::text(fitted)
            }
        }
        (Datum::Text(text), Oid::BPCHAR) => Datum::text(text::fit_char(text, ty.modifier, is_explicit)?),
        (Datum::Opaque(..), oid) if oid.is_vector() => super::vector::fit(value, ty)?,
        (Datum::Opaque(..), _) => bits::fit(value, ty, is_explicit)?,
        (Datum::Numeric(number), _) => Datum::Numeric(numeric::apply_modifier(number.clone(), ty.modifier)?),
        (
            Datum::Time(_)
            | Datum::TimeTz(..)
            | Datum::Timestamp(_)
            | Datum::TimestampTz(_)
            | Datum::Interval(_),
            _,
        ) => datetime::round_to(value, ty.modifier),
        _ => value,
    })
}

#[cfg(test)]
mod tests;
