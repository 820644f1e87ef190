//! The events that services log while they run the protocol, for checks of its invariants.
//!
//! Each is a `tracing` event of level trace with the target [`TARGET`], a field `event` with its
//! name, and the fields below: numbers as numbers, keys and lists as their `Debug`. No service
//! needs them. Without a subscriber they cost one check of whether there is one. The simulation
//! collects them and checks I1 to I9: `sim-tests/src/events.rs` reads them and
//! `sim-tests/src/invariants` judges them, so a change of a name or field must be made there too.
//!
//! | event | logged by | fields | when |
//! |---|---|---|---|
//! | `booted` | query processor | | it starts, without any transaction |
//! | `started` | query processor | txn, start, present | a start is fixed (R1); `present` is false if the client asked for an older one |
//! | `refreshed` | query processor | txn, start | a later snapshot is fixed (R25) |
//! | `deadlock` | query processor | session, cycle | a waiter gives up, for a cycle across ranges |
//! | `ended` | query processor | txn, start, outcome, commit | it reports how a transaction ended, after the wait of R3 |
//! | `told` | query processor | txn, outcome, commit | it answers a client's question about an outcome, after the wait of R3 |
//! | `voters` | adjudicator | stream, epoch, lsn, current, next | it appends `Opened`, or a record of a move, with these voters (R32): names with commas between them |
//! | `opening` | adjudicator | stream, epoch, lsn, adopted_epoch, adopted_lsn, floor, lease_end, map, resumed, handed | it has won a fence and appends `Opened`, which names version `map` of the range map, to the adopted log; `resumed`: it was the owner already and keeps its memory; `handed`: it continues with the state that its predecessor sent |
//! | `serving` | adjudicator | stream, epoch, floor, window_low, lease_end | its `Opened` is committed |
//! | `leased` | adjudicator | stream, epoch, lease_end | a `Lease` record is committed: the owner may rely on it |
//! | `decided` | adjudicator | stream, epoch, lsn, txn, attempt, start, blind, commit, written, deleted, checked, earlier, first_start, repeated, addition_reads, participants | a transaction commits if the record at `lsn` does (R2); `blind`: it has read nothing; `written` and `deleted` name the keys, and the deleted ranges of keys, of all ranges, `checked` those of this one, `participants` the streams of the others, if any; `earlier` has pairs of a snapshot and a span of this range (R25); `repeated` names the keys of all ranges whose additions were repeated (R26) |
//! | `voted` | adjudicator | stream, epoch, txn, attempt, home, home_epoch, start, lower, promise, written, deleted, checked, earlier, addition_reads | it votes yes on an attempt whose home is another stream, possibly again |
//! | `prepare_ended` | adjudicator | stream, epoch, txn, attempt, home, home_epoch, outcome, commit, lsn | it applies the outcome of an attempt that it has voted on; `unknown`: the home has forgotten it |
//! | `lock_queued`, `lock_left` | adjudicator | stream, epoch, session, scope, key, mode | a locker gets a place in the queue of a key, or leaves it without the lock (R23); turns log nothing |
//! | `lock_granted` | adjudicator | stream, epoch, session, scope, key, mode, firm, ahead, mirror | a lock is recorded, which ends its place; `ahead`: it was entitled to pass earlier waiters; `mirror`: the key is another range's (R36) |
//! | `lock_yielded` | adjudicator | stream, epoch, session, scope, key, mode | this lock lets the following grant or commit pass |
//! | `lock_released` | adjudicator | stream, epoch, session, scope, key, mode | a lock ends |
//! | `lock_deadlock` | adjudicator | stream, epoch, session, scope, cycle | a wait has closed a cycle, and leaves its queues next |
//! | `lock_awaits_votes` | adjudicator | stream, epoch, session | a request has its locks, and its answer waits for open votes |
//! | `lock_answered` | adjudicator | stream, epoch, session, scope, keys, watched, newest | it answers that a request has its locks |
//! | `locks_passed` | adjudicator | stream, epoch, txn, attempt, session, written, deleted, checked, added | a commit, a vote or an attempt at its home passes R24 while the table is not empty; keys of this range, and session 0 for no locker |
//! | `locks_dropped` | adjudicator | stream, epoch | its table is empty: it stops, or the fault `adjudicator: locks lost` has happened |
//! | `raised` | adjudicator | stream, epoch, floor, lsn | it promises that nothing commits at or below `floor` after `lsn`, once that is committed (R19) |
//! | `barred` | adjudicator | stream, epoch, lsn, txn | no attempt of the transaction ever commits if the record at `lsn` is committed |
//! | `given_up` | adjudicator | stream, epoch, txn, attempt, home_epoch | it answers that an attempt will never commit |
//! | `named` | adjudicator | stream, epoch, map | one of its records that names this version of the range map is committed: it now votes for the homes in it |
//! | `released` | adjudicator | stream, epoch, lsn, floor, sealed, window_low | it appends `Released` or `Sealed`, its last record in the epoch |
//! | `mapped` | adjudicator | stream, epoch, lsn, map | the range map is this one from the record at `lsn` on, if that is committed; encoded as in the record |
//! | `answered` | adjudicator | stream, epoch, lsn, commit | it reports that the transaction's record, an entry of `epoch`, is committed |
//! | `closed` | adjudicator | stream, range, epoch, x, after | it sends a closed timestamp (R13) |
//! | `stopped` | adjudicator | stream, epoch | it decides and closes nothing more in this epoch |
//! | `counted` | adjudicator, journal node | stream, owner_epoch, epoch, lsn | according to the owner of `owner_epoch`, its log is committed up to this entry |
//! | `mounted` | journal node | disk | it starts on this disk |
//! | `recovered` | journal node | stream, promised, epoch, lsn | it has read its promise and its last entry from the disk |
//! | `promised` | journal node | stream, epoch | it has synced the promise |
//! | `accepted` | journal node | stream, owner_epoch, epoch, lsn | it accepts an append of the owner of `owner_epoch`; when that is synced, its log equals the owner's up to this entry |
//! | `persisted` | journal node | stream, epoch, lsn, timestamp | it has synced an entry, which replaces what it held from that lsn on |
//! | `trimmed` | journal node | stream, epoch, lsn | its base file, in which the log of the stream begins after this entry, is durable |
//! | `begun` | journal node | stream, epoch, lsn | it has synced that its log begins after this entry, like its owner's, and that its earlier entries do not count |
//! | `restored` | storage node | stream, epoch, lsn | it starts with everything applied up to this entry (0 for nothing), or was restored from a checkpoint that holds everything up to there |
//! | `followed` | storage node | stream, lsn | it begins to follow a stream that is new since its start, with everything applied up to this entry |
//! | `applied` | storage node | stream, epoch, lsn, commit, written, deleted | it applies an entry; `commit` is 0 and the lists are empty unless it is a transaction's |
//! | `skipped` | storage node | stream, after_lsn, epoch, lsn, commit | it passes the entries after `after_lsn` up to this one, which write none of its keys (R37); `commit` is the last commit timestamp of the stream up to there |
//! | `checkpointed` | storage node | node, stream, epoch, lsn, horizon | a checkpoint is durable and was read back; up to this entry, it holds every write of its keys that reads from the horizon on can see. One event per stream, also for the checkpoint that it finds when it starts |
//! | `complete` | storage node | range, epoch, x, after | it accepts a closed timestamp, after everything that it was sent before (R14) |
//! | `nearly_complete` | storage node | range, epoch, x, after, in_flight | it accepts a closed timestamp except for these keys, which entries in flight of the range's own stream may write |
//! | `looked_up` | storage node | at, key, newest | it has read a key at a timestamp; `newest` is the version that it found, 0 for none |
//! | `scanned` | storage node | at, start, end, newest | it has read these keys at a timestamp, all after `start` if there is no `end`; `newest` is the newest version in the scan so far |
//! | `shown` | storage node | at, newest | it answers a read, after the wait of R4 |
//! | `pinned` | storage node | id, sequence, at, horizon, lease_ms | it accepts a request for a pin (R27); `at` is 0 to end it |
//! | `expired` | storage node | horizon | retention raises its horizon to this, unless it is higher already |
//! | `deleted` | storage node | replica | it begins to delete the files of a replica |
//!
//! The events of a replica that the cluster has placed lie in a span `replica` with its `id`.
//!
//! A transaction id is one number (u128); `outcome` is `committed`, `aborted` or `unknown`.

/// The target of all of these events.
pub const TARGET: &str = "meridian::protocol";
