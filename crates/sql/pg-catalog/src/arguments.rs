//! The arguments and results of catalog functions. The binder has checked their types.

use std::sync::Arc;

use meridian_sql_functions::Rows;
use meridian_sql_ir::expr::Row;
use meridian_sql_types::{Datum, Oid};

/// The argument at this position, as an OID.
pub fn oid_at(args: &[Datum], index: usize) -> Oid {
    match args.get(index) {
        Some(Datum::Oid(oid)) => *oid,
        _ => Oid(0),
    }
}

pub(super) fn text_at(args: &[Datum], index: usize) -> &str {
    args.get(index).and_then(Datum::as_text).unwrap_or_default()
}

pub(super) fn int_at<T: TryFrom<i64>>(args: &[Datum], index: usize) -> Option<T> {
    args.get(index)?.as_int()?.try_into().ok()
}

pub(super) fn is_true_at(args: &[Datum], index: usize) -> bool {
    matches!(args.get(index), Some(Datum::Bool(true)))
}

pub(super) fn text_or_null(text: Option<impl Into<Arc<str>>>) -> Datum {
    text.map_or(Datum::Null, Datum::text)
}

/// The result of a set-returning function.
pub fn rows_of(rows: Vec<Row>) -> Rows {
    Box::new(rows.into_iter().map(Ok))
}
