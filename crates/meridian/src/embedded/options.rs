//! The options of an embedded cluster.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use meridian_types::millis;

use super::links::Delay;
use crate::config::{AgreedSettings, Lead, RangeSection, RegionKind, RegionSection};

/// The shortest lease, in round trips over the longest link.
const ROUND_TRIPS_PER_LEASE: u32 = 4;

/// The options of an embedded cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory for all data. Created at the first start.
    pub data_dir: PathBuf,
    /// Also serve the router (Kv, Admin, health, reflection) at this address, and the routers of
    /// further regions on the following ports. Port 0 chooses free ports: see
    /// [`Cluster::addresses`](super::Cluster::addresses).
    pub listen: Option<SocketAddr>,
    /// Serve PostgreSQL clients at this address, and those of further regions on the following
    /// ports. Port 0 chooses free ports: see
    /// [`Cluster::postgres_addresses`](super::Cluster::postgres_addresses).
    pub postgres: Option<SocketAddr>,
    /// The settings with which the sessions of these clients begin, unless their database, their
    /// role or they themselves give other values. They are not stored in the directory.
    pub sql_settings: Vec<(String, String)>,
    /// Serve other processes with TLS, and require authentication. Clients in this process need
    /// neither.
    pub secure: bool,
    /// Seed for all randomness. `None`: a random seed.
    pub seed: Option<u64>,
    /// The limits of the protocol. A long lease also lengthens the timeouts of services and
    /// clients.
    pub settings: AgreedSettings,
    /// How far in the future commits are placed. `None`: as in `settings`.
    pub lead: Option<Lead>,
    /// How long the services may take to become ready.
    pub start_timeout: Duration,
    /// The regions. Empty: those that the directory was created with, or one. They cannot be
    /// changed later.
    pub regions: Vec<RegionSection>,
    /// The key ranges. Empty: those that the directory was created with, or one. They cannot be
    /// changed later.
    pub ranges: Vec<RangeSection>,
    /// The delays between regions. The default is [`DEFAULT_DELAY`](super::DEFAULT_DELAY).
    pub delays: Vec<Delay>,
}

impl Options {
    /// The default options for a cluster in this directory, reachable from this process only.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            listen: None,
            postgres: None,
            sql_settings: Vec::new(),
            secure: false,
            seed: None,
            settings: AgreedSettings::default(),
            lead: None,
            start_timeout: Duration::from_secs(60),
            regions: Vec::new(),
            ranges: Vec::new(),
            delays: Vec::new(),
        }
    }

    /// Also listens on this address for other processes.
    #[must_use]
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.listen = Some(address);
        self
    }

    /// Also serves PostgreSQL clients at this address.
    #[must_use]
    pub fn postgres(mut self, address: SocketAddr) -> Self {
        self.postgres = Some(address);
        self
    }

    /// Gives an SQL setting another default. The start fails if `SET` would refuse the value.
    #[must_use]
    pub fn sql_setting(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.sql_settings.push((name.into(), value.into()));
        self
    }

    /// Lets SQL sessions begin with `meridian.read_committed` on: transactions then wait for each
    /// other as with PostgreSQL's READ COMMITTED.
    #[must_use]
    pub fn read_committed(self) -> Self {
        self.sql_setting("meridian.read_committed", "on")
    }

    /// Serves other processes with TLS, and requires authentication. The certificates are created
    /// in the data directory: see [`Cluster::certificates`](super::Cluster::certificates).
    #[must_use]
    pub fn secure(mut self) -> Self {
        self.secure = true;
        self
    }

    /// Sets the number of regions. They are named a, b, …; with three or more, the last one is a
    /// witness named w. Each region has one journal node; an active one also has two adjudicators,
    /// a storage node, a query processor and a router.
    #[must_use]
    pub fn regions(mut self, count: u8) -> Self {
        let active = if count >= 3 { count - 1 } else { count };
        let region = |name: char, kind| RegionSection {
            name: name.to_string(),
            kind,
        };
        let names = ('a'..='v').take(usize::from(active));
        self.regions = names.map(|name| region(name, RegionKind::Active)).collect();
        if count >= 3 {
            self.regions.push(region('w', RegionKind::Witness));
        }
        self
    }

    /// Adds delays between regions.
    #[must_use]
    pub fn delays(mut self, delays: impl IntoIterator<Item = Delay>) -> Self {
        self.delays.extend(delays);
        self
    }

    /// Places all commits this far in the future. With 0, a commit takes one quorum write, and
    /// reads of a range under writes wait for the commits in flight.
    #[must_use]
    pub fn lead_ms(mut self, ms: u64) -> Self {
        self.lead = Some(Lead::Fixed { ms });
        self
    }

    /// Splits the keys into ranges at these keys (escaped as in a configuration file). The active
    /// regions own the ranges in turn.
    #[must_use]
    pub fn split_at<K: Into<String>>(mut self, keys: impl IntoIterator<Item = K>) -> Self {
        let active: Vec<&str> = self
            .regions
            .iter()
            .filter(|region| region.kind == RegionKind::Active)
            .map(|region| region.name.as_str())
            .collect();
        let mut starts: Vec<String> = keys.into_iter().map(Into::into).collect();
        starts.push(String::new());
        starts.sort();
        starts.dedup();
        let ranges = starts.into_iter().enumerate().map(|(index, start)| RangeSection {
            start,
            region: index
                .checked_rem(active.len())
                .and_then(|turn| active.get(turn))
                .map(|region| (*region).to_owned()),
        });
        self.ranges = ranges.collect();
        self
    }

    /// The settings, adjusted to the number of regions and the longest delay between them.
    pub(super) fn settings_for(&self, region_count: usize, longest_delay: Duration) -> AgreedSettings {
        let mut settings = self.settings.clone();
        if region_count > 1 {
            let needed = longest_delay * 2 * ROUND_TRIPS_PER_LEASE;
            settings.lease_ms = settings.lease_ms.max(millis(needed));
        }
        if let Some(lead) = self.lead {
            settings.lead = lead;
        }
        settings
    }
}
