//! Conversions between character sets.

use meridian_sql_types::charset::Charset;
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use super::args::{bytea, check_bytes, text};
use super::strings::size;
use super::{Function, Volatility};

/// Besides UTF-8, a character set converts only to the others of its group.
const GROUPS: [&[&str]; 3] = [
    &["KOI8R", "WIN1251", "WIN866", "ISO_8859_5"],
    &["LATIN2", "WIN1250"],
    &["EUC_JP", "SJIS"],
];

/// `role`: empty, or a word with a space after it.
pub(super) fn charset(args: &[Datum], position: usize, role: &str) -> SqlResult<Charset> {
    let name = text(args, position)?;
    Charset::named(name).ok_or_else(|| {
        let what = format!("invalid {role}encoding name \"{name}\"");
        SqlError::invalid_value(what)
    })
}

pub(super) fn converted(bytes: &[u8], from: Charset, to: Charset) -> SqlResult<Datum> {
    let is_related = |group: &&[&str]| group.contains(&from.name()) && group.contains(&to.name());
    let bytes = if from == to || to == Charset::SQL_ASCII {
        from.count(bytes).map(|_| bytes.to_vec())?
    } else if from == Charset::SQL_ASCII || bytes.is_empty() {
        to.count(bytes).map(|_| bytes.to_vec())?
    } else if from.is_plain() || to.is_plain() || GROUPS.iter().any(is_related) {
        to.encode(&from.decode(bytes)?)?.into_owned()
    } else {
        let (from, to) = (from.supported()?.name(), to.supported()?.name());
        let what = format!("default conversion function for encoding \"{from}\" to \"{to}\" does not exist");
        return Err(SqlError::new(state::UNDEFINED_FUNCTION, what));
    };
    check_bytes(bytes.len())?;
    Ok(Datum::Bytea(bytes.into()))
}

fn convert(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    converted(
        bytea(args, 0)?,
        charset(args, 1, "source ")?,
        charset(args, 2, "destination ")?,
    )
}

fn convert_from(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let decoded = charset(args, 1, "source ")?.decode(bytea(args, 0)?)?;
    check_bytes(decoded.len())?;
    Ok(Datum::text(&*decoded))
}

fn convert_to(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    converted(
        text(args, 0)?.as_bytes(),
        Charset::UTF8,
        charset(args, 1, "destination ")?,
    )
}

fn length(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    size(charset(args, 1, "")?.count(bytea(args, 0)?)?)
}

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new(
        "convert",
        &[Oid::BYTEA, Oid::NAME, Oid::NAME],
        Oid::BYTEA,
        convert,
    )
    .volatility(Volatility::Stable),
    Function::new("convert_from", &[Oid::BYTEA, Oid::NAME], Oid::TEXT, convert_from)
        .volatility(Volatility::Stable),
    Function::new("convert_to", &[Oid::TEXT, Oid::NAME], Oid::BYTEA, convert_to)
        .volatility(Volatility::Stable),
    Function::new("length", &[Oid::BYTEA, Oid::NAME], Oid::INT4, length).volatility(Volatility::Stable),
];
