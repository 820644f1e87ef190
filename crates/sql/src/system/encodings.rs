//! The names and numbers of character sets.

use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::{Datum, Oid};

use crate::system::arguments::{int_at, text_at};

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("getdatabaseencoding", &[], Oid::NAME, |env, _| {
        env.context.current_setting("server_encoding").map(Datum::text)
    }),
    Descriptor::catalog("pg_client_encoding", &[], Oid::NAME, |env, _| {
        env.context.current_setting("client_encoding").map(Datum::text)
    }),
    Descriptor::catalog("pg_char_to_encoding", &[Oid::NAME], Oid::INT4, |_, args| {
        Ok(Datum::Int4(named(text_at(args, 0)).unwrap_or(-1)))
    }),
    Descriptor::catalog("pg_encoding_to_char", &[Oid::INT4], Oid::NAME, |_, args| {
        Ok(Datum::text(int_at(args, 0).and_then(name).unwrap_or_default()))
    }),
];

/// The encoding of every database.
pub(crate) const UTF8: i32 = 6;

/// In the order of their numbers.
const NAMES: &str = "SQL_ASCII EUC_JP EUC_CN EUC_KR EUC_TW EUC_JIS_2004 UTF8 MULE_INTERNAL LATIN1 LATIN2 \
    LATIN3 LATIN4 LATIN5 LATIN6 LATIN7 LATIN8 LATIN9 LATIN10 WIN1256 WIN1258 WIN866 WIN874 KOI8R WIN1251 \
    WIN1252 ISO_8859_5 ISO_8859_6 ISO_8859_7 ISO_8859_8 WIN1250 WIN1253 WIN1254 WIN1255 WIN1257 KOI8U SJIS \
    BIG5 GBK UHC GB18030 JOHAB SHIFT_JIS_2004";

pub(crate) fn name(number: i32) -> Option<&'static str> {
    NAMES.split(' ').nth(number.try_into().ok()?)
}

/// The number of an encoding. Case and punctuation do not matter.
pub(crate) fn named(name: &str) -> Option<i32> {
    let plain = |name: &str| {
        name.replace(|next: char| !next.is_ascii_alphanumeric(), "")
            .to_ascii_uppercase()
    };
    let name = plain(name).replace("WINDOWS", "WIN");
    let name = match name.as_str() {
        "UNICODE" => "UTF8",
        "ISO88591" => "LATIN1",
        "ISO88592" => "LATIN2",
        "ISO885915" => "LATIN9",
        other => other,
    };
    NAMES
        .split(' ')
        .zip(0..)
        .find_map(|(known, number)| (plain(known) == name).then_some(number))
}
