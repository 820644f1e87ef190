//! The auditor prepares the accounts, and reads everything at the end.

use std::time::Duration;

use super::recorded::Handle;
use super::{ACCOUNT_START, Control, Phase, Recorder, accounts};
use crate::cluster::time::SimTime;
use crate::history::{Mode, Part};
use crate::plan::Plan;

/// Its name.
pub const AUDITOR: &str = "auditor";
const PAUSE: Duration = Duration::from_millis(50);
/// How often it tries to read in all ways in one snapshot.
const ATTEMPTS: usize = 4;

/// The ways to read everything, which must show the same.
#[derive(Clone, Copy)]
enum Way {
    Rows,
    Count,
    KeysInReverse,
}

/// Prepares the data, waits until all clients have finished, and reads everything. A real cluster
/// has no `time` to skip.
pub async fn run(mut recorder: Recorder, control: &Control, plan: &Plan, time: Option<&SimTime>) {
    while !prepare(&mut recorder, plan).await {
        tokio::time::sleep(PAUSE).await;
    }
    if let Some(time) = time {
        time.skip(plan.age);
    }
    control.phase.set(Phase::Chaos);
    control.reached(Phase::Audit).await;
    recorder.settle().await;
    audit(&mut recorder).await;
    control.phase.set(Phase::Done);
}

async fn prepare(recorder: &mut Recorder, plan: &Plan) -> bool {
    let Some(txn) = recorder.begin(Mode::default()).await else {
        return false;
    };
    // As long as later values, so that the shards of a scenario keep their size.
    let writer = plan.scenario.map_or("", |_| " auditor.00");
    for account in accounts(plan) {
        if let Err(error) = txn.put(&account, format!("{ACCOUNT_START}{writer}")).await {
            txn.give_up(&error);
            return false;
        }
    }
    txn.commit().await
}

/// Its last transaction begins with all rows, which the checkers take as the final state.
async fn audit(recorder: &mut Recorder) {
    for _ in 0..ATTEMPTS {
        if read_all(recorder, &[Way::Rows, Way::Count, Way::KeysInReverse]).await {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
    // With tiny pages, several scans of many rows outlast a short retention.
    for way in [Way::Count, Way::KeysInReverse, Way::Rows] {
        while !read_all(recorder, &[way]).await {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

async fn read_all(recorder: &mut Recorder, ways: &[Way]) -> bool {
    let Some(txn) = recorder.begin(Mode::read_only()).await else {
        return false;
    };
    let done = read_in(&txn, ways).await;
    txn.finish(done).await
}

async fn read_in(txn: &Handle, ways: &[Way]) -> Result<(), meridian_client::Error> {
    for way in ways {
        let part = match way {
            Way::Rows => {
                txn.scan("", false).await?;
                continue;
            }
            Way::Count => Part {
                count_only: true,
                ..Part::default()
            },
            Way::KeysInReverse => Part {
                reverse: true,
                keys_only: true,
                ..Part::default()
            },
        };
        txn.part("", part, Duration::ZERO).await?;
    }
    Ok(())
}
