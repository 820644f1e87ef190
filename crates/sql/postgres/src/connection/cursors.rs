//! Portals and cursors share their names. So FETCH, MOVE and CLOSE work for a portal that the
//! client has bound, and the messages Describe, Execute and Close for a cursor of the session.

use std::sync::Arc;

use meridian_sql_types::error::state;
use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::session::{Execution, Portal, Statement, StatementKind};

use super::Connection;
use crate::channel::Channel;
use crate::statements::Progress;
use crate::stop::Stop;

impl Connection {
    /// Whether the name of a portal means a cursor of the session.
    pub(super) fn is_cursor(&mut self, name: &str) -> bool {
        !name.is_empty() && self.named.portal(name).is_err() && self.channel.session.cursor(name).is_some()
    }

    pub(super) fn describe_cursor(&mut self, name: &str) -> Result<(), Stop> {
        let columns = self.channel.session.cursor(name).unwrap_or_default();
        let formats = self.channel.cursor_formats(name, columns.len());
        self.channel
            .io
            .responses
            .columns(&columns, &formats)
            .map_err(Stop::Refused)
    }

    /// Sends the next rows of a cursor. They come from a FETCH, so that a replay repeats the step.
    pub(super) async fn execute_cursor(&mut self, name: &str, limit: usize) -> Result<(), Stop> {
        let count = if limit == 0 {
            "ALL".to_owned()
        } else {
            limit.to_string()
        };
        let text = format!("FETCH {count} FROM {}", quote_identifier(name));
        for fetch in self.channel.session.parse(&text)? {
            let prepared = self.channel.prepare(&fetch, &[]).await?;
            let formats = self
                .channel
                .cursor_formats(name, prepared.columns.as_ref().map_or(0, Vec::len));
            let (_, tag) = self.start(&prepared, Vec::new(), &formats, 0).await?;
            match tag.as_deref().and_then(|tag| tag.strip_prefix("FETCH ")) {
                Some(sent) if sent != count => self.completed = Some(format!("SELECT {sent}")),
                _ => self.channel.io.responses.suspended(),
            }
        }
        Ok(())
    }

    /// Runs CLOSE for a portal, and returns the tag. `None`: it is another statement, or the
    /// session has the cursor.
    pub(super) fn close_portal(&mut self, statement: &Statement) -> Option<String> {
        let StatementKind::Close(Some(name)) = &statement.kind else {
            return None;
        };
        self.named.portal(name).ok()?;
        self.named.remove_portal(name, self.channel.session.as_mut());
        Some("CLOSE CURSOR".to_owned())
    }

    /// Runs FETCH or MOVE for a portal, and returns the tag. `None`: it is another statement, or
    /// the session has the cursor.
    pub(super) async fn step_portal(&mut self, statement: &Arc<Statement>) -> Result<Option<String>, Stop> {
        let StatementKind::Fetch {
            cursor: name,
            forward,
            is_move,
        } = &statement.kind
        else {
            return Ok(None);
        };
        let Ok(bound) = self.named.portal(name) else {
            return Ok(None);
        };
        let Some(limit) = *forward else {
            let what = "cursor can only scan forward";
            return Err(Stop::refused(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
        };
        let prepared = bound.prepared.clone();
        let progress = std::mem::replace(&mut bound.progress, Progress::Used);
        let timeout_ms = self.statement_timeout_ms();
        let channel = &mut self.channel;
        let running = async {
            let portal = match progress {
                Progress::New(parameters) => match channel.execute(prepared.clone(), parameters).await? {
                    Execution::Rows(portal) => portal,
                    _ => return Ok((0, Progress::Used)),
                },
                Progress::Open(portal) => portal,
                ended => return Ok((0, ended)),
            };
            let columns = prepared.columns.as_deref().unwrap_or_default();
            let (rows, done) = if *is_move {
                skip_rows(channel, portal, limit).await?
            } else {
                channel
                    .io
                    .responses
                    .columns(columns, &[])
                    .map_err(Stop::Refused)?;
                // Without a limit, it would be 0.
                let limit = if limit == usize::MAX { 0 } else { limit };
                let sent = channel.send_rows(portal, columns, &[], limit).await?;
                (sent.rows, sent.done)
            };
            Ok((rows, done.map_or(Progress::Open(portal), Progress::Ended)))
        };
        let (rows, progress) = self.interrupts.guard(timeout_ms, running).await?;
        if let Ok(bound) = self.named.portal(name) {
            bound.progress = progress;
        }
        let word = if *is_move { "MOVE" } else { "FETCH" };
        Ok(Some(format!("{word} {rows}")))
    }
}

/// Passes over rows. Returns their number, and the tag if they were the last ones.
async fn skip_rows(
    channel: &mut Channel,
    portal: Portal,
    limit: usize,
) -> Result<(usize, Option<String>), Stop> {
    let mut rows = 0;
    while rows < limit {
        let rest = if limit == usize::MAX { 0 } else { limit - rows };
        let batch = channel.io.attend(channel.session.fetch(portal, rest)).await??;
        rows += batch.rows.len();
        if batch.done.is_some() {
            channel.session.close(portal);
            return Ok((rows, batch.done));
        }
    }
    Ok((rows, None))
}
