//! Set-returning functions, in FROM and in select lists.

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_functions::Rows as Results;
use meridian_sql_ir::expr::{Env, Kind, Row};
use meridian_sql_ir::function::{Descriptor, Implementation, Volatility};
use meridian_sql_ir::plan::{CacheKey, FunctionCall, FunctionScan, Plan};
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::value::Record;
use meridian_sql_types::{Datum, SqlResult};

use crate::batches::Batch;
use crate::eval::is_plain;
use crate::stream::Cursor;
use crate::{ExecutionContext, Output, Rows, SharedRows, Spool, pace, produce};

/// The results of one call.
enum Running {
    BuiltIn(std::iter::Fuse<Results>),
    Buffered(Cursor<'static>),
}

impl ExecutionContext {
    pub(crate) fn function_scan<'a>(&'a self, scan: &'a FunctionScan, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut batch = self.batch();
            self.expand(scan, &[], &env, &mut batch, &mut out).await?;
            batch.send(&mut out).await
        })
    }

    pub(crate) fn project_set<'a>(
        &'a self,
        input: &'a Plan,
        scan: &'a FunctionScan,
        env: Arc<Env>,
    ) -> Rows<'a> {
        let is_lazy = !scan.calls.iter().all(|call| is_plain(&call.call));
        produce(move |mut out| async move {
            let (mut input, mut batch) = (self.rows(input, env.clone()), self.batch());
            while let Some(rows) = input.try_next().await? {
                for row in rows {
                    let result = self.expand(scan, &row, &env, &mut batch, &mut out).await;
                    if is_lazy || result.is_err() {
                        batch.send(&mut out).await?;
                    }
                    result?;
                }
                batch.send(&mut out).await?;
            }
            Ok(())
        })
    }

    /// Repeats a row with each result of the functions appended.
    async fn expand(
        &self,
        scan: &FunctionScan,
        input: &[Datum],
        env: &Arc<Env>,
        batch: &mut Batch,
        out: &mut Output,
    ) -> SqlResult<()> {
        let (mut running, mut held) = (Vec::new(), self.memory.hold());
        for (position, call) in scan.calls.iter().enumerate() {
            let results = match (scan.caches.get(position), &call.call.kind) {
                (Some(Some(key)), _) => Box::pin(self.rewind(call, key, env, &mut held)).await?,
                (_, Kind::Routine { callee, args }) if callee.routine.returns_set => {
                    let args = self.eval_all(args, input, env).await?;
                    let all = Box::pin(self.routine_results(callee, args, env)).await?;
                    Running::Buffered(Cursor::new(all.rows()))
                }
                _ => Running::BuiltIn(self.results_of(call, input, env, &mut held).await?.fuse()),
            };
            running.push((call, results));
        }
        let width = input.len() + scan.width();
        for ordinal in 1.. {
            let mut row = Vec::with_capacity(width);
            row.extend_from_slice(input);
            let (mut has_ended, mut copied) = (true, 0);
            for (call, results) in &mut running {
                let end = row.len() + call.columns.len();
                let values = match results {
                    Running::BuiltIn(results) => results.next().transpose()?,
                    Running::Buffered(results) => results.next().await?,
                };
                if let Some(values) = values {
                    has_ended = false;
                    // The batch counts a row only once all calls have copied their parts into it.
                    if scan.calls.len() > 1 {
                        let bytes = size::owned_row(&values);
                        held.add(bytes)?;
                        copied += bytes;
                    }
                    append(&mut row, call, values);
                }
                row.resize(end, Datum::Null);
            }
            if has_ended {
                break;
            }
            held.release(copied);
            row.extend(scan.with_ordinality.then_some(Datum::Int8(ordinal)));
            if batch.push(row)? {
                batch.send(out).await?;
            }
        }
        Ok(())
    }

    /// The same results as in the last run of the scan, if the row that the call refers to remains.
    async fn rewind(
        &self,
        call: &FunctionCall,
        key: &CacheKey,
        env: &Arc<Env>,
        held: &mut Held,
    ) -> SqlResult<Running> {
        // These results follow from the arguments, so a long series need not run to its end.
        if let Kind::Call { function, args } = &call.call.kind
            && function.returns_set()
            && function.volatility != Volatility::Volatile
        {
            let args = match self.results.get::<Row>(key, env) {
                Some(args) => args,
                None => {
                    let (args, mut cached) = (self.eval_all(args, &[], env).await?, self.memory.hold());
                    cached.add(size::owned_row(&args))?;
                    self.results.insert(key, env, args, cached)
                }
            };
            let results = self.invoke_built_in(call, function, &args, env, held).await?;
            return Ok(Running::BuiltIn(results.fuse()));
        }
        let all = match self.results.get::<Arc<SharedRows>>(key, env) {
            Some(all) => all,
            None => {
                let all = self.all_results(call, env).await?.share().await?;
                self.results.insert(key, env, all, self.memory.hold())
            }
        };
        Ok(Running::Buffered(Cursor::new(Arc::unwrap_or_clone(all).rows())))
    }

    /// Runs a call in FROM to its end.
    async fn all_results(&self, call: &FunctionCall, env: &Arc<Env>) -> SqlResult<Spool> {
        if let Kind::Routine { callee, args } = &call.call.kind
            && callee.routine.returns_set
        {
            let args = self.eval_all(args, &[], env).await?;
            return self.routine_results(callee, args, env).await;
        }
        let (mut all, mut held) = (Spool::new(self), self.memory.hold());
        let results = self.results_of(call, &[], env, &mut held).await?;
        for row in results {
            all.push(row?, self, env)?;
            self.flush_spilled().await?;
            pace(1).await;
        }
        Ok(all)
    }

    async fn results_of(
        &self,
        call: &FunctionCall,
        row: &[Datum],
        env: &Arc<Env>,
        held: &mut Held,
    ) -> SqlResult<Results> {
        let (function, args) = match &call.call.kind {
            Kind::Call { function, args } if function.returns_set() => (function, args),
            _ => {
                let value = self.eval(&call.call, row, env).await?;
                held.add_value(&value)?;
                return Ok(Box::new(std::iter::once(Ok(vec![value]))));
            }
        };
        let args = self.eval_all(args, row, env).await?;
        self.invoke_built_in(call, function, &args, env, held).await
    }

    async fn invoke_built_in(
        &self,
        call: &FunctionCall,
        function: &Descriptor,
        args: &[Datum],
        env: &Arc<Env>,
        held: &mut Held,
    ) -> SqlResult<Results> {
        for arg in args {
            held.add(size::owned(arg))?;
            held.add(size::rows_of(function.name, arg))?;
        }
        let results: Results = match function.implementation {
            Implementation::WaitingSet(fetch) if !function.is_strict || !args.iter().any(Datum::is_null) => {
                let rows = fetch(self, env, args).await?;
                held.add_rows(&rows)?;
                Box::new(rows.into_iter().map(Ok))
            }
            _ => function.invoke_set(args, env)?,
        };
        if call.is_expanded || function.columns.len() <= 1 {
            return Ok(results);
        }
        let names: Arc<[String]> = function
            .columns
            .iter()
            .map(|(name, _)| (*name).to_owned())
            .collect();
        Ok(Box::new(results.map(move |values| {
            Ok(vec![Datum::Record(Record::named(values?, names.clone()))])
        })))
    }
}

fn append(row: &mut Row, call: &FunctionCall, values: Row) {
    match values.as_slice() {
        [Datum::Record(fields)] if call.is_expanded => row.extend_from_slice(fields),
        _ => row.extend(values),
    }
}
