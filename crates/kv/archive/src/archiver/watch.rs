//! Watches that the archive stays usable: its identity, its files, and its history.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use meridian_changes::ReadError;
use meridian_types::Timestamp;
use tokio::time::sleep;

use super::session::{Job, Session};
use super::transactions::reader;
use crate::audit::{Audit, Report};
use crate::error::{Error, Result};
use crate::log::Transactions;
use crate::name::{DIVERGED, Kind};
use crate::objects::Address;

/// The rounds of the audit are ten intervals apart, within these bounds.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// A listing takes one request for so many files. The pause grows with them.
const FILES_PER_LISTING: usize = 1_000;

impl Session {
    fn audit_pause(&self) -> Duration {
        (10 * self.settings.interval).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
    }

    /// Returns when the place no longer holds this archive. Nothing may be written or pruned there.
    pub async fn until_replaced(&self) -> Error {
        loop {
            sleep(self.audit_pause()).await;
            match self.archive.check_identity(self.archive.key.clone()).await {
                Ok(()) | Err(Error::Unavailable(_)) => {}
                Err(error) => return error,
            }
        }
    }

    /// Audits the archive while this archiver writes it.
    pub async fn audit(&self) {
        let (mut audit, mut listings) = (Audit::default(), 1);
        loop {
            sleep(self.audit_pause() * listings).await;
            let round = async {
                // A restore needs the key file, which this session has read only once.
                self.archive
                    .check_identity(self.settings.location().key()?)
                    .await?;
                if !self.archiver.progress.borrow().is_writing {
                    return Ok(Report::default());
                }
                audit.round(&self.archive, self.settings.keep).await
            };
            let round = round.await;
            self.archiver.note(Job::Audit, round.as_ref().err());
            if let Ok(report) = round {
                listings = u32::try_from(1 + report.files / FILES_PER_LISTING).unwrap_or(u32::MAX);
                self.archiver
                    .progress
                    .send_modify(|progress| progress.on_audited(report));
            }
        }
    }

    /// Looks for the last archived transaction in the journal. It is missing if the cluster's disks
    /// were put back to older copies: a restore would then mix two histories. Must run before new
    /// transactions are archived.
    pub async fn compare_history(&self) -> Result<()> {
        let logs = self
            .archive
            .list(&[Kind::Recent, Kind::Log], Timestamp::ZERO)
            .await?;
        let with_transactions = logs.files().iter().filter(|file| file.bytes > 0);
        let Some(file) = with_transactions.max_by_key(|file| file.span.to) else {
            return Ok(());
        };
        let last = match Transactions::new(&self.archive, file.span, vec![file.clone()])
            .collect()
            .await
        {
            Err(error @ Error::Unavailable(_)) => return Err(error),
            // The audit reports a damaged file.
            read => read.ok().and_then(|mut transactions| transactions.pop()),
        };
        let Some(last) = last else { return Ok(()) };
        let mut journal = reader(self, Timestamp(last.commit.0.saturating_sub(1)));
        while journal.position() < last.commit {
            match journal.read().await {
                Ok(batch) if batch.transactions.iter().any(|txn| txn.id == last.id) => return Ok(()),
                Ok(batch) if !batch.has_more && journal.position() < last.commit => {
                    return Err(Error::Unavailable(
                        "the archive is ahead of the journal: check the clocks".to_owned(),
                    ));
                }
                Ok(_) => {}
                Err(ReadError::Trimmed { .. }) => return Ok(()),
                Err(ReadError::Unavailable(why)) => return Err(Error::Unavailable(why)),
            }
        }
        tracing::error!(txn = %last.id, commit = %last.commit, "the archive has a transaction that the cluster lacks");
        let path = format!("{DIVERGED}/{}", last.commit.0);
        self.archive.objects.put(&path, Bytes::new()).await
    }

    /// Whether the archive is a directory in the file system of this node's own files.
    pub fn shares_disk(&self) -> bool {
        use std::os::unix::fs::MetadataExt;
        let config = &self.archiver.config;
        let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
        match Address::parse(&self.settings.url) {
            Ok(Address::Directory(dir)) if config.simulated.is_none() => {
                device(&dir).is_some_and(|own| Some(own) == device(Path::new(&config.files.describe(""))))
            }
            _ => false,
        }
    }
}
