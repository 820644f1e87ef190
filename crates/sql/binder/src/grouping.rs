//! Grouping: expressions over the rows of the input become expressions over the groups.

mod sets;

use std::collections::BTreeMap;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{Aggregate, ColumnId, ColumnSet, Plan, visit_deep, visit_deep_mut};
use meridian_sql_types::error::state;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{SqlError, SqlResult};

pub(crate) use sets::GroupBy;
use sets::GroupingSet;

use crate::Binder;
use crate::scope::{Range, is_column};
use crate::select_list::Item;

/// The keys of the groups.
struct Groups {
    keys: Vec<(ColumnId, Expr)>,
    sets: Vec<GroupingSet>,
    /// The columns of the rows that are grouped.
    input: ColumnSet,
    /// The other columns that were met above the grouping.
    used: ColumnSet,
}

impl Groups {
    fn position(&self, expr: &Expr) -> Option<usize> {
        self.keys.iter().position(|(_, key)| key == expr)
    }

    fn column(&self, expr: &Expr) -> Option<ColumnId> {
        self.keys.iter().find(|(_, key)| key == expr).map(|(id, _)| *id)
    }

    fn is_in_all_sets(&self, expr: &Expr) -> bool {
        self.position(expr)
            .is_some_and(|key| self.sets.iter().all(|set| set.contains(&key)))
    }
}

impl Binder<'_> {
    /// Adds the grouping and HAVING, and rewrites all that is computed after them.
    pub(crate) fn grouped(
        &mut self,
        plan: Plan,
        group_by: GroupBy,
        items: &mut [Item],
        mut having: Option<Expr>,
    ) -> SqlResult<Plan> {
        let mut groups = Groups {
            keys: Vec::new(),
            sets: group_by.sets,
            input: self.exprs.xmins.columns_of(&plan),
            used: ColumnSet::new(),
        };
        for position in group_by.keys {
            let key = &mut items[position].expr;
            let (id, ty) = (self.column_for(key)?, key.ty);
            groups.keys.push((id, std::mem::replace(key, Expr::var(id, ty))));
        }
        let groupings = self.grouping_calls(&groups)?;
        // A call within a key can also be needed by itself, and then runs again for the groups.
        let mut set_functions = self.level.set_functions.clone();
        let input = self.expand_sets(plan, &mut groups.keys.iter().map(|(_, key)| key));
        let mut windows = std::mem::take(&mut self.level.windows);
        let in_windows = windows.iter_mut().flat_map(|(_, call)| {
            let order = call.order.iter_mut().map(|key| &mut key.expr);
            call.args
                .iter_mut()
                .chain(&mut call.filter)
                .chain(&mut call.partition)
                .chain(order)
        });
        for expr in items
            .iter_mut()
            .map(|item| &mut item.expr)
            .chain(in_windows)
            .chain(&mut having)
        {
            self.regroup(expr, &mut groups)?;
        }
        for (id, call) in set_functions.iter_mut().rev() {
            if groups.used.contains(id) {
                self.regroup(call, &mut groups)?;
            }
        }
        self.level.windows = windows;
        self.level.set_functions = set_functions;
        let aggregates = std::mem::take(&mut self.level.aggregates);
        if let Some((id, _)) = aggregates
            .first()
            .filter(|_| self.level.reads_working_table && !self.is_lenient())
        {
            let what = "aggregate functions are not allowed in a recursive query's recursive term";
            return Err(self.error_at(state::INVALID_RECURSION, what, self.column_info(*id).location));
        }
        // Without keys and aggregates, the result does not depend on the input.
        let input = if groups.keys.is_empty() && aggregates.is_empty() {
            Plan::one_row()
        } else {
            input
        };
        let sets = groups.sets.into_iter().map(Vec::from_iter).collect();
        let keys = groups.keys.into_iter();
        let keys = keys.map(|(id, key)| Ok((id, self.marked_key(key)?)));
        let aggregate = Aggregate {
            input,
            keys: keys.collect::<SqlResult<_>>()?,
            sets,
            aggregates,
            groupings,
        };
        Ok(Plan::Aggregate(Box::new(aggregate)).filter(having))
    }

    /// The keys that each call of GROUPING names.
    fn grouping_calls(&self, groups: &Groups) -> SqlResult<Vec<(ColumnId, Vec<usize>)>> {
        let mut calls = Vec::new();
        for (id, args) in &self.level.groupings {
            let Some(keys) = args.iter().map(|arg| groups.position(arg)).collect() else {
                let what = "arguments to GROUPING must be grouping expressions of the associated query level";
                return Err(self.error_at(state::GROUPING_ERROR, what, self.column_info(*id).location));
            };
            calls.push((*id, keys));
        }
        Ok(calls)
    }

    fn regroup(&mut self, expr: &mut Expr, groups: &mut Groups) -> SqlResult<()> {
        // A constant keeps its value in the sets that lack an equal key.
        if let Some(id) = groups
            .column(expr)
            .filter(|_| !matches!(expr.kind, Kind::Const(_)))
        {
            expr.kind = Kind::Var(id);
            return Ok(());
        }
        for child in expr.children_mut() {
            with_stack(|| self.regroup(child, groups))?;
        }
        match expr.kind {
            Kind::Var(id) if groups.input.contains(&id) => {
                expr.kind = Kind::Var(
                    self.dependent_key(id, expr, groups)?
                        .ok_or_else(|| self.ungrouped(id, false))?,
                );
            }
            Kind::Var(id) => groups.used.extend([id]),
            Kind::Subquery(_) => self.regroup_subquery(expr, groups)?,
            _ => {}
        }
        Ok(())
    }

    /// Within a subquery only columns are recognized as keys, and no other expressions.
    fn regroup_subquery(&mut self, subquery: &mut Expr, groups: &mut Groups) -> SqlResult<()> {
        let mut references = BTreeMap::new();
        visit_deep(subquery, &mut |part| {
            if let Kind::Var(id) = part.kind
                && groups.input.contains(&id)
            {
                references.insert(id, part.clone());
            }
        });
        let mut keys = BTreeMap::new();
        for (id, column) in references {
            keys.insert(
                id,
                self.dependent_key(id, &column, groups)?
                    .ok_or_else(|| self.ungrouped(id, true))?,
            );
        }
        visit_deep_mut(subquery, &mut |part| {
            if let Kind::Var(id) = &mut part.kind
                && let Some(key) = keys.get(id)
            {
                *id = *key;
            }
        });
        Ok(())
    }

    /// The key that holds a column of the input. A column that is functionally dependent on the
    /// keys becomes one, which splits no group.
    fn dependent_key(
        &mut self,
        id: ColumnId,
        column: &Expr,
        groups: &mut Groups,
    ) -> SqlResult<Option<ColumnId>> {
        if let Some((key, _)) = groups.keys.iter().find(|(_, key)| is_column(key, id)) {
            return Ok(Some(*key));
        }
        if !self.is_determined(id, groups) {
            return Ok(None);
        }
        let key = self.column_for(column)?;
        for set in &mut groups.sets {
            set.insert(groups.keys.len());
        }
        groups.keys.push((key, column.clone()));
        Ok(Some(key))
    }

    /// Whether every grouping set has the primary key of the column's table.
    fn is_determined(&self, id: ColumnId, groups: &Groups) -> bool {
        let Some(range) = self.range_with(id) else {
            return false;
        };
        let table = match self.is_lenient() {
            // Stored queries may rely on a key that a subquery passes on.
            true => range
                .columns
                .iter()
                .find(|column| is_column(&column.value, id))
                .map(|column| column.source.0),
            false => None,
        };
        let Some(table) = table.or(range.relation).and_then(|oid| self.catalog.table(oid)) else {
            return range.has_system_columns
                && range
                    .columns
                    .iter()
                    .any(|column| column.name == "oid" && groups.is_in_all_sets(&column.value));
        };
        let Some(primary) = table.primary_key().filter(|primary| !primary.is_deferrable) else {
            return false;
        };
        let is_determined = primary.columns.iter().all(|part| {
            let source = (table.oid, i16::try_from(part.column).unwrap_or_default());
            range
                .columns
                .iter()
                .any(|column| column.source == source && groups.is_in_all_sets(&column.value))
        });
        if is_determined {
            self.mention_key(primary.oid);
        }
        is_determined
    }

    fn range_with(&self, id: ColumnId) -> Option<&Range> {
        let has_it = |range: &&Range| {
            let mut values = range
                .columns
                .iter()
                .map(|column| &column.value)
                .chain(&range.key)
                .chain(&range.marker);
            values.any(|value| is_column(value, id)) || self.exprs.xmins.column(range) == Some(id)
        };
        self.level
            .ranges
            .iter()
            .chain(self.level.scope.ranges())
            .map(|range| &**range)
            .find(has_it)
    }

    fn ungrouped(&self, id: ColumnId, is_in_subquery: bool) -> SqlError {
        let name = self.range_with(id).map_or_else(String::new, |range| {
            let column = range.columns.iter().find(|column| is_column(&column.value, id));
            let other = match self.exprs.xmins.column(range) == Some(id) {
                true => "xmin",
                false => "*",
            };
            format!("{}.{}", range.name, column.map_or(other, |column| &column.name))
        });
        let what = match is_in_subquery {
            true => format!("subquery uses ungrouped column \"{name}\" from outer query"),
            false => format!(
                "column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate function"
            ),
        };
        let reference = self.level.references.iter().find(|(named, _)| *named == id);
        self.error_at(
            state::GROUPING_ERROR,
            what,
            reference.map(|(_, location)| *location).unwrap_or_default(),
        )
    }
}
