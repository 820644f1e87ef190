//! Includes the modules of the engine that need little else of it, with their unit tests.
//! They rely on the name of this module, and on `crate::syntax`.
#![allow(dead_code, reason = "the callers of these modules are in the library")]

#[path = "../../src/engine/statistics/cache.rs"]
mod cache;
#[path = "../../src/engine/statistics/distribution.rs"]
mod distribution;
#[path = "../../src/engine/plans/eviction.rs"]
mod eviction;
#[path = "../../src/engine/cursor/position.rs"]
mod position;
#[path = "../../src/engine/notifications/queue.rs"]
mod queue;
#[path = "../../src/engine/statistics/record.rs"]
mod record;
#[path = "../../src/engine/tracking/recorder.rs"]
mod recorder;
#[path = "../../src/engine/statistics/size_cache.rs"]
mod size_cache;
#[path = "../../src/engine/point_query/snapshot.rs"]
mod snapshot;
#[path = "../../src/engine/notifications/staged.rs"]
mod staged;
#[path = "../../src/engine/contention_stats/timeline.rs"]
mod timeline;
