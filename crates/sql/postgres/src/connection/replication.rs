//! The commands of a replication connection, and the stream of START_REPLICATION.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use meridian_sql_types::error::state;
use meridian_sql_types::session::{Replication, Reply, WalSender};
use meridian_sql_types::{SqlError, SqlResult, interrupt};
use tokio::time::{Instant, sleep_until, timeout};

use super::Connection;
use crate::channel::Channel;
use crate::stop::Stop;
use crate::wire::request::Request;
use crate::wire::{standby, violation};

/// How often at most a consumer is told that the position has advanced.
const TICK: Duration = Duration::from_millis(200);
/// The minimum interval between two commits of a slot's position.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// How long the end of a stream waits for the last such commit.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// A consumer gets a keepalive after so long even if the position stands still.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// How far a stream has come: `stored <= flushed <= sent`.
struct Positions {
    sent: u64,
    /// What the consumer has confirmed.
    flushed: u64,
    /// What the slot has.
    stored: u64,
}

impl Connection {
    /// Runs a replication command, and returns its tag. `None`: the text is SQL.
    pub(super) async fn replicate(&mut self, text: &str) -> Result<Option<String>, Stop> {
        let Channel { io, session, .. } = &mut self.channel;
        let Some(command) = session.replicate(text) else {
            return Ok(None);
        };
        let running = async { io.attend(command).await?.map_err(Stop::Refused) };
        let reply = self.interrupts.guard(0, running).await?;
        let tag = match reply {
            Reply::Done(tag) => tag,
            Reply::Row(tag, columns, row) => {
                self.channel.send_row(&columns, &row).map_err(Stop::Refused)?;
                tag
            }
            Reply::Stream(replication) => {
                self.stream(replication).await?;
                "START_REPLICATION"
            }
        };
        self.end_transaction().await?;
        Ok(Some(tag.to_owned()))
    }

    async fn stream(&mut self, mut replication: Replication) -> Result<(), Stop> {
        let mut at = Positions {
            sent: replication.confirmed,
            flushed: replication.confirmed,
            stored: replication.confirmed,
        };
        self.channel.io.responses.copy_both();
        let exchange = exchange(&mut self.channel, &mut replication, &mut at);
        // A stream never ends by itself, so a server that drains does not wait for it.
        let exchange = self.interrupts.between_transactions(0, exchange);
        let ended = self.interrupts.guard(0, exchange).await;
        *self.channel.session.context().backend.wal_sender() = Some(WalSender::default());
        let mut stored = Ok(());
        if at.flushed > at.stored {
            let storing = (replication.confirm)(at.flushed);
            stored = timeout(CONFIRM_TIMEOUT, storing).await.unwrap_or_else(|_| {
                let what = "the confirmed position could not be stored in time";
                let error = SqlError::new(state::CANNOT_CONNECT_NOW, what);
                Err(error.hint("The slot may send the last transactions again."))
            });
        }
        ended?;
        stored.map_err(Stop::Refused)?;
        // PostgreSQL ends the COPY and the command with a tag each, and its subscribers rely on it.
        self.channel.io.responses.copy_done();
        self.channel.complete("COPY 0".to_owned());
        Ok(())
    }
}

/// Sends changes and takes feedback, until the consumer ends the COPY. Changes are read only while
/// the socket takes them.
async fn exchange(
    channel: &mut Channel,
    replication: &mut Replication,
    at: &mut Positions,
) -> Result<(), Stop> {
    let sender_timeout = Duration::from_millis(channel.session.timeout_ms("wal_sender_timeout"));
    let clock = channel.session.context().clone();
    let io = &mut channel.io;
    let mut earliest_tick = Instant::now();
    let mut tick = pin!(sleep_until(earliest_tick));
    let (mut heard, mut told, mut confirmed) = (Instant::now(), Instant::now(), Instant::now());
    let (mut told_position, mut has_asked) = (0, false);
    let mut storing = None;
    let mut shown = WalSender {
        is_streaming: true,
        ..WalSender::default()
    };
    loop {
        shown.sent = at.sent;
        *clock.backend.wal_sender() = Some(shown);
        let is_full = io.is_full();
        // An idle stream wakes only for a keepalive, or for a consumer that is silent.
        let mut idle_until = told + KEEPALIVE_INTERVAL;
        if !sender_timeout.is_zero() {
            idle_until = idle_until.min(heard + sender_timeout / 2);
        }
        let is_idle = at.sent <= told_position && at.flushed <= at.stored;
        let due = if is_idle {
            earliest_tick.max(idle_until)
        } else {
            earliest_tick
        };
        if tick.deadline() != due {
            tick.as_mut().reset(due);
        }
        tokio::select! {
            biased;
            () = &mut tick => {
                earliest_tick = Instant::now() + TICK;
                interrupt::settle();
                let is_late = !sender_timeout.is_zero() && heard.elapsed() >= sender_timeout / 2;
                if is_late && heard.elapsed() >= sender_timeout {
                    let what = "terminating walsender process due to replication timeout";
                    let error = SqlError::new(state::CONNECTION_FAILURE, what);
                    return Err(Stop::Fatal(error.hint("Send status updates, or raise wal_sender_timeout.")));
                }
                let asks = is_late && !has_asked;
                let has_news = at.sent > told_position || told.elapsed() >= KEEPALIVE_INTERVAL;
                if asks || (has_news && !is_full) {
                    io.responses.copy_data(standby::keepalive(at.sent, clock.clock_time(), asks))?;
                    (told, told_position, has_asked) = (Instant::now(), at.sent, is_late);
                }
                if storing.is_none() && at.flushed > at.stored && confirmed.elapsed() >= CONFIRM_INTERVAL {
                    storing = Some((at.flushed, (replication.confirm)(at.flushed)));
                    confirmed = Instant::now();
                }
            }
            position = stored(&mut storing) => {
                at.stored = position.map_err(Stop::Refused)?;
                storing = None;
            }
            step = replication.steps.next(), if !is_full => {
                let step = step.unwrap_or_else(|| Err(SqlError::internal("the changes have ended")));
                let step = step.map_err(Stop::Refused)?;
                at.sent = at.sent.max(step.position);
                if let Some(message) = step.data {
                    let data = standby::data(step.position, clock.clock_time(), &message);
                    io.responses.copy_data(data).map_err(Stop::Refused)?;
                }
            }
            request = io.request_or_flushed() => match request? {
                None | Some(Request::Flush | Request::Sync) => {}
                Some(Request::CopyData(data)) => {
                    let feedback = standby::feedback(&data).map_err(Stop::Fatal)?;
                    (heard, has_asked) = (Instant::now(), false);
                    if let Some(status) = feedback.status {
                        // A position from another server must not make the slot skip transactions.
                        at.flushed = at.flushed.max(status.flushed.min(at.sent));
                        (shown.status, shown.heard_at) = (Some(status), clock.clock_time());
                        shown.times = Some(status.positions().map(&replication.time_of));
                    }
                    if feedback.wants_reply && !is_full {
                        io.responses.copy_data(standby::keepalive(at.sent, clock.clock_time(), false))?;
                    }
                }
                Some(Request::CopyDone) => return Ok(()),
                Some(Request::Terminate) => return Err(Stop::Gone),
                Some(_) => return Err(Stop::Fatal(violation("invalid standby message type"))),
            },
        }
    }
}

/// Waits for the commit of a position, if one is in flight.
async fn stored(storing: &mut Option<(u64, BoxFuture<'static, SqlResult<()>>)>) -> SqlResult<u64> {
    match storing {
        Some((position, commit)) => commit.await.map(|()| *position),
        None => pending().await,
    }
}
