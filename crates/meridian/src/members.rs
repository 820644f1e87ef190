//! What the members of the cluster mean for one node: it records them for its next start, and stops
//! when they say so.
//!
//! The record lets a node find the others, and know that it was decommissioned, before the journal
//! has a majority. No decision is unsafe without it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_rpc::members::{decode, encode};
use meridian_types::{ClusterId, Member, MemberState, Members, RangeMap};
use tokio::sync::watch;

use crate::config::NodeSection;
use crate::error::Error;
use crate::files::{PRIVATE_FILE, write_as};
use crate::init::create_dir;

const HEADER: &str = "meridian-members 1";

/// The file in which a node records the members.
#[derive(Clone, Debug)]
pub(crate) struct MembersFile {
    path: PathBuf,
    /// The first line. It names the cluster, so that a new one, or a copy, ignores the file.
    header: String,
}

impl MembersFile {
    /// In the node's directory, or else beside its configuration.
    pub(crate) fn of(node: &NodeSection, config: &Path, cluster: ClusterId) -> Self {
        let name = format!("{}.members", node.name);
        Self {
            path: match &node.data_dir {
                Some(dir) => dir.join(name),
                None => config.with_file_name(name),
            },
            header: format!("{HEADER} {cluster}\n"),
        }
    }

    /// The recorded members; none if the file is missing or cannot be used.
    pub(crate) fn read(&self) -> Members {
        let bytes = std::fs::read(&self.path).unwrap_or_default();
        let members = bytes.strip_prefix(self.header.as_bytes()).map(decode);
        members.and_then(Result::ok).unwrap_or_default()
    }

    pub(crate) fn write(&self, members: &Members) {
        let bytes = [self.header.as_bytes(), &encode(members)].concat();
        let dir = self
            .path
            .parent()
            .filter(|dir| !dir.as_os_str().is_empty() && !dir.is_dir());
        let created = dir.map_or(Ok(false), create_dir);
        if let Err(error) = created.and_then(|_| write_as(&self.path, bytes, PRIVATE_FILE)) {
            tracing::warn!(%error, "cannot record the members: give the node a `data_dir` that it may write");
        }
    }

    /// Records each version after `recorded`. Ends with the node, which holds the map's sender.
    pub(crate) async fn follow(self, mut map: watch::Receiver<Arc<RangeMap>>, mut recorded: u64) {
        while map.wait_for(|map| map.members.version > recorded).await.is_ok() {
            let (file, members) = (self.clone(), map.borrow().members.clone());
            recorded = members.version;
            // `write` reports its own failures.
            let _ = tokio::task::spawn_blocking(move || file.write(&members)).await;
        }
    }
}

/// Why a node must not run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Dismissal {
    /// An operator has removed it.
    #[error("it was decommissioned: delete its directory, or let it join again under another name")]
    Decommissioned,
    /// This setting is not what the other nodes rely on.
    #[error(
        "it is a member with other `{0}` than in its configuration: undo the change, or let a new node join"
    )]
    Differs(&'static str),
}

/// Why the node with this configuration must not run, if so.
pub(crate) fn dismissal(members: &Members, configured: &Member) -> Option<Dismissal> {
    let member = members.nodes.get(&configured.name)?;
    match member.state {
        MemberState::Leaving | MemberState::Removed => Some(Dismissal::Decommissioned),
        MemberState::Joining | MemberState::Active => member.difference(configured).map(Dismissal::Differs),
    }
}

/// Refuses to start a node that the members have dismissed.
pub(crate) fn check(members: &Members, configured: &Member) -> Result<(), Error> {
    match dismissal(members, configured) {
        Some(why) => Err(Error::Usage(format!("{} does not start: {why}", configured.name))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::File;

    #[test]
    fn a_node_reads_only_the_members_of_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let file =
            File::parse("[cluster]\n[[node]]\nname = 'q'\naddress = 'h:1'\nroles = ['query']").unwrap();
        let (node, config) = (&file.nodes[0], dir.path().join("cluster.toml"));
        let of = |cluster| MembersFile::of(node, &config, ClusterId(uuid::Uuid::from_u128(cluster)));
        let members = Members {
            version: 2,
            ..Members::configured([node.member()])
        };
        of(1).write(&members);
        let stored = b"meridian-members 1 00000000-0000-0000-0000-000000000001\n\x08\x02\x12\x18\x0a\x01q\
            \x12\x05local\x1a\x03h:1\x22\x05query\x38\x01";
        assert_eq!(std::fs::read(dir.path().join("q.members")).unwrap(), stored);
        assert_eq!((of(1).read(), of(2).read()), (members, Members::default()));
    }
}
