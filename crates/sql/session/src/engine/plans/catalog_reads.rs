//! Finds the plans that look at the catalog while they run, and so might see any object.
//!
//! A call of a routine does not count, because its body decides for itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_executor::{Definitions, is_lock_function};
use meridian_sql_ir::catalog::{Action, Catalog, Event, Table, TriggerFunction};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::Implementation;
use meridian_sql_ir::logical::Plan;
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::SqlResult;

use super::{StoredDefinitions, reach};

/// Reading the exact catalog is cheaper than binding the rules of more tables.
const MAX_TABLES: usize = 100;

/// Functions that get the catalog or the store, but look up no object that a value names. Those for
/// sequences refuse the sequences of other sessions.
const HARMLESS: [&str; 20] = [
    "current of",
    "current_database",
    "current_query",
    "current_setting",
    "current_user",
    "currval",
    "inet_client_addr",
    "inet_client_port",
    "lastval",
    "next identity",
    "nextval",
    "pg_backend_pid",
    "pg_current_xact_id",
    "pg_notify",
    "pg_trigger_depth",
    "session_user",
    "set_config",
    "tableoid",
    "txid_current",
    "with types",
];

/// How the run of a plan may get at objects that its planning has not read.
#[derive(Clone, Default)]
pub(super) struct CatalogReads {
    is_in_plan: bool,
    /// The rules of their partitions and cascades are bound only during the run.
    written: Vec<(Arc<Table>, &'static [Event])>,
}

impl CatalogReads {
    pub(super) fn of(plan: &Plan, catalog: &Catalog) -> Self {
        let (mut reads, mut has_routines) = (Self::default(), false);
        plan.visit_exprs(&mut |node| {
            reads.is_in_plan |= may_read(node, catalog);
            has_routines |= matches!(node.kind, Kind::Routine { .. });
        });
        plan.visit(&mut |operator| match operator {
            Plan::System(..) => reads.is_in_plan = true,
            // When a fetch locks a row, its routines run with the catalog of the query.
            Plan::Lock(..) => reads.is_in_plan |= has_routines,
            Plan::Modify(modify) => {
                reads.is_in_plan |= rules_may_read(&modify.rules, catalog);
                reads
                    .written
                    .push((modify.table.clone(), reach::events(&modify.operation)));
            }
            _ => {}
        });
        reads
    }

    /// False only if the run needs no more of the catalog than its planning and this call read.
    pub(super) fn are_possible(&self, env: &Env) -> bool {
        let mut bound = BTreeSet::new();
        let mut test = |table: &Table, _: Event, is_bound: bool| {
            let is_plain =
                is_bound && table.triggers.is_empty() && !table.is_partitioned() && table.parent().is_none();
            !is_plain
                && bound.insert(table.oid)
                && (bound.len() > MAX_TABLES || !matches!(table_may_read(table, env), Ok(false)))
        };
        let mut written = self.written.iter();
        self.is_in_plan || written.any(|(table, events)| reach::any(&env.catalog, table, events, &mut test))
    }
}

/// Whether an expression may look at the catalog.
pub(in crate::engine) fn may_read_catalog(expr: &Expr, catalog: &Catalog) -> bool {
    expr.any(&mut |node| may_read(node, catalog))
}

fn may_read(node: &Expr, catalog: &Catalog) -> bool {
    let function = match &node.kind {
        Kind::Call { function, .. }
        | Kind::VariadicCall { function, .. }
        | Kind::Quantified { function, .. } => function,
        Kind::Routine { callee, .. } => {
            // The functions of an aggregate may be built-in ones, and are no children of its call.
            let mut steps = callee.fold.iter().flat_map(|it| [&it.transition, &it.finish]);
            return catalog.is_temporary_schema(callee.routine.schema)
                || steps.any(|step| may_read_catalog(step, catalog));
        }
        _ => return false,
    };
    match function.implementation {
        Implementation::Pure(_)
        | Implementation::Set(_)
        | Implementation::Aggregate(_)
        | Implementation::Window(_) => false,
        Implementation::Catalog(_) | Implementation::Waiting(_) => {
            !HARMLESS.contains(&function.name) && !is_lock_function(function)
        }
        Implementation::CatalogSet(_) | Implementation::WaitingSet(_) => true,
    }
}

fn rules_may_read(rules: &TableRules, catalog: &Catalog) -> bool {
    let computed = rules.generated.iter().chain(&rules.exclusions);
    let of_indexes = (rules.indexes.iter()).flat_map(|(keys, predicate)| keys.iter().chain(predicate));
    let mut stored = computed.map(|(_, expr)| expr).chain(of_indexes);
    rules
        .conditions()
        .any(|condition| may_read_catalog(condition, catalog))
        || stored.any(|expr| may_read_detached(expr, catalog))
}

/// For an expression whose routines cannot wait, and so cannot catch up.
fn may_read_detached(expr: &Expr, catalog: &Catalog) -> bool {
    expr.any(&mut |node| matches!(node.kind, Kind::Routine { .. }) || may_read(node, catalog))
}

/// For all that the executor binds or looks up when a write reaches a table.
fn table_may_read(table: &Table, env: &Env) -> SqlResult<bool> {
    let catalog = &env.catalog;
    let resetting = (table.foreign_keys.iter())
        .filter(|key| [key.on_delete, key.on_update].contains(&Action::SetDefault));
    for column in resetting
        .flat_map(|key| &key.columns)
        .filter_map(|id| table.column(*id))
    {
        if may_read_catalog(&StoredDefinitions.default(table, column, env)?, catalog) {
            return Ok(true);
        }
    }
    for keyed in std::iter::once(table).chain(catalog.ancestors(table)) {
        for text in keyed.partition_key.iter().flat_map(|key| key.expressions()) {
            if may_read_detached(&StoredDefinitions.expression(text, keyed, env)?, catalog) {
                return Ok(true);
            }
        }
    }
    let has_temporary_function = table.triggers.iter().any(|trigger| {
        matches!(trigger.function, TriggerFunction::Routine(oid)
            if catalog.routine(oid).is_none_or(|routine| catalog.is_temporary_schema(routine.schema)))
    });
    Ok(has_temporary_function || rules_may_read(&StoredDefinitions.rules(table, env)?, catalog))
}
