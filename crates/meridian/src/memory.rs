//! Fits the memory limits of a process's services to the available memory.
//!
//! The defaults suit a large machine. If they do not fit together, all are lowered by the same
//! factor, but none below the minimum that its service needs. Limits that the operator has set stay
//! as they are and leave less for the others.

mod available;

use std::fmt;

pub use available::available;

use crate::config::{Role, ServiceSettings};

const MIB: u64 = 1 << 20;

/// The memory of an idle process.
const IDLE_BYTES: u64 = 32 * MIB;
/// What a storage node needs besides its caches: the memtables that its engine has not flushed yet.
const STORAGE_BYTES: u64 = 64 * MIB;
/// One in this many bytes is reserved for what no setting limits: calls in progress, and a journal
/// node's index of record positions.
const UNBOUNDED_PART: u64 = 8;
/// How many bytes are allocated for 100 bytes that a service counts. Measured with abandoned
/// transactions.
const ALLOCATED_PERCENT: u64 = 140;
/// The memory of an open transaction besides its counted bytes. Measured: 1,200 bytes, which is
/// this value times `ALLOCATED_PERCENT`.
const TXN_BYTES: u64 = 1_024;
/// The memory of a client's session with its connection. Measured: 50,000 bytes at a router, 40,000
/// at a query processor.
const SESSION_BYTES: u64 = 36 << 10;
/// The number of streams of a journal node that get `tail_bytes` each. More streams share the same
/// total.
const JOURNAL_TAILS: u64 = 32;

/// One setting that limits the use of memory.
struct Setting {
    role: Role,
    name: &'static str,
    /// The minimum. With less, the service refuses requests that it must accept, or barely works.
    min: u64,
    /// Bytes per unit of the setting.
    unit: u64,
    /// How many times the process may use this amount.
    count: fn(&Process<'_>) -> u64,
    get: fn(&ServiceSettings) -> u64,
    set: fn(&mut ServiceSettings, u64),
}

macro_rules! setting {
    ($role:ident, $service:ident.$name:ident, $min:expr, $unit:expr, $count:expr) => {
        Setting {
            role: Role::$role,
            name: stringify!($name),
            min: $min,
            unit: $unit,
            count: $count,
            get: |settings| settings.$service.$name as u64,
            // The new value is lower than the old one, so it fits its type.
            set: |settings, value| {
                settings.$service.$name = value.try_into().unwrap_or(settings.$service.$name)
            },
        }
    };
}

/// Once for each range that the node may own.
const RANGES: fn(&Process<'_>) -> u64 = |process| process.ranges.max(1);
const ONCE: fn(&Process<'_>) -> u64 = |_| 1;

static SETTINGS: [Setting; 14] = [
    setting!(Journal, journal.tail_bytes, MIB, 1, |_| JOURNAL_TAILS),
    setting!(Journal, journal.queue_bytes, 16 * MIB, 1, ONCE),
    setting!(Adjudicator, adjudicator.recent_bytes, 16 * MIB, 1, RANGES),
    setting!(Adjudicator, adjudicator.outcome_bytes, 32 * MIB, 1, RANGES),
    setting!(Adjudicator, adjudicator.queue_bytes, 16 * MIB, 1, RANGES),
    setting!(Adjudicator, adjudicator.max_in_flight_bytes, 16 * MIB, 1, RANGES),
    setting!(Adjudicator, adjudicator.tail_bytes, 8 * MIB, 1, RANGES),
    setting!(Storage, storage.cache_bytes, 16 * MIB, 1, ONCE),
    setting!(Storage, storage.newest_cache_bytes, 8 * MIB, 1, ONCE),
    setting!(Storage, storage.max_read_bytes, 16 * MIB, 1, ONCE),
    setting!(Query, query.max_buffered_bytes, 32 * MIB, 1, ONCE),
    setting!(Query, query.max_open_transactions, 1_000, TXN_BYTES, ONCE),
    setting!(Query, query.max_sessions, 256, SESSION_BYTES, ONCE),
    setting!(Router, router.max_sessions, 256, SESSION_BYTES, ONCE),
];

/// A process and the memory that it may use.
#[derive(Clone, Copy, Debug)]
pub struct Process<'a> {
    /// The memory of the machine or container, or the configured amount.
    pub memory_bytes: u64,
    /// The roles of the process.
    pub roles: &'a [Role],
    /// The number of key ranges that the cluster starts with: an adjudicator may own all of them.
    pub ranges: u64,
}

/// The result of [`fit`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fitted {
    /// The peak memory of the process, with every limit reached.
    pub max_bytes: u64,
    /// The settings that were lowered below their defaults: service, name, value.
    pub lowered: Vec<(Role, &'static str, u64)>,
}

impl fmt::Display for Fitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (role, name, value)) in self.lowered.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            write!(f, "{comma}{role}.{name} = {value}")?;
        }
        Ok(())
    }
}

/// Lowers the settings for which `is_named` is false until all services of the process fit into its
/// memory together.
pub fn fit(
    settings: &mut ServiceSettings,
    process: &Process<'_>,
    is_named: impl Fn(Role, &str) -> bool,
) -> Fitted {
    let is_free = |setting: &&Setting| !is_named(setting.role, setting.name);
    let ours = || {
        SETTINGS
            .iter()
            .filter(|setting| process.roles.contains(&setting.role))
    };
    let budget = budget(process);
    let defaults = settings.clone();
    // `part` is in thousandths of the defaults. Settings at their minimum leave less for the
    // others, so the right part has to be searched for.
    let shrunk = |part: u64| {
        let mut settings = defaults.clone();
        for setting in ours().filter(is_free) {
            let default = (setting.get)(&defaults);
            let value = (default.saturating_mul(part) / 1_000).max(setting.min);
            if value < default {
                (setting.set)(&mut settings, value);
            }
        }
        settings
    };
    let fits = |part: &u64| max_use(&shrunk(*part), process) <= budget;
    if max_use(&defaults, process) > budget {
        *settings = shrunk((0..1_000).rev().find(fits).unwrap_or_default());
    }
    let lowered = ours().filter(|setting| (setting.get)(settings) < (setting.get)(&defaults));
    Fitted {
        max_bytes: max_use(settings, process) + process.memory_bytes.saturating_sub(budget),
        lowered: lowered
            .map(|setting| (setting.role, setting.name, (setting.get)(settings)))
            .collect(),
    }
}

/// The memory that is available for what the settings limit.
fn budget(process: &Process<'_>) -> u64 {
    let storage = if process.roles.contains(&Role::Storage) {
        STORAGE_BYTES
    } else {
        0
    };
    let unbounded = process.memory_bytes / UNBOUNDED_PART;
    let sql = sql_bytes(process.memory_bytes, process.roles.contains(&Role::Sql));
    process
        .memory_bytes
        .saturating_sub(IDLE_BYTES + storage + unbounded + sql)
}

/// The part of a process's memory that its SQL sessions may use.
pub(crate) fn sql_bytes(memory_bytes: u64, serves_sql: bool) -> u64 {
    match serves_sql {
        true => meridian_sql_gateway::budget_bytes(memory_bytes),
        false => 0,
    }
}

/// The memory that the process uses when every limit is reached.
fn max_use(settings: &ServiceSettings, process: &Process<'_>) -> u64 {
    let ours = SETTINGS
        .iter()
        .filter(|setting| process.roles.contains(&setting.role));
    let counted = ours.map(|setting| {
        let one = (setting.get)(settings).saturating_mul(setting.unit);
        one.saturating_mul((setting.count)(process))
    });
    let counted = counted.fold(0, u64::saturating_add);
    counted / 100 * ALLOCATED_PERCENT
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: fn(Role, &str) -> bool = |_, _| false;

    fn fitted(memory_mib: u64, roles: &[Role], ranges: u64) -> (ServiceSettings, Fitted) {
        let mut settings = ServiceSettings::default();
        let process = Process {
            memory_bytes: memory_mib * MIB,
            roles,
            ranges,
        };
        let fitted = fit(&mut settings, &process, NOTHING);
        (settings, fitted)
    }

    #[test]
    fn all_combinations_of_roles_fit_into_common_containers() {
        for roles in 1_u8..32 {
            let roles: Vec<Role> = Role::ALL
                .into_iter()
                .enumerate()
                .filter(|(index, _)| roles & (1 << index) != 0)
                .map(|(_, role)| role)
                .collect();
            for memory_mib in [512, 600, 1_000, 2_048, 4_096, 16_384] {
                let (_, fitted) = fitted(memory_mib, &roles, 1);
                assert!(
                    fitted.max_bytes <= memory_mib * MIB,
                    "{roles:?} in {memory_mib} MiB: {fitted:?}"
                );
            }
        }
    }

    #[test]
    fn a_large_machine_gets_the_defaults() {
        let (settings, fitted) = fitted(8_192, &Role::NEEDED, 1);
        assert_eq!(fitted.lowered, []);
        let defaults = ServiceSettings::default();
        assert_eq!(settings.query, defaults.query);
        assert_eq!(settings.adjudicator, defaults.adjudicator);
        assert_eq!(settings.journal, defaults.journal);
    }

    #[test]
    fn sql_leaves_less_for_the_others() {
        let (without, _) = fitted(1_024, &Role::NEEDED, 1);
        let (with, fitted) = fitted(1_024, &Role::ALL, 1);
        assert!(with.storage.cache_bytes < without.storage.cache_bytes);
        assert!(fitted.max_bytes <= 1_024 * MIB, "{fitted:?}");
    }

    #[test]
    fn more_memory_never_lowers_a_limit() {
        let mut before = 0;
        for memory_mib in (64..4_096).step_by(64) {
            let (settings, _) = fitted(memory_mib, &[Role::Query, Role::Adjudicator], 3);
            assert!(settings.query.max_buffered_bytes >= before, "{memory_mib} MiB");
            before = settings.query.max_buffered_bytes;
        }
    }

    #[test]
    fn configured_limits_stay_and_leave_less_for_the_others() {
        let mut settings = ServiceSettings::default();
        settings.storage.cache_bytes = 600 * MIB;
        let process = Process {
            memory_bytes: 1_024 * MIB,
            roles: &[Role::Storage, Role::Query],
            ranges: 1,
        };
        let is_named = |role, name: &str| (role, name) == (Role::Storage, "cache_bytes");
        fit(&mut settings, &process, is_named);
        assert_eq!(settings.storage.cache_bytes, 600 * MIB);
        let mut without = ServiceSettings::default();
        fit(&mut without, &process, NOTHING);
        assert!(settings.query.max_buffered_bytes < without.query.max_buffered_bytes / 2);
    }

    #[test]
    fn lowered_settings_pass_the_services_own_checks() {
        let (settings, fitted) = fitted(64, &Role::ALL, 10);
        settings.storage.check().unwrap();
        settings.adjudicator.check().unwrap();
        assert!(settings.journal.queue_bytes >= meridian_types::limits::MAX_MESSAGE_BYTES);
        assert!(fitted.to_string().contains("query.max_buffered_bytes = 33554432"));
    }
}
