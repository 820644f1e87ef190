//! Assembles the system relations and the functions of all layers.

use meridian_sql_executor::waiting_functions;
use meridian_sql_ir::function::Registry;
use meridian_sql_ir::system::{Builtins, Relation};

use crate::engine::routines::{call_detached, inspection};

/// The system relations, and the functions of all layers.
pub fn builtins() -> &'static Builtins {
    meridian_sql_pg_catalog::register(assemble)
}

pub fn relations() -> Vec<&'static Relation> {
    let views = meridian_sql_monitor::RELATIONS.iter().copied().flatten();
    meridian_sql_pg_catalog::relations().chain(views).collect()
}

fn assemble() -> Builtins {
    let functions = meridian_sql_pg_catalog::functions()
        .chain(inspection::FUNCTIONS.iter().copied())
        .chain(meridian_sql_replication::walsender::slot_functions())
        .chain(meridian_sql_monitor::functions())
        .chain(waiting_functions(meridian_sql_monitor::WAITING_FUNCTIONS));
    let mut builtins = Builtins::new(
        Registry::new(functions.collect()),
        &relations(),
        meridian_sql_pg_catalog::read_identifier,
    );
    builtins.name_built_in = meridian_sql_pg_catalog::name_built_in;
    builtins.call_detached = call_detached;
    builtins.revise(meridian_sql_pg_catalog::version18::relations(&relations()));
    builtins
}
