//! The binary form of values in PostgreSQL's protocol.

mod numeric;

use super::datetime::calendar;
use super::{inet, json, range, record, text};
use crate::error::state;
use crate::interrupt::{self, tick};
use crate::stack::with_stack;
use crate::value::Interval;
use crate::{Datum, Oid, SqlError, SqlResult, Type};

/// The version of jsonb's format.
pub(crate) const JSONB_VERSION: u8 = 1;

/// Reads a value as PostgreSQL's receive function of the type does.
pub fn parse(bytes: &[u8], ty: Type) -> SqlResult<Datum> {
    interrupt::catch(|| parse_nested(bytes, ty, 0))
}

/// Reads a value that lies within `depth` records.
fn parse_nested(mut bytes: &[u8], ty: Type, depth: usize) -> SqlResult<Datum> {
    let value = read(&mut bytes, ty, depth)?;
    require_end(bytes).map(|()| value)
}

pub(super) fn malformed(message: impl Into<String>) -> SqlError {
    SqlError::new(state::INVALID_BINARY_REPRESENTATION, message)
}

/// Takes the next bytes of a message.
pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> SqlResult<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk::<N>().ok_or_else(insufficient)?;
    *bytes = rest;
    Ok(*taken)
}

fn insufficient() -> SqlError {
    SqlError::new(state::PROTOCOL_VIOLATION, "insufficient data left in message")
}

pub(super) fn take_i32(bytes: &mut &[u8]) -> SqlResult<i32> {
    take(bytes).map(i32::from_be_bytes)
}

fn take_i64(bytes: &mut &[u8]) -> SqlResult<i64> {
    take(bytes).map(i64::from_be_bytes)
}

/// Takes everything that is left as text.
fn take_text<'a>(bytes: &mut &'a [u8]) -> SqlResult<&'a str> {
    std::str::from_utf8(std::mem::take(bytes)).map_err(|error| {
        SqlError::new(
            state::CHARACTER_NOT_IN_REPERTOIRE,
            format!("invalid byte sequence for encoding \"UTF8\": {error}"),
        )
    })
}

fn read(bytes: &mut &[u8], ty: Type, depth: usize) -> SqlResult<Datum> {
    let range = |what| SqlError::datetime_overflow(format!("{what} out of range"));
    Ok(match ty.oid {
        Oid::BOOL => Datum::Bool(take::<1>(bytes)? != [0]),
        Oid::INT2 => Datum::Int2(i16::from_be_bytes(take(bytes)?)),
        Oid::INT4 => Datum::Int4(take_i32(bytes)?),
        Oid::INT8 => Datum::Int8(take_i64(bytes)?),
        Oid::FLOAT4 => Datum::Float4(f32::from_be_bytes(take(bytes)?)),
        Oid::FLOAT8 => Datum::Float8(f64::from_be_bytes(take(bytes)?)),
        Oid::NUMERIC => Datum::Numeric(numeric::read(bytes, ty.modifier)?),
        Oid::BYTEA => Datum::Bytea(std::mem::take(bytes).to_vec().into()),
        Oid::UUID => Datum::Uuid(take(bytes)?),
        Oid::INET | Oid::CIDR => Datum::Inet(inet::read(std::mem::take(bytes))?),
        Oid::DATE => {
            let days = take_i32(bytes)?;
            if calendar::date(days.into()).is_none() && !matches!(days, i32::MIN | i32::MAX) {
                return Err(range("date"));
            }
            Datum::Date(days)
        }
        Oid::TIME => Datum::Time(take_time(bytes)?),
        Oid::TIMETZ => {
            let micros = take_time(bytes)?;
            let zone = take_i32(bytes)?;
            // 15:59:59 is the greatest difference to UTC.
            if zone.unsigned_abs() >= 16 * 3600 {
                return Err(SqlError::new(
                    state::INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
                    "time zone displacement out of range",
                ));
            }
            Datum::TimeTz(micros, zone)
        }
        Oid::TIMESTAMP | Oid::TIMESTAMPTZ => {
            let micros = take_i64(bytes)?;
            if !calendar::is_timestamp(micros) && !matches!(micros, i64::MIN | i64::MAX) {
                return Err(range("timestamp"));
            }
            if ty.oid == Oid::TIMESTAMP {
                Datum::Timestamp(micros)
            } else {
                Datum::TimestampTz(micros)
            }
        }
        Oid::INTERVAL => {
            let micros = take_i64(bytes)?;
            let days = take_i32(bytes)?;
            Datum::Interval(Interval {
                months: take_i32(bytes)?,
                days,
                micros,
            })
        }
        Oid::JSONB => {
            let [version] = take(bytes)?;
            if version != JSONB_VERSION {
                return Err(SqlError::internal(format!(
                    "unsupported jsonb version number {version}"
                )));
            }
            json::parse_jsonb(take_text(bytes)?)?
        }
        Oid::JSON => json::parse_json(take_text(bytes)?)?,
        Oid::CHAR => text::char_of(u8::from_be_bytes(take(bytes)?)),
        Oid::VOID => Datum::text(""),
        Oid::RECORD => with_stack(|| read_record(bytes, depth))?,
        oid if oid.subtype().is_some() => {
            let subtype = oid.subtype().unwrap_or(oid).into();
            range::receive(std::mem::take(bytes), oid, &|bound| parse(bound, subtype))?
        }
        oid if oid.is_oid() || matches!(oid, Oid::XID | Oid::CID) => {
            Datum::Oid(Oid(u32::from_be_bytes(take(bytes)?)))
        }
        oid if oid.is_text() || matches!(oid, Oid::REFCURSOR | Oid::PG_NODE_TREE) => {
            text::parse_string(take_text(bytes)?, ty)?
        }
        oid => match oid.element() {
            Some(element) => {
                let ty = Type {
                    oid: element,
                    modifier: ty.modifier,
                };
                read_array(bytes, element, &|part| parse_nested(part, ty, depth))?
            }
            None if oid.is_vector() => {
                let stored = super::vector::receive(oid, std::mem::take(bytes))?;
                super::vector::fit(Datum::Opaque(oid, stored.into()), ty)?
            }
            None => match oid.codec() {
                Some(codec) => match (codec.receive)(std::mem::take(bytes)) {
                    Some(stored) => super::bits::fit(Datum::Opaque(oid, stored.into()), ty, false)?,
                    None => return Err(malformed("incorrect binary data format")),
                },
                None => return Err(text::unknown_type(oid)),
            },
        },
    })
}

fn take_time(bytes: &mut &[u8]) -> SqlResult<i64> {
    let micros = take_i64(bytes)?;
    if (0..=calendar::DAY).contains(&micros) {
        Ok(micros)
    } else {
        Err(SqlError::datetime_overflow("time out of range"))
    }
}

/// Takes a length and as many bytes, which hold one value. -1 stands for NULL.
pub(super) fn take_part<'a>(bytes: &mut &'a [u8]) -> SqlResult<Option<&'a [u8]>> {
    tick(16);
    let length = take_i32(bytes)?;
    if length == -1 {
        return Ok(None);
    }
    let (part, rest) = usize::try_from(length)
        .ok()
        .and_then(|length| bytes.split_at_checked(length))
        .ok_or_else(insufficient)?;
    *bytes = rest;
    Ok(Some(part))
}

/// Refuses bytes that are left after a value.
pub(super) fn require_end(bytes: &[u8]) -> SqlResult<()> {
    match bytes {
        [] => Ok(()),
        _ => Err(malformed("incorrect binary data format")),
    }
}

/// Reads one value from its binary form.
pub type ReadValue<'a> = &'a dyn Fn(&[u8]) -> SqlResult<Datum>;

/// Reads an array of a type that only the catalog knows. The bytes may give that type any OID,
/// since they can come from another database.
pub fn parse_array(bytes: &[u8], element: Oid, read_element: ReadValue<'_>) -> SqlResult<Datum> {
    let mut own = bytes.to_vec();
    if let Some(written) = own.get_mut(8..12) {
        written.copy_from_slice(&element.0.to_be_bytes());
    }
    let mut rest = own.as_slice();
    let array = read_array(&mut rest, element, read_element)?;
    require_end(rest).map(|()| array)
}

fn read_array(bytes: &mut &[u8], element: Oid, read_element: ReadValue<'_>) -> SqlResult<Datum> {
    let count = take_i32(bytes)?;
    if !(0..=6).contains(&count) {
        return Err(malformed(format!("invalid number of dimensions: {count}")));
    }
    let flags = take_i32(bytes)?;
    if !matches!(flags, 0 | 1) {
        return Err(malformed("invalid array flags"));
    }
    let sent = Oid(u32::from_be_bytes(take(bytes)?));
    if sent != element {
        let name = |oid: Oid| match oid.built_in() {
            Some(found) => format!("{oid} ({})", found.sql_name),
            None => oid.to_string(),
        };
        return Err(SqlError::type_mismatch(format!(
            "binary data has array element type {} instead of expected {}",
            name(sent),
            name(element)
        )));
    }
    let mut dimensions = Vec::new();
    // Every element has at least the four bytes of its length.
    let limit = bytes.len() / 4;
    let mut size = usize::from(count > 0);
    for _ in 0..count {
        let length = usize::try_from(take_i32(bytes)?).map_err(|_| malformed("invalid array length"))?;
        dimensions.push((take_i32(bytes)?, length));
        size = size
            .checked_mul(length)
            .filter(|size| *size <= limit)
            .ok_or_else(insufficient)?;
    }
    let values = (0..size)
        .map(|_| take_part(bytes)?.map_or(Ok(Datum::Null), read_element))
        .collect::<SqlResult<Vec<_>>>()?;
    Ok(Datum::shaped(element, dimensions, values))
}

fn read_record(bytes: &mut &[u8], depth: usize) -> SqlResult<Datum> {
    if depth >= record::MAX_DEPTH {
        return Err(record::too_deep());
    }
    let count = take_i32(bytes)?;
    let columns = (0..count)
        .map(|_| {
            let ty = Oid(u32::from_be_bytes(take(bytes)?));
            take_part(bytes)?.map_or(Ok(Datum::Null), |part| parse_nested(part, ty.into(), depth + 1))
        })
        .collect::<SqlResult<Vec<_>>>()?;
    Ok(Datum::Record(columns.into()))
}

/// Appends the value as PostgreSQL's send function of the type does. `value` is not NULL.
pub fn write(value: &Datum, ty: Type, out: &mut Vec<u8>) -> SqlResult<()> {
    tick(8 + value.steps());
    match value {
        Datum::Null => {}
        Datum::Bool(value) => out.push((*value).into()),
        Datum::Int2(value) => out.extend(value.to_be_bytes()),
        Datum::Int4(value) | Datum::Date(value) => out.extend(value.to_be_bytes()),
        Datum::Int8(value) | Datum::Time(value) | Datum::Timestamp(value) | Datum::TimestampTz(value) => {
            out.extend(value.to_be_bytes());
        }
        Datum::Float4(value) => out.extend(value.to_be_bytes()),
        Datum::Float8(value) => out.extend(value.to_be_bytes()),
        Datum::Numeric(value) => numeric::write(value, out),
        Datum::Text(text) if ty.oid == Oid::CHAR => out.push(text::char_byte(text)),
        Datum::Text(text) | Datum::Json(text) => out.extend(text.as_bytes()),
        Datum::Bytea(bytes) => out.extend_from_slice(bytes),
        Datum::TimeTz(micros, zone) => {
            out.extend(micros.to_be_bytes());
            out.extend(zone.to_be_bytes());
        }
        Datum::Interval(Interval { months, days, micros }) => {
            out.extend(micros.to_be_bytes());
            out.extend(days.to_be_bytes());
            out.extend(months.to_be_bytes());
        }
        Datum::Opaque(ty, bytes) => (ty.codec().ok_or_else(|| text::unknown_type(*ty))?.send)(bytes, out),
        Datum::Uuid(bytes) => out.extend(bytes),
        Datum::Inet(value) => inet::send(*value, ty.oid, out),
        Datum::Jsonb(value) => {
            let mut text = String::from(char::from(JSONB_VERSION));
            json::write_jsonb(value, &mut text);
            match out.is_empty() && out.capacity() < text.len() {
                true => *out = text.into_bytes(),
                false => out.extend_from_slice(text.as_bytes()),
            }
        }
        Datum::Oid(Oid(value)) => out.extend(value.to_be_bytes()),
        Datum::Enum(value) => out.extend(value.label.as_bytes()),
        Datum::Array(array) => {
            let has_nulls = array.values.iter().any(Datum::is_null);
            write_array_header(array.element, &array.dimensions, has_nulls, out)?;
            for value in &array.values {
                write_part(value, array.element.into(), out)?;
            }
        }
        Datum::Range(value) => range::send(value, out)?,
        // On its way to a client, a value of a type like `regclass` has its OID and its name.
        Datum::Record(forms) if ty.oid.is_oid() => write(forms.first().unwrap_or(&Datum::Null), ty, out)?,
        Datum::Record(values) => {
            write_count(values.len(), out)?;
            for (position, value) in values.iter().enumerate() {
                let ty = values.field_type(position).unwrap_or_else(|| value.type_of());
                out.extend(ty.0.to_be_bytes());
                write_part(value, ty.into(), out)?;
            }
        }
    }
    Ok(())
}

pub(crate) fn write_array_header(
    element: Oid,
    dimensions: &[(i32, usize)],
    has_nulls: bool,
    out: &mut Vec<u8>,
) -> SqlResult<()> {
    write_count(dimensions.len(), out)?;
    out.extend(i32::from(has_nulls).to_be_bytes());
    out.extend(element.0.to_be_bytes());
    for (lower, length) in dimensions {
        write_count(*length, out)?;
        out.extend(lower.to_be_bytes());
    }
    Ok(())
}

pub(crate) fn write_count(count: usize, out: &mut Vec<u8>) -> SqlResult<()> {
    let count =
        i32::try_from(count).map_err(|_| SqlError::over_limit("a value is too large for the protocol"))?;
    out.extend(count.to_be_bytes());
    Ok(())
}

/// Appends a value after its length, or -1 for NULL.
pub(super) fn write_part(value: &Datum, ty: Type, out: &mut Vec<u8>) -> SqlResult<()> {
    if value.is_null() {
        out.extend((-1i32).to_be_bytes());
        return Ok(());
    }
    let mut part = Vec::new();
    write(value, ty, &mut part)?;
    write_count(part.len(), out)?;
    out.extend(part);
    Ok(())
}

#[cfg(test)]
mod tests;
