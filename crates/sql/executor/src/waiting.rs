//! Functions that wait, for the store or for time to pass.
//!
//! To add one, add an entry to the table of the module that implements it.

use std::time::Duration;

use futures::future::BoxFuture;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::{Descriptor, Implementation, interruptibly};
use meridian_sql_ir::store::Outcome;
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::types::order::interval_length;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::{ExecutionContext, access, advisory, sequence};

type Call = for<'a> fn(&'a ExecutionContext, &'a Env, &'a [Datum]) -> BoxFuture<'a, SqlResult<Datum>>;

/// A waiting function with its implementation.
pub struct WaitingFunction {
    /// What [`declare`] returns.
    pub descriptor: Descriptor,
    /// Computes its result.
    pub call: Call,
}

/// The tables of the waiting functions that the engine implements.
pub type EngineFunctions = &'static [&'static [WaitingFunction]];

/// Describes a strict, volatile function. [`waiting_functions`] fills in its index.
pub const fn declare(name: &'static str, args: &'static [Oid], result: Oid) -> Descriptor {
    Descriptor::new(name, args, result, Implementation::Waiting(usize::MAX)).volatile()
}

fn all(of_engine: EngineFunctions) -> impl Iterator<Item = &'static WaitingFunction> {
    [
        sequence::FUNCTIONS,
        sequence::transaction_ids::FUNCTIONS,
        crate::stamps::FUNCTIONS,
        advisory::FUNCTIONS,
        access::FUNCTIONS,
        crate::triggers::FUNCTIONS,
        crate::signals::FUNCTIONS,
        crate::passwords::FUNCTIONS,
        crate::large::compression::FUNCTIONS,
        crate::large_objects::FUNCTIONS,
        crate::large_objects::catalogs::FUNCTIONS,
        crate::slots::FUNCTIONS,
        crate::locks::view::FUNCTIONS,
        crate::locks::exports::FUNCTIONS,
        FUNCTIONS,
    ]
    .into_iter()
    .chain(of_engine.iter().copied())
    .flatten()
}

/// The functions that the executor and the engine implement, for the registry.
pub fn waiting_functions(of_engine: EngineFunctions) -> Vec<Descriptor> {
    let numbered = all(of_engine).enumerate();
    numbered
        .map(|(index, function)| Descriptor {
            implementation: Implementation::Waiting(index),
            ..function.descriptor
        })
        .collect()
}

pub(crate) async fn call(
    index: usize,
    run: &ExecutionContext,
    env: &Env,
    args: &[Datum],
) -> SqlResult<Datum> {
    let function = all(run.session.functions)
        .nth(index)
        .ok_or_else(|| SqlError::internal("a call of an unknown waiting function"))?;
    // As for other functions, the arguments count first.
    interruptibly(args, || Ok(()))?;
    match function.descriptor.is_strict && args.iter().any(Datum::is_null) {
        true => Ok(Datum::Null),
        false => (function.call)(run, &*env.for_call()?, args).await,
    }
}

/// The only value of the type `void`.
pub fn void() -> Datum {
    Datum::text("")
}

static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        descriptor: declare("current of", &[Oid::TEXT, Oid::OID, Oid::INT4], Oid::ANY)
            .with_nulls()
            .internal(),
        call: |run, env, args| Box::pin(std::future::ready(current_of(run, env, args))),
    },
    WaitingFunction {
        descriptor: declare("pg_sleep", &[Oid::FLOAT8], Oid::VOID),
        call: |run, env, args| Box::pin(sleep(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("pg_sleep_for", &[Oid::INTERVAL], Oid::VOID),
        call: |run, env, args| Box::pin(sleep(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("pg_sleep_until", &[Oid::TIMESTAMPTZ], Oid::VOID),
        call: |run, env, args| Box::pin(sleep(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("outcome", &[Oid::TEXT], Oid::TEXT).in_schema("meridian"),
        call: |run, _, args| {
            Box::pin(async move {
                Ok(Datum::text(match outcome(run, args).await? {
                    Outcome::Committed(_) => "committed",
                    Outcome::Aborted => "aborted",
                    Outcome::Forgotten => "forgotten",
                }))
            })
        },
    },
    WaitingFunction {
        descriptor: declare("committed_at", &[Oid::TEXT], Oid::TIMESTAMPTZ).in_schema("meridian"),
        call: |run, _, args| {
            Box::pin(async move {
                Ok(match outcome(run, args).await? {
                    Outcome::Committed(time) => Datum::TimestampTz(time),
                    Outcome::Aborted | Outcome::Forgotten => Datum::Null,
                })
            })
        },
    },
];

/// One column of the primary key that WHERE CURRENT OF means.
fn current_of(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let [cursor, Datum::Oid(table), Datum::Int4(part)] = args else {
        return Err(SqlError::internal("CURRENT OF without a table"));
    };
    let cursor = cursor
        .as_text()
        .ok_or_else(|| SqlError::null_value("the cursor variable of CURRENT OF is null"))?;
    let key = run.session.routines.current_key(env, cursor, *table)?;
    Ok(key.into_iter().nth(*part as usize).unwrap_or_default())
}

/// Sleeps for some seconds, for an interval, or until a time.
async fn sleep(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let now = || i128::from(run.now());
    let end = match args {
        [Datum::Float8(seconds)] => {
            let duration = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX);
            now() + duration.as_micros().cast_signed()
        }
        [Datum::Interval(interval)] => now() + interval_length(interval),
        [Datum::TimestampTz(time)] => i128::from(*time),
        _ => return Err(SqlError::internal("a sleep without a duration")),
    };
    let _shown = env.context.backend.show_wait(WaitEvent::Sleep);
    while let Ok(micros @ 1..) = u64::try_from((end - now()).min(1_000_000)) {
        run.session.store.sleep(micros.div_ceil(1_000)).await;
    }
    Ok(void())
}

/// What became of the transaction with this token.
async fn outcome(run: &ExecutionContext, args: &[Datum]) -> SqlResult<Outcome> {
    let token = args.first().and_then(Datum::as_text).unwrap_or_default();
    run.session.store.outcome(token.to_owned()).await
}
