//! Partition pruning: which partitions of a table can have rows with certain values of its key.

use meridian_sql_types::{Context, Datum, SqlResult};

use super::bound::{Bound, MAX, VALUE};
use super::{KeyPart, PartitionKey, Strategy};
use crate::catalog::{Catalog, Table};

/// Lists for several parts of a key multiply. They are used together up to so many combinations.
const MAX_COMBINATIONS: usize = 10_000;

/// What is known of the values of one part of a key.
#[derive(Clone, Debug, Default)]
pub struct Allowed {
    /// They are among these, of which one may be NULL.
    pub among: Option<Vec<Datum>>,
    /// Values that they exceed in the part's order, and whether they may equal each. None is NULL.
    pub lower: Vec<(Datum, bool)>,
    /// Likewise, values that they stay below.
    pub upper: Vec<(Datum, bool)>,
    /// They are not NULL.
    pub is_not_null: bool,
}

impl Allowed {
    fn may_be_null(&self) -> bool {
        let is_listed = |values: &Vec<Datum>| values.iter().any(Datum::is_null);
        !self.is_not_null
            && self.lower.is_empty()
            && self.upper.is_empty()
            && self.among.as_ref().is_none_or(is_listed)
    }

    /// The points under a prefix that are within its limits: the first one, and one after the last.
    fn interval(&self, part: &KeyPart, prefix: &[u8], context: &Context) -> SqlResult<(Vec<u8>, Vec<u8>)> {
        let (mut from, mut to) = ([prefix, &[VALUE]].concat(), [prefix, &[MAX]].concat());
        let edge = |value: &Datum, is_after: bool| -> SqlResult<Vec<u8>> {
            let mut edge = [prefix, &[VALUE], &part.encode(value, context)?].concat();
            edge.extend(is_after.then_some(MAX));
            Ok(edge)
        };
        for (value, is_included) in &self.lower {
            from = from.max(edge(value, !is_included)?);
        }
        for (value, is_included) in &self.upper {
            to = to.min(edge(value, *is_included)?);
        }
        Ok((from, to))
    }
}

/// The combinations of the values of the first parts, as long as each has a list.
fn combinations(allowed: &[Allowed]) -> Vec<Vec<Datum>> {
    let mut all = vec![Vec::new()];
    for values in allowed.iter().map_while(|part| part.among.as_ref()) {
        if all.len() > 1 && all.len().saturating_mul(values.len()) > MAX_COMBINATIONS {
            break;
        }
        let extended = |known: &Vec<Datum>| {
            Vec::from_iter(
                values
                    .iter()
                    .map(|value| [known, std::slice::from_ref(value)].concat()),
            )
        };
        all = all.iter().flat_map(extended).collect();
    }
    all
}

impl Catalog {
    /// At least the partitions of a table that have rows with such values, one for each part of its
    /// key. They come in any order, perhaps repeatedly. `None`: nothing can be left out.
    pub fn prune(
        &self,
        parent: &Table,
        allowed: &[Allowed],
        context: &Context,
    ) -> SqlResult<Option<Vec<&Table>>> {
        let (Some(key), Some(first)) = (&parent.partition_key, allowed.first()) else {
            return Ok(None);
        };
        let mut found = Vec::new();
        for values in combinations(allowed) {
            match key.strategy {
                _ if values.len() == key.parts.len() => {
                    found.extend(self.partition_for(parent, &values, context)?)
                }
                Strategy::Hash => return Ok(None),
                _ if values.is_empty() && first.may_be_null() => return Ok(None),
                Strategy::List => {
                    let Some(part) = key.parts.first() else { continue };
                    let (from, to) = first.interval(part, &[], context)?;
                    let is_before_end = |table: &&Table| {
                        let slots = table.bound().map(Bound::slots).unwrap_or_default();
                        slots.iter().any(|slot| from <= *slot && *slot < to)
                    };
                    let between = self.partitions_between(parent.oid, from.clone(), to.clone());
                    found.extend(between.into_iter().filter(is_before_end));
                    found.extend(self.default_partition(parent.oid).filter(|_| from < to));
                }
                Strategy::Range => self.add_ranges((parent, key), &values, allowed, context, &mut found)?,
            }
        }
        Ok(Some(found))
    }

    /// Adds the range partitions for rows whose key begins with these values, which are not all.
    fn add_ranges<'a>(
        &'a self,
        (parent, key): (&Table, &PartitionKey),
        values: &[Datum],
        allowed: &[Allowed],
        context: &Context,
        found: &mut Vec<&'a Table>,
    ) -> SqlResult<()> {
        let (default, rest) = (self.default_partition(parent.oid), &allowed[values.len()..]);
        let (Some(part), Some(next), false) = (
            key.parts.get(values.len()),
            rest.first(),
            values.iter().any(Datum::is_null),
        ) else {
            found.extend(default);
            return Ok(());
        };
        let mut prefix = Vec::new();
        for (part, value) in key.parts.iter().zip(values) {
            prefix.push(VALUE);
            prefix.extend(part.encode(value, context)?);
        }
        let (mut from, to) = next.interval(part, &prefix, context)?;
        if from >= to {
            return Ok(());
        }
        // A point has a value for the next part too, so it lies above a MINVALUE there.
        from.extend((rest.len() > 1 && from.len() > prefix.len() + 1).then_some(VALUE));
        let within = self.partitions_within(parent.oid, &from, &to);
        let mut covered = from;
        for (start, end) in within.iter().filter_map(|table| table.bound()?.ends()) {
            if start <= covered {
                covered = end;
            }
        }
        found.extend(within);
        found.extend(default.filter(|_| covered < to || rest.iter().any(Allowed::may_be_null)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::Oid;

    use super::super::{BoundValue, PartitionOf, RangeValue};
    use super::*;
    use crate::catalog::{IndexColumn, Object, PUBLIC};

    const PARENT: Oid = Oid(20_000);

    fn part() -> KeyPart {
        KeyPart {
            key: IndexColumn::new(1),
            ordered_by: None,
            converted: Vec::new(),
        }
    }

    /// 0 is MINVALUE, and 9 is MAXVALUE.
    fn end(numbers: [i32; 2]) -> Vec<RangeValue> {
        let value = |number| match number {
            0 => RangeValue::Min,
            9 => RangeValue::Max,
            _ => RangeValue::Value(BoundValue {
                value: Vec::new(),
                key: part().encode(&Datum::Int4(number), &Context::default()).unwrap(),
            }),
        };
        numbers.map(value).into()
    }

    /// Ranges of a key with two parts. They leave a gap, and the default partition is the last.
    fn catalog() -> Catalog {
        let ends = [
            ([0, 0], [2, 0]),
            ([2, 0], [2, 3]),
            ([2, 3], [3, 9]),
            ([4, 2], [9, 9]),
        ];
        let ranges = ends.map(|(from, to)| Bound::Range {
            from: end(from),
            to: end(to),
        });
        let table = |oid: u32| Table::new(Oid(oid), PUBLIC, oid.to_string(), String::new());
        let partitions = ranges
            .into_iter()
            .chain([Bound::Default])
            .zip(1..)
            .map(|(bound, number)| Table {
                partition_of: Some(Box::new(PartitionOf {
                    parent: PARENT,
                    bound,
                    revision: 0,
                })),
                ..table(PARENT.0 + number)
            });
        let parent = Table {
            partition_key: Some(Box::new(PartitionKey {
                strategy: Strategy::Range,
                parts: vec![part(), part()],
                revision: 0,
            })),
            ..table(PARENT.0)
        };
        Catalog::new(1, partitions.chain([parent]).map(Object::Table))
    }

    /// Each kind of knowledge about a value, with the values from 1 to 5 and NULL that it admits.
    fn cases() -> Vec<(Allowed, Vec<Datum>)> {
        let numbers =
            |is_kept: &dyn Fn(i32) -> bool| Vec::from_iter((1..6).filter(|n| is_kept(*n)).map(Datum::Int4));
        let among = |values: Vec<Datum>| {
            (
                Allowed {
                    among: Some(values.clone()),
                    ..Allowed::default()
                },
                values,
            )
        };
        let mut all = vec![
            (
                Allowed::default(),
                [numbers(&|_| true), vec![Datum::Null]].concat(),
            ),
            among(vec![Datum::Null]),
        ];
        for limit in 1..6 {
            all.push(among(vec![Datum::Int4(limit)]));
            for is_included in [false, true] {
                let limits = vec![(Datum::Int4(limit), is_included)];
                let is_at = |n| n == limit && is_included;
                all.push((
                    Allowed {
                        lower: limits.clone(),
                        ..Allowed::default()
                    },
                    numbers(&|n| n > limit || is_at(n)),
                ));
                all.push((
                    Allowed {
                        upper: limits,
                        ..Allowed::default()
                    },
                    numbers(&|n| n < limit || is_at(n)),
                ));
            }
        }
        all
    }

    fn pruned(catalog: &Catalog, allowed: &[Allowed]) -> Option<Vec<u32>> {
        let found = catalog.prune(catalog.table(PARENT).unwrap(), allowed, &Context::default());
        Some(
            found
                .unwrap()?
                .iter()
                .map(|table| table.oid.0 - PARENT.0)
                .collect(),
        )
    }

    #[test]
    fn pruning_keeps_the_partition_of_every_allowed_row() {
        let (catalog, context) = (catalog(), Context::default());
        let parent = catalog.table(PARENT).unwrap();
        for (first, xs) in cases() {
            for (second, ys) in cases() {
                let allowed = [first.clone(), second];
                let Some(kept) = pruned(&catalog, &allowed) else {
                    continue;
                };
                for row in xs
                    .iter()
                    .flat_map(|x| ys.iter().map(move |y| [x.clone(), y.clone()]))
                {
                    let home = catalog.partition_for(parent, &row, &context).unwrap().unwrap();
                    assert!(kept.contains(&(home.oid.0 - PARENT.0)), "{row:?} for {allowed:?}");
                }
            }
        }
    }

    #[test]
    fn the_default_partition_remains_only_for_gaps_and_nulls() {
        let (catalog, any) = (catalog(), Allowed::default());
        let equal = |number| Allowed {
            among: Some(vec![Datum::Int4(number)]),
            ..any.clone()
        };
        let present = Allowed {
            is_not_null: true,
            ..any.clone()
        };
        assert_eq!(pruned(&catalog, &[equal(2), present.clone()]), Some(vec![2, 3]));
        assert_eq!(pruned(&catalog, &[equal(2), any.clone()]), Some(vec![2, 3, 5]));
        assert_eq!(pruned(&catalog, &[equal(4), present]), Some(vec![4, 5]));
        assert_eq!(pruned(&catalog, &[any.clone(), equal(1)]), None);
    }
}
