//! Sends batches on a stream whenever there is progress, until the caller disconnects.

use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::dormant::Dormant;
use tokio::sync::mpsc;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::stopped_status;
use crate::journal::{Change, Journal};

/// The limit on batches that wait for a slow caller.
pub const QUEUE: usize = 2;

/// What to send next.
pub enum Next<T> {
    /// This message.
    Message(T),
    /// This message, and then end the stream.
    Last(T),
    /// Nothing; wait for progress.
    Nothing(Wait),
}

/// How to wait for progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    /// When to go on without any.
    pub until: Option<Instant>,
    /// Unless zero, the wait ends only at multiples of this time since the node's start. Callers
    /// that gather are then served together: their batches share one wake-up and one packet.
    pub gather: Duration,
}

/// The first multiple of `period` since `origin` that lies after `now`.
fn next_tick(origin: Instant, period: Duration, now: Instant) -> Instant {
    let past = (now - origin).as_nanos() % period.as_nanos();
    now + period - Duration::from_nanos(past as u64)
}

/// Sends what `next` returns, and waits for a `needed` change when there is nothing. Ends after the
/// last message or an error, and when the caller or the node is gone.
pub async fn push<T: Send>(
    journal: &Journal,
    needed: Change,
    batches: mpsc::Sender<Result<T, Status>>,
    mut next: impl FnMut() -> Result<Next<T>, KvError>,
) {
    let mut stopped = Dormant::new(journal.stopped().cancelled());
    let mut caller_gone = Dormant::new(batches.closed());
    loop {
        let changed = journal.progress.next(needed);
        let (result, is_last) = match next() {
            Ok(Next::Message(message)) => (Ok(message), false),
            Ok(Next::Last(message)) => (Ok(message), true),
            Err(error) => (Err(error), true),
            Ok(Next::Nothing(wait)) => {
                let due = async {
                    match wait.until {
                        Some(until) => sleep_until(until).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    () = &mut stopped => {
                        let _ = batches.try_send(Err(stopped_status(journal)));
                        break;
                    }
                    () = &mut caller_gone => break,
                    () = changed => consume_budget().await,
                    () = due => {}
                }
                if !wait.gather.is_zero() {
                    sleep_until(next_tick(journal.started_at(), wait.gather, Instant::now())).await;
                }
                continue;
            }
        };
        let sent = tokio::select! {
            biased;
            () = &mut stopped => {
                let _ = batches.try_send(Err(stopped_status(journal)));
                break;
            }
            sent = batches.send(result.map_err(Status::from)) => sent,
        };
        if is_last || sent.is_err() {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_that_begin_in_one_period_end_together() {
        let (origin, ms) = (Instant::now(), Duration::from_millis);
        let ends = [100, 101, 149, 150].map(|now| next_tick(origin, ms(50), origin + ms(now)) - origin);
        assert_eq!(ends, [150, 150, 150, 200].map(ms));
    }
}
