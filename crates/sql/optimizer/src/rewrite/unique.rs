//! Unique keys and functional dependencies: which columns identify the rows of a plan.

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{Aggregate, ColumnId, ColumnSet, Join, JoinKind, Plan, free_columns};
use meridian_sql_ir::plan::has_uneven_padding;

use super::conditions::{column_of, equalities, is_fixed, is_repeatable};
use super::nulls::add_rejected;

/// How many operators a proof may visit. One over joins can try an input twice.
const MAX_STEPS: usize = 100;

/// What is known of two rows that are to be proven the same.
#[derive(Clone, Default)]
struct Known {
    /// They are equal in these columns, or both NULL.
    equal: ColumnSet,
    not_null: ColumnSet,
}

impl Known {
    fn of_keys<'a>(keys: impl IntoIterator<Item = &'a Expr>) -> Self {
        Self {
            equal: keys.into_iter().filter_map(column_of).collect(),
            not_null: ColumnSet::new(),
        }
    }

    /// Adds a condition that both rows meet. `is_shared`: whether an operand has one value in both.
    fn with(&self, condition: Option<&Expr>, is_shared: &dyn Fn(&Expr) -> bool) -> Self {
        let mut known = self.clone();
        if let Some(condition) = condition {
            add_rejected(condition, &mut known.not_null);
            let pairs = equalities(condition).filter(|(_, value)| is_shared(value));
            known.equal.extend(pairs.filter_map(|(key, _)| column_of(key)));
        }
        known
    }

    /// Adds that two rows of one input of a join match the same row of the other.
    fn with_match(&self, join: &Join, input: &Plan) -> Self {
        let own = input.columns();
        self.with(join.condition.as_ref(), &|value| {
            is_repeatable(value) && free_columns(value).is_disjoint(&own)
        })
    }

    fn covers_key_of(&self, table: &Table, ids: &[ColumnId]) -> bool {
        let mut indexes = table
            .indexes
            .iter()
            .filter(|index| index.is_unique && index.has_all_rows());
        indexes.any(|index| {
            index.columns.iter().all(|key| {
                let mut columns = table.columns.iter().zip(ids);
                columns
                    .find(|(column, _)| column.id == key.column)
                    .is_some_and(|(column, id)| {
                        let excludes_nulls =
                            column.not_null || index.nulls_not_distinct || self.not_null.contains(id);
                        self.equal.contains(id) && excludes_nulls && !has_uneven_padding(column.ty)
                    })
            })
        })
    }
}

/// Whether there is one group for each value of all keys, as without grouping sets.
pub(super) fn is_plain_grouping(aggregate: &Aggregate) -> bool {
    matches!(aggregate.sets.as_slice(), [set] if (0..aggregate.keys.len()).all(|key| set.contains(&key)))
}

/// Whether no two rows are equal in these keys, among which NULL equals NULL.
pub(super) fn is_unique_on<'a>(plan: &Plan, keys: impl IntoIterator<Item = &'a Expr>) -> bool {
    Proof { steps: 0 }.is_unique(plan, &Known::of_keys(keys))
}

/// Whether each left row of a join matches at most one right row.
pub(crate) fn matches_once(join: &Join) -> bool {
    Proof { steps: 0 }.is_unique(&join.right, &Known::default().with_match(join, &join.right))
}

struct Proof {
    steps: usize,
}

impl Proof {
    fn is_unique(&mut self, plan: &Plan, known: &Known) -> bool {
        self.steps += 1;
        let is_known = |id: &ColumnId| known.equal.contains(id);
        match plan {
            _ if self.steps > MAX_STEPS => false,
            Plan::Scan(table, ids) => known.covers_key_of(table, ids),
            Plan::Filter(input, condition) => self.is_unique(input, &known.with(Some(condition), &is_fixed)),
            Plan::Distinct(input, keys) => {
                keys.iter()
                    .all(|key| column_of(key).as_ref().is_some_and(is_known))
                    || self.is_unique(input, known)
            }
            Plan::Aggregate(aggregate) => {
                is_plain_grouping(aggregate) && aggregate.keys.iter().all(|(id, _)| is_known(id))
            }
            Plan::Set(set) => !set.all && set.columns.iter().all(is_known),
            Plan::Join(join) => self.is_join_unique(join, known),
            Plan::Project(input, _)
            | Plan::Sort(input, _)
            | Plan::Limit(input, _)
            | Plan::Window(input, _)
            | Plan::Barrier(input) => self.is_unique(input, known),
            _ => false,
        }
    }

    fn is_join_unique(&mut self, join: &Join, known: &Known) -> bool {
        let Join {
            kind, left, right, ..
        } = join;
        match kind {
            JoinKind::Semi | JoinKind::Anti => self.is_unique(left, known),
            JoinKind::Inner if self.is_unique(right, known) && right.free_columns().is_empty() => {
                self.is_unique(left, &known.with_match(join, left))
            }
            JoinKind::Inner | JoinKind::Left => {
                self.is_unique(right, &known.with_match(join, right)) && self.is_unique(left, known)
            }
            _ => false,
        }
    }
}

/// Removes the keys of GROUP BY that nothing uses, and that are functionally dependent on other
/// keys of their table.
pub(crate) fn drop_dependent_keys(aggregate: &mut Aggregate, used: &ColumnSet) {
    if !is_plain_grouping(aggregate) || !aggregate.groupings.is_empty() {
        return;
    }
    let mut position = 0;
    while let Some((id, key)) = aggregate.keys.get(position) {
        let is_dependent = |column| {
            let others = aggregate.keys.iter().filter(|(other, _)| other != id);
            determines(
                &aggregate.input,
                &Known::of_keys(others.map(|(_, key)| key)),
                column,
            )
        };
        if !used.contains(id) && column_of(key).is_some_and(is_dependent) {
            aggregate.keys.remove(position);
        } else {
            position += 1;
        }
    }
    aggregate.sets = vec![(0..aggregate.keys.len()).collect()];
}

fn determines(plan: &Plan, known: &Known, column: ColumnId) -> bool {
    let mut found = false;
    match plan {
        // A key with NULLs would not tell a stored row from one that an outer join adds.
        Plan::Scan(table, ids) if ids.contains(&column) => {
            let columns = table.columns.iter().zip(ids);
            let not_null = columns.filter(|(column, id)| column.not_null && known.equal.contains(id));
            let known = Known {
                equal: not_null.map(|(_, id)| *id).collect(),
                not_null: ColumnSet::new(),
            };
            found = known.covers_key_of(table, ids);
        }
        Plan::Filter(..) | Plan::Project(..) | Plan::Join(_) => {
            plan.for_each_input(&mut |input| found = found || determines(input, known, column));
        }
        _ => {}
    }
    found
}
