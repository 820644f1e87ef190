//! The names and numbers of character sets.

use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::charset::Charset;
use meridian_sql_types::{Datum, Oid};

use crate::arguments::{int_at, text_at};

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
    Descriptor::catalog("pg_encoding_max_length", &[Oid::INT4], Oid::INT4, |_, args| {
        let charset = int_at(args, 0).and_then(Charset::numbered);
        Ok(charset.map_or(Datum::Null, |charset| Datum::Int4(charset.max_length().into())))
    }),
];

/// The usual encoding of a database.
pub const UTF8: i32 = Charset::UTF8.number();

/// The name of the encoding with this number.
pub fn name(number: i32) -> Option<&'static str> {
    Charset::numbered(number).map(Charset::name)
}

/// The number of the encoding with this name.
pub fn named(name: &str) -> Option<i32> {
    Charset::named(name).map(Charset::number)
}
