//! Triggers, as the system catalogs show them.

use std::sync::Arc;

use meridian_sql_ir::catalog::{
    Catalog, Enabled, Event, INFORMATION_SCHEMA, Object, PG_CATALOG, Timing, Trigger, TriggerFunction,
    definition_text,
};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::{Context, Datum, Oid, SqlResult};

use crate::arguments::{is_true_at, oid_at, text_or_null};
use crate::declare::{NO_OID, NULL, relation};
use crate::dependencies::Used;
use crate::information_schema::{BEYOND_SELECT, NONE, is_shown};
use crate::views::inspector;
use crate::{builtins, identifiers, keys, names, search_path};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_trigger = 2620,
            keys = &[keys::oid("oid"), keys::oid("tgrelid"), keys::part_name("tgname")];
        |env, scope| for (relation, trigger) in all(env, scope);
        oid: oid = trigger.oid,
        tgrelid: oid = relation.oid(),
        tgparentid: oid = trigger.inherited_from
            .or_else(|| relation.as_table()?.formerly_inherited_from(trigger.oid))
            .unwrap_or(NO_OID),
        tgname: name = &trigger.name,
        tgfoid: oid = function_oid(trigger),
        tgtype: int2 = type_bits(trigger),
        tgenabled: char = enabled_letter(trigger.enabled),
        tgisinternal: bool = false,
        tgconstrrelid: oid = trigger.constraint.as_ref().and_then(|found| found.from).unwrap_or(NO_OID),
        tgconstrindid: oid = NO_OID,
        tgconstraint: oid = trigger.constraint.as_ref().map_or(NO_OID, |_| trigger.oid),
        tgdeferrable: bool = initially_deferred(trigger).is_some(),
        tginitdeferred: bool = initially_deferred(trigger) == Some(true),
        tgnargs: int2 = trigger.arguments.len(),
        tgattr: int2vector = trigger.columns.clone(),
        tgargs: bytea = Datum::Bytea(trigger.arguments.iter().flat_map(|it| it.bytes().chain([0])).collect()),
        tgqual: text = trigger.condition.as_ref(),
        tgoldtable: name = trigger.old_table.as_ref(),
        tgnewtable: name = trigger.new_table.as_ref(),
    },
    relation! {
        INFORMATION_SCHEMA.triggers = 13440,
            keys = &[keys::name("event_object_table"), keys::part_name("trigger_name")];
        |env, scope| for (relation, trigger, event) in by_event(env, scope);
        trigger_catalog: name = &env.context.database,
        trigger_schema: name = env.catalog.schema_name(relation.schema()),
        trigger_name: name = &trigger.name,
        event_manipulation: varchar = event.name(),
        event_object_catalog: name = &env.context.database,
        event_object_schema: name = env.catalog.schema_name(relation.schema()),
        event_object_table: name = relation.name(),
        action_order: int4 = firing_order(relation, trigger, event),
        action_condition: varchar =
            condition(env, relation, trigger, false).filter(|_| is_shown(env, relation.oid(), NONE)),
        action_statement: varchar = action(env, trigger),
        action_orientation: varchar = trigger.level(),
        action_timing: varchar = trigger.timing.name(),
        action_reference_old_table: name = trigger.old_table.as_ref(),
        action_reference_new_table: name = trigger.new_table.as_ref(),
        action_reference_old_row: name = NULL,
        action_reference_new_row: name = NULL,
        created: timestamptz = NULL,
    },
    relation! {
        INFORMATION_SCHEMA.triggered_update_columns = 13435, keys = &[keys::name("event_object_table")];
        |env, scope| for (relation, trigger, column) in by_column(env, scope);
        trigger_catalog: name = &env.context.database,
        trigger_schema: name = env.catalog.schema_name(relation.schema()),
        trigger_name: name = &trigger.name,
        event_object_catalog: name = &env.context.database,
        event_object_schema: name = env.catalog.schema_name(relation.schema()),
        event_object_table: name = relation.name(),
        event_object_column: name = column,
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("pg_get_triggerdef", &[Oid::OID], Oid::TEXT, definition),
    Descriptor::catalog("pg_get_triggerdef", &[Oid::OID, Oid::BOOL], Oid::TEXT, definition),
];

fn all<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = (&'a Object, &'a Trigger)> {
    let relations = scope.objects(&env.catalog).map(|object| -> &'a Object { object });
    relations.flat_map(|relation| relation.triggers().iter().map(move |trigger| (relation, trigger)))
}

/// The standard knows no TRUNCATE.
fn by_event<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = (&'a Object, &'a Trigger, Event)> {
    let shown = all(env, scope).filter(|(relation, _)| is_shown(env, relation.oid(), BEYOND_SELECT));
    shown.flat_map(|(relation, trigger)| {
        let events = trigger.events.iter().filter(|event| **event != Event::Truncate);
        events.map(move |event| (relation, trigger, *event))
    })
}

fn by_column<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = (&'a Object, &'a Trigger, &'a str)> {
    let updates = by_event(env, scope).filter(|(.., event)| *event == Event::Update);
    updates.flat_map(|(relation, trigger, _)| {
        watched(relation, trigger).map(move |name| (relation, trigger, name))
    })
}

/// The names of the columns of UPDATE OF.
fn watched<'a>(relation: &'a Object, trigger: &'a Trigger) -> impl Iterator<Item = &'a str> {
    let named = |id: &u32| Some(relation.columns().find(|column| column.id == *id)?.name.as_str());
    trigger.columns.iter().filter_map(named)
}

/// The relation that has the trigger with this OID, and the trigger.
pub(super) fn find(catalog: &Catalog, oid: Oid) -> Option<(&Object, &Trigger)> {
    catalog
        .holders(oid)
        .find_map(|relation| Some((relation, relation.trigger(oid)?)))
}

fn initially_deferred(trigger: &Trigger) -> Option<bool> {
    trigger.constraint.as_ref()?.initially_deferred
}

fn function_oid(trigger: &Trigger) -> Oid {
    match &trigger.function {
        TriggerFunction::Routine(oid) => *oid,
        TriggerFunction::BuiltIn(name) => {
            let found = builtins().functions.exact(name, &[]);
            found.map_or(NO_OID, |function| Oid(function.id.0))
        }
    }
}

fn type_bits(trigger: &Trigger) -> i16 {
    let timing = match trigger.timing {
        Timing::After => 0,
        Timing::Before => 2,
        Timing::InsteadOf => 64,
    };
    let events = trigger.events.iter().map(|event| match event {
        Event::Insert => 4,
        Event::Delete => 8,
        Event::Update => 16,
        Event::Truncate => 32,
    });
    i16::from(trigger.is_for_rows) + timing + events.sum::<i16>()
}

fn enabled_letter(enabled: Enabled) -> &'static str {
    match enabled {
        Enabled::Origin => "O",
        Enabled::Replica => "R",
        Enabled::Always => "A",
        Enabled::Never => "D",
    }
}

/// Its position, from 1, among the triggers that fire at the same moment.
fn firing_order(relation: &Object, trigger: &Trigger, event: Event) -> usize {
    let is_peer = |other: &&Trigger| {
        (other.timing, other.is_for_rows) == (trigger.timing, trigger.is_for_rows)
            && other.events.contains(&event)
    };
    let peers = relation.triggers().iter().filter(is_peer);
    peers.take_while(|other| other.oid != trigger.oid).count() + 1
}

fn condition(env: &Env, relation: &Object, trigger: &Trigger, is_pretty: bool) -> Option<String> {
    let (text, table, path) = (
        trigger.condition.as_ref()?,
        relation.written_table()?,
        search_path(env),
    );
    let bound = inspector(&env.catalog, &env.context, &path).condition_definition(text, &table);
    Some(bound.map_or_else(
        |_| definition_text(text).to_owned(),
        |found| found.shown(&path, is_pretty, &[]),
    ))
}

/// What UPDATE OF and WHEN need.
pub fn dependencies(catalog: &Catalog, context: &Arc<Context>, relation: &Object, trigger: &Trigger) -> Used {
    let mut used = Used::default();
    used.parts
        .extend(trigger.columns.iter().map(|id| (relation.oid(), *id)));
    if let Some(text) = &trigger.condition
        && let Some(table) = relation.written_table()
    {
        used.add(
            inspector(catalog, context, &[])
                .condition_definition(text, &table)
                .ok(),
        );
    }
    used
}

fn action(env: &Env, trigger: &Trigger) -> String {
    let signature = identifiers::name_of(env, function_oid(trigger), Oid::REGPROCEDURE).unwrap_or_default();
    let arguments = trigger
        .arguments
        .iter()
        .map(|text| format!("'{}'", text.replace('\'', "''")));
    let name = signature.strip_suffix("()").unwrap_or(&signature);
    format!(
        "EXECUTE FUNCTION {name}({})",
        arguments.collect::<Vec<_>>().join(", ")
    )
}

fn event_list(env: &Env, relation: &Object, trigger: &Trigger) -> String {
    let columns: Vec<_> = watched(relation, trigger)
        .map(|name| names::quoted(env, name))
        .collect();
    let events = trigger.events.iter().map(|event| match event {
        Event::Update if !columns.is_empty() => format!("UPDATE OF {}", columns.join(", ")),
        event => event.name().to_owned(),
    });
    events.collect::<Vec<_>>().join(" OR ")
}

fn definition(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let found = find(&env.catalog, oid_at(args, 0));
    Ok(text_or_null(found.map(|(relation, trigger)| {
        statement(env, relation, trigger, is_true_at(args, 1))
    })))
}

/// The statement that creates it.
fn statement(env: &Env, relation: &Object, trigger: &Trigger, is_pretty: bool) -> String {
    let table = names::relation_name(env, relation.oid()).filter(|_| is_pretty);
    let mut text = format!(
        "CREATE {}TRIGGER {} {} {} ON {} ",
        trigger.constraint.as_ref().map_or("", |_| "CONSTRAINT "),
        names::quoted(env, &trigger.name),
        trigger.timing.name(),
        event_list(env, relation, trigger),
        table.unwrap_or_else(|| names::qualified(env, relation.schema(), relation.name())),
    );
    if let Some(constraint) = &trigger.constraint {
        let from = constraint.from.and_then(|oid| names::relation_name(env, oid));
        text.extend(from.map(|name| format!("FROM {name} ")));
        text += match constraint.initially_deferred {
            None => "NOT DEFERRABLE INITIALLY IMMEDIATE ",
            Some(false) => "DEFERRABLE INITIALLY IMMEDIATE ",
            Some(true) => "DEFERRABLE INITIALLY DEFERRED ",
        };
    }
    if trigger.old_table.is_some() || trigger.new_table.is_some() {
        text += "REFERENCING ";
    }
    for (keyword, name) in [("OLD", &trigger.old_table), ("NEW", &trigger.new_table)] {
        text.extend(
            name.as_ref()
                .map(|name| format!("{keyword} TABLE AS {} ", names::quoted(env, name))),
        );
    }
    text += &format!("FOR EACH {} ", trigger.level());
    text.extend(condition(env, relation, trigger, is_pretty).map(|shown| format!("WHEN ({shown}) ")));
    text + &action(env, trigger)
}
