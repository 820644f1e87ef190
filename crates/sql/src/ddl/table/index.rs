//! CREATE INDEX.

use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::{Column, Index, IndexColumn, PG_CATALOG, Table};
use meridian_sql_ir::expr::Kind;
use meridian_sql_parser::ast::{self, ExprKind, Ident, IndexElement, IndexKey, Literal, QualifiedName};
use meridian_sql_types::encoding::key::is_indexable;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::columns::stored_collation;
use super::hints::{INDEX_METHODS, check_tablespace, no_method};
use super::parameters::{self, Subject, invalid};
use super::{SYSTEM_COLUMNS, find_column};
use crate::ddl::Ddl;

impl Ddl<'_> {
    pub(in crate::ddl) async fn create_index(
        &mut self,
        create: &ast::CreateIndex,
    ) -> SqlResult<&'static str> {
        let ast::CreateIndex {
            name,
            unique,
            // Outside of a transaction block, every build is concurrent. Within one, the session
            // refuses the keyword.
            concurrently: _,
            is_async,
            if_not_exists,
            // No table has descendants.
            table: ast::Relation { name: table, only: _ },
            access_method,
            elements,
            include,
            nulls_not_distinct,
            parameters,
            tablespace,
            predicate,
        } = create;
        if *is_async && !self.may_build {
            let what = "CREATE INDEX ASYNC cannot run inside a transaction block";
            return Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
        }
        let mut table = (*self.owned_table(table)?).clone();
        self.require_create(table.schema)?;
        self.refuse_pending_checks(&table, "CREATE INDEX")?;
        check_tablespace(tablespace.as_ref())?;
        let mut index = unattached(name.as_ref().map(|name| name.value.as_str()));
        index.is_hash = is_hash(access_method.as_ref(), name.as_ref())?;
        refuse_for_hash(&index, *unique, "unique indexes")?;
        refuse_for_hash(&index, !include.is_empty(), "included columns")?;
        refuse_for_hash(&index, elements.len() > 1, "multicolumn indexes")?;
        (index.is_unique, index.nulls_not_distinct) = (*unique, *nulls_not_distinct);
        index.predicate = predicate
            .as_ref()
            .map(|predicate| self.stored_predicate(predicate, &table))
            .transpose()?;
        let subject = Subject::of(&index);
        parameters::set(&mut index.options, subject, parameters)?;
        for element in elements {
            index.columns.push(self.index_column(&table, &index, element)?);
        }
        for element in include {
            index.included.push(included_column(&table, element)?);
        }
        if name.is_some() && self.exists(table.schema, &index.name, *if_not_exists)? {
            return Ok("CREATE INDEX");
        }
        let first = table.indexes.len();
        self.attach_index(&mut table, index).await?;
        match is_async {
            true => self.schedule_builds(&mut table, first).await?,
            false => self.fill_indexes(&mut table, first).await?,
        }
        self.put_table(table);
        Ok("CREATE INDEX")
    }

    fn index_column(&self, table: &Table, index: &Index, element: &IndexElement) -> SqlResult<IndexColumn> {
        let IndexElement {
            key,
            collation,
            operator_class,
            operator_class_parameters,
            descending,
            nulls_first,
        } = element;
        let mut collation = collation.as_ref();
        let mut column = match key {
            IndexKey::Column(name) => {
                IndexColumn::new(indexed_column(table, &name.value, "does not exist")?.id)
            }
            IndexKey::Expr(written) => {
                // `(a COLLATE c)` means the same as `(a) COLLATE c`.
                let mut expr = written;
                while let ExprKind::Collate {
                    operand,
                    collation: inner,
                } = &expr.kind
                {
                    (expr, collation) = (&**operand, collation.or(Some(&**inner)));
                }
                self.expression_key(table, expr)?
            }
        };
        let ty = self.key_type(table, &column)?;
        if let Some(name) = collation {
            let collation = self.binder().collation_for(name, ty)?;
            let inherited = table
                .column(column.column)
                .and_then(|column| column.collation.clone());
            column.collation =
                (stored_collation(collation, ty) != inherited).then(|| collation.name().to_owned());
        }
        let name = operator_class
            .as_ref()
            .map(|name| self.operator_class_name(name))
            .transpose()?;
        column.operator_class = self.operator_class(index.method(), name.as_deref(), ty)?;
        if !operator_class_parameters.is_empty() {
            return Err(invalid(format!(
                "operator class {} has no options",
                name.unwrap_or_default()
            )));
        }
        refuse_for_hash(index, descending.is_some(), "ASC/DESC options")?;
        refuse_for_hash(index, nulls_first.is_some(), "NULLS FIRST/LAST options")?;
        column.is_descending = *descending == Some(true);
        column.nulls_first = nulls_first.filter(|first| *first != column.is_descending);
        Ok(column)
    }

    /// An expression that is just a column counts as that column.
    fn expression_key(&self, table: &Table, expr: &ast::Expr) -> SqlResult<IndexColumn> {
        let text = self.stored_index_key(expr, table)?;
        let bound = self.binder().stored_expression(&text, table)?;
        if let Kind::Column(position) = bound.kind
            && let Some(column) = table.columns.get(position).filter(|column| column.ty == bound.ty)
        {
            return Ok(IndexColumn::new(column.id));
        }
        if matches!(bound.kind, Kind::NamedRow(..)) && !matches!(expr.kind, ExprKind::Cast { .. }) {
            return Err(SqlError::unsupported("an index on a whole row").hint("List its columns instead."));
        }
        if matches!(expr.kind, ExprKind::Literal(Literal::String(_) | Literal::Null)) {
            self.operator_class("btree", None, Oid::UNKNOWN)?;
        }
        if bound.ty.oid == Oid::RECORD {
            self.require_storable(&self.index_key_name(&text), bound.ty.oid)?;
        }
        Ok(IndexColumn {
            expression: Some(text),
            ..IndexColumn::default()
        })
    }

    pub(super) fn key_type(&self, table: &Table, key: &IndexColumn) -> SqlResult<Oid> {
        match (&key.expression, table.column(key.column)) {
            (Some(text), _) => Ok(self.binder().stored_expression(text, table)?.ty.oid),
            (None, Some(column)) => Ok(column.ty.oid),
            (None, None) => Err(SqlError::internal("an index has a column that does not exist")),
        }
    }

    /// All operator classes are in `pg_catalog`, so a name with another schema matches none.
    fn operator_class_name(&self, name: &QualifiedName) -> SqlResult<String> {
        let schema = name
            .schema
            .as_deref()
            .map_or(Ok(PG_CATALOG), |schema| self.catalog.schema(schema))?;
        let is_local = name
            .database
            .as_ref()
            .is_none_or(|database| *database == self.context.database);
        Ok(if schema == PG_CATALOG && is_local {
            name.name.clone()
        } else {
            name.dotted()
        })
    }

    /// Checks the operator class of a key. Returns its name, unless it is the default.
    pub(super) fn operator_class(
        &self,
        method: &str,
        name: Option<&str>,
        ty: Oid,
    ) -> SqlResult<Option<String>> {
        let shown = || self.binder().type_name(ty);
        let default = OperatorClass::default_for(&self.catalog, method, ty)
            .filter(|_| is_indexable(ty) && self.binder().has_order(ty));
        let Some(name) = name else {
            return default.map(|_| None).ok_or_else(|| {
                let what = format!(
                    "data type {} has no default operator class for access method \"{method}\"",
                    shown()
                );
                SqlError::new(state::UNDEFINED_OBJECT, what)
                    .hint("Index a cast of the value to a type that has an order.")
            });
        };
        let Some(class) = OperatorClass::named(method, name) else {
            let what = format!("operator class \"{name}\" does not exist for access method \"{method}\"");
            return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
        };
        if !class.accepts(&self.catalog, ty) || !is_indexable(ty) {
            let what = format!("operator class \"{name}\" does not accept data type {}", shown());
            return Err(SqlError::new(state::DATATYPE_MISMATCH, what));
        }
        Ok((Some(class) != default).then(|| name.to_owned()))
    }
}

/// An index without columns, for [`Ddl::attach_index`].
pub(super) fn unattached(name: Option<&str>) -> Index {
    Index::new(Oid(0), name.unwrap_or_default().to_owned(), 0, Vec::new())
}

/// A column that an index names. `missing`: the end of the message if there is none.
pub(super) fn indexed_column<'t>(table: &'t Table, name: &str, missing: &str) -> SqlResult<&'t Column> {
    find_column(table, name).ok_or_else(|| match SYSTEM_COLUMNS.contains(&name) {
        true => SqlError::unsupported("index creation on system columns"),
        false => SqlError::new(state::UNDEFINED_COLUMN, format!("column \"{name}\" {missing}")),
    })
}

fn included_column(table: &Table, element: &IndexElement) -> SqlResult<u32> {
    let IndexElement {
        key,
        collation,
        operator_class,
        operator_class_parameters,
        descending,
        nulls_first,
    } = element;
    let IndexKey::Column(name) = key else {
        return Err(SqlError::new(
            state::FEATURE_NOT_SUPPORTED,
            "expressions are not supported in included columns",
        ));
    };
    let column = indexed_column(table, &name.value, "does not exist")?;
    let options = [
        (collation.is_some(), "a collation"),
        (
            operator_class.is_some() || !operator_class_parameters.is_empty(),
            "an operator class",
        ),
        (descending.is_some(), "ASC/DESC options"),
        (nulls_first.is_some(), "NULLS FIRST/LAST options"),
    ];
    match options.into_iter().find(|(is_given, _)| *is_given) {
        Some((_, what)) => Err(SqlError::new(
            state::INVALID_OBJECT_DEFINITION,
            format!("including column does not support {what}"),
        )),
        None => Ok(column.id),
    }
}

fn is_hash(method: Option<&Ident>, index: Option<&Ident>) -> SqlResult<bool> {
    match method.map_or("btree", |method| &method.value) {
        "btree" => Ok(false),
        "hash" => Ok(true),
        // PostgreSQL takes rtree for gist.
        method if method == "rtree" || INDEX_METHODS.contains(&method) => {
            let name = index
                .map(|name| format!(" \"{}\"", name.value))
                .unwrap_or_default();
            Err(
                SqlError::unsupported(format!("the index{name} with the method {method}"))
                    .hint("Leave out USING: all indexes are ordered, like btree."),
            )
        }
        method => Err(no_method(method)),
    }
}

fn refuse_for_hash(index: &Index, is_used: bool, feature: &str) -> SqlResult<()> {
    match index.is_hash && is_used {
        true => Err(SqlError::new(
            state::FEATURE_NOT_SUPPORTED,
            format!("access method \"hash\" does not support {feature}"),
        )),
        false => Ok(()),
    }
}
