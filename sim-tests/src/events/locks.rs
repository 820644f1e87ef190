//! The events of lock tables.

use std::fmt;

use meridian_types::{Key, KeyRange, Lock, LockMode, LockerId, Timestamp, TxnId};

use super::show::{Keys, Range, Ranges};
use super::{Event, Fields, Seconds, Short};

/// A lock of one locker, which holds it or waits for it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// The lock.
    pub lock: Lock,
    /// Its holder or waiter.
    pub locker: LockerId,
}

/// What a commit or a vote does in one range, as far as locks are concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passed {
    /// The transaction.
    pub txn: TxnId,
    /// The session of its locker; 0 if it has none.
    pub session: u64,
    /// What it writes.
    pub written: Vec<Key>,
    /// The ranges of keys that it deletes.
    pub deleted: Vec<KeyRange>,
    /// What it checks.
    pub checked: Vec<KeyRange>,
    /// The written keys that have an addition.
    pub added: Vec<Key>,
}

/// One variant for each event; the table at [`meridian_protocol::events`] says when each is logged.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table says it")]
pub enum LockEvent {
    Queued(Claim),
    Left(Claim),
    Granted {
        claim: Claim,
        is_firm: bool,
        is_ahead: bool,
        /// The owner of another range has granted it (R36).
        is_mirror: bool,
    },
    Yielded(Claim),
    Released(Claim),
    Deadlock {
        session: u64,
        cycle: Vec<u64>,
    },
    Dropped,
    AwaitsVotes {
        session: u64,
    },
    Answered {
        session: u64,
        keys: Vec<KeyRange>,
        newest: Timestamp,
    },
    Passed(Passed),
}

impl LockEvent {
    /// The event's name in the log.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Queued(_) => "lock_queued",
            Self::Left(_) => "lock_left",
            Self::Granted { .. } => "lock_granted",
            Self::Yielded(_) => "lock_yielded",
            Self::Released(_) => "lock_released",
            Self::Deadlock { .. } => "lock_deadlock",
            Self::Dropped => "locks_dropped",
            Self::AwaitsVotes { .. } => "lock_awaits_votes",
            Self::Answered { .. } => "lock_answered",
            Self::Passed(_) => "locks_passed",
        }
    }
}

/// Reads an event whose name begins with `lock`.
pub(super) fn read(name: &str, fields: &Fields) -> Result<Event, String> {
    let event = match name {
        "lock_queued" => LockEvent::Queued(claim(fields)?),
        "lock_left" => LockEvent::Left(claim(fields)?),
        "lock_granted" => LockEvent::Granted {
            claim: claim(fields)?,
            is_firm: fields.flag("firm")?,
            is_ahead: fields.flag("ahead")?,
            is_mirror: fields.flag("mirror")?,
        },
        "lock_yielded" => LockEvent::Yielded(claim(fields)?),
        "lock_released" => LockEvent::Released(claim(fields)?),
        "lock_deadlock" => LockEvent::Deadlock {
            session: fields.number("session")?,
            cycle: fields.numbers("cycle")?,
        },
        "locks_dropped" => LockEvent::Dropped,
        "lock_awaits_votes" => LockEvent::AwaitsVotes {
            session: fields.number("session")?,
        },
        "lock_answered" => {
            let locked = fields.keys("keys")?.into_iter().map(KeyRange::point);
            LockEvent::Answered {
                session: fields.number("session")?,
                keys: locked.chain(fields.ranges("watched")?).collect(),
                newest: fields.timestamp("newest")?,
            }
        }
        "locks_passed" => LockEvent::Passed(Passed {
            txn: fields.txn()?,
            session: fields.number("session")?,
            written: fields.keys("written")?,
            deleted: fields.ranges("deleted")?,
            checked: fields.ranges("checked")?,
            added: fields.keys("added")?,
        }),
        other => return Err(format!("unknown event {other:?}: {fields}")),
    };
    let (stream, epoch) = (fields.stream()?, fields.epoch("epoch")?);
    Ok(Event::Lock { stream, epoch, event })
}

fn claim(fields: &Fields) -> Result<Claim, String> {
    let mode = i32::try_from(fields.number("mode")?)
        .ok()
        .and_then(LockMode::from_wire);
    let key = fields.keys("key")?.pop();
    let (key, mode) = key.zip(mode).ok_or_else(|| format!("no lock in {fields}"))?;
    Ok(Claim {
        lock: Lock { key, mode },
        locker: LockerId {
            session: fields.number("session")?,
            scope: fields.number("scope")?,
        },
    })
}

/// The end of a session's number, which is unique within a run.
pub struct ShortSession(pub u64);

impl fmt::Display for ShortSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{:06x}", self.0 & 0xff_ffff)
    }
}

/// Each session waits for the next.
pub struct Cycle<'a>(pub &'a [u64]);

impl fmt::Display for Cycle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sessions: Vec<String> = self.0.iter().map(|one| ShortSession(*one).to_string()).collect();
        write!(f, "[{}]", sessions.join(" -> "))
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Lock { key, mode }, LockerId { session, scope }) = (&self.lock, self.locker);
        write!(f, "{}/{scope} {mode:?} {key}", ShortSession(session))
    }
}

impl fmt::Display for LockEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queued(claim) | Self::Left(claim) | Self::Yielded(claim) | Self::Released(claim) => {
                write!(f, "{claim}")
            }
            Self::Granted {
                claim,
                is_firm,
                is_ahead,
                is_mirror,
            } => {
                let firm = if *is_firm { ", firm" } else { "" };
                let mirror = if *is_mirror { ", mirror" } else { "" };
                write!(
                    f,
                    "{claim}{firm}{mirror}{}",
                    if *is_ahead { ", ahead" } else { "" }
                )
            }
            Self::Deadlock { session, cycle } => write!(f, "{} {}", ShortSession(*session), Cycle(cycle)),
            Self::Dropped => Ok(()),
            Self::AwaitsVotes { session } => write!(f, "{}", ShortSession(*session)),
            Self::Answered { keys, newest, .. } => {
                keys.iter().try_for_each(|keys| write!(f, "{} ", Range(keys)))?;
                write!(f, "newest {}", Seconds(*newest))
            }
            Self::Passed(passed) => {
                let (txn, session) = (Short(passed.txn), ShortSession(passed.session));
                let (written, deleted) = (Keys(&passed.written), Ranges(&passed.deleted));
                write!(f, "{txn} of {session} writes{written}{deleted}")?;
                let mut checked = passed.checked.iter();
                checked.try_for_each(|range| write!(f, " checks {}", Range(range)))
            }
        }
    }
}
