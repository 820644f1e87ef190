//! Checks how strictly TLS is required, and when certificates expire.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_client::proto::NodeStatus;

use super::{Findings, Severity, answering};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long before its expiry a certificate is worth a warning, and when it is a problem.
const EXPIRES_SOON: Duration = Duration::from_secs(30 * DAY.as_secs());
const EXPIRES_NOW: Duration = Duration::from_secs(3 * DAY.as_secs());

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    let with_mode = |mode: &str| -> Vec<&str> {
        let named = answering(nodes).filter(|node| node.tls == mode);
        named.map(|node| node.node.as_str()).collect()
    };
    let optional = with_mode("optional");
    if !optional.is_empty() {
        let mut what = format!(
            "clients without TLS can read and change everything at {}",
            optional.join(", ")
        );
        let off = with_mode("off");
        if !off.is_empty() {
            what.push_str(&format!("; without TLS: {}", off.join(", ")));
        }
        found.add(
            Severity::Warning,
            "tls-optional",
            what,
            "when all nodes and clients use TLS, set mode = \"required\" in [cluster.tls] and restart the nodes one by one",
        );
    }
    authorities(found, nodes);
    for node in answering(nodes) {
        let Some((severity, end)) = near_end(node, node.certificate_expires) else {
            continue;
        };
        let what = format!("the certificate of {} {end}", node.node);
        found.add(
            severity,
            "certificate-expires",
            what,
            &format!(
                "renew it with `meridian cert node {}`, and copy the new files to its machine; it uses them without a restart",
                node.node
            ),
        );
    }
}

/// One finding for all nodes that have the same authority.
fn authorities(found: &mut Findings, nodes: &[NodeStatus]) {
    let mut ending: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for node in answering(nodes) {
        if let Some(end) = near_end(node, node.authority_expires) {
            ending.entry(end).or_default().push(&node.node);
        }
    }
    for ((severity, end), nodes) in ending {
        found.add(
            severity,
            "authority-expires",
            format!("a certificate authority of {} {end}; psql refuses it after its end", nodes.join(", ")),
            "create another with `meridian cert ca --dir NEW`, add NEW/ca.crt to ca.crt on all machines and clients, and \
             renew all certificates with `--dir NEW`",
        );
    }
}

/// How serious an expiry is, and when it comes, if that is soon. `expires`: seconds since 1970, or
/// 0.
fn near_end(node: &NodeStatus, expires: u64) -> Option<(Severity, String)> {
    let left = Duration::from_secs(expires).saturating_sub(Duration::from_nanos(node.clock_latest));
    let severity = match left {
        _ if expires == 0 => return None,
        left if left < EXPIRES_NOW => Severity::Problem,
        left if left < EXPIRES_SOON => Severity::Warning,
        _ => return None,
    };
    let end = match left.is_zero() {
        true => "has expired".to_owned(),
        false => format!("expires in {} days", left.as_secs() / DAY.as_secs()),
    };
    Some((severity, end))
}
