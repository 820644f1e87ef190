//! Proves from the constraints of a leaf that its rows fit their bounds, so that none is read.
//!
//! The proof needs no check of the rows at the commit. The leaf gets a new revision in any case, so
//! the statement conflicts with one that drops such a constraint.

use std::ops::Range;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::catalog::partition::{Bound, BoundValue, RangeValue};
use meridian_sql_types::{Datum, SqlResult};

use super::possible_keys::{Cell, Edge, Mark, NOT_NULL, intersection};
use crate::Ddl;

/// Consecutive keys, in the order of rows. An end has a mark for each part, and then `Min` if it is
/// before the key that these make, or `Max` if it is after it.
type Stretch = Range<Vec<Mark>>;

impl Ddl<'_> {
    /// Whether the rows of a leaf are known to belong to this partition, which it is or lies below,
    /// and to all above that.
    pub(super) fn is_known_within(&self, leaf: &Table, partition: &Table) -> SqlResult<bool> {
        let mut below = partition;
        for parent in self.catalog.ancestors(partition) {
            let is_known = match below.bound() {
                Some(Bound::Default) => {
                    self.is_known_outside(leaf, parent, &self.catalog.partitions(parent.oid))?
                }
                Some(Bound::List(_) | Bound::Range { .. }) => {
                    let own = self.stretches(parent, &[below])?;
                    let cells = self.possible_keys(leaf, parent)?;
                    // No range has a key with a NULL.
                    let may_be_null = |cell: &Cell| cell.iter().any(|span| span.end > NOT_NULL.end);
                    !(has_range(below) && cells.iter().any(may_be_null))
                        && cells.iter().all(|cell| contain(&own, &extent(cell)))
                }
                Some(Bound::Hash { .. }) | None => false,
            };
            if !is_known {
                return Ok(false);
            }
            below = parent;
        }
        Ok(true)
    }

    /// Whether no row of a leaf can belong to these list or range partitions of its ancestor.
    pub(super) fn is_known_outside(
        &self,
        leaf: &Table,
        parent: &Table,
        others: &[&Table],
    ) -> SqlResult<bool> {
        let (taken, mut cells) = (self.stretches(parent, others)?, self.possible_keys(leaf, parent)?);
        if others.iter().copied().any(has_range) {
            let without_nulls = |cell: &Cell| intersection(cell, &vec![NOT_NULL; cell.len()]);
            cells = cells.iter().filter_map(without_nulls).collect();
        }
        Ok(!cells.iter().any(|cell| overlap(&taken, &extent(cell))))
    }

    /// The keys that some partitions take, in their order. A default partition has none.
    fn stretches(&self, parent: &Table, partitions: &[&Table]) -> SqlResult<Vec<Stretch>> {
        let first = parent.partition_key.iter().flat_map(|key| &key.parts).next();
        let null = first
            .map(|part| part.encode(&Datum::Null, self.context))
            .transpose()?;
        let listed = |value: &BoundValue| {
            let mark = match Some(&value.key) == null.as_ref() {
                true => Mark::Null,
                false => Mark::Value(value.key.clone()),
            };
            vec![mark.clone(), Mark::Min]..vec![mark, Mark::Max]
        };
        let mut all = Vec::new();
        for bound in partitions.iter().filter_map(|partition| partition.bound()) {
            match bound {
                Bound::List(values) => all.extend(values.iter().map(&listed)),
                Bound::Range { from, to } => all.push(range_end(from)..range_end(to)),
                Bound::Default | Bound::Hash { .. } => {}
            }
        }
        all.sort_by(|a, b| a.start.cmp(&b.start));
        Ok(all)
    }
}

fn has_range(partition: &Table) -> bool {
    matches!(partition.bound(), Some(Bound::Range { .. }))
}

fn range_end(values: &[RangeValue]) -> Vec<Mark> {
    let marks = values.iter().map(|value| match value {
        RangeValue::Min => Mark::Min,
        RangeValue::Value(value) => Mark::Value(value.key.clone()),
        RangeValue::Max => Mark::Max,
    });
    let is_after = values.last() == Some(&RangeValue::Max);
    marks.chain([side(is_after)]).collect()
}

fn side(is_after: bool) -> Mark {
    if is_after { Mark::Max } else { Mark::Min }
}

/// A stretch that has all keys of a cell.
fn extent(cell: &Cell) -> Stretch {
    // After an edge that leaves out its mark, the later parts do not matter.
    let end = |edges: Vec<&Edge>, is_upper: bool| {
        let open = edges.iter().position(|(_, is_after)| *is_after != is_upper);
        let counted = edges.iter().take(open.map_or(edges.len(), |at| at + 1));
        let mut marks = Vec::from_iter(counted.map(|(mark, _)| mark.clone()));
        marks.resize(edges.len() + 1, side(is_upper == open.is_none()));
        marks
    };
    let starts = cell.iter().map(|span| &span.start).collect();
    let ends = cell.iter().map(|span| &span.end).collect();
    end(starts, false)..end(ends, true)
}

/// The first of some sorted, disjoint stretches that ends after the start of another.
fn first_reaching<'a>(sorted: &'a [Stretch], other: &Stretch) -> Option<&'a Stretch> {
    sorted.get(sorted.partition_point(|known| known.end <= other.start))
}

fn contain(sorted: &[Stretch], other: &Stretch) -> bool {
    first_reaching(sorted, other).is_some_and(|found| found.start <= other.start && other.end <= found.end)
}

fn overlap(sorted: &[Stretch], other: &Stretch) -> bool {
    first_reaching(sorted, other).is_some_and(|found| found.start < other.end)
}
