//! Reads and writes in every range, to find unavailable ones even if all nodes report to be ready.
//!
//! A probe is a transaction that reads an unused key and deletes it. That takes all steps of a
//! commit and leaves nothing that a reader could see. If the key has a value after all, or
//! belongs to SQL, the probe only reads it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream;
use meridian_client::proto::{NodeStatus, OwnedRangeStatus};
use meridian_client::{Client, Key, TxnOptions};
use meridian_health::doctor::{Finding, Findings, Severity};
use meridian_health::ranges::{self, META};
use meridian_rpc::convert::range_from_bytes;
use meridian_types::is_table_key;
use meridian_types::limits::OLD_MAX_KEY_BYTES;
use tokio::time::Instant;

use crate::text::escape;

/// How long one probe may take. A takeover after the loss of a node is shorter.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long all probes together may take.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONCURRENT: usize = 64;
/// How many ranges a finding names; it counts the others.
const MAX_NAMED: usize = 5;
const SUFFIX: &[u8] = b"\0meridian-doctor";

/// The result of a probe.
pub enum Probed {
    Available,
    Unreadable(Failed),
    Unwritable(Failed),
    /// There was no time left for it.
    Skipped,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Failed {
    pub range: String,
    pub why: String,
    /// How long the range stays unavailable at least, if the cluster says so.
    pub returns_after: Option<Duration>,
}

/// Probes every range that the adjudicators report.
pub async fn probe(client: &Client, nodes: &[NodeStatus]) -> Vec<Finding> {
    let end = Instant::now() + TOTAL_TIMEOUT;
    // If no adjudicator reports its ranges, probe one key.
    let all = OwnedRangeStatus::default();
    let mut ranges: Vec<_> = ranges::all(nodes).filter(|range| range.stream != META).collect();
    if ranges.is_empty() {
        ranges.push(&all);
    }
    let probes = ranges.into_iter().filter_map(|range| {
        Some((
            shown(range),
            ranges::in_stripe(&unused_key(range)?.0, range, nodes).into(),
        ))
    });
    let probes = probes.map(|(range, key)| probe_one(client, range, key, end));
    let probed: Vec<Probed> = stream::iter(probes)
        .buffer_unordered(MAX_CONCURRENT)
        .collect()
        .await;
    findings(probed)
}

async fn probe_one(client: &Client, range: String, key: Key, end: Instant) -> Probed {
    let deadline = PROBE_TIMEOUT.min(end.saturating_duration_since(Instant::now()));
    if deadline.is_zero() {
        return Probed::Skipped;
    }
    let options = TxnOptions {
        deadline: Some(deadline),
        ..TxnOptions::default()
    };
    let was_read = AtomicBool::new(false);
    let (key, has_read) = (&key, &was_read);
    let tried = client.transact_with(options, |txn| async move {
        let found = txn.get_checked(key.clone()).await?;
        has_read.store(true, Ordering::Relaxed);
        match found {
            None if !is_table_key(key.as_ref()) => txn.delete(key.clone()).await,
            _ => Ok(()),
        }
    });
    match tried.await {
        Ok(()) => Probed::Available,
        Err(error) => {
            let failed = Failed {
                range,
                why: error.to_string(),
                returns_after: error.retry_after().filter(|after| *after > PROBE_TIMEOUT),
            };
            match was_read.load(Ordering::Relaxed) {
                true => Probed::Unwritable(failed),
                false => Probed::Unreadable(failed),
            }
        }
    }
}

/// A key of the range that no program is likely to use. `None` if the range has no keys.
pub fn unused_key(range: &OwnedRangeStatus) -> Option<Key> {
    let keys = range_from_bytes(range.start.clone(), range.end.clone());
    let unused = Key::from([&range.start, SUFFIX].concat());
    let fits = |key: &Key| (1..=OLD_MAX_KEY_BYTES).contains(&key.0.len()) && keys.contains(key.as_ref());
    // If that key is outside the range, use the first key of the range.
    [unused, keys.start.clone()].into_iter().find(fits)
}

fn shown(range: &OwnedRangeStatus) -> String {
    let bound = |key: &[u8], none: &str| match key {
        [] => none.to_owned(),
        key => escape(key),
    };
    match (bound(&range.start, "the first key"), bound(&range.end, "the end")) {
        _ if range.range == 0 => "with all keys".to_owned(),
        (start, end) => format!("{} ({start} to {end})", range.range),
    }
}

pub fn findings(probed: Vec<Probed>) -> Vec<Finding> {
    let (mut unreadable, mut unwritable, mut skipped) = (Vec::new(), Vec::new(), 0_usize);
    for probed in probed {
        match probed {
            Probed::Available => {}
            Probed::Unreadable(failed) => unreadable.push(failed),
            Probed::Unwritable(failed) => unwritable.push(failed),
            Probed::Skipped => skipped += 1,
        }
    }
    let mut found = Findings(Vec::new());
    if let Some((what, returns_after)) = unavailable(unreadable, "read") {
        found.add(
            Severity::Problem,
            "range-unreadable",
            what,
            &advice(returns_after, "a storage node in this region that is up to date"),
        );
    }
    if let Some((what, returns_after)) = unavailable(unwritable, "written") {
        found.add(
            Severity::Problem,
            "range-unwritable",
            what,
            &advice(returns_after, "a majority of the journal nodes"),
        );
    }
    if skipped > 0 {
        found.add(
            Severity::Warning,
            "ranges-not-probed",
            format!("ranges not checked, because the others took too long: {skipped}"),
            "solve the other problems, then run doctor again",
        );
    }
    found.0
}

/// A message with the names of the ranges and the error of the first one, and how long that one
/// stays unavailable.
fn unavailable(mut ranges: Vec<Failed>, how: &str) -> Option<(String, Option<Duration>)> {
    ranges.sort();
    let Failed {
        why, returns_after, ..
    } = ranges.first()?;
    let names: Vec<&str> = ranges
        .iter()
        .take(MAX_NAMED)
        .map(|failed| failed.range.as_str())
        .collect();
    let more = match ranges.len().saturating_sub(MAX_NAMED) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let subject = if ranges.len() == 1 { "range" } else { "ranges" };
    let what = format!("{subject} {}{more} cannot be {how}: {why}", names.join(", "));
    Some((what, *returns_after))
}

fn advice(returns_after: Option<Duration>, needed: &str) -> String {
    match returns_after {
        None => format!(
            "this needs an adjudicator that owns the range and {needed}; first follow the advice for nodes that do not answer or are not ready"
        ),
        Some(after) => format!(
            "follow the message; otherwise the range stays unavailable for {} more minutes. Do not change or replace any disk or directory",
            after.as_secs().div_ceil(60)
        ),
    }
}
