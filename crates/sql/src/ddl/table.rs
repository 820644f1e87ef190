//! CREATE TABLE.

use std::sync::Arc;

use sqlparser::ast::{self, ColumnOption, DataType, GeneratedAs, TableConstraint};

use super::like::Like;
use super::{Ddl, shortened};
use meridian_sql_binder::{Checks, Clause, ident, object_name};
use meridian_sql_ir::catalog::{Column, Identity, Index, IndexColumn, Object, Schema, Table};
use meridian_sql_types::error::state;
use meridian_sql_executor::Writer;
use meridian_sql_ir::plan::{Subquery, SubqueryKind};
use meridian_sql_ir::privileges::{Acl, Privilege};
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

/// The name of the column that a table without a primary key has for one.
const HIDDEN_KEY: &str = "row id";
/// The most columns of a table.
const MAX_COLUMNS: usize = 1_600;

impl Ddl<'_> {
    pub(super) async fn create_table(&mut self, create: &ast::CreateTable) -> SqlResult<&'static str> {
        refuse(create)?;
        let tag = if create.query.is_some() {
            "CREATE TABLE AS"
        } else {
            "CREATE TABLE"
        };
        let (schema, name, is_temporary) = self.placed(&create.name, create.temporary).await?;
        if self.exists(schema, &name, create.if_not_exists)? {
            return Ok(tag);
        }
        let oid = self.oid().await?;
        if is_temporary {
            let ends = matches!(create.on_commit, Some(ast::OnCommit::Drop));
            self.temporary.push((oid, ends));
        }
        let mut table = Table {
            oid,
            schema,
            name,
            owner: self.context.user.clone(),
            storage: oid.0,
            columns: Vec::new(),
            next_column: 1,
            indexes: Vec::new(),
            next_index: 1,
            checks: Vec::new(),
            foreign_keys: Vec::new(),
            disabled_keys: Vec::new(),
            part_comments: Vec::new(),
            acl: Acl::default(),
            comment: None,
        };
        if let Some(query) = &create.query {
            return self.create_table_as(table, query, create).await;
        }
        if create.like.is_some() {
            let what = "syntax error at or near \"LIKE\"";
            return Err(SqlError::new(state::SYNTAX_ERROR, what).hint("Write CREATE TABLE new (LIKE old)."));
        }
        let (mut constraints, mut copied_keys) = (Vec::new(), 0);
        for definition in &create.columns {
            if let Some(like) = Like::of(definition) {
                copied_keys += usize::from(self.add_like(&mut table, &like).await?);
                continue;
            }
            let (column, mut own) = self.column(&mut table, definition).await?;
            if table.columns.iter().any(|known| known.name == column.name) {
                let what = format!("column \"{}\" specified more than once", column.name);
                return Err(SqlError::new(state::DUPLICATE_COLUMN, what));
            }
            table.columns.push(column);
            constraints.append(&mut own);
        }
        if table.columns.len() > MAX_COLUMNS {
            let what = format!("tables can have at most {MAX_COLUMNS} columns");
            return Err(SqlError::new(state::TOO_MANY_COLUMNS, what));
        }
        constraints.extend(create.constraints.iter().cloned());
        // The primary key holds the rows, so it comes first.
        let is_primary = |constraint: &TableConstraint| matches!(constraint, TableConstraint::PrimaryKey(_));
        if constraints
            .iter()
            .filter(|constraint| is_primary(constraint))
            .count()
            + copied_keys
            > 1
        {
            let what = format!(
                "multiple primary keys for table \"{}\" are not allowed",
                table.name
            );
            return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
        }
        match constraints.iter().position(is_primary) {
            Some(place) => {
                let primary = constraints.remove(place);
                self.add_constraint(&mut table, &primary).await?;
            }
            None if copied_keys > 0 => {}
            None => self.add_hidden_key(&mut table).await?,
        }
        // Foreign keys of a table to itself find it in the catalogue.
        let (foreign, others): (Vec<_>, Vec<_>) = constraints
            .into_iter()
            .partition(|constraint| matches!(constraint, TableConstraint::ForeignKey(_)));
        for constraint in &others {
            self.add_constraint(&mut table, constraint).await?;
        }
        self.check_rules(&table)?;
        self.put(Object::Table(table.clone()));
        for constraint in &foreign {
            self.add_constraint(&mut table, constraint).await?;
        }
        self.put(Object::Table(table));
        Ok(tag)
    }

    /// The schema and the name of a new relation, and whether it is temporary.
    pub(super) async fn placed(
        &mut self,
        name: &ast::ObjectName,
        is_temporary: bool,
    ) -> SqlResult<(Oid, String, bool)> {
        let (schema, bare) = object_name(name);
        if is_temporary || schema.as_deref() == Some("pg_temp") {
            self.require_on_database(Privilege::Temporary)?;
            return Ok((self.temporary_schema().await?, shortened(&bare), true));
        }
        let (schema, name) = self.new_name(name)?;
        Ok((schema, name, Some(schema) == self.context.temporary_schema))
    }

    /// Whether a relation ends with the session.
    pub(super) fn is_temporary(&self, relation: Oid) -> bool {
        let schema = self.catalog.object(relation).map(|object| object.schema());
        schema.is_some() && schema == self.context.temporary_schema
    }

    /// The schema of the session's temporary tables, which the first one creates.
    async fn temporary_schema(&mut self) -> SqlResult<Oid> {
        let known = self.context.temporary_schema;
        if let Some(known) = known.filter(|oid| self.catalog.is_temporary_schema(*oid)) {
            return Ok(known);
        }
        let oid = self.oid().await?;
        self.put(Object::Schema(Schema {
            oid,
            name: format!("pg_temp_{oid}"),
            owner: self.context.user.clone(),
            acl: Acl::default(),
            default_grants: Vec::new(),
            database_owner: None,
            comment: None,
        }));
        Ok(oid)
    }

    /// Binds all expressions of a table, so that mistakes are found now.
    pub(super) fn check_rules(&self, table: &Table) -> SqlResult<()> {
        let mut binder = self.binder();
        binder.rules(table)?;
        for column in &table.columns {
            binder.default(table, column, &mut Clause::plain("DEFAULT expressions"))?;
        }
        Ok(())
    }

    /// Gives a table a hidden column as its primary key.
    pub(super) async fn add_hidden_key(&mut self, table: &mut Table) -> SqlResult<()> {
        let id = table.next_column;
        table.next_column += 1;
        let mut column = Column::new(id, HIDDEN_KEY.to_owned(), Oid::UUID.into());
        column.is_hidden = true;
        table.columns.push(column);
        let index = Index {
            oid: self.oid().await?,
            name: format!("{} {}", table.name, HIDDEN_KEY),
            id: table.next_index,
            columns: vec![IndexColumn {
                column: id,
                expression: None,
                is_descending: false,
            }],
            is_unique: true,
            is_constraint: false,
            nulls_not_distinct: false,
            predicate: None,
            is_primary: false,
            is_building: false,
            replaces: None,
            included: Vec::new(),
        };
        table.next_index += 1;
        table.indexes.insert(0, index);
        Ok(())
    }

    /// A column with its own constraints.
    pub(super) async fn column(
        &mut self,
        table: &mut Table,
        definition: &ast::ColumnDef,
    ) -> SqlResult<(Column, Vec<TableConstraint>)> {
        let name = shortened(&ident(&definition.name));
        let serial = match &definition.data_type {
            DataType::Custom(name, _) => match object_name(name).1.as_str() {
                "serial" | "serial4" => Some(Oid::INT4),
                "bigserial" | "serial8" => Some(Oid::INT8),
                "smallserial" | "serial2" => Some(Oid::INT2),
                _ => None,
            },
            _ => None,
        };
        let ty: Type = match serial {
            Some(oid) => oid.into(),
            None => self.column_type(&definition.data_type)?,
        };
        let mut column = Column::new(table.next_column, name, ty);
        table.next_column += 1;
        if serial.is_some() {
            self.add_sequence(table, &mut column, &[]).await?;
        }
        let mut constraints = Vec::new();
        for option in &definition.options {
            match &option.option {
                ColumnOption::Null => {}
                ColumnOption::NotNull => column.not_null = true,
                ColumnOption::Default(expr) => {
                    self.check_default(expr, &column)?;
                    column.default = Some(self.stored_default(expr, column.ty)?);
                }
                ColumnOption::PrimaryKey(constraint) => {
                    let mut constraint = constraint.clone();
                    constraint.name = constraint.name.or_else(|| option.name.clone());
                    constraint.columns = vec![index_column(&definition.name)];
                    constraints.push(TableConstraint::PrimaryKey(constraint));
                }
                ColumnOption::Unique(constraint) => {
                    let mut constraint = constraint.clone();
                    constraint.name = constraint.name.or_else(|| option.name.clone());
                    constraint.columns = vec![index_column(&definition.name)];
                    constraints.push(TableConstraint::Unique(constraint));
                }
                ColumnOption::ForeignKey(constraint) => {
                    let mut constraint = constraint.clone();
                    constraint.name = constraint.name.or_else(|| option.name.clone());
                    constraint.columns = vec![definition.name.clone()];
                    constraints.push(TableConstraint::ForeignKey(constraint));
                }
                ColumnOption::Check(constraint) => {
                    let mut constraint = constraint.clone();
                    constraint.name = constraint.name.or_else(|| option.name.clone());
                    constraints.push(TableConstraint::Check(constraint));
                }
                ColumnOption::Generated {
                    generated_as,
                    sequence_options,
                    generation_expr,
                    ..
                } => match generation_expr {
                    Some(expr) => column.generated = Some(crate::syntax::text_of(expr)),
                    None => {
                        self.add_sequence(
                            table,
                            &mut column,
                            sequence_options.as_deref().unwrap_or_default(),
                        )
                        .await?;
                        column.identity = Some(match generated_as {
                            GeneratedAs::ByDefault => Identity::ByDefault,
                            _ => Identity::Always,
                        });
                    }
                },
                // All texts are sorted by their bytes.
                ColumnOption::Collation(_) => {}
                other => return Err(SqlError::unsupported(format!("the column option {other}"))),
            }
        }
        Ok((column, constraints))
    }

    /// The type that a statement names for a column.
    pub(super) fn column_type(&self, named: &DataType) -> SqlResult<Type> {
        let ty = self.binder().data_type(named)?;
        self.require_type_name(ty.oid)?;
        self.require_type(ty.oid)?;
        Ok(ty)
    }

    /// A default must fit the type of its column.
    pub(super) fn check_default(&self, expr: &ast::Expr, column: &Column) -> SqlResult<()> {
        let mut binder = self.binder();
        let mut clause = Clause::plain("DEFAULT expressions");
        let bound = binder
            .expr(expr, &meridian_sql_binder::Scope::default(), &mut clause)
            .map_err(|error| match error.code {
                state::UNDEFINED_COLUMN => SqlError::new(
                    state::FEATURE_NOT_SUPPORTED,
                    "cannot use column reference in DEFAULT expression",
                ),
                _ => error,
            })?;
        // It would run with the privileges of the role that inserts a row.
        let is_query = |subquery: &Subquery| {
            use SubqueryKind::{Array, Exists, Quantified, Row, Scalar};
            matches!(
                subquery.kind,
                Scalar | Row | Exists | Array(_) | Quantified { .. }
            )
        };
        if clause.subqueries().iter().any(is_query) {
            let what = "cannot use subquery in DEFAULT expression";
            return Err(SqlError::new(state::FEATURE_NOT_SUPPORTED, what));
        }
        let from = bound.ty.oid;
        binder
            .coerce(bound, column.ty, CastContext::Assignment)
            .map(|_| ())
            .map_err(|error| match error.code {
                state::CANNOT_COERCE => {
                    let (to, from) = (binder.type_name(column.ty.oid), binder.type_name(from));
                    let what = format!(
                        "column \"{}\" is of type {to} but default expression is of type {from}",
                        column.name
                    );
                    SqlError::new(state::DATATYPE_MISMATCH, what)
                        .hint("You will need to rewrite or cast the expression.")
                }
                _ => error,
            })
    }

    /// Gives a column a sequence of its own.
    pub(super) async fn add_sequence(
        &mut self,
        table: &Table,
        column: &mut Column,
        options: &[ast::SequenceOptions],
    ) -> SqlResult<()> {
        self.require_create(table.schema)?;
        let name = self.free_name(table, std::slice::from_ref(&column.name), "seq");
        let mut sequence = self
            .sequence(table.schema, name, column.ty.oid.into(), options)
            .await?;
        sequence.owner.clone_from(&table.owner);
        sequence.owned_by = Some((table.oid, column.id));
        column.default = Some(format!("nextval('{}'::regclass)", sequence.oid.0));
        column.not_null = true;
        self.put(Object::Sequence(sequence));
        Ok(())
    }

    async fn create_table_as(
        &mut self,
        mut table: Table,
        query: &ast::Query,
        create: &ast::CreateTable,
    ) -> SqlResult<&'static str> {
        let has_data = !matches!(create.with_data, Some(ast::WithData { data: false, .. }));
        let checks = if has_data { Checks::All } else { Checks::Names };
        let bound = self.binder().checking(checks).query(query)?;
        let names = create
            .columns
            .iter()
            .map(|column| Some(ident(&column.name)))
            .chain(std::iter::repeat(None));
        for (column, name) in bound.columns.iter().zip(names) {
            self.require_type(column.ty.oid)?;
            let id = table.next_column;
            table.next_column += 1;
            table.columns.push(Column::new(
                id,
                name.unwrap_or_else(|| column.name.clone()),
                column.ty,
            ));
        }
        self.add_hidden_key(&mut table).await?;
        self.put(Object::Table(table.clone()));
        if !has_data {
            return Ok("CREATE TABLE AS");
        }
        let plan = meridian_sql_optimizer::optimize(bound.plan);
        if let Some(number) = self.run.txn.write_ahead().await? {
            table.storage = number;
            self.put(Object::Table(table.clone()));
        }
        let env = self.env();
        let mut held = self.run.memory.hold();
        let rows = self.run.all_rows(&plan, env.clone(), &mut held).await?;
        let rules = Arc::new(self.binder().rules(&table)?);
        let mut writer = Writer::new(self.run, env, Arc::new(table), rules).await?;
        let mut rows = rows.into_iter();
        let mut count = 0;
        loop {
            let chunk: Vec<_> = rows
                .by_ref()
                .take(1_000)
                .map(|mut row| {
                    row.push(meridian_sql_types::Datum::Null);
                    row
                })
                .collect();
            if chunk.is_empty() {
                break;
            }
            count += chunk.len();
            writer.insert(chunk, None).await?;
        }
        self.run.affected.store(
            u64::try_from(count).unwrap_or_default(),
            std::sync::atomic::Ordering::Relaxed,
        );
        Ok("SELECT")
    }
}

fn refuse(create: &ast::CreateTable) -> SqlResult<()> {
    let unsupported = [
        (
            matches!(create.on_commit, Some(ast::OnCommit::DeleteRows)),
            "ON COMMIT DELETE ROWS for table",
        ),
        (
            create.partition_by.is_some() || create.partition_of.is_some(),
            "the partitioned table",
        ),
        (create.inherits.is_some(), "inheritance for table"),
        (create.external, "the external table"),
    ];
    match unsupported.into_iter().find(|(is_used, _)| *is_used) {
        Some((_, what)) => {
            let name = object_name(&create.name).1;
            Err(SqlError::unsupported(format!("{what} \"{name}\"")))
        }
        None => Ok(()),
    }
}

fn index_column(name: &ast::Ident) -> ast::IndexColumn {
    ast::IndexColumn {
        column: ast::OrderByExpr {
            expr: ast::Expr::Identifier(name.clone()),
            options: ast::OrderByOptions {
                sort: None,
                nulls_first: None,
            },
            with_fill: None,
        },
        operator_class: None,
    }
}
