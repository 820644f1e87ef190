//! The Grace hash join, for a build side that does not fit into memory.
//!
//! Both inputs are partitioned by the hashes of their keys, and each pair of partitions is joined,
//! or repartitioned. If skew defeats that, because most rows have one key, the build side is loaded
//! one hash table at a time, and the probe side is read once for each.

use std::sync::Arc;

use meridian_sql_ir::expr::Expr;
use meridian_sql_types::{Datum, SqlResult};

use super::table::Table;
use super::{HashJoin, Matches, keeps_lone_left, keeps_lone_right};
use crate::pace;
use crate::sort::{Order, Sorter};
use crate::spill::{Partitions, Tape};
use crate::stream::Cursor;
use crate::tables::{eval_into, hash_key};

/// Left and right rows that can only match each other.
struct Partition {
    left: Arc<Tape>,
    right: Arc<Tape>,
    /// How often its rows were partitioned.
    depth: u64,
    /// Whether it has nearly all right rows of the partition that it came from.
    is_skewed: bool,
}

/// One input while it is partitioned.
struct Side<'a> {
    partitions: Partitions,
    keys: Vec<&'a Expr>,
    keeps_lone: bool,
    count: i64,
}

impl<'a> HashJoin<'a> {
    /// `table`: the first right rows.
    pub(super) async fn run_spilled(
        mut self,
        table: Table<'_>,
        left: Cursor<'_>,
        right: Cursor<'_>,
    ) -> SqlResult<()> {
        if self.join.keeps_order {
            let order = Order::ascending([self.columns.len()]);
            self.sorter = Some(Box::new(Sorter::new(self.spill, order, None)));
        }
        let mut waiting = self.divide(table, left, right, 0).await?;
        while let Some(partition) = waiting.pop() {
            let mut right = Cursor::new(partition.right.clone().rows());
            let left = Cursor::new(partition.left.clone().rows());
            let table = Table::load(self.join, &mut right, self.spill, self.env).await?;
            if right.is_at_end().await? {
                self.probe(table, left, None).await?;
            } else if partition.is_skewed {
                self.probe_repeatedly(table, &partition.left, right).await?;
            } else {
                waiting.extend(self.divide(table, left, right, partition.depth).await?);
            }
        }
        match self.sorter {
            Some(sorter) => self.out.forward(sorter.finish(self.columns.len())).await,
            None => Ok(()),
        }
    }

    async fn divide(
        &mut self,
        table: Table<'_>,
        mut left: Cursor<'_>,
        mut right: Cursor<'_>,
        depth: u64,
    ) -> SqlResult<Vec<Partition>> {
        let (join, spill) = (self.join, self.spill);
        let new_side = |keys, keeps_lone| Side {
            partitions: Partitions::new(spill, depth),
            keys,
            keeps_lone,
            count: 0,
        };
        let (left_keys, right_keys) = join.keys.iter().map(|(left, right)| (left, right)).unzip();
        let mut side = new_side(right_keys, keeps_lone_right(join.kind));
        for position in 0..table.len() {
            self.spill_row(&mut side, table.row(position), false).await?;
        }
        table.discard().await;
        while let Some(row) = right.next().await? {
            self.spill_row(&mut side, &row, false).await?;
        }
        let rights = side.partitions.finish().await?;
        let mut side = new_side(left_keys, keeps_lone_left(join.kind));
        while let Some(row) = left.next().await? {
            self.spill_row(&mut side, &row, depth == 0 && join.keeps_order)
                .await?;
        }
        let all: usize = rights.iter().map(|tape| tape.len()).sum();
        let pairs = side.partitions.finish().await?.into_iter().zip(rights);
        let needed = pairs.filter(|(left, right)| match (left.len(), right.len()) {
            (0, 0) => false,
            (0, _) => keeps_lone_right(join.kind),
            (_, 0) => keeps_lone_left(join.kind),
            _ => true,
        });
        let partitions = needed.map(|(left, right)| Partition {
            is_skewed: right.len() >= all - all / 8,
            left,
            right,
            depth: depth + 1,
        });
        Ok(partitions.collect())
    }

    async fn spill_row(&mut self, side: &mut Side<'a>, row: &[Datum], is_numbered: bool) -> SqlResult<()> {
        side.count += 1;
        pace(1).await;
        eval_into(&mut self.key, side.keys.iter().copied(), row, self.env)?;
        let hash = match self.key.iter().any(Datum::is_null) {
            false => hash_key(&self.key),
            // It matches nothing, so any partition will do.
            true if side.keeps_lone => side.count.cast_unsigned(),
            true => return Ok(()),
        };
        let number = is_numbered.then_some(Datum::Int8(side.count));
        if side.partitions.push(hash, row.iter().chain(&number))? {
            self.spill.flush().await?;
        }
        Ok(())
    }

    async fn probe_repeatedly(
        &mut self,
        mut table: Table<'a>,
        left: &Arc<Tape>,
        mut right: Cursor<'_>,
    ) -> SqlResult<()> {
        let kind = self.join.kind;
        let remembered = if keeps_lone_left(kind) || !kind.returns_right() {
            left.len()
        } else {
            0
        };
        let mut held = self.spill.hold();
        held.set(remembered)?;
        let mut matches = Matches {
            by_position: vec![false; remembered],
            is_last_table: false,
        };
        loop {
            matches.is_last_table = right.is_at_end().await?;
            self.probe(table, Cursor::new(left.clone().rows()), Some(&mut matches))
                .await?;
            if matches.is_last_table {
                return Ok(());
            }
            table = Table::load(self.join, &mut right, self.spill, self.env).await?;
        }
    }
}
