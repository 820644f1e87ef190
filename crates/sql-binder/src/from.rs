//! FROM: tables, views and subqueries.

use sqlparser::ast::{self, TableAlias, TableFactor, TableWithJoins};
use sqlparser::tokenizer::Location;

use super::joins::{check_names, is_lateral, join};
use super::locks::{check_lockable, row_lock, source_of};
use super::names::{Found, name_text, object_name, undefined_table};
use super::{Binder, Clause, Scope, ScopeColumn, ident};
use meridian_sql_ir::catalog::{Object, Table, View};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::plan::{JoinKind, Plan, QueryColumn, TableScan};
use meridian_sql_ir::privileges::{Acl, Privilege};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// A part of FROM, with the columns that it offers.
pub(crate) struct Source {
    pub(crate) plan: Plan,
    pub(crate) scope: Scope,
}

impl Binder<'_> {
    /// Binds FROM. Without it, there is one row without columns.
    pub(crate) fn from(&mut self, from: &[TableWithJoins]) -> SqlResult<Source> {
        let mut all: Option<Source> = None;
        for item in from {
            all = Some(match all {
                None => self.joined(item)?,
                Some(left) => {
                    let is_lateral = is_lateral(&item.relation)
                        || item.joins.iter().any(|join| is_lateral(&join.relation));
                    let (right, is_lateral) =
                        self.beside(&left.scope, is_lateral, |binder| binder.joined(item))?;
                    check_names(&left.scope, &right.scope)?;
                    join(left, right, JoinKind::Inner, None, is_lateral)
                }
            });
        }
        Ok(all.unwrap_or_else(|| Source {
            plan: Plan::one_row(),
            scope: Scope::default(),
        }))
    }

    pub(super) fn factor(&mut self, factor: &TableFactor) -> SqlResult<Source> {
        match factor {
            TableFactor::Table {
                name,
                alias,
                args: None,
                sample: None,
                ..
            } => self.relation(name, alias.as_ref()),
            TableFactor::Table {
                name,
                alias,
                args: Some(args),
                with_ordinality,
                ..
            } => self.table_function(name, &args.args, *with_ordinality, alias.as_ref()),
            TableFactor::Function {
                name,
                args,
                with_ordinality,
                alias,
                ..
            } => self.table_function(name, args, *with_ordinality, alias.as_ref()),
            TableFactor::UNNEST {
                alias,
                array_exprs,
                with_ordinality,
                ..
            } => {
                let mut clause = Clause::plain("functions in FROM");
                let mut calls = Vec::new();
                for array in array_exprs {
                    let array = self.expr(array, &Scope::default(), &mut clause)?;
                    let call = self.row_source("unnest", vec![array], &mut clause)?;
                    calls.push(("unnest".to_owned(), call));
                }
                self.functions(calls, *with_ordinality, alias.as_ref(), clause)
            }
            TableFactor::Derived { subquery, alias, .. } => {
                let shown = alias.as_ref().map(|alias| ident(&alias.name));
                let is_locked = self.locking.covers(shown.as_deref());
                if is_locked {
                    check_lockable(&subquery.body)?;
                }
                let query = self.query_in_from(subquery, is_locked)?;
                let mut source = source_of(query, shown.as_deref(), is_locked && subquery.locks.is_empty());
                source.scope = renamed(source.scope, alias.as_ref())?;
                Ok(source)
            }
            TableFactor::NestedJoin {
                table_with_joins,
                alias,
            } => {
                let mut inner = self.joined(table_with_joins)?;
                if let Some(alias) = alias {
                    let name = ident(&alias.name);
                    for column in &mut inner.scope.columns {
                        column.table = Some(name.clone());
                    }
                    inner.scope = renamed(inner.scope, Some(alias))?;
                }
                Ok(inner)
            }
            other => Err(SqlError::unsupported(format!("{other} in FROM"))),
        }
    }

    /// A table, view, WITH query or relation of the system.
    fn relation(&mut self, name: &ast::ObjectName, alias: Option<&TableAlias>) -> SqlResult<Source> {
        let (schema, table) = object_name(name);
        let shown = alias.map_or_else(|| table.clone(), |alias| ident(&alias.name));
        if schema.is_none()
            && let Some(cte) = self.ctes.iter().rev().find(|cte| cte.name == table)
        {
            if self.locking.names(&shown) {
                let what = "FOR UPDATE cannot be applied to a WITH query";
                return Err(self.at(SqlError::new(state::FEATURE_NOT_SUPPORTED, what), name));
            }
            let plan = Plan::Cte(cte.id, cte.columns.len());
            let scope = Scope::of(Some(&shown), &cte.columns);
            return Ok(Source {
                plan,
                scope: renamed(scope, alias)?,
            });
        }
        let found = match self.find_relation(schema.as_deref(), &table) {
            // The whole name is unknown, then.
            Err(error) if error.code == state::INVALID_SCHEMA_NAME => None,
            found => found?,
        };
        let Some(found) = found else {
            let error = undefined_table(&name_text(schema.as_deref(), &table));
            return Err(self.at(error, name));
        };
        let mut source = match found {
            Found::System(relation) => {
                self.require_readable(relation)?;
                let column = |(place, (name, ty)): (usize, &(&str, Oid))| QueryColumn {
                    name: (*name).to_owned(),
                    ty: (*ty).into(),
                    source: (Oid(relation.oid), i16::try_from(place + 1).unwrap_or_default()),
                };
                let columns: Vec<QueryColumn> = relation.columns.iter().enumerate().map(column).collect();
                let mut source = Source {
                    plan: super::store_calls::system_rows(relation),
                    scope: Scope::of(Some(&shown), &columns),
                };
                // Only psql and pg_dump ask for this column, so other queries do without it.
                if self.text.contains("tableoid") {
                    let number = Expr::constant(Datum::Oid(Oid(relation.oid)), Oid::OID);
                    let own = columns.iter().enumerate();
                    let own = own.map(|(place, column)| Expr::column(place, column.ty));
                    let all = own.chain([number]).collect();
                    source.plan = Plan::Project(Box::new(source.plan), all);
                    source.scope.push(ScopeColumn {
                        table: Some(shown.clone()),
                        schema: None,
                        name: "tableoid".to_owned(),
                        ty: Oid::OID.into(),
                        source: (Oid(relation.oid), -6),
                        is_hidden: true,
                        is_merged: false,
                        place: None,
                    });
                }
                source
            }
            Found::Object(object) => {
                self.require_own_session(&object)?;
                self.uses.push(object.oid());
                self.require(object.oid(), Privilege::Select)?;
                let is_locked = self.locking.covers(Some(&shown));
                if is_locked {
                    self.require(object.oid(), Privilege::Update)?;
                }
                let place = self.mention_object(name, object.oid());
                let mut source = match &*object {
                    Object::Table(table) => {
                        let mut scope = table_scope(table, &shown);
                        scope.locks.extend(is_locked.then(|| row_lock(table)));
                        Source {
                            plan: Plan::Scan(TableScan::all(std::sync::Arc::new(table.clone()))),
                            scope,
                        }
                    }
                    Object::View(view) => self.view(view, &shown, is_locked)?,
                    Object::Sequence(_) if is_locked => {
                        let what = format!("cannot lock rows in sequence \"{table}\"");
                        return Err(SqlError::new(state::WRONG_OBJECT_TYPE, what));
                    }
                    Object::Sequence(sequence) => {
                        let oid = sequence.oid;
                        let query = format!(
                            "SELECT sequence_value({oid}::regclass) AS last_value, 0::bigint AS log_cnt, \
                             sequence_is_called({oid}::regclass) = 1 AS is_called"
                        );
                        let view = View {
                            oid,
                            schema: sequence.schema,
                            name: sequence.name.clone(),
                            owner: sequence.owner.clone(),
                            columns: Vec::new(),
                            query,
                            search_path: Vec::new(),
                            uses: Vec::new(),
                            options: Vec::new(),
                            acl: Acl::default(),
                            comment: None,
                        };
                        self.view(&view, &shown, false)?
                    }
                    _ => return Err(undefined_table(&table)),
                };
                if matches!(&*object, Object::View(view) if view.is_security_barrier()) {
                    source.plan = source.plan.behind_barrier();
                }
                for column in &mut source.scope.columns {
                    column.place = place;
                }
                source
            }
        };
        if alias.is_none() {
            for column in &mut source.scope.columns {
                column.schema.clone_from(&schema);
            }
        }
        source.scope = renamed(source.scope, alias)?;
        self.mention_relation(name, &source.scope, alias.is_some());
        Ok(source)
    }

    /// The query of a view. It sees nothing of the statement that uses it.
    fn view(&mut self, view: &View, shown: &str, is_locked: bool) -> SqlResult<Source> {
        let statement = crate::syntax::query(&view.query)?;
        let outer = std::mem::take(&mut self.outer);
        let ctes = std::mem::take(&mut self.ctes);
        let path = match view.search_path.is_empty() {
            true => self.search_path.clone(),
            false => view.search_path.clone().into(),
        };
        let path = std::mem::replace(&mut self.search_path, path);
        // Places in the text of the view mean nothing to the statement around it.
        let mentions = std::mem::take(&mut self.mentions);
        let user = match view.is_security_invoker() {
            true => &self.context.user,
            false => &view.owner,
        };
        let owner = self.view_owner.replace(user.clone());
        let bound = self.nested(|binder| binder.query_in_from(&statement, is_locked));
        self.view_owner = owner;
        self.mentions = mentions;
        self.outer = outer;
        self.ctes = ctes;
        self.search_path = path;
        let mut query = bound?;
        for (column, described) in query.columns.iter_mut().zip(&view.columns) {
            column.name.clone_from(&described.name);
            column.source = (view.oid, i16::try_from(described.id).unwrap_or_default());
        }
        Ok(source_of(
            query,
            Some(shown),
            is_locked && statement.locks.is_empty(),
        ))
    }
}

/// The columns of a table.
pub(crate) fn table_scope(table: &Table, shown: &str) -> Scope {
    let column = |column: &meridian_sql_ir::catalog::Column| ScopeColumn {
        table: Some(shown.to_owned()),
        schema: None,
        name: column.name.clone(),
        ty: column.ty,
        source: (table.oid, i16::try_from(column.id).unwrap_or_default()),
        is_hidden: column.is_hidden,
        is_merged: false,
        place: None,
    };
    Scope::new(table.columns.iter().map(column).collect())
}

/// The columns of a table, for the expressions that belong to it.
pub(crate) fn expression_scope(table: &Table) -> Scope {
    let mut scope = table_scope(table, &table.name);
    for column in &mut scope.columns {
        column.place = Some(Location { line: 0, column: 0 });
    }
    scope
}

/// Gives columns the names that follow an alias: `AS t(a, b)`.
pub(super) fn renamed(mut scope: Scope, alias: Option<&TableAlias>) -> SqlResult<Scope> {
    let Some(alias) = alias else { return Ok(scope) };
    let visible = scope.star(None);
    if alias.columns.len() > visible.len() {
        let what = format!(
            "table \"{}\" has {} columns available but {} columns specified",
            ident(&alias.name),
            visible.len(),
            alias.columns.len()
        );
        return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what));
    }
    for (place, column) in visible.into_iter().zip(&alias.columns) {
        if column.data_type.is_some() {
            return Err(SqlError::unsupported(
                "a list of columns with types for a function",
            ));
        }
        if let Some(found) = scope.columns.get_mut(place) {
            found.name = ident(&column.name);
            found.place = None;
        }
    }
    Ok(scope)
}
