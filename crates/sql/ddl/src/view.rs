//! CREATE VIEW and ALTER VIEW.

use meridian_sql_binder::deparse::format_type;
use meridian_sql_binder::has_modifying_cte;
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::stored_name;
use meridian_sql_ir::catalog::{Column, FIRST_OID, Object, View, is_legacy_definition};
use meridian_sql_ir::logical::Query;
use meridian_sql_parser::ast::{self, ColumnAction, Parameter, Persistence, TableAction};
use meridian_sql_pg_catalog::views::inspector;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::types::text::truncate_name;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;
use super::table::{MAX_COLUMNS, reset_parameters, stored_collation};

/// The query of a new view.
pub(super) struct Resolved {
    pub(super) text: String,
    pub(super) bound: Query,
    columns: Vec<Column>,
    /// For each column, whether releases before 0.1.17 stored no collation for it. They missed that
    /// of set operations and aggregates.
    was_uncollated: Vec<bool>,
    pub(super) uses: Vec<Oid>,
}

impl Ddl<'_> {
    pub(super) async fn create_view(&mut self, create: &ast::CreateView) -> SqlResult<()> {
        let ast::CreateView {
            name,
            or_replace,
            persistence,
            columns,
            parameters,
            query,
        } = create;
        let Resolved {
            text,
            bound,
            mut columns,
            was_uncollated,
            uses,
        } = self.resolve_view(query, columns)?;
        let wants_temporary = match persistence {
            Persistence::Permanent => false,
            Persistence::Temporary => true,
            Persistence::Unlogged => {
                return Err(SqlError::syntax(
                    "views cannot be unlogged because they do not have storage",
                ));
            }
        };
        // What a view reads must last as long as the view.
        let reads_temporary = uses.iter().any(|oid| self.is_temporary(*oid));
        if reads_temporary && !wants_temporary {
            self.notice(format!("view \"{}\" will be a temporary view", name.name));
        }
        let (schema, name, is_temporary) = self.placed(name, wants_temporary || reads_temporary).await?;
        let mut triggers = Vec::new();
        let (oid, owner, acl, comment) = match self.replaced_view(schema, &name, *or_replace)? {
            Some(old) => {
                self.keep_columns(&old, &mut columns, &was_uncollated)?;
                triggers = old.triggers;
                (old.oid, old.owner, old.acl, old.comment)
            }
            None => {
                let oid = self.oid().await?;
                self.temporary.extend(is_temporary.then_some((oid, false)));
                (oid, self.context.user.clone(), Default::default(), None)
            }
        };
        check_column_names(&columns)?;
        let search_path = self.search_path.to_vec();
        let mut view = View {
            oid,
            schema,
            name,
            owner,
            columns,
            query: text,
            search_path,
            uses,
            options: Vec::new(),
            triggers,
            acl,
            comment,
            conversions: None,
        };
        self.set_view_options(&mut view, parameters)?;
        self.put(Object::View(view));
        self.check_view(oid, &bound)
    }

    pub(super) fn resolve_view(&self, query: &ast::Query, names: &[ast::Ident]) -> SqlResult<Resolved> {
        if matches!(&query.body, ast::QueryBody::Select(select) if select.into.is_some()) {
            return Err(SqlError::no_feature("views must not contain SELECT INTO"));
        }
        let mut binder = self.definer();
        let defined = binder.define_query(query);
        for relation in &binder.uses {
            self.reach(*relation, LockMode::AccessShare);
        }
        let (definition, bound) = defined?;
        if has_modifying_cte(query) {
            return Err(SqlError::no_feature(
                "views must not contain data-modifying statements in WITH",
            ));
        }
        if names.len() > bound.columns.len() {
            return Err(SqlError::syntax(
                "CREATE VIEW specifies more column names than columns",
            ));
        }
        let (mut names, mut columns) = (names.iter(), Vec::new());
        for (result, id) in bound.columns.iter().zip(1..) {
            let (name, ty) = (names.next().map_or(&result.name, |name| &name.value), result.ty);
            // The row of a system relation has a type of its own in PostgreSQL, and is a record.
            let is_row = ty.oid.element().unwrap_or(ty.oid) == Oid::RECORD
                && (definition.uses_whole_row() || result.source.1 != 0);
            if !is_row {
                self.require_storable(name, ty.oid)?;
            }
            let collation = result
                .collation
                .and_then(|collation| stored_collation(collation, ty.oid));
            columns.push(Column {
                collation,
                domain: result.domain,
                ..Column::new(id, name.clone(), ty)
            });
        }
        let ids = bound.columns.iter().map(|result| result.id);
        let was_uncollated = ids.map(|id| binder.column_collation(id).is_none()).collect();
        let mut uses = binder.uses;
        uses.sort_unstable();
        uses.dedup();
        Ok(Resolved {
            text: definition.stored(),
            bound,
            columns,
            was_uncollated,
            uses,
        })
    }

    /// The view that has this name already, if it may be replaced.
    fn replaced_view(&self, schema: Oid, name: &str, or_replace: bool) -> SqlResult<Option<View>> {
        let Some(oid) = self.catalog.relation_in(schema, name) else {
            return Ok(None);
        };
        if !or_replace {
            return Err(SqlError::duplicate_table(name));
        }
        self.require_owner(oid)?;
        match self.catalog.object(oid).map(|object| &**object) {
            Some(Object::View(view)) => Ok(Some(view.clone())),
            _ => Err(SqlError::wrong_kind(name, "a view")),
        }
    }

    /// A new query can only add columns at the end. The others keep their defaults and comments.
    fn keep_columns(&self, view: &View, new: &mut [Column], was_uncollated: &[bool]) -> SqlResult<()> {
        // Version 1 has no collations, and derived typmods by other rules.
        let (old, is_exact) = (&view.columns, !is_legacy_definition(&view.query));
        let refused = |what: String| {
            Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what)
                .hint("Drop the view first. A new definition can only add columns at the end."))
        };
        if new.len() < old.len() {
            return refused("cannot drop columns from view".to_owned());
        }
        for ((old, new), was_uncollated) in old.iter().zip(new).zip(was_uncollated) {
            let name = &old.name;
            if new.name != *name && new.name != truncate_name(name) {
                return refused(format!(
                    "cannot change name of view column \"{name}\" to \"{}\"",
                    new.name
                ));
            }
            // Earlier releases have given whole rows the type `record`.
            let is_row = |ty: Oid| ty.element().unwrap_or(ty).is_row();
            let has_type = old.ty.oid.0 < FIRST_OID && is_row(old.ty.oid) && is_row(new.ty.oid);
            if !has_type && (new.declared().oid != old.declared().oid || is_exact && new.ty != old.ty) {
                let [from, to] = [old.declared(), new.declared()]
                    .map(|ty| format_type(&self.catalog, self.search_path, ty));
                return refused(format!(
                    "cannot change data type of view column \"{name}\" from {from} to {to}"
                ));
            }
            let may_be_missed = *was_uncollated && old.collation.is_none();
            if is_exact && !may_be_missed && new.collation != old.collation {
                let [from, to] = [&old.collation, &new.collation].map(|name| {
                    let collation = name.as_deref().and_then(Collation::named);
                    self.catalog
                        .collation_name(collation.unwrap_or(Collation::DEFAULT))
                        .1
                });
                return refused(format!(
                    "cannot change collation of view column \"{name}\" from \"{from}\" to \"{to}\""
                ));
            }
            *new = Column {
                ty: new.ty,
                collation: new.collation.take(),
                ..old.clone()
            };
        }
        Ok(())
    }

    fn set_view_options(&self, view: &mut View, parameters: &[Parameter]) -> SqlResult<()> {
        let invalid = |what| Err(SqlError::invalid_value(what));
        for (
            index,
            Parameter {
                namespace,
                name,
                value,
            },
        ) in parameters.iter().enumerate()
        {
            if let Some(namespace) = namespace {
                return invalid(format!("unrecognized parameter namespace \"{namespace}\""));
            }
            if parameters.iter().take(index).any(|earlier| earlier.name == *name) {
                return invalid(format!("parameter \"{}\" specified more than once", name.value));
            }
            view.set_option(
                name.value.clone(),
                value
                    .as_ref()
                    .map_or_else(|| "true".to_owned(), |value| value.text().to_lowercase()),
            )?;
        }
        if view.check_option().is_some()
            && let Some(reason) = inspector(&self.catalog, self.context, &[]).check_option_obstacle(view)?
        {
            let what = "WITH CHECK OPTION is supported only on automatically updatable views";
            return Err(SqlError::no_feature(what).hint(reason));
        }
        Ok(())
    }

    /// ALTER VIEW, or ALTER TABLE of a view that the user owns.
    pub(super) fn alter_view(&mut self, mut view: View, actions: &[TableAction]) -> SqlResult<()> {
        let mut owner = None;
        for action in actions {
            match action {
                TableAction::SetParameters(parameters) => self.set_view_options(&mut view, parameters)?,
                TableAction::ResetParameters(parameters) => reset_parameters(&mut view.options, parameters)?,
                TableAction::AlterColumn {
                    name,
                    action: ColumnAction::SetDefault(value),
                } => {
                    let column = column_of(&mut view, &name.value)?;
                    column.default = self.stored_default(value, column)?;
                }
                TableAction::AlterColumn {
                    name,
                    action: ColumnAction::DropDefault,
                } => column_of(&mut view, &name.value)?.default = None,
                TableAction::RenameColumn { from, to } => rename_column(&mut view, &from.value, &to.value)?,
                TableAction::Owner(role) => owner = Some(role),
                _ => {
                    let what = format!("this ALTER action cannot be performed on view \"{}\"", view.name);
                    return Err(
                        SqlError::wrong_object(what).hint("Alter its tables, or use CREATE OR REPLACE VIEW.")
                    );
                }
            }
        }
        let view = Object::View(view);
        self.put(view.clone());
        owner.map_or(Ok(()), |role| self.give_to(&view, role))
    }
}

fn check_column_names(columns: &[Column]) -> SqlResult<()> {
    if columns.len() > MAX_COLUMNS {
        return Err(SqlError::new(
            state::TOO_MANY_COLUMNS,
            format!("views can have at most {MAX_COLUMNS} columns"),
        ));
    }
    let mut names = std::collections::BTreeSet::new();
    match columns.iter().find(|column| !names.insert(&column.name)) {
        Some(column) => Err(SqlError::repeated_column(&column.name)),
        None => Ok(()),
    }
}

fn column_of<'v>(view: &'v mut View, name: &str) -> SqlResult<&'v mut Column> {
    let name = stored_name(name, view.columns.iter().map(|column| column.name.as_str())).to_owned();
    let found = view.columns.iter_mut().find(|column| column.name == name);
    found.ok_or_else(|| SqlError::undefined_column(name, &view.name))
}

fn rename_column(view: &mut View, from: &str, to: &str) -> SqlResult<()> {
    let is_taken = column_of(view, to).is_ok();
    to.clone_into(&mut column_of(view, from)?.name);
    match is_taken {
        true => Err(SqlError::new(
            state::DUPLICATE_COLUMN,
            format!("column \"{to}\" of relation \"{}\" already exists", view.name),
        )),
        false => Ok(()),
    }
}
