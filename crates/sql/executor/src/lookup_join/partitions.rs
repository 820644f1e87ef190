//! Batched lookups in a partitioned table: one request for each partition that a chunk needs.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use meridian_sql_ir::expr::Row;
use meridian_sql_types::{Oid, SqlResult};

use super::{MAX_CHUNK_BYTES, NestedLoop, ScanOf};
use crate::Output;
use crate::partitions::LeafScan;
use crate::scan::{Span, merged, spans};

/// A chunk ends with the left row that brings its searches to so many.
const MAX_SEARCHES: usize = 16_384;

impl NestedLoop<'_> {
    /// [`Self::batched`] for a partitioned table. It may do only the first rows.
    pub(super) async fn batched_in_partitions(
        &mut self,
        of: ScanOf<'_>,
        left: &[Row],
        out: &mut Output,
    ) -> SqlResult<usize> {
        let (run, env) = (self.run, self.env);
        let (pruner, mut scans) = (
            run.pruner(&of.scan.table),
            BTreeMap::<Oid, (LeafScan, Vec<Span>)>::new(),
        );
        let (mut wanted, mut searches) = (Vec::<Vec<(Oid, Span)>>::new(), 0);
        for row in left {
            let (inside, mut own) = (env.inside(Arc::new(row.clone())), Vec::new());
            for leaf in run.remaining(&pruner, of.scan, &inside)?.leaves() {
                let (leaf_scan, all) = match scans.entry(leaf.oid) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        new.insert((LeafScan::new(of.scan, leaf, &env.catalog)?, Vec::new()))
                    }
                };
                for span in spans(&leaf_scan.scan, &inside)? {
                    all.push(span.clone());
                    own.push((leaf.oid, span));
                }
            }
            searches += own.len();
            wanted.push(own);
            if searches >= MAX_SEARCHES {
                break;
            }
        }
        let (inside, mut found, mut bytes) = (env.inside(Arc::default()), BTreeMap::new(), 0);
        for (oid, (leaf, all)) in scans {
            run.reads(env).scan(&leaf.scan, all.len(), 0, 0);
            let of = ScanOf {
                scan: &leaf.scan,
                leaf: Some(&leaf),
                ..of
            };
            let rows = self.read(of, merged(all), &inside).await?;
            bytes += rows.as_ref().map_or(0, |rows| rows.held.bytes());
            let Some(rows) = rows.filter(|_| bytes <= MAX_CHUNK_BYTES) else {
                self.chunk = (wanted.len() / 8).max(1);
                return Ok(0);
            };
            found.insert(oid, rows);
        }
        for (row, spans) in left.iter().zip(&wanted) {
            let mut is_matched = false;
            for (oid, span) in spans {
                let rows = found.get(oid).map_or(&[][..], |found| span.select(&found.rows));
                if !is_matched || self.join.kind.returns_right() {
                    is_matched |= self.pair(row, rows.iter().map(|(_, row)| row), out).await?;
                }
            }
            self.finish(row, is_matched, out).await?;
        }
        Ok(wanted.len())
    }
}
