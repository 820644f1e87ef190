//! The executor's tests. Modules that need little else of it are included with their unit tests.
#![allow(dead_code, reason = "the callers of these modules are in the library")]

#[path = "../../../executor/src/claims.rs"]
mod claims;
#[path = "../../../executor/src/sequence/demand.rs"]
mod demand;
#[path = "../../../executor/src/locks/enforced.rs"]
mod enforced;
#[path = "../../../executor/src/locks/held/memory.rs"]
mod memory;
#[path = "../../../executor/src/scan/inverted/merge.rs"]
mod merge;
#[path = "../../../executor/src/exclusion/overlap.rs"]
mod overlap;
mod sample;
mod slots;
#[path = "../../../executor/src/locks/unlocked.rs"]
mod unlocked;
#[path = "../../../executor/src/access/wanted.rs"]
mod wanted;
#[path = "../../../executor/src/locks/written_in.rs"]
mod written_in;

// `claims` imports `super::rows::Entry`.
use meridian_sql_executor as rows;
