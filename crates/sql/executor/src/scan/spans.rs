//! Turns the bounds of a scan into keys and ranges of its index.

use bytes::Bytes;
use meridian_sql_ir::catalog::IndexColumn;
use meridian_sql_ir::catalog::keys::{self, prefix_end};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::{KeyBound, KeyMatch, KeyRange, TableScan};
use meridian_sql_types::encoding::key::PLAIN_BYTES;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::rows::as_stored;

/// What a scan reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Span {
    /// One entry of a unique index.
    Key(Bytes),
    /// A range of an index.
    Range(Bytes, Bytes),
}

impl Span {
    pub(crate) fn into_range(self) -> (Bytes, Bytes) {
        match self {
            Self::Key(key) => (key.clone(), [&key[..], &[0]].concat().into()),
            Self::Range(start, end) => (start, end),
        }
    }
}

/// The parts of the index within the bounds, in the order of the scan. All are of one kind. They
/// are in the order of their keys, or in the reverse one, unless the scan moves NULLs.
pub(crate) fn spans(scan: &TableScan, env: &Env) -> SqlResult<Vec<Span>> {
    let encoder = Encoder { scan, env };
    let prefixes = encoder.prefixes()?;
    let (mut spans, is_single) = (Vec::with_capacity(prefixes.len()), scan.reads_single_keys());
    for prefix in prefixes {
        match &scan.range {
            Some(range) => spans.extend(encoder.range(&prefix, range)?),
            None if is_single => spans.push(Span::Key(prefix.into())),
            None if scan.moves_nulls => spans.extend(encoder.with_moved_nulls(&prefix)),
            None => spans.push(range(under(prefix))),
        }
    }
    if scan.is_reverse {
        spans.reverse();
    }
    Ok(spans)
}

/// The keys of a scan that reads single keys and has no range, in the order of the scan.
pub(crate) fn single_keys(scan: &TableScan, env: &Env) -> SqlResult<Vec<Vec<u8>>> {
    let mut all = Encoder { scan, env }.prefixes()?;
    if scan.is_reverse {
        all.reverse();
    }
    Ok(all)
}

/// The same entries as disjoint spans in the order of their keys.
pub(crate) fn merged(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort_unstable();
    spans.dedup_by(|next, known| match (next, known) {
        (Span::Range(start, end), Span::Range(_, known_end)) if *start <= *known_end => {
            *known_end = std::mem::take(end).max(std::mem::take(known_end));
            true
        }
        (next, known) => next == known,
    });
    spans
}

/// The keys that begin with a prefix.
pub(crate) fn under(prefix: impl Into<Bytes>) -> (Bytes, Bytes) {
    let start: Bytes = prefix.into();
    let end = prefix_end(&start);
    (start, end)
}

fn range((start, end): (Bytes, Bytes)) -> Span {
    Span::Range(start, end)
}

struct Encoder<'a> {
    scan: &'a TableScan,
    env: &'a Env,
}

impl Encoder<'_> {
    /// The encoded values of the first keys, in ascending order.
    fn prefixes(&self) -> SqlResult<Vec<Vec<u8>>> {
        let table = &self.scan.table;
        let index = table
            .indexes
            .get(self.scan.index)
            .filter(|_| !table.is_partitioned())
            .ok_or_else(|| SqlError::internal("a scan of an index that has no entries"))?;
        let mut prefixes = vec![keys::index(table.storage, index.id)];
        for (position, wanted) in self.scan.prefix.iter().enumerate() {
            self.extend(&mut prefixes, position, wanted)?;
        }
        Ok(prefixes)
    }

    fn part(&self, position: usize) -> Option<&IndexColumn> {
        let indexes = &self.scan.table.indexes;
        let own = &indexes.get(self.scan.index)?.columns;
        own.iter().chain(&indexes.first()?.columns).nth(position)
    }

    fn is_descending(&self, position: usize) -> bool {
        self.part(position).is_some_and(|part| part.is_descending)
    }

    /// The type of a key, if that is `character`.
    fn padded_type(&self, position: usize) -> Option<Type> {
        let column = self.scan.table.column(self.part(position)?.column)?;
        (column.ty.oid == Oid::BPCHAR).then_some(column.ty)
    }

    /// A value as the key at `position` has it. `None`: no stored value equals it.
    fn stored(&self, position: usize, value: Datum) -> Option<Datum> {
        match self.padded_type(position) {
            _ if value.is_null() => None,
            Some(ty) => as_stored(value, ty),
            // Integers of all sizes have one encoding.
            None => Some(value),
        }
    }

    fn append(&self, position: usize, value: &Datum, key: &mut Vec<u8>) {
        if let Some(part) = self.part(position) {
            part.append(value, key);
        }
    }

    fn appended(&self, prefix: &[u8], position: usize, value: &Datum) -> Vec<u8> {
        let mut longer = Vec::with_capacity(prefix.len() + 16);
        longer.extend_from_slice(prefix);
        self.append(position, value, &mut longer);
        longer
    }

    /// Appends each wanted value to each prefix. The prefixes stay in ascending order.
    fn extend(&self, prefixes: &mut Vec<Vec<u8>>, position: usize, wanted: &KeyMatch) -> SqlResult<()> {
        let single = match wanted {
            KeyMatch::Null => Some(Datum::Null),
            KeyMatch::Equal(value) => self.stored(position, value.eval(&[], self.env)?),
            KeyMatch::Any(array) => {
                let mut longer = Vec::new();
                if let Datum::Array(array) = array.eval(&[], self.env)? {
                    for value in &array.values {
                        if let Some(value) = self.stored(position, value.clone()) {
                            longer.extend(
                                prefixes
                                    .iter()
                                    .map(|prefix| self.appended(prefix, position, &value)),
                            );
                        }
                    }
                }
                longer.sort_unstable();
                longer.dedup();
                *prefixes = longer;
                return Ok(());
            }
        };
        match single {
            Some(value) => prefixes
                .iter_mut()
                .for_each(|prefix| self.append(position, &value, prefix)),
            None => prefixes.clear(),
        }
        Ok(())
    }

    /// The entries under a prefix whose next key is NULL, and the others.
    fn nulls_and_values(&self, prefix: &[u8]) -> [(Bytes, Bytes); 2] {
        let position = self.scan.prefix.len();
        let ((start, end), nulls) = (
            under(prefix.to_vec()),
            under(self.appended(prefix, position, &Datum::Null)),
        );
        match self.is_descending(position) {
            true => [nulls.clone(), (nulls.1, end)],
            false => [nulls.clone(), (start, nulls.0)],
        }
    }

    fn with_moved_nulls(&self, prefix: &[u8]) -> [Span; 2] {
        let mut spans = self.nulls_and_values(prefix).map(range);
        if self.is_descending(self.scan.prefix.len()) {
            spans.reverse();
        }
        spans
    }

    /// `None`: no value is in the range.
    fn range(&self, prefix: &[u8], range: &KeyRange) -> SqlResult<Option<Span>> {
        let [_, (mut start, mut end)] = self.nulls_and_values(prefix);
        let (first, last) = match self.is_descending(self.scan.prefix.len()) {
            true => (&range.to, &range.from),
            false => (&range.from, &range.to),
        };
        for (bound, is_start) in first
            .iter()
            .map(|bound| (bound, true))
            .chain(last.iter().map(|bound| (bound, false)))
        {
            let Some(((before, after), is_included)) = self.edge(prefix, bound)? else {
                return Ok(None);
            };
            match is_start {
                true => start = start.max(if is_included { before } else { after }),
                false => end = end.min(if is_included { after } else { before }),
            }
        }
        if let Some(text) = &range.starts_with {
            let text @ Datum::Text(_) = text.eval(&[], self.env)? else {
                return Ok(None);
            };
            let (before, after) = self.starting_with(prefix, self.scan.prefix.len(), &text);
            (start, end) = (start.max(before), end.min(after));
        }
        Ok((start < end).then_some(Span::Range(start, end)))
    }

    /// The entries whose key at `position` begins with a text.
    fn starting_with(&self, prefix: &[u8], position: usize, text: &Datum) -> (Bytes, Bytes) {
        let mut common = self.appended(prefix, position, text);
        // Without its terminator, the encoding of a string is a prefix of those of all longer ones.
        common.pop();
        // That does not hold for its compressed part, so there the filter decides.
        common.truncate(prefix.len() + PLAIN_BYTES);
        under(common)
    }

    /// The entries that equal a bound, and whether they are included. `None`: it is NULL.
    fn edge(&self, prefix: &[u8], bound: &KeyBound) -> SqlResult<Option<((Bytes, Bytes), bool)>> {
        let (mut edge, first) = (prefix.to_vec(), self.scan.prefix.len());
        for (value, position) in bound.values.iter().zip(first..) {
            let value = value.eval(&[], self.env)?;
            match value.as_text().filter(|_| self.padded_type(position).is_some()) {
                // Padding sorts after control characters, so the filter decides from there on.
                Some(text) => {
                    let head = text
                        .split(|character| character <= ' ')
                        .next()
                        .unwrap_or_default();
                    return Ok(Some((
                        self.starting_with(&edge, position, &Datum::text(head)),
                        true,
                    )));
                }
                None if !value.is_null() => self.append(position, &value, &mut edge),
                // After the first key, the filter decides among the entries that are equal so far.
                None => return Ok((position > first).then(|| (under(edge), true))),
            }
        }
        Ok(Some((under(edge), bound.is_included)))
    }
}
