//! Copies new transactions from the journal to the archive.
//!
//! Each round continues from the end that a listing shows. So an archiver is stateless, and a write
//! with an unknown result needs no care.

use meridian_changes::{CommitReader, ReadError};
use meridian_types::Timestamp;
use tokio::time::Instant;

use super::session::Session;
use super::turn::Turn;
use crate::error::{Error, Result};
use crate::log::weight;
use crate::name::{Kind, Span};

pub(super) struct TransactionCopier<'a> {
    session: &'a Session,
    turn: Turn,
    reader: CommitReader,
}

pub(super) fn reader(session: &Session, position: Timestamp) -> CommitReader {
    let archiver = &session.archiver;
    CommitReader::new(
        archiver.env.clone(),
        archiver.owners.clone(),
        archiver.config.journals.clone(),
        position,
    )
}

impl<'a> TransactionCopier<'a> {
    pub fn new(session: &'a Session) -> Self {
        let turn = Turn::new(session.archiver.env.node.0.clone(), session.settings.interval);
        Self {
            session,
            turn,
            reader: reader(session, Timestamp::ZERO),
        }
    }

    /// Writes one file, if it is this archiver's turn. Returns whether more transactions wait.
    pub async fn step(&mut self) -> Result<bool> {
        let Session {
            archive, archiver, ..
        } = self.session;
        let recent = archive.list(&[Kind::Recent], Timestamp::ZERO).await?;
        let head = match recent.head() {
            Some(head) => head,
            None => archive.head().await?,
        };
        let is_writing = self.turn.decide(&recent, Instant::now());
        archiver
            .progress
            .send_modify(|progress| progress.on_listed(&recent, head, is_writing));
        if !is_writing {
            return Ok(false);
        }
        let mut from = head;
        loop {
            match self.copy_after(from).await? {
                Copied::File { has_more } => return Ok(has_more),
                // The journal trims what another archiver has written meanwhile.
                Copied::Trimmed(_) if archive.head().await? != head => return Ok(true),
                Copied::Trimmed(to) => {
                    tracing::error!(
                        node = %archiver.env.node, gap = %Span { from, to },
                        "the journal has trimmed transactions that were not archived: a new checkpoint follows"
                    );
                    from = to;
                }
            }
        }
    }

    async fn copy_after(&mut self, from: Timestamp) -> Result<Copied> {
        let Session {
            archive, archiver, ..
        } = self.session;
        if self.reader.position() != from {
            self.reader = reader(self.session, from);
        }
        let (mut transactions, mut bytes, mut has_more) = (Vec::new(), 0, true);
        while has_more && bytes <= archiver.config.sizes.log_bytes / 3 {
            match self.reader.read().await {
                Ok(batch) => {
                    bytes += weight(&batch.transactions);
                    transactions.extend(batch.transactions);
                    has_more = batch.has_more;
                }
                // Keep what was read. The next round meets the error again.
                Err(_) if self.reader.position() > from => break,
                Err(ReadError::Trimmed { through }) => return Ok(Copied::Trimmed(through)),
                Err(ReadError::Unavailable(why)) => return Err(Error::Unavailable(why)),
            }
        }
        let span = Span {
            from,
            to: self.reader.position(),
        };
        if span.from < span.to {
            archiver.env.reached("archive: transactions read").await;
            archive
                .write_log(Kind::Recent, span, &archiver.env.node.0, transactions)
                .await?;
            archiver.progress.send_modify(|progress| {
                progress.on_logged(span);
                progress.written += 1;
            });
        }
        Ok(Copied::File { has_more })
    }
}

enum Copied {
    File {
        has_more: bool,
    },
    /// The journal lacks the transactions up to here.
    Trimmed(Timestamp),
}
