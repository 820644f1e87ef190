//! CREATE SCHEMA, with the objects that it lists.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Object, Schema};
use meridian_sql_ir::privileges::{Privilege, require_member};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::types::text::truncate_name;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

use super::Ddl;

impl Ddl<'_> {
    pub(super) async fn create_schema(&mut self, create: &ast::CreateSchema) -> SqlResult<()> {
        let ast::CreateSchema {
            name,
            if_not_exists,
            authorization,
            elements,
        } = create;
        if *if_not_exists && !elements.is_empty() {
            let what = "CREATE SCHEMA IF NOT EXISTS cannot include schema elements";
            return Err(SqlError::no_feature(what));
        }
        let owner = self.role_named(authorization.as_ref().unwrap_or(&ast::Role::CurrentUser))?;
        let name = truncate_name(name.as_ref().map_or(&owner, |name| &name.value));
        self.require_on_database(Privilege::Create)?;
        require_member(self.context, &owner)?;
        if let Err(error) = self.check_schema_name(name) {
            let is_skipped = *if_not_exists && error.code == state::DUPLICATE_SCHEMA;
            return self.skip_duplicate(error, is_skipped);
        }
        let elements = ordered_elements(elements, name)?;
        let oid = self.oid().await?;
        self.put(Object::Schema(Schema::new(oid, name.to_owned(), owner.clone())));
        self.store(None).await?;
        self.create_elements(oid, owner, &elements).await
    }

    /// Runs each element as a statement of the owner, with the schema first in the search path.
    async fn create_elements(&mut self, schema: Oid, owner: String, elements: &[ast::Ddl]) -> SqlResult<()> {
        let context = Arc::new(Context {
            user: owner,
            ..(**self.context).clone()
        });
        let search_path = [&[schema], self.search_path].concat();
        for element in elements {
            let mut nested = Ddl {
                context: &context,
                search_path: &search_path,
                taken: self.taken.clone(),
                ..Ddl::new(
                    self.frame,
                    self.numbers,
                    self.text,
                    Arc::new(self.catalog.clone()),
                )
            };
            Box::pin(nested.statement(element)).await?;
            nested.store(None).await?;
            self.taken = nested.taken;
            self.catalog = nested.catalog;
            self.notices.extend(nested.notices);
        }
        Ok(())
    }

    /// Refuses a name that no new schema can have.
    pub(super) fn check_schema_name(&self, name: &str) -> SqlResult<()> {
        if name.starts_with("pg_") {
            return Err(SqlError::new(
                state::RESERVED_NAME,
                format!("unacceptable schema name \"{name}\""),
            )
            .detail("The prefix \"pg_\" is reserved for system schemas."));
        }
        if self.catalog.schema(name).is_ok() {
            return Err(SqlError::new(
                state::DUPLICATE_SCHEMA,
                format!("schema \"{name}\" already exists"),
            ));
        }
        Ok(())
    }
}

/// The elements with qualified names, each kind after those that it can refer to.
fn ordered_elements(elements: &[ast::Ddl], schema: &str) -> SqlResult<Vec<ast::Ddl>> {
    let mut kinds: [Vec<ast::Ddl>; 6] = Default::default();
    let [sequences, tables, views, indexes, triggers, grants] = &mut kinds;
    for mut element in elements.iter().cloned() {
        let (kind, name) = match &mut element {
            ast::Ddl::CreateSequence(create) => (&mut *sequences, Some(&mut create.name)),
            ast::Ddl::CreateTable(create) => (&mut *tables, Some(&mut create.name)),
            ast::Ddl::CreateView(create) => (&mut *views, Some(&mut create.name)),
            ast::Ddl::CreateIndex(create) => (&mut *indexes, Some(&mut create.table.name)),
            ast::Ddl::CreateTrigger(create) => (&mut *triggers, Some(&mut create.table)),
            ast::Ddl::Grant(_) => (&mut *grants, None),
            _ => return Err(SqlError::unsupported("this statement as a part of CREATE SCHEMA")),
        };
        if let Some(other) = name
            .and_then(|name| name.schema.replace(schema.to_owned()))
            .filter(|other| other != schema)
        {
            let what = format!(
                "CREATE specifies a schema ({other}) different from the one being created ({schema})"
            );
            return Err(SqlError::new(state::INVALID_SCHEMA_DEFINITION, what));
        }
        kind.push(element);
    }
    Ok(kinds.into_iter().flatten().collect())
}
