//! CREATE INDEX.

use meridian_sql_binder::definitions::parse_stored;
use meridian_sql_binder::output_name;
use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::{Column, Index, IndexColumn, InvertedMethod, PG_CATALOG, Table, keys};
use meridian_sql_ir::expr::Kind;
use meridian_sql_parser::ast::{self, ExprKind, Ident, IndexElement, IndexKey, Literal, QualifiedName};
use meridian_sql_types::encoding::key::is_indexable;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::columns::stored_collation;
use super::hints::check_tablespace;
use super::parameters::{self, Subject};
use super::{SYSTEM_COLUMNS, find_column};
use crate::Ddl;

impl Ddl<'_> {
    pub(crate) async fn create_index(&mut self, create: &ast::CreateIndex) -> SqlResult<()> {
        let ast::CreateIndex {
            name,
            unique,
            concurrently,
            is_async,
            if_not_exists,
            table: ast::Relation { name: table, only },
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
        if table.is_partitioned() && (*concurrently || *is_async) {
            let what = format!(
                "cannot create index on partitioned table \"{}\" concurrently",
                table.name
            );
            return Err(SqlError::no_feature(what).hint("Create it ON ONLY the table, build one for each partition, and attach these with ALTER INDEX."));
        }
        self.require_create(table.schema)?;
        self.refuse_pending_checks(&table, "CREATE INDEX")?;
        check_tablespace(tablespace.as_ref())?;
        let mut index = unattached(name.as_ref().map(|name| name.value.as_str()));
        (index.is_unique, index.nulls_not_distinct) = (*unique, *nulls_not_distinct);
        set_method(&mut index, access_method.as_ref(), elements.len(), include.len())?;
        self.check_method(&index)?;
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
            return Ok(());
        }
        self.skip_to_reserved_id(&mut table);
        let first = table.indexes.len();
        // With ONLY, it becomes valid when each partition has attached an index.
        index.is_building = *only && self.catalog.has_partitions(table.oid);
        let (is_valid, oid) = (!index.is_building, self.attach_index(&mut table, index).await?);
        if table.is_partitioned() {
            let table_oid = table.oid;
            self.put_table(table);
            return match is_valid {
                true => Box::pin(self.pass_part_down(table_oid, oid)).await,
                false => Ok(()),
            };
        }
        self.is_concurrent = *concurrently && self.may_be_concurrent(&table);
        match *is_async || self.is_concurrent {
            true => self.schedule_builds(&mut table, first).await?,
            false => self.backfill_indexes(&mut table, first).await?,
        }
        self.put_table(table);
        Ok(())
    }

    /// An earlier run of the statement may have found that another transaction has the next id.
    pub(super) fn skip_to_reserved_id(&self, table: &mut Table) {
        let held = &self.run.transaction.held;
        let reserved = (table.next_index..table.next_index + keys::RESERVABLE_IDS)
            .find(|id| held.has(&keys::index_reservation(table.storage, *id)));
        table.next_index = reserved.unwrap_or(table.next_index);
    }

    pub(super) fn index_column(
        &self,
        table: &Table,
        index: &Index,
        element: &IndexElement,
    ) -> SqlResult<IndexColumn> {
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
            let value = self.key_value(table, &column)?;
            let inherited = self.binder().row_collation(table, &value);
            let inherited = inherited.and_then(|collation| stored_collation(collation, ty));
            let inherited = table
                .column(column.column)
                .map_or(inherited, |column| column.collation.clone());
            column.collation =
                (stored_collation(collation, ty) != inherited).then(|| collation.name().into_owned());
        }
        let name = operator_class
            .as_ref()
            .map(|name| self.operator_class_name(index.method(), name))
            .transpose()?;
        column.operator_class = self.operator_class(index.method(), name.as_deref(), ty)?;
        let class = OperatorClass::of_key(&self.catalog, index.method(), &column, ty);
        column.items = class.and_then(|class| class.items);
        if !operator_class_parameters.is_empty() && class.is_some_and(OperatorClass::has_signatures) {
            parameters::set(
                &mut column.class_options,
                Subject::Signatures,
                operator_class_parameters,
            )?;
        } else if !operator_class_parameters.is_empty() {
            return Err(SqlError::invalid_value(format!(
                "operator class {} has no options",
                name.unwrap_or_default()
            )));
        }
        refuse_for_method(index, descending.is_some(), "ASC/DESC options")?;
        refuse_for_method(index, nulls_first.is_some(), "NULLS FIRST/LAST options")?;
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
            let name = output_name(&parse_stored(&text)?);
            self.require_storable(name.as_deref().unwrap_or("expr"), bound.ty.oid)?;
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

    /// The operator class that a statement means. That of an extension is in its schema.
    fn operator_class_name(&self, method: &str, name: &QualifiedName) -> SqlResult<String> {
        let home = OperatorClass::named(method, &name.name).and_then(|class| class.home(&self.catalog));
        let named = name
            .schema
            .as_deref()
            .map(|schema| self.catalog.schema(schema))
            .transpose()?;
        let is_found = home.is_some_and(|(schema, _)| match named {
            Some(named) => named == schema,
            None => schema == PG_CATALOG || self.search_path.contains(&schema),
        });
        let is_local = name
            .database
            .as_ref()
            .is_none_or(|database| *database == self.context.database);
        match is_found && is_local {
            true => Ok(name.name.clone()),
            false => Err(no_class(&name.dotted(), method)),
        }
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
            .filter(|_| is_indexable(ty) && (ty.is_geometric() || self.catalog.has_order(ty)));
        let Some(name) = name else {
            return default.map(|_| None).ok_or_else(|| {
                let what = format!(
                    "data type {} has no default operator class for access method \"{method}\"",
                    shown()
                );
                SqlError::new(state::UNDEFINED_OBJECT, what)
                    .hint(match method {
    "gin" | "gist" => "Name an operator class. The extensions btree_gin and btree_gist have those for plain values.",
    "hnsw" | "ivfflat" => "Name the operator class of a distance, such as vector_cosine_ops.",
    _ => "Index a cast of the value to a type that has an order.",
})
            });
        };
        let Some(class) = OperatorClass::named(method, name) else {
            return Err(no_class(name, method));
        };
        if !class.accepts(&self.catalog, ty) || !is_indexable(ty) {
            let what = format!("operator class \"{name}\" does not accept data type {}", shown());
            return Err(SqlError::type_mismatch(what));
        }
        Ok((Some(class) != default).then(|| name.to_owned()))
    }
}

fn no_class(name: &str, method: &str) -> SqlError {
    let what = format!("operator class \"{name}\" does not exist for access method \"{method}\"");
    SqlError::new(state::UNDEFINED_OBJECT, what)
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
        return Err(SqlError::no_feature(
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

/// Sets the access method of a new index that has so many key columns and included ones.
pub(super) fn set_method(
    index: &mut Index,
    method: Option<&Ident>,
    keys: usize,
    included: usize,
) -> SqlResult<()> {
    let method = method.map_or("btree", |method| &method.value);
    index.is_hash = method == "hash";
    index.inverted = match method {
        "btree" | "hash" => None,
        "gin" => Some(InvertedMethod::Gin),
        // PostgreSQL takes rtree for gist.
        "gist" | "rtree" => Some(InvertedMethod::Gist),
        "spgist" => Some(InvertedMethod::Spgist),
        "brin" => Some(InvertedMethod::Brin),
        "hnsw" => Some(InvertedMethod::Hnsw),
        "ivfflat" => Some(InvertedMethod::Ivfflat),
        _ => return Err(SqlError::undefined_object("access method", method)),
    };
    refuse_for_method(index, index.is_unique, "unique indexes")?;
    refuse_for_method(
        index,
        included > 0 && matches!(method, "hash" | "gin" | "brin" | "hnsw" | "ivfflat"),
        "included columns",
    )?;
    refuse_for_method(
        index,
        keys > 1 && matches!(method, "hash" | "spgist" | "hnsw" | "ivfflat"),
        "multicolumn indexes",
    )
}

/// Refuses a feature, unless the index is a B-tree.
pub(super) fn refuse_for_method(index: &Index, is_used: bool, feature: &str) -> SqlResult<()> {
    match index.method() {
        method if is_used && method != "btree" => Err(SqlError::no_feature(format!(
            "access method \"{method}\" does not support {feature}"
        ))),
        _ => Ok(()),
    }
}
