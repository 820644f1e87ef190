//! Lets the transaction of an SQL engine read several snapshots, one after the other (R25).

use std::sync::Arc;

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::{CheckRequest, RefreshRequest};
use meridian_types::{ClusterVersion, Timestamp, Write};
use tokio::sync::OnceCell;

use super::Txn;
use crate::begin::{Snapshot, check_min_start};
use crate::earlier::{add_as_reads, are_few};
use crate::processor::Processor;

/// Names the snapshot of a read from the moment when the read is issued. The first read that runs
/// fixes its timestamp.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotRef {
    /// `None` for the transaction's first snapshot.
    pub(super) later: Option<Arc<OnceCell<Timestamp>>>,
    pub(super) min_start: Timestamp,
}

/// The snapshots of a transaction.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// That of the last read, and so the start of the commit.
    current: SnapshotRef,
    /// A read was issued.
    is_used: bool,
    /// The next read takes a new snapshot, unless it is the first.
    is_outdated: bool,
}

impl Snapshots {
    pub(super) fn new(min_start: Timestamp) -> Self {
        let mut snapshots = Self::default();
        snapshots.current.min_start = min_start;
        snapshots
    }

    pub(super) fn current(&self) -> &SnapshotRef {
        &self.current
    }

    /// Whether there was a refresh.
    pub(super) fn is_refreshed(&self) -> bool {
        self.is_outdated || self.current.later.is_some()
    }

    /// The snapshot for a read that is issued now. `first`: the first one, if it is fixed.
    pub(super) fn for_read(&mut self, first: Option<&Timestamp>) -> SnapshotRef {
        if std::mem::take(&mut self.is_outdated) && self.is_used {
            let last = self.current.later.as_ref().map_or(first, |later| later.get());
            // Snapshots never go back, even if the clock does.
            self.current.min_start = self.current.min_start.max(last.copied().unwrap_or_default());
            self.current.later = Some(Arc::default());
        }
        self.is_used = true;
        self.current.clone()
    }
}

impl Txn {
    /// Lets the next read take a new snapshot.
    pub(crate) fn refresh(&self, processor: &Processor, request: RefreshRequest) -> KvResult<()> {
        let min_start = Timestamp(request.min_start);
        check_min_start(min_start, processor.env.clock.now().latest)?;
        if self.options.snapshot != Snapshot::Present {
            return Err(KvError::invalid(
                "a transaction that reads the past cannot be refreshed",
            ));
        }
        if !request.only_before_reads {
            self.check_is_engine(processor, "refresh", ClusterVersion::LOCKS)?;
        }
        let mut state = self.state.lock();
        self.check(&state)?;
        let snapshots = &mut state.snapshots;
        if !(request.only_before_reads && snapshots.is_used) {
            snapshots.current.min_start = snapshots.current.min_start.max(min_start);
            snapshots.is_outdated |= !request.only_before_reads;
        }
        Ok(())
    }

    /// Lets the commit check keys from earlier snapshots. `carried`: the writes of the commit, if
    /// that follows at once.
    pub(crate) fn check_since(
        &self,
        processor: &Processor,
        requests: impl IntoIterator<Item = CheckRequest> + AsRef<[CheckRequest]>,
        carried: &[Write],
    ) -> KvResult<()> {
        self.check_is_engine(processor, "check", ClusterVersion::LOCKS)?;
        self.change(|state| {
            let knows_writes =
                !carried.is_empty() && state.buffer.is_empty() && carried.is_sorted_by(|a, b| a.key < b.key);
            let start = state.snapshots.current.later.as_deref().unwrap_or(&self.start);
            let is_small = state.reads.bytes() == 0 && state.earlier.is_none() && are_few(requests.as_ref());
            let start = start.get().copied().filter(|_| knows_writes && is_small);
            for request in requests {
                match start.is_some_and(|start| request.since >= start.0) {
                    true => add_as_reads(request, carried, &mut state.reads)?,
                    false => state.earlier.get_or_insert_default().add(request)?,
                }
            }
            state.account(0)
        })
    }

    /// Refuses an operation that needs an SQL engine and a cluster version.
    pub(crate) fn check_is_engine(
        &self,
        processor: &Processor,
        operation: &str,
        version: ClusterVersion,
    ) -> KvResult<()> {
        if !self.options.changes_tables {
            return Err(KvError::invalid(format!(
                "{operation} is for transactions of SQL engines, which begin with changes_tables"
            )));
        }
        processor.check_version(operation, version)
    }
}
