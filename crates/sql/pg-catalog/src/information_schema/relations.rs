//! Schemas, tables, views, sequences and collations.

use std::collections::BTreeMap;

use meridian_sql_ir::catalog::{Column, Event, INFORMATION_SCHEMA, Object, Sequence, View};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::Oid;
use meridian_sql_types::collation::Collation;

use super::columns::{data_type, numeric_precision};
use super::{ANY, NONE, is_shown, shown_relations};
use crate::classes::{self, Entry};
use crate::declare::{NULL, relation};
use crate::keys;
use crate::views;
use crate::{attributes, sequences};

pub(crate) static RELATIONS: &[Relation] = &[
    relation! {
        INFORMATION_SCHEMA.information_schema_catalog_name = 13227;
        |env| for name in [&env.context.database];
        catalog_name: name = name,
    },
    relation! {
        INFORMATION_SCHEMA.schemata = 13382;
        |env| for schema in schemas(env);
        catalog_name: name = &env.context.database,
        schema_name: name = schema.name(),
        schema_owner: name = classes::schema_owner(env, schema),
        default_character_set_catalog: name = NULL,
        default_character_set_schema: name = NULL,
        default_character_set_name: name = NULL,
        sql_path: varchar = NULL,
    },
    relation! {
        INFORMATION_SCHEMA.tables = 13425, keys = &[keys::name("table_name")];
        |env, scope| for class in shown_relations(env, scope, ANY);
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(class.schema),
        table_name: name = class.name,
        table_type: varchar = table_type(env, &class),
        self_referencing_column_name: name = NULL,
        reference_generation: varchar = NULL,
        user_defined_type_catalog: name = of_type(env, &class).map(|_| env.context.database.as_str()),
        user_defined_type_schema: name = of_type(env, &class).map(|ty| env.catalog.schema_name(ty.schema())),
        user_defined_type_name: name = of_type(env, &class).map(Object::name),
        is_insertable_into: yes_or_no = is_updatable(env, &class),
        is_typed: yes_or_no = of_type(env, &class).is_some(),
        commit_action: varchar = NULL,
    },
    relation! {
        INFORMATION_SCHEMA.views = 13483, keys = &[keys::name("table_name")];
        |env, scope| for class in shown_relations(env, scope, ANY).filter(|class| class.kind() == "v");
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(class.schema),
        table_name: name = class.name,
        view_definition: varchar = own_view(env, &class).map(|view| classes::query_text(env, view, false)),
        check_option: varchar = class.view().and_then(View::check_option).unwrap_or("none").to_uppercase(),
        is_updatable: yes_or_no = is_updatable(env, &class),
        is_insertable_into: yes_or_no = is_updatable(env, &class),
        is_trigger_updatable: yes_or_no = class.view().is_some_and(|view| view.has_instead_of(Event::Update)),
        is_trigger_deletable: yes_or_no = class.view().is_some_and(|view| view.has_instead_of(Event::Delete)),
        is_trigger_insertable_into: yes_or_no = class.view().is_some_and(|view| view.has_instead_of(Event::Insert)),
    },
    relation! {
        INFORMATION_SCHEMA.view_table_usage = 13478, keys = &[keys::name("view_name")];
        |env, scope| for (view, class, _) in view_usage(env, scope);
        view_catalog: name = &env.context.database,
        view_schema: name = env.catalog.schema_name(view.schema),
        view_name: name = &view.name,
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(class.schema),
        table_name: name = class.name,
    },
    relation! {
        INFORMATION_SCHEMA.view_column_usage = 13468, keys = &[keys::name("view_name")];
        |env, scope| for (view, class, column) in view_columns(env, scope);
        view_catalog: name = &env.context.database,
        view_schema: name = env.catalog.schema_name(view.schema),
        view_name: name = &view.name,
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(class.schema),
        table_name: name = class.name,
        column_name: name = column.name,
    },
    relation! {
        INFORMATION_SCHEMA.sequences = 13386, keys = &[keys::name("sequence_name")];
        |env, scope| for sequence in sequences::all(env, scope).filter(|sequence| is_listed(env, sequence));
        sequence_catalog: name = &env.context.database,
        sequence_schema: name = env.catalog.schema_name(sequence.schema),
        sequence_name: name = &sequence.name,
        data_type: varchar = data_type(env, sequence.ty.oid),
        numeric_precision: int4 = numeric_precision(sequence.ty),
        numeric_precision_radix: int4 = 2,
        numeric_scale: int4 = 0,
        start_value: varchar = sequence.start.to_string(),
        minimum_value: varchar = sequence.min.to_string(),
        maximum_value: varchar = sequence.max.to_string(),
        increment: varchar = sequence.increment.to_string(),
        cycle_option: yes_or_no = sequence.cycles,
    },
    relation! {
        INFORMATION_SCHEMA.collations = 13265;
        |env| for collation in crate::collations::all(&env.catalog);
        collation_catalog: name = &env.context.database,
        collation_schema: name = env.catalog.schema_name(env.catalog.collation_name(collation).0),
        collation_name: name = env.catalog.collation_name(collation).1,
        pad_attribute: varchar = "NO PAD",
    },
    relation! {
        INFORMATION_SCHEMA.collation_character_set_applicability = 13270;
        |env| for collation in crate::collations::all(&env.catalog);
        collation_catalog: name = &env.context.database,
        collation_schema: name = env.catalog.schema_name(env.catalog.collation_name(collation).0),
        collation_name: name = env.catalog.collation_name(collation).1,
        character_set_catalog: name = NULL,
        character_set_schema: name = NULL,
        character_set_name: name = env.catalog.database.encoding().name(),
    },
    relation! {
        INFORMATION_SCHEMA.character_sets = 13250;
        |env| for collation in [Collation::built_in(env.context.settings.text("lc_collate"))];
        character_set_catalog: name = NULL,
        character_set_schema: name = NULL,
        character_set_name: name = env.catalog.database.encoding().name(),
        character_repertoire: name = "UCS",
        form_of_use: name = env.catalog.database.encoding().name(),
        default_collate_catalog: name = &env.context.database,
        default_collate_schema: name = collation.map(|_| "pg_catalog"),
        default_collate_name: name = collation.map(Collation::base_name),
    },
];

fn schemas(env: &Env) -> impl Iterator<Item = &Object> {
    let shown = env
        .catalog
        .schemas()
        .filter(|schema| is_shown(env, schema.oid, ANY));
    shown.filter_map(|schema| Some(&**env.catalog.object(schema.oid)?))
}

/// The type of a typed table.
fn of_type<'a>(env: &'a Env, class: &Entry<'_>) -> Option<&'a Object> {
    env.catalog.type_object(class.table()?.of_type?)
}

fn table_type(env: &Env, class: &Entry<'_>) -> &'static str {
    match class.kind() {
        _ if env.catalog.is_temporary_schema(class.schema) => "LOCAL TEMPORARY",
        "v" => "VIEW",
        _ => "BASE TABLE",
    }
}

fn is_updatable(env: &Env, class: &Entry<'_>) -> bool {
    class
        .updatable_columns(env)
        .is_some_and(|all| all.contains(&true))
}

fn own_view<'a>(env: &Env, class: &Entry<'a>) -> Option<&'a View> {
    class.view().filter(|view| is_shown(env, view.oid, NONE))
}

fn is_listed(env: &Env, sequence: &Sequence) -> bool {
    is_shown(env, sequence.oid, ANY) && !is_identity(env, sequence)
}

/// The sequence of an identity column is a part of that column.
pub(super) fn is_identity(env: &Env, sequence: &Sequence) -> bool {
    let column = sequence
        .owned_by
        .and_then(|(table, id)| env.catalog.table(table)?.column(id));
    column.is_some_and(|column| sequences::is_identity_of(sequence, column))
}

/// Each view with a relation of the user's that it reads, and the ids of the columns.
fn view_usage<'a>(env: &'a Env, scope: &Scope) -> Vec<(&'a View, Entry<'a>, Vec<u32>)> {
    let mut all = Vec::new();
    for view in scope.objects(&env.catalog).filter_map(|object| object.as_view()) {
        let mut used = BTreeMap::<Oid, Vec<u32>>::new();
        for (oid, id) in views::dependencies(&env.catalog, &env.context, view).parts {
            used.entry(oid).or_default().push(id);
        }
        for (oid, ids) in used.into_iter().filter(|(oid, _)| is_shown(env, *oid, NONE)) {
            all.extend(
                classes::find(env, oid)
                    .filter(|class| matches!(class.kind(), "r" | "p" | "v"))
                    .map(|class| (view, class, ids)),
            );
        }
    }
    all
}

fn view_columns<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = (&'a View, Entry<'a>, Column)> {
    view_usage(env, scope).into_iter().flat_map(|(view, class, ids)| {
        let columns = attributes::columns_of(env, &class).into_iter();
        columns.filter_map(move |column| ids.contains(&column.id).then_some((view, class, column)))
    })
}
