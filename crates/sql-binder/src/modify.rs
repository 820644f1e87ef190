//! INSERT, UPDATE and DELETE.

use std::sync::Arc;

use sqlparser::ast::{
    self, ConflictTarget, FromTable, InsertOverriding, OnConflictAction, OnInsert, SelectItem, SetExpr,
    Statement, TableFactor, TableObject, TableWithJoins, UpdateTableFromKind,
};

use super::assignments::{given, part_assignment};
use super::from::{Source, table_scope};
use super::names::object_name;
use super::{Binder, Clause, Scope, ident};
use meridian_sql_ir::catalog::{Column, Identity, Table};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::plan::{
    Join, JoinKind, Modify, OnConflict, Operation, Plan, Query, QueryColumn, SetOperation, TableRules,
    TableScan,
};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{SqlError, SqlResult};

impl Binder<'_> {
    /// Binds a statement that writes a table. Without RETURNING, the query has no columns.
    pub fn modify(&mut self, statement: &Statement) -> SqlResult<Query> {
        match statement {
            Statement::Insert(insert) => self.insert(insert),
            Statement::Update(update) => self.update(update),
            Statement::Delete(delete) => self.delete(delete),
            other => Err(SqlError::unsupported(other)),
        }
    }

    fn insert(&mut self, insert: &ast::Insert) -> SqlResult<Query> {
        let TableObject::TableName(name) = &insert.table else {
            return Err(SqlError::unsupported("INSERT into a function or a query"));
        };
        let table = self.table(name)?;
        self.require(table.oid, Privilege::Insert)?;
        let shown = insert
            .table_alias
            .as_ref()
            .map_or_else(|| table.name.clone(), |alias| ident(&alias.alias));
        let mut targets = Vec::new();
        for column in &insert.columns {
            let place = self.place(&table, &object_name(column).1);
            let place = place.map_err(|error| self.at(error, column))?;
            if targets.contains(&place) {
                let what = format!("column \"{}\" specified more than once", object_name(column).1);
                return Err(self.at(SqlError::new(state::DUPLICATE_COLUMN, what), column));
            }
            targets.push(place);
        }
        let all: Vec<usize> = table
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| !column.is_hidden)
            .map(|(place, _)| place)
            .collect();
        let is_listed = !targets.is_empty();
        let targets = if is_listed { targets } else { all };
        let mut assigned = if insert.source.is_some() {
            targets.clone()
        } else {
            Vec::new()
        };
        let input = match &insert.source {
            None => self.completed(Plan::one_row(), &table, &[])?,
            Some(source) => match default_rows(source) {
                Some(values) => {
                    self.rows_with_defaults(values, &table, &targets, insert.overriding.as_ref())?
                }
                None => {
                    let mut query = self.open_query(source)?;
                    if query.columns.len() > targets.len() {
                        let what = "INSERT has more expressions than target columns";
                        let error = SqlError::new(state::SYNTAX_ERROR, what);
                        return Err(self.at_item(error, source, targets.len()));
                    }
                    if is_listed && query.columns.len() < targets.len() {
                        let what = "INSERT has more target columns than expressions";
                        let error = SqlError::new(state::SYNTAX_ERROR, what);
                        return Err(match insert.columns.get(query.columns.len()) {
                            Some(column) => self.at(error, column),
                            None => error,
                        });
                    }
                    assigned.truncate(query.columns.len());
                    let mut given = Vec::new();
                    for (place, target) in targets.iter().take(query.columns.len()).enumerate() {
                        let Some(column) = table.columns.get(*target) else {
                            continue;
                        };
                        // OVERRIDING USER VALUE ignores the values for identity columns.
                        if column.identity.is_some()
                            && matches!(insert.overriding, Some(InsertOverriding::User))
                        {
                            given.push(usize::MAX);
                            continue;
                        }
                        check_target(column, insert.overriding.as_ref())?;
                        self.assigned(&mut query, place, column)
                            .map_err(|error| self.at_item(error, source, place))?;
                        given.push(*target);
                    }
                    self.completed(query.plan, &table, &given)?
                }
            },
        };
        let conflict = match &insert.on {
            None => None,
            Some(OnInsert::OnConflict(conflict)) => Some(self.on_conflict(conflict, &table, &shown)?),
            Some(_) => {
                return Err(SqlError::new(
                    state::SYNTAX_ERROR,
                    "syntax error at or near \"DUPLICATE\"",
                ));
            }
        };
        let scope = table_scope(&table, &shown);
        self.modified(
            table,
            Operation::Insert { input, conflict },
            assigned,
            scope,
            insert.returning.as_deref(),
        )
    }

    /// Converts a column of the source to the type of the table's column.
    fn assigned(&mut self, query: &mut Query, place: usize, column: &Column) -> SqlResult<()> {
        let from = query.columns.get(place).map(|column| column.ty.oid);
        self.convert(query, place, Some(column.ty), CastContext::Assignment)
            .map_err(|error| match from {
                Some(from) if error.code == state::CANNOT_COERCE => self.wrong_type(column, from),
                _ => error,
            })
    }

    /// Adds the position of an expression of VALUES or of a select list.
    fn at_item(&self, error: SqlError, source: &ast::Query, place: usize) -> SqlError {
        let item = match &*source.body {
            SetExpr::Values(values) => values.rows.first().and_then(|row| row.content.get(place)),
            SetExpr::Select(select) => match select.projection.get(place) {
                Some(SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) => Some(expr),
                _ => None,
            },
            _ => None,
        };
        match item {
            Some(item) => self.at(error, item),
            None => error,
        }
    }

    fn wrong_type(&self, column: &Column, from: meridian_sql_types::Oid) -> SqlError {
        let (to, from) = (self.type_name(column.ty.oid), self.type_name(from));
        let what = format!(
            "column \"{}\" is of type {to} but expression is of type {from}",
            column.name
        );
        SqlError::new(state::DATATYPE_MISMATCH, what).hint("You will need to rewrite or cast the expression.")
    }

    /// A value for a column.
    pub(super) fn value_for(&mut self, value: Expr, column: &Column) -> SqlResult<Expr> {
        let from = value.ty.oid;
        self.coerce(value, column.ty, CastContext::Assignment)
            .map_err(|error| match error.code {
                state::CANNOT_COERCE => self.wrong_type(column, from),
                _ => error,
            })
    }

    /// Rows of VALUES in which DEFAULT stands for some values.
    fn rows_with_defaults(
        &mut self,
        values: &ast::Values,
        table: &Arc<Table>,
        targets: &[usize],
        overriding: Option<&InsertOverriding>,
    ) -> SqlResult<Plan> {
        let mut inputs = Vec::new();
        for row in &values.rows {
            if row.content.len() > targets.len() {
                let what = "INSERT has more expressions than target columns";
                return Err(SqlError::new(state::SYNTAX_ERROR, what));
            }
            let mut clause = Clause::plain("VALUES");
            let mut exprs = Vec::new();
            for (place, column) in table.columns.iter().enumerate() {
                let given = targets
                    .iter()
                    .position(|target| *target == place)
                    .and_then(|at| row.content.get(at));
                exprs.push(match given {
                    Some(expr) if !is_default(expr) => {
                        check_target(column, overriding)?;
                        let value = self.expr(expr, &Scope::default(), &mut clause)?;
                        self.value_for(value, column)?
                    }
                    _ => self.default(table, column, &mut clause)?,
                });
            }
            let input = clause.apply(Plan::one_row(), &mut 0, &mut exprs);
            inputs.push(Plan::Project(Box::new(input), exprs));
        }
        Ok(match inputs.len() {
            1 => inputs.pop().unwrap_or_else(Plan::one_row),
            _ => Plan::Set {
                operation: SetOperation::Union,
                all: true,
                inputs,
            },
        })
    }

    /// The plan that inserts the rows of the WITH query 0, which have these columns: for COPY.
    pub(crate) fn copy_into(
        &mut self,
        table: &Arc<Table>,
        given: &[usize],
        filter: Option<&ast::Expr>,
    ) -> SqlResult<Plan> {
        let mut input = self.completed(Plan::Cte(0, given.len()), table, given)?;
        let scope = table_scope(table, &table.name);
        if let Some(filter) = filter {
            let filter = self.table_expression(filter, &scope, "COPY FROM WHERE conditions")?;
            input = Plan::Filter(Box::new(input), self.condition(filter, "WHERE")?);
        }
        let conflict = None;
        Ok(self
            .modified(
                table.clone(),
                Operation::Insert { input, conflict },
                given.to_vec(),
                scope,
                None,
            )?
            .plan)
    }

    /// Adds the columns that the input does not give. `given`: the table's column for each of the
    /// input.
    fn completed(&mut self, input: Plan, table: &Table, given: &[usize]) -> SqlResult<Plan> {
        let mut clause = Clause::plain("DEFAULT");
        let mut exprs = Vec::new();
        for (place, column) in table.columns.iter().enumerate() {
            exprs.push(match given.iter().position(|found| *found == place) {
                Some(at) => Expr::column(at, column.ty),
                None => self.default(table, column, &mut clause)?,
            });
        }
        let mut width = input.width();
        let input = clause.apply(input, &mut width, &mut exprs);
        Ok(Plan::Project(Box::new(input), exprs))
    }

    fn on_conflict(
        &mut self,
        conflict: &ast::OnConflict,
        table: &Arc<Table>,
        shown: &str,
    ) -> SqlResult<OnConflict> {
        // It tells whether a row has these values.
        if conflict.conflict_target.is_some() {
            self.require(table.oid, Privilege::Select)?;
        }
        let indexes = match &conflict.conflict_target {
            None => None,
            Some(ConflictTarget::OnConstraint(name)) => {
                let (_, name) = object_name(name);
                let found = table
                    .indexes
                    .iter()
                    .position(|index| index.is_unique && !index.is_building && index.name == name);
                Some(vec![found.ok_or_else(|| {
                    let what = format!(
                        "constraint \"{name}\" for table \"{}\" does not exist",
                        table.name
                    );
                    SqlError::new(state::UNDEFINED_OBJECT, what)
                })?])
            }
            Some(ConflictTarget::Columns { columns, predicate }) => {
                let mut ids = Vec::new();
                let mut expressions = Vec::new();
                for column in columns {
                    let name = ident(column);
                    if table.named(&name).is_none() && name.contains('(') {
                        // An expression, which the parser gets as a name.
                        let parsed = crate::syntax::expression(&name)?;
                        let scope = table_scope(table, &table.name);
                        expressions.push(self.table_expression(&parsed, &scope, "ON CONFLICT")?);
                        continue;
                    }
                    let place = self
                        .place(table, &name)
                        .map_err(|error| error.at(self.position(column.span)))?;
                    ids.extend(table.columns.get(place).map(|column| column.id));
                }
                let scope = table_scope(table, &table.name);
                let predicate = match predicate {
                    None => None,
                    Some(predicate) => Some(self.table_expression(predicate, &scope, "ON CONFLICT")?),
                };
                // An index of some rows needs its condition.
                let mut allowed = Vec::new();
                for index in &table.indexes {
                    let (values, condition) = self.index_rule(table, index, &scope)?;
                    let has_expressions = index.columns.iter().zip(&values).all(|(part, value)| {
                        part.expression.is_none()
                            || expressions.iter().any(|wanted| super::same(wanted, value))
                    });
                    allowed.push(
                        has_expressions
                            && match (&condition, &predicate) {
                                (None, _) => true,
                                (Some(condition), Some(predicate)) => super::same(condition, predicate),
                                (Some(_), None) => false,
                            },
                    );
                }
                let fits = |(place, index): &(usize, &meridian_sql_ir::catalog::Index)| {
                    index.is_unique
                        && !index.is_building
                        && allowed.get(*place) == Some(&true)
                        && index.columns.len() == columns.len()
                        && index
                            .columns
                            .iter()
                            .all(|column| column.expression.is_some() || ids.contains(&column.column))
                };
                let found: Vec<usize> = table
                    .indexes
                    .iter()
                    .enumerate()
                    .filter(fits)
                    .map(|(place, _)| place)
                    .collect();
                if found.is_empty() {
                    let what =
                        "there is no unique or exclusion constraint matching the ON CONFLICT specification";
                    return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what));
                }
                Some(found)
            }
        };
        let OnConflictAction::DoUpdate(update) = &conflict.action else {
            return Ok(OnConflict {
                indexes,
                subqueries: Vec::new(),
                set: None,
                filter: None,
            });
        };
        if indexes.is_none() {
            let what = "ON CONFLICT DO UPDATE requires inference specification or constraint name";
            return Err(
                SqlError::new(state::SYNTAX_ERROR, what).hint("For example, ON CONFLICT (column_name).")
            );
        }
        self.require(table.oid, Privilege::Update)?;
        let scope = table_scope(table, shown).join(table_scope(table, "excluded"));
        let mut clause = Clause::plain("ON CONFLICT");
        let mut set = self.assignments(&update.assignments, table, &scope, &mut clause)?;
        let mut filter = match &update.selection {
            None => None,
            Some(condition) => Some(self.condition_of(condition, &scope, &mut clause, "WHERE")?),
        };
        let values = set.iter_mut().map(|(_, value)| value).chain(&mut filter);
        let subqueries = match clause.apply(Plan::one_row(), &mut scope.width(), values) {
            Plan::Apply(_, subqueries) => subqueries,
            _ => Vec::new(),
        };
        Ok(OnConflict {
            indexes,
            subqueries,
            set: Some(set),
            filter,
        })
    }

    fn update(&mut self, update: &ast::Update) -> SqlResult<Query> {
        if !update.table.joins.is_empty() {
            return Err(SqlError::new(state::SYNTAX_ERROR, "a join belongs into FROM"));
        }
        let (table, shown) = self.target(&update.table.relation)?;
        self.require(table.oid, Privilege::Update)?;
        let others = match &update.from {
            Some(UpdateTableFromKind::AfterSet(from) | UpdateTableFromKind::BeforeSet(from)) => {
                from.as_slice()
            }
            None => &[],
        };
        let (input, scope) = self.target_rows(&table, &shown, others)?;
        let mut width = scope.width();
        let mut input = match &update.selection {
            Some(condition) => self.filtered(input, &mut width, condition, &scope)?,
            None => input,
        };
        let mut clause = Clause::plain("UPDATE");
        let mut set = self.assignments(&update.assignments, &table, &scope, &mut clause)?;
        input = clause.apply(input, &mut width, set.iter_mut().map(|(_, value)| value));
        self.require_reads(&table, &input, set.iter().flat_map(|(_, value)| given(value)))?;
        // An array keeps its other elements, which are not the user's own values.
        let whole = set.iter().filter(|(_, value)| part_assignment(value).is_none());
        let assigned = whole.map(|(place, _)| *place).collect();
        self.modified(
            table,
            Operation::Update { input, set },
            assigned,
            scope,
            update.returning.as_deref(),
        )
    }

    fn delete(&mut self, delete: &ast::Delete) -> SqlResult<Query> {
        let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
        let [target] = from.as_slice() else {
            return Err(SqlError::new(state::SYNTAX_ERROR, "DELETE names one table"));
        };
        let (table, shown) = self.target(&target.relation)?;
        self.require(table.oid, Privilege::Delete)?;
        let others = delete.using.as_deref().unwrap_or_default();
        let (input, scope) = self.target_rows(&table, &shown, others)?;
        let mut width = scope.width();
        let input = match &delete.selection {
            Some(condition) => self.filtered(input, &mut width, condition, &scope)?,
            None => input,
        };
        self.require_reads(&table, &input, [])?;
        self.modified(
            table,
            Operation::Delete { input },
            Vec::new(),
            scope,
            delete.returning.as_deref(),
        )
    }

    /// The table that a statement changes, and its name within the statement.
    fn target(&mut self, factor: &TableFactor) -> SqlResult<(Arc<Table>, String)> {
        let TableFactor::Table {
            name,
            alias,
            args: None,
            ..
        } = factor
        else {
            return Err(SqlError::new(state::SYNTAX_ERROR, "only a table can be changed"));
        };
        let table = self.table(name)?;
        let shown = alias
            .as_ref()
            .map_or_else(|| table.name.clone(), |alias| ident(&alias.name));
        Ok((table, shown))
    }

    /// The rows of the changed table, joined with the other tables.
    fn target_rows(
        &mut self,
        table: &Arc<Table>,
        shown: &str,
        others: &[TableWithJoins],
    ) -> SqlResult<(Plan, Scope)> {
        let scope = table_scope(table, shown);
        let plan = Plan::Scan(TableScan::all(table.clone()));
        if others.is_empty() {
            return Ok((plan, scope));
        }
        let Source {
            plan: right,
            scope: other,
        } = self.from(others)?;
        let joined = Plan::Join(Box::new(Join {
            left: plan,
            left_width: scope.width(),
            right_width: other.width(),
            right,
            kind: JoinKind::Inner,
            keys: Vec::new(),
            condition: None,
            is_lateral: false,
            lookup: None,
        }));
        Ok((joined, scope.join(other)))
    }

    /// The step that writes, and RETURNING.
    fn modified(
        &mut self,
        table: Arc<Table>,
        operation: Operation,
        assigned: Vec<usize>,
        scope: Scope,
        returning: Option<&[SelectItem]>,
    ) -> SqlResult<Query> {
        let rules = Arc::new(TableRules {
            assigned,
            ..self.rules(&table)?
        });
        let mut width = scope.width();
        let plan = Plan::Modify(Box::new(Modify {
            others: width - table.columns.len(),
            table: table.clone(),
            rules,
            operation,
            returns_rows: returning.is_some(),
            shares_table: false,
        }));
        let Some(returning) = returning else {
            return Ok(Query {
                plan,
                columns: Vec::new(),
            });
        };
        let mut clause = Clause::plain("RETURNING");
        let items = self.items(returning, &scope, &mut clause)?;
        let (columns, mut exprs): (Vec<QueryColumn>, Vec<Expr>) =
            items.into_iter().map(super::select::Item::parts).unzip();
        let plan = clause.apply(plan, &mut width, &mut exprs);
        self.require_reads(&table, &plan, &exprs)?;
        let mut query = Query {
            plan: Plan::Project(Box::new(plan), exprs),
            columns,
        };
        for place in 0..query.columns.len() {
            self.convert(&mut query, place, None, CastContext::Implicit)?;
        }
        Ok(query)
    }

    /// The place of a column of a table.
    pub(crate) fn place(&self, table: &Table, name: &str) -> SqlResult<usize> {
        table.named(name).ok_or_else(|| {
            let what = format!("column \"{name}\" of relation \"{}\" does not exist", table.name);
            SqlError::new(state::UNDEFINED_COLUMN, what)
        })
    }
}

/// Refuses a value for a column that computes its own.
fn check_target(column: &Column, overriding: Option<&InsertOverriding>) -> SqlResult<()> {
    let is_identity =
        column.identity == Some(Identity::Always) && !matches!(overriding, Some(InsertOverriding::System));
    if column.generated.is_none() && !is_identity {
        return Ok(());
    }
    let what = format!(
        "cannot insert a non-DEFAULT value into column \"{}\"",
        column.name
    );
    let error = SqlError::new(state::GENERATED_ALWAYS, what);
    Err(match is_identity {
        true => error
            .detail(format!(
                "Column \"{}\" is an identity column defined as GENERATED ALWAYS.",
                column.name
            ))
            .hint("Use OVERRIDING SYSTEM VALUE to override."),
        false => error.detail(format!("Column \"{}\" is a generated column.", column.name)),
    })
}

/// VALUES with DEFAULT in it.
fn default_rows(source: &ast::Query) -> Option<&ast::Values> {
    let SetExpr::Values(values) = &*source.body else {
        return None;
    };
    let has_default = values.rows.iter().any(|row| row.content.iter().any(is_default));
    has_default.then_some(values)
}

pub(super) fn is_default(expr: &ast::Expr) -> bool {
    matches!(expr, ast::Expr::Identifier(name) if name.quote_style.is_none() && name.value.eq_ignore_ascii_case("default"))
}
