//! Registers: reads, scans, writes after reads, and blind writes, some of them serializable. All
//! values are unique.

use rand::RngExt;
use rand::rngs::StdRng;

use super::REGISTERS;
use super::call::Call;
use super::recorded::Handle;
use super::recorder::Recorder;
use crate::history::Mode;
use crate::plan::Plan;

/// Some reads and writes, sometimes in one call, or with the library's own retries.
pub async fn step(recorder: &mut Recorder, rng: &mut StdRng, plan: &Plan, number: u64) {
    match rng.random_range(0..20) {
        0..3 => drop(recorder.execute(call(&recorder.name, rng, plan, number)).await),
        3..7 => repeated(recorder, rng, plan, number).await,
        _ => transaction(recorder, rng, plan, number).await,
    }
}

/// Retries after a conflict, and then prefetches. Each write is read back.
async fn repeated(recorder: &mut Recorder, rng: &mut StdRng, plan: &Plan, number: u64) {
    let mode = Mode {
        serializable: rng.random_bool(0.3),
        ..Mode::default()
    };
    let mut steps = Vec::new();
    for _ in 0..rng.random_range(2..=4) {
        let key = format!("{REGISTERS}{:02}", rng.random_range(0..plan.keys));
        let is_write = rng.random_bool(0.5);
        let is_blind = is_write && rng.random_bool(0.5);
        steps.push((key, is_write, is_blind, rng.random_bool(0.2)));
    }
    let (name, steps) = (&recorder.name.clone(), &steps);
    let work = |txn: Handle, run| async move {
        for (index, (key, is_write, is_blind, for_update)) in steps.iter().enumerate() {
            let value = is_write.then(|| format!("{name}.{number}.{index}.{run}"));
            touch(&txn, key, value, *is_blind, *for_update).await?;
            if *is_write {
                txn.get(key).await?;
            }
        }
        Ok(())
    };
    recorder.transact(mode, work).await;
}

fn call(name: &str, rng: &mut StdRng, plan: &Plan, number: u64) -> Call {
    let mut call = match rng.random_bool(0.5) {
        true => Call::new().serializable(),
        false => Call::new(),
    };
    for index in 0..rng.random_range(1..=4) {
        let key = format!("{REGISTERS}{:02}", rng.random_range(0..plan.keys));
        call = match rng.random_bool(0.5) {
            true => call.get(&key),
            false => call.put(&key, format!("{name}.{number}.{index}")),
        };
    }
    call
}

async fn transaction(recorder: &mut Recorder, rng: &mut StdRng, plan: &Plan, number: u64) {
    let is_read_only = rng.random_bool(0.3);
    let mode = Mode {
        serializable: rng.random_bool(0.3),
        read_only: is_read_only,
        past: None,
    };
    let name = recorder.name.clone();
    let Some(txn) = recorder.begin(mode).await else {
        return;
    };
    let first = match rng.random_range(0..10) {
        0 => {
            let for_update = !is_read_only && rng.random_bool(0.5);
            txn.scan(REGISTERS, for_update).await.map(|_| ())
        }
        1 => read_concurrently(&txn, plan).await,
        _ => Ok(()),
    };
    if let Err(error) = first {
        txn.give_up(&error);
        return;
    }
    for index in 0..rng.random_range(1..=4) {
        let key = format!("{REGISTERS}{:02}", rng.random_range(0..plan.keys));
        let value = (!is_read_only && rng.random_bool(0.5)).then(|| format!("{name}.{number}.{index}"));
        let is_blind = value.is_some() && rng.random_bool(0.5);
        let for_update = !is_read_only && rng.random_bool(0.2);
        if let Err(error) = touch(&txn, &key, value, is_blind, for_update).await {
            txn.give_up(&error);
            return;
        }
    }
    txn.commit().await;
}

/// Runs several reads of one transaction concurrently.
async fn read_concurrently(txn: &Handle, plan: &Plan) -> Result<(), meridian_client::Error> {
    let keys: Vec<String> = (0..plan.keys.min(5))
        .map(|index| format!("{REGISTERS}{index:02}"))
        .collect();
    let reads = keys.iter().map(|key| txn.get(key));
    futures::future::try_join_all(reads).await.map(|_| ())
}

async fn touch(
    txn: &Handle,
    key: &str,
    value: Option<String>,
    is_blind: bool,
    for_update: bool,
) -> Result<(), meridian_client::Error> {
    match (is_blind, for_update) {
        (true, _) => None,
        (false, true) => txn.get_for_update(key).await?,
        (false, false) => txn.get(key).await?,
    };
    match value {
        Some(value) => txn.put(key, value).await,
        None => Ok(()),
    }
}
