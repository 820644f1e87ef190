//! Calls of routines where nothing can wait: for the keys of indexes, and for generated columns.
//!
//! Such a function is IMMUTABLE, so it needs no table. It runs in an engine of its own, whose
//! store refuses every read. Then it never waits for anything, and can be polled to its end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use meridian_sql_executor::Effects;
use meridian_sql_ir::expr::{Callee, Env};
use meridian_sql_ir::store::{Begin, Pages, Scan, Store, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, SqlError, SqlResult, interrupt};

use super::spi::Kept;
use super::{Spi, results};
use crate::engine::transaction::TransactionState;
use crate::engine::{Engine, Options};

/// How many such calls may enclose each other, or run concurrently for one session.
const MAX_CALLS: usize = 64;

/// An engine with a transaction that can read nothing.
pub(super) struct Sandbox {
    engine: Arc<Engine>,
    open: TransactionState,
}

/// The result of a function that reads no table.
pub(crate) fn call_detached(env: &Env, callee: &Arc<Callee>, args: Vec<Datum>) -> SqlResult<Datum> {
    let kept = Kept::of(&env.context)?;
    // It may run for another user than the one who has put it into the table.
    let requests = env.context.requests.lock().clone();
    let result = match kept.detached_calls.fetch_add(1, Ordering::Relaxed) < MAX_CALLS {
        true => finish(Box::pin(call(kept, env, callee, args))),
        false => Err(SqlError::new(
            state::STATEMENT_TOO_COMPLEX,
            "stack depth limit exceeded",
        )),
    };
    kept.detached_calls.fetch_sub(1, Ordering::Relaxed);
    *env.context.requests.lock() = requests;
    result
}

async fn call(kept: &Kept, env: &Env, callee: &Arc<Callee>, args: Vec<Datum>) -> SqlResult<Datum> {
    let known = kept.sandboxes.lock().pop();
    let sandbox = match known {
        Some(sandbox) => sandbox,
        None => Box::pin(Sandbox::new(env)).await?,
    };
    let Sandbox { engine, open } = &sandbox;
    // The catalog of the caller counts, and stays as it is.
    let changing = open.host.begin_change();
    let value = match open.host.call_simple(env, callee, &args) {
        Some(result) => result?,
        None => {
            let run = engine.new_run(open, &Arc::default(), Effects::default());
            let spi = Spi::enter(open.host.clone(), &run, env, &callee.routine)?;
            let rows: Vec<_> = results(spi, callee.clone(), args).try_concat().await?;
            rows.into_iter().flatten().next().unwrap_or_default()
        }
    };
    drop(changing);
    kept.sandboxes.lock().push(sandbox);
    Ok(value)
}

fn finish(mut call: BoxFuture<'_, SqlResult<Datum>>) -> SqlResult<Datum> {
    let mut task = std::task::Context::from_waker(Waker::noop());
    if let Poll::Ready(result) = call.as_mut().poll(&mut task) {
        return result;
    }
    loop {
        interrupt::check()?;
        if let Poll::Ready(result) = call.as_mut().poll(&mut task) {
            // The yields of the call have not reached the statement's task.
            interrupt::request_yield();
            return result;
        }
    }
}

impl Sandbox {
    async fn new(env: &Env) -> SqlResult<Self> {
        let (store, budget) = (NullStore::default(), env.context.memory.clone());
        let directory = env.context.directory.clone();
        let engine = Engine::with_budget(
            Arc::new(store.clone()),
            Arc::new(|| 0),
            Options::default(),
            directory,
            budget,
        );
        engine.learn(&Arc::new(meridian_sql_ir::catalog::Catalog::new(0, [])));
        let open = engine.open(Begin::only_reading()).await?;
        store.is_closed.store(true, Ordering::Relaxed);
        Ok(Self { engine, open })
    }
}

/// A store that is empty until a transaction has begun, and refuses everything afterwards.
#[derive(Clone, Default)]
struct NullStore {
    is_closed: Arc<AtomicBool>,
}

fn refused<'a, T: Send + 'a>() -> BoxFuture<'a, SqlResult<T>> {
    let error = SqlError::unsupported("using tables in a function of an index or a generated column");
    Box::pin(async {
        Err(error.hint("Its result must depend on its arguments alone. Use a trigger instead."))
    })
}

impl Store for NullStore {
    fn begin(&self, _: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        Box::pin(async { Ok(Box::new(self.clone()) as Box<dyn Transaction>) })
    }
}

impl Transaction for NullStore {
    fn get(&self, keys: Vec<Bytes>, _: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        match self.is_closed.load(Ordering::Relaxed) {
            true => refused(),
            false => Box::pin(async move { Ok(vec![None; keys.len()]) }),
        }
    }

    fn scan(&self, _: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        refused()
    }

    fn put(&self, _: Bytes, _: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        refused()
    }

    fn delete(&self, _: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        refused()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        refused()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}
