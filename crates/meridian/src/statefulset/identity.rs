//! Decides which member a pod is, from the list of members.

use meridian_client::proto::MemberStatus;
use meridian_types::MemberState;

use super::{PORT, Release};

/// What a pod with an empty volume becomes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Newcomer {
    /// A new member with this name.
    Joins(String),
    /// This member, which has lost its volume.
    Replaces(String),
    /// Nothing yet: this member still has the address, and is being decommissioned.
    WaitsFor(String),
}

fn is_removed(member: &MemberStatus) -> bool {
    member.state == MemberState::Removed.name()
}

pub(super) fn was_removed(node: &str, members: &[MemberStatus]) -> bool {
    members
        .iter()
        .any(|member| member.node == node && is_removed(member))
}

pub(super) fn newcomer(release: &Release, pod: &str, members: &[MemberStatus]) -> Newcomer {
    let address = release.address(pod);
    match members
        .iter()
        .find(|member| member.address == address && !is_removed(member))
    {
        Some(member) if member.state == MemberState::Leaving.name() => {
            Newcomer::WaitsFor(member.node.clone())
        }
        Some(member) => Newcomer::Replaces(member.node.clone()),
        None => {
            // The name of a pod has no dot, so no other pod can get these.
            let later = (2..).map(|generation| format!("{pod}.{generation}"));
            let mut names = [pod.to_owned()].into_iter().chain(later);
            let unused = names.find(|name| members.iter().all(|member| member.node != *name));
            Newcomer::Joins(unused.unwrap_or_default())
        }
    }
}

/// The members in pods that the release no longer has. Members elsewhere are none of its business.
pub(super) fn surplus(release: &Release, members: &[MemberStatus]) -> Vec<String> {
    let suffix = format!(".{}:{PORT}", release.domain);
    let is_surplus = |member: &&MemberStatus| {
        let pod = member.address.strip_suffix(&suffix);
        !is_removed(member) && pod.is_some_and(|pod| release.pods.iter().all(|wanted| wanted != pod))
    };
    let surplus = members.iter().filter(is_surplus);
    surplus.map(|member| member.node.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release() -> Release {
        Release {
            pods: vec!["m-0".to_owned(), "m-1".to_owned()],
            domain: "nodes".to_owned(),
            router: "m:7400".to_owned(),
            admin_secret: None,
        }
    }

    fn members() -> Vec<MemberStatus> {
        let member = |(node, address, state): (&str, &str, &str)| MemberStatus {
            node: node.to_owned(),
            address: address.to_owned(),
            state: state.to_owned(),
            ..MemberStatus::default()
        };
        let all = [
            ("m-0", "m-0.nodes:7400", "active"),
            ("m-1", "m-1.nodes:7400", "removed"),
            ("m-1.2", "m-1.nodes:7400", "removed"),
            ("m-2", "m-2.nodes:7400", "removed"),
            ("m-2.2", "m-2.nodes:7400", "joining"),
            ("m-3", "m-3.nodes:7400", "leaving"),
            ("outside", "m-5.other-nodes:7400", "active"),
        ];
        all.map(member).into()
    }

    #[test]
    fn an_empty_volume_never_takes_a_used_name_as_new() {
        let of = |pod| newcomer(&release(), pod, &members());
        assert_eq!(of("m-0"), Newcomer::Replaces("m-0".to_owned()));
        assert_eq!(of("m-1"), Newcomer::Joins("m-1.3".to_owned()));
        assert_eq!(of("m-2"), Newcomer::Replaces("m-2.2".to_owned()));
        assert_eq!(of("m-3"), Newcomer::WaitsFor("m-3".to_owned()));
        assert_eq!(of("m-4"), Newcomer::Joins("m-4".to_owned()));
    }

    #[test]
    fn only_members_in_pods_that_end_are_decommissioned() {
        assert_eq!(surplus(&release(), &members()), ["m-2.2", "m-3"]);
        assert!(was_removed("m-2", &members()));
        assert!(!was_removed("m-3", &members()) && !was_removed("unknown", &members()));
    }
}
