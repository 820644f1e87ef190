//! Values in the formats that the client chose.

use std::mem::take;

use bytes::{Bytes, BytesMut};
use meridian_sql_types::charset::Charset;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::size;
use meridian_sql_types::session::{Prepared, ResultColumn};
use meridian_sql_types::types::long::{self, Long, Part};
use meridian_sql_types::types::{binary, text};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type, interrupt};

use crate::wire::long::LONG_VALUE_BYTES;
use crate::wire::request::Bind;
use crate::wire::response::{Responses, put_null, put_value};
use crate::wire::violation;

/// How a value is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    /// The text format.
    #[default]
    Text,
    /// The binary format.
    Binary,
}

impl Format {
    fn new(code: i16) -> SqlResult<Self> {
        match code {
            0 => Ok(Self::Text),
            1 => Ok(Self::Binary),
            other => Err(SqlError::invalid_value(format!(
                "unsupported format code: {other}"
            ))),
        }
    }

    /// Its format code.
    pub(crate) fn code(self) -> i16 {
        match self {
            Self::Text => 0,
            Self::Binary => 1,
        }
    }
}

/// The formats of `count` values. The client gives none, one for all, or one for each.
fn formats(codes: &[i16], count: usize) -> Option<SqlResult<impl Iterator<Item = Format>>> {
    if codes.len() > 1 && codes.len() != count {
        return None;
    }
    let format = move |index: usize| match codes.get(index).or(codes.first()) {
        Some(code) if *code == Format::Binary.code() => Format::Binary,
        _ => Format::Text,
    };
    let checked = codes.iter().try_for_each(|code| Format::new(*code).map(|_| ()));
    Some(checked.map(|()| (0..count).map(format)))
}

/// The formats of a result's columns.
pub(crate) fn result_formats(codes: &[i16], prepared: &Prepared) -> SqlResult<Vec<Format>> {
    let count = prepared.columns.as_ref().map_or(0, Vec::len);
    let given = codes.len();
    // Without columns the formats do not matter.
    if count == 0 {
        return Ok(Vec::new());
    }
    let formats = formats(codes, count).unwrap_or_else(|| {
        Err(violation(format!(
            "bind message has {given} result formats but query has {count} columns"
        )))
    })?;
    Ok(formats.collect())
}

/// Reads the parameters of a statement.
pub(crate) fn parameters(bind: &Bind, prepared: &Prepared, context: &Context) -> SqlResult<Vec<Datum>> {
    let count = bind.parameters.len();
    let given = bind.parameter_formats.len();
    let formats = formats(&bind.parameter_formats, count).unwrap_or_else(|| {
        Err(violation(format!(
            "bind message has {given} parameter formats but {count} parameters"
        )))
    })?;
    let types = &prepared.parameters;
    if count != types.len() {
        return Err(violation(format!(
            "bind message supplies {count} parameters, but prepared statement \"{}\" requires {}",
            bind.statement,
            types.len()
        )));
    }
    let values = bind.parameters.iter().zip(formats).zip(types);
    let mut read = Vec::with_capacity(count);
    for ((value, format), oid) in values {
        let number = read.len() + 1;
        read.push(match value {
            Some(value) => parameter(value, format, *oid, context)
                .map_err(|error| in_parameter(error, &bind.portal, number, format))?,
            None => Datum::Null,
        });
    }
    Ok(read)
}

/// Says in the context of an error which parameter could not be read. Its value may be a secret.
#[cold]
fn in_parameter(mut error: SqlError, portal: &str, number: usize, format: Format) -> SqlError {
    if error.message == "incorrect binary data format" {
        error.message += &format!(" in bind parameter {number}");
    }
    let has_text = format == Format::Text && error.code != state::CHARACTER_NOT_IN_REPERTOIRE;
    let value = if has_text { " = '...'" } else { "" };
    error.within(&match portal {
        "" => format!("unnamed portal parameter ${number}{value}"),
        _ => format!("portal \"{portal}\" parameter ${number}{value}"),
    })
}

fn parameter(value: &Bytes, format: Format, oid: Oid, context: &Context) -> SqlResult<Datum> {
    // User-defined types are known to the engine only.
    let is_made = oid.element().unwrap_or(oid).built_in().is_none();
    let (charset, ty) = (context.client_encoding, Type::from(oid));
    match format {
        _ if is_plain(oid) => Ok(Datum::text(&*charset.decode(value)?)),
        Format::Text if is_made => Ok(Datum::text(&*charset.decode(value)?)),
        Format::Binary if is_made && !charset.is_plain() && !value.is_ascii() => {
            Err(charset.no_binary_form())
        }
        Format::Binary if is_made => Ok(Datum::Bytea(value.to_vec().into())),
        Format::Text => text::parse(&charset.decode(value)?, ty, context),
        Format::Binary => charset.read_binary(value, ty, context, |bytes| binary::parse(bytes, ty)),
    }
}

/// Whether both formats of the type are the text itself.
fn is_plain(oid: Oid) -> bool {
    matches!(oid, Oid::TEXT | Oid::VARCHAR | Oid::UNKNOWN)
}

/// Larger buffers are freed after their row.
const KEPT_BYTES: usize = 1 << 20;
/// The most that is allocated for a text before it is written.
const MAX_RESERVED_BYTES: usize = 1 << 30;

/// Writes rows. Reuses its buffers from row to row.
#[derive(Default)]
pub(crate) struct RowWriter {
    text: String,
    binary: Vec<u8>,
    /// The long values of a row, each with its position in the responses.
    long: Vec<(usize, Part)>,
}

impl RowWriter {
    /// Appends a row to the responses.
    pub(crate) fn write(
        &mut self,
        row: &[Datum],
        columns: &[ResultColumn],
        formats: &[Format],
        context: &Context,
        responses: &mut Responses,
    ) -> SqlResult<()> {
        if row.len() != columns.len() {
            return Err(SqlError::internal(
                "a row does not have the columns of its result",
            ));
        }
        let start = responses.bytes.len();
        let written = responses.row(columns.len(), |out| {
            interrupt::catch(|| {
                for (index, (value, column)) in row.iter().zip(columns).enumerate() {
                    let format = formats.get(index).copied().unwrap_or_default();
                    self.value(value, column.ty, format, context, out)?;
                }
                Ok(())
            })
        });
        self.finish(start, written, responses)
    }

    /// Appends the result of a FunctionCall to the responses.
    pub(crate) fn write_result(
        &mut self,
        value: &Datum,
        ty: Type,
        format: Format,
        context: &Context,
        responses: &mut Responses,
    ) -> SqlResult<()> {
        let start = responses.bytes.len();
        let written =
            responses.function_result(|out| interrupt::catch(|| self.value(value, ty, format, context, out)));
        self.finish(start, written, responses)
    }

    /// Adds the long values to the message that was `written` at `start`.
    #[inline]
    fn finish(
        &mut self,
        start: usize,
        mut written: SqlResult<()>,
        responses: &mut Responses,
    ) -> SqlResult<()> {
        if !self.long.is_empty() {
            let long = take(&mut self.long);
            written = written.and_then(|()| responses.insert(start, long));
        }
        if self.text.capacity() + self.binary.capacity() > KEPT_BYTES {
            *self = Self::default();
        }
        written
    }

    #[inline]
    fn value(
        &mut self,
        value: &Datum,
        ty: Type,
        format: Format,
        context: &Context,
        out: &mut BytesMut,
    ) -> SqlResult<()> {
        if let Some(value) = Long::of(value) {
            return self.long_value(value, format, context, out);
        }
        let charset = context.client_encoding;
        match (value, format) {
            (Datum::Null, _) => {
                put_null(out);
                Ok(())
            }
            (Datum::Text(text), _) if is_plain(ty.oid) => put_text(out, text, charset),
            (_, Format::Text) => {
                self.text.clear();
                if matches!(value, Datum::Jsonb(_)) && size::heap(value) > KEPT_BYTES {
                    // Growth by doubling would leave up to twice the text with the allocator.
                    let bound = size::written_row(std::slice::from_ref(value));
                    self.text.reserve(bound.min(MAX_RESERVED_BYTES));
                }
                text::write(value, ty, context, &mut self.text);
                if self.text.len() < LONG_VALUE_BYTES || !charset.is_plain() {
                    return put_text(out, &self.text, charset);
                }
                let part = Part::Plain(take(&mut self.text).into());
                self.put_long(vec![part], out)
            }
            (_, Format::Binary) => {
                self.binary.clear();
                charset.write_binary(value, ty, context, &mut self.binary)?;
                if self.binary.len() < LONG_VALUE_BYTES {
                    return put_value(out, &self.binary);
                }
                let part = Part::Plain(take(&mut self.binary).into());
                self.put_long(vec![part], out)
            }
        }
    }

    #[cold]
    fn long_value(
        &mut self,
        value: Long<'_>,
        format: Format,
        context: &Context,
        out: &mut BytesMut,
    ) -> SqlResult<()> {
        let (charset, held) = (context.client_encoding, context.memory.reserve(0)?);
        let parts = match format {
            Format::Text => value.text(charset, context, held)?,
            Format::Binary => value.binary(charset, context, held)?,
        };
        self.put_long(parts, out)
    }

    /// Appends the length of a value, and keeps its parts apart.
    #[cold]
    fn put_long(&mut self, parts: Vec<Part>, out: &mut BytesMut) -> SqlResult<()> {
        out.extend_from_slice(&long::length(&parts)?.to_be_bytes());
        self.long.extend(parts.into_iter().map(|part| (out.len(), part)));
        Ok(())
    }
}

#[inline]
fn put_text(out: &mut BytesMut, text: &str, charset: Charset) -> SqlResult<()> {
    match charset.is_plain() {
        true => put_value(out, text.as_bytes()),
        false => {
            let encoded = charset.encode(text)?;
            charset.check_unconverted(&encoded)?;
            put_value(out, &encoded)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_sql_types::session::Statement;

    use super::*;

    fn prepared(parameters: Vec<Oid>) -> Prepared {
        let statement = Statement::empty("");
        Prepared {
            statement: Arc::new(statement),
            parameters,
            columns: None,
        }
    }

    fn bind(parameter_formats: Vec<i16>, parameters: Vec<Option<Bytes>>) -> Bind {
        Bind {
            portal: String::new(),
            statement: "s".to_owned(),
            parameter_formats,
            parameters,
            result_formats: Vec::new(),
        }
    }

    #[test]
    fn parameters_must_fit_the_statement() {
        let prepared = prepared(vec![Oid::TEXT, Oid::TEXT]);
        let value = || Some(Bytes::from_static(b"x"));
        let read = |bind: Bind| parameters(&bind, &prepared, &Context::default());
        let read_both = read(bind(vec![1], vec![value(), None])).unwrap();
        assert!(matches!(read_both.as_slice(), [Datum::Text(text), Datum::Null] if &**text == "x"));
        for (bind, message) in [
            (
                bind(vec![], vec![value()]),
                "bind message supplies 1 parameters, but prepared statement \"s\" requires 2",
            ),
            (
                bind(vec![0, 0, 0], vec![value(), None]),
                "bind message has 3 parameter formats but 2 parameters",
            ),
            (bind(vec![7], vec![value(), None]), "unsupported format code: 7"),
        ] {
            assert_eq!(read(bind).unwrap_err().message, message);
        }
    }
}
