//! Suspends the idle resumable transactions of a client, and pins the oldest of their snapshots
//! (R27). One task does both, and runs only while there is work.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{PinRequest, PinResponse};
use meridian_types::{KeyRange, Timestamp, millis};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::state::Shared;
use crate::client::Inner;
use crate::scan::unexpected;
use crate::session::Failure;

/// The longest time between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a request for the pin may take.
const PIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A pin is renewed so often within its lease.
const RENEWALS: u32 = 10;

/// Manages the resumable transactions of one client.
#[derive(Default)]
pub(crate) struct Keeper {
    /// How the status names the pin.
    holder: String,
    open: Mutex<Open>,
    /// The age at which snapshots are pinned; 0 until a cluster with pins has told it.
    pin_after_ms: AtomicU64,
    wake: Notify,
    /// Held during a request, so that there is one at a time.
    pin: tokio::sync::Mutex<Pin>,
}

#[derive(Default)]
struct Open {
    /// By their numbers.
    transactions: Vec<Option<Weak<Shared>>>,
    /// The numbers of the empty places.
    free: Vec<usize>,
    is_running: bool,
}

#[derive(Default)]
struct Pin {
    /// The last one that was sent.
    request: PinRequest,
    /// When it must be sent again; `None` if it has failed.
    due: Option<Instant>,
    /// Older snapshots are lost, so they must not hold the pin.
    horizon: Timestamp,
}

impl Keeper {
    pub(crate) fn new(holder: String) -> Self {
        Self {
            holder,
            ..Self::default()
        }
    }

    /// Returns the number with which the transaction is removed.
    pub(super) fn add(&self, client: &Arc<Inner>, transaction: Weak<Shared>) -> usize {
        let mut open = self.open.lock();
        let id = open.free.pop().unwrap_or(open.transactions.len());
        match open.transactions.get_mut(id) {
            Some(place) => *place = Some(transaction),
            None => open.transactions.push(Some(transaction)),
        }
        if !std::mem::replace(&mut open.is_running, true) {
            let client = client.clone();
            tokio::spawn(async move { client.keeper.run(&client).await });
        }
        id
    }

    pub(super) fn remove(&self, id: usize) {
        let mut open = self.open.lock();
        if open.transactions.get_mut(id).and_then(Option::take).is_some() {
            open.free.push(id);
        }
    }

    /// Learns the cluster's age for pins. `is_due`: a new snapshot has that age already.
    pub(super) fn note(&self, pin_after: Duration, is_due: bool) {
        if is_due || self.pin_after_ms.load(Relaxed) != millis(pin_after) {
            self.pin_after_ms.store(millis(pin_after), Relaxed);
            self.wake.notify_one();
        }
    }

    fn pin_after(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.pin_after_ms.load(Relaxed))).filter(|age| !age.is_zero())
    }

    async fn run(&self, client: &Inner) {
        loop {
            let pause = self.pin_after().map_or(INTERVAL, |age| INTERVAL.min(age / 2));
            let _ = timeout(pause, self.wake.notified()).await;
            let is_pinned = self.tend(client).await;
            let mut open = self.open.lock();
            open.is_running = is_pinned || open.free.len() < open.transactions.len();
            if !open.is_running {
                return;
            }
        }
    }

    /// One round. Returns whether a snapshot is pinned.
    pub(super) async fn tend(&self, client: &Inner) -> bool {
        let mut pin = self.pin.lock().await;
        let oldest = self.visit_all(pin.horizon);
        let at = oldest.as_ref().map_or(0, |(at, _)| at.0);
        // A release that fails is not repeated: the lease ends the pin.
        let is_due = at != 0 && pin.due.is_none_or(|due| due <= Instant::now());
        if is_due || at != pin.request.at {
            if pin.request.sequence == 0 {
                pin.request.id = client.random.with(RngExt::random);
                pin.request.holder.clone_from(&self.holder);
            }
            (pin.request.at, pin.request.sequence) = (at, pin.request.sequence + 1);
            if let Some((_, keys)) = oldest {
                pin.request.keys = keys.map(Into::into);
            }
            let sent = Instant::now();
            let answer = send(client, pin.request.clone()).await;
            let answer = answer
                .inspect_err(|failure| tracing::debug!(?failure, "a pin was not set"))
                .ok();
            pin.due = answer.map(|answer| sent + Duration::from_millis(answer.lease_ms) / RENEWALS);
            pin.horizon = answer.map_or(pin.horizon, |answer| Timestamp(answer.horizon));
        }
        at != 0
    }

    /// Suspends what is due. Returns the oldest snapshot that needs a pin, and keys that it reads.
    fn visit_all(&self, horizon: Timestamp) -> Option<(Timestamp, Option<KeyRange>)> {
        let all: Vec<Weak<Shared>> = self.open.lock().transactions.iter().flatten().cloned().collect();
        let pin_after = self.pin_after();
        let to_pin = all.iter().filter_map(Weak::upgrade).filter_map(|shared| {
            let mut state = shared.lock();
            state.suspend_if_due();
            Some((state.to_pin(horizon, pin_after?)?, shared.readable.get().cloned()))
        });
        to_pin.min()
    }
}

async fn send(client: &Inner, request: PinRequest) -> Result<PinResponse, Failure> {
    let deadline = Instant::now() + PIN_TIMEOUT;
    match client.pool.call(deadline, Op::Pin(request)).await? {
        Reply::Pinned(answer) => Ok(answer),
        _ => Err(Failure::Kv(unexpected("a pin"))),
    }
}
