//! The keys under which the SQL engine stores everything. All begin with [`PREFIX`].
//!
//! ```text
//! PREFIX 'b'                              the next number for a database
//! PREFIX 'b' 0                            the time of the last removal of a user or role that was applied
//! PREFIX 'b' 0 0                          the owner and the privileges of the first database
//! PREFIX 'b' name                         a database that CREATE DATABASE has made
//! PREFIX 'c'                              the version of the catalog, and the format
//! PREFIX 'c' 0 0 (two bytes)              the layers: large transactions that are not folded yet
//! PREFIX 'c' oid                          the descriptor of an object
//! PREFIX 'd' number …                     everything in such a database: its keys without PREFIX
//! PREFIX 'd' 0xffffffee 0 number          a database that is being copied: the stamp of its copier's claim
//! PREFIX 'd' 0xfffffffb 0 node            the liveness lease of a SQL node
//! PREFIX 'd' 0xfffffffc 0 database name   a subscription
//! PREFIX 'd' 0xfffffffc 1 oid             the status and the claim of its worker
//! PREFIX 'd' 0xfffffffc 2 oid             its position
//! PREFIX 'd' 0xfffffffc 3 oid table       a table that it has copied
//! PREFIX 'd' 0xfffffffd 0 name            a replication slot
//! PREFIX 'd' 0xfffffffd 1 name            never written: locked while that slot is active
//! PREFIX 'd' 0xfffffffd 2                 the identifier that replication connections are told
//! PREFIX 'd' 0xfffffffd 3                 a recent timestamp with its LSN
//! PREFIX 'd' 0xfffffffe name 0 process    how many sessions a role has there, under a connection limit
//! PREFIX 'd' 0xfffffffe 0 name            never written: locked to change a role, or to depend on it
//! PREFIX 'd' 0xffffffff name              the settings of a role; without a name, those of all roles
//! PREFIX 'n'                              the next number for an object
//! PREFIX 'n' 1                            the next number for rows that are committed before their table
//! PREFIX 'n' 2                            the guard key of the catalog: deleted when a permanent object changes
//! PREFIX 'n' 2 slot                       the descriptors that a recent commit has written
//! PREFIX 'n' 3 oid                        never written: locked to depend on an object, or to drop it
//! PREFIX 'n' 4 kind name 0 oids           never written: locked to give an object this name
//! PREFIX 'n' 13 number                    the name of a role that large objects know by this number
//! PREFIX 's' oid                          the last value of a sequence
//! PREFIX 's' oid 'e'                      its epoch: a change makes reserved values void
//! PREFIX 's' oid 'r'                      its last restart
//! PREFIX 'g' storage                      rows to be deleted: those of a dropped or truncated table. With a
//!                                         stamp as its value: only when that has expired
//! PREFIX 'i' storage index                entries to be deleted: those of a dropped index. A stamp counts as above
//! PREFIX 'j' index                        the job that builds an index
//! PREFIX 'k' storage                      rows that are not to be deleted in spite of such a mark
//! PREFIX 'k' number 0                     never written: deleted by the commit of an undo layer
//! PREFIX 'l' kind number 'h'              the session that holds an advisory lock
//! PREFIX 'l' kind number 'm' marker       deleted by transactions with the shared lock
//! PREFIX 'l' kind number 'q'              never written: sessions queue for this key
//! PREFIX 'l' kind number 's' session      a session that holds the shared lock
//! PREFIX 'l' kind number 't' session      the stamp of that session's claim
//! PREFIX 'l' kind number 'u'              the stamp of the claim of 'h'
//! PREFIX 'l' kind number 'x'              deleted by transactions with this lock, so that they conflict
//! PREFIX 'l' 2 process                    how many sessions a process has, under a connection limit
//! PREFIX 'l' 3 process                    the progress of its long statements
//! PREFIX 'l' 4 schema                     the stamp of the claim on a temporary schema
//! PREFIX 'l' 5 identifier modes           never written: locked while a snapshot is exported
//! PREFIX 'l' 6                            the snapshot up to which notifications are deleted
//! PREFIX 'l' 6 lane number                notifications of one transaction
//! PREFIX 'l' 7 generation random          the outbox: the row events of one transaction, for the feed
//! PREFIX 'l' 8 number                     never committed: row events in a write buffer
//! PREFIX 'l' 9 storage                    staged row events that replication slots may need
//! PREFIX 'l' 10 session number time       never written: locked while awaiting that transaction
//! PREFIX 't' storage                      the version of a table's descriptor: writers check it
//! PREFIX 't' storage 0 0 (two bytes)      its fence: written with each of its layers, checked by writers
//! PREFIX 't' storage 0 marker             deleted by holders of table locks, for conflicting ones
//! PREFIX 't' storage 0 'g' row            a guard key: deleted with the row, or when its key columns change
//! PREFIX 't' storage 0 'm' row step …     never written: deleted when a row gets another key or partition
//! PREFIX 't' storage 0 's' row kind marker  deleted by holders of shared row locks, so that exclusive ones notice them
//! PREFIX 't' storage index columns…       an entry of an index; the first index holds the rows
//! PREFIX 't' storage 0xfffffffe id number a chunk of a large value, whose id has 16 bytes
//! PREFIX 't' storage 0xffffffff 'd'       statistics: the distributions of values in a sample
//! PREFIX 't' storage 0xffffffff 's'       statistics: the size of the table then, and the changes since
//! ```
//! Numbers are four bytes, big-endian. A `row` is its primary key; beyond 512 bytes, `0xff` and the
//! SHA-256 of the rest follow instead. The store knows the keys of tables too, as
//! [`TableKey`](meridian_types::TableKey): ranges mirror their control keys (R36).

mod moves;
mod replication;

use bytes::{BufMut, Bytes, BytesMut};

use meridian_sql_functions::index_terms::digest;
use meridian_sql_types::Oid;
use meridian_types::LockMode;

pub use moves::Move;
pub use replication::{
    outbox_database, slot, slot_lock, subscription, subscription_copies, subscription_copy,
    subscription_position, subscription_positions, subscription_status, subscriptions, system_identifier,
    wal, wal_head,
};

/// The number of an advisory lock. Locks with one number differ from those with two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AdvisoryLock {
    /// Whether it was given as two integers.
    pub has_two_parts: bool,
    /// The number, or both of them.
    pub number: i64,
}

/// No text in UTF-8 contains the first byte.
pub const PREFIX: &[u8] = &[0xff, b'S'];

fn key(kind: u8, numbers: &[u32]) -> Vec<u8> {
    let mut key = Vec::with_capacity(USUAL_BYTES);
    key.extend_from_slice(&[PREFIX[0], PREFIX[1], kind]);
    for number in numbers {
        key.extend_from_slice(&number.to_be_bytes());
    }
    key
}

/// The ranges between the kinds of keys, which the engine never uses.
pub fn unused() -> impl Iterator<Item = (Bytes, Bytes)> {
    const KINDS: &[u8] = b"bcdgijklnst";
    let starts = [Bytes::from_static(PREFIX)]
        .into_iter()
        .chain(KINDS.iter().map(|kind| key(kind + 1, &[]).into()));
    let ends = KINDS
        .iter()
        .map(|kind| key(*kind, &[]).into())
        .chain([prefix_end(PREFIX)]);
    starts.zip(ends).filter(|(start, end)| start < end)
}

/// The next number for a database.
pub fn next_database() -> Bytes {
    key(b'b', &[]).into()
}

/// The time of the last removal of a user or role that was applied to all databases.
pub fn applied_removal() -> Bytes {
    // One byte, so it comes before the records of databases.
    [PREFIX, b"b\0"].concat().into()
}

/// The record of a database.
pub fn database(name: &str) -> Bytes {
    let mut key = key(b'b', &[]);
    key.put_slice(name.as_bytes());
    key.into()
}

/// The record of the first database. It lies before the range of the others.
pub fn first_database() -> Bytes {
    database("\0\0")
}

/// The name in the key of such a record.
pub fn database_name(key: &[u8]) -> Option<&str> {
    let name = key.strip_prefix(PREFIX)?.strip_prefix(b"b")?;
    std::str::from_utf8(name).ok()
}

/// The range of all such records.
pub fn databases() -> (Bytes, Bytes) {
    // No name is empty or begins with the byte 0.
    (key(b'b', &[0]).into(), key(b'c', &[]).into())
}

/// The prefix of the keys of a database.
pub fn within_database(number: u32) -> Vec<u8> {
    key(b'd', &[number])
}

/// The settings of a role. No database gets this number, and every release leaves such keys alone.
pub fn role_settings(role: &str) -> Bytes {
    [&within_database(u32::MAX), role.as_bytes()].concat().into()
}

/// The prefix of the keys under which processes count the sessions of a role.
pub fn role_sessions(role: &str) -> Vec<u8> {
    [&within_database(u32::MAX - 1), role.as_bytes(), b"\0"].concat()
}

/// The key on which all databases lock the name of a role. It is never written.
pub fn role_lock(role: &str) -> Bytes {
    [&within_database(u32::MAX - 1)[..], b"\0", role.as_bytes()]
        .concat()
        .into()
}

/// The mark of a database that is being copied from its template, and has no record yet.
pub fn unfinished_copy(number: u32) -> Bytes {
    [&unfinished_copies().0[..], &number.to_be_bytes()]
        .concat()
        .into()
}

/// The range of all such marks.
pub fn unfinished_copies() -> (Bytes, Bytes) {
    let with = |byte: u8| [&within_database(0xffff_ffee)[..], &[byte]].concat().into();
    (with(0), with(1))
}

/// The ranges with all keys of a database that outlast its sessions, apart from those of tables.
pub fn lasting() -> [(Bytes, Bytes); 4] {
    let from = |kind: u8| Bytes::from(key(kind, &[]));
    [
        (from(b'c'), from(b'd')),
        (from(b'e'), from(b'l')),
        (from(b'm'), from(b't')),
        (from(b'u'), prefix_end(PREFIX)),
    ]
}

/// As [`table`], but also for the highest storage id.
pub fn every_key_of(storage: u32) -> (Bytes, Bytes) {
    let start = key(b't', &[storage]);
    let end = prefix_end(&start);
    (start.into(), end)
}

/// The object whose descriptor or sequence this key holds.
pub fn object_of(key: &[u8]) -> Option<Oid> {
    number(key, b'c').or_else(|| number(key, b's')).map(Oid)
}

/// The liveness lease of a SQL node.
pub fn liveness_lease(node: u64) -> Bytes {
    [&liveness_leases().0[..], &node.to_be_bytes()].concat().into()
}

/// The range of all such leases.
pub fn liveness_leases() -> (Bytes, Bytes) {
    let with = |byte: u8| [&within_database(u32::MAX - 4)[..], &[byte]].concat().into();
    (with(0), with(1))
}

/// Whether a key belongs to no single database.
fn is_shared(key: &[u8]) -> bool {
    let rest = key.strip_prefix(PREFIX).unwrap_or_default();
    rest.starts_with(b"b") || rest.starts_with(b"d")
}

/// Where the store has a key of a database.
pub fn outer(number: u32, key: &Bytes) -> Bytes {
    // The number 0 lets other databases name the keys of the first one.
    if let Some(rest) = key
        .strip_prefix(PREFIX)
        .and_then(|rest| rest.strip_prefix(b"d\0\0\0\0"))
    {
        return [PREFIX, rest].concat().into();
    }
    match key.strip_prefix(PREFIX) {
        Some(rest) if !is_shared(key) => [&within_database(number), rest].concat().into(),
        _ => key.clone(),
    }
}

/// How the engine of the database `from` names a key of the database `of`.
pub fn across(from: u32, of: u32, key: &Bytes) -> Bytes {
    if from == of { key.clone() } else { outer(of, key) }
}

/// The same as [`outer`] for a range.
pub fn outer_range(number: u32, start: &Bytes, end: &Bytes) -> (Bytes, Bytes) {
    if start
        .strip_prefix(PREFIX)
        .is_some_and(|rest| rest.starts_with(b"d\0\0\0\0"))
    {
        return (outer(number, start), outer(number, end));
    }
    // The record of the roles is among the reserved keys.
    if is_shared(start) || start.starts_with(meridian_types::RESERVED_KEYS) {
        return (start.clone(), end.clone());
    }
    let end = match end.strip_prefix(PREFIX) {
        Some(rest) => [&within_database(number), rest].concat().into(),
        None => prefix_end(&within_database(number)),
    };
    (outer(number, start), end)
}

/// The key as the engine of the database knows it.
pub fn inner(number: u32, key: &Bytes) -> Bytes {
    match key.strip_prefix(within_database(number).as_slice()) {
        Some(rest) => [PREFIX, rest].concat().into(),
        None => key.clone(),
    }
}

/// [`outer`] for the keys of many writes. Those of tables then share their memory.
pub fn all_outer<'k>(number: u32, keys: impl Iterator<Item = &'k mut Bytes>) {
    let (prefix, mut block) = (within_database(number), BytesMut::new());
    for key in keys {
        *key = match key.strip_prefix(PREFIX) {
            Some(rest @ [b't', ..]) => packed(&prefix, rest, &mut block),
            _ => outer(number, key),
        };
    }
}

/// [`inner`] for the keys of a long page, which then share their memory.
pub fn all_inner<'k>(number: u32, keys: impl Iterator<Item = &'k mut Bytes>) {
    let (prefix, mut block) = (within_database(number), BytesMut::new());
    for key in keys {
        if let Some(rest) = key.strip_prefix(prefix.as_slice()) {
            *key = packed(PREFIX, rest, &mut block);
        }
    }
}

/// A key in the unused end of a block. Blocks are small, because one key keeps its whole block.
fn packed(prefix: &[u8], rest: &[u8], block: &mut BytesMut) -> Bytes {
    const BLOCK_BYTES: usize = 512;
    let length = prefix.len() + rest.len();
    if block.capacity() < length {
        *block = BytesMut::with_capacity(BLOCK_BYTES.max(length));
    }
    block.extend_from_slice(prefix);
    block.extend_from_slice(rest);
    block.split().freeze()
}

/// The version of the catalog.
pub fn catalog_version() -> Bytes {
    // Every transaction reads it, so it is not allocated.
    const KEY: &[u8] = &[PREFIX[0], PREFIX[1], b'c'];
    Bytes::from_static(KEY)
}

/// The list of layers.
pub fn layers() -> Bytes {
    const KEY: &[u8] = &[PREFIX[0], PREFIX[1], b'c', 0, 0];
    Bytes::from_static(KEY)
}

/// The descriptor of an object.
pub fn descriptor(oid: Oid) -> Bytes {
    key(b'c', &[oid.0]).into()
}

/// The range of all descriptors.
pub fn descriptors() -> (Bytes, Bytes) {
    (key(b'c', &[0]).into(), key(b'd', &[]).into())
}

/// The next OID.
pub fn next_oid() -> Bytes {
    key(b'n', &[]).into()
}

/// The next storage id for rows that are committed before their table.
pub fn next_ahead() -> Bytes {
    key(b'n', &[1]).into()
}

/// A slot of the catalog's change log. It lies outside the ranges that earlier releases scan.
pub fn catalog_change(slot: u32) -> Bytes {
    key(b'n', &[2, slot]).into()
}

/// Deleted with each new version of the catalog, unless only temporary objects have changed.
pub fn catalog_guard() -> Bytes {
    key(b'n', &[2]).into()
}

/// The name of the role that large objects know by this number.
pub fn large_object_role(number: u32) -> Bytes {
    key(b'n', &[13, number]).into()
}

/// The range of all those names.
pub fn large_object_roles() -> (Bytes, Bytes) {
    (key(b'n', &[13]).into(), key(b'n', &[14]).into())
}

/// A key that is only locked: by those who add a dependent to an object, or drop or rename it.
pub fn dependency(oid: Oid) -> Bytes {
    key(b'n', &[3, oid.0]).into()
}

/// The same for a name that an object gets. `scope`: its schema, and a routine's input types.
pub(super) fn object_name(kind: u8, name: &str, scope: &[Oid]) -> Bytes {
    let mut key = key(b'n', &[4]);
    key.put_u8(kind);
    key.put_slice(name.as_bytes());
    key.put_u8(0);
    key.extend(scope.iter().flat_map(|oid| oid.0.to_be_bytes()));
    key.into()
}

/// That key for the name of a relation or type.
pub fn relation_name(schema: Oid, name: &str) -> Bytes {
    object_name(b'n', name, &[schema])
}

/// Whether even unrelated schema changes write this key: the version, the guard or the change log.
pub fn orders_schema_changes(key: &[u8]) -> bool {
    key == catalog_version() || number(key, b'n') == Some(2)
}

/// The number after the kind of a key.
#[inline]
fn number(key: &[u8], kind: u8) -> Option<u32> {
    let [first, second, third, number @ ..] = *key.first_chunk::<7>()?;
    ([first, second, third] == [PREFIX[0], PREFIX[1], kind]).then_some(u32::from_be_bytes(number))
}

/// The storage id of the table to which this key belongs.
#[inline]
pub fn storage(key: &[u8]) -> Option<u32> {
    number(key, b't')
}

/// The storage id whose rows this mark deletes.
pub fn garbage_storage(key: &[u8]) -> Option<u32> {
    number(key, b'g')
}

/// The storage id whose rows this key keeps.
pub fn kept_storage(key: &[u8]) -> Option<u32> {
    number(key, b'k')
}

/// The last value of a sequence.
pub fn sequence(oid: Oid) -> Bytes {
    key(b's', &[oid.0]).into()
}

/// The epoch of a sequence.
pub fn sequence_epoch(oid: Oid) -> Bytes {
    let mut key = key(b's', &[oid.0]);
    key.push(b'e');
    key.into()
}

/// The last restart of a sequence.
pub fn sequence_restart(oid: Oid) -> Bytes {
    [&sequence(oid)[..], b"r"].concat().into()
}

/// A key that is never written. ALTER SEQUENCE locks it, and reservations of values check it.
pub fn sequence_gate(oid: Oid) -> Bytes {
    [&sequence(oid)[..], b"g"].concat().into()
}

/// A part of an advisory lock.
pub fn advisory(lock: AdvisoryLock, part: u8) -> Bytes {
    let mut key = key(b'l', &[]);
    key.put_u8(lock.has_two_parts.into());
    key.put_i64(lock.number);
    key.put_u8(part);
    key.into()
}

/// The advisory lock to which a key belongs.
pub fn advisory_lock(key: &[u8]) -> Option<AdvisoryLock> {
    let (kind, rest) = key.strip_prefix(PREFIX)?.strip_prefix(b"l")?.split_first()?;
    let number = i64::from_be_bytes(*rest.first_chunk()?);
    (*kind <= 1).then_some(AdvisoryLock {
        has_two_parts: *kind == 1,
        number,
    })
}

/// The prefix of the keys that sessions lock to show for which transactions they wait.
pub fn awaited_transactions() -> Vec<u8> {
    [PREFIX, b"l\x0a"].concat()
}

/// The key that a session locks while it would give up others to end a deadlock. Nobody writes it.
pub fn offer(session: u64) -> Bytes {
    [PREFIX, b"l\x0b", &session.to_be_bytes()].concat().into()
}

/// The prefix of the keys under which processes count their sessions.
pub fn sessions() -> Vec<u8> {
    [PREFIX, b"l\x02"].concat()
}

/// The prefix of the keys under which processes show their progress.
pub fn progress() -> Vec<u8> {
    [PREFIX, b"l\x03"].concat()
}

/// The prefix of the heartbeats of sessions with temporary tables.
pub fn heartbeats() -> Vec<u8> {
    [PREFIX, b"l\x04"].concat()
}

/// The heartbeat of the session with this temporary schema.
pub fn heartbeat(schema: Oid) -> Bytes {
    [&heartbeats()[..], &schema.0.to_be_bytes()].concat().into()
}

/// The prefix of the key that the exporter of a snapshot locks.
pub fn exported_snapshot(identifier: &str) -> Vec<u8> {
    [PREFIX, b"l\x05", identifier.as_bytes()].concat()
}

/// The first key of the queue of notifications, with which the others begin.
pub fn notifications() -> Bytes {
    const KEY: &[u8] = &[PREFIX[0], PREFIX[1], b'l', 6];
    Bytes::from_static(KEY)
}

/// The prefix of the keys that carry [row events](crate::events) into the journal.
pub fn outbox() -> Bytes {
    const KEY: &[u8] = &[PREFIX[0], PREFIX[1], b'l', 7];
    Bytes::from_static(KEY)
}

/// Whether it is such a key.
pub fn is_outbox(key: &[u8]) -> bool {
    key.starts_with(&outbox())
}

/// For how long commits write to one generation of the outbox.
pub const GENERATION_MICROS: i64 = 120_000_000;
/// So many generations rotate, so one can be deleted without a conflict, and a split of the outbox
/// stays useful.
pub const GENERATIONS: i64 = 8;

/// The prefix of the keys that commits write at this time.
pub fn outbox_generation(micros: i64) -> Vec<u8> {
    let generation = micros.div_euclid(GENERATION_MICROS).rem_euclid(GENERATIONS) as u8;
    [&outbox()[..], &[generation]].concat()
}

/// The prefix of the row events in a write buffer.
pub const EVENTS: &[u8] = &[PREFIX[0], PREFIX[1], b'l', 8];

/// A piece of them.
pub fn event(number: u64) -> Bytes {
    [EVENTS, &number.to_be_bytes()].concat().into()
}

/// The same for a piece of [spare records](crate::events).
pub fn spare_event(number: u64) -> Bytes {
    [EVENTS, &number.to_be_bytes(), &[0]].concat().into()
}

/// Whether the key of a piece is that of a spare one.
pub fn is_spare_event(key: &[u8]) -> bool {
    key.len() > EVENTS.len() + size_of::<u64>()
}

/// Whether it is such a key.
pub fn is_event(key: &[u8]) -> bool {
    key.starts_with(EVENTS)
}

/// A part of the row events that are staged under a leased number.
pub fn staged_events(storage: u32, part: u32) -> Bytes {
    key(b't', &[storage, 1, part]).into()
}

/// The prefix of the marks that keep such parts.
pub const RETAINED_EVENTS: &[u8] = &[PREFIX[0], PREFIX[1], b'l', 9];

/// The mark of those under a number.
pub fn retained_events(storage: u32) -> Bytes {
    [RETAINED_EVENTS, &storage.to_be_bytes()].concat().into()
}

/// The number whose parts this mark keeps.
pub fn retained_storage(mark: &[u8]) -> Option<u32> {
    let number = mark.strip_prefix(RETAINED_EVENTS)?.first_chunk()?;
    Some(u32::from_be_bytes(*number))
}

/// Whether the key belongs to an advisory lock.
pub fn is_advisory(key: &[u8]) -> bool {
    key.strip_prefix(PREFIX)
        .is_some_and(|rest| rest.starts_with(b"l"))
}

/// Marks the rows of a dropped or truncated table for garbage collection.
pub fn garbage(storage: u32) -> Bytes {
    key(b'g', &[storage]).into()
}

/// Keeps rows that were committed before their table, though there is a mark for their deletion.
pub fn kept(storage: u32) -> Bytes {
    key(b'k', &[storage]).into()
}

/// The commit of an undo layer deletes this key, so its tombstone tells when that happened.
pub fn undo_commit(layer: u32) -> Bytes {
    [&kept(layer)[..], &[0]].concat().into()
}

/// The range of all [`garbage`] marks.
pub fn all_garbage() -> (Bytes, Bytes) {
    (key(b'g', &[]).into(), key(b'h', &[]).into())
}

/// Marks the entries of a dropped index for garbage collection.
pub fn dropped_index(storage: u32, index: u32) -> Bytes {
    key(b'i', &[storage, index]).into()
}

/// The range of all such marks.
pub fn all_dropped_indexes() -> (Bytes, Bytes) {
    (key(b'i', &[]).into(), key(b'j', &[]).into())
}

/// The ranges of a database whose keys give work to the garbage collector: marks, progress and
/// heartbeats, notifications and row events.
pub fn collected() -> [(Bytes, Bytes); 3] {
    let first_lane = [&notifications()[..], &[0]].concat();
    [
        (all_garbage().0, all_dropped_indexes().1),
        (progress().into(), prefix_end(&heartbeats())),
        (first_lane.into(), prefix_end(RETAINED_EVENTS)),
    ]
}

/// The prefix of the entries that such a mark deletes.
pub fn entries_of_dropped(mark: &[u8]) -> Option<Vec<u8>> {
    let numbers = mark.strip_prefix(PREFIX)?.strip_prefix(b"i")?;
    // A shorter one would mean a whole table, or all of them.
    (numbers.len() == 8).then(|| [PREFIX, b"t", numbers].concat())
}

/// The job that builds an index.
pub fn job(index: Oid) -> Bytes {
    key(b'j', &[index.0]).into()
}

/// The range of all jobs.
pub fn all_jobs() -> (Bytes, Bytes) {
    (key(b'j', &[]).into(), key(b'k', &[]).into())
}

/// The version of a table's descriptor.
pub fn table_version(storage: u32) -> Bytes {
    let [version @ .., _, _] = fence_bytes(storage);
    Bytes::copy_from_slice(&version)
}

/// The fence of a table. It does not follow the version directly: the store would merge the checks
/// of both into a range, which no lock blocks.
pub fn fence(storage: u32) -> Bytes {
    Bytes::copy_from_slice(&fence_bytes(storage))
}

/// Every writer needs it, and a vector with spare capacity takes a second allocation as [`Bytes`].
fn fence_bytes(storage: u32) -> [u8; 9] {
    let [a, b, c, d] = storage.to_be_bytes();
    [PREFIX[0], PREFIX[1], b't', a, b, c, d, 0, 0]
}

/// Whether it is such a key.
pub fn is_fence(key: &[u8]) -> bool {
    storage(key).is_some_and(|storage| *key == fence_bytes(storage))
}

/// The length of the prefix that [`index`] returns.
pub const INDEX_BYTES: usize = PREFIX.len() + 9;

/// A capacity that is enough for most keys.
pub const USUAL_BYTES: usize = 48;

/// The prefix of all entries of an index.
pub fn index(storage: u32, index: u32) -> Vec<u8> {
    let mut key = Vec::with_capacity(USUAL_BYTES);
    append_index(storage, index, &mut key);
    key
}

/// Appends the same to a buffer.
#[inline]
pub fn append_index(storage: u32, index: u32, out: &mut Vec<u8>) {
    let ([a, b, c, d], [e, f, g, h]) = (storage.to_be_bytes(), index.to_be_bytes());
    out.extend_from_slice(&[PREFIX[0], PREFIX[1], b't', a, b, c, d, e, f, g, h]);
}

/// What follows after [`index`] in the key of an entry, which may be an [`outer`] one.
#[inline]
pub fn after_index(key: &[u8]) -> &[u8] {
    let database = if key.get(PREFIX.len()) == Some(&b'd') {
        5
    } else {
        0
    };
    key.get(INDEX_BYTES + database..).unwrap_or_default()
}

/// The range of all entries of an index.
pub fn entries(storage: u32, index: u32) -> (Bytes, Bytes) {
    let start = self::index(storage, index);
    let end = prefix_end(&start);
    (start.into(), end)
}

/// The index id under which a table stores its large values. No index gets it.
pub const LARGE_VALUES: u32 = u32::MAX - 1;

/// A chunk of a large value.
pub fn chunk(storage: u32, id: &[u8; 16], number: u32) -> Bytes {
    let mut key = index(storage, LARGE_VALUES);
    key.put_slice(id);
    key.put_u32(number);
    key.into()
}

/// A key that holders of a lock on the table delete. No index has the number 0.
pub fn lock_marker(storage: u32, marker: u64) -> Bytes {
    let mut key = index(storage, 0);
    key.put_u64(marker);
    key.into()
}

/// The marker of all holders of SHARE UPDATE EXCLUSIVE, which conflict by writing it.
pub const SHARE_UPDATE_MARKER: u64 = 0;

/// The range of a table's lock markers.
pub fn lock_markers(storage: u32) -> (Bytes, Bytes) {
    entries(storage, 0)
}

/// A key that is locked along with the modes SHARE and SHARE ROW EXCLUSIVE. A writer with ROW
/// SHARE passes the locks on the table's own key (R24), so its commit checks this one.
pub fn share_gate(storage: u32) -> Bytes {
    lock_marker(storage, u64::MAX)
}

/// A key that is only locked: in ROW SHARE by the users of a sequence, and briefly by a change that
/// waits for them. It lies below the turn of the owning table, so it needs no request of its own.
pub fn sequence_users(storage: u32, sequence: Oid) -> Bytes {
    lock_marker(storage, u64::MAX - 2 - u64::from(sequence.0))
}

/// A key that is only locked: to publish more of a table, or for a change that rules this out.
pub fn publication_gate(storage: u32) -> Bytes {
    lock_marker(storage, u64::MAX - 2)
}

/// A key that is only locked: by a transaction that changes the table's descriptor under SHARE.
/// That mode admits a second change, so only those that can be merged share this lock.
pub fn change_turn(storage: u32) -> Bytes {
    lock_marker(storage, u64::MAX - 1)
}

/// The same for one index or constraint of the table, under any lock on that.
pub fn part_turn(storage: u32, part: Oid) -> Bytes {
    turn_for(storage, b'p', &part.0.to_be_bytes())
}

/// The same for a name that one of its indexes gets.
pub fn name_turn(storage: u32, name: &str) -> Bytes {
    turn_for(storage, b'n', name.as_bytes())
}

/// The same for what PostgreSQL keeps in a catalog row of its own, such as a column or a comment.
/// It lies under the OID of its object, so it outlasts a table's storage.
pub fn row_turn(object: Oid, row: &str) -> Bytes {
    turn_for(object.0, b'r', row.as_bytes())
}

/// The lock that reserves an id for an index that is not committed yet. Nobody waits for that.
/// On the id of a committed index, it orders the transactions that rebuild the index.
pub fn index_reservation(storage: u32, id: u32) -> meridian_types::Lock {
    meridian_types::Lock {
        key: meridian_types::Key(turn_for(storage, b'i', &id.to_be_bytes())),
        mode: LockMode::ForUpdate,
    }
}

/// How far beyond a table's next index id one may be reserved.
pub const RESERVABLE_IDS: u32 = 256;

fn turn_for(storage: u32, kind: u8, subject: &[u8]) -> Bytes {
    let mut key = change_turn(storage).to_vec();
    key.put_u8(kind);
    key.put_slice(subject);
    key.into()
}

/// The lowest number for the markers of a mode. They follow the markers of rows, in an order that
/// keeps those of conflicting modes together.
pub fn first_marker(mode: LockMode) -> u64 {
    let first_byte = match mode {
        LockMode::RowShare => b't',
        LockMode::Share => b'u',
        LockMode::ShareRowExclusive => b'v',
        LockMode::Exclusive | LockMode::AccessExclusive => b'w',
        _ => b'x',
    };
    u64::from(first_byte) << 56
}

/// Whether a key lies among the guard keys of its table.
pub fn is_guard(key: &[u8]) -> bool {
    index_of(key) == Some(0) && after_index(key).starts_with(b"g")
}

/// So many bytes of a primary key stand in the keys that accompany its row.
const PLAIN_ROW_BYTES: usize = 512;
/// Precedes a digest. It exceeds the kinds of markers, so no range of a [`cut_twin`] has a digest.
const DIGEST_MARK: u8 = 0xff;
/// The length of a digest with its mark.
const DIGEST_BYTES: usize = 33;

/// Appends the first `limit` bytes, and a digest of any others.
fn append_bounded(bytes: &[u8], limit: usize, out: &mut Vec<u8>) {
    let (plain, rest) = bytes.split_at(bytes.len().min(limit));
    out.extend_from_slice(plain);
    if !rest.is_empty() {
        out.push(DIGEST_MARK);
        out.extend_from_slice(&digest(rest));
    }
}

/// A key that accompanies a row, and no other. It is short enough for every cluster version.
fn beside_row(row: &[u8], kind: u8) -> Vec<u8> {
    let mut key = index(storage(row).unwrap_or_default(), 0);
    let rest = row.get(key.len()..).unwrap_or_default();
    key.put_u8(kind);
    append_bounded(rest, PLAIN_ROW_BYTES, &mut key);
    key
}

/// A guard key, a marker or a bound of a row's markers without its digest, if it has one. Releases
/// up to 0.1.34 know only this form, which all rows with the same first bytes share.
pub fn cut_twin(key: &[u8]) -> Option<Bytes> {
    let (plain, rest) = key.split_at_checked(INDEX_BYTES + 1 + PLAIN_ROW_BYTES)?;
    let suffix = rest.get(DIGEST_BYTES..)?;
    let is_beside_row = index_of(key) == Some(0) && matches!(plain[INDEX_BYTES], b'g' | b's');
    is_beside_row.then(|| [plain, suffix].concat().into())
}

/// For a guard key or a marker of a row: a key that begins like that of the row. `primary`: the
/// index that holds the rows.
pub fn row_beside(key: &[u8], primary: u32) -> Option<Bytes> {
    let twin = cut_twin(key);
    let key = twin.as_deref().unwrap_or(key);
    let storage = storage(key)?;
    let (kind, rest) = key.strip_prefix(index(storage, 0).as_slice())?.split_first()?;
    // The markers of table locks have eight bytes.
    (matches!(kind, b'g' | b's') && rest.len() != 7).then(|| [&index(storage, primary), rest].concat().into())
}

/// The guard key of a row, which foreign keys check instead of the row itself.
pub fn guard(row: &[u8]) -> Bytes {
    beside_row(row, b'g').into()
}

/// A key that a holder of a shared lock on the row deletes.
pub fn share_marker(row: &[u8], is_key_share: bool, marker: u64) -> Bytes {
    let mut key = beside_row(row, b's');
    key.put_u8(is_key_share.into());
    key.put_u64(marker);
    key.into()
}

const REMOVAL_END: &[u8] = b"\0removal";

/// A key that the remover of a row locks, unlike FOR UPDATE. It is never written, and follows the
/// row so as to have the same owner.
pub fn removal(row: &[u8]) -> Bytes {
    const PLAIN_BYTES: usize = 1_024;
    let mut key = Vec::with_capacity(row.len().min(PLAIN_BYTES + DIGEST_BYTES) + REMOVAL_END.len());
    append_bounded(row, PLAIN_BYTES, &mut key);
    key.extend_from_slice(REMOVAL_END);
    key.into()
}

/// Whether a lock is on a [`removal`] key. A row's key may end alike, but has the modes of rows.
pub fn is_removal(lock: &meridian_types::Lock) -> bool {
    lock.mode < LockMode::ForKeyShare
        && index_of(&lock.key.0).is_some_and(|index| index > 0)
        && lock.key.0.ends_with(REMOVAL_END)
}

/// The marker of an exclusive lock whose holder does not write the row.
pub fn exclusive_marker(row: &[u8]) -> Bytes {
    share_marker(row, false, 0)
}

/// The range of a row's markers: for FOR SHARE, and perhaps for FOR KEY SHARE.
pub fn share_markers(row: &[u8], with_key_share: bool) -> (Bytes, Bytes) {
    let mut end = beside_row(row, b's');
    end.push(1 + u8::from(with_key_share));
    let end = Bytes::from(end);
    (end.slice(..end.len() - 1), end)
}

/// The range of these keys for all rows of a table.
pub fn all_share_markers(storage: u32) -> (Bytes, Bytes) {
    let with = |kind: u8| [&index(storage, 0)[..], &[kind]].concat().into();
    (with(b's'), with(b's' + 1))
}

/// The index to which a key of a table belongs.
#[inline]
pub fn index_of(key: &[u8]) -> Option<u32> {
    let index = key.first_chunk::<INDEX_BYTES>()?.last_chunk::<4>()?;
    storage(key).map(|_| u32::from_be_bytes(*index))
}

/// The number of the database to which a key of the store belongs, and the key within it.
pub fn split_database(key: &Bytes) -> (u32, Bytes) {
    match number(key, b'd') {
        Some(database) => (database, inner(database, key)),
        None => (0, key.clone()),
    }
}

/// The ranges of everything but the content of tables and of other databases.
pub fn without_rows() -> [(Bytes, Bytes); 3] {
    [b"bc", b"cd", b"et"].map(|[start, end]| (key(*start, &[]).into(), key(*end, &[]).into()))
}

/// The range of everything that a table stores.
pub fn table(storage: u32) -> (Bytes, Bytes) {
    (
        key(b't', &[storage]).into(),
        key(b't', &[storage.saturating_add(1)]).into(),
    )
}

/// The same without its statistics, whose changes concern no transaction.
pub fn table_contents(storage: u32) -> (Bytes, Bytes) {
    (table_version(storage), index(storage, u32::MAX).into())
}

/// The summary of a table's statistics. No index gets this number, and every release deletes the
/// key with the rows.
pub fn statistics_summary(storage: u32) -> Bytes {
    [&index(storage, u32::MAX)[..], b"s"].concat().into()
}

/// The distributions of the values in its columns.
pub fn distributions(storage: u32) -> Bytes {
    [&index(storage, u32::MAX)[..], b"d"].concat().into()
}

/// The end of the range of keys that begin with this prefix.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.last_mut() {
        if *last < u8::MAX {
            *last += 1;
            return end.into();
        }
        end.pop();
    }
    // All keys of the engine begin with PREFIX, whose successor exists.
    Bytes::new()
}

#[cfg(test)]
mod tests {
    use meridian_types::TableKey;

    use super::*;

    #[test]
    fn many_keys_are_translated_like_single_ones() {
        let row = |length: usize| Bytes::from([index(7, 1), vec![9; length]].concat());
        let mut keys: Vec<Bytes> = (0..600).step_by(13).map(row).collect();
        keys.extend([
            catalog_version(),
            role_settings("a"),
            outer(0, &row(1)),
            Bytes::new(),
        ]);
        let stored: Vec<Bytes> = keys.iter().map(|key| outer(3, key)).collect();
        all_outer(3, keys.iter_mut());
        assert_eq!(keys, stored);
        all_inner(3, keys.iter_mut());
        assert!(stored.iter().map(|key| inner(3, key)).eq(keys));
    }

    #[test]
    fn markers_are_those_of_release_0_1_23() {
        for (mode, stored) in [
            (LockMode::RowShare, b"t\0\0\0\0\0\0\0"),
            (LockMode::Share, b"u\0\0\0\0\0\0\0"),
            (LockMode::ShareRowExclusive, b"v\0\0\0\0\0\0\0"),
            (LockMode::Exclusive, b"w\0\0\0\0\0\0\0"),
            (LockMode::AccessExclusive, b"w\0\0\0\0\0\0\0"),
            (LockMode::RowExclusive, b"x\0\0\0\0\0\0\0"),
        ] {
            assert_eq!(
                lock_marker(7, first_marker(mode)),
                [&index(7, 0)[..], stored].concat()
            );
        }
        let row = [&index(7, 1)[..], b"k"].concat();
        assert_eq!(
            exclusive_marker(&row),
            [&index(7, 0)[..], b"sk\0\0\0\0\0\0\0\0\0"].concat()
        );
    }

    #[test]
    fn the_store_recognises_the_control_keys_of_a_table_in_every_database() {
        let row = Bytes::from([&index(7, 1)[..], b"k"].concat());
        let control = [table_version(7), fence(7), share_marker(&row, false, 1)];
        for key in control
            .iter()
            .chain(&[guard(&row), statistics_summary(7), row.clone()])
        {
            for (database, stored) in [(0, key.clone()), (3, outer(3, key))] {
                let parsed = TableKey::parse(&stored).map(|at| (at.database, at.storage, at.is_control()));
                assert_eq!(parsed, Some((database, 7, control.contains(key))), "{stored:?}");
            }
        }
    }
}
