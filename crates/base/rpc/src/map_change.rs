//! Asks the owner of the meta stream for a change of the range map.

use std::collections::VecDeque;
use std::time::Duration;

use meridian_types::{ChangeRefused, NodeName, RangeMap};

use crate::Network;
use crate::internal::ChangeRequest;
use crate::internal::meta_client::MetaClient;
use crate::timeout::answer_within;

/// How long one node may take to answer a change: the meta stream may need a takeover first.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks one adjudicator after another until the change is made. Otherwise returns the last refusal,
/// or `None` if no owner of the meta stream has answered.
pub async fn request(
    network: &Network,
    map: &RangeMap,
    request: ChangeRequest,
) -> Option<Result<(), ChangeRefused>> {
    let mut refusal = None;
    let mut known: Vec<NodeName> = map.adjudicators().into_iter().cloned().collect();
    let mut open = VecDeque::from(known.clone());
    while let Some(node) = open.pop_front() {
        let mut client = MetaClient::new(network.transport(&node));
        let Some(answer) = answer_within(CHANGE_TIMEOUT, &node, client.change(request.clone())).await else {
            continue;
        };
        let owner = NodeName(answer.owner);
        if answer.version > 0 {
            return Some(Ok(()));
        } else if !answer.refused.is_empty() {
            refusal = Some(ChangeRefused(answer.refused));
        } else if !owner.0.is_empty() && !known.contains(&owner) {
            // A node that is joining or leaving is not in the map, but may own the meta stream.
            known.push(owner.clone());
            open.push_front(owner);
        }
    }
    refusal.map(Err)
}
