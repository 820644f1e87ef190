//! FETCH, MOVE and CLOSE for portals that the client has bound by name: they are cursors, too.

use std::sync::Arc;

use meridian_sql_types::error::state;
use meridian_sql_types::session::{Execution, Portal, Statement, StatementKind};

use super::Connection;
use crate::channel::Channel;
use crate::statements::Progress;
use crate::stop::Stop;

impl Connection {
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
