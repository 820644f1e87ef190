//! Answers the calls that the protocol server makes on a session.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_executor::slots::require_walsender;
use meridian_sql_replication::walsender::command::is_command;
use meridian_sql_types::backends::Query;
use meridian_sql_types::error::state;
use meridian_sql_types::in_place::boxed;
use meridian_sql_types::roles::Login;
use meridian_sql_types::session::{
    Batch, CopyRow, Execution, Notice, Portal, Prepared, Reparse, Reply, ResultColumn, Session, Statement,
    TransactionStatus, Upcoming, misdescribed,
};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, interrupt};

use super::EngineSession;
use crate::engine::block::Arrival;
use crate::engine::cursor::Caller;
use crate::engine::notifications::Listener;
use crate::engine::replay::NoReplay;

const KEPT_QUERY_BYTES: usize = 16 << 10;

impl EngineSession {
    fn show_waiting(&self) {
        let (context, now) = (&self.context, (self.engine.clock)());
        context.backend.wait(context, self.block.status(), now);
        context.tally.enter(Some(self.block.status()), now);
    }

    /// Fails if the session or its transaction has lost a lock that the client has asked for.
    pub(in crate::engine) async fn check_locks(&mut self) -> SqlResult<()> {
        self.locks.check_leases(|| (self.engine.clock)())?;
        let held = self.open.as_ref().map(|open| &open.scope.held);
        match held.or(self.block.held.as_ref()) {
            Some(held) => held.check().await,
            None => Ok(()),
        }
    }

    /// Ends a call of the protocol server.
    async fn finish<T>(&mut self, result: SqlResult<T>) -> SqlResult<T> {
        // A result may be wrong if some function has dropped the error of an interruption.
        let mut result = match (result, interrupt::repeat_failure()) {
            (Err(error), Err(cause)) if error.code == cause.code => Err(error),
            (Err(error), Ok(())) if error.code == state::CHECK_VIOLATION => {
                Err(Box::pin(self.blame_old_partitions(error)).await)
            }
            (result, repeated) => repeated.and(result),
        };
        if let Some(open) = &self.open {
            // The run of a cursor goes on in later calls.
            open.scope.held.end_offer();
        }
        // Before the end of the transaction undoes SET LOCAL.
        self.filter_notices();
        if let Err(error) = &mut result {
            NoReplay::NotTried.explain(error);
            self.end_running(Some(error.code));
            // Boxed, so that the futures of calls that succeed stay small.
            Box::pin(self.fail()).await;
        }
        result
    }
}

impl Session for EngineSession {
    fn parse(&mut self, text: &str) -> SqlResult<Vec<Arc<Statement>>> {
        let parsed = self.engine.parse(text, &self.context, &mut self.notices);
        self.filter_notices();
        if parsed.is_err() && !self.block.has_transaction() {
            // PostgreSQL begins one before it parses.
            self.context.tally.count(|counts| counts.rollbacks += 1);
        }
        parsed.inspect_err(|_| self.abort())
    }

    fn begin_implicit_block(&mut self) {
        self.arrival = Arrival::ImplicitBlock;
    }

    fn reparse(&self, statement: &Arc<Statement>) -> Reparse {
        let options = crate::syntax::options(statement);
        self.engine
            .parser(options, &self.context.memory)
            .reparse(statement)
    }

    fn prepare<'a>(
        &'a mut self,
        statement: &'a Arc<Statement>,
        parameters: &'a [Oid],
    ) -> BoxFuture<'a, SqlResult<Arc<Prepared>>> {
        async move {
            self.block.follows_commit = false;
            let began = (self.engine.clock)();
            let result = self.describe(statement, parameters).await;
            self.note_description(statement, began, result.is_err());
            self.block.described = result.as_ref().map(Arc::downgrade).unwrap_or_default();
            self.finish(result).await
        }
        .boxed()
    }

    fn presume(&mut self, statement: &Arc<Statement>, parameters: &[Oid]) -> Option<Arc<Prepared>> {
        self.describe_by_presumption(statement, parameters)
    }

    fn execute(
        &mut self,
        prepared: Arc<Prepared>,
        mut parameters: Vec<Datum>,
    ) -> BoxFuture<'_, SqlResult<Execution>> {
        boxed(move || async move {
            let presumed_at = self.plans.begin_execution(&prepared, &mut parameters);
            let now = presumed_at.unwrap_or_else(&*self.engine.clock);
            self.begin_call(&prepared, now);
            let context = Arc::make_mut(&mut self.context);
            context.query = Some(prepared.statement.text.clone());
            let began = if self.block.has_begun {
                context.transaction_time
            } else {
                now
            };
            let query = Query {
                text: &prepared.statement.text,
                id: self.tracker.query_id(&prepared.statement),
                has_escapes: !crate::syntax::options(&prepared.statement).standard_conforming_strings,
            };
            context.backend.begin(context, query, began, now);
            context.tally.enter(None, now);
            if !self.was_just_described(&prepared) {
                self.block.described = Weak::new();
            }
            self.cursors.forget_undo();
            let mut result = self.run_statement(prepared, parameters, 0).await;
            self.row_limit = 0;
            if result.as_ref().is_err_and(|error| self.takes_back(error)) {
                return Err(misdescribed());
            }
            self.plans.end_execution();
            if result.is_ok() {
                result = self.check_locks().await.and(result);
            }
            if let Ok(execution) = &result {
                self.note_execution(execution);
            }
            self.finish(result).await
        })
    }

    fn expect_sync(&mut self) {
        // Describing the statement may have opened the transaction.
        if !self.is_in_block() && (self.open.is_none() || !self.block.has_begun) {
            self.arrival = Arrival::Alone;
        }
    }

    fn expect_row_limit(&mut self, limit: usize) {
        self.row_limit = limit;
    }

    fn wants_upcoming(&self, statement: &Statement) -> bool {
        self.may_begin_group(statement)
    }

    fn expect_upcoming(&mut self, upcoming: Box<dyn Upcoming>) {
        self.block.group.upcoming = Some(upcoming);
    }

    fn commit_flag(&self) -> Arc<AtomicBool> {
        self.is_committing.clone()
    }

    fn fetch(&mut self, portal: Portal, limit: usize) -> BoxFuture<'_, SqlResult<Batch>> {
        async move {
            self.resume_call(portal);
            let mut result = self.read_to_send(portal, limit).await;
            if result.is_ok() {
                result = self.check_locks().await.and(result);
            }
            if let Ok(batch) = &result {
                self.note_batch(portal, limit, batch);
            }
            self.finish(result).await
        }
        .boxed()
    }

    fn cursor(&self, name: &str) -> Option<Vec<ResultColumn>> {
        self.cursors
            .get(name)
            .ok()
            .map(|cursor| cursor.query.columns.clone())
    }

    fn function_query(&self, function: Oid) -> SqlResult<(String, Vec<Oid>)> {
        let own = self.open.as_ref().map(|open| open.catalog.clone());
        super::function_call::query(&own.unwrap_or_else(|| self.engine.known_catalog()), function)
    }

    fn discard_cursor(&mut self, name: &str) {
        // A replay repeats only statements, so it would leave the cursor open.
        if self.cursors.close(Some(name), Caller::Client).is_ok() {
            self.forbid_replay(NoReplay::Used("a Close message for a cursor"));
        }
    }

    fn close(&mut self, portal: Portal) {
        self.close_call(portal);
        self.sending.clear();
        self.copies.remove(&portal.0);
        if let Some(closed) = self.portals.remove(&portal.0)
            && closed.step.is_some()
        {
            self.forbid_replay(NoReplay::UnreadResult);
        }
    }

    fn copy_in(&mut self, data: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            let result = self.copy_read(&data, false).await;
            self.finish(result).await
        }
        .boxed()
    }

    fn copy_end(&mut self, failure: Option<String>) -> BoxFuture<'_, SqlResult<String>> {
        async move {
            let result = self.copy_finish(failure).await;
            if let Ok(tag) = &result {
                self.complete_call(tag);
            }
            self.finish(result).await
        }
        .boxed()
    }

    fn copy_out(&mut self, portal: Portal) -> BoxFuture<'_, SqlResult<(Vec<CopyRow>, Option<String>)>> {
        async move {
            let result = self.copy_rows(portal).await;
            if let Ok((_, Some(tag))) = &result {
                self.complete_call(tag);
            }
            self.finish(result).await
        }
        .boxed()
    }

    fn sync(&mut self) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            self.arrival = Arrival::Pipelined;
            self.sending.clear();
            self.end_group().await;
            let mut result = Ok(());
            if !self.block.is_explicit() {
                if !self.building.is_empty() {
                    Box::pin(self.cancel_building()).await;
                }
                result = self.commit().await;
                if let Err(error) = &mut result {
                    NoReplay::NotTried.explain(error);
                }
                let failure = result.as_ref().err().map(|error| error.code);
                self.contention.settle(None, &self.context, failure);
            }
            // An idle session must not keep a text that no budget counts.
            if self
                .context
                .query
                .as_ref()
                .is_some_and(|text| text.len() > KEPT_QUERY_BYTES)
            {
                Arc::make_mut(&mut self.context).query = None;
            }
            self.show_waiting();
            result
        }
        .boxed()
    }

    fn abort(&mut self) {
        self.plans.end_execution();
        self.end_running(Some(state::QUERY_CANCELED));
        // Dropping the transaction rolls it back.
        if let Some(open) = self.interrupt() {
            open.scope.held.abandon();
        }
        self.show_waiting();
    }

    fn revoked(&self) -> BoxFuture<'static, SqlError> {
        let (login, backend) = (self.login.clone(), self.context.backend.clone());
        let revoked = login.map_or_else(|| std::future::pending().boxed(), Login::revoked);
        let terminated = async move { backend.terminated().await };
        let locks = self.locks.clone();
        let clock = self.engine.clock.clone();
        let lost = async move { locks.lost(move || clock()).await };
        futures::future::select_all([revoked, terminated.boxed(), lost.boxed()])
            .map(|(error, ..)| error)
            .boxed()
    }

    fn receive_notifications(&self) -> Option<BoxFuture<'static, ()>> {
        self.listener.as_ref().map(Listener::receive)
    }

    fn allow_replication(&mut self) -> SqlResult<()> {
        require_walsender(&self.context)?;
        self.is_replication = true;
        self.context.backend.wal_sender().get_or_insert_default();
        Ok(())
    }

    fn is_replication(&self) -> bool {
        self.is_replication
    }

    fn replicate<'a>(&'a mut self, text: &'a str) -> Option<BoxFuture<'a, SqlResult<Reply>>> {
        drop(self.export.take());
        if !self.is_replication || !is_command(text) {
            return None;
        }
        Some(self.run_replication(text).boxed())
    }

    fn status(&self) -> TransactionStatus {
        self.block.status()
    }

    fn context(&self) -> &Context {
        &self.context
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        // Deferred triggers run during Sync.
        self.notices.extend(self.context.objects.take_notices());
        std::mem::take(&mut self.notices)
    }

    fn take_settings(&mut self) -> Vec<(String, String)> {
        self.unreported_settings()
    }

    fn count_error(&self, code: &str) {
        self.engine.monitor.metrics.error(code);
    }

    fn timeout_ms(&self, name: &str) -> u64 {
        self.context.settings.integer(name).unsigned_abs()
    }
}
