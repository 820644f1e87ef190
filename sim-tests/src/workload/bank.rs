//! Transfers between accounts, and sums over all accounts.

use meridian_client::{CommitOptions, LockerId};
use rand::RngExt;
use rand::rngs::StdRng;

use super::recorded::Handle;
use super::recorder::Recorder;
use super::{Pace, planned};
use crate::history::Mode;
use crate::plan::Plan;

/// The prefix of account keys.
pub const PREFIX: &str = "bank/";
/// The first balance of each account.
pub const ACCOUNT_START: i64 = 100;

/// The keys of all accounts.
pub fn accounts(plan: &Plan) -> Vec<String> {
    (0..plan.keys.max(2)).map(account).collect()
}

fn account(number: usize) -> String {
    format!("{PREFIX}{number:02}")
}

/// One transfer or one sum.
pub async fn step(recorder: &mut Recorder, rng: &mut StdRng, plan: &Plan, number: u64) {
    let is_sum = rng.random_bool(0.3);
    let mode = Mode {
        read_only: is_sum,
        ..Mode::default()
    };
    let who = format!("{}.{number}", recorder.name);
    let Some(txn) = recorder.begin(mode).await else {
        return;
    };
    let done = match is_sum {
        true => txn.scan(PREFIX, false).await.map(|_| ()),
        false => transfer(&txn, rng, plan, &who).await,
    };
    txn.finish(done).await;
}

/// One transfer, or one write that keeps a balance. Returns whether it has committed.
pub async fn paced(recorder: &mut Recorder, rng: &mut StdRng, plan: &Plan, number: u64, pace: Pace) -> bool {
    let who = format!("{}.{number}", recorder.name);
    let Some(txn) = recorder.begin(Mode::default()).await else {
        return false;
    };
    let done = match pace {
        Pace::Transfers => transfer(&txn, rng, plan, &who).await,
        _ => add(&txn, &account(rng.random_range(0..plan.keys)), 0, &who).await,
    };
    txn.finish(done).await
}

/// One transfer between accounts that no other client uses, so that only the cluster can delay or
/// fail it. During planned changes, half of them lock their accounts first.
pub async fn unshared(recorder: &mut Recorder, rng: &mut StdRng, plan: &Plan, number: u64) {
    let clients = || plan.clients.hosts.iter().flat_map(|host| &host.workers);
    let index = clients()
        .position(|(_, name)| *name == recorder.name)
        .unwrap_or_default();
    let own = Vec::from_iter((index..plan.keys).step_by(clients().count()));
    let from = rng.random_range(0..own.len());
    let to = (from + rng.random_range(1..own.len())) % own.len();
    let [from, to] = [own[from], own[to]].map(account);
    let who = format!("{}.{number}", recorder.name);
    let client = recorder.client.clone();
    let Some(txn) = recorder.begin(Mode::default()).await else {
        return;
    };
    let work = async {
        if plan.has_planned_changes() && rng.random_bool(0.5) {
            let id = LockerId {
                session: index as u64 + 1,
                scope: number,
            };
            let mut options = CommitOptions::default();
            options.locker = Some(planned::lock(&client, id, [&from, &to]).await?);
            txn.txn.set_commit_options(options);
        }
        add(&txn, &from, -1, &who).await?;
        add(&txn, &to, 1, &who).await
    };
    let done = work.await;
    txn.finish(done).await;
}

/// The balance in an account's value. The name of its writer follows, which makes every version
/// unique.
pub fn balance(value: &str) -> Option<i64> {
    value.split(' ').next()?.parse().ok()
}

async fn transfer(
    txn: &Handle,
    rng: &mut StdRng,
    plan: &Plan,
    who: &str,
) -> Result<(), meridian_client::Error> {
    let accounts = accounts(plan);
    let from = rng.random_range(0..accounts.len());
    let to = (from + rng.random_range(1..accounts.len())) % accounts.len();
    let amount = rng.random_range(1..=20);
    for (account, change) in [(from, -amount), (to, amount)] {
        let Some(account) = accounts.get(account) else {
            continue;
        };
        add(txn, account, change, who).await?;
    }
    Ok(())
}

async fn add(txn: &Handle, account: &str, change: i64, who: &str) -> Result<(), meridian_client::Error> {
    let value = txn.get(account).await?;
    let balance = value.and_then(|value| balance(&value)).unwrap_or_default();
    txn.put(account, format!("{} {who}", balance + change)).await
}
