//! The object store of the archive: slow, and unreliable while faults are injected.

use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_archive::Error;
use meridian_archive::objects::MemoryObjects;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

use super::Shared;

const OUTAGE_PERIOD_MS: u128 = 10_000;

/// The store as one process reaches it.
pub fn connect(shared: &Shared, rng: StdRng) -> MemoryObjects {
    let (plan, time, has_faults) = (
        shared.plan.archive.clone(),
        shared.time.clone(),
        shared.cuts.active.clone(),
    );
    let rng = Mutex::new(rng);
    shared.archived.with_fault(move || {
        let mut rng = rng.lock();
        let has_faults = has_faults.load(Ordering::Relaxed);
        let is_out =
            time.elapsed().as_millis() % OUTAGE_PERIOD_MS + plan.outage.as_millis() >= OUTAGE_PERIOD_MS;
        let fails = has_faults && (is_out || rng.random_bool(plan.failure_rate));
        let longest_ms = if has_faults && rng.random_bool(plan.failure_rate / 4.0) {
            4_000
        } else {
            4
        };
        let delay = Duration::from_millis(rng.random_range(0..longest_ms));
        Box::pin(async move {
            tokio::time::sleep(delay).await;
            match fails {
                true => Err(Error::Unavailable("the simulated object store fails".to_owned())),
                false => Ok(()),
            }
        })
    })
}
