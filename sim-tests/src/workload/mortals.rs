//! Clients that crash in the middle of a transaction or commit, alone or with their whole process,
//! or that sleep until the cluster ends their transaction. If they did not ask to commit, nothing
//! may be visible; if they did, all or nothing. All questions about the outcome must get the same
//! answer.

use std::time::Duration;

use meridian_client::Error;
use rand::RngExt;
use rand::rngs::StdRng;

use super::MORTALS;
use super::connector::Connect;
use super::recorded::Handle;
use super::recorder::{AskOutcome, Recorder};
use crate::history::Mode;

/// How many keys there are.
const KEYS: usize = 4;
/// The cluster ends a transaction that is idle for this long.
const IDLE: Duration = Duration::from_millis(300);

/// One transaction, and perhaps a crash.
pub async fn step(recorder: &mut Recorder, rng: &mut StdRng, connector: &dyn Connect, number: u64) {
    let who = format!("{}.{number}", recorder.name);
    let dies = rng.random_range(0..12);
    let patience = Duration::from_millis(rng.random_range(0..=60));
    let doubt = match rng.random_bool(0.5) {
        true => AskOutcome::Later,
        false => AskOutcome::Never,
    };
    let idle = (dies == 4).then_some(IDLE);
    let Some(txn) = recorder.begin_idle(Mode::default(), idle).await else {
        return;
    };
    if let Err(error) = touch(&txn, rng, &who).await {
        txn.give_up(&error);
        return;
    }
    let goes_on = match dies {
        // The library itself may report that the transaction was dropped.
        0 | 1 => {
            txn.vanish();
            true
        }
        2 | 3 => {
            txn.commit_within(patience, doubt).await;
            true
        }
        4 => {
            tokio::time::sleep(IDLE + patience * 20).await;
            txn.commit().await
        }
        5 => {
            txn.commit_within(patience, AskOutcome::Now).await;
            true
        }
        6 | 7 => txn.commit_and_ask(patience).await,
        8 => {
            txn.abandon();
            true
        }
        _ => txn.commit().await,
    };
    // With all connections and open transactions.
    let is_last = dies == 1 || dies == 3;
    if goes_on
        && is_last
        && let Ok(client) = connector.client()
    {
        recorder.reborn(client);
    }
}

async fn touch(txn: &Handle, rng: &mut StdRng, who: &str) -> Result<(), Error> {
    for index in 0..rng.random_range(1..=3) {
        let key = format!("{MORTALS}{}", rng.random_range(0..KEYS));
        if rng.random_bool(0.5) {
            txn.get(&key).await?;
        }
        txn.put(&key, format!("{who}.{index}")).await?;
    }
    // Send what is queued before the client crashes.
    txn.get(&format!("{MORTALS}{}", rng.random_range(0..KEYS)))
        .await?;
    Ok(())
}
