//! The operator: moves, splits, divides, merges and pins ranges, and drains regions, while clients
//! run and faults are injected.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_client::proto::RangeMove;
use meridian_client::{Client, KvError, RangeChange, ScanOptions};
use meridian_types::{Key, KeyRange, RangeMap, TABLES_PREFIX};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::divisions::Divider;
use super::{Control, Phase};
use crate::cluster::Shared;
use crate::plan::{RangeChanges, Ranges, Region, TableSplits};
use crate::seams::derive;
use crate::sql::stored;

/// The name of the operator and of its host.
pub const OPERATOR: &str = "operator";
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);
/// How often tables are split before a quiet run.
const FIRST_SPLITS: usize = 4;

/// Changes the ranges while faults are injected.
pub async fn run(client: &Client, control: &Control, shared: &Shared, changes: &RangeChanges) {
    let mut rng = StdRng::seed_from_u64(derive(shared.plan.seed, OPERATOR));
    let mut drained = BTreeSet::new();
    control.reached(Phase::Chaos).await;
    let mut divider = Divider::new(client, shared);
    let splits = shared.plan.sql.as_ref().map(|sql| sql.splits);
    if splits == Some(TableSplits::BeforeWork) {
        return split_tables(client, control, shared, &mut rng, divider).await;
    }
    loop {
        tokio::time::sleep(changes.every.mul_f64(rng.random_range(0.0..2.0))).await;
        if control.phase.get() > Phase::Chaos {
            return undrain_all(client, drained).await;
        }
        // The map may be old; then the cluster must refuse the change.
        let map = shared.newest_map();
        let has_regions = shared.plan.regions.distances.is_some();
        let Some((kind, mut change)) = choose(&mut rng, &map, changes, has_regions) else {
            continue;
        };
        if let RangeChange::Split(at) = &mut change
            && splits == Some(TableSplits::DuringWork)
            && rng.random_ratio(4, 5)
        {
            let Some(key) = stored::border_in_table(client, &mut rng).await else {
                continue;
            };
            *at = key.0;
        }
        if let (RangeChange::Split(at), Some(divider)) = (&change, &mut divider)
            && divider.replaces_split(&Key(at.clone()), &changes.keys).await
        {
            continue;
        }
        tracing::info!(kind, ?change, version = map.version, "requests a range change");
        if let RangeChange::Drain(region) = &change {
            drained.insert(region.clone());
        }
        let what = match client.change_ranges(change).await {
            Ok(version) => {
                tracing::info!(kind, version, "range change done");
                kind
            }
            Err(error) if matches!(error.kv(), Some(KvError::Invalid { .. })) => "RangeRefused",
            Err(error) => {
                tracing::info!(kind, %error, "the outcome of a range change is unknown");
                "RangeInDoubt"
            }
        };
        shared.count_change(what);
    }
}

/// Splits some tables as soon as they exist, and returns when that is complete.
async fn split_tables(
    client: &Client,
    control: &Control,
    shared: &Shared,
    rng: &mut StdRng,
    mut divider: Option<Divider<'_>>,
) {
    let mut left = FIRST_SPLITS;
    while left > 0 && control.phase.get() == Phase::Chaos {
        tokio::time::sleep(PAUSE / 10).await;
        let Some(key) = stored::border_in_table(client, rng).await else {
            continue;
        };
        left -= 1;
        if let Some(divider) = &mut divider
            && divider.replaces_split(&key, &[]).await
        {
            tokio::time::sleep(PAUSE).await;
            while !shared.newest_map().reshaping.pending.is_empty() {
                tokio::time::sleep(PAUSE / 10).await;
            }
            // The scan gives the new ranges their owners.
            let tables = KeyRange::prefix(TABLES_PREFIX.into());
            let _ = client.scan(tables, ScanOptions::default().keys_only()).await;
            continue;
        }
        if client
            .change_ranges(RangeChange::Split(key.0.clone()))
            .await
            .is_ok()
        {
            shared.count_change("RangeSplit");
            while shared
                .newest_map()
                .entries
                .iter()
                .all(|range| range.keys.start != key)
            {
                tokio::time::sleep(PAUSE / 10).await;
            }
            // The read gives the new range its owner.
            let _ = client.get(key).await;
        }
    }
}

/// Ends every drain after the faults, because clients that know one region only cannot work while
/// it is drained.
///
/// This covers all drains that were ever requested, whatever the range map says: a drain with an
/// unknown outcome may be in the log, and a later owner may commit it.
async fn undrain_all(client: &Client, drained: BTreeSet<String>) {
    for region in drained {
        while let Err(error) = client.change_ranges(RangeChange::Undrain(region.clone())).await {
            tracing::info!(%error, "the outcome of an undrain is unknown");
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn drain_or_undrain(rng: &mut StdRng, map: &RangeMap) -> Option<(&'static str, RangeChange)> {
    if let Some(region) = map.drained.keys().next() {
        return Some(("RegionUndrain", RangeChange::Undrain(region.clone())));
    }
    let region = Region::ACTIVE.choose(rng)?.name().to_owned();
    Some(("RegionDrain", RangeChange::Drain(region)))
}

/// Chooses a change, with its name in the counts. `None` if it is not possible now.
fn choose(
    rng: &mut StdRng,
    map: &RangeMap,
    changes: &RangeChanges,
    has_regions: bool,
) -> Option<(&'static str, RangeChange)> {
    let kinds = [0_usize, 1, 2];
    let kind = kinds.choose_weighted(rng, |kind| changes.weights[*kind]).ok()?;
    match kind {
        0 if rng.random_ratio(1, 4) => {
            let range = map.entries.choose(rng)?.id;
            Some(match map.balance.pinned.contains(&range) {
                true => ("RangeUnpin", RangeChange::Unpin(range.0)),
                false => ("RangePin", RangeChange::Pin(range.0)),
            })
        }
        0 if has_regions && rng.random_ratio(1, 3) => drain_or_undrain(rng, map),
        0 => {
            let range = map.entries.choose(rng)?;
            let node = range.candidates.choose(rng)?.0.clone();
            Some((
                "RangeMove",
                RangeChange::Move(RangeMove {
                    range: range.id.0,
                    node,
                }),
            ))
        }
        1 => {
            let reshaping = &map.reshaping;
            let coming = reshaping
                .pending
                .iter()
                .flat_map(|reshape| &reshape.targets)
                .count();
            let has_room = map.entries.len() + reshaping.pending.len() < Ranges::MOST
                && map.streams().len() + coming + 2 <= changes.most_streams;
            let key = changes.keys.choose(rng).filter(|_| has_room)?;
            Some(("RangeSplit", RangeChange::Split(key.0.clone())))
        }
        _ => {
            let borders: Vec<_> = map.entries.iter().skip(1).collect();
            let range = borders.choose(rng)?;
            Some(("RangeMerge", RangeChange::Merge(range.keys.start.0.clone())))
        }
    }
}
