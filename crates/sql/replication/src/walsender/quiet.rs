//! Tells a sender when it can stop watching the changes, which keeps all ranges awake.
//!
//! Invariant: every commit is in the snapshot that the sender has passed, or ends its wait.

use meridian_sql_executor::slots::present;
use meridian_sql_ir::store::Store;
use meridian_sql_jobs::Commits;

/// Follows the commits of the cluster for one sender.
pub(super) struct Quiet {
    commits: Commits,
    /// A snapshot that has all commits, except those of which `commits` has yet to tell.
    snapshot: Option<u64>,
}

impl Quiet {
    pub(super) fn new(commits: Commits) -> Self {
        Self {
            commits,
            snapshot: None,
        }
    }

    /// Whether the cluster is idle, and all its commits are before this timestamp.
    pub(super) async fn is_reached(&mut self, store: &dyn Store, at: u64) -> bool {
        if self.commits.take() {
            self.snapshot = None;
        } else if self.snapshot.is_none() {
            match present(store).await {
                Ok((txn, snapshot)) => {
                    txn.rollback().await;
                    self.snapshot = Some(snapshot);
                }
                Err(error) => tracing::debug!(%error, "a sender cannot tell whether it has read all"),
            }
        }
        self.snapshot.is_some_and(|snapshot| snapshot < at)
    }

    /// Waits until there may be a further commit.
    pub(super) async fn wait_for_end(&mut self) {
        self.snapshot = None;
        self.commits.wait().await;
    }
}
