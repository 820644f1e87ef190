//! Lowering: turns a logical plan into a physical one, and column ids into positions.

mod barrier;
pub(crate) mod condition_order;
mod expr;
mod filter;
mod join;
mod layout;
mod lookup;
mod modify;
mod padding;
mod partitions;
mod sort;
mod system;
mod write_mode;

use std::collections::BTreeMap;

use meridian_sql_ir::collated::unmarked_mut;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{self, ColumnId, CteId, Plan as Logical, Relation, visit_deep};
use meridian_sql_ir::plan::{
    Bound, Estimate, FunctionCall, FunctionScan, Grouping, Plan, WindowCall, WriteMode,
};
use meridian_sql_types::SqlResult;
use meridian_sql_types::stack::with_stack;

use self::layout::Lowered;
use crate::cost;
use crate::estimate::Estimator;
use crate::ordering::Wanted;

pub(crate) fn statement(relation: Relation, estimator: &Estimator<'_>) -> SqlResult<Plan> {
    let needs_snapshot = modify::reads_after_writing(&relation.plan);
    let mut lowering = Lowering::new(estimator);
    lowering.write_mode = write_mode::choose(&relation.plan, &estimator.env.catalog);
    let plan = lowering.relation(relation)?;
    Ok(if needs_snapshot {
        Plan::Snapshot(Box::new(plan))
    } else {
        plan
    })
}

pub(crate) fn standalone(mut expr: Expr, estimator: &Estimator<'_>) -> SqlResult<Expr> {
    Lowering::new(estimator).expr(&mut expr, &[])?;
    Ok(expr)
}

struct Lowering<'a> {
    estimator: &'a Estimator<'a>,
    /// The enclosing rows, the nearest one last, as the executor will have them.
    outer: Vec<OuterRow>,
    /// The columns that the operators above the current one use.
    live: Vec<ColumnId>,
    /// The innermost enclosing row that each WITH query and working table depends on.
    ctes: BTreeMap<CteId, Option<usize>>,
    is_in_cte: bool,
    /// The columns of rows to change whose values nothing uses.
    unread: Vec<ColumnId>,
    /// How many join trees enclose the current operator.
    join_depth: usize,
    write_mode: WriteMode,
    /// The conditions above the barriers around the current operator that scans may use.
    offers: Vec<barrier::Offer>,
    /// The latest column that lowering has added. They are counted down.
    last_column: ColumnId,
}

struct OuterRow {
    columns: Vec<ColumnId>,
    /// How often it has been referred to.
    references: usize,
}

impl<'a> Lowering<'a> {
    fn new(estimator: &'a Estimator<'a>) -> Self {
        Self {
            estimator,
            outer: Vec::new(),
            live: Vec::new(),
            ctes: BTreeMap::new(),
            is_in_cte: false,
            unread: Vec::new(),
            join_depth: 0,
            write_mode: WriteMode::Chunks,
            offers: Vec::new(),
            last_column: ColumnId(u32::MAX),
        }
    }

    /// A plan with exactly the columns of the relation.
    fn relation(&mut self, relation: Relation) -> SqlResult<Plan> {
        self.first_rows(relation, &Wanted::default())
    }

    /// The same for a reader that may stop early.
    fn first_rows(&mut self, relation: Relation, wanted: &Wanted) -> SqlResult<Plan> {
        let above = self.live.len();
        self.live.extend(&relation.columns);
        let lowered = self.wanted(relation.plan, wanted)?;
        self.live.truncate(above);
        lowered.arrange(&relation.columns)
    }

    /// A plan that has at least the live columns.
    fn plan(&mut self, plan: Logical) -> SqlResult<Lowered> {
        self.wanted(plan, &Wanted::default())
    }

    /// The same, made for what is wanted of it.
    fn wanted(&mut self, plan: Logical, wanted: &Wanted) -> SqlResult<Lowered> {
        let above = self.live.len();
        self.use_columns(&plan);
        let lowered = with_stack(|| self.operator(plan, above, wanted));
        self.live.truncate(above);
        lowered
    }

    /// Makes the columns live that an operator uses.
    fn use_columns(&mut self, plan: &Logical) {
        plan.exprs(&mut |expr| visit_deep(expr, &mut |node| self.live.extend(node.as_var())));
    }

    /// `above`: how many of the live columns are used above the operator rather than by it.
    fn operator(&mut self, mut plan: Logical, above: usize, wanted: &Wanted) -> SqlResult<Lowered> {
        padding::trim_keys(&mut plan);
        let groups = match &plan {
            Logical::Aggregate(_) => self.estimator.estimate(&plan).rows,
            _ => 0.0,
        };
        let input = self.only_input(&mut plan, wanted)?;
        Ok(match plan {
            Logical::Values(rows, columns) => Lowered::new(Plan::Values(rows), columns),
            Logical::Scan(..) => self.filter(plan, Vec::new(), above, wanted)?,
            Logical::System(relation, columns) => self.system(relation, columns, &mut Vec::new())?.0,
            Logical::Input(columns) => Lowered::new(Plan::Input, columns),
            Logical::Cte(id, columns) => {
                let level = self.ctes.get(&id).copied().flatten();
                if let Some(row) = level.and_then(|level| self.outer.get_mut(level)) {
                    row.references += 1;
                }
                Lowered::new(Plan::Cte(id, columns.len()), columns)
            }
            Logical::Functions(calls, ordinality) => self.functions(calls, ordinality)?,
            Logical::ProjectSet(_, calls) => {
                let (scan, columns) = function_scan(calls, None);
                Lowered::new(
                    Plan::ProjectSet(Box::new(input.plan), scan),
                    [input.columns, columns].concat(),
                )
            }
            Logical::Project(_, columns) => input.project(self.live_above(above), columns),
            Logical::Filter(input, condition) => self.filter(*input, condition.conjuncts(), above, wanted)?,
            Logical::Join(_) => self.join(plan, wanted)?,
            Logical::Aggregate(grouping) => aggregate(input, *grouping, groups),
            Logical::Window(_, calls) => window(input, calls),
            Logical::Sort(input, keys) => self.sort(*input, keys, wanted)?,
            Logical::Distinct(_, mut keys) => input
                .precompute(&mut keys)
                .wrap(|input| Plan::Distinct(input, keys)),
            Logical::Limit(input, clause) => self.limit(*input, clause, true)?,
            // Predicate pushdown is done, so the barrier is no longer needed.
            Logical::Barrier(_) => input,
            Logical::Lock(_, locks) => input.wrap(|input| Plan::Lock(input, locks)),
            Logical::Set(set) => {
                let inputs = set
                    .inputs
                    .into_iter()
                    .map(|input| self.relation(input))
                    .collect::<SqlResult<_>>()?;
                Lowered::new(
                    Plan::Set {
                        operation: set.operation,
                        all: set.all,
                        forms: padding::forms(&set.types, set.collated),
                        inputs,
                    },
                    set.columns,
                )
            }
            Logical::With(cte, body) => self.with(*cte, *body, wanted)?,
            Logical::Recursive(recursive) => self.recursive(*recursive)?,
            Logical::Modify(modify) => self.modify(*modify, above)?,
        })
    }

    /// For an operator whose expressions are all over one input or none: lowers both. Other
    /// operators are left as they are.
    fn only_input(&mut self, plan: &mut Logical, wanted: &Wanted) -> SqlResult<Lowered> {
        let none = Lowered::new(Plan::Values(Vec::new()), Vec::new());
        let input = match plan {
            Logical::Values(..) => none,
            // It keeps all rows in memory.
            Logical::Window(input, _) => self.plan(input.take())?.narrow(&self.live),
            Logical::Project(input, columns) => {
                self.wanted(input.take(), &sort::below_projection(wanted, columns))?
            }
            Logical::Distinct(input, _) | Logical::Barrier(input) => {
                self.wanted(input.take(), &wanted.below(1.0))?
            }
            Logical::Lock(input, _) => self.locked(input.take())?,
            Logical::ProjectSet(input, _) => self.plan(input.take())?,
            Logical::Aggregate(aggregate) => self.grouped_input(aggregate, wanted)?,
            _ => return Ok(none),
        };
        let mut result = Ok(());
        plan.exprs_mut(&mut |expr| {
            if result.is_ok() {
                result = self.expr(expr, &input.columns);
            }
        });
        result.map(|()| input)
    }

    /// Functions in FROM. As in PostgreSQL, each runs again only for a new row that its own
    /// arguments refer to.
    fn functions(&mut self, calls: Vec<FunctionCall>, ordinality: Option<ColumnId>) -> SqlResult<Lowered> {
        let (mut scan, columns) = function_scan(calls, ordinality);
        for FunctionCall { call, .. } in &mut scan.calls {
            let ((), depends_on) = self.tracked(|this| this.expr(call, &[]))?;
            let outlasts_run = depends_on != self.outer.len().checked_sub(1);
            // Other calls have no effects and repeat their results, so they need no memory.
            let is_noticed =
                call.any(&mut |node| node.is_volatile_node() || matches!(node.kind, Kind::Routine { .. }));
            scan.caches
                .push((outlasts_run && is_noticed).then(|| expr::cache_key(depends_on)));
        }
        Ok(Lowered::new(Plan::Function(scan), columns))
    }

    /// The input of a locking clause. With SKIP LOCKED, more rows are read than its LIMIT returns.
    fn locked(&mut self, mut input: Logical) -> SqlResult<Lowered> {
        let above = self.live.len();
        self.use_columns(&input);
        padding::trim_keys(&mut input);
        let lowered = match input {
            Logical::Limit(input, clause) => self.limit(*input, clause, false),
            input => self.plan(input),
        };
        self.live.truncate(above);
        lowered
    }

    fn live_above(&self, above: usize) -> &[ColumnId] {
        self.live.get(..above).unwrap_or_default()
    }

    /// Lowers something that runs inside a row with these columns.
    fn inside<T>(&mut self, columns: &[ColumnId], lower: impl FnOnce(&mut Self) -> T) -> T {
        self.outer.push(OuterRow {
            columns: columns.to_vec(),
            references: 0,
        });
        let lowered = lower(self);
        self.outer.pop();
        lowered
    }

    /// Lowers something, and finds the innermost enclosing row that it refers to.
    fn tracked<T>(&mut self, lower: impl FnOnce(&mut Self) -> SqlResult<T>) -> SqlResult<(T, Option<usize>)> {
        let before: Vec<usize> = self.outer.iter().map(|row| row.references).collect();
        let lowered = lower(self)?;
        Ok((
            lowered,
            self.outer
                .iter()
                .zip(before)
                .rposition(|(row, before)| row.references > before),
        ))
    }

    fn with(&mut self, cte: logical::Cte, body: Logical, wanted: &Wanted) -> SqlResult<Lowered> {
        self.estimator.define(&cte);
        let was_in_cte = std::mem::replace(&mut self.is_in_cte, true);
        let (query, depends_on) = self.tracked(|this| this.relation(cte.query))?;
        self.is_in_cte = was_in_cte;
        self.ctes.insert(cte.id, depends_on);
        Ok(self.wanted(body, wanted)?.wrap(|body| Plan::With {
            id: cte.id,
            query: Box::new(query),
            body,
        }))
    }

    fn recursive(&mut self, recursive: logical::Recursive) -> SqlResult<Lowered> {
        let logical::Recursive {
            working_table: id,
            first,
            step,
            all,
            columns,
            types,
            collated,
        } = recursive;
        let first = Box::new(self.relation(first)?);
        self.ctes.insert(id, Some(self.outer.len()));
        let step = Box::new(self.inside(&[], |this| this.relation(step))?);
        Ok(Lowered::new(
            Plan::Recursive {
                id,
                forms: padding::forms(&types, collated),
                first,
                step,
                all,
            },
            columns,
        ))
    }
}

fn function_scan(calls: Vec<FunctionCall>, ordinality: Option<ColumnId>) -> (FunctionScan, Vec<ColumnId>) {
    let columns = calls
        .iter()
        .flat_map(|call| &call.columns)
        .copied()
        .chain(ordinality)
        .collect();
    (
        FunctionScan {
            calls,
            caches: Vec::new(),
            with_ordinality: ordinality.is_some(),
        },
        columns,
    )
}

fn aggregate(input: Lowered, aggregate: logical::Aggregate, groups: f64) -> Lowered {
    let (mut columns, mut keys): (Vec<_>, Vec<_>) = aggregate.keys.into_iter().unzip();
    let mut input = input.precompute(keys.iter_mut().map(unmarked_mut));
    let mut aggregates = Vec::new();
    for (id, mut call) in aggregate.aggregates {
        let args = call
            .args
            .iter_mut()
            .map(unmarked_mut)
            .chain(call.order.iter_mut().map(|key| &mut key.expr));
        input = input.precompute_filtered(args.collect(), call.filter.as_mut());
        columns.push(id);
        aggregates.push(call);
    }
    columns.extend(aggregate.groupings.iter().map(|(id, _)| *id));
    let groupings = aggregate.groupings.into_iter().map(|(_, keys)| keys).collect();
    let read = cost::estimate(&input.plan);
    let grouping = Grouping {
        input: input.plan,
        keys,
        sets: aggregate.sets,
        aggregates,
        groupings,
        estimate: Estimate {
            rows: groups,
            cost: read.cost + read.rows * cost::BUILD,
        },
    };
    Lowered::new(Plan::Aggregate(Box::new(grouping)), columns)
}

fn window(mut input: Lowered, calls: Vec<(ColumnId, WindowCall)>) -> Lowered {
    let (ids, mut calls): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
    for call in &mut calls {
        let offsets = [&mut call.frame.start, &mut call.frame.end]
            .into_iter()
            .filter_map(|bound| match bound {
                Bound::Preceding(offset) | Bound::Following(offset) => Some(offset),
                Bound::Start | Bound::Current | Bound::End => None,
            });
        let order = call.order.iter_mut().map(|key| &mut key.expr);
        input = input.precompute(call.partition.iter_mut().chain(order).chain(offsets));
        input = input.precompute_filtered(call.args.iter_mut().collect(), call.filter.as_mut());
    }
    input.columns.extend(ids);
    input.wrap(|input| Plan::Window(input, calls))
}
