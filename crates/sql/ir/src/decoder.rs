//! Decodes the entries of an index into rows of its table. The executor and storage share it.

use std::borrow::Cow;
use std::sync::Arc;

use meridian_sql_types::encoding::{key, row};
use meridian_sql_types::memory::size::UNCOPIED_BYTES;
use meridian_sql_types::types::numeric::{apply_modifier, precision_and_scale};
use meridian_sql_types::value::EnumValue;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};
use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Completion, FIRST_OID, Index, Table, keys, split_covering};
use crate::expr::Row;
use crate::plan::TableScan;
use crate::xmin;

/// The type of arrays of bigint. In keys, an array of an enum looks like one.
const BIGINTS: Oid = Oid(1016);
/// More than any table has columns.
const MAX_WIDTH: usize = 2_048;

/// Decodes some columns. Its serialized form is sent to storage nodes, also of other releases.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RowDecoder {
    /// The number of columns of the table.
    width: usize,
    /// What is taken from a stored row or from included columns, in the order of the ids.
    stored: Vec<StoredColumn>,
    /// Whether the values of the entries have included columns.
    has_included: bool,
    /// What is taken from the key of a secondary index's entry.
    indexed: Vec<KeyColumn>,
    /// What is taken from the primary key in its value.
    primary: Vec<KeyColumn>,
    /// By position. Storage compares enums without their labels.
    #[serde(skip)]
    completions: Vec<(usize, Completion)>,
    /// The position of `xmin`, and the storage id of the table. Storage is never asked for it.
    #[serde(skip)]
    xmin: Option<(usize, u32)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredColumn {
    position: usize,
    id: u32,
    /// The value of rows that are older than the column.
    missing: Option<Vec<u8>>,
    /// See [`TableScan::undecoded`].
    #[serde(skip)]
    is_undecoded: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyColumn {
    /// `None`: it is passed over.
    position: Option<usize>,
    ty: u32,
    modifier: i32,
    is_descending: bool,
    /// The enum of which it is an array.
    element: Option<u32>,
}

impl RowDecoder {
    /// For what a scan reads: rows, or with `is_index_only` the entries of its index.
    pub fn new(scan: &TableScan, catalog: &Catalog) -> Self {
        let index = if scan.is_index_only { scan.index } else { 0 };
        let mut decoder = Self::of_index(&scan.table, index, scan.projection.as_deref(), catalog);
        if !scan.undecoded.is_empty() {
            for column in &mut decoder.stored {
                column.is_undecoded = scan.undecoded.contains(&column.position);
            }
        }
        decoder
    }

    /// The same, once for all executions of a plan. A table with a user-defined type needs a new
    /// one each time, because the labels and fields of its values come from the catalog.
    pub fn cached<'a>(scan: &'a TableScan, catalog: &Catalog) -> Cow<'a, Self> {
        let kept = scan.decoder.get_or_init(|| {
            let is_built_in = scan
                .table
                .columns
                .iter()
                .all(|column| column.ty.oid.0 < FIRST_OID);
            is_built_in.then(|| Box::new(Self::new(scan, catalog)))
        });
        match kept.as_deref() {
            Some(decoder) => Cow::Borrowed(decoder),
            None => Cow::Owned(Self::new(scan, catalog)),
        }
    }

    /// For the entries of the index at this position, which [covers](Self::covers) the columns.
    pub fn of_index(table: &Table, index: usize, projection: Option<&[bool]>, catalog: &Catalog) -> Self {
        let wanted = || {
            let columns = table.columns.iter().enumerate();
            columns.filter(|(position, _)| is_projected(projection, *position))
        };
        let completions = wanted()
            .filter_map(|(position, column)| Some((position, Completion::new(column.ty.oid, catalog)?)));
        let mut decoder = Self {
            width: table.columns.len(),
            completions: completions.collect(),
            ..Self::default()
        };
        if index == 0 {
            decoder
                .stored
                .extend(wanted().map(|(position, column)| StoredColumn {
                    position,
                    id: column.id,
                    missing: column.missing.clone(),
                    is_undecoded: false,
                }));
            // A partition is read with the order of its parent's columns.
            decoder.stored.sort_by_key(|column| column.id);
            if let Some(at) = table.xmin_position().filter(|at| is_projected(projection, *at)) {
                decoder.stored.retain(|column| column.position != at);
                decoder.xmin = Some((at, table.storage));
            }
            return decoder;
        }
        let (included, mut left) = (included(table, index), Vec::new());
        decoder.has_included = !included.is_empty();
        for (position, column) in wanted() {
            match included.contains(&column.id) {
                true => decoder.stored.push(StoredColumn {
                    position,
                    id: column.id,
                    missing: None,
                    is_undecoded: false,
                }),
                false => left.push(position),
            }
        }
        decoder.stored.sort_by_key(|column| column.id);
        decoder.primary = key_columns(table, table.indexes.first(), &mut left, catalog);
        decoder.indexed = key_columns(table, table.indexes.get(index), &mut left, catalog);
        decoder
    }

    /// Whether the entries of the index at this position have all these columns. `None`: all.
    pub fn covers(table: &Table, index: usize, projection: Option<&[bool]>) -> bool {
        let is_in = |index: usize, position: usize| {
            let mut columns = readable(table, table.indexes.get(index));
            columns.any(|(found, ty, _)| found == position && is_restorable(ty))
        };
        let mut wanted = (0..table.columns.len()).filter(|position| is_projected(projection, *position));
        let is_included = |position: usize| {
            let column = table.columns.get(position);
            column.is_some_and(|column| included(table, index).contains(&column.id))
        };
        index == 0
            || wanted.all(|position| is_in(index, position) || is_in(0, position) || is_included(position))
    }

    /// Whether one from another node needs little memory, and decodes no value of its own or from a
    /// key that is nested more deeply than this.
    pub(crate) fn is_bounded(&self, nesting: usize) -> bool {
        let is_json =
            |column: &KeyColumn| [Some(Oid(column.ty)), Oid(column.ty).element()].contains(&Some(Oid::JSONB));
        let mut missing = self.stored.iter().filter_map(|column| column.missing.as_deref());
        self.width <= MAX_WIDTH
            && missing.all(|value| row::max_nesting(value) <= nesting)
            && !self.indexed.iter().chain(&self.primary).any(is_json)
    }

    /// Whether decoding an entry may expand a compressed value of a key.
    #[inline]
    pub fn may_expand(&self, key: &[u8], value: &[u8]) -> bool {
        !self.indexed.is_empty() && key.len() > key::PLAIN_BYTES
            || !self.primary.is_empty() && value.len() > key::PLAIN_BYTES
    }

    /// The value of an entry without its large values, and the positions of the decoded columns
    /// that it then lacks.
    pub(crate) fn without_large<'a>(&self, value: &'a [u8]) -> SqlResult<(&'a [u8], Vec<usize>)> {
        // The value of a secondary index's entry is no row.
        if self.has_included || self.stored.is_empty() || !row::large::has_references(value) {
            return Ok((value, Vec::new()));
        }
        let (references, rest) = row::large::split(value)?;
        let lacking = self
            .stored
            .iter()
            .filter(|column| references.iter().any(|large| large.column == column.id));
        Ok((rest, lacking.map(|column| column.position).collect()))
    }

    /// Decodes an entry into a row that is empty, or that holds an earlier result. The other
    /// columns are NULL. Only the entries of secondary indexes need their `key`.
    #[inline]
    pub fn decode(&self, key: &[u8], value: &[u8], row: &mut Row) -> SqlResult<()> {
        if row.len() != self.width {
            row.reserve_exact(self.width.saturating_sub(row.len()));
            row.resize_with(self.width, Datum::default);
        }
        let (primary, stored) = match self.has_included {
            true => split_covering(value),
            false => (value, value),
        };
        if !self.stored.is_empty() {
            match stored.len() < UNCOPIED_BYTES {
                true => self.decode_stored::<false>(stored, row)?,
                false => self.decode_long(stored, row)?,
            }
        }
        if !self.indexed.is_empty() {
            decode_key(&self.indexed, keys::after_index(key), row)?;
        }
        if !self.primary.is_empty() {
            decode_key(&self.primary, primary, row)?;
        }
        if let Some((position, storage)) = self.xmin {
            *slot(row, position)? = Datum::Oid(Oid(xmin::of_row(value, storage)?));
        }
        for (position, completion) in &self.completions {
            completion.apply(slot(row, *position)?);
        }
        Ok(())
    }

    /// Apart, so that short rows need no further test for each column.
    #[cold]
    fn decode_long(&self, bytes: &[u8], row: &mut Row) -> SqlResult<()> {
        self.decode_stored::<true>(bytes, row)
    }

    #[inline]
    fn decode_stored<const IS_LONG: bool>(&self, mut bytes: &[u8], row: &mut Row) -> SqlResult<()> {
        if row::large::has_references(bytes) {
            bytes = row::large::small_values(bytes, |id| self.stored.iter().any(|column| column.id == id))?;
        }
        let mut reader = row::Reader::new(bytes)?;
        let known = match reader.column() {
            Some(0) if self.stored.iter().any(|column| column.missing.is_some()) => {
                reader.take()?.as_int().unwrap_or(0)
            }
            _ => 0,
        };
        for column in &self.stored {
            // Those between were dropped, or are not needed.
            reader.skip_to(column.id)?;
            let value = slot(row, column.position)?;
            match &column.missing {
                _ if reader.column() == Some(column.id) => match IS_LONG && column.is_undecoded {
                    true => *value = reader.take_undecoded()?,
                    false => reader.take_into(value)?,
                },
                // The row is older than the column.
                Some(missing) if i64::from(column.id) >= known => {
                    row::Reader::new(missing)?.take_into(value)?;
                }
                _ => *value = Datum::Null,
            }
        }
        Ok(())
    }
}

/// The ids of the columns in the values of the index at this position.
fn included(table: &Table, index: usize) -> &[u32] {
    table.indexes.get(index).map_or(&[], Index::stored_columns)
}

fn is_projected(projection: Option<&[bool]>, position: usize) -> bool {
    projection.is_none_or(|projection| projection.get(position) == Some(&true))
}

#[inline]
fn slot(row: &mut Row, position: usize) -> SqlResult<&mut Datum> {
    row.get_mut(position)
        .ok_or_else(|| SqlError::internal("a decoded column is not in its row"))
}

/// Whether a key tells exactly which value of this type was stored.
fn is_restorable(ty: Type) -> bool {
    key::is_exact(ty.oid) || ty.oid == Oid::NUMERIC && precision_and_scale(ty.modifier).is_some()
}

/// The position, type and direction of an index's columns before the first one that cannot be
/// decoded, such as an expression or a composite value. The rest of the key cannot be found.
fn readable<'a>(table: &'a Table, index: Option<&'a Index>) -> impl Iterator<Item = (usize, Type, bool)> {
    let parts = index.into_iter().flat_map(|index| &index.columns);
    parts.map_while(|part| {
        let position = table.position(part.column)?;
        let ty = table.columns.get(position)?.ty;
        (key::is_readable(ty.oid) && part.form.is_plain()).then_some((position, ty, part.is_descending))
    })
}

/// How to take columns from the keys of an index. Those that it has are removed from `wanted`.
fn key_columns(
    table: &Table,
    index: Option<&Index>,
    wanted: &mut Vec<usize>,
    catalog: &Catalog,
) -> Vec<KeyColumn> {
    let mut columns = Vec::new();
    for (position, ty, is_descending) in readable(table, index) {
        let found = wanted.iter().position(|wanted| *wanted == position);
        columns.push(KeyColumn {
            position: found
                .filter(|_| is_restorable(ty))
                .map(|found| wanted.remove(found)),
            ty: ty.oid.0,
            modifier: ty.modifier,
            is_descending,
            element: enum_of(ty.oid, catalog)
                .filter(|oid| *oid != ty.oid)
                .map(|oid| oid.0),
        });
    }
    while columns.pop_if(|column| column.position.is_none()).is_some() {}
    columns
}

fn decode_key(columns: &[KeyColumn], mut bytes: &[u8], row: &mut Row) -> SqlResult<()> {
    for column in columns {
        let ty = column.element.map_or(Oid(column.ty), |_| BIGINTS);
        let value = key::take(&mut bytes, ty, column.is_descending)?;
        if let Some(position) = column.position {
            *slot(row, position)? = column.restore(value)?;
        }
    }
    Ok(())
}

impl KeyColumn {
    /// Adds what the key has lost.
    fn restore(&self, value: Datum) -> SqlResult<Datum> {
        Ok(match (value, self.element.map(Oid)) {
            (Datum::Numeric(number), _) => Datum::Numeric(apply_modifier(number, self.modifier)?),
            (Datum::Array(mut array), Some(oid)) => {
                let elements = Arc::make_mut(&mut array);
                elements.element = oid;
                for value in &mut elements.values {
                    if let Datum::Int8(ordinal) = *value {
                        let label = Arc::default();
                        *value = Datum::Enum(EnumValue { oid, ordinal, label });
                    }
                }
                Datum::Array(array)
            }
            (value, _) => value,
        })
    }
}

/// The enum that a type is, or of which it is an array.
fn enum_of(ty: Oid, catalog: &Catalog) -> Option<Oid> {
    if ty.0 < FIRST_OID {
        return None;
    }
    let found = catalog.enum_type(ty).map(|found| found.oid);
    found.or_else(|| catalog.enum_array(ty))
}
