//! What a simulation gives a [`Node`](crate::node::Node) in place of its machine.
//!
//! Such a node has no `data_dir`, so it touches no real file.

use std::sync::Arc;

use meridian_archive::Sizes;
use meridian_archive::objects::Objects;
use meridian_journal::DiskIdentity;
use meridian_journal::files::Files;
use meridian_rpc::FaultPoints;
use meridian_storage::Disks;

/// The disks of a node's roles, its object store and its fault points.
pub struct Simulated {
    /// The range map that it has recorded.
    pub map: Option<meridian_types::RangeMap>,
    /// Where faults are injected into its services.
    pub fault_points: Arc<dyn FaultPoints>,
    /// The identity that the journal's disk must have.
    pub disk: DiskIdentity,
    /// Whether the journal may replace a lost disk.
    pub replaces_lost_disk: bool,
    /// The directory of the journal.
    pub journal: Arc<dyn Files>,
    /// The stores and checkpoints of its replicas.
    pub storage: Arc<dyn Disks>,
    /// The directory of the archiver.
    pub archiver: Arc<dyn Files>,
    /// The object store of the archive.
    pub objects: Arc<dyn Objects>,
    /// How large the files of the archive become.
    pub sizes: Sizes,
}
