//! Query levels, and the columns that they define.
//!
//! Aggregates, window functions and set-returning functions are computed by operators of their
//! own. So a call is collected in its query level, and the expression refers to its result.

use std::sync::Arc;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{AggregateCall, ColumnId, WindowCall, free_columns};
use meridian_sql_parser::ast::{self, Location};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use crate::collation::Derivation;
use crate::locks::Locking;
use crate::scope::{Entry, Range, Scope, Visibility};
use crate::set_functions::{LATERAL_HINT, is_volatile};
use crate::with::CommonTable;
use crate::{Binder, Clause};

/// Each FROM item, WITH query and window function can make a plan one level higher, and plans are
/// dropped by recursion.
const MAX_HEIGHT: usize = 3_200;

fn too_high() -> SqlError {
    let what =
        format!("nested queries can have at most {MAX_HEIGHT} FROM items, WITH queries and window functions");
    SqlError::new(state::STATEMENT_TOO_COMPLEX, what).hint("Put some of the results into temporary tables.")
}

/// The state of a query, or of INSERT, UPDATE or DELETE, while it is bound.
#[derive(Default)]
pub(crate) struct Level {
    pub(crate) scope: Scope,
    /// All its ranges so far, for hints and functional dependencies.
    pub(crate) ranges: Vec<Arc<Range>>,
    /// The clause that is being bound.
    pub(crate) clause: Clause,
    /// Whether a LATERAL item of its FROM is being bound.
    pub(crate) is_lateral: bool,
    /// Whether the enclosing levels are invisible, as they are for a view.
    is_isolated: bool,
    pub(crate) ctes: Vec<CommonTable>,
    /// Whether its FROM names the recursive query that it is a part of.
    pub(crate) reads_working_table: bool,
    pub(crate) locking: Locking,
    pub(crate) aggregates: Vec<(ColumnId, AggregateCall)>,
    /// The calls of GROUPING, with their arguments.
    pub(crate) groupings: Vec<(ColumnId, Vec<Expr>)>,
    pub(crate) windows: Vec<(ColumnId, WindowCall)>,
    /// A call comes after those in its arguments.
    pub(crate) set_functions: Vec<(ColumnId, Expr)>,
    /// The WINDOW clause.
    pub(crate) named_windows: Vec<ast::NamedWindow>,
    /// The keys of those windows, which count even if no call uses them.
    pub(crate) window_keys: Vec<Expr>,
    /// Where its columns are named outside of aggregates, for the errors of GROUP BY.
    pub(crate) references: Vec<(ColumnId, Location)>,
}

impl Level {
    /// The ranges that names can find at present.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        let entries = self.scope.entries.iter();
        entries.filter(|entry| self.is_lateral || entry.visibility == Visibility::Everywhere)
    }
}

/// What computes a column, as far as the rules for nesting calls care.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    #[default]
    Input,
    Aggregate,
    Window,
    SetFunction,
}

/// What the binder knows about a column.
#[derive(Clone, Copy, Default)]
pub(crate) struct ColumnInfo {
    /// The query level that has it, from 0 for the outermost.
    pub(crate) level: usize,
    pub(crate) origin: Origin,
    /// Where the call stands whose result it is.
    pub(crate) location: Location,
    pub(crate) collation: Option<Collation>,
    /// The domain, or the array of one, that its values were declared with.
    pub(crate) domain: Option<Oid>,
    /// Whether a select list says COLLATE, which still counts in a set operation.
    pub(crate) has_explicit_collation: bool,
}

impl Binder<'_> {
    fn level_at(&mut self, index: usize) -> &mut Level {
        self.outer.get_mut(index).unwrap_or(&mut self.level)
    }

    /// The levels in which names are looked up, the innermost first.
    pub(crate) fn visible_levels(&self) -> impl Iterator<Item = &Level> {
        let all = std::iter::once(&self.level).chain(self.outer.iter().rev());
        all.take_while(|level| !level.is_isolated)
    }

    /// Runs `work` in a new query level.
    pub(crate) fn in_level<T>(&mut self, work: impl FnOnce(&mut Self) -> SqlResult<T>) -> SqlResult<T> {
        self.outer.push(std::mem::take(&mut self.level));
        let beside = std::mem::take(&mut self.height);
        let result = self.nested(work);
        let height = self.height + self.level.ranges.len() + self.level.ctes.len() + self.level.windows.len();
        self.height = height.max(beside);
        self.level = self.outer.pop().unwrap_or_default();
        let bound = result?;
        if height > MAX_HEIGHT {
            return Err(too_high());
        }
        self.refuse_unreadable(self.unreadable).map(|()| bound)
    }

    /// Runs `work` for the expressions of a clause.
    pub fn in_clause<T>(&mut self, clause: Clause, work: impl FnOnce(&mut Self) -> T) -> T {
        let around = std::mem::replace(&mut self.level.clause, clause);
        let result = work(self);
        self.level.clause = around;
        result
    }

    /// Runs `work`, whose query levels see nothing of the statement. It can use the privileges of
    /// another user.
    pub(crate) fn isolated<T>(
        &mut self,
        owner: Option<String>,
        work: impl FnOnce(&mut Self) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let owner = owner.map(|owner| self.view_owner.replace(owner));
        let was_isolated = std::mem::replace(&mut self.level.is_isolated, true);
        let result = work(self);
        self.level.is_isolated = was_isolated;
        if let Some(owner) = owner {
            self.view_owner = owner;
        }
        result
    }

    /// Runs `work` for expressions that see only the row of a table, or nothing. They refer to its
    /// columns by position.
    pub fn with_table_row<T>(
        &mut self,
        table: Option<&Table>,
        clause: Clause,
        work: impl FnOnce(&mut Self) -> SqlResult<T>,
    ) -> SqlResult<T> {
        self.isolated(None, |binder| {
            binder.in_level(|binder| {
                if let Some(table) = table {
                    binder.describe_table_row(table);
                    let columns = table.columns.iter().enumerate();
                    let values = columns.map(|(position, column)| Expr::column(position, column.ty));
                    binder.level.scope = binder.introduce(Range::of_table(table, values.collect()));
                }
                binder.in_clause(clause, work)
            })
        })
    }

    /// The scope of a new range of this level.
    pub(crate) fn introduce(&mut self, mut range: Range) -> Scope {
        range.id = self.definitions.new_range();
        let scope = Scope::of(range);
        self.level.ranges.extend(scope.ranges().cloned());
        scope
    }

    /// A new column of this level.
    pub fn new_column(&mut self) -> ColumnId {
        self.new_result(self.outer.len(), Origin::Input, Location::NONE)
    }

    pub(crate) fn new_result(&mut self, level: usize, origin: Origin, location: Location) -> ColumnId {
        tick(32);
        let id = ColumnId(u32::try_from(self.columns.len()).unwrap_or(u32::MAX));
        self.columns.push(ColumnInfo {
            level,
            origin,
            location,
            ..ColumnInfo::default()
        });
        id
    }

    /// A new column of this level that holds the value of an expression.
    pub(crate) fn column_for(&mut self, value: &Expr) -> SqlResult<ColumnId> {
        let id = self.new_column();
        let derivation = self.properties(value).collation;
        self.require_agreement(derivation)?;
        if let (Derivation::Implicit(collation) | Derivation::Explicit(collation), Some(info)) =
            (derivation, self.columns.last_mut())
        {
            info.collation = Some(collation).filter(|collation| *collation != Collation::DEFAULT);
            info.has_explicit_collation = matches!(derivation, Derivation::Explicit(_));
        }
        self.describe_column(id, value);
        self.set_column_domain(id, self.domain_of(value));
        Ok(id)
    }

    /// A new column with the collation, domain and other properties of this one.
    pub(crate) fn column_like(&mut self, original: ColumnId) -> ColumnId {
        let id = self.new_column();
        self.columns[id.0 as usize] = self.column_info(original);
        if let Some(properties) = self.exprs.columns.get(&original).cloned() {
            self.exprs.columns.insert(id, properties);
        }
        id
    }

    /// Makes the result of a subquery a column of this level.
    pub(crate) fn adopt_column(&mut self, id: ColumnId) {
        if let Some(properties) = self.exprs.columns.get_mut(&id) {
            properties.collation = properties.collation.implicit();
        }
        if let Some(info) = self.columns.get_mut(id.0 as usize) {
            info.level = self.outer.len();
            info.origin = Origin::Input;
            info.has_explicit_collation = false;
        }
    }

    pub(crate) fn column_info(&self, id: ColumnId) -> ColumnInfo {
        self.columns.get(id.0 as usize).copied().unwrap_or_default()
    }

    /// Whether a column belongs to this level, and not to an enclosing one.
    pub(crate) fn is_local(&self, id: ColumnId) -> bool {
        self.column_info(id).level == self.outer.len()
    }

    /// The collation of a column, if it has another than the default.
    pub fn column_collation(&self, id: ColumnId) -> Option<Collation> {
        self.column_info(id).collation
    }

    pub(crate) fn set_column_collation(&mut self, id: ColumnId, collation: Option<Collation>) {
        if let Some(info) = self.columns.get_mut(id.0 as usize) {
            info.collation = collation;
        }
    }

    pub(crate) fn set_column_domain(&mut self, id: ColumnId, domain: Option<Oid>) {
        if let Some(info) = self.columns.get_mut(id.0 as usize) {
            info.domain = domain;
        }
    }

    /// Remembers where a column is named.
    pub(crate) fn note_reference(&mut self, column: &Expr, location: Location) {
        self.note_unreadable(column);
        if let Kind::Var(id) = column.kind {
            let level = self.level_at(self.column_info(id).level);
            if level.clause.allows_aggregates() {
                level.references.push((id, location));
            }
        }
    }

    /// Where an expression calls an aggregate, window or set-returning function of this level.
    pub(crate) fn call_in(&self, expr: &Expr, origin: Origin) -> Option<Location> {
        let local = free_columns(expr).into_iter().filter(|id| self.is_local(*id));
        let found = local
            .map(|id| self.column_info(id))
            .find(|info| info.origin == origin);
        found.map(|info| info.location)
    }

    /// Collects the call of an aggregate, and returns its result.
    pub(crate) fn add_aggregate(
        &mut self,
        call: AggregateCall,
        ty: Type,
        location: Location,
    ) -> SqlResult<Expr> {
        let order = call.order.iter().map(|key| &key.expr);
        let inputs: Vec<&Expr> = call.args.iter().chain(order).chain(&call.filter).collect();
        let index = self.aggregate_level(&inputs, "aggregate functions", location)?;
        let is_shared = self.shares_call(&inputs);
        let mut known = self.level_at(index).aggregates.iter();
        if let Some((id, _)) = known.find(|(_, known)| is_shared && *known == call) {
            return Ok(Expr::var(*id, ty));
        }
        let id = self.new_result(index, Origin::Aggregate, location);
        self.level_at(index).aggregates.push((id, call));
        Ok(Expr::var(id, ty))
    }

    /// Collects a call of GROUPING, and returns its result.
    pub(crate) fn add_grouping(&mut self, args: Vec<Expr>, location: Location) -> SqlResult<Expr> {
        let index =
            self.aggregate_level(&args.iter().collect::<Vec<_>>(), "grouping operations", location)?;
        if let Some((id, _)) = self
            .level_at(index)
            .groupings
            .iter()
            .find(|(_, known)| *known == args)
        {
            return Ok(Expr::var(*id, Oid::INT4));
        }
        let id = self.new_result(index, Origin::Aggregate, location);
        self.level_at(index).groupings.push((id, args));
        Ok(Expr::var(id, Oid::INT4))
    }

    /// An aggregate belongs to the innermost query whose columns it uses.
    fn aggregate_level(&mut self, inputs: &[&Expr], kind: &str, location: Location) -> SqlResult<usize> {
        let used = inputs.iter().flat_map(|input| free_columns(input));
        let used: Vec<ColumnInfo> = used.map(|id| self.column_info(id)).collect();
        let mut index = used
            .iter()
            .map(|info| info.level)
            .max()
            .unwrap_or(self.outer.len());
        if self.is_lenient() {
            // Stored queries keep their meaning, and they aggregated where the call stands.
            index = self.outer.len();
        }
        for info in used.iter().filter(|info| info.level == index) {
            let refused = |code, what| {
                self.error_at(
                    code,
                    format!("aggregate function calls cannot {what}"),
                    info.location,
                )
            };
            return Err(match info.origin {
                Origin::Input => continue,
                Origin::Aggregate => refused(state::GROUPING_ERROR, "be nested"),
                Origin::Window => refused(state::GROUPING_ERROR, "contain window function calls"),
                Origin::SetFunction => refused(
                    state::FEATURE_NOT_SUPPORTED,
                    "contain set-returning function calls",
                )
                .hint(LATERAL_HINT),
            });
        }
        if let Some(cte) = self.nested_cte_in(inputs, index) {
            let what = "outer-level aggregate cannot use a nested CTE";
            return Err(self
                .error_at(state::FEATURE_NOT_SUPPORTED, what, location)
                .detail(format!("CTE \"{cte}\" is below the aggregate's semantic level.")));
        }
        let level = self.level_at(index);
        while level
            .references
            .last()
            .is_some_and(|(_, named)| named.0 > location.0)
        {
            level.references.pop();
        }
        if !level.clause.allows_aggregates() {
            let what = format!("{kind} are not allowed in {}", level.clause.name());
            return Err(self.error_at(state::GROUPING_ERROR, what, location));
        }
        Ok(index)
    }

    /// Collects the call of a window function, and returns its result.
    pub(crate) fn add_window(&mut self, call: WindowCall, ty: Type, location: Location) -> SqlResult<Expr> {
        for arg in &call.args {
            if let Some(inner) = self.call_in(arg, Origin::SetFunction) {
                let what = "window function calls cannot contain set-returning function calls";
                return Err(self
                    .error_at(state::FEATURE_NOT_SUPPORTED, what, inner)
                    .hint(LATERAL_HINT));
            }
            if let Some(inner) = self.call_in(arg, Origin::Window) {
                return Err(self.error_at(
                    state::WINDOWING_ERROR,
                    "window function calls cannot be nested",
                    inner,
                ));
            }
        }
        let is_shared = self.shares_call(&call.args.iter().collect::<Vec<_>>());
        if let Some((id, _)) = self
            .level
            .windows
            .iter()
            .find(|(_, known)| is_shared && *known == call)
        {
            return Ok(Expr::var(*id, ty));
        }
        let id = self.new_result(self.outer.len(), Origin::Window, location);
        self.level.windows.push((id, call));
        Ok(Expr::var(id, ty))
    }

    /// Whether a call may use the result of an equal one. A volatile call does so only in the
    /// clauses that refer to items of the select list by repeating them.
    pub(crate) fn shares_call(&self, inputs: &[&Expr]) -> bool {
        matches!(
            self.level.clause,
            Clause::OrderBy | Clause::GroupBy | Clause::DistinctOn
        ) || !inputs.iter().any(|input| is_volatile(input))
    }
}
