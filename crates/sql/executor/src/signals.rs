//! What a transaction has asked of LISTEN, UNLISTEN and NOTIFY. It takes effect at the commit.

use std::collections::HashSet;
use std::sync::Arc;

use meridian_sql_ir::features::Feature;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::memory::Held;
use meridian_sql_types::session::Notification;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::ExecutionContext;
use crate::waiting::{WaitingFunction, declare, void};

/// The limits of PostgreSQL.
const MAX_CHANNEL_BYTES: usize = 63;
const MAX_PAYLOAD_BYTES: usize = 7_999;
/// So much fits into one commit of the store. More is staged, and counts as memory.
const INLINE_BYTES: usize = 8 << 20;
/// The memory of a request besides its texts: its allocations, and its places in the list and set.
const SIGNAL_BYTES: usize = 192;

/// One request.
#[derive(Clone, Debug)]
pub enum Signal {
    /// LISTEN
    Listen(String),
    /// UNLISTEN. There is no channel for `*`.
    Unlisten(Option<String>),
    /// NOTIFY
    Notify(Arc<Notification>),
}

impl Signal {
    fn bytes(&self) -> usize {
        match self {
            Self::Notify(notification) => notification.bytes(),
            Self::Listen(_) | Self::Unlisten(_) => size_of::<Self>() + MAX_CHANNEL_BYTES,
        }
    }
}

/// The requests of a transaction, in their order. Notifications are deduplicated: the first one
/// stays.
#[derive(Default)]
pub struct Signals {
    all: Vec<Signal>,
    notified: HashSet<Arc<Notification>>,
    bytes: usize,
    /// Their memory, once they have exceeded [`INLINE_BYTES`].
    held: Option<Box<Held>>,
}

impl Signals {
    /// All of them.
    pub fn all(&self) -> &[Signal] {
        &self.all
    }

    /// A point for [`Self::truncate`].
    pub fn mark(&self) -> usize {
        self.all.len()
    }

    /// Undoes the requests since a mark.
    pub fn truncate(&mut self, mark: usize) {
        for signal in self.all.drain(mark.min(self.all.len())..) {
            self.bytes -= signal.bytes();
            if let Some(held) = &mut self.held {
                held.release(signal.bytes() + SIGNAL_BYTES);
            }
            if let Signal::Notify(notification) = signal {
                self.notified.remove(&notification);
            }
        }
    }

    fn add(&mut self, signal: Signal, run: &ExecutionContext) -> SqlResult<()> {
        if matches!(&signal, Signal::Notify(notification) if self.notified.contains(notification)) {
            return Ok(());
        }
        let bytes = self.bytes + signal.bytes();
        if bytes > INLINE_BYTES {
            if !Feature::LargeData.is_enabled(&*run.txn) {
                let what = format!(
                    "a transaction can send {} MiB of notifications",
                    INLINE_BYTES >> 20
                );
                return Err(SqlError::over_limit(what)
                    .hint("To lift this limit, upgrade all nodes, then run kv-cli raise-version."));
            }
            let held = self.held.get_or_insert_with(|| Box::new(run.memory.hold()));
            held.set(bytes + (self.all.len() + 1) * SIGNAL_BYTES)?;
        }
        if let Signal::Notify(notification) = &signal {
            self.notified.insert(notification.clone());
        }
        self.bytes = bytes;
        self.all.push(signal);
        Ok(())
    }
}

impl ExecutionContext {
    /// LISTEN
    pub fn listen(&self, channel: &str) -> SqlResult<()> {
        self.require_feature(Feature::Notifications, "LISTEN")?;
        self.transaction
            .signals
            .lock()
            .add(Signal::Listen(channel.to_owned()), self)
    }

    /// UNLISTEN
    pub fn unlisten(&self, channel: Option<&str>) -> SqlResult<()> {
        self.transaction
            .signals
            .lock()
            .add(Signal::Unlisten(channel.map(str::to_owned)), self)
    }

    /// NOTIFY
    pub fn notify(&self, channel: &str, payload: &str, context: &Context) -> SqlResult<()> {
        let invalid = |what: &str| Err(SqlError::invalid_value(what));
        match channel.len() {
            0 => return invalid("channel name cannot be empty"),
            length if length > MAX_CHANNEL_BYTES => return invalid("channel name too long"),
            _ if payload.len() > MAX_PAYLOAD_BYTES => return invalid("payload string too long"),
            _ => self.require_feature(Feature::Notifications, "NOTIFY")?,
        }
        self.transaction.signals.lock().add(
            Signal::Notify(Arc::new(Notification {
                pid: backend_pid(context.session_id),
                channel: channel.to_owned(),
                payload: payload.to_owned(),
            })),
            self,
        )
    }
}

const PG_NOTIFY: Descriptor = declare("pg_notify", &[Oid::TEXT, Oid::TEXT], Oid::VOID).with_nulls();

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[WaitingFunction {
    descriptor: PG_NOTIFY,
    call: |run, env, args| {
        let text = |position: usize| args.get(position).and_then(Datum::as_text).unwrap_or_default();
        let sent = run.notify(text(0), text(1), &env.context);
        Box::pin(std::future::ready(sent.map(|()| void())))
    },
}];
