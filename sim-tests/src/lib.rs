//! Deterministic simulation of a whole cluster: the real services and the real client library, in
//! one thread, on a simulated network, simulated disks and clocks with errors. Everything follows
//! from one seed.
//!
//! ```text
//! plan ──> run: steps ──┬─> cluster: nodes, connections, clocks, disks     seams: time and randomness of libc
//!                       ├─> faults: crashes, partitions, clock jumps
//!                       └─> workload: clients ──> history ──> invariants and checker ──> violations
//! ```
//!
//! | module | what it does |
//! |---|---|
//! | `plan` | chooses sizes, settings, clients and faults from the seed |
//! | `run` | runs one simulation, from the start of the cluster to the verdict |
//! | `cluster` | runs nodes on a simulated network, disk and clock |
//! | `faults` | injects faults and repairs them |
//! | `workload`, `history` | run clients, and record what they saw |
//! | `sql` | runs SQL clients, and checks what they see |
//! | `coordination` | runs watches, an election and keys that expire |
//! | `events` | reads the protocol events that services log |
//! | `invariants` | check a run; one file each, headed by its formal statement |
//! | `checker` | checks what clients saw: dependency graphs, replay by timestamps |
//! | `mutation`, `table` | break rules on purpose, and report what catches them |
//! | `live` | runs the same clients and checkers on a real cluster of containers |
//! | `driver`, `regressions` | run many seeds, one process each; list the seeds to keep |
//!
//! Caveat: one simulation per process. tokio numbers its tasks for the whole process, and the
//! numbers decide the order in which the tasks of a crashed node are dropped.
#![forbid(unsafe_code)]

pub mod checker;
pub mod cluster;
pub mod coordination;
pub mod driver;
pub mod events;
pub mod faults;
pub mod history;
pub mod invariants;
pub mod live;
pub mod mutation;
pub mod plan;
pub mod regressions;
pub mod run;
pub mod seams;
pub mod sql;
pub mod table;
pub mod trace;
pub mod workload;
