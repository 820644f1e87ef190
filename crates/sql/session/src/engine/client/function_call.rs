//! The message FunctionCall, which names a function by its OID. It runs as a query, and so needs
//! the same privileges, and is replayed like any statement.

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::catalog::routine::Mode;
use meridian_sql_ir::function::{FunctionId, Implementation};
use meridian_sql_types::error::state;
use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::{Oid, SqlError, SqlResult};

/// The query that calls a function, and the types of its parameters.
pub(super) fn query(catalog: &Catalog, oid: Oid) -> SqlResult<(String, Vec<Oid>)> {
    let built_in = crate::builtins().functions.get(FunctionId(oid.0));
    let built_in = built_in.filter(|found| !found.is_operator && !found.is_internal);
    let (schema, name, types, is_plain) = match (catalog.routine(oid), built_in) {
        (Some(routine), _) => {
            let inputs = routine.parameters.iter().filter(|found| found.mode.is_input());
            let is_plain = !routine.returns_set && !routine.is_procedure && routine.aggregate.is_none();
            let types = Vec::from_iter(inputs.map(|input| input.ty));
            (
                catalog.schema_name(routine.schema),
                routine.name.as_str(),
                types,
                is_plain,
            )
        }
        (None, Some(found)) => {
            let is_plain = !found.returns_set()
                && !matches!(
                    found.implementation,
                    Implementation::Aggregate(_) | Implementation::Window(_)
                );
            (found.schema, found.name, found.args.to_vec(), is_plain)
        }
        (None, None) => {
            let what = format!("function with OID {oid} does not exist");
            return Err(SqlError::new(state::UNDEFINED_FUNCTION, what));
        }
    };
    if !is_plain {
        let what = format!("cannot call function \"{name}\" via fastpath interface");
        return Err(SqlError::no_feature(what).hint("Call it in a statement."));
    }
    let mut arguments = Vec::from_iter((1..=types.len()).map(|number| format!("${number}")));
    if let (Some(routine), Some(last)) = (catalog.routine(oid), arguments.last_mut())
        && routine
            .parameters
            .iter()
            .any(|found| found.mode == Mode::Variadic)
    {
        last.insert_str(0, "VARIADIC ");
    }
    let arguments = arguments.join(", ");
    let (schema, name) = (quote_identifier(schema), quote_identifier(name));
    Ok((format!("SELECT {schema}.{name}({arguments})"), types))
}
