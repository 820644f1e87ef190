//! The auditor prepares the accounts, and reads everything at the end.

use std::time::Duration;

use super::recorded::Handle;
use super::{ACCOUNT_START, Control, Phase, Recorder, accounts};
use crate::cluster::time::SimTime;
use crate::history::{Found, Mode, Part};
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
        let ways = [Way::Rows, Way::Count, Way::KeysInReverse];
        if read_all(recorder, &mut ways.map(|way| (way, Vec::new()))).await {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
    // With tiny pages, even one scan of many rows can outlast a short retention. All clients have
    // finished, so it goes on in the next snapshot.
    for way in [Way::Count, Way::KeysInReverse, Way::Rows] {
        let mut scan = [(way, Vec::new())];
        while !read_all(recorder, &mut scan).await {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// A way to read, and the rows that it has found so far.
type Scan = (Way, Vec<(String, Found)>);

async fn read_all(recorder: &mut Recorder, scans: &mut [Scan]) -> bool {
    let Some(txn) = recorder.begin(Mode::read_only()).await else {
        return false;
    };
    let done = read_in(&txn, scans).await;
    txn.finish(done).await
}

async fn read_in(txn: &Handle, scans: &mut [Scan]) -> Result<(), meridian_client::Error> {
    for (way, rows) in scans {
        match way {
            Way::Rows => txn.resume_scan(rows, false).await?,
            Way::KeysInReverse => txn.resume_scan(rows, true).await?,
            Way::Count => {
                let part = Part {
                    count_only: true,
                    ..Part::default()
                };
                txn.part("", part, Duration::ZERO).await?;
            }
        }
    }
    Ok(())
}
