//! Replication slots: for each consumer, the position from which it still needs the changes.
//!
//! A slot is a key, so every node can serve it. The session that uses it has a lock or a claim,
//! which ends with the session or its process. Both can be lost, so a consumer also replaces the
//! slot's generation, without which no position is stored.
//!
//! | module | purpose |
//! |---|---|
//! | `wal` | gives positions to the row events |
//! | `head` | finds the current position |
//! | `record` | the stored format |
//! | `stored` | reads and changes records |
//! | `possession` | keeps other sessions from a slot that is in use |
//! | `consumed` | keeps consumed changes for the next run of a statement |
//! | `functions` | the functions of SQL, and `pg_replication_slots` |

mod consumed;
mod functions;
mod head;
mod possession;
mod record;
mod stored;
mod wal;

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_ir::store::{Store, Transaction};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::error::state;
use meridian_sql_types::roles::Roles;
use meridian_sql_types::types::text::MAX_NAME_BYTES;
use meridian_sql_types::{Context, SqlError, SqlResult, random};
use parking_lot::Mutex;

pub(crate) use self::consumed::Consumed;
pub(crate) use self::functions::FUNCTIONS;
pub use self::head::advance_head;
use self::possession::Possession;
pub use self::possession::{Claimant, SlotClaim};
pub use self::record::Slot;
use self::stored::{Decide, change, insert, too_early};
pub use self::stored::{Listing, present, system_identifier};
pub use self::wal::{Anchor, Commit, Trail, WalReader};

/// The only output plugin.
pub const PLUGIN: &str = "pgoutput";

/// Whether a user has the attribute REPLICATION.
pub fn may_replicate(roles: &Roles, user: &str) -> bool {
    roles.is_superuser(user) || roles.get(user).is_some_and(|role| role.can_replicate)
}

/// Fails unless the user who has logged in has it. SET ROLE does not give access to the changes.
pub fn require_walsender(context: &Context) -> SqlResult<()> {
    require_replication(context, context.login_user(), "start walsender")
}

/// Fails unless the current user may call the functions for slots.
pub fn require_slot_user(context: &Context) -> SqlResult<()> {
    require_replication(context, &context.user, "use replication slots")
}

fn require_replication(context: &Context, user: &str, purpose: &str) -> SqlResult<()> {
    if may_replicate(&context.roles, user) {
        return Ok(());
    }
    let what = format!("must be superuser or replication role to {purpose}");
    context.refused(&what);
    Err(SqlError::new(state::INSUFFICIENT_PRIVILEGE, what)
        .hint("A superuser can allow it with ALTER ROLE … REPLICATION."))
}

/// The error of a slot whose transactions are gone.
fn lost(name: &str) -> SqlError {
    let what = format!("cannot read from logical replication slot \"{name}\"");
    SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
        .detail(
            "The journal no longer has its changes: it has exceeded slot_hold_bytes, or the cluster was \
             restored or forked.",
        )
        .hint("Drop the slot, create it again, and repeat the initial copy of the tables.")
}

fn unknown(name: &str) -> SqlError {
    SqlError::undefined_object("replication slot", name)
}

fn check_name(name: &str) -> SqlResult<()> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    let (code, problem) = match name.len() {
        0 => (state::INVALID_NAME, "is too short"),
        length if length > MAX_NAME_BYTES => (state::NAME_TOO_LONG, "is too long"),
        _ if name.bytes().all(is_allowed) => return Ok(()),
        _ => (state::INVALID_NAME, "contains invalid character"),
    };
    Err(
        SqlError::new(code, format!("replication slot name \"{name}\" {problem}"))
            .hint("Use 1 to 63 lower case letters, numbers and underscores."),
    )
}

/// A slot to create.
pub struct NewSlot<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its output plugin.
    pub plugin: &'a str,
    /// The number of its database.
    pub database: u32,
    /// Whether it ends with the session.
    pub is_temporary: bool,
}

/// A slot that is being created. Unless it is [completed](Slots::complete), it ends when this is
/// dropped.
pub struct Reserved {
    /// Where it begins.
    pub start: Anchor,
    /// Keeps the snapshot that has exactly the commits before that.
    pub pin: Arc<dyn Transaction>,
    active: ActiveSlot,
    is_temporary: bool,
}

/// The slots as one session uses them.
pub struct Slots {
    store: Arc<dyn Store>,
    claimant: Arc<Claimant>,
    session: u64,
    /// Its temporary slots.
    temporary: Mutex<BTreeMap<String, Arc<Possession>>>,
    /// The stored anchor from which it has last counted, and what it has found.
    located: Mutex<Option<(Anchor, Anchor)>>,
}

/// A slot that a session has acquired. Dropping it releases the slot.
pub struct ActiveSlot {
    /// The record when it was acquired.
    pub slot: Slot,
    store: Arc<dyn Store>,
    possession: Arc<Possession>,
}

impl Slots {
    pub(crate) fn new(store: Arc<dyn Store>, claimant: Arc<Claimant>, session: u64) -> Self {
        Self {
            store,
            claimant,
            session,
            temporary: Mutex::default(),
            located: Mutex::default(),
        }
    }

    /// The slots with their users. `None`: the cluster version has no slots.
    pub async fn listing(&self) -> SqlResult<Option<Listing>> {
        let mut listing = Listing::with_users(&*self.store, (self.claimant.clock)()).await?;
        if let Some(listing) = &mut listing {
            // The records of the session's ended slots may not be deleted yet.
            let has_ended = |slot: &Slot| slot.owner == Some(self.session) && !self.is_alive(slot);
            listing.slots.retain(|slot| !has_ended(slot));
        }
        Ok(listing)
    }

    /// Begins to create a slot. Its record is written before its start is chosen, so whoever does
    /// not see the record in a snapshot knows that it needs nothing up to there.
    pub async fn reserve(&self, new: NewSlot<'_>, context: &Context) -> SqlResult<Reserved> {
        let name = new.name;
        check_name(name)?;
        if new.plugin != PLUGIN {
            let error = SqlError::unsupported(format!("the output plugin \"{}\"", new.plugin));
            return Err(error.hint("Use pgoutput."));
        }
        let listing = self.listing().await?.ok_or_else(too_early)?;
        let duplicate = || SqlError::duplicate_object("replication slot", name);
        // Slots that are created concurrently may exceed the limit a little.
        let others = listing.slots.iter().filter(|slot| slot.name != name);
        let others = others.filter(|slot| listing.exists(slot)).count();
        if others as i64 >= context.settings.integer("max_replication_slots") {
            let error = SqlError::new(
                state::CONFIGURATION_LIMIT_EXCEEDED,
                "all replication slots are in use",
            );
            return Err(error.hint("Drop one: pg_replication_slots lists them."));
        }
        let is_own = |slot: &Slot| slot.name == name && slot.owner == Some(self.session);
        if !listing.slots.iter().any(is_own) {
            // Another session may have ended its temporary slot while this node was silent.
            self.temporary.lock().remove(name);
        }
        let (possession, _) = self.try_take(name, false, &Ok).await?.ok_or_else(duplicate)?;
        if listing.valid().next().is_some() {
            // After a restore, this finds the others lost, so that the new one does not join them.
            self.current().await?;
        }
        let is_orphan = |old: &Slot| {
            let is_listed = listing.slots.iter().any(|slot| slot.generation == old.generation);
            is_listed && listing.database(old).is_none()
        };
        let decide = |old: Option<&Slot>, restart: Anchor| -> SqlResult<Slot> {
            if old.is_some_and(|old| self.is_alive(old) && !is_orphan(old)) {
                return Err(duplicate());
            }
            Ok(Slot {
                name: name.to_owned(),
                database: new.database,
                confirmed: restart.position(),
                restart,
                generation: random::identifier(),
                owner: Some(self.session),
                claim: None,
                is_lost: false,
            })
        };
        let active = ActiveSlot {
            slot: insert(&*self.store, name, &decide).await?,
            store: self.store.clone(),
            possession,
        };
        let (pin, start) = self.locate().await?;
        Ok(Reserved {
            start,
            pin: pin.into(),
            active,
            is_temporary: new.is_temporary,
        })
    }

    /// Completes the creation of a slot, and returns its position.
    pub async fn complete(&self, reserved: Reserved, context: &Context) -> SqlResult<u64> {
        let Reserved {
            start,
            active,
            is_temporary,
            ..
        } = reserved;
        let owner = active.slot.owner.filter(|_| is_temporary);
        let position = active.update(start.position(), start, owner).await?;
        context.changed(&format!("CREATE_REPLICATION_SLOT {}", active.slot.name));
        if is_temporary {
            active.allow_rest().await;
            self.temporary.lock().insert(active.slot.name, active.possession);
        }
        Ok(position)
    }

    /// Drops a slot. `waits`: until no other session has it.
    pub async fn remove(&self, name: &str, waits: bool, context: &Context) -> SqlResult<()> {
        let decide = |old: Option<Slot>| -> SqlResult<Option<Slot>> {
            match old {
                Some(old) if self.is_alive(&old) => Ok(None),
                _ => Err(unknown(name)),
            }
        };
        self.take(name, waits, &decide).await?;
        self.temporary.lock().remove(name);
        context.changed(&format!("DROP_REPLICATION_SLOT {name}"));
        Ok(())
    }

    /// Takes a slot of this database, and fences its earlier consumers.
    pub async fn acquire(&self, name: &str, database: u32) -> SqlResult<ActiveSlot> {
        let generation = random::identifier();
        let decide = |old: Option<Slot>| -> SqlResult<Option<Slot>> {
            match old.filter(|old| self.is_alive(old)) {
                None => Ok(None),
                Some(old) if old.database != database => {
                    let what = format!("replication slot \"{name}\" was not created in this database");
                    Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what))
                }
                Some(old) if old.is_lost => Err(lost(name)),
                Some(old) => Ok(Some(Slot { generation, ..old })),
            }
        };
        let (possession, slot) = self.take(name, false, &decide).await?;
        Ok(ActiveSlot {
            slot: slot.ok_or_else(|| unknown(name))?,
            store: self.store.clone(),
            possession,
        })
    }

    /// Ends the temporary slots of the session.
    pub fn end_temporary(&self) {
        self.temporary.lock().clear();
    }

    /// While this session has the slot, a temporary slot of another one has ended.
    fn is_alive(&self, slot: &Slot) -> bool {
        let is_own = |owner: u64| owner == self.session && self.temporary.lock().contains_key(&slot.name);
        slot.owner.is_none_or(is_own)
    }

    /// Takes a slot, and changes its record.
    async fn take(
        &self,
        name: &str,
        waits: bool,
        decide: Decide<'_, Slot>,
    ) -> SqlResult<(Arc<Possession>, Option<Slot>)> {
        check_name(name).map_err(|_| unknown(name))?;
        if let Some(taken) = self.try_take(name, waits, decide).await? {
            return Ok(taken);
        }
        let listing = self.listing().await?;
        let user = listing.and_then(|listing| listing.user(name));
        let pid = user.map_or(0, backend_pid);
        let what = format!("replication slot \"{name}\" is active for PID {pid}");
        Err(SqlError::new(state::OBJECT_IN_USE, what).hint("Stop its consumer first."))
    }
}

impl ActiveSlot {
    /// Stores that the transactions before a position are no longer needed. Returns the slot's
    /// position, which may be later. `restart`: an anchor that is not after `position`.
    pub async fn confirm(&self, position: u64, restart: Anchor) -> SqlResult<u64> {
        self.update(position, restart, self.slot.owner).await
    }

    /// The error for a failed read of its changes. Marks it as lost if they are gone.
    pub async fn read_failed(&self, error: SqlError) -> SqlError {
        if error.code != state::SNAPSHOT_TOO_OLD {
            return error;
        }
        let marked = self.slot.mark_lost(&*self.store, u64::MAX).await;
        marked.err().unwrap_or_else(|| lost(&self.slot.name))
    }

    async fn update(&self, position: u64, restart: Anchor, owner: Option<u64>) -> SqlResult<u64> {
        let advance = |old: Slot| Slot {
            confirmed: old.confirmed.max(position),
            restart: old.restart.max(restart),
            owner,
            ..old
        };
        Ok(self.change(advance).await?.confirmed)
    }

    /// Changes the record, unless the slot is lost or has another consumer.
    async fn change(&self, new: impl Fn(Slot) -> Slot + Sync) -> SqlResult<Slot> {
        let name = self.slot.name.as_str();
        let decide = |old: Option<Slot>| -> SqlResult<Option<Slot>> {
            match old {
                None => Ok(None),
                Some(old) if old.generation != self.slot.generation => {
                    let what = format!("replication slot \"{name}\" was taken over by another consumer");
                    Err(SqlError::new(state::OBJECT_IN_USE, what).hint("Give each consumer its own slot."))
                }
                Some(old) if old.is_lost => Err(lost(name)),
                Some(old) => Ok(Some(new(old))),
            }
        };
        let slot = change(&*self.store, name, &decide).await?;
        slot.ok_or_else(|| unknown(name))
    }
}
