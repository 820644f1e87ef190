//! What the members of the cluster mean for one node: it records them for its next start, and stops
//! when they say so.
//!
//! The record lets a node find the others, and know that it was decommissioned, before the journal
//! has a majority. From cluster version 8 on it holds the whole range map, because the node's file
//! need not name the ranges, nor any journal node that is left.

use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_rpc::{members, meta};
use meridian_types::{ClusterVersion, Member, MemberState, RangeMap};
use tokio::sync::watch;

use crate::config::{File, NodeSection};
use crate::error::Error;
use crate::files::{PRIVATE_FILE, write_as};
use crate::init::create_dir;

/// The file in which a node records the members.
#[derive(Clone, Debug)]
pub(crate) struct MembersFile {
    path: PathBuf,
    /// The first line before the members alone. It names the cluster, so that a new one, or a copy,
    /// ignores the file.
    members_header: String,
    /// The first line before the whole map. It names the data, since a copy has the same map.
    map_header: String,
    /// Whether the configuration keeps out the programs that cannot read the whole map.
    may_be_partial: bool,
}

impl MembersFile {
    /// In the node's directory, or else beside its configuration.
    pub(crate) fn of(node: &NodeSection, config: &Path, file: &File) -> Self {
        let (name, cluster) = (format!("{}.members", node.name), &file.cluster);
        Self {
            path: match &node.data_dir {
                Some(dir) => dir.join(name),
                None => config.with_file_name(name),
            },
            members_header: format!("meridian-members 1 {}\n", cluster.id.unwrap_or_default()),
            map_header: format!("meridian-members 2 {}\n", cluster.stored_id().unwrap_or_default()),
            may_be_partial: file.may_be_partial(),
        }
    }

    /// The map to start with: that of the configuration if the record is missing or cannot be used.
    pub(crate) fn read(&self, file: &File) -> RangeMap {
        let bytes = match std::fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            read => self.usable(read),
        };
        let bytes = bytes.unwrap_or_default();
        let map = bytes.strip_prefix(self.map_header.as_bytes()).map(meta::decode);
        if let Some(map) = map.and_then(|map| self.usable(map)) {
            return map;
        }
        let members = bytes
            .strip_prefix(self.members_header.as_bytes())
            .map(members::decode);
        RangeMap {
            members: members
                .and_then(|members| self.usable(members))
                .unwrap_or_default(),
            ..file.range_map()
        }
    }

    fn usable<T>(&self, read: Result<T, impl Display>) -> Option<T> {
        let path = self.path.display();
        read.inspect_err(|error| tracing::warn!(%path, %error, "the recorded members cannot be read"))
            .ok()
    }

    /// What to record of a map; `None` while it lists no members.
    fn content(&self, map: &RangeMap) -> Option<Vec<u8>> {
        let members = map.members.stored()?;
        let is_whole = self.may_be_partial || map.cluster_version >= ClusterVersion::ELASTIC;
        Some(match is_whole && map.version > RangeMap::CONFIGURED {
            true => [self.map_header.as_bytes(), &meta::encode(map)].concat(),
            false => [self.members_header.as_bytes(), &members::encode(members)].concat(),
        })
    }

    pub(crate) fn write(&self, map: &RangeMap) {
        let is_new = |bytes: &Vec<u8>| std::fs::read(&self.path).ok().as_ref() != Some(bytes);
        let Some(bytes) = self.content(map).filter(is_new) else {
            return;
        };
        let dir = self
            .path
            .parent()
            .filter(|dir| !dir.as_os_str().is_empty() && !dir.is_dir());
        let created = dir.map_or(Ok(false), create_dir);
        if let Err(error) = created.and_then(|_| write_as(&self.path, bytes, PRIVATE_FILE)) {
            tracing::warn!(%error, "cannot record the members: give the node a `data_dir` that it may write");
        }
    }

    /// Records the map whenever it changes. Ends with the node, which holds the map's sender.
    pub(crate) async fn follow(self, mut map: watch::Receiver<Arc<RangeMap>>) {
        map.mark_changed();
        while map.changed().await.is_ok() {
            let (file, newest) = (self.clone(), map.borrow_and_update().clone());
            if newest.members.stored().is_some() {
                // `write` reports its own failures.
                let _ = tokio::task::spawn_blocking(move || file.write(&newest)).await;
            }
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
pub(crate) fn dismissal(map: &RangeMap, configured: &Member) -> Option<Dismissal> {
    let member = map.members.nodes.get(&configured.name)?;
    match member.state {
        MemberState::Removed => Some(Dismissal::Decommissioned),
        MemberState::Leaving if map.duty_of(&member.name).is_none() => Some(Dismissal::Decommissioned),
        MemberState::Joining | MemberState::Active | MemberState::Leaving => {
            member.difference(configured).map(Dismissal::Differs)
        }
    }
}

/// Refuses to start a node that the members have dismissed.
pub(crate) fn check(map: &RangeMap, configured: &Member) -> Result<(), Error> {
    match dismissal(map, configured) {
        Some(why) => Err(Error::Usage(format!("{} does not start: {why}", configured.name))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Members;

    use super::*;

    fn file(cluster: u8, lines: &str) -> File {
        let node = "[[node]]\nname = 'q'\naddress = 'h:1'\nroles = ['query']";
        let id = format!("id = '00000000-0000-0000-0000-00000000000{cluster}'");
        File::parse(&format!("[cluster]\n{id}\n{lines}\n{node}")).unwrap()
    }

    const MEMBERS: &[u8] = b"\x08\x02\x12\x18\x0a\x01q\x12\x05local\x1a\x03h:1\x22\x05query\x38\x01";

    fn map(cluster_version: ClusterVersion) -> RangeMap {
        RangeMap {
            version: 3,
            cluster_version,
            members: Members {
                version: 2,
                ..Members::configured([file(1, "").nodes[0].member()])
            },
            ..RangeMap::single(vec!["a".into()])
        }
    }

    #[test]
    fn a_node_reads_only_the_members_of_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let of = |file: &File| MembersFile::of(&file.nodes[0], &dir.path().join("cluster.toml"), file);
        let read = |file: File| of(&file).read(&file);
        let map = map(ClusterVersion::STORED_MEMBERS);
        of(&file(1, "")).write(&map);
        let stored = [
            b"meridian-members 1 00000000-0000-0000-0000-000000000001\n",
            MEMBERS,
        ]
        .concat();
        assert_eq!(std::fs::read(dir.path().join("q.members")).unwrap(), stored);
        assert_eq!(read(file(1, "")).members, map.members);
        assert_eq!(read(file(2, "")).members, Members::default());
    }

    #[test]
    fn from_version_8_on_a_node_and_its_copy_start_with_the_whole_map() {
        let dir = tempfile::tempdir().unwrap();
        let of = |file: &File| MembersFile::of(&file.nodes[0], &dir.path().join("cluster.toml"), file);
        let read = |file: File| of(&file).read(&file);
        let map = map(ClusterVersion::ELASTIC);
        of(&file(1, "")).write(&map);
        let head: &[u8] = b"meridian-members 2 00000000-0000-0000-0000-000000000001\n\
            \0\x08\x03\x12\x07\x08\x01\x10\x01\x2a\x01a\x3a\x01\x01\x50\x08\xa2\x01\x1c";
        assert_eq!(
            std::fs::read(dir.path().join("q.members")).unwrap(),
            [head, MEMBERS].concat()
        );
        assert_eq!(read(file(1, "")), map);
        assert_eq!(
            read(file(2, "data_id = '00000000-0000-0000-0000-000000000001'")),
            map
        );
        assert_eq!(read(file(2, "")).version, RangeMap::CONFIGURED);
    }
}
