//! Measures where the time of one transaction goes.

use std::time::Duration;

pub use meridian_rpc::v1::hop::Kind as HopKind;
pub use meridian_rpc::v1::{Hop, Trace};
use meridian_types::micros;
use tokio::time::Instant;

/// How many calls of one transaction are measured. Together with the server's hops this bounds the
/// size of a [`Trace`].
const MAX_CALLS: usize = 64;

/// The calls of a traced transaction, as its client sees them.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    calls: Vec<Call>,
    left_out: u64,
    server: Option<Trace>,
}

#[derive(Debug)]
struct Call {
    /// The operation's number in the session; 0 for the commit.
    operation: u64,
    began: Instant,
    took: Duration,
}

impl Calls {
    /// Records a call that began then and was answered now.
    pub(crate) fn note(&mut self, operation: u64, began: Instant) {
        if self.calls.len() >= MAX_CALLS {
            self.left_out += 1;
            return;
        }
        self.calls.push(Call {
            operation,
            began,
            took: began.elapsed(),
        });
    }

    /// Records the commit, which began then and was answered now with the server's measurements.
    pub(crate) fn note_commit(&mut self, began: Instant, server: Option<Trace>) {
        // The commit is always recorded, however many calls came before it.
        self.calls.truncate(MAX_CALLS - 1);
        self.note(0, began);
        self.server = server;
    }

    /// All calls, each with the time on the network and the steps of the query processor.
    pub(crate) fn trace(&self) -> Trace {
        let server = self.server.clone().unwrap_or_default();
        let mut operations = operations(server.hops).into_iter().peekable();
        let mut calls: Vec<&Call> = self.calls.iter().collect();
        calls.sort_by_key(|call| (call.operation == 0, call.began));
        let mut hops = Vec::new();
        for call in calls {
            let belongs =
                |operation: &Vec<Hop>| operation.first().is_some_and(|first| call.is_answered_by(first));
            let is_measured = operations.clone().any(|operation| belongs(&operation));
            // Operations that belong to no single call, such as pages of a scan, stand alone.
            while is_measured && let Some(other) = operations.next_if(|next| !belongs(next)) {
                hops.extend(other);
            }
            let inner = operations.next_if(belongs).unwrap_or_default();
            let inside_us = inner.first().map(|server| server.duration_us);
            hops.extend(call_hops(call.took, inside_us, inner));
        }
        hops.extend(operations.flatten());
        Trace {
            hops,
            left_out: server.left_out + self.left_out,
        }
    }
}

impl Call {
    fn is_answered_by(&self, hop: &Hop) -> bool {
        match self.operation {
            0 => hop.kind() == HopKind::Commit,
            number => hop.operation == number,
        }
    }
}

/// The hops of a call that `took` so long: itself, the network, and the server's `inner` ones, for
/// which the server has measured `inside_us`.
fn call_hops(took: Duration, inside_us: Option<u64>, inner: Vec<Hop>) -> Vec<Hop> {
    let hop = |kind: HopKind, depth, duration_us| Hop {
        kind: kind.into(),
        duration_us,
        depth,
        ..Hop::default()
    };
    let took_us = micros(took);
    let mut hops = vec![hop(HopKind::Call, 0, took_us)];
    hops.extend(inside_us.map(|inside_us| hop(HopKind::Network, 1, took_us.saturating_sub(inside_us))));
    hops.extend(inner.into_iter().map(|hop| Hop {
        depth: hop.depth.saturating_add(1),
        ..hop
    }));
    hops
}

/// The trace of an [`Execute`](crate::Execute) that began then and was answered now.
pub(crate) fn of_execute(began: Instant, server: Option<Trace>) -> Option<Trace> {
    let server = server?;
    let measured = server.hops.iter().filter(|hop| hop.depth == 0);
    let inside: u64 = measured.map(|hop| hop.duration_us).fold(0, u64::saturating_add);
    Some(Trace {
        hops: call_hops(began.elapsed(), Some(inside), server.hops),
        left_out: server.left_out,
    })
}

/// Groups the hops: each top-level hop with its parts.
fn operations(hops: Vec<Hop>) -> Vec<Vec<Hop>> {
    let mut operations: Vec<Vec<Hop>> = Vec::new();
    for hop in hops {
        match operations.last_mut() {
            Some(operation) if hop.depth > 0 => operation.push(hop),
            _ => operations.push(vec![hop]),
        }
    }
    operations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hop(kind: HopKind, depth: u32, duration_us: u64, operation: u64) -> Hop {
        Hop {
            kind: kind.into(),
            duration_us,
            depth,
            operation,
            ..Hop::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_call_contains_the_hops_of_its_operation() {
        let mut calls = Calls::default();
        let began = Instant::now();
        tokio::time::sleep(Duration::from_millis(1)).await;
        calls.note(7, began);
        let began = Instant::now();
        tokio::time::sleep(Duration::from_millis(4)).await;
        let hops = vec![
            hop(HopKind::Get, 0, 300, 7),
            hop(HopKind::ScanPage, 0, 50, 0),
            hop(HopKind::Commit, 0, 3_000, 0),
            hop(HopKind::Plan, 1, 10, 0),
        ];
        calls.note_commit(began, Some(Trace { hops, left_out: 2 }));
        let trace = calls.trace();
        let shown: Vec<_> = trace
            .hops
            .iter()
            .map(|hop| (hop.kind(), hop.depth, hop.duration_us))
            .collect();
        assert_eq!(
            shown,
            [
                (HopKind::Call, 0, 1_000),
                (HopKind::Network, 1, 700),
                (HopKind::Get, 1, 300),
                (HopKind::ScanPage, 0, 50),
                (HopKind::Call, 0, 4_000),
                (HopKind::Network, 1, 1_000),
                (HopKind::Commit, 1, 3_000),
                (HopKind::Plan, 2, 10),
            ]
        );
        assert_eq!(trace.left_out, 2);
    }
}
