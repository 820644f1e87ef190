//! Checks the file against what `meridian init` has recorded in it: the voters and the cluster
//! version.

use meridian_types::ClusterVersion;

use super::Checker;
use crate::config::Role;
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
    if let Some(Err(what)) = cluster
        .voters
        .as_ref()
        .map(|recorded| voters::compare(recorded, file))
    {
        return checker.cluster_problem(true, &["voters"], what);
    }
    if voters::is_new(file) {
        return;
    }
    for (index, node) in file.nodes.iter().enumerate() {
        if node.has(Role::Journal) && node.disk_id.is_none() && !cluster.unregistered.contains(&node.name) {
            let what = format!(
                "is missing, but the cluster exists already. If {0} is one of its journal nodes, take the file that \
                 `meridian init` wrote last; if its disk is lost, then run `meridian init --replace-lost-disk {0}`. {1}",
                node.name,
                voters::ADVICE
            );
            checker.node_problem(true, index, &["disk_id"], what);
        }
    }
}
