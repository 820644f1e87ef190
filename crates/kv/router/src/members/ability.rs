//! Tells from the status of a node whether it can be relied on (R31). No I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use meridian_rpc::convert::range_from_bytes;
use meridian_rpc::figure;
use meridian_rpc::lost_commits;
use meridian_rpc::v1::{NodeStatus, ServiceStatus};
use meridian_types::{Member, Members, NodeName, Role, StreamId};

const READY: &str = "ready";

fn service(status: &NodeStatus, role: Role) -> Option<&ServiceStatus> {
    status.services.iter().find(|service| service.role == role.name())
}

/// Whether a joining node can get work in all of its roles.
pub(super) fn is_ready(status: &NodeStatus, member: &Member) -> bool {
    let is_ready = |role: &Role| match (role, service(status, *role)) {
        // Without an archive, an archiver has no status.
        (Role::Archive, _) => true,
        (_, None) => false,
        // The first query processor of a region gets no calls before its node is active.
        (Role::Router | Role::Sql, Some(_)) if member.has(Role::Query) => true,
        // It trims by the members in its own log (R30).
        (Role::Journal, Some(journal)) => {
            let mut streams = journal.streams.iter();
            journal.state == READY
                && streams.any(|stream| stream.stream == StreamId::META.0 && stream.committed_lsn > 0)
        }
        (_, Some(service)) => service.state == READY,
    };
    status.unreachable.is_empty() && status.node == member.name.0 && member.roles.iter().all(is_ready)
}

/// Whether an archiver lacks the newest settings of an archive that is being written. The journal
/// nodes know those of an archiver that has died.
fn lacks_archive(nodes: &[NodeStatus], archiver: &NodeStatus) -> bool {
    let has_archive = |status: &NodeStatus| service(status, Role::Archive).is_some();
    let mut journals = nodes.iter().filter_map(|status| service(status, Role::Journal));
    let is_behind = journals.any(|journal| {
        journal
            .figures
            .keys()
            .any(|name| name.starts_with(figure::ARCHIVE_KNOWN_TO))
            && !journal
                .figures
                .contains_key(&format!("{}{}", figure::ARCHIVE_KNOWN_TO, archiver.node))
    });
    is_behind || (!has_archive(archiver) && nodes.iter().any(has_archive))
}

/// Says why a member cannot take over the work of another one in this role.
pub(super) fn check(nodes: &[NodeStatus], member: &Member, role: Role) -> Result<(), String> {
    let mut answered = nodes.iter().filter(|status| status.unreachable.is_empty());
    let Some(status) = answered.find(|status| status.node == member.name.0) else {
        return Err("does not answer".to_owned());
    };
    match (role, service(status, role)) {
        (Role::Archive, _) if lacks_archive(nodes, status) => Err(
            "does not have the settings of the archive (if no running node has them, repeat `kv-cli archive start`)"
                .to_owned(),
        ),
        (Role::Archive, _) => Ok(()),
        (_, None) => Err(format!("does not run the role {role}")),
        (_, Some(service)) if service.state != READY => Err(format!("is not ready ({})", service.state)),
        (Role::Storage, Some(service)) if service.figures.get(figure::RECOVERABLE) != Some(&1) => Err(
            "could not rebuild its store yet (it needs a recent checkpoint that the journal continues from)"
                .to_owned(),
        ),
        _ => Ok(()),
    }
}

/// Refuses to remove a node that may have the only copy of commits (R40), because the directory of
/// a removed node gets deleted.
pub(super) fn check_holds_no_lost_commits(nodes: &[NodeStatus], node: &NodeName) -> Result<(), String> {
    let alarm = format!("{}{node}", lost_commits::FIGURE_PREFIX);
    let mut journals = nodes.iter().filter_map(|status| service(status, Role::Journal));
    if journals.any(|journal| journal.figures.contains_key(&alarm)) {
        return Err(format!(
            "{node} holds commits that the cluster has lost. On its machine, save the output of `kv-cli lost-commits \
             export DATA_DIR`. Then run `kv-cli lost-commits dismiss {node}`"
        ));
    }
    let own = nodes.iter().find(|status| status.node == node.0);
    let kept = own.and_then(|status| {
        service(status, Role::Storage)?
            .figures
            .get(figure::KEPT_CHECKPOINTS)
    });
    if kept > Some(&0) {
        return Err(format!(
            "{node} may have the only copy of commits that the cluster has lost: first move the files `*kept-*` out \
             of its data directory"
        ));
    }
    Ok(())
}

/// Refuses to store addresses that the first node of another machine could not call.
pub(super) fn check_reachable(members: &Members, new: &Member) -> Result<(), String> {
    let is_loopback = |node: &Member| {
        let host = node.address.rsplit_once(':').map_or("", |(host, _)| host);
        let host = host.trim_matches(['[', ']']);
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    };
    match members
        .present()
        .find(|node| is_loopback(node) != is_loopback(new))
    {
        Some(other) if is_loopback(other) => Err(format!(
            "{} cannot join: other machines cannot reach {} at {}. Give it another `address` in its file, and restart it",
            new.name, other.name, other.address
        )),
        _ => Ok(()),
    }
}

/// Refuses to store configured members whose storage nodes are not those that the journal nodes
/// count, apart from `changing`. One that is left out would be removed without a check. Also
/// refuses those that a running node differs from: it would stop as soon as they are stored.
pub(crate) fn check_configured(
    nodes: &[NodeStatus],
    members: &Members,
    changing: &NodeName,
) -> Result<(), String> {
    // The router may only not have learnt the stored ones yet.
    if nodes.iter().any(|status| status.members_version > 0) {
        return Ok(());
    }
    let storage = members
        .serving(Role::Storage)
        .map(|member| member.name.0.as_str());
    let configured: BTreeSet<&str> = storage.collect();
    let journals = members.with_role(Role::Journal);
    for status in nodes {
        if !status.voters.is_empty() && !status.voters.iter().eq(journals.iter().map(|node| &node.0)) {
            return Err(format!(
                "this router is not configured with the journal nodes that the cluster was created with ({}): restart it with a file that has them",
                status.voters.join(", ")
            ));
        }
        let member = members.nodes.get(&NodeName::from(status.node.as_str()));
        let other = member.filter(|member| member.name != *changing);
        if let Some(what) = other.and_then(|member| difference(status, member)) {
            return Err(format!(
                "{} runs with other `{what}` than this router is configured with: restart both with the same file first",
                status.node
            ));
        }
        let Some(journal) = service(status, Role::Journal) else {
            continue;
        };
        let counted = journal
            .figures
            .keys()
            .filter_map(|name| name.strip_prefix("keeps_for_"));
        let counted: BTreeSet<&str> = counted.collect();
        if let Some(other) = counted
            .symmetric_difference(&configured)
            .find(|name| **name != changing.0)
        {
            return Err(format!(
                "only one of this router and {} is configured with the storage node {other}: restart both with the same file first",
                status.node
            ));
        }
    }
    Ok(())
}

/// [`Member::difference`], as far as the status shows the node's configuration.
fn difference(status: &NodeStatus, member: &Member) -> Option<&'static str> {
    if !status.unreachable.is_empty() {
        return None;
    }
    // An archiver has a status only with an archive, and then also on storage nodes.
    let has = |role: &Role| match role {
        Role::Archive => member.has(*role),
        _ => service(status, *role).is_some(),
    };
    let keys = status.storage_keys.clone();
    member.difference(&Member {
        keys: keys.map_or_else(
            || member.keys.clone(),
            |keys| range_from_bytes(keys.start, keys.end),
        ),
        region: status.region.clone(),
        roles: Role::ALL.into_iter().filter(has).collect(),
        ..member.clone()
    })
}

#[cfg(test)]
mod tests {
    use meridian_types::{KeyRange, MemberState};

    use super::*;

    fn member() -> Member {
        Member {
            name: "s".into(),
            region: String::new(),
            address: String::new(),
            roles: [Role::Storage].into(),
            keys: KeyRange::all(),
            disk: None,
            state: MemberState::Active,
        }
    }

    #[test]
    fn configured_members_are_stored_only_if_the_journal_counts_their_storage_nodes() {
        let is_stored = |counted: &[&str]| {
            let journal = NodeStatus {
                services: vec![ServiceStatus {
                    role: "journal".to_owned(),
                    figures: counted
                        .iter()
                        .map(|node| (format!("keeps_for_{node}"), 1))
                        .collect(),
                    ..ServiceStatus::default()
                }],
                ..NodeStatus::default()
            };
            check_configured(&[journal], &Members::configured([member()]), &"new".into()).is_ok()
        };
        assert!(is_stored(&["s"]) && is_stored(&["s", "new"]));
        assert!(!is_stored(&["s", "t"]) && !is_stored(&["new"]));
    }

    #[test]
    fn configured_members_are_stored_only_if_no_running_node_differs_from_them() {
        let refusal = |region: &str, roles: &[&str], changing: &str| {
            let services = roles.iter().map(|role| ServiceStatus {
                role: (*role).to_owned(),
                ..ServiceStatus::default()
            });
            let status = NodeStatus {
                node: "s".to_owned(),
                region: region.to_owned(),
                services: services.collect(),
                ..NodeStatus::default()
            };
            let checked = check_configured(&[status], &Members::configured([member()]), &changing.into());
            checked.err().unwrap_or_default()
        };
        assert_eq!(
            refusal("", &["storage", "archive", "router", "verify"], "new"),
            ""
        );
        assert_eq!(refusal("", &["query"], "s"), "");
        assert!(refusal("", &["storage", "query"], "new").contains("`roles`"));
        assert!(refusal("", &[], "new").contains("`roles`"));
        assert!(refusal("north", &["storage"], "new").contains("`region`"));

        let half = NodeStatus {
            node: "s".to_owned(),
            services: vec![ServiceStatus {
                role: "storage".to_owned(),
                ..ServiceStatus::default()
            }],
            storage_keys: Some(meridian_rpc::v1::StorageKeys {
                start: "m".into(),
                end: "".into(),
            }),
            ..NodeStatus::default()
        };
        assert_eq!(difference(&half, &member()), Some("storage_keys"));
    }

    #[test]
    fn a_loopback_address_is_not_stored_for_a_node_of_another_machine() {
        let at = |address: &str| Member {
            address: address.to_owned(),
            ..member()
        };
        let may_join = |first, new| check_reachable(&Members::configured([at(first)]), &at(new)).is_ok();
        assert!(may_join("127.0.0.1:1", "[::1]:2") && may_join("a:1", "b:1"));
        assert!(!may_join("localhost:1", "b:1"));
    }

    #[test]
    fn the_journal_remembers_an_archive_whose_only_archiver_is_dead() {
        let may_succeed = |knowing: &[&str]| {
            let figures = knowing.iter().map(|node| (format!("archive_known_to_{node}"), 1));
            let successor = NodeStatus {
                node: "s".to_owned(),
                services: vec![ServiceStatus {
                    role: "journal".to_owned(),
                    figures: figures.collect(),
                    ..ServiceStatus::default()
                }],
                ..NodeStatus::default()
            };
            check(&[successor], &member(), Role::Archive).is_ok()
        };
        assert!(may_succeed(&[]) && may_succeed(&["dead", "s"]));
        assert!(!may_succeed(&["dead"]));
    }

    #[test]
    fn a_successor_of_a_storage_node_is_ready_recoverable_and_knows_the_archive() {
        let member = member();
        let status = |node: &str, role: &str, state: &str, recoverable: u64| NodeStatus {
            node: node.to_owned(),
            services: vec![ServiceStatus {
                role: role.to_owned(),
                state: state.to_owned(),
                figures: [("recoverable".to_owned(), recoverable)].into(),
                ..ServiceStatus::default()
            }],
            ..NodeStatus::default()
        };
        let able = status("s", "storage", READY, 1);
        assert_eq!(check(std::slice::from_ref(&able), &member, Role::Storage), Ok(()));
        assert_eq!(check(std::slice::from_ref(&able), &member, Role::Archive), Ok(()));
        assert!(check(&[able, status("t", "archive", READY, 0)], &member, Role::Archive).is_err());
        for (other, reason) in [
            (status("t", "storage", READY, 1), "does not answer"),
            (status("s", "query", READY, 1), "does not run"),
            (status("s", "storage", "filling", 1), "is not ready (filling)"),
            (status("s", "storage", READY, 0), "could not rebuild"),
        ] {
            let said = check(&[other], &member, Role::Storage).unwrap_err();
            assert!(said.starts_with(reason), "{said}");
        }
    }
}
