//! Keeps the pins of the range map equal to what the catalogs say.
//!
//! Every node does so after each change of either. So if a node overwrites newer pins with older
//! ones, it or any other node puts them back.

use std::collections::{BTreeMap, BTreeSet};

use meridian_client::{Key, KeyRange};
use meridian_rpc::internal::change_request::Change;
use meridian_rpc::internal::{ChangeRequest, PinRegions};
use meridian_rpc::meta::{regions_to_wire, set_to_wire};
use meridian_rpc::{Network, map_change};
use meridian_sql::catalog::keys;
use meridian_sql::engine::{Engines, Pins};
use meridian_sql::error::state;
use meridian_sql::jobs::Job;
use meridian_sql::{SqlError, SqlResult};
use meridian_types::{KeySet, Members, RangeMap};

/// The regions of a cluster.
#[derive(Clone)]
pub(crate) struct Regions {
    pub(crate) network: Network,
    /// They count until the range map has members.
    pub(crate) configured: Members,
}

fn with_prefix(prefix: Vec<u8>) -> KeySet {
    KeyRange::prefix(Key(prefix.into())).into()
}

/// The keys that the pins of a database can have.
fn keys_of(database: u32) -> KeySet {
    match database {
        0 => {
            let (start, end) = (keys::within_database(0), keys::within_database(u32::MAX));
            let others = KeyRange::new(Key(start.into()), Key(end.into()));
            with_prefix(keys::PREFIX.to_vec()).difference(&others.into())
        }
        _ => with_prefix(keys::within_database(database)),
    }
}

fn restricted(mut pins: BTreeMap<String, KeySet>, within: &KeySet) -> BTreeMap<String, KeySet> {
    pins.retain(|_, keys| {
        *keys = keys.intersection(within);
        !keys.is_empty()
    });
    pins
}

fn by_region(pins: Pins) -> BTreeMap<String, KeySet> {
    let mut ranges: BTreeMap<String, Vec<KeyRange>> = BTreeMap::new();
    for (region, (start, end)) in pins {
        let keys = KeyRange::new(Key(start), Key(end));
        ranges.entry(region).or_default().push(keys);
    }
    let sets = ranges.into_iter();
    sets.map(|(region, keys)| (region, KeySet::from_iter(keys)))
        .collect()
}

impl Regions {
    /// See [`meridian_sql::store::Store::regions`].
    pub(crate) fn names(&self) -> Vec<String> {
        let map = self.network.map().borrow().clone();
        let adjudicators = map.members.stored().unwrap_or(&self.configured).adjudicators();
        let regions = BTreeSet::from_iter(adjudicators.into_iter().map(|(_, region)| region));
        regions.into_iter().collect()
    }

    /// Wakes the job whenever the map has other pins, for ever.
    pub(crate) async fn follow(&self, job: &Job) {
        let (mut map, mut seen) = (self.network.map(), BTreeMap::new());
        while let Ok(new) = map
            .wait_for(|map| map.balance.regions != seen)
            .await
            .map(|map| map.clone())
        {
            seen.clone_from(&new.balance.regions);
            job.wake();
        }
    }

    /// One run of the job. It neither reads nor sends while the node knows of no difference.
    pub(crate) async fn align(&self, engines: &Engines, job: &Job) -> SqlResult<()> {
        let map = self.network.map().borrow().clone();
        let mut within = with_prefix(keys::PREFIX.to_vec());
        if by_region(engines.known_pins()) == restricted(map.balance.regions.clone(), &within) {
            return Ok(());
        }
        // A database that cannot be read keeps its pins, and holds up no other.
        let unreadable = engines.learn_pins().await?;
        for (database, _) in &unreadable {
            within = within.difference(&keys_of(database.number));
        }
        let wanted = restricted(by_region(engines.known_pins()), &within);
        if wanted != restricted(map.balance.regions.clone(), &within) {
            // Until the node sees these pins in its map, another one may have overwritten them.
            job.wake();
            self.request(&map, &within, &wanted).await?;
        }
        let Some((database, error)) = unreadable.first() else {
            return Ok(());
        };
        let what = format!(
            "the pins of database \"{}\" stay as they are until its catalog can be read; \
             if this lasts, run kv-cli verify: {}",
            database.name, error.message
        );
        Err(SqlError::new(error.code, what))
    }

    /// Replaces the pins among the keys `within`.
    async fn request(
        &self,
        map: &RangeMap,
        within: &KeySet,
        wanted: &BTreeMap<String, KeySet>,
    ) -> SqlResult<()> {
        let change = PinRegions {
            within: set_to_wire(within),
            regions: regions_to_wire(wanted),
        };
        let request = ChangeRequest {
            change: Some(Change::Regions(change)),
            known_version: map.version,
        };
        let why = match map_change::request(&self.network, map, request).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(refused)) => refused.0,
            None => "no adjudicator owns the range map".to_owned(),
        };
        let what = format!("the pins to regions are not in force yet: {why}");
        Err(SqlError::new(state::CANNOT_CONNECT_NOW, what))
    }
}
