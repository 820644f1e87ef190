//! The interpreter of PL/pgSQL. It runs what [`meridian_sql_parser::plpgsql`] has compiled, and
//! leaves all SQL, and the planning of expressions, to the [`Spi`].
//!
//! | module | purpose |
//! |---|---|
//! | `spi` | what the interpreter needs of the session |
//! | `body` | compiles a routine for the types of one call, and caches it |
//! | `machine` | the loop over instructions; blocks and their handlers |
//! | `direct` | runs the instructions whose expressions are simple |
//! | `locals`, `conversions`, `assignments` | the variables of a call, and how they get values |
//! | `loops` | FOR and FOREACH |
//! | `statements`, `cursors` | SQL, EXECUTE and CALL; OPEN, FETCH and CLOSE |
//! | `results` | RETURN |
//! | `messages`, `trace` | RAISE and GET DIAGNOSTICS; the context of errors |
//! | `extra_checks` | optional warnings and errors |
//! | `inspection` | binds all statements without running them |
//! | `triggers` | the variables and the result of a trigger function |
//!
//! This crate is an internal part of Meridian, whose interface may change in any release.
#![forbid(unsafe_code)]

mod assignments;
mod body;
mod conversions;
mod cursors;
mod direct;
mod extra_checks;
mod inspection;
mod locals;
mod loops;
mod machine;
mod messages;
mod results;
mod spi;
mod statements;
mod trace;
mod triggers;

use meridian_sql_executor::Output;
use meridian_sql_ir::expr::Callee;
use meridian_sql_types::variables::Shape;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use self::body::Body;
pub use self::body::{CachedBody, anonymous, check};
pub use self::inspection::{Defect, Describe, inspect, unchecked};
use self::locals::Locals;
use self::machine::Machine;
pub use self::machine::{catches, names_code};
use self::results::Results;
pub use self::spi::{Collected, Expression, Fetched, Frame, LoopSource, Reader, Simple, Spi, Statement};
pub use self::trace::CallStack;
pub use self::triggers::call_trigger;

/// Runs a function or a procedure. `args`: those of its inputs. Each result goes to `out` as a row
/// of one value. Without that, the only one is returned.
pub async fn call(
    spi: &impl Spi,
    callee: &Callee,
    args: Vec<Datum>,
    out: Option<&mut Output>,
) -> SqlResult<Datum> {
    let routine = &callee.routine;
    if routine.result == Oid::TRIGGER {
        let what = "trigger functions can only be called as triggers";
        return Err(SqlError::no_feature(what));
    }
    let (body, generation, env) = Body::of(spi, routine, &callee.parameters, |catalog| {
        body::parameters(routine, &callee.parameters, callee.result, catalog)
    })
    .await?;
    let (mut locals, mut args) = (Locals::new(spi, &body, env)?, args.into_iter());
    locals.inherit_collation(callee.collation);
    let mut outputs = Vec::new();
    for (slot, parameter) in routine.parameters.iter().enumerate() {
        if parameter.mode.is_input() {
            locals.receive(slot, args.next().unwrap_or_default())?;
        }
        if parameter.mode.is_output() {
            outputs.push(slot);
        }
    }
    let shape = match &callee.columns {
        Some(columns) if callee.result == Oid::RECORD => Shape::record(columns.clone()),
        _ => conversions::shape_of(&locals.env.catalog, callee.result.into()),
    };
    let mut results = Results::new(routine, shape, outputs, out);
    let value = Machine::new(locals, generation).run(&mut results).await?;
    Ok(results.finish(value).await)
}
