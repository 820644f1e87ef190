//! Runs physical plans.
//!
//! Each operator is a stream of batches of rows, which pulls from the streams of its inputs. So a
//! query with LIMIT reads no more than it needs, and only blocking operators materialize rows, in
//! memory or spilled to a temporary file. No batch is empty.
//!
//! | module | purpose |
//! |---|---|
//! | `run` | the state of a statement, its transaction and its session |
//! | `stream`, `batches` | batches of limited size, and their memory |
//! | `operators` | starts operators; filters and projections |
//! | `scan`, `rows` | reads tables; rows as keys and values |
//! | `items` | the entries of inverted indexes |
//! | [`vectors`] | the entries and codebooks of vector indexes |
//! | `pushdown` | filters, projections and aggregates in storage nodes |
//! | `point` | point queries, without a transaction |
//! | `join`, `group`, `window`, `sort`, `set`, `cte`, `functions` | the other operators |
//! | `hash_join`, `tables` | hash joins; rows and hash tables in flat arrays |
//! | `spill` | spills rows beyond `work_mem` |
//! | `eval`, `subquery`, `hash_lookup`, `cache` | expressions that can wait |
//! | `waiting`, `sequence`, `advisory` | functions that wait |
//! | `sample` | samples tables, at a bounded cost |
//! | `signals` | what LISTEN and NOTIFY will do at the commit |
//! | [`slots`] | replication slots |
//! | `routines` | calls of the functions and procedures of users |
//! | `modify`, `chunks`, `write`, `snapshot` | INSERT, UPDATE and DELETE |
//! | `acting` | the user in whose name the code of a table runs |
//! | `merge`, `triggers` | MERGE; when triggers fire, and the queues of their events |
//! | `replica` | the changes that a subscription applies |
//! | `large`, `limits` | out-of-line values; limits on writes |
//! | `foreign_keys`, `referential_actions`, `deferrable` | queued constraint checks and actions |
//! | `exclusion` | exclusion constraints |
//! | `checks` | the queues of these checks |
//! | `parents`, `referring` | find the rows on the two sides of a foreign key |
//! | `locks` | the row and table locks of a transaction |
//! | `stamps` | what `xmin` shows |
//! | `large_objects` | `lo_open` and its relatives |
//! | `additions` | finds updates that commute |
//! | `claims` | unique indexes during their backfill |
//! | `measure`, `counts` | EXPLAIN ANALYZE; the scans and rows of each table and index |
//! | `monitoring` | the statistics that a statement has read; its signals and resets |
//! | `versions` | features that need a raised cluster version |
#![forbid(unsafe_code)]
// The compiler descends through the nested futures of a write to prove them `Send`.
#![recursion_limit = "256"]

mod access;
mod acting;
mod additions;
mod advisory;
mod batches;
mod cache;
mod checks;
mod chunks;
mod claims;
mod constraint_modes;
mod counts;
mod cte;
mod deferrable;
mod duplicates;
mod eval;
mod exclusion;
mod foreign_keys;
mod functions;
mod group;
mod hash_join;
mod hash_lookup;
mod items;
mod join;
mod key_types;
mod large;
mod large_objects;
mod limits;
mod locks;
mod lookup_join;
mod measure;
mod merge;
mod modify;
mod monitoring;
mod operators;
mod packer;
mod parents;
mod partitions;
mod passwords;
pub mod point;
mod prefetch;
mod pushdown;
mod referential_actions;
mod referring;
mod replica;
mod routines;
mod rows;
mod run;
pub mod sample;
mod scan;
mod sequence;
mod set;
mod signals;
pub mod slots;
mod snapshot;
mod sort;
mod spill;
mod stamps;
mod stream;
mod subquery;
mod tables;
mod triggers;
pub mod vectors;
mod versions;
mod waiting;
mod window;
mod write;

pub use access::{may_read, may_read_columns};
pub use acting::Acting;
pub use advisory::{Releases, SessionLock, SessionLocks, is_lock_function};
pub use batches::BATCH_BYTES;
pub use checks::Checks;
pub use chunks::Chunks;
pub use constraint_modes::ConstraintModes;
pub use counts::{ChangesMark, RowChanges};
pub use deferrable::deferrable_prefix;
pub use duplicates::{constraint_names, not_unique, shown, table_names};
pub use foreign_keys::{CheckKind, PendingCheck};
pub use items::index_entries;
pub use large::{LargeReader, chunks_of, load_row, loaded_bytes};
pub use large_objects::{Descriptors, LargeObjects, writes_large_objects};
pub use limits::{Written, check_entry};
pub use locks::exports::ExportedSnapshot;
pub use locks::{
    Candidates, Demand, Handling, HeldLocks, LockedRow, LockedTable, Locking, LockingQuery, Locks,
    MAX_MARKED_ROWS, NEW_PARTITIONS, NeededLocks, Noting, Outlasting, Place, Premises, Reference, SchemaLock,
    TableUse, Tenure, Waiting, blind_insert, has_firm_locks, has_locking_limit, lock_on, lock_timeout,
    locked_sequence, sequence_lock, table_lock, wait_event,
};
pub use measure::key as measure_key;
pub use measure::{Measure, Measures};
pub use meridian_sql_types::memory::Memory;
pub use monitoring::StatisticsSnapshot;
pub use packer::RowPacker;
pub use partitions::{Router, prunes_partitions};
pub use replica::{Replica, RowChange, Tuple};
pub use routines::Routines;
pub use rows::{Entry, add_labels, append_entries, entries, rest_of_key, row_key, row_key_of};
pub use rows::{decode, encode_value, rewritten_row};
pub use sequence::{PendingSequences, SequenceCall, SequenceCalls, SequenceState, Sequences};
pub use signals::{Signal, Signals};
pub use spill::{KeySet, SharedRows, Spool};
pub use spill::{TempFile, TempFiles, TempSpace};
pub use stamps::Stamps;
pub use triggers::TriggerCall;
pub use write::{IndexGaps, NetPass, RecordedTables, Records, Refit, RefitPass, Writer};

pub use meridian_sql_ir::store::{pace, pause};
pub use run::{Definitions, Effects, EngineScope, ExecutionContext, SessionScope, TransactionScope};
pub use stream::{BATCH, Output, Rows, produce};
pub use waiting::{EngineFunctions, WaitingFunction, declare, void, waiting_functions};
