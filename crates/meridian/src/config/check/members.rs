//! Checks the file against what `meridian init` has recorded in it: the voters and the cluster
//! version.

use meridian_types::ClusterVersion;

use super::Checker;
use crate::{cluster_version, voters};

pub(super) fn check(checker: &mut Checker<'_>) {
    let (file, cluster) = (checker.file, &checker.file.cluster);
    // Without an id, the rest is left over from another cluster, and `init` replaces it.
    if cluster.id.is_none() {
        return;
    }
    if let Err(what) = cluster_version::check(ClusterVersion::from_wire(cluster.version.unwrap_or_default()))
    {
        checker.cluster_problem(true, &["version"], what);
    }
    if let Some(what) = voters::difference(file).filter(|_| !file.may_be_partial()) {
        return checker.cluster_problem(true, &["voters"], what);
    }
    // Older programs needed only a node's own disk id, so its copy of the file may lack the others.
    for (index, node) in voters::without_disk(file) {
        checker.node_problem(false, index, &["disk_id"], voters::missing_disk(node));
    }
}
