//! Top-N: keeps the first entries of a page in an order.

use std::cmp::Ordering;

use meridian_sql_types::types::order;
use meridian_sql_types::{Datum, SqlResult};

use crate::expr::{Env, Row};
use crate::plan::SortKey;

/// Entries with equal keys stay in the order of the scan, so the sort above returns what it would
/// without this.
pub(super) struct TopEntries {
    keys: Vec<SortKey>,
    wanted: usize,
    /// Up to twice as many as are wanted, each after its keys.
    kept: Vec<(Row, Vec<u8>)>,
    /// Whether the first `wanted` of them are sorted.
    is_trimmed: bool,
    /// The keys of the last row.
    values: Row,
    pub(super) bytes: usize,
}

impl TopEntries {
    pub(super) fn new(keys: Vec<SortKey>, wanted: usize) -> Self {
        Self {
            keys,
            wanted,
            kept: Vec::new(),
            is_trimmed: false,
            values: Row::new(),
            bytes: 0,
        }
    }

    /// Keeps the entry that `write` appends, unless enough others come before its row.
    #[inline]
    pub(super) fn add(
        &mut self,
        row: &[Datum],
        env: &Env,
        write: impl FnOnce(&mut Vec<u8>) -> SqlResult<()>,
    ) -> SqlResult<()> {
        self.values.clear();
        for key in &self.keys {
            self.values.push(key.expr.eval(row, env)?);
        }
        let last = self.kept.get(self.wanted - 1).filter(|_| self.is_trimmed);
        if last.is_some_and(|(last, _)| compare(&self.values, last, &self.keys).is_ge()) {
            return Ok(());
        }
        let mut entry = Vec::with_capacity(self.kept.last().map_or(0, |(_, entry)| entry.len()));
        write(&mut entry)?;
        self.bytes += entry.len();
        self.kept.push((std::mem::take(&mut self.values), entry));
        if self.kept.len() >= 2 * self.wanted {
            self.trim();
        }
        Ok(())
    }

    fn trim(&mut self) {
        self.kept.sort_by(|(a, _), (b, _)| compare(a, b, &self.keys));
        self.kept.truncate(self.wanted);
        self.bytes = self.kept.iter().map(|(_, entry)| entry.len()).sum();
        self.is_trimmed = true;
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.trim();
        self.kept.into_iter().flat_map(|(_, entry)| entry).collect()
    }
}

fn compare(a: &[Datum], b: &[Datum], keys: &[SortKey]) -> Ordering {
    let one = |((a, b), key): ((&Datum, &Datum), &SortKey)| match (a.is_null(), b.is_null()) {
        (false, false) if key.is_descending => order::compare(b, a),
        (false, false) => order::compare(a, b),
        (a, b) if key.nulls_first => b.cmp(&a),
        (a, b) => a.cmp(&b),
    };
    let mut all = a.iter().zip(b).zip(keys).map(one);
    all.find(|found| found.is_ne()).unwrap_or(Ordering::Equal)
}
