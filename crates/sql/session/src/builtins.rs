//! Assembles the system relations and the functions of all layers.

use meridian_sql_executor::waiting_functions;
use meridian_sql_ir::function::Registry;
use meridian_sql_ir::system::{Builtins, Relation};

use crate::engine::routines::{call_detached, inspection};

/// The system relations, and the functions of all layers.
pub fn builtins() -> &'static Builtins {
    meridian_sql_pg_catalog::register(assemble)
}

fn relations() -> Vec<&'static Relation> {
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
    builtins.call_detached = call_detached;
    builtins
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_relation_or_function_is_declared_twice() {
        let oids: BTreeSet<u32> = builtins().relations().map(|relation| relation.oid).collect();
        assert_eq!(oids.len(), relations().len());
        let mut signatures = BTreeSet::new();
        for function in builtins().functions.all() {
            let signature = (
                function.schema,
                function.name,
                function.args,
                function.is_variadic,
            );
            assert!(signatures.insert(signature), "{signature:?}");
        }
    }
}
