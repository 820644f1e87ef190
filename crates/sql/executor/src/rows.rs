//! Rows as keys and values of the store.
//!
//! The first index of a table holds its rows: all values that are not NULL, each with the id of its
//! column. An entry of another index holds the rest of the row's key after the prefix of the first
//! index. That rest is also the end of the entry's key, unless the index is unique and no value is
//! NULL. Included columns follow it in the value: see [`covering_value`].

use bytes::Bytes;

use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Catalog, Column, Index, Table, covering_value, keys};
use meridian_sql_ir::expr::{Env, Row, eval_all};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::encoding::row;
use meridian_sql_types::memory::size;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};
use meridian_types::RowLookup;

use crate::Acting;
use crate::eval::passes;
use crate::items::index_entries;
use crate::large::LARGE_BYTES;
use crate::packer::RowPacker;

/// The unused capacity that a rewritten row may keep.
const SPARE_BYTES: usize = 1 << 10;

/// An entry of an index.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    /// The position of the index in the table's list.
    pub index: usize,
    /// Its key.
    pub key: Bytes,
    /// The row, or the end of the row's key with the included columns.
    pub value: Bytes,
    /// Whether another row with this key would be a unique violation.
    pub is_unique: bool,
}

/// The key, or the start of the keys, of the entries with these values in the index at `position`.
pub(crate) fn index_key(table: &Table, position: usize, values: &[Datum]) -> Bytes {
    let index = table.indexes.get(position);
    let mut key = keys::index(table.storage, index.map_or(0, |index| index.id));
    let columns = index.map(|index| index.columns.as_slice()).unwrap_or_default();
    for (value, column) in values.iter().zip(columns) {
        column.append(value, &mut key);
    }
    key.into()
}

/// The values of a row's primary key.
pub(crate) fn primary_values(rules: &TableRules, row: &[Datum], env: &Env) -> SqlResult<Row> {
    let columns = rules.indexes.first().map(|(columns, _)| columns.as_slice());
    eval_all(columns.unwrap_or_default(), row, env)
}

/// The key under which a row is stored.
pub(crate) fn key_of_row(table: &Table, rules: &TableRules, row: &[Datum], env: &Env) -> SqlResult<Bytes> {
    packed_key(table, rules, row, env, &mut RowPacker::default())
}

#[inline]
fn packed_key(
    table: &Table,
    rules: &TableRules,
    row: &[Datum],
    env: &Env,
    packer: &mut RowPacker,
) -> SqlResult<Bytes> {
    let (Some(index), Some((exprs, _))) = (table.indexes.first(), rules.indexes.first()) else {
        return Ok(row_key(table, &[]));
    };
    let mut key = packer.keys.buffer(keys::USUAL_BYTES);
    keys::append_index(table.storage, index.id, &mut key);
    for (expr, column) in exprs.iter().zip(&index.columns) {
        match expr.at_hand(row, env) {
            Some(value) => column.append(value, &mut key),
            None => column.append(&expr.eval(row, env)?, &mut key),
        }
    }
    Ok(packer.keys.pack(key))
}

/// The key of the row whose primary key has these values.
pub fn row_key(table: &Table, values: &[Datum]) -> Bytes {
    match values {
        [Datum::Bytea(locator)] if table.is_partitioned() => locator.clone(),
        _ => index_key(table, 0, values),
    }
}

/// The end of the row's key in the value of an entry of the index at this position.
fn rest_in<'v>(table: &Table, index: usize, value: &'v [u8]) -> &'v [u8] {
    table
        .indexes
        .get(index)
        .map_or(value, |index| index.split_entry(value).0)
}

/// The key of the row that the value of an entry names. `index`: the position of its index, not 0.
pub fn row_key_of(table: &Table, index: usize, value: &[u8]) -> Bytes {
    let mut out = keys::index(table.storage, table.indexes.first().map_or(0, |index| index.id));
    out.extend_from_slice(rest_in(table, index, value));
    out.into()
}

/// The same for many entries, in one buffer.
pub(super) fn row_keys_of(table: &Table, index: usize, values: &[Bytes]) -> Vec<Bytes> {
    let prefix = row_key(table, &[]);
    let rests: Vec<&[u8]> = values.iter().map(|value| rest_in(table, index, value)).collect();
    let mut all = Vec::with_capacity(rests.iter().map(|rest| prefix.len() + rest.len()).sum());
    for rest in &rests {
        all.extend_from_slice(&prefix);
        all.extend_from_slice(rest);
    }
    let mut all = Bytes::from(all);
    rests
        .iter()
        .map(|rest| all.split_to(prefix.len() + rest.len()))
        .collect()
}

/// The program with which storage finds the rows of the entries of the index at this position.
pub(crate) fn row_lookup(table: &Table, index: usize) -> Option<Bytes> {
    let lookup = RowLookup {
        index: table.indexes.first()?.id,
        has_included: table.indexes.get(index)?.stores_included,
    };
    Some(lookup.to_program())
}

/// The error for an entry of an index without its row.
pub(crate) fn missing_row(table: &Table) -> SqlError {
    SqlError::internal(format!("an index of {} names a row that is missing", table.name))
}

/// All entries for a row. The first one still has its large values.
pub fn entries(table: &Table, rules: &TableRules, values: &Row, env: &Acting) -> SqlResult<Vec<Entry>> {
    let mut entries = Vec::with_capacity(table.indexes.len());
    append_entries(
        table,
        rules,
        values,
        None,
        env,
        &mut RowPacker::default(),
        &mut entries,
    )?;
    Ok(entries)
}

/// Appends all entries for a row. After an error, some may have been appended. With the row's
/// `stored` form, only the values that indexes use are needed.
pub fn append_entries(
    table: &Table,
    rules: &TableRules,
    values: &Row,
    stored: Option<Bytes>,
    env: &Acting,
    packer: &mut RowPacker,
    entries: &mut Vec<Entry>,
) -> SqlResult<()> {
    let first = entries.len();
    let stored = stored.unwrap_or_else(|| packed_row(table, values, None, packer));
    append_stored(table, rules, values, stored, env, packer, entries)?;
    for (position, index) in table.indexes.iter().enumerate() {
        if let Some(row) = entries.get(first).filter(|_| index.is_inverted()) {
            let rest = rest_of_key(&row.key);
            entries.extend(index_entries(table, rules, position, &rest, values, env)?);
        }
    }
    Ok(())
}

/// The same without those of inverted indexes.
pub(crate) fn append_ordered(
    table: &Table,
    rules: &TableRules,
    values: &Row,
    stamp: Option<u32>,
    env: &Acting,
    packer: &mut RowPacker,
    entries: &mut Vec<Entry>,
) -> SqlResult<()> {
    let stored = packed_row(table, values, stamp, packer);
    append_stored(table, rules, values, stored, env, packer, entries)
}

#[inline]
fn append_stored(
    table: &Table,
    rules: &TableRules,
    values: &Row,
    stored: Bytes,
    env: &Acting,
    packer: &mut RowPacker,
    entries: &mut Vec<Entry>,
) -> SqlResult<()> {
    let key = packed_key(table, rules, values, env, packer)?;
    let rest = (table.indexes.len() > 1).then(|| rest_of_key(&key));
    entries.push(Entry {
        index: 0,
        key,
        value: stored,
        is_unique: !has_hidden_key(table),
    });
    if let Some(rest) = rest {
        for position in 1..table.indexes.len() {
            entries.extend(packed_entry(table, rules, position, &rest, values, env, packer)?);
        }
    }
    Ok(())
}

/// Whether two entries that were appended one after the other belong to one row.
pub(crate) fn is_same_row(_: &Entry, next: &Entry) -> bool {
    next.index > 0
}

/// Whether a table has no primary key of its own. A hidden one is new each time.
pub(crate) fn has_hidden_key(table: &Table) -> bool {
    table.columns.iter().any(|column| column.is_hidden)
}

/// The part of a row's key that entries of other indexes hold.
pub fn rest_of_key(key: &Bytes) -> Bytes {
    key.slice(keys::INDEX_BYTES.min(key.len())..)
}

/// The entry for a row in an index that does not hold the rows. `None`: it lacks this row, or is
/// inverted. `rest`: the end of the row's key.
pub(crate) fn entry(
    table: &Table,
    rules: &TableRules,
    position: usize,
    rest: &Bytes,
    values: &Row,
    env: &Acting,
) -> SqlResult<Option<Entry>> {
    packed_entry(
        table,
        rules,
        position,
        rest,
        values,
        env,
        &mut RowPacker::default(),
    )
}

#[inline]
fn packed_entry(
    table: &Table,
    rules: &TableRules,
    position: usize,
    rest: &Bytes,
    values: &Row,
    env: &Acting,
    packer: &mut RowPacker,
) -> SqlResult<Option<Entry>> {
    let (Some(index), Some((columns, predicate))) =
        (table.indexes.get(position), rules.indexes.get(position))
    else {
        return Ok(None);
    };
    if index.is_inverted() {
        return Ok(None);
    }
    if !passes(predicate.as_ref(), values, env)? {
        return Ok(None);
    }
    let (mut key, mut has_null) = (packer.keys.buffer(keys::USUAL_BYTES), false);
    keys::append_index(table.storage, index.id, &mut key);
    for (expr, column) in columns.iter().zip(&index.columns) {
        let mut append = |value: &Datum| {
            has_null |= value.is_null();
            column.append(value, &mut key);
        };
        match expr.at_hand(values, env) {
            Some(value) => append(value),
            None => append(&expr.eval(values, env)?),
        }
    }
    // NULLs differ from each other, unless the index says otherwise.
    let is_unique = index.is_unique && (index.nulls_not_distinct || !has_null);
    if !is_unique {
        key.extend_from_slice(rest);
    }
    Ok(Some(Entry {
        index: position,
        key: packer.keys.pack(key),
        value: entry_value(table, index, rest, values),
        is_unique,
    }))
}

fn entry_value(table: &Table, index: &Index, rest: &Bytes, values: &[Datum]) -> Bytes {
    if !index.stores_included {
        return rest.clone();
    }
    let columns = table.columns.iter().map(|column| column.id).zip(values);
    let included: Vec<_> = columns.filter(|(id, _)| index.included.contains(id)).collect();
    covering_value(rest, &included).into()
}

/// The stored form of a row without a stamp.
pub(crate) fn encode(table: &Table, values: &[Datum]) -> Bytes {
    stamped(table, values, None)
}

/// The stored form of a row.
pub(crate) fn stamped(table: &Table, values: &[Datum], stamp: Option<u32>) -> Bytes {
    packed_row(table, values, stamp, &mut RowPacker::default())
}

#[inline]
fn packed_row(table: &Table, values: &[Datum], stamp: Option<u32>, packer: &mut RowPacker) -> Bytes {
    let next = Datum::Int8(table.next_column.into());
    // NULLs are not stored. So a row says which columns it knows, if there are some that older rows
    // lack.
    let known = table
        .columns
        .iter()
        .any(|column| column.missing.is_some())
        .then_some((0, &next));
    let columns = table.columns.iter().map(|column| column.id).zip(values);
    // The usual lengths with their headers, so that the buffer rarely grows.
    let lengths = values.iter().map(|value| match value {
        Datum::Null => 0,
        Datum::Bool(_) => 1,
        Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_) | Datum::Date(_) => 5,
        Datum::Text(text) | Datum::Json(text) => text.len() + 3,
        Datum::Bytea(bytes) => bytes.len() + 3,
        Datum::Uuid(_) => 17,
        _ => 9,
    });
    let mut out = packer.values.buffer(match lengths.sum::<usize>() {
        // Growing by doubling would take twice the memory of a large value.
        bytes @ LARGE_BYTES.. => bytes + 32 * (values.len() + 1),
        bytes => bytes + 4 + row::stamp::BYTES,
    });
    let stamp = stamp.map(row::stamp::value);
    let own = known.into_iter().chain(stamp.iter().map(|stamp| (0, stamp)));
    row::encode_columns(own.chain(columns), &mut out);
    packer.values.pack(out)
}

/// The stored form of a rewritten row, or the first column whose NOT NULL it violates. A column
/// that `is_carried` keeps its bytes from the `old` row, whose large values are loaded. No column
/// of the table may have a missing value. `keeps_stamp`: no value changes.
pub fn rewritten_row<'t>(
    table: &'t Table,
    values: &[Datum],
    is_carried: &[bool],
    old: &[u8],
    keeps_stamp: bool,
    packer: &mut RowPacker,
) -> SqlResult<Result<Bytes, &'t Column>> {
    let given = values.iter().filter(|value| !value.is_null());
    let added: usize = given.map(|value| size::heap(value) + 32).sum();
    let mut new = row::large::Builder::in_buffer(packer.values.buffer(old.len() + added));
    if keeps_stamp && let Some(stamp) = row::stamp::read(old)? {
        new.add_value(0, &row::stamp::value(stamp));
    }
    let mut old = row::Reader::new(old)?;
    for ((column, value), is_carried) in table.columns.iter().zip(values).zip(is_carried) {
        let has_value = match *is_carried {
            true => new.add_from(column.id, &mut old)?,
            false => new.add_value(column.id, value),
        };
        if column.not_null && !has_value {
            return Ok(Err(column));
        }
    }
    let mut new = new.finish();
    // The old row may have been far longer, and only the length of the new one is counted.
    if new.capacity() > new.len() + SPARE_BYTES {
        new.shrink_to_fit();
    }
    Ok(Ok(packer.values.pack(new)))
}

/// A stored row, with the columns that the table has today.
pub fn decode(table: &Table, bytes: &[u8], catalog: &Catalog) -> SqlResult<Row> {
    let mut values = Row::new();
    RowDecoder::of_index(table, 0, None, catalog).decode(&[], bytes, &mut values)?;
    Ok(values)
}

/// Labels are not stored with values, because they can be renamed.
pub fn add_labels(value: &mut Datum, catalog: &Catalog) {
    match value {
        Datum::Enum(value) => {
            let labels = catalog
                .enum_type(value.oid)
                .map(|found| found.labels.as_slice())
                .unwrap_or_default();
            if let Some((_, label)) = labels.iter().find(|(position, _)| *position == value.ordinal) {
                value.label = label.as_str().into();
            }
        }
        Datum::Array(array) => {
            let array = std::sync::Arc::make_mut(array);
            array
                .values
                .iter_mut()
                .for_each(|value| add_labels(value, catalog));
        }
        Datum::Range(range) => {
            let bounds = std::sync::Arc::make_mut(range).values_mut();
            bounds.for_each(|value| add_labels(value, catalog));
        }
        Datum::Record(record) => {
            let mut values = record.to_vec();
            values.iter_mut().for_each(|value| add_labels(value, catalog));
            *record = record.with_values(values);
        }
        _ => {}
    }
}

/// The stored form of a single value.
pub fn encode_value(value: &Datum) -> Vec<u8> {
    let mut out = Vec::new();
    row::encode(&[(0, value)], &mut out);
    out
}

/// A value as a column stores it, to compare it with keys. `None`: no value of the column equals
/// it.
pub(crate) fn as_stored(value: Datum, ty: Type) -> Option<Datum> {
    let is_integer = matches!(value, Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_));
    match (&value, ty.oid) {
        (_, Oid::INT2) if is_integer => i16::try_from(value.as_int()?).ok().map(Datum::Int2),
        (_, Oid::INT4) if is_integer => i32::try_from(value.as_int()?).ok().map(Datum::Int4),
        (_, Oid::INT8) if is_integer => value.as_int().map(Datum::Int8),
        // Trailing spaces do not count, and are stored up to the length of the column.
        (Datum::Text(text), Oid::BPCHAR) if ty.modifier > 4 => {
            let text = text.trim_end_matches(' ');
            let length = usize::try_from(ty.modifier - 4).unwrap_or_default();
            let missing = length.checked_sub(text.chars().count());
            missing.map(|missing| Datum::text(format!("{text}{}", " ".repeat(missing))))
        }
        _ => Some(value),
    }
}
