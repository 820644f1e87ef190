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
use meridian_types::{KeySet, Members};

/// The regions of a cluster.
#[derive(Clone)]
pub(crate) struct Regions {
    pub(crate) network: Network,
    /// They count until the range map has members.
    pub(crate) configured: Members,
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
        let within = KeySet::from(KeyRange::prefix(keys::PREFIX.into()));
        let mut present = map.balance.regions.clone();
        present.retain(|_, keys| {
            *keys = keys.intersection(&within);
            !keys.is_empty()
        });
        if by_region(engines.known_pins()) == present {
            return Ok(());
        }
        let wanted = by_region(engines.read_pins().await?);
        if wanted == present {
            return Ok(());
        }
        // Until the node sees these pins in its map, another one may have overwritten them.
        job.wake();
        let change = PinRegions {
            within: set_to_wire(&within),
            regions: regions_to_wire(&wanted),
        };
        let request = ChangeRequest {
            change: Some(Change::Regions(change)),
            known_version: map.version,
        };
        let why = match map_change::request(&self.network, &map, request).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(refused)) => refused.0,
            None => "no adjudicator owns the range map".to_owned(),
        };
        let what = format!("the pins to regions are not in force yet: {why}");
        Err(SqlError::new(state::CANNOT_CONNECT_NOW, what))
    }
}
