//! Runs a program for one page of a scan, at a storage node.

use std::sync::{Arc, LazyLock};

use meridian_sql_types::encoding::key::PLAIN_BYTES;
use meridian_sql_types::encoding::row;
use meridian_sql_types::memory::Budget;
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::groups::Groups;
use super::node::{MAX_NESTING, Reader, is_combinable, is_long_number};
use super::output::{append_entry, append_group};
use super::top::TopEntries;
use super::{Aggregate, MAX_TOP_ROWS, Output, Program, Projection};
use crate::RowDecoder;
use crate::catalog::keys::after_index;
use crate::expr::{Env, Expr, Kind, Row};
use crate::plan::{AggregateCall, SortKey};

/// A longer row is declined if it would have to be decoded.
const MAX_DECODED_BYTES: usize = 16 << 10;
/// The expressions of a program take about as long again for each so many bytes of a row.
const BYTES_PER_ROUND: usize = 256;
/// Most patterns fail early, so this many comparisons of bytes count as one step.
const COMPARISONS_PER_STEP: usize = 16;
/// A row is declined if it needs more steps: at worst, these take a millisecond or two.
const MAX_ROW_WORK: usize = 16 << 10;
/// What all programs of a process may use for large intermediate values.
const MEMORY_BYTES: usize = 16 << 20;
const MAX_AGGREGATES: usize = 256;

/// No function of a program reads a setting or the catalog.
static ENV: LazyLock<Env> = LazyLock::new(|| {
    Env::new(
        Arc::new(Context {
            memory: Arc::new(Budget::new(MEMORY_BYTES)),
            ..Context::default()
        }),
        Arc::default(),
    )
});

/// Begins a page. It is the [`meridian_types::StartProgram`] of a storage node.
pub fn start(program: &[u8]) -> Option<Box<dyn meridian_types::Program>> {
    if let Some(scores) = super::scores::start(program) {
        return Some(scores);
    }
    let Program {
        decoder,
        filter,
        output,
    } = serde_json::from_slice(program).ok()?;
    if !decoder.is_bounded(MAX_NESTING) {
        return None;
    }
    let mut reader = Reader::default();
    Some(Box::new(Evaluation {
        filter: reader.optional(filter)?,
        sink: Sink::new(output, &mut reader)?,
        work: reader.work,
        pattern_bytes: reader.pattern_bytes,
        decoder,
        row: Row::new(),
        env: &ENV,
    }))
}

struct Evaluation {
    decoder: RowDecoder,
    filter: Option<Expr>,
    sink: Sink,
    /// Of the expressions, for a short row. 0: there are none, so nothing is decoded.
    work: usize,
    pattern_bytes: usize,
    row: Row,
    env: &'static Env,
}

/// Takes the rows that pass the filter.
enum Sink {
    Entries {
        projection: Projection,
        out: Vec<u8>,
        rows: u64,
    },
    Top(Projection, TopEntries),
    Groups {
        keys: Vec<Expr>,
        calls: Vec<AggregateCall>,
        /// `None`: an error has left a row half added.
        groups: Option<Groups>,
    },
}

impl Sink {
    fn new(output: Output, reader: &mut Reader) -> Option<Self> {
        Some(match output {
            Output::Entries {
                projection,
                top: None,
            } => Self::Entries {
                projection,
                out: Vec::new(),
                rows: 0,
            },
            Output::Entries {
                projection,
                top: Some(top),
            } => {
                let key = |(node, is_descending, nulls_first)| {
                    Some(SortKey {
                        expr: reader.expr(node)?,
                        is_descending,
                        nulls_first,
                    })
                };
                let keys = top.keys.into_iter().map(key).collect::<Option<_>>()?;
                let rows = Some(top.rows).filter(|rows| (1..=MAX_TOP_ROWS).contains(rows))?;
                Self::Top(projection, TopEntries::new(keys, rows))
            }
            Output::Groups { aggregates, .. } if aggregates.len() > MAX_AGGREGATES => return None,
            Output::Groups { keys, aggregates } => Self::Groups {
                keys: reader.exprs(keys)?,
                calls: aggregates
                    .into_iter()
                    .map(|call| read_call(call, reader))
                    .collect::<Option<_>>()?,
                groups: Some(Groups::default()),
            },
        })
    }

    #[inline]
    fn add(&mut self, key: &[u8], value: &[u8], row: &Row, env: &Env) -> Option<()> {
        match self {
            Self::Entries {
                projection,
                out,
                rows,
            } => {
                projection.append(key, value, out).ok()?;
                *rows += 1;
            }
            Self::Top(projection, top) => top.add(row, env, |out| projection.append(key, value, out)).ok()?,
            Self::Groups { keys, calls, groups } => {
                if groups.as_mut()?.add(keys, calls, row, env).is_err() {
                    *groups = None;
                    return None;
                }
            }
        }
        Some(())
    }
}

fn read_call(call: Aggregate, reader: &mut Reader) -> Option<AggregateCall> {
    let function = call.function.find().filter(|function| is_combinable(function))?;
    Some(AggregateCall {
        function,
        args: reader
            .exprs(call.args)
            .filter(|args| args.len() == function.args.len())?,
        is_distinct: false,
        order: Vec::new(),
        filter: reader.optional(call.filter)?,
    })
}

impl Projection {
    #[inline]
    fn append(&self, key: &[u8], value: &[u8], out: &mut Vec<u8>) -> SqlResult<()> {
        if matches!(self, Self::Row) && row::large::has_references(value) {
            return Err(SqlError::internal("only the executor reads large values"));
        }
        let key = match self {
            Self::Entry => key,
            Self::KeyedColumns(_) => after_index(key),
            Self::Row | Self::Columns(_) => &[],
        };
        append_entry(out, key, |out| match self {
            Self::Columns(ids) | Self::KeyedColumns(ids) => row::copy_columns(value, ids, out),
            Self::Entry | Self::Row => {
                out.extend_from_slice(value);
                Ok(())
            }
        })
    }
}

impl Evaluation {
    /// Fills `row`, and returns the work that the entry takes. `None`: it is declined.
    #[inline]
    fn decode(&mut self, key: &[u8], value: &[u8]) -> Option<usize> {
        let work = (self.work + 2) * (1 + value.len() / BYTES_PER_ROUND)
            + self.pattern_bytes * (key.len() + value.len()) / COMPARISONS_PER_STEP;
        if self.work > 0 {
            let is_deep = value.len() > MAX_NESTING && row::max_nesting(value) > MAX_NESTING;
            if value.len() > MAX_DECODED_BYTES || is_deep || work > MAX_ROW_WORK {
                return None;
            }
            // A compressed value can take far more work than its key shows.
            if key.len() + value.len() > PLAIN_BYTES && self.decoder.may_expand(key, value) {
                return None;
            }
            self.decoder.decode(key, value, &mut self.row).ok()?;
            if self.row.iter().any(is_long_number) {
                return None;
            }
        }
        Some(work)
    }
}

/// Whether the conjuncts hold that use none of the `lacking` columns.
fn may_hold(filter: &Expr, lacking: &[usize], row: &Row, env: &Env) -> SqlResult<bool> {
    let mut is_lacking =
        |expr: &Expr| matches!(&expr.kind, Kind::Column(position) if lacking.contains(position));
    if lacking.is_empty() || !filter.any(&mut is_lacking) {
        return filter.holds(row, env);
    }
    if let Kind::And(conjuncts) = &filter.kind {
        for conjunct in conjuncts {
            if !may_hold(conjunct, lacking, row, env)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

impl meridian_types::Program for Evaluation {
    fn add(&mut self, key: &[u8], value: &[u8]) -> Option<usize> {
        let work = self.decode(key, value)?;
        let holds = |filter: &Expr| filter.holds(&self.row, self.env).ok();
        if self.filter.as_ref().map_or(Some(true), holds)? {
            self.sink.add(key, value, &self.row, self.env)?;
        }
        Some(work)
    }

    fn rejects(&mut self, key: &[u8], value: &[u8]) -> (bool, usize) {
        if self.filter.is_some()
            && let Ok((small, lacking)) = self.decoder.without_large(value)
            && let Some(work) = self.decode(key, small)
            && let Some(filter) = &self.filter
        {
            let holds = may_hold(filter, &lacking, &self.row, self.env);
            return (matches!(holds, Ok(false)), work);
        }
        (false, 0)
    }

    fn reads_once(&self) -> bool {
        // Only index builds use this projection.
        matches!(
            self.sink,
            Sink::Entries {
                projection: Projection::KeyedColumns(_),
                ..
            }
        )
    }

    fn rows(&self) -> u64 {
        match self.sink {
            Sink::Entries { rows, .. } => rows,
            Sink::Top(..) | Sink::Groups { .. } => 0,
        }
    }

    fn bytes(&self) -> usize {
        match &self.sink {
            Sink::Entries { out, .. } => out.len(),
            Sink::Top(_, top) => top.bytes,
            Sink::Groups { groups, .. } => groups.as_ref().map_or(0, Groups::bytes),
        }
    }

    fn finish(self: Box<Self>) -> Option<Vec<u8>> {
        match self.sink {
            Sink::Entries { out, .. } => Some(out),
            Sink::Top(_, top) => Some(top.finish()),
            Sink::Groups { groups, .. } => {
                let mut out = Vec::new();
                for group in groups?.finish(self.env) {
                    append_group(&mut out, &group.ok()?).ok()?;
                }
                Some(out)
            }
        }
    }
}
