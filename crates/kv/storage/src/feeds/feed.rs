//! The feed of one journal group.
//!
//! ```text
//! due ─▶ opening ─▶ open ── other subscription, or a better node ─▶ due
//!  ▲        │         │
//!  └─ pause, next node ◀── broken, or silent although there is more
//! ```

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use meridian_rpc::direct::Messages;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::internal::FeedBatch;
use meridian_types::NodeName;
use rand::RngExt;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::opening::{Opening, describe};
use super::selection::FeedSelector;
use super::subscription::Subscription;
use super::{FeedEnd, Parts, Restore};
use crate::intake::Intake;
use crate::shared::Figures;

pub(super) struct Feed {
    pub subscription: Arc<Subscription>,
    /// The node that is followed, or tried next. `None`: the nearest.
    journal: Option<NodeName>,
    state: State,
    /// Whether the next opening must compare the journal with the store.
    must_check: bool,
    /// Attempts in a row that delivered nothing.
    failures: u32,
}

enum State {
    Due,
    Pausing(Pin<Box<Sleep>>),
    Opening {
        attempt: BoxFuture<'static, Result<Messages<FeedBatch>, FeedEnd>>,
        is_checking: bool,
        /// The subscription has changed meanwhile. The attempt goes on: if each change restarted
        /// it, a node that does not answer might never be given up.
        is_outdated: bool,
    },
    Open(Open),
}

struct Open {
    messages: Messages<FeedBatch>,
    /// Ends with the index of a better node in the subscription's list.
    better: Dormant<'static, usize>,
    /// Ends when the next look at a silence is due.
    silence: BoxFuture<'static, ()>,
    /// When the last message arrived.
    heard: Instant,
}

impl Feed {
    pub fn new(subscription: Subscription, must_check: bool) -> Self {
        Self {
            subscription: Arc::new(subscription),
            journal: None,
            state: State::Due,
            must_check,
            failures: 0,
        }
    }

    /// Continues at the same node with another subscription.
    pub fn change(&mut self, subscription: Subscription, must_check: bool) {
        if *self.subscription == subscription {
            return;
        }
        self.subscription = Arc::new(subscription);
        self.must_check |= must_check;
        match &mut self.state {
            State::Opening { is_outdated, .. } => *is_outdated = true,
            State::Open(_) => self.state = State::Due,
            State::Due | State::Pausing(_) => {}
        }
    }

    /// The node that is followed, also in the moment that a change of the subscription takes.
    pub fn following(&self) -> Option<&NodeName> {
        let is_checking = matches!(
            self.state,
            State::Opening {
                is_checking: true,
                ..
            }
        );
        self.journal().filter(|_| !self.must_check && !is_checking)
    }

    fn index(&self) -> usize {
        let mut journals = self.subscription.journals.iter();
        let index = journals.position(|node| Some(node) == self.journal.as_ref());
        index.unwrap_or_default()
    }

    fn journal(&self) -> Option<&NodeName> {
        self.subscription.journals.get(self.index())
    }

    /// The next message, or `None` after a change of the state. Without `may_read`, the feed only
    /// checks its node.
    pub fn poll(
        &mut self,
        cx: &mut Context<'_>,
        parts: &mut Parts,
        intake: &Intake,
        may_read: bool,
    ) -> Poll<Result<Option<FeedBatch>, Restore>> {
        let end = match &mut self.state {
            State::Due if !may_read && !self.must_check => return Poll::Pending,
            State::Due => return self.open(parts, intake).map(|()| Ok(None)),
            State::Pausing(pause) => {
                ready!(pause.poll_unpin(cx));
                self.state = State::Due;
                return Poll::Ready(Ok(None));
            }
            State::Opening {
                attempt, is_outdated, ..
            } => match (ready!(attempt.poll_unpin(cx)), *is_outdated) {
                (Ok(messages), false) => {
                    self.state = State::Open(self.begin(messages, parts));
                    return Poll::Ready(Ok(None));
                }
                (Ok(_), true) => {
                    self.state = State::Due;
                    return Poll::Ready(Ok(None));
                }
                // The stream may belong to another group now.
                (Err(FeedEnd::Restore(_)), true) => FeedEnd::SwitchTo(self.index()),
                (Err(end), _) => end,
            },
            State::Open(_) if !may_read => {
                // Unread messages would fill the flow-control window of the connection, which other
                // calls share.
                self.state = State::Due;
                return Poll::Pending;
            }
            State::Open(open) => match ready!(open.poll(cx, parts, intake, &self.subscription)) {
                Ok(batch) => return Poll::Ready(Ok(Some(batch))),
                Err(end) => end,
            },
        };
        Poll::Ready(self.leave(end, parts).map(|()| None))
    }

    /// A message that has already arrived, or the end of the feed.
    pub fn arrived(&mut self) -> Option<Result<FeedBatch, FeedEnd>> {
        let State::Open(open) = &mut self.state else {
            return None;
        };
        std::future::poll_fn(|cx| open.poll_message(cx)).now_or_never()
    }

    /// Notes that the feed has delivered something.
    pub fn note_events(&mut self) {
        self.failures = 0;
    }

    /// Gives the node up. Fails if no other one would help.
    pub fn leave(&mut self, end: FeedEnd, parts: &mut Parts) -> Result<(), Restore> {
        (self.state, self.must_check) = (State::Due, true);
        let count = self.subscription.journals.len().max(1);
        let index = match end {
            FeedEnd::Restore(restore) => return Err(restore),
            FeedEnd::SwitchTo(index) => index,
            FeedEnd::Broken(why) => {
                let journal = self.journal().cloned().unwrap_or_default();
                tracing::warn!(node = %parts.shared.node, %journal, why, "leaving the feed for another one");
                // Exponential backoff: doubles after every round in which all nodes failed.
                let config = &parts.shared.config;
                let rounds = self.failures / u32::try_from(count).unwrap_or(u32::MAX);
                let ceiling = config.feed_backoff_ms.saturating_mul(1 << rounds.min(16));
                let ceiling = Duration::from_millis(ceiling.min(config.feed_backoff_max_ms));
                let pause = ceiling.mul_f64(parts.rng.random_range(0.5..=1.0));
                self.state = State::Pausing(Box::pin(sleep(pause)));
                self.failures = self.failures.saturating_add(1);
                (self.index() + 1) % count
            }
        };
        self.journal = self.subscription.journals.get(index).cloned();
        Ok(())
    }

    fn selector(&self, parts: &Parts) -> FeedSelector {
        FeedSelector {
            shared: parts.shared.clone(),
            network: parts.network.clone(),
            subscription: self.subscription.clone(),
        }
    }

    /// Pending while the group has no node: only another map helps.
    fn open(&mut self, parts: &Parts, intake: &Intake) -> Poll<()> {
        let Some(journal) = self.journal().cloned() else {
            return Poll::Pending;
        };
        let is_checking = std::mem::take(&mut self.must_check);
        // An old map lacks streams. They count as streams of group 0.
        let map = parts.shared.owners.map();
        let mut applied = intake.progress().clone();
        applied.retain(|stream, _| {
            self.subscription.has(*stream) || map.journal.of(*stream).group == self.subscription.group
        });
        let all_failed =
            usize::try_from(self.failures).is_ok_and(|failed| failed >= self.subscription.journals.len());
        let opening = Opening {
            group: self.selector(parts),
            journal: journal.clone(),
            applied,
            history: is_checking.then(|| parts.history.clone()),
            takes_any: all_failed,
        };
        self.journal = Some(journal);
        self.state = State::Opening {
            attempt: opening.open().boxed(),
            is_checking,
            is_outdated: false,
        };
        Poll::Ready(())
    }

    fn begin(&self, messages: Messages<FeedBatch>, parts: &mut Parts) -> Open {
        let (shared, journal) = (&parts.shared, self.journal().cloned().unwrap_or_default());
        Figures::add(&shared.figures.feeds_opened, 1);
        shared.forget_announced();
        tracing::info!(node = %shared.node, %journal, group = %self.subscription.group, "following the feed");
        let pause = Duration::from_millis(shared.config.feed_return_ms);
        let quiet = Duration::from_millis(shared.config.feed_quiet_ms);
        let pause = pause.mul_f64(parts.rng.random_range(0.5..=1.0));
        let selector = self.selector(parts);
        let better = async move {
            tokio::select! {
                biased;
                nearer = selector.wait_for_nearer(&journal, pause) => nearer,
                other = selector.wait_for_faster(&journal) => {
                    let node = &selector.shared.node;
                    tracing::warn!(%node, %journal, "another journal node delivers sooner: switching to its feed");
                    other
                }
            }
        };
        Open {
            messages,
            better: Dormant::new(better),
            silence: sleep(quiet).boxed(),
            heard: Instant::now(),
        }
    }
}

impl Open {
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<FeedBatch, FeedEnd>> {
        let message = ready!(self.messages.poll_next_unpin(cx));
        self.heard = Instant::now();
        Poll::Ready(match message {
            Some(Ok(batch)) => Ok(batch),
            Some(Err(status)) => Err(FeedEnd::Broken(describe(&status))),
            None => Err(FeedEnd::Broken("the feed ended".to_owned())),
        })
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        parts: &Parts,
        intake: &Intake,
        subscription: &Subscription,
    ) -> Poll<Result<FeedBatch, FeedEnd>> {
        if let Poll::Ready(message) = self.poll_message(cx) {
            return Poll::Ready(message);
        }
        let quiet = Duration::from_millis(parts.shared.config.feed_quiet_ms);
        // The timer is reset only when it has ended, not for each message.
        while self.silence.poll_unpin(cx).is_ready() {
            if self.heard.elapsed() < quiet {
                self.silence = sleep_until(self.heard + quiet).boxed();
                continue;
            }
            // What is missing may have to come from another group.
            let is_awaited = || !subscription.is_partial || intake.awaits(|stream| subscription.has(stream));
            if parts.shared.is_behind() && is_awaited() {
                let why = format!("silent for {quiet:?} although there is more");
                return Poll::Ready(Err(FeedEnd::Broken(why)));
            }
            // No read waits in a quiescent process. After one has woken it, the feed gets its full
            // time.
            let activity = parts.network.activity().clone();
            self.silence = Box::pin(async move {
                activity.rest().await;
                sleep(quiet).await;
            });
        }
        self.better
            .poll_unpin(cx)
            .map(|index| Err(FeedEnd::SwitchTo(index)))
    }
}
