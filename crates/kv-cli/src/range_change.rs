//! `split`, `merge` and `move`: asks for the change, and watches the status until it is complete.

use std::time::Duration;

use meridian_client::proto::{NodeStatus, OwnedRangeStatus, RangeMove};
use meridian_client::{Client, Key, KeyRange, RangeChange};
use meridian_health::ranges::{self, View};
use meridian_health::status::services;
use meridian_rpc::convert::range_from_bytes;
use tokio::time::{Instant, sleep, timeout_at};

use crate::failure::{Code, Failure};
use crate::key_names::TableRow;
use crate::shell::remark;
use crate::text::escape;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The end of a refusal that names a split or merge under way.
const BLOCKED: &str = "has to finish first";

/// Returns the version of the range map that has recorded the change.
pub(crate) async fn complete(client: &Client, change: &RangeChange, limit: Duration) -> Result<u64, Failure> {
    let end = Instant::now() + limit;
    let version = request(client, change, end).await?;
    let watch = async {
        loop {
            // The change is recorded, so a router that fails now is no reason to give up.
            if let Ok(status) = client.cluster_status().await
                && is_complete(client, change, &status.nodes).await?
            {
                return Ok(version);
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout_at(end, watch).await.unwrap_or_else(|_| {
        let what = format!(
            "{} is recorded, but not complete after {} s",
            name(change),
            limit.as_secs_f64()
        );
        Err(Failure::new(Code::Unavailable, what).advise(
            "the cluster continues with it: `ranges` shows the result, `doctor` which nodes are missing",
        ))
    })
}

/// The split or merge at a boundary in a table.
pub(crate) async fn at_row(client: &Client, row: &TableRow, is_split: bool) -> Result<RangeChange, Failure> {
    let key = row.key(client).await?;
    match is_split {
        true => row.check_split(client).await.map(|()| RangeChange::Split(key)),
        false => Ok(RangeChange::Merge(key)),
    }
}

async fn request(client: &Client, change: &RangeChange, end: Instant) -> Result<u64, Failure> {
    let mut has_told = false;
    loop {
        match client.change_ranges(change.clone()).await {
            Err(error) if error.to_string().ends_with(BLOCKED) && Instant::now() < end => {
                if !std::mem::replace(&mut has_told, true) {
                    let why = error.to_string();
                    remark(&format!(
                        "waiting: {}",
                        why.trim_start_matches("invalid request: ")
                    ));
                }
                sleep(POLL_INTERVAL).await;
            }
            result => return Ok(result?),
        }
    }
}

fn name(change: &RangeChange) -> String {
    match change {
        RangeChange::Split(key) => format!("the split at {}", escape(key)),
        RangeChange::Merge(key) => format!("the merge at {}", escape(key)),
        RangeChange::Move(RangeMove { range, node }) => format!("the move of range {range} to {node}"),
        _ => "the change".to_owned(),
    }
}

async fn is_complete(client: &Client, change: &RangeChange, nodes: &[NodeStatus]) -> Result<bool, Failure> {
    let mut views = ranges::best_views(nodes);
    // Stream 0 holds the range map and no keys.
    views.retain(|view| view.range.stream != 0);
    if !is_one_map(&views, nodes) {
        return Ok(false);
    }
    match change {
        RangeChange::Split(key) => Ok(views.iter().any(|view| view.range.start == *key)),
        RangeChange::Merge(key) => Ok(views.iter().all(|view| view.range.start != *key)),
        RangeChange::Move(RangeMove { range, node }) => {
            let Some(view) = views.iter().find(|view| view.range.range == *range) else {
                return Err(
                    Failure::failed(format!("a split or merge has replaced range {range}"))
                        .advise("move the new ranges, which `ranges` shows"),
                );
            };
            Ok(view.node.node == *node
                && (view.range.role == "owner" || stays_unused(client, view.range, nodes).await))
        }
        _ => Ok(true),
    }
}

/// A range gets an owner when it is used, so this reads it. Returns true if the user may not.
async fn stays_unused(client: &Client, range: &OwnedRangeStatus, nodes: &[NodeStatus]) -> bool {
    let key = if range.start.is_empty() {
        Key::from_static(&[0])
    } else {
        Key(range.start.clone())
    };
    client
        .get(ranges::in_stripe(&key.0, range, nodes))
        .await
        .is_err_and(|error| Failure::from(error).code == Code::Failed)
}

/// While adjudicators learn a new map, the ranges that they report leave gaps, or are of two maps.
/// Bounds may overlap in one map too, because a range need not be contiguous.
fn is_one_map(views: &[View<'_>], nodes: &[NodeStatus]) -> bool {
    let keys = |view: &View<'_>| range_from_bytes(view.range.start.clone(), view.range.end.clone());
    let bounds = Vec::from_iter(views.iter().map(keys));
    let reports = |ranges: &[OwnedRangeStatus], view: &View<'_>| {
        ranges.iter().any(|range| range.stream == view.range.stream)
    };
    KeyRange::all().first_outside(bounds.iter().collect()).is_none()
        && services(nodes).any(|(_, service)| views.iter().all(|view| reports(&service.ranges, view)))
}
