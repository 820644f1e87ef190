//! Prints the messages of a part of a scenario.

use std::time::Duration;

use crate::cluster::Role;
use crate::cluster::traffic::Sent;

/// Calls with a smaller share of both the messages and the bytes are only in the sum.
const LEAST_SHARE: f64 = 0.005;

/// What happened in some time.
pub(super) struct Window {
    pub sent: Sent,
    pub commits: u64,
    pub time: Duration,
}

impl Window {
    /// Prints the cost of one of `count` things, without what `usual` sends in the same time. The
    /// figures of nodes are per second, and include everything.
    pub fn print(&self, title: &str, count: u64, usual: Option<&Self>) {
        let seconds = self.time.as_secs_f64();
        let calls = self.sent.calls.iter().map(|(call, volume)| {
            let times = usual.map_or(0.0, |usual| seconds / usual.time.as_secs_f64());
            let usual = usual.and_then(|usual| usual.sent.calls.get(call));
            let usual = usual.copied().unwrap_or_default();
            let each =
                |all: u64, usual: u64| (all as f64 - usual as f64 * times).max(0.0) / count.max(1) as f64;
            (
                &**call,
                each(volume.messages, usual.messages),
                each(volume.bytes, usual.bytes),
            )
        });
        let mut calls: Vec<(&str, f64, f64)> = calls.collect();
        calls.sort_by(|one, other| other.1.total_cmp(&one.1));
        let messages: f64 = calls.iter().map(|call| call.1).sum();
        let bytes: f64 = calls.iter().map(|call| call.2).sum();
        calls.retain(|call| call.1 > messages * LEAST_SHARE || call.2 > bytes * LEAST_SHARE);
        println!("\n{title} ({seconds:.1} s, {} commits)", self.commits);
        println!("  {:<40}{:>12}{:>14}", "call", "messages", "bytes");
        for (call, messages, bytes) in calls.into_iter().chain([("all", messages, bytes)]) {
            println!("  {call:<40}{messages:>12.1}{bytes:>14.0}");
        }
        for role in Role::ALL {
            let nodes = self
                .sent
                .nodes
                .iter()
                .filter(|(node, _)| node.starts_with(role.name()));
            if let Some((node, volume)) = nodes.max_by_key(|(_, volume)| volume.messages) {
                let (messages, bytes) = (volume.messages as f64 / seconds, volume.bytes as f64 / seconds);
                let name = format!("busiest, per second: {node}");
                println!("  {name:<40}{messages:>12.0}{bytes:>14.0}");
            }
        }
    }
}
