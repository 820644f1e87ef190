//! The entries of vector indexes, and the training of their codebooks.
//!
//! ```text
//! key     the prefix of the index, the number of the list in two bytes, the primary key
//! value   the length of the primary key in two bytes, that key, the code of the vector
//! ```
//! A row has one entry, which depends only on the row and the index's descriptor. So writers of
//! different rows never conflict, and a new codebook comes with new entries, as in REINDEX.

use bytes::Bytes;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Index, Object, Table, encode_descriptor, keys};
use meridian_sql_ir::expr::{Expr, Row};
use meridian_sql_ir::store::{Transaction, pace};
use meridian_sql_types::interrupt::spend;
use meridian_sql_types::memory::Memory;
use meridian_sql_types::nearest::{self, Codebook, SAMPLES_PER_LIST, UNDIRECTED_LIST};
use meridian_sql_types::types::vector::{Metric, Vector, sparse};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use meridian_types::limits::MAX_VALUE_BYTES;

use crate::rows::row_key;
use crate::sample::{Limits, draw};
use crate::scan::under;
use crate::{Acting, LargeReader};

/// The limit of pgvector on the non-zero elements of an indexed `sparsevec`.
const MAX_SPARSE_ELEMENTS: usize = 1_000;
/// A codebook may take this part of what its table's descriptor has left. The rest is for its
/// successor, and for other indexes.
const CODEBOOK_SHARE: usize = 4;
/// The memory of a sample, unless that is more than half of the statement's.
const SAMPLE_BYTES: usize = 96 << 20;
/// The large values of so many rows of a sample are read together.
const LOADED_ROWS: usize = 64;

/// The key prefix of the entries in a list.
pub(crate) fn list_prefix(table: &Table, index: &Index, list: u16) -> Vec<u8> {
    let mut prefix = keys::index(table.storage, index.id);
    prefix.extend(list.to_be_bytes());
    prefix
}

/// The range of the entries in the lists that have centroids.
pub fn clustered_entries(table: &Table, index: &Index) -> (Bytes, Bytes) {
    let [start, end] = [0, UNDIRECTED_LIST].map(|list| list_prefix(table, index, list).into());
    (start, end)
}

/// The key and the value of the entry for a row with this value. `rest`: the end of the row's key.
pub(crate) fn entry(
    table: &Table,
    (index, metric): (&Index, Metric),
    value: &Datum,
    rest: &[u8],
) -> SqlResult<(Bytes, Bytes)> {
    if let Datum::Opaque(Oid::SPARSEVEC, bytes) = value
        && sparse::pairs(bytes).count() > MAX_SPARSE_ELEMENTS
    {
        return Err(SqlError::over_limit(format!(
            "sparsevec cannot have more than {MAX_SPARSE_ELEMENTS} non-zero elements for hnsw index"
        )));
    }
    let (list, code) =
        meridian_sql_types::interrupt::catch(|| Ok(nearest::entry(metric, index.codebook.as_ref(), value)))?;
    let mut key = list_prefix(table, index, list);
    key.extend_from_slice(rest);
    // The store refuses the row of a longer key.
    let length = u16::try_from(rest.len()).unwrap_or(u16::MAX).to_be_bytes();
    Ok((key.into(), [&length, rest, &code].concat().into()))
}

/// A codebook for a vector index, from a sample of the table's rows. `rule`: the key and the
/// predicate of the index. `None`: it has too few vectors.
pub async fn train(
    txn: &dyn Transaction,
    (table, index): (&Table, &Index),
    (keys, predicate): &(Vec<Expr>, Option<Expr>),
    env: &Acting,
    memory: &Memory,
) -> SqlResult<Option<Codebook>> {
    let Some((metric, key)) = index.metric().zip(keys.first()) else {
        return Ok(None);
    };
    let room = MAX_VALUE_BYTES - encode_descriptor(&Object::Table(table.clone()))?.len();
    let features = nearest::feature_count(key.ty);
    let max_lists = nearest::max_lists(features, room / CODEBOOK_SHARE);
    let limits = Limits {
        rows: max_lists * SAMPLES_PER_LIST,
        bytes: SAMPLE_BYTES.min(memory.limit() / 2),
        // Its features in floating-point numbers and in integers.
        row_overhead: 6 * features + 128,
        scanned_rows: 1_000_000,
        scanned_bytes: 256 << 20,
        ranges: 256,
    };
    let mut held = memory.hold();
    let mut sample = draw(txn, under(row_key(table, &[])), limits, &mut held).await?;
    if sample.total < nearest::MIN_ROWS as f64 {
        return Ok(None);
    }
    // By their random priorities.
    sample.rows.sort_unstable();
    let used: Vec<usize> = keys.iter().chain(predicate).flat_map(Expr::columns).collect();
    let is_used = |position: usize| used.contains(&position);
    let needed: Vec<bool> = (0..table.columns.len()).map(is_used).collect();
    let decoder = RowDecoder::of_index(table, 0, Some(&needed), &env.catalog);
    let (mut points, mut row) = (Vec::new(), Row::new());
    for drawn in sample.rows.chunks(LOADED_ROWS) {
        let mut reader = LargeReader::new(txn, table);
        for drawn in drawn {
            reader.announce_row(&drawn.stored, &is_used);
        }
        for drawn in drawn {
            let mut loaded = memory.hold();
            let plain = reader.load(drawn.stored.clone(), &is_used, &mut loaded).await?;
            decoder.decode(&[], &plain, &mut row)?;
            // An error in an expression is for the build to report.
            let holds = |predicate: &Expr| predicate.holds(&row, env).unwrap_or(false);
            if predicate.as_ref().is_none_or(holds) {
                let vector = Vector::of(&key.eval(&row, env).unwrap_or_default());
                points.extend(vector.and_then(|vector| nearest::features(metric, &vector)));
            }
            spend(features)?;
            pace(1).await;
        }
    }
    let rows = sample.total * points.len() as f64 / sample.rows.len().max(1) as f64;
    nearest::train(points, rows as u64, max_lists)
}
