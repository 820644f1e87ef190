//! Turns the bounds of a scan into keys and ranges of its index.

use bytes::Bytes;
use meridian_sql_ir::catalog::Index;
use meridian_sql_ir::catalog::keys::{self, prefix_end};
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::plan::TableScan;
use meridian_sql_types::encoding::key;
use meridian_sql_types::{Datum, SqlError, SqlResult};

use crate::rows::as_stored;

/// What a scan reads.
pub(crate) enum Span {
    /// One entry of a unique index.
    Key(Bytes),
    /// A range of an index.
    Range(Bytes, Bytes),
}

/// The parts of the index that can have matching rows, in the order of the scan. They are exact
/// for equalities, and may be wider for a range.
pub(crate) fn spans(scan: &TableScan, env: &Env) -> SqlResult<Vec<Span>> {
    let index = scan
        .table
        .indexes
        .get(scan.index)
        .ok_or_else(|| SqlError::internal("a scan of an index that does not exist"))?;
    let encoder = Encoder { scan, index };
    let mut prefix = keys::index(scan.table.storage, index.id);
    for (position, value) in scan.equal.iter().enumerate() {
        match encoder.extended(prefix, position, value.eval(&[], env)?)? {
            Some(longer) => prefix = longer,
            None => return Ok(Vec::new()),
        }
    }
    let next = scan.equal.len();
    if scan.from.is_some() || scan.to.is_some() {
        return Ok(encoder.range(&prefix, env)?.into_iter().collect());
    }
    let Some(any) = &scan.any else {
        return Ok(vec![encoder.all_under(prefix, next)]);
    };
    let mut prefixes = Vec::new();
    if let Datum::Array(array) = any.eval(&[], env)? {
        for value in &array.values {
            prefixes.extend(encoder.extended(prefix.clone(), next, value.clone())?);
        }
    }
    prefixes.sort_unstable();
    prefixes.dedup();
    if scan.is_reverse {
        prefixes.reverse();
    }
    Ok(prefixes
        .into_iter()
        .map(|prefix| encoder.all_under(prefix, next + 1))
        .collect())
}

struct Encoder<'a> {
    scan: &'a TableScan,
    index: &'a Index,
}

impl Encoder<'_> {
    /// Appends the value of the index column at `position`. `None`: no stored value equals it.
    fn extended(&self, mut prefix: Vec<u8>, position: usize, value: Datum) -> SqlResult<Option<Vec<u8>>> {
        let part = self.index.columns.get(position);
        let stored = match part.and_then(|part| self.scan.table.column(part.column)) {
            Some(column) => as_stored(value, column.ty)?,
            None => Some(value),
        };
        Ok(stored.filter(|value| !value.is_null()).map(|value| {
            key::append(&value, part.is_some_and(|part| part.is_descending), &mut prefix);
            prefix
        }))
    }

    /// All entries that begin with the values of so many columns.
    fn all_under(&self, prefix: Vec<u8>, columns: usize) -> Span {
        let prefix = Bytes::from(prefix);
        if self.index.is_unique && columns == self.index.columns.len() {
            return Span::Key(prefix);
        }
        let end = prefix_end(&prefix);
        Span::Range(prefix, end)
    }

    fn range(&self, prefix: &[u8], env: &Env) -> SqlResult<Option<Span>> {
        let position = self.scan.equal.len();
        let edge = |bound: &Option<(Expr, bool)>, is_end: bool| -> SqlResult<Option<Bytes>> {
            let key = match bound {
                None => None,
                Some((value, is_included)) => match value.eval(&[], env)? {
                    Datum::Null => return Ok(None),
                    value => self
                        .extended(prefix.to_vec(), position, value)?
                        .map(|key| (key, *is_included)),
                },
            };
            // For a bound beyond the values of the column, the filter decides.
            let (key, is_included) = key.unwrap_or_else(|| (prefix.to_vec(), true));
            let key = Bytes::from(key);
            Ok(Some(if is_included == is_end {
                prefix_end(&key)
            } else {
                key
            }))
        };
        let (first, last) = match self.index.columns.get(position) {
            Some(part) if part.is_descending => (&self.scan.to, &self.scan.from),
            _ => (&self.scan.from, &self.scan.to),
        };
        let range = edge(first, false)?.zip(edge(last, true)?);
        Ok(range
            .filter(|(start, end)| start < end)
            .map(|(start, end)| Span::Range(start, end)))
    }
}
