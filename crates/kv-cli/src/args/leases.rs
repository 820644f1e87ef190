//! The arguments of the commands for leases, locks and elections.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use meridian_client::LeaseId;

/// How long a lock outlasts a holder that has died, unless `--ttl` says otherwise.
pub(crate) const LOCK_TTL: Duration = Duration::from_secs(10);

/// `lease`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum LeaseAction {
    /// Create a lease, and print its id. Attach keys with put --lease.
    Grant {
        /// Time to live: the lease ends unless it is renewed within this time: seconds, or 5m, 2h,
        /// 30d.
        #[arg(value_parser = ttl)]
        ttl: Duration,
    },
    /// Renew a lease once.
    Renew {
        /// The lease.
        #[arg(value_parser = lease_id)]
        id: LeaseId,
    },
    /// Renew a lease until ^C.
    KeepAlive {
        /// The lease.
        #[arg(value_parser = lease_id)]
        id: LeaseId,
    },
    /// End a lease, and delete its keys.
    Revoke {
        /// The lease.
        #[arg(value_parser = lease_id)]
        id: LeaseId,
    },
    /// List the keys of a lease.
    Keys {
        /// The lease.
        #[arg(value_parser = lease_id)]
        id: LeaseId,
    },
    /// List your leases; for an administrator, all.
    List,
}

/// `lock`.
#[derive(Clone, Debug, Args)]
pub struct Lock {
    /// The key of the lock, taken literally.
    pub key: OsString,
    /// Fail instead of waiting if the lock is held.
    #[arg(long)]
    pub no_wait: bool,
    /// How to hold it.
    #[command(flatten)]
    pub holding: Holding,
}

/// `elect`.
#[derive(Clone, Debug, Args)]
pub struct Elect {
    /// The key of the election, taken literally.
    pub key: OsString,
    /// What the others read as the leader, such as an address.
    pub value: OsString,
    /// How to hold the leadership.
    #[command(flatten)]
    pub holding: Holding,
}

/// What `lock` and `elect` have in common.
#[derive(Clone, Debug, Args)]
pub struct Holding {
    /// Time to live: how long it lasts after this process has died: seconds (10 by default), or 5m,
    /// 2h, 30d.
    #[arg(long, value_parser = ttl)]
    pub ttl: Option<Duration>,
    /// A program to run meanwhile, after `--`. It gets MERIDIAN_FENCING_TOKEN and MERIDIAN_LEASE,
    /// and is killed when the lock may be lost. Without one, the token is printed and the lock held
    /// until ^C.
    pub program: Vec<OsString>,
}

/// A time to live: a number of seconds, or a number with a unit.
pub fn ttl(text: &str) -> Result<Duration, String> {
    let units = [
        ("ms", 0.001),
        ("s", 1.0),
        ("m", 60.0),
        ("h", 3_600.0),
        ("d", 86_400.0),
    ];
    let split = |(unit, seconds): (&str, f64)| Some((text.strip_suffix(unit)?.len(), seconds));
    let (digits, seconds) = units.into_iter().find_map(split).unwrap_or((text.len(), 1.0));
    let number = text[..digits].parse::<f64>().ok();
    let time = number.and_then(|number| Duration::try_from_secs_f64(number * seconds).ok());
    time.filter(|time| !time.is_zero())
        .ok_or_else(|| format!("{text} is not a time to live: write seconds above 0, or 500ms, 5m, 2h, 30d"))
}

pub(crate) fn lease_id(text: &str) -> Result<LeaseId, String> {
    let id = text.parse::<LeaseId>().ok().filter(|id| id.0 != 0);
    id.ok_or_else(|| format!("{text} is not a lease: write the hexadecimal id that lease grant prints"))
}
