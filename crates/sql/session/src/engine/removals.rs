//! Takes privileges and objects away from removed users and roles.
//!
//! Descriptors name their owners and grantees, and a name can be used again. So the cluster
//! remembers when each name was removed, and SQL stores up to which time it has applied that:
//!
//! ```text
//! user remove dan    users: dan was removed at 7
//! user add dan       SQL treats the new dan as unknown, because it has applied up to 3
//! any SQL process    revokes all from dan, gives its objects to "dan (removed)", and stores 7
//! ```
//!
//! Invariant: a name in a snapshot means the role that held it after the removals that
//! the snapshot has applied. Sessions keep it by [`Roles::as_of`], and commits by
//! [`Removals::check`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use futures::lock::Mutex;
use meridian_sql_ddl::applied_removals;
use meridian_sql_ir::catalog::databases::FIRST;
use meridian_sql_ir::catalog::owned::{Owned, REMOVED_SUFFIX};
use meridian_sql_ir::catalog::{self, Database, Object, keys};
use meridian_sql_ir::large_objects::RoleNames;
use meridian_sql_ir::store::{Attempts, Begin, Store, Transaction};
use meridian_sql_transaction::logged;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::roles::Roles;
use meridian_sql_types::{Context, SqlResult};

use super::Monitor;

/// How many descriptors one transaction changes.
const BATCH: usize = 2_000;
/// How many conflicts with changes of the schema an attempt tolerates.
const CONFLICTS: usize = 20;
/// After a failure, sessions leave the retries to the background for so long.
const PAUSE_MICROS: i64 = 30_000_000;

/// Shared by the engines of all databases.
pub(super) struct Removals {
    /// That of the first database, which has the keys of the others, too.
    store: Arc<dyn Store>,
    /// It knows the catalogs of the open databases.
    node: Arc<Monitor>,
    /// Never more than the stored time.
    applied: AtomicU64,
    /// When sessions retry.
    paused_until: AtomicI64,
    running: Mutex<()>,
}

impl Removals {
    pub(super) fn new(store: Arc<dyn Store>, node: Arc<Monitor>) -> Arc<Self> {
        Arc::new(Self {
            store,
            node,
            applied: AtomicU64::new(0),
            paused_until: AtomicI64::new(i64::MIN),
            running: Mutex::new(()),
        })
    }

    /// Snapshots that begin from now on have applied the removals up to this time.
    pub(super) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// The roles for a snapshot that begins afterwards. If their removals cannot be applied now,
    /// only the new holders of these names have to wait.
    pub(super) async fn catch_up(&self, roles: Arc<Roles>, now: i64) -> Arc<Roles> {
        if roles.last_removal() > self.applied() {
            let _running = self.running.lock().await;
            if now >= self.paused_until.load(Ordering::Relaxed)
                && logged(self.apply(&roles).await, "apply the removal of roles").is_none()
            {
                self.paused_until.store(now + PAUSE_MICROS, Ordering::Relaxed);
            }
        }
        roles.as_of(self.applied())
    }

    /// Applies the removals, unless the cluster has never stored anything of SQL.
    pub(super) async fn apply_if_used(&self, roles: &Roles) -> SqlResult<()> {
        if roles.last_removal() <= self.applied() {
            return Ok(());
        }
        let txn = self.store.begin(Begin::default()).await?;
        let found = txn
            .get(vec![keys::catalog_version(), keys::next_database()], false)
            .await?;
        txn.rollback().await;
        match found.iter().any(Option::is_some) {
            true => self.apply(roles).await,
            false => Ok(()),
        }
    }

    async fn apply(&self, roles: &Roles) -> SqlResult<()> {
        let mut attempts = Attempts::at_most(CONFLICTS + 1);
        while roles.last_removal() > self.applied() {
            match self.apply_some(attempts.begin, roles).await {
                Err(error) if attempts.retry_after(&error) => {}
                Err(error) => return Err(error),
                Ok(()) => attempts.begin.backs_off = false,
            }
        }
        Ok(())
    }

    /// One transaction. The last one stores the time.
    async fn apply_some(&self, begin: Begin, roles: &Roles) -> SqlResult<()> {
        let txn = self.store.begin(begin).await?;
        let applied = applied_removals(&*txn).await?;
        self.applied.fetch_max(applied, Ordering::AcqRel);
        let names = roles.removed_after(applied);
        if names.is_empty() {
            txn.rollback().await;
            return Ok(());
        }
        let mut room = BATCH;
        txn.check_at_commit(keys::next_database()).await?;
        let first = Database::named(&*txn, FIRST, false).await?;
        let mut wanted = Vec::new();
        for name in &names {
            wanted.push((*name).to_owned());
            wanted.extend(possible_heirs(name, applied));
        }
        let mut all = Vec::new();
        for database in first.into_iter().chain(Database::load_all(&*txn).await?) {
            all.push(Stored::read(&*txn, database, &self.node, &wanted).await?);
        }
        let heirs = heirs(&names, &all, applied);
        for stored in all {
            forget_in(&*txn, stored, &heirs, &mut room).await?;
        }
        if room == 0 {
            return txn.commit().await;
        }
        catalog::role_settings::RoleSettings::delete_void(&*txn, roles).await?;
        let time = roles.last_removal();
        txn.put(keys::applied_removal(), time.to_be_bytes().to_vec().into())
            .await?;
        txn.commit().await?;
        self.applied.fetch_max(time, Ordering::AcqRel);
        Ok(())
    }

    /// Comes before the commit of a transaction that has stored names of users or roles: it commits
    /// before their removal is applied, or not at all. `database`: the number of its database.
    /// `is_stored`: whether it has changed a descriptor with this name.
    /// `committed`: its snapshot without its own changes of the roles.
    pub(super) async fn check(
        txn: &dyn Transaction,
        committed: &dyn Transaction,
        context: &Context,
        database: u32,
        is_stored: impl Fn(&str) -> bool + Send,
    ) -> SqlResult<()> {
        // The transaction's own removals are applied by itself.
        let known = context.roles.committed().unwrap_or(&context.roles);
        let (has_none, known) = (known.is_unrestricted(), known.last_removal());
        if has_none || applied_removals(txn).await? <= known {
            return Ok(());
        }
        // The snapshot is ahead of the roles with which the statements ran, as when they run again.
        context.directory.0.refresh().await?;
        if let Some(record) = context
            .directory
            .0
            .record()
            .filter(|record| !record.is_followed())
        {
            record.learn(committed.get(vec![record.key()], false).await?.pop().flatten())?;
        }
        let roles = context.directory.0.roles();
        let mut databases = Database::listed(txn, database).await?;
        databases.extend(Database::listed(committed, database).await?);
        let is_used = |name: &&str| {
            *name == context.user || is_stored(name) || databases.iter().any(|database| database.names(name))
        };
        match roles.removed_after(known).into_iter().find(is_used) {
            None => Ok(()),
            Some(name) => {
                let what = format!("role \"{name}\" was concurrently dropped");
                Err(Refusal::Outdated.with_message(what))
            }
        }
    }
}

/// The record of a database, and its descriptors that name a removed role or a possible heir.
struct Stored {
    database: Database,
    objects: Vec<Object>,
}

impl Stored {
    async fn read(
        txn: &dyn Transaction,
        database: Database,
        node: &Monitor,
        roles: &[String],
    ) -> SqlResult<Self> {
        let number = database.number;
        // Every change of the schema or of the record writes it, and may have stored a name.
        txn.check_at_commit(keys::across(0, number, &keys::catalog_version()))
            .await?;
        let known = node.databases.known_catalog(number);
        let objects = catalog::read_naming(txn, (0, number), known, roles).await?;
        Ok(Self { database, objects })
    }
}

/// The plain and the numbered name of the owner of what a removed name leaves.
fn possible_heirs(name: &str, applied: u64) -> [String; 2] {
    [
        format!("{name}{REMOVED_SUFFIX}"),
        format!("{name} {applied}{REMOVED_SUFFIX}"),
    ]
}

/// The owner of what each removed name leaves. Two holders of a name must not share one, or the
/// views of one would read the tables of the other. So unless the plain name is free and one
/// transaction does all, it includes `applied`, which stays the same until the last batch.
fn heirs<'a>(names: &BTreeSet<&'a str>, all: &[Stored], applied: u64) -> BTreeMap<&'a str, String> {
    let objects = || all.iter().flat_map(|stored| &stored.objects);
    let is_used = |name: &str| {
        objects().any(|object| object.names(name)) || all.iter().any(|stored| stored.database.names(name))
    };
    let affected = objects().filter(|object| object.roles().any(|role| names.contains(role)));
    let is_one_batch = affected.count() < BATCH;
    let heir = |name: &str| {
        let [plain, numbered] = possible_heirs(name, applied);
        match is_one_batch && !is_used(&plain) && !is_used(&numbered) {
            true => plain,
            false => numbered,
        }
    };
    names.iter().map(|name| (*name, heir(name))).collect()
}

/// Removes names from the record and the descriptors of a database. `room`: how many descriptors
/// may still be written.
async fn forget_in(
    txn: &dyn Transaction,
    stored: Stored,
    heirs: &BTreeMap<&str, String>,
    room: &mut usize,
) -> SqlResult<()> {
    let Stored {
        mut database,
        objects,
    } = stored;
    let (number, mut written) = (database.number, BTreeSet::new());
    let mut names = RoleNames::for_update(txn, 0, number).await?;
    for (role, heir) in heirs {
        names.rename(txn, role, heir).await?;
    }
    for mut object in objects {
        if *room > 0 && object.forget(heirs) {
            *room -= 1;
            written.insert(object.oid());
            let key = keys::across(0, number, &keys::descriptor(object.oid()));
            txn.put(key, catalog::encode_descriptor(&object)?).await?;
        }
    }
    let version = if database.forget(heirs) {
        database.store(txn, 0).await?
    } else if written.is_empty() {
        return Ok(());
    } else {
        catalog::touch_at(txn, 0, number).await?
    };
    catalog::log_changes_at(txn, (0, number), version - 1..version, &written).await
}
