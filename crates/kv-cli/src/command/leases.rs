//! The commands for times to live, leases, locks and elections.

use std::time::Duration;

use meridian_client::{Key, Timestamp};

use super::Rest;
use crate::args::{LOCK_TTL, LeaseAction, lease_id, ttl};
use crate::failure::Failure;

/// One of these commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseCommand {
    /// Show when a key expires.
    Ttl(Key),
    /// Create, change or show leases.
    Lease(LeaseAction),
    /// Take a lock, and keep it while the shell runs.
    Lock(Claim),
    /// Release a lock of this shell.
    Unlock(Key),
    /// Let the open transaction commit only while a lock is held.
    Guard {
        /// The key of the lock.
        key: Key,
        /// The holder's fencing token; `None`: that of this shell.
        token: Option<Timestamp>,
    },
    /// Show the holder of a lock.
    Leader {
        /// The key of the lock.
        key: Key,
        /// Also show the later ones.
        follows: bool,
    },
}

/// A lock or a leadership to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// Its key.
    pub key: Key,
    /// The value of the key meanwhile.
    pub value: Vec<u8>,
    /// The time to live of its lease.
    pub ttl: Duration,
    /// Wait while it is held. Only a claim without a value can do otherwise.
    pub waits: bool,
}

/// Parses what follows the name of one of these commands.
pub(super) fn parse(name: &str, rest: &mut Rest<'_>) -> Result<LeaseCommand, Failure> {
    if name == "lease" {
        return lease(rest).map(LeaseCommand::Lease);
    }
    let key = rest.key()?;
    Ok(match name {
        "ttl" => LeaseCommand::Ttl(key),
        "unlock" => LeaseCommand::Unlock(key),
        "leader" => LeaseCommand::Leader { key, follows: false },
        "guard" if rest.words.is_empty() => LeaseCommand::Guard { key, token: None },
        "guard" => LeaseCommand::Guard {
            key,
            token: Some(Timestamp(rest.number("guard", "a fencing token")?)),
        },
        _ => LeaseCommand::Lock(Claim {
            key,
            value: match name {
                "elect" => rest.word("a value")?.bytes.clone(),
                _ => Vec::new(),
            },
            ttl: LOCK_TTL,
            waits: true,
        }),
    })
}

fn lease(rest: &mut Rest<'_>) -> Result<LeaseAction, Failure> {
    let action = rest.text("what to do")?.to_ascii_lowercase();
    let id = |rest: &mut Rest<'_>| lease_id(&rest.text("a lease")?).map_err(Failure::usage);
    Ok(match action.as_str() {
        "grant" => LeaseAction::Grant {
            ttl: ttl(&rest.text("a time to live")?).map_err(Failure::usage)?,
        },
        "renew" => LeaseAction::Renew { id: id(rest)? },
        "keep-alive" => LeaseAction::KeepAlive { id: id(rest)? },
        "revoke" => LeaseAction::Revoke { id: id(rest)? },
        "keys" => LeaseAction::Keys { id: id(rest)? },
        "list" => LeaseAction::List,
        _ => return Err(Failure::usage(format!("unknown command lease {action}")).advise("see help lease")),
    })
}
