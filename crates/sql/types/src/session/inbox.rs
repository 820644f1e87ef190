//! The channels on which a session listens, and the notifications that its client has yet to get.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::stream::{BoxStream, StreamExt};
use parking_lot::Mutex;

use crate::error::state;
use crate::{SqlError, SqlResult};

/// How many bytes of notifications may wait for one client.
pub const INBOX_BYTES: usize = 32 << 20;
/// What a notification counts for, besides its texts.
const OVERHEAD_BYTES: usize = 16;
/// What staged notifications count for until they are read, and each of their channels.
const STAGED_BYTES: usize = 4 << 10;
const CHANNEL_BYTES: usize = 128;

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

/// Reads the notifications of a large transaction, some at a time. `None`: the rest is lost.
pub type NotificationParts = BoxStream<'static, Option<Vec<Notification>>>;

#[derive(Debug)]
enum Waiting {
    Ready(Arc<Notification>),
    Staged(Box<Staged>),
}

/// Notifications that stay in the store until the client has taken all earlier ones.
struct Staged {
    /// The channels on which the session has listened ever since their commit.
    channels: BTreeSet<String>,
    parts: NotificationParts,
}

impl std::fmt::Debug for Staged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Staged").field(&self.channels).finish()
    }
}

impl Waiting {
    fn bytes(&self) -> usize {
        match self {
            Self::Ready(notification) => notification.bytes(),
            Self::Staged(staged) => STAGED_BYTES + staged.channels.len() * CHANNEL_BYTES,
        }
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
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// Why notifications are missing. The session must end.
    loss: Option<SqlError>,
    waker: Option<Waker>,
}

impl State {
    fn pop(&mut self) {
        self.bytes -= self.waiting.pop_front().map_or(0, |first| first.bytes());
    }

    /// Reads staged notifications while they are the first in line.
    fn read_staged(&mut self, waker: &Waker) {
        while let Some(Waiting::Staged(staged)) = self.waiting.front_mut() {
            match staged.parts.poll_next_unpin(&mut Context::from_waker(waker)) {
                Poll::Pending => return,
                Poll::Ready(None) => self.pop(),
                Poll::Ready(Some(None)) => self.lose(missed()),
                Poll::Ready(Some(Some(mut part))) => {
                    part.retain(|notification| staged.channels.contains(&notification.channel));
                    for notification in part.into_iter().rev() {
                        self.bytes += notification.bytes();
                        self.waiting.push_front(Waiting::Ready(Arc::new(notification)));
                    }
                }
            }
        }
    }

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
        waiting.retain_mut(|item| match item {
            Waiting::Ready(notification) => channels.contains_key(&notification.channel),
            Waiting::Staged(staged) => {
                staged.channels.retain(|channel| channels.contains_key(channel));
                !staged.channels.is_empty()
            }
        });
        *bytes = waiting.iter().map(Waiting::bytes).sum();
    }

    /// Adds a notification. If there is no room, all are lost.
    pub fn push(&self, notification: &Arc<Notification>) {
        self.add(Waiting::Ready(notification.clone()));
    }

    /// Adds what a large transaction has sent on these channels. It is read at the client's pace.
    pub fn push_staged(&self, channels: BTreeSet<String>, parts: NotificationParts) {
        self.add(Waiting::Staged(Box::new(Staged { channels, parts })));
    }

    fn add(&self, item: Waiting) {
        let state = &mut *self.0.lock();
        if state.loss.is_some() {
            return;
        }
        state.bytes += item.bytes();
        if state.bytes > INBOX_BYTES {
            let detail = format!("More than {} MiB of them were waiting.", INBOX_BYTES >> 20);
            return state.lose(lost(state::PROGRAM_LIMIT_EXCEEDED).detail(detail));
        }
        state.waiting.push_back(item);
        state.wake();
    }

    /// Notifications were missed before they got here.
    pub fn miss(&self) {
        self.0.lock().lose(missed());
    }

    /// The share of its room that is taken.
    pub fn usage(&self) -> f64 {
        self.0.lock().bytes as f64 / INBOX_BYTES as f64
    }

    /// Takes the waiting notifications, up to the first that has yet to be read.
    pub fn take(&self) -> VecDeque<Arc<Notification>> {
        let state = &mut *self.0.lock();
        let mut taken = VecDeque::new();
        while let Some(Waiting::Ready(notification)) = state.waiting.front() {
            taken.push_back(notification.clone());
            state.pop();
        }
        if state.waiting.is_empty() {
            state.waiting.shrink_to_fit();
        }
        taken
    }

    /// Ready when notifications wait, and with an error when some are lost.
    pub fn poll_arrival(&self, waker: &Waker) -> Poll<SqlResult<()>> {
        let state = &mut *self.0.lock();
        state.read_staged(waker);
        match &state.loss {
            Some(error) => Poll::Ready(Err(error.clone())),
            None if matches!(state.waiting.front(), Some(Waiting::Ready(_))) => Poll::Ready(Ok(())),
            None => {
                state.waker = Some(waker.clone());
                Poll::Pending
            }
        }
    }
}

fn missed() -> SqlError {
    lost(state::CONNECTION_FAILURE).detail("This node could not read them in time.")
}

fn lost(code: &'static str) -> SqlError {
    SqlError::new(code, "terminating connection because it has missed notifications")
        .hint("Connect and LISTEN again, then read the current state from your tables.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staged_notifications_keep_their_place_and_report_a_lost_part() {
        let on = |channel: &str, pid| Notification {
            pid,
            channel: channel.to_owned(),
            payload: String::new(),
        };
        let inbox = Inbox::default();
        let stage = |parts: Vec<Option<Vec<Notification>>>| {
            inbox.push_staged(["c".to_owned()].into(), futures::stream::iter(parts).boxed());
        };
        inbox.push(&Arc::new(on("c", 1)));
        stage(vec![
            Some(vec![on("c", 2), on("d", 0), on("c", 3)]),
            Some(vec![on("c", 4)]),
        ]);
        inbox.push(&Arc::new(on("c", 5)));
        stage(vec![None]);
        for expected in [&[1][..], &[2, 3], &[4], &[5]] {
            assert_eq!(inbox.poll_arrival(Waker::noop()), Poll::Ready(Ok(())));
            assert_eq!(Vec::from_iter(inbox.take().iter().map(|got| got.pid)), expected);
        }
        let code = inbox.poll_arrival(Waker::noop()).map_err(|error| error.code);
        assert_eq!(code, Poll::Ready(Err("08006")));
    }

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
