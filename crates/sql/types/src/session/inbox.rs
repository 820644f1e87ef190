//! The channels on which a session listens, and the notifications that its client has yet to get.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

use crate::error::state;
use crate::{SqlError, SqlResult};

/// How many bytes of notifications may wait for one client.
pub const INBOX_BYTES: usize = 32 << 20;
/// What a notification counts for, besides its texts.
const OVERHEAD_BYTES: usize = 16;

/// What NOTIFY sends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Notification {
    /// `pg_backend_pid()` of the sender.
    pub pid: i32,
    /// The name of the channel.
    pub channel: String,
    /// Empty if none was given.
    pub payload: String,
}

impl Notification {
    /// Its size, for the limits.
    pub fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.channel.len() + self.payload.len()
    }
}

/// The receiving end of a session. Senders never wait for it.
#[derive(Debug, Default)]
pub struct Inbox(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Those of committed LISTEN statements, which are numbered in their order.
    channels: BTreeMap<String, u64>,
    listens: u64,
    waiting: VecDeque<Arc<Notification>>,
    bytes: usize,
    /// Why notifications are missing. The session must end.
    loss: Option<SqlError>,
    waker: Option<Waker>,
}

impl State {
    fn lose(&mut self, error: SqlError) {
        (self.waiting, self.bytes) = (VecDeque::new(), 0);
        self.loss.get_or_insert(error);
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Inbox {
    /// The channels, in the order in which the session began to listen.
    pub fn channels(&self) -> Vec<String> {
        let mut channels = Vec::from_iter(self.0.lock().channels.clone());
        channels.sort_unstable_by_key(|(_, number)| *number);
        channels.into_iter().map(|(channel, _)| channel).collect()
    }

    /// How many channels there are.
    pub fn channel_count(&self) -> usize {
        self.0.lock().channels.len()
    }

    /// Whether this is one of them.
    pub fn has_channel(&self, channel: &str) -> bool {
        self.0.lock().channels.contains_key(channel)
    }

    /// Adds a channel, unless it has it.
    pub fn listen(&self, channel: &str) {
        let state = &mut *self.0.lock();
        state.listens += 1;
        state.channels.entry(channel.to_owned()).or_insert(state.listens);
    }

    /// Removes a channel.
    pub fn unlisten(&self, channel: &str) {
        self.0.lock().channels.remove(channel);
    }

    /// Drops the notifications of channels that it does not have.
    pub fn drop_unwanted(&self) {
        let State {
            channels,
            waiting,
            bytes,
            ..
        } = &mut *self.0.lock();
        waiting.retain(|notification| channels.contains_key(&notification.channel));
        *bytes = waiting.iter().map(|notification| notification.bytes()).sum();
    }

    /// Adds a notification. If there is no room, all are lost.
    pub fn push(&self, notification: &Arc<Notification>) {
        let state = &mut *self.0.lock();
        if state.loss.is_some() {
            return;
        }
        state.bytes += notification.bytes();
        if state.bytes > INBOX_BYTES {
            let detail = format!("More than {} MiB of them were waiting.", INBOX_BYTES >> 20);
            return state.lose(lost(state::PROGRAM_LIMIT_EXCEEDED).detail(detail));
        }
        state.waiting.push_back(notification.clone());
        state.wake();
    }

    /// Notifications were missed before they got here.
    pub fn miss(&self) {
        let detail = "This node could not read them in time.";
        self.0.lock().lose(lost(state::CONNECTION_FAILURE).detail(detail));
    }

    /// The share of its room that is taken.
    pub fn usage(&self) -> f64 {
        self.0.lock().bytes as f64 / INBOX_BYTES as f64
    }

    /// Takes the waiting notifications.
    pub fn take(&self) -> VecDeque<Arc<Notification>> {
        let state = &mut *self.0.lock();
        state.bytes = 0;
        std::mem::take(&mut state.waiting)
    }

    /// Ready when notifications wait, and with an error when some are lost.
    pub fn poll_arrival(&self, waker: &Waker) -> Poll<SqlResult<()>> {
        let state = &mut *self.0.lock();
        match &state.loss {
            Some(error) => Poll::Ready(Err(error.clone())),
            None if !state.waiting.is_empty() => Poll::Ready(Ok(())),
            None => {
                state.waker = Some(waker.clone());
                Poll::Pending
            }
        }
    }
}

fn lost(code: &'static str) -> SqlError {
    SqlError::new(code, "terminating connection because it has missed notifications")
        .hint("Connect and LISTEN again, then read the current state from your tables.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_inbox_reports_its_loss_and_frees_its_memory() {
        let (inbox, payload) = (Inbox::default(), "x".repeat(1_007));
        let notification = Arc::new(Notification {
            pid: 1,
            channel: "c".to_owned(),
            payload,
        });
        (0..INBOX_BYTES / 1_024).for_each(|_| inbox.push(&notification));
        assert_eq!(inbox.poll_arrival(Waker::noop()), Poll::Ready(Ok(())));
        assert_eq!(inbox.usage(), 1.0);
        (0..2).for_each(|_| inbox.push(&notification));
        let code = inbox.poll_arrival(Waker::noop()).map_err(|error| error.code);
        assert_eq!(code, Poll::Ready(Err("54000")));
        assert_eq!(Arc::strong_count(&notification), 1);
    }
}
