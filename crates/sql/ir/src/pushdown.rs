//! Pushdown programs: what the executor sends with a scan, so that storage nodes filter, project
//! and aggregate its entries.
//!
//! | module | purpose |
//! |---|---|
//! | `node` | the expressions of a program, and which ones are allowed |
//! | `evaluation` | runs a program for one page |
//! | `groups`, `top` | partial aggregates; top-N |
//! | `columns` | scans some columns of rows, with their keys |
//! | `output` | the format of what a program returns |
//! | `scores` | a binary program for the entries of vector indexes |
//!
//! A program is JSON. It names functions by their signatures, and a storage node declines it if it
//! does not know every field and name. So a release may add to the format, but must not change what
//! a program means. No error leaves a storage node: it declines the entry, and the executor meets
//! the error itself if it gets that far.

mod columns;
mod evaluation;
mod groups;
mod node;
mod output;
mod scores;
#[cfg(test)]
mod tests;
mod top;

use bytes::Bytes;
use meridian_sql_types::Datum;
use meridian_types::limits::MAX_PROGRAM_BYTES;
use serde::{Deserialize, Serialize};

pub use self::columns::scan_columns;
pub use self::evaluation::start;
pub use self::groups::Groups;
use self::node::{Node, Signature, Writer};
pub use self::node::{built_in, is_combinable, is_pushable};
pub use self::output::{Entries, decode_group, found_rows};
pub use self::scores::scores_program;
use crate::RowDecoder;
use crate::catalog::{Catalog, Table};
use crate::expr::{Env, Expr};
use crate::plan::{PartialAggregate, Pushdown, TableScan, TopRows};

/// With a higher limit, a page would keep most of its rows anyway.
const MAX_TOP_ROWS: usize = 1_000;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Program {
    /// Decodes the columns that the expressions use.
    decoder: RowDecoder,
    filter: Option<Node>,
    output: Output,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
enum Output {
    /// The entries that pass the filter.
    Entries {
        projection: Projection,
        top: Option<Top>,
    },
    /// A row for each group.
    Groups {
        keys: Vec<Node>,
        aggregates: Vec<Aggregate>,
    },
}

/// What is returned of an entry.
#[derive(Serialize, Deserialize)]
enum Projection {
    /// Its key and its value.
    Entry,
    /// The row in its value.
    Row,
    /// The columns of that with these ascending ids.
    Columns(Vec<u32>),
    /// The same, and its key after the id of the index.
    KeyedColumns(Vec<u32>),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Top {
    /// Each with whether it is descending, and whether NULL comes first.
    keys: Vec<(Node, bool, bool)>,
    rows: usize,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Aggregate {
    function: Signature,
    args: Vec<Node>,
    filter: Option<Node>,
}

/// The program for a scan. Its output has entries that the scan's [`RowDecoder`] reads. `None`: a
/// constant fails or is too large, so the executor does all the work.
pub fn scan_program(scan: &TableScan, pushdown: &Pushdown, env: &Env) -> Option<Bytes> {
    let evaluate = |expr: &Expr| expr.eval(&[], env).ok();
    let mut writer = Writer::new(&evaluate);
    let filter = writer.optional(pushdown.filter.as_ref())?;
    let output = Output::Entries {
        projection: Projection::of(scan),
        top: pushdown
            .top
            .as_ref()
            .and_then(|top| Top::of(top, &mut writer, env)),
    };
    encode(scan, &writer, filter, output, &env.catalog)
}

/// The same for a partial aggregate. Its output has entries for [`decode_group`].
pub fn aggregate_program(partial: &PartialAggregate, env: &Env) -> Option<Bytes> {
    let evaluate = |expr: &Expr| expr.eval(&[], env).ok();
    let mut writer = Writer::new(&evaluate);
    let filter = writer.optional(partial.scan.filter.as_ref())?;
    let keys = writer.nodes(&partial.keys)?;
    let aggregates = partial.aggregates.iter().map(|call| {
        Some(Aggregate {
            function: Signature::of(call.function),
            args: writer.nodes(&call.args)?,
            filter: writer.optional(call.filter.as_ref())?,
        })
    });
    let aggregates = aggregates.collect::<Option<_>>()?;
    let output = Output::Groups { keys, aggregates };
    encode(&partial.scan, &writer, filter, output, &env.catalog)
}

fn encode(
    scan: &TableScan,
    writer: &Writer<'_>,
    filter: Option<Node>,
    output: Output,
    catalog: &Catalog,
) -> Option<Bytes> {
    let used: Vec<bool> = (0..scan.table.columns.len())
        .map(|position| writer.uses(position))
        .collect();
    let program = Program {
        decoder: RowDecoder::of_index(&scan.table, scan.index, Some(&used), catalog),
        filter,
        output,
    };
    program.encode()
}

impl Program {
    fn encode(&self) -> Option<Bytes> {
        let text = serde_json::to_vec(self).ok()?;
        (text.len() <= MAX_PROGRAM_BYTES).then(|| text.into())
    }
}

/// What a stored row must keep so that these columns can be decoded.
fn column_ids(table: &Table, decoded: &[bool]) -> Vec<u32> {
    let columns = table.columns.iter().zip(decoded);
    let ids = columns.filter_map(|(column, is_decoded)| is_decoded.then_some(column.id));
    // The id 0 says which columns the row knows.
    let mut ids = Vec::from_iter([0].into_iter().chain(ids));
    // A partition is read with the order of its parent's columns.
    ids.sort_unstable();
    ids
}

impl Projection {
    fn of(scan: &TableScan) -> Self {
        match &scan.projection {
            _ if scan.index > 0 => Self::Entry,
            Some(decoded) if decoded.contains(&false) => Self::Columns(column_ids(&scan.table, decoded)),
            _ => Self::Row,
        }
    }
}

impl Top {
    fn of(top: &TopRows, writer: &mut Writer<'_>, env: &Env) -> Option<Self> {
        let mut rows = 0_usize;
        for count in &top.counts {
            let count = count.eval(&[], env).ok().as_ref().and_then(Datum::as_int)?;
            rows = rows.checked_add(count.try_into().ok()?)?;
        }
        let keys = top.keys.iter();
        let keys = keys.map(|key| Some((writer.node(&key.expr)?, key.is_descending, key.nulls_first)));
        let keys = keys.collect::<Option<_>>()?;
        (1..=MAX_TOP_ROWS).contains(&rows).then_some(Self { keys, rows })
    }
}
