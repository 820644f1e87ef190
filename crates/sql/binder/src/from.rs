//! FROM: tables, views and subqueries.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Column, Object, Sequence, Table, View};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, ColumnSet, JoinKind, Plan, Query, RowLock};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_ir::system;
use meridian_sql_parser::ast;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::Binder;
use crate::locks::{Inherited, Locks};
use crate::names::Found;
use crate::query::value_of;
use crate::scope::{Range, Scope, ScopeColumn, Visibility};
use crate::xmin::Xmin;

/// Each item of FROM makes the plan one level deeper.
const MAX_RANGES: usize = 1_000;

/// A part of FROM, with the names that it introduces.
pub(crate) struct Source {
    pub(crate) plan: Plan,
    pub(crate) scope: Scope,
    pub(crate) locks: Locks,
}

/// An item of FROM that is not a join.
pub(crate) struct Leaf {
    pub(crate) plan: Plan,
    pub(crate) range: Range,
    pub(crate) locks: Vec<RowLock>,
}

impl Leaf {
    pub(crate) fn new(plan: Plan, range: Range) -> Self {
        Self {
            plan,
            range,
            locks: Vec::new(),
        }
    }
}

impl Binder<'_> {
    /// Adds the items of FROM to the scope, and joins them if there are any.
    pub(crate) fn bind_from(&mut self, items: &[ast::FromItem]) -> SqlResult<(Option<Plan>, Locks)> {
        let (mut plan, mut locks) = (None::<Plan>, Locks::default());
        for item in items {
            let mut source = self.source(item)?;
            source.scope.set_visibility(Visibility::Lateral);
            self.level.scope.append(source.scope)?;
            locks.append(source.locks);
            plan = Some(match plan {
                None => source.plan,
                Some(left) => left.join(JoinKind::Inner, source.plan, None),
            });
        }
        self.level.scope.set_visibility(Visibility::Everywhere);
        Ok((plan, locks))
    }

    pub(crate) fn source(&mut self, item: &ast::FromItem) -> SqlResult<Source> {
        if self.level.ranges.len() >= MAX_RANGES {
            let what = format!("FROM can have at most {MAX_RANGES} items");
            return Err(
                SqlError::new(state::STATEMENT_TOO_COMPLEX, what).hint("Join some of them in a subquery.")
            );
        }
        let (leaf, alias) = match item {
            ast::FromItem::Join(join) => {
                let joined = with_stack(|| self.join(join))?;
                self.mention_from_item(item, &joined.scope);
                return Ok(joined);
            }
            ast::FromItem::Table {
                relation: ast::Relation { name, only },
                alias,
                sample,
            } => {
                let mut leaf =
                    self.relation(name, alias.as_ref().map_or(&name.name, |alias| &alias.name.value))?;
                if *only {
                    leaf.plan = self.without_partitions(leaf.plan, leaf.range.relation);
                }
                if let Some(sample) = sample {
                    leaf.plan = self.sampled(leaf.plan, &leaf.range, sample, name.location)?;
                }
                (leaf, alias)
            }
            ast::FromItem::Subquery {
                lateral,
                query,
                alias,
            } => {
                let lock = self
                    .level
                    .locking
                    .of(alias.as_ref().map_or("", |alias| &alias.name.value));
                let (query, locks) = self.laterally(*lateral, |binder| binder.locked_query(query, lock))?;
                (self.derived_table(query, locks)?, alias)
            }
            ast::FromItem::Function(function) => (self.table_functions(function)?, &function.alias),
        };
        let range = leaf.range.aliased(alias.as_ref(), "table")?;
        let scope = self.introduce(range);
        self.mention_from_item(item, &scope);
        Ok(Source {
            plan: leaf.plan,
            scope,
            locks: Locks::new(leaf.locks),
        })
    }

    /// Runs `work`, which sees the preceding items of FROM if `is_lateral`.
    pub(crate) fn laterally<T>(&mut self, is_lateral: bool, work: impl FnOnce(&mut Self) -> T) -> T {
        let around = std::mem::replace(&mut self.level.is_lateral, is_lateral);
        let result = work(self);
        self.level.is_lateral = around;
        result
    }

    /// ONLY. A partitioned table has no rows of its own, and no other has descendants.
    pub(crate) fn without_partitions(&self, rows: Plan, relation: Option<Oid>) -> Plan {
        let table = relation.and_then(|oid| self.catalog.table(oid));
        rows.filter(
            table
                .filter(|table| table.is_partitioned())
                .map(|_| Expr::boolean(false)),
        )
    }

    /// A query as an item of FROM.
    fn derived_table(&mut self, query: Query, locks: Vec<RowLock>) -> SqlResult<Leaf> {
        let (mut seen, mut copies, mut columns) = (ColumnSet::new(), Vec::new(), Vec::new());
        for mut column in query.columns {
            self.adopt_column(column.id);
            // GROUP BY must tell two columns apart even if they have the same value.
            if !seen.insert(column.id) {
                let value = value_of(&column);
                column.id = self.column_for(&value)?;
                copies.push((column.id, value));
            }
            let value = value_of(&column);
            columns.push(ScopeColumn {
                source: column.source,
                ..ScopeColumn::new(column.name, value)
            });
        }
        Ok(Leaf {
            plan: query.plan.project(copies),
            range: Range::new("", columns),
            locks,
        })
    }

    /// A WITH query, or a relation of the catalog. `shown`: its name in this query.
    fn relation(&mut self, name: &ast::QualifiedName, shown: &str) -> SqlResult<Leaf> {
        if let Some(leaf) = self.cte_reference(name)? {
            self.refuse_lock_of(shown, "a WITH query")?;
            return Ok(leaf);
        }
        if let Some(leaf) = self.transition_table(name) {
            self.refuse_lock_of(shown, "a named tuplestore")?;
            return Ok(leaf);
        }
        let object = match self
            .existing_relation(name)
            .map_err(|error| self.with_cte_hint(error, name))?
        {
            Found::Object(object) => object,
            Found::System(relation) => {
                self.require_readable(relation)?;
                let (ids, range) = self.system_row(relation);
                return Ok(Leaf::new(self.system_plan(relation, ids)?, range));
            }
        };
        let (oid, lock) = (object.oid(), self.level.locking.of(shown));
        self.uses.push(oid);
        self.require_any_column(self.acting_user(), &object, Privilege::Select)?;
        if lock.is_some() {
            self.require_any_column(self.acting_user(), &object, Privilege::Update)?;
        }
        let mut leaf = match &*object {
            Object::Table(table) if table.materialized.is_some() && lock.is_some() => {
                let what = format!("cannot lock rows in materialized view \"{}\"", table.name);
                Err(SqlError::wrong_object(what))
            }
            Object::Table(table) if !table.is_populated() && self.checks == crate::Checks::All => {
                let what = format!("materialized view \"{}\" has not been populated", table.name);
                Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                    .hint("Fill it with REFRESH MATERIALIZED VIEW."))
            }
            Object::Table(table) => {
                let table = Arc::new(table.clone());
                let (ids, range) = self.stored_row(&table);
                let locks = lock
                    .iter()
                    .map(|clause| RowLock {
                        table: table.clone(),
                        key: range.key.clone(),
                        mode: clause.mode,
                        wait: clause.wait,
                    })
                    .collect();
                Ok(Leaf {
                    plan: self.visible_rows(table, ids, lock.is_some())?,
                    range,
                    locks,
                })
            }
            Object::View(view) => self.view(view, lock),
            Object::Sequence(_) if lock.is_some() => {
                let what = format!("cannot lock rows in sequence \"{}\"", name.name);
                Err(SqlError::wrong_object(what))
            }
            Object::Sequence(sequence) => self.sequence_state(sequence),
            Object::Type(_) => {
                let what = format!("\"{}\" is a composite type", name.name);
                Err(SqlError::wrong_object(what))
            }
            Object::Schema(_) | Object::Routine(_) | Object::Enum(_) | Object::Collation(_) => {
                Err(SqlError::undefined_table(&name.name))
            }
        }?;
        self.hide_unreadable(&mut leaf.range, &object, self.acting_user());
        Ok(leaf)
    }

    /// New columns for a row of a table, and the range that names them.
    pub(crate) fn table_row(&mut self, table: &Table) -> (Vec<ColumnId>, Range) {
        let (ids, values) = self.stored_columns(&table.columns);
        (ids, Range::of_table(table, values))
    }

    /// The same for a row that is read from the store, and so has `xmin`.
    pub(crate) fn stored_row(&mut self, table: &Table) -> (Vec<ColumnId>, Range) {
        let (ids, mut range) = self.table_row(table);
        if !table.stands_for_view() {
            range.xmin = Xmin::of(&ids);
        }
        (ids, range)
    }

    /// New columns for those of a table or view, and references to them.
    pub(crate) fn stored_columns(&mut self, columns: &[Column]) -> (Vec<ColumnId>, Vec<Expr>) {
        let new = |column: &Column| {
            let id = self.new_column();
            self.set_column_collation(id, column.collation.as_deref().and_then(Collation::named));
            self.set_column_domain(id, column.domain);
            (id, Expr::var(id, column.ty))
        };
        columns.iter().map(new).unzip()
    }

    /// New columns for a row of a system relation, and the range that names them.
    pub(crate) fn system_row(&mut self, relation: &system::Relation) -> (Vec<ColumnId>, Range) {
        let oid = Oid(relation.oid);
        let (mut ids, mut columns) = (Vec::new(), Vec::new());
        for ((name, ty), number) in relation.columns.iter().zip(1..) {
            let id = self.new_column();
            ids.push(id);
            columns.push(ScopeColumn {
                source: (oid, number),
                ..ScopeColumn::new((*name).to_owned(), Expr::var(id, *ty))
            });
        }
        let range = Range {
            relation: Some(oid),
            has_system_columns: !relation.is_view(),
            xmin: Xmin::Computed(relation.columns),
            ..Range::new(relation.name, columns)
        };
        (ids, range)
    }

    /// A sequence as a table of one row.
    fn sequence_state(&mut self, sequence: &Sequence) -> SqlResult<Leaf> {
        let oid = Expr::constant(Datum::Oid(sequence.oid), Oid::REGCLASS);
        let row = vec![
            self.function("sequence_value", vec![oid.clone()])?,
            // No values are logged ahead of their use.
            Expr::constant(Datum::Int8(0), Oid::INT8),
            self.function("sequence_is_called", vec![oid])?,
        ];
        let (mut values, mut columns) = (Vec::new(), Vec::new());
        for (name, value) in ["last_value", "log_cnt", "is_called"].into_iter().zip(row) {
            let id = self.new_column();
            columns.push(ScopeColumn::new(name.to_owned(), Expr::var(id, value.ty)));
            values.push((id, value));
        }
        let range = Range {
            relation: Some(sequence.oid),
            ..Range::new(&sequence.name, columns)
        };
        Ok(Leaf::new(Plan::one_row().project(values), range))
    }

    pub(crate) fn view(&mut self, view: &View, lock: Option<Inherited>) -> SqlResult<Leaf> {
        let lock = lock.map(Inherited::into_view);
        let (mut query, locks) = self.expanded_view(view, lock)?;
        query.columns.truncate(view.columns.len());
        let mut leaf = self.derived_table(query, locks)?;
        leaf.range = Range::of_view(
            view,
            leaf.range
                .columns
                .into_iter()
                .map(|column| column.value)
                .collect(),
        );
        if view.is_security_barrier() {
            leaf.plan = Plan::Barrier(Box::new(leaf.plan));
        }
        Ok(leaf)
    }

    /// The query of a view. A definition needs only its columns, and expands it once, because views
    /// that each read the one before twice would take exponential time.
    fn expanded_view(&mut self, view: &View, lock: Option<Inherited>) -> SqlResult<(Query, Vec<RowLock>)> {
        let known = self.definitions.view_columns.as_ref().filter(|_| lock.is_none());
        if let Some(mut columns) = known.and_then(|known| known.get(&view.oid)).cloned() {
            for column in &mut columns {
                column.id = self.column_like(column.id);
            }
            let plan = Plan::Values(Vec::new(), columns.iter().map(|column| column.id).collect());
            return Ok((Query { plan, columns }, Vec::new()));
        }
        let (query, locks) = self.in_view(view, |binder, query| binder.locked_query(query, lock))?;
        if let Some(known) = &mut self.definitions.view_columns {
            known.insert(view.oid, query.columns.clone());
        }
        Ok((query, locks))
    }

    /// Binds the query of a view as a statement.
    pub fn view_query(&mut self, view: &View) -> SqlResult<Query> {
        self.in_view(view, Self::query)
    }

    /// Runs `work` on the query of a view, which sees nothing of the statement that uses it.
    pub(crate) fn in_view<T>(
        &mut self,
        view: &View,
        work: impl FnOnce(&mut Self, &ast::Query) -> SqlResult<T>,
    ) -> SqlResult<T> {
        if self.open_views.contains(&view.oid) {
            return Err(circular_view(view));
        }
        self.open_views.push(view.oid);
        let result = self.isolated(Some(self.user_within(view)), |binder| {
            binder.with_view_query(view, work)
        });
        self.open_views.pop();
        result
    }
}

pub(crate) fn circular_view(view: &View) -> SqlError {
    let what = format!(
        "infinite recursion detected in rules for relation \"{}\"",
        view.name
    );
    SqlError::new(state::INVALID_OBJECT_DEFINITION, what)
}
