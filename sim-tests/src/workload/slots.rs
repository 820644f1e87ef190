//! Shelves with room for two items: phantoms. A transaction scans a shelf, and adds an item if
//! there is room. The conflicting item does not exist yet when it scans. A guarded shelf must never
//! hold more than two; an unguarded one may.

use std::time::Duration;

use meridian_client::Error;
use rand::RngExt;
use rand::rngs::StdRng;

use super::recorded::Handle;
use super::recorder::Recorder;
use super::{Guard, SLOTS};
use crate::plan::Plan;

/// The capacity of a shelf.
pub const ROOM: usize = 2;
const GUARDS: [Guard; 3] = [Guard::None, Guard::Range, Guard::Serializable];

/// The prefix of a shelf's keys.
pub fn shelf(guard: Guard) -> String {
    format!("{SLOTS}{guard}/")
}

/// Adds an item, or clears the shelf.
pub async fn step(recorder: &mut Recorder, rng: &mut StdRng, plan: &Plan, number: u64) {
    let guard = GUARDS[rng.random_range(0..GUARDS.len())];
    let who = format!("{}.{number}", recorder.name);
    let Some(txn) = recorder.begin(guard.mode()).await else {
        return;
    };
    let pause = plan.think.mul_f64(rng.random_range(0.0..1.0));
    let deletes_range = rng.random_bool(0.5);
    let done = fill(&txn, guard, deletes_range, pause, &who).await;
    txn.finish(done).await;
}

async fn fill(
    txn: &Handle,
    guard: Guard,
    deletes_range: bool,
    pause: Duration,
    who: &str,
) -> Result<(), Error> {
    let shelf = shelf(guard);
    let rows = txn.scan(&shelf, guard == Guard::Range).await?;
    tokio::time::sleep(pause).await;
    if rows.len() < ROOM {
        return txn.put(&format!("{shelf}{who}"), who.to_owned()).await;
    }
    if deletes_range {
        return txn.clear(&shelf).await;
    }
    for (key, _) in rows {
        txn.delete(&key).await?;
    }
    Ok(())
}
