//! Loads the data that workloads expect, and checks the bank's accounts.

use std::ops::Range;
use std::sync::Arc;

use futures::future::try_join_all;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::error::{Error, Result};
use crate::system::{Client, ClientOptions, Region, Regions, Row, System};
use crate::workload::{DataSize, bank, keys};

/// Clients that load data in parallel.
pub const LOADERS: usize = 8;

/// Loads all users and accounts.
///
/// # Errors
/// A row cannot be written.
pub async fn load_all(system: &dyn System, regions: &Regions, size: DataSize, seed: u64) -> Result<()> {
    let region = regions.have_delays().then_some(Region::A);
    let clients = load_users(system, region, 0..size.keys, size.value_bytes, seed).await?;
    let accounts = 0..bank::ACCOUNTS;
    let accounts: Vec<Row> = accounts
        .map(|index| {
            let balance = bank::encode_balance(bank::OPENING_BALANCE, size.value_bytes);
            (bank::account_key(index), balance)
        })
        .collect();
    if let Some(client) = clients.first() {
        let loaded = client.load(accounts).await;
        loaded.map_err(Error::system(system.kind().name(), "cannot load the data"))?;
    }
    system.maintain().await
}

/// Loads the users with these indices, and returns the clients that wrote them.
///
/// # Errors
/// A row cannot be written.
pub async fn load_users(
    system: &dyn System,
    region: Option<Region>,
    users: Range<u64>,
    value_bytes: usize,
    seed: u64,
) -> Result<Vec<Arc<dyn Client>>> {
    let options = ClientOptions::new(region, LOADERS);
    let clients = system.connect(options).await?;
    let each = (users.end.saturating_sub(users.start))
        .div_ceil(LOADERS as u64)
        .max(1);
    let loads = clients.iter().zip(0..).map(|(client, number)| {
        let mut random = SmallRng::seed_from_u64(seed ^ number);
        let start_of = |number: u64| (users.start + number * each).min(users.end);
        let part = start_of(number)..start_of(number + 1);
        let rows = part.map(|index| (keys::user(index), keys::value(&mut random, value_bytes)));
        client.load(rows.collect())
    });
    let loaded = try_join_all(loads).await;
    loaded.map_err(Error::system(system.kind().name(), "cannot load the data"))?;
    Ok(clients)
}

/// Checks that transfers did not change the total of all accounts.
///
/// # Errors
/// The total is wrong, or the accounts cannot be read.
pub async fn check_bank(system: &dyn System, regions: &Regions) -> Result<()> {
    let options = ClientOptions::new(regions.have_delays().then_some(Region::B), 1);
    for client in system.connect(options).await? {
        let limit = u32::try_from(bank::ACCOUNTS + 1).unwrap_or(u32::MAX);
        let rows = client.scan(bank::FIRST.into(), bank::END.into(), limit).await;
        let rows = rows.map_err(Error::system(system.kind().name(), "cannot read the accounts"))?;
        bank::check(&rows).map_err(Error::system(system.kind().name(), "bank"))?;
    }
    Ok(())
}
