//! The fast path: FunctionCall, with which drivers read and write large objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_types::session::{Execution, Prepared};
use meridian_sql_types::{Datum, Oid, SqlError};

use super::Connection;
use crate::channel::Channel;
use crate::stop::Stop;
use crate::values::{parameters, result_formats};
use crate::wire::request::Bind;

/// More than there are functions for large objects.
const MAX_KEPT: usize = 32;

/// The queries for the functions that a client has called, each with its text.
pub(super) type Calls = BTreeMap<Oid, (String, Arc<Prepared>)>;

impl Connection {
    /// Answers the message, and waits for the next command.
    pub(super) async fn call_function(&mut self, function: Oid, arguments: &Bind) -> Result<(), Stop> {
        if let Err(stop) = self.send_result(function, arguments).await {
            // The function may have another definition by now.
            self.calls.remove(&function);
            return self.end_query(Err(stop)).await;
        }
        self.end_portals();
        self.send_notifications().await;
        self.ready();
        Ok(())
    }

    async fn send_result(&mut self, function: Oid, arguments: &Bind) -> Result<(), Stop> {
        let prepared = self.prepared_call(function).await?;
        let (given, needed) = (arguments.parameters.len(), prepared.parameters.len());
        if given != needed {
            return Err(Stop::violation(format!(
                "function call message contains {given} arguments but function requires {needed}"
            )));
        }
        let values =
            parameters(arguments, &prepared, self.channel.session.context()).map_err(Stop::Refused)?;
        let formats = result_formats(&arguments.result_formats, &prepared).map_err(Stop::Refused)?;
        let (Some([column]), Some(format)) = (prepared.columns.as_deref(), formats.first()) else {
            return Err(no_result());
        };
        let timeout_ms = self.statement_timeout_ms();
        let running = self.channel.only_value(prepared.clone(), values);
        let value = self.interrupts.guard(timeout_ms, running).await?;
        self.end_transaction().await?;
        self.channel.send_notices();
        self.channel
            .send_result(&value, column.ty, *format)
            .map_err(Stop::Refused)
    }

    async fn prepared_call(&mut self, function: Oid) -> Result<Arc<Prepared>, Stop> {
        // A query calls by name, and that of a renamed or dropped function may be another's by now.
        let (text, types) = self
            .channel
            .session
            .function_query(function)
            .map_err(Stop::Refused)?;
        if let Some((_, prepared)) = self.calls.get(&function).filter(|(known, _)| *known == text) {
            return Ok(prepared.clone());
        }
        let statement = self.parse_text(&text)?.pop().ok_or_else(no_result)?;
        let timeout_ms = self.statement_timeout_ms();
        let preparing = self.channel.prepare(&statement, &types);
        let prepared = self.interrupts.guard(timeout_ms, preparing).await?;
        if self.calls.len() >= MAX_KEPT {
            self.calls.clear();
        }
        self.calls.insert(function, (text, prepared.clone()));
        Ok(prepared)
    }
}

impl Channel {
    /// Runs a query whose result is one value.
    async fn only_value(&mut self, prepared: Arc<Prepared>, parameters: Vec<Datum>) -> Result<Datum, Stop> {
        self.session.expect_sync();
        let Execution::Rows(portal) = self.execute(prepared, parameters).await? else {
            return Err(no_result());
        };
        let mut value = None;
        loop {
            let batch = self.io.attend(self.session.fetch(portal, 0)).await??;
            value = value.or(batch.rows.into_iter().flatten().next());
            if batch.done.is_some() {
                self.session.close(portal);
                return value.ok_or_else(no_result);
            }
        }
    }
}

fn no_result() -> Stop {
    Stop::Refused(SqlError::internal("the call of a function has no result"))
}
