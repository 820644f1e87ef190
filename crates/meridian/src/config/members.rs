//! What a configuration says about the members, once nodes can join and leave.
//!
//! The *founders* are the journal nodes that the cluster was created with. They identify it for
//! ever, also when all of them are gone.

use meridian_types::{ClusterVersion, Member, Members, NodeName};

use super::{ClockSource, File, KeysSection, NodeSection, Role, ServiceSettings};

impl File {
    /// The journal nodes that the cluster was, or will be, created with; sorted.
    pub fn founders(&self) -> Vec<NodeName> {
        // Without an id, `voters` is left over from another cluster.
        let Some(voters) = self.cluster.id.and(self.cluster.voters.as_ref()) else {
            return self.with_role(Role::Journal);
        };
        let mut founders: Vec<NodeName> = voters.iter().cloned().map(NodeName).collect();
        founders.sort();
        founders
    }

    /// The founders, in the order of [`Self::nearest`].
    pub(crate) fn nearest_founders(&self, node: &NodeSection) -> Vec<NodeName> {
        let (nearest, mut founders) = (self.nearest(Role::Journal, node), self.founders());
        let index = |name: &NodeName| nearest.iter().position(|other| other == name);
        founders.sort_by_cached_key(|name| index(name).unwrap_or(usize::MAX));
        founders
    }

    /// Whether the node has the role journal, and is no founder: it has to join.
    pub(crate) fn is_later_journal(&self, node: &NodeSection) -> bool {
        node.has(Role::Journal) && !self.founders().contains(&node.node_name())
    }

    /// Whether every founder has a section.
    pub(crate) fn has_all_founders(&self) -> bool {
        let journals = self.with_role(Role::Journal);
        self.founders().iter().all(|founder| journals.contains(founder))
    }

    /// Whether the cluster exists, in a version in which a node can learn it from the others.
    pub(crate) fn may_be_partial(&self) -> bool {
        self.cluster.id.is_some() && self.cluster.version >= Some(ClusterVersion::ELASTIC.0)
    }

    /// Whether it is not the file that the cluster was created with, but one for a node that joins.
    pub(crate) fn is_partial(&self) -> bool {
        self.may_be_partial() && self.founders() != self.with_role(Role::Journal)
    }

    /// The file as it would be if it listed these members, and `own`. Without stored members, it
    /// only loses the journal nodes that have not joined yet.
    pub(crate) fn with_members(&self, members: &Members, own: &str) -> Self {
        let mut file = self.clone();
        let Some(members) = members.stored() else {
            if self.has_all_founders() {
                file.nodes
                    .retain(|node| node.name == own || !self.is_later_journal(node));
            }
            return file;
        };
        // A file without this line names the founders by their sections.
        file.cluster.voters = Some(self.founders().into_iter().map(|name| name.0).collect());
        file.nodes.retain(|node| node.name == own);
        for member in members.present().filter(|member| member.name.0 != own) {
            let mut section = section_of(member);
            if let Ok(configured) = self.node(&section.name) {
                section.address.clone_from(&configured.address);
            }
            file.nodes.push(section);
        }
        // The router shows the nodes in this order.
        let index = |node: &NodeSection| self.nodes.iter().position(|other| other.name == node.name);
        file.nodes
            .sort_by_cached_key(|node| index(node).unwrap_or(usize::MAX));
        file
    }
}

/// What other nodes have to know of a member.
fn section_of(member: &Member) -> NodeSection {
    NodeSection {
        name: member.name.0.clone(),
        region: member.region.clone(),
        address: member.address.clone(),
        metrics: None,
        postgres: None,
        console: None,
        console_hosts: Vec::new(),
        roles: member.roles.iter().copied().collect(),
        data_dir: None,
        disk_id: None,
        storage_keys: KeysSection {
            from: member.keys.start.to_string(),
            to: member.keys.end.clone().unwrap_or_default().to_string(),
        },
        clock: ClockSource::default(),
        settings: ServiceSettings::default(),
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::{Key, KeyRange, MemberState};

    use super::*;

    fn file(nodes: &[&str]) -> File {
        let section =
            |name| format!("[[node]]\nname = '{name}'\naddress = '{name}:1'\nroles = ['journal']\n");
        let head = "[cluster]\nid = '00000000-0000-0000-0000-000000000001'\nversion = 8\nvoters = ['a']\n";
        File::parse(
            &nodes
                .iter()
                .map(section)
                .fold(head.to_owned(), |text, node| text + &node),
        )
        .unwrap()
    }

    fn addresses(file: &File) -> Vec<&str> {
        file.nodes.iter().map(|node| node.address.as_str()).collect()
    }

    #[test]
    fn a_journal_node_counts_only_once_it_has_joined() {
        let both = file(&["a", "b"]);
        assert!(both.is_partial() && !file(&["a"]).is_partial());
        assert_eq!(addresses(&both.with_members(&Members::default(), "a")), ["a:1"]);
    }

    #[test]
    fn the_members_fill_in_a_file_which_overrides_their_addresses() {
        let mut members = Members::configured(file(&["a", "b", "c", "d"]).nodes.iter().map(|node| Member {
            address: format!("{}:2", node.name),
            keys: KeyRange::new(Key::from(&b"\xff\\"[..]), Key::from(&b"\xff\xff"[..])),
            ..node.member()
        }));
        members.version = 1;
        members.nodes.get_mut(&"a".into()).unwrap().state = MemberState::Removed;
        let filled = file(&["d", "a", "b"]).with_members(&members, "d");
        assert_eq!(addresses(&filled), ["d:1", "b:1", "c:2"]);
        assert_eq!(filled.nodes[2].member(), members.nodes[&"c".into()]);
        let mut older = file(&["a"]);
        older.cluster.voters = None;
        assert_eq!(older.with_members(&members, "q").founders(), ["a".into()]);
        assert_eq!(filled.nearest_founders(&filled.nodes[0]), ["a".into()]);
    }
}
