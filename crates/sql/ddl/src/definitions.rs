//! Rewrites the stored definitions whose objects a statement has renamed, or whose tables it has
//! given other columns.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_binder::Inputs;
use meridian_sql_ir::catalog::{Catalog, Object, Routine, Table, TypeDefinition, View, is_legacy_definition};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::logical::Query;
use meridian_sql_pg_catalog::dependencies::may_name_type;
use meridian_sql_pg_catalog::views::inspector;
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult, Type, interrupt};

use super::Ddl;

/// The old and new names of columns. A statement that renames one neither adds nor drops any.
fn renamed_columns<'o>(old: &'o Object, new: &'o Object) -> impl Iterator<Item = (&'o str, &'o str)> {
    let columns = old.all_columns().iter().zip(new.all_columns());
    columns
        .filter(|(old, new)| old.id == new.id && old.name != new.name)
        .map(|(old, new)| (old.name.as_str(), new.name.as_str()))
}

/// Whether a name has changed that a definition can contain.
fn is_renamed(old: &Object, new: &Object) -> bool {
    let is_relabeled = matches!((old, new), (Object::Enum(old), Object::Enum(new))
        if old.labels.iter().any(|label| !new.labels.contains(label)));

    old.name() != new.name()
        || old.schema() != new.schema()
        || is_relabeled
        || renamed_columns(old, new).next().is_some()
}

/// The extensions of this schema that are now in another, which renames their types. A dropped one
/// renames nothing: its users have gone with it.
fn moved_extensions(old: &Object, now: &Catalog) -> impl Iterator<Item = Oid> {
    let extensions = old.as_schema().into_iter().flat_map(|schema| &schema.extensions);
    extensions
        .filter(|extension| {
            now.extension(&extension.name)
                .is_some_and(|(home, _)| home != old.oid())
        })
        .map(|extension| extension.oid)
}

fn has_other_columns(old: &Object, new: &Object) -> bool {
    let ids = |object| Object::columns(object).map(|column| column.id);
    !ids(old).eq(ids(new))
}

/// The error for a stored definition that no longer binds. `obstacle`: what the user should drop.
pub(super) fn would_break(kind: &str, name: &str, cause: &SqlError, obstacle: &str) -> SqlError {
    let what = format!("{kind} {name} would no longer work: {}", cause.message);
    SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
        .hint(format!("Drop {obstacle} first, and create it again afterwards."))
}

/// Fails unless the stored text of a view binds, with the result types of `expected`.
fn check_view(catalog: &Catalog, context: &Arc<Context>, oid: Oid, expected: &Query) -> SqlResult<()> {
    let Some(view) = catalog.object(oid).and_then(|object| object.any_view()) else {
        return Ok(());
    };
    let types = |query: &Query| {
        query
            .columns
            .iter()
            .map(|column| column.ty.oid)
            .collect::<Vec<_>>()
    };
    match inspector(catalog, context, &[]).view_definition(&view) {
        Ok((_, query)) if types(&query) == types(expected) => Ok(()),
        Ok(_) => Err(SqlError::internal("the stored query returns other columns")),
        // Views may refer to each other. That is an error only when they are read.
        Err(error) if error.code == state::INVALID_OBJECT_DEFINITION => Ok(()),
        Err(error) => Err(error),
    }
}

/// The objects that definitions must follow.
struct Changes {
    renamed: Vec<Oid>,
    reshaped: Vec<Oid>,
    /// The extensions that have another schema.
    moved: Vec<Oid>,
}

impl Changes {
    fn among(changed: &BTreeSet<Oid>, before: &Catalog, after: &Catalog) -> Self {
        let (mut renamed, mut reshaped, mut moved) = (Vec::new(), Vec::new(), Vec::new());
        for old in changed.iter().filter_map(|oid| before.object(*oid)) {
            let new = after.object(old.oid());
            if new.is_some_and(|new| is_renamed(old, new)) {
                renamed.push(old.oid());
            }
            moved.extend(moved_extensions(old, after));
            if new.is_some_and(|new| has_other_columns(old, new)) {
                reshaped.push(old.oid());
            }
        }
        Self {
            renamed,
            reshaped,
            moved,
        }
    }
}

/// Rewrites the definitions of `renamed`, a copy of `before` in which only names have changed.
pub fn follow_renames(before: &Catalog, renamed: Catalog) -> SqlResult<Catalog> {
    let changes = Changes::among(&before.differences(&renamed), before, &renamed);
    let context = Arc::new(Context {
        database: before.database.name.clone(),
        ..before.database.context()
    });
    let mut rewriter = Rewriter {
        before,
        catalog: renamed,
        context: &context,
        search_path: &[],
    };
    rewriter.follow(&changes)?;
    // A definition that cannot be bound is passed over, but not because of an interrupt.
    interrupt::check()?;
    Ok(rewriter.catalog)
}

impl Ddl<'_> {
    pub(super) fn rewrite_definitions(&mut self) -> SqlResult<()> {
        let changes = Changes::among(&self.changed, &self.before, &self.catalog);
        if changes.renamed.is_empty() && changes.reshaped.is_empty() && changes.moved.is_empty() {
            return Ok(());
        }
        let mut rewriter = Rewriter {
            before: &self.before,
            catalog: self.catalog.clone(),
            context: self.context,
            search_path: self.search_path,
        };
        rewriter.follow(&changes)?;
        let rewritten = rewriter.catalog.differences(&self.catalog);
        // A writer on an older node takes rewritten text for a new rule or type.
        if changes.reshaped.is_empty() && Feature::OnlineChanges.is_enabled(&*self.run.txn) {
            self.followers = &rewritten - &self.before.differences(&self.catalog);
        }
        self.catalog = rewriter.catalog;
        self.changed.extend(rewritten);
        Ok(())
    }

    pub(super) fn check_view(&self, oid: Oid, expected: &Query) -> SqlResult<()> {
        check_view(&self.catalog, self.context, oid, expected)
    }
}

/// Binds definitions in `before`, and prints them for `catalog`.
struct Rewriter<'a> {
    before: &'a Catalog,
    catalog: Catalog,
    context: &'a Arc<Context>,
    search_path: &'a [Oid],
}

impl Rewriter<'_> {
    fn follow(&mut self, changes: &Changes) -> SqlResult<()> {
        let Changes {
            renamed,
            reshaped,
            moved,
        } = changes;
        let before = self.before;
        let all = renamed.iter().chain(reshaped);
        let names: Vec<_> = all.filter_map(|oid| before.object(*oid)).collect();
        // A constant in any definition can have the name of an object, or the fields of a type.
        let has_renames = !renamed.is_empty() || !moved.is_empty();
        let is_type = |object: &Object| object.as_type().is_some() || before.is_used_as_type(object.oid());
        let affects_all = has_renames || names.iter().any(|object| is_type(object));
        let mut views = Vec::new();
        let mut dependents = before.possible_users(names.iter().map(|named| named.oid()));
        dependents.extend(
            moved
                .iter()
                .flat_map(|oid| before.possible_users_of_extension(*oid)),
        );
        dependents.sort_by_key(|object| object.oid());
        dependents.dedup_by_key(|object| object.oid());
        for old in &dependents {
            // A cast to the row type of a table has its name.
            let affects_all = affects_all || names.iter().any(|named| may_name_type(old, named));
            if affects_all {
                self.rewrite_expressions(old, has_renames);
            }
            if let Some(old) = old.any_view()
                && (affects_all || old.uses.iter().any(|used| reshaped.contains(used)))
                && self.view(old.oid).is_some_and(|new| new.query == old.query)
            {
                views.push(old);
            }
        }
        self.rewrite_views(&views)?;
        self.rewrite_policies(&dependents)?;
        let routines = dependents.iter().filter_map(|object| object.as_routine());
        let mut defining = routines.filter(|routine| routine.definitions().next().is_some());
        defining.try_for_each(|routine| self.rewrite_routine(routine))
    }

    fn view(&self, oid: Oid) -> Option<Cow<'_, View>> {
        self.catalog.object(oid)?.any_view()
    }

    fn rewrite_views(&mut self, views: &[Cow<'_, View>]) -> SqlResult<()> {
        let before = self.before;
        let mut rewritten = Vec::new();
        for view in views {
            // A view that an earlier release has broken stays as it is.
            if let Ok((definition, query)) = inspector(before, self.context, &[]).view_definition(view) {
                self.set_query(view.oid, definition.renamed(&self.catalog, &[]));
                rewritten.push((view, definition, query));
            }
        }
        rewritten.retain(|(view, _, query)| self.check_view(view.oid, query).is_err());
        // A row that has passed through a subquery does not say which table names its fields.
        for (view, definition, query) in &rewritten {
            let versions = view
                .uses
                .iter()
                .filter_map(|oid| before.object(*oid).zip(self.catalog.object(*oid)));
            let fields: Vec<_> = versions
                .flat_map(|(old, new)| renamed_columns(old, new))
                .collect();
            if self.check_view(view.oid, query).is_err() {
                self.set_query(view.oid, definition.renamed(&self.catalog, &fields));
            }
        }
        for (view, _, query) in &rewritten {
            self.check_view(view.oid, query)
                .map_err(|error| would_break("view", &view.name, &error, "the view"))?;
        }
        Ok(())
    }

    fn set_query(&mut self, oid: Oid, query: String) {
        if self.view(oid).is_some_and(|view| view.query != query)
            && let Some(mut object) = self.catalog.object(oid).map(|object| (**object).clone())
        {
            if let Object::View(view) = &mut object {
                view.query = query;
            } else if let Object::Table(table) = &mut object
                && let Some(view) = &mut table.materialized
            {
                view.query = query;
            }
            self.catalog.insert(object);
        }
    }

    fn check_view(&self, oid: Oid, expected: &Query) -> SqlResult<()> {
        check_view(&self.catalog, self.context, oid, expected)
    }

    /// Rewrites the expressions of a table, or the defaults of a view.
    fn rewrite_expressions(&mut self, old: &Object, has_renames: bool) {
        let Some(current) = self.catalog.object(old.oid()) else {
            return;
        };
        let rewrite = |text: &mut String, table: Option<&Table>, ty: Option<Type>| {
            if let Ok((definition, _)) =
                inspector(self.before, self.context, self.search_path).expression_definition(text, table, ty)
            {
                let renamed = definition.renamed(&self.catalog, &[]);
                // An earlier release may have stored a name where an OID is printed now.
                let may_be_stale = has_renames && !is_legacy_definition(text);
                if may_be_stale || renamed != definition.stored() || old.name() != current.name() {
                    *text = renamed;
                }
            }
        };
        let mut new = (**current).clone();
        new.change_triggers(|all| {
            for text in all.iter_mut().filter_map(|trigger| trigger.condition.as_mut()) {
                let mut binder = inspector(self.before, self.context, self.search_path);
                if let Some(Ok(definition)) = old
                    .written_table()
                    .map(|table| binder.condition_definition(text, &table))
                {
                    *text = definition.renamed(&self.catalog, &[]);
                }
            }
        });
        let columns = match &mut new {
            Object::Table(table) => {
                let checks = table.checks.iter_mut().map(|check| &mut check.condition);
                let parts = table.partition_key.iter_mut().flat_map(|key| &mut key.parts);
                let of_key = parts.filter_map(|part| part.key.expression.as_mut());
                let of_indexes = table.indexes.iter_mut().flat_map(|index| {
                    index
                        .columns
                        .iter_mut()
                        .filter_map(|key| key.expression.as_mut())
                        .chain(&mut index.predicate)
                });
                checks
                    .chain(of_indexes)
                    .chain(of_key)
                    .for_each(|text| rewrite(text, old.as_table(), None));
                &mut table.columns
            }
            Object::View(view) => &mut view.columns,
            Object::Type(found) => {
                let table = old.as_type().and_then(|old| self.before.value_table(old));
                if let TypeDefinition::Domain(domain) = &mut found.definition {
                    let ty = self.before.base_type(domain.over);
                    domain
                        .default
                        .iter_mut()
                        .for_each(|text| rewrite(text, None, Some(ty)));
                    domain
                        .checks
                        .iter_mut()
                        .for_each(|check| rewrite(&mut check.condition, table.as_ref(), None));
                }
                &mut Vec::new()
            }
            Object::Schema(_)
            | Object::Routine(_)
            | Object::Sequence(_)
            | Object::Enum(_)
            | Object::Collation(_) => return,
        };
        for column in columns {
            column
                .default
                .iter_mut()
                .for_each(|text| rewrite(text, None, Some(column.ty)));
            column
                .generated
                .iter_mut()
                .for_each(|text| rewrite(text, old.as_table(), Some(column.ty)));
        }
        if new != **current {
            self.catalog.insert(new);
        }
    }

    /// Rewrites the policies of these objects, which may name something that the statement has
    /// renamed or given other columns.
    fn rewrite_policies(&mut self, affected: &[&Arc<Object>]) -> SqlResult<()> {
        let before = self.before;
        let tables = affected.iter().filter_map(|object| object.as_table());
        for old in tables.filter(|table| !table.row_security.policies.is_empty()) {
            let Some(current) = self.catalog.table(old.oid) else {
                continue;
            };
            let mut new = current.clone();
            let policies = new.row_security.policies.iter_mut();
            for text in policies.flat_map(|policy| policy.using.iter_mut().chain(&mut policy.check)) {
                let Ok(definition) = inspector(before, self.context, &[]).policy_definition(text, old) else {
                    continue;
                };
                *text = definition.renamed(&self.catalog, &[]);
                let checked = inspector(&self.catalog, self.context, &[]).policy_definition(text, current);
                checked.map_err(|error| would_break("a policy of table", &old.name, &error, "the policy"))?;
            }
            if new != *current {
                self.catalog.insert(Object::Table(new));
            }
        }
        Ok(())
    }

    /// Gives the stored definitions of a routine the names that objects have now.
    fn rewrite_routine(&mut self, old: &Routine) -> SqlResult<()> {
        let current = self.catalog.routine(old.oid);
        let Some(current) = current.filter(|new| new.definitions().eq(old.definitions())) else {
            return Ok(());
        };
        let (mut new, inputs) = ((**current).clone(), Inputs::declared(old));
        for parameter in &mut new.parameters {
            let Some(text) = &mut parameter.default else {
                continue;
            };
            // Only the parameter tells which attributes a ROW(…) must follow.
            let ty = Some(self.before.base_type(parameter.ty.into())).filter(|ty| ty.oid.is_composite());
            if let Ok((definition, _)) =
                inspector(self.before, self.context, &[]).expression_definition(text, None, ty)
            {
                *text = definition.renamed(&self.catalog, &[]);
            }
        }
        let renamed_inputs = Inputs::declared(current);
        for statement in new.standard_body.iter_mut().flat_map(|body| &mut body.statements) {
            let bound = inspector(self.before, self.context, &[]).body_definition(old, &inputs, statement);
            let Ok((definition, _)) = bound else { continue };
            statement.0 = definition.renamed(&self.catalog, &[]);
            let mut binder = inspector(&self.catalog, self.context, &[]);
            binder
                .body_definition(current, &renamed_inputs, statement)
                .map_err(|error| would_break(old.kind(), &old.name, &error, "it"))?;
        }
        if new != **current {
            self.catalog.insert(Object::Routine(Arc::new(new)));
        }
        Ok(())
    }
}
