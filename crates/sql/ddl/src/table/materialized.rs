//! CREATE and REFRESH MATERIALIZED VIEW.
//!
//! A refresh writes all rows to new storage, and the descriptor publishes that at the commit.
//! Readers never wait for it, so CONCURRENTLY only adds its conditions.

use std::sync::Arc;

use meridian_sql_binder::has_modifying_cte;
use meridian_sql_executor::Acting;
use meridian_sql_ir::catalog::{Index, Materialized, Table};
use meridian_sql_ir::features::Feature;
use meridian_sql_parser::ast::{self, ColumnAction, Persistence, TableAction, TableSource};
use meridian_sql_types::error::state;
use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::{SqlError, SqlResult};

use crate::Ddl;
use crate::view::Resolved;

impl Ddl<'_> {
    pub(crate) async fn create_materialized_view(&mut self, create: &ast::CreateTableAs) -> SqlResult<()> {
        let ast::CreateTableAs {
            name,
            persistence,
            if_not_exists,
            columns: names,
            options,
            source,
            with_data,
        } = create;
        self.run.require_feature(Feature::MaterializedViews, self.tag)?;
        let TableSource::Query(query) = source else {
            return Err(SqlError::internal("a materialized view has no query"));
        };
        if has_modifying_cte(query) {
            return Err(SqlError::no_feature(
                "materialized views must not use data-modifying statements in WITH",
            ));
        }
        if *persistence == Persistence::Unlogged {
            return Err(SqlError::no_feature("materialized views cannot be unlogged"));
        }
        let Resolved {
            text, bound, uses, ..
        } = self.resolve_view(query, &[])?;
        if uses.iter().any(|oid| self.is_temporary(*oid)) {
            return Err(SqlError::no_feature(
                "materialized views must not use temporary tables or views",
            ));
        }
        let Some(mut table) = self
            .new_table(name, *persistence, *if_not_exists, options)
            .await?
        else {
            return Ok(());
        };
        self.add_result_columns(&mut table, &bound.columns, names)?;
        self.add_hidden_key(&mut table).await?;
        table.materialized = Some(Box::new(Materialized {
            query: text,
            search_path: self.search_path.to_vec(),
            uses,
            is_populated: *with_data,
        }));
        self.put_table(table.clone());
        self.check_view(table.oid, &bound)?;
        if !with_data {
            return Ok(());
        }
        self.tag = "SELECT";
        self.populate(table).await
    }

    pub(crate) async fn refresh(&mut self, refresh: &ast::Refresh) -> SqlResult<()> {
        let ast::Refresh {
            name,
            concurrently,
            with_data,
        } = refresh;
        let found = self.catalog.table(self.maintained_oid(name)?);
        let Some(mut table) = found.filter(|table| table.materialized.is_some()).cloned() else {
            let what = format!("\"{}\" is not a materialized view", name.name);
            return Err(match found {
                Some(_) => SqlError::no_feature(&what),
                None => SqlError::wrong_kind(&name.name, "a table or materialized view"),
            });
        };
        if *concurrently {
            self.check_concurrent_refresh(&table, *with_data)?;
        }
        self.discard(table.storage).await?;
        table.storage = self.oid().await?.0;
        self.renew_indexes(&mut table)?;
        if let Some(view) = &mut table.materialized {
            view.is_populated = *with_data;
        }
        match with_data {
            true if *concurrently => self.populate(table).await?,
            true => self.populate(table).await.map_err(as_failed_build)?,
            false => self.put_table(table),
        }
        Ok(())
    }

    fn check_concurrent_refresh(&self, table: &Table, with_data: bool) -> SqlResult<()> {
        if !table.is_populated() {
            return Err(SqlError::no_feature(
                "CONCURRENTLY cannot be used when the materialized view is not populated",
            ));
        }
        if !with_data {
            let what = "CONCURRENTLY and WITH NO DATA options cannot be used together";
            return Err(SqlError::syntax(what));
        }
        let identifies_rows =
            |index: &Index| index.is_unique && !index.is_building && index.expressions().next().is_none();
        // The first index is that of the hidden key.
        if table.indexes.iter().skip(1).any(identifies_rows) {
            return Ok(());
        }
        let [schema, name] = [self.catalog.schema_name(table.schema), &table.name].map(quote_identifier);
        let what = format!("cannot refresh materialized view \"{schema}.{name}\" concurrently");
        Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
            .hint("Give it a unique index on some of its columns, without WHERE."))
    }

    /// Fills new storage with the result of the query. It and the indexes run as the owner.
    async fn populate(&mut self, table: Table) -> SqlResult<()> {
        let view = table.source_view();
        let view = view.ok_or_else(|| SqlError::internal("a materialized view has no query"))?;
        let env = Arc::clone(&Acting::restricted_owner(&table, self.frame.env()));
        let query = self.frame.plan_view(&view, env).await?;
        let owner = Acting::restricted_owner(&table, &self.env());
        self.load_result(table, &query, owner).await
    }
}

/// PostgreSQL builds the indexes after a refresh, and reports duplicates as for a new one.
fn as_failed_build(mut error: SqlError) -> SqlError {
    let index = error
        .message
        .strip_prefix("duplicate key value violates unique constraint");
    if let Some(index) = index.filter(|_| error.code == state::UNIQUE_VIOLATION) {
        error.message = format!("could not create unique index{index}");
        let key = error
            .detail
            .as_deref()
            .and_then(|detail| detail.strip_suffix("already exists."));
        error.detail = key.map(|key| format!("{key}is duplicated."));
    }
    error
}

/// Refuses an action of ALTER TABLE that would change what a materialized view holds.
pub(super) fn check_action(table: &Table, action: &TableAction) -> SqlResult<()> {
    use {ColumnAction as C, TableAction as A};
    let name = match action {
        _ if table.materialized.is_none() => return Ok(()),
        A::RenameColumn { .. }
        | A::Owner(_)
        | A::ClusterOn(_)
        | A::SetAccessMethod(_)
        | A::SetTablespace(_)
        | A::SetParameters(_)
        | A::ResetParameters(_)
        | A::ReplicaIdentity(_) => return Ok(()),
        A::AlterColumn { action, .. } => match action {
            C::SetStatistics(_)
            | C::SetParameters(_)
            | C::ResetParameters(_)
            | C::SetStorage(_)
            | C::SetCompression(_) => return Ok(()),
            C::SetType { .. } => "ALTER COLUMN ... SET DATA TYPE",
            C::SetDefault(_) | C::DropDefault => "ALTER COLUMN ... SET DEFAULT",
            C::SetNotNull => "ALTER COLUMN ... SET NOT NULL",
            C::DropNotNull => "ALTER COLUMN ... DROP NOT NULL",
            _ => "ALTER COLUMN",
        },
        A::AddColumn { .. } => "ADD COLUMN",
        A::DropColumn { .. } => "DROP COLUMN",
        A::AddConstraint(_) => "ADD CONSTRAINT",
        A::DropConstraint { .. } => "DROP CONSTRAINT",
        A::SetLogged(true) => "SET LOGGED",
        A::SetLogged(false) => "SET UNLOGGED",
        A::RowSecurity(true) => "ENABLE ROW SECURITY",
        A::RowSecurity(false) => "DISABLE ROW SECURITY",
        _ => "of this kind",
    };
    let what = format!(
        "ALTER action {name} cannot be performed on relation \"{}\"",
        table.name
    );
    Err(SqlError::wrong_object(what).detail("This operation is not supported for materialized views."))
}
