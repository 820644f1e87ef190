//! Reads the catalog, and stores changes of it.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};
use meridian_types::limits::MAX_VALUE_BYTES;
use meridian_types::mutation::{Rule, is_broken};

use super::owned::Owned;
use super::{Catalog, Database, FIRST_OID, Object, PG_CATALOG, change_log, keys};
use crate::store::{Scan, Transaction, read_key, read_range};

/// The format of everything that the engine stores: descriptors, keys and rows. It stands behind
/// the version of the catalog. Code for older formats must stay.
const FORMAT: u32 = 1;
/// A catalog that lacks more versions is read anew, while the change log still has all of them.
const MAX_LAG: u64 = 64;

/// The catalog as a process last read it.
pub type Loaded = Arc<Catalog>;

/// Whether `known` is the catalog with this record of its version.
pub fn is_current(known: &Catalog, record: Option<impl AsRef<[u8]>>) -> bool {
    record.is_some_and(|record| catalog_version(record.as_ref()) == Ok(known.version))
}

/// Whether it is that one, or differs from it only by a few changes of temporary objects.
pub fn is_sufficient(known: &Catalog, record: Option<impl AsRef<[u8]>>) -> bool {
    let alike = record.and_then(|record| alike_versions(record.as_ref()).ok());
    alike.is_some_and(|alike| {
        let (first, last) = alike.into_inner();
        let first = if is_broken(Rule::OlderCatalog) && first < last {
            1
        } else {
            first
        };
        (first..=last).contains(&known.version) && last - known.version <= MAX_LAG
    })
}

/// The catalog in the transaction's snapshot. Reads only its version if `known` is still the
/// current one.
pub async fn load(txn: &dyn Transaction, known: &Loaded) -> SqlResult<Loaded> {
    load_from(txn, &|_| known.clone(), known).await
}

/// The same from the nearer of two catalogs: a snapshot may be older than the newest known one.
/// `known` gets the snapshot's version.
pub async fn load_from(
    txn: &dyn Transaction,
    known: &(dyn Fn(u64) -> Loaded + Sync),
    likely: &Loaded,
) -> SqlResult<Loaded> {
    let found = txn.get(vec![keys::catalog_version()], false).await?;
    let version = match found.into_iter().next().flatten() {
        None => 0,
        Some(bytes) => catalog_version(&bytes)?,
    };
    let known = &known(version);
    let is_it = |found: &&Loaded| found.version == version && (version > 0 || found.object_count() > 0);
    if let Some(found) = [likely, known].into_iter().find(is_it) {
        return Ok(found.clone());
    }
    let bases = [likely, known].into_iter().filter(|base| !base.overlay.is_mixed);
    let base = bases.max_by_key(|base| (base.version < version, base.version));
    let mut catalog = base.map(|base| Catalog::clone(base)).unwrap_or_default();
    let database = Database::named(txn, &known.database.name, false);
    let ((), database) =
        futures::future::try_join(Box::pin(update(txn, &mut catalog, version)), database).await?;
    // The sessions of a dropped database may still be open.
    let database = database.filter(|found| found.number == known.database.number);
    let mut database = database.unwrap_or_else(|| known.database.clone());
    if let Some(schema) = catalog.object(PG_CATALOG) {
        database.adopt_grants(schema);
    }
    if database != catalog.database {
        catalog.set_database(database);
    }
    Ok(Arc::new(catalog))
}

/// Gives a committed catalog the descriptors of the snapshot, which has this version.
async fn update(txn: &dyn Transaction, catalog: &mut Catalog, version: u64) -> SqlResult<()> {
    let own = catalog.database.number;
    match read_changed(txn, (own, own), catalog.version..version, BTreeSet::new()).await? {
        Some(changed) => catalog.apply(changed),
        None => catalog.apply_all(read_objects(txn, own, own).await?),
    }
    catalog.version = version;
    Ok(())
}

/// The descriptors of the database `of` that were written or deleted between two versions, and
/// those of `oids`, in a transaction of `from`. `None`: only a scan of all can tell.
async fn read_changed(
    txn: &dyn Transaction,
    (from, of): (u32, u32),
    versions: Range<u64>,
    mut oids: BTreeSet<Oid>,
) -> SqlResult<Option<Vec<(Oid, Option<Object>)>>> {
    // An unread catalog lacks even the built-in schemas.
    if versions.start == 0 || oids.len() > change_log::MAX_OBJECTS {
        return Ok(None);
    }
    let locate = move |key: Bytes| keys::across(from, of, &key);
    let reading = async move {
        let Some(logged) = change_log::read(txn, versions, locate).await? else {
            return Ok(None);
        };
        oids.extend(logged);
        let mut changed = Vec::new();
        if !oids.is_empty() {
            let wanted = Vec::from_iter(oids.iter().copied().map(keys::descriptor).map(locate));
            let values = txn.get(wanted, false).await?;
            for (oid, value) in oids.into_iter().zip(values) {
                changed.push((oid, value.as_deref().map(decode_descriptor).transpose()?));
            }
        }
        SqlResult::Ok(Some(changed))
    };
    match reading.await {
        // A scan has pages, so it also reads what is too large for one answer.
        Err(error) if error.code == state::PROGRAM_LIMIT_EXCEEDED => Ok(None),
        result => result,
    }
}

/// The stored descriptors of the database `of` that name one of these roles, in a transaction of
/// the database `from`. A committed catalog of `of`, however old, spares reading the others.
pub async fn read_naming(
    txn: &dyn Transaction,
    (from, of): (u32, u32),
    known: Option<Loaded>,
    roles: &[String],
) -> SqlResult<Vec<Object>> {
    let key = keys::across(from, of, &keys::catalog_version());
    let mut changed = None;
    if let Some(known) = known
        && let Some(record) = read_key(txn, key, false).await?
    {
        let mut naming = BTreeSet::new();
        for role in roles {
            naming.extend(known.objects_naming(role).map(Object::oid));
        }
        let versions = known.version..catalog_version(&record)?;
        changed = read_changed(txn, (from, of), versions, naming).await?;
    }
    let mut objects = match changed {
        Some(changed) => changed.into_iter().filter_map(|(_, object)| object).collect(),
        None => read_objects(txn, from, of).await?,
    };
    objects.retain(|object| roles.iter().any(|role| object.names(role)));
    Ok(objects)
}

/// All stored descriptors of the database `of`, in a transaction of the database `from`.
pub async fn read_objects(txn: &dyn Transaction, from: u32, of: u32) -> SqlResult<Vec<Object>> {
    let mut range = keys::descriptors();
    if from != of {
        range = keys::outer_range(of, &range.0, &range.1);
    }
    let all = read_range(txn, range).await?;
    all.iter().map(|(_, value)| decode_descriptor(value)).collect()
}

/// Encodes the value of a [`keys::descriptor`] key.
pub fn encode_descriptor(object: &Object) -> SqlResult<Bytes> {
    let value = serde_json::to_vec(object).map_err(|error| damaged(&error.to_string()))?;
    if value.len() > MAX_VALUE_BYTES {
        let (kind, name, bytes) = (object.kind(), object.name(), value.len());
        let what = format!("the definition of {kind} \"{name}\" is too large");
        return Err(SqlError::over_limit(what)
            .detail(format!(
                "With comments and privileges it has {bytes} bytes; the limit is {MAX_VALUE_BYTES}."
            ))
            .hint("Keep long texts and lists of values in a table."));
    }
    Ok(value.into())
}

/// Returns whether a new index of a committed table may have this id, and lets the commit check
/// that. A marked id may have the entries of a commit that is running or has failed (R29a).
pub async fn take_index_id(txn: &dyn Transaction, storage: u32, id: u32) -> SqlResult<bool> {
    if is_broken(Rule::MarkedIndexId) {
        return Ok(true);
    }
    // At every cluster version, because that may rise before the commit.
    let mark = keys::dropped_index(storage, id);
    let is_free = txn
        .get(vec![mark.clone()], false)
        .await?
        .pop()
        .flatten()
        .is_none();
    if is_free {
        txn.check_at_commit(mark).await?;
    }
    Ok(is_free)
}

/// Decodes the value of a [`keys::descriptor`] key.
pub fn decode_descriptor(value: &[u8]) -> SqlResult<Object> {
    serde_json::from_slice(value).map_err(|error| damaged(&error.to_string()))
}

/// Stores an object, or deletes its record if `object` is `None`. The caller raises the version.
pub async fn store(txn: &dyn Transaction, oid: Oid, object: Option<&Object>) -> SqlResult<()> {
    match object {
        Some(object) => {
            txn.put(keys::descriptor(oid), encode_descriptor(object)?).await?;
            if let Object::Table(table) = object {
                // Every transaction that writes the table checks this key at its commit.
                txn.put(keys::table_version(table.storage), Bytes::new()).await?;
            }
            Ok(())
        }
        None => txn.delete(keys::descriptor(oid)).await,
    }
}

/// The version that a session's catalog has after one more change. Its commit stores that.
pub async fn next_version(txn: &dyn Transaction, catalog: &Catalog) -> SqlResult<u64> {
    match catalog.version {
        // Without a record, the transaction's descriptors would look like another program's keys.
        0 => touch(txn, |key| key).await,
        version => Ok(version + 1),
    }
}

/// Raises the version for a job that writes only this descriptor, and never changes its snapshot
/// afterwards.
pub async fn touch_for(txn: &dyn Transaction, oid: Oid) -> SqlResult<()> {
    let version = touch(txn, |key| key).await?;
    change_log::log_changes(txn, version - 1..version, &[oid].into()).await
}

/// Raises the stored version of the database `of` in a transaction of `from`, and returns it.
pub async fn touch_at(txn: &dyn Transaction, from: u32, of: u32) -> SqlResult<u64> {
    touch(txn, move |key| keys::across(from, of, &key)).await
}

/// `locate`: how the transaction names a key of the catalog's database.
async fn touch(txn: &dyn Transaction, locate: impl Fn(Bytes) -> Bytes) -> SqlResult<u64> {
    let [key, guard] = [keys::catalog_version(), keys::catalog_guard()].map(locate);
    let found = txn.get(vec![key.clone()], true).await?.pop().flatten();
    let version = found.map(|bytes| catalog_version(&bytes)).transpose()?;
    if version.is_none() {
        check_unused(txn).await?;
    }
    let version = version.unwrap_or(0) + 1;
    txn.put(key, version_record(version)).await?;
    txn.delete(guard).await?;
    Ok(version)
}

/// The value of [`keys::catalog_version`] for a version.
pub fn version_record(version: u64) -> Bytes {
    [&version.to_be_bytes()[..], &FORMAT.to_be_bytes()]
        .concat()
        .into()
}

/// The same for a commit that changes only temporary objects of `before`, the catalog of the
/// snapshot. The record ends with the first version that has the same permanent objects.
pub async fn temporary_version_record(
    committed: &dyn Transaction,
    before: &Catalog,
    version: u64,
) -> SqlResult<Bytes> {
    let found = committed.get(vec![keys::catalog_version()], false).await?;
    let alike = found.into_iter().flatten().next();
    let alike = alike.map(|record| alike_versions(&record)).transpose()?;
    let Some(alike) = alike.filter(|alike| *alike.end() == before.version) else {
        return Ok(version_record(version));
    };
    Ok([&version_record(version)[..], &alike.start().to_be_bytes()]
        .concat()
        .into())
}

/// Takes `count` numbers for new objects, none of them below `least`. Also returns whether the
/// catalog has a version. Until then, programs other than SQL may change the counter.
pub async fn take_numbers(txn: &dyn Transaction, count: u32, least: u32) -> SqlResult<(Range<u32>, bool)> {
    let mut found = txn
        .get(vec![keys::catalog_version(), keys::next_oid()], false)
        .await?;
    let (next, version) = (found.pop().flatten(), found.pop().flatten());
    let version = version.map(|bytes| catalog_version(&bytes)).transpose()?;
    if version.is_none() {
        check_unused(txn).await?;
    }
    let next = next.map(|bytes| number(&bytes)).transpose()?;
    let first = next.unwrap_or(FIRST_OID.into()).max(least.into());
    let numbers = u32::try_from(first)
        .ok()
        .and_then(|first| Some(first..first.checked_add(count)?))
        .filter(|numbers| numbers.end <= meridian_sql_types::types::MAX_OBJECTS)
        .ok_or_else(|| SqlError::over_limit("too many objects were created"))?;
    let record = u64::from(numbers.end).to_be_bytes().to_vec();
    txn.put(keys::next_oid(), record.into()).await?;
    Ok((numbers, version.is_some()))
}

/// Refuses to begin in a cluster whose programs have used the prefix for keys of their own.
pub(super) async fn check_unused(txn: &dyn Transaction) -> SqlResult<()> {
    for (start, end) in keys::unused() {
        let scan = Scan {
            start,
            end,
            limit: 1,
            for_update: true,
            ..Scan::default()
        };
        if let Some((key, _)) = txn.scan(scan).await?.next().await?.first() {
            let what = format!(
                "SQL keeps its tables under keys that begin with \\xffS, and this cluster has others there, such as {}",
                key.escape_ascii()
            );
            return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                .hint("Copy them to another prefix with the program that uses them, and delete them here."));
        }
    }
    Ok(())
}

/// The version of the catalog, if this program can read its format.
fn catalog_version(bytes: &[u8]) -> SqlResult<u64> {
    alike_versions(bytes).map(|alike| *alike.end())
}

/// The versions up to that one which have the same permanent objects.
fn alike_versions(bytes: &[u8]) -> SqlResult<RangeInclusive<u64>> {
    let wrong = || damaged("its version has the wrong length");
    let (version, rest) = bytes.split_at_checked(8).ok_or_else(wrong)?;
    let (format, first) = rest.split_first_chunk::<4>().ok_or_else(wrong)?;
    let format = u32::from_be_bytes(*format);
    if format != FORMAT {
        let what =
            format!("the tables of this cluster have format {format}, and this program knows {FORMAT}");
        return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
            .hint("Use the version of Meridian that has written them, or a later one."));
    }
    let first = if first.is_empty() { version } else { first };
    Ok(number(first)?..=number(version)?)
}

fn number(bytes: &[u8]) -> SqlResult<u64> {
    let bytes = bytes
        .try_into()
        .map_err(|_| damaged("a number has the wrong length"))?;
    Ok(u64::from_be_bytes(bytes))
}

fn damaged(what: &str) -> SqlError {
    SqlError::internal(format!("the catalog cannot be read or written: {what}"))
}
