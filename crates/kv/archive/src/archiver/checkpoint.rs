//! Copies all keys of the cluster into a fuzzy checkpoint, with many short reads.
//!
//! Each read has a snapshot of its own, so a copy may take longer than storage nodes keep old
//! versions. Invariant: all these snapshots lie within the span of the checkpoint.

use meridian_client::{Client, ScanOptions, TxnOptions};
use meridian_protocol::deletions::Deleted;
use meridian_rpc::Env;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, LEASES_PREFIX, NodeName, Role, Timestamp};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::session::{Job, Session};
use crate::error::{Error, Result};
use crate::layer::{LayerWriter, Row};
use crate::name::{Kind, Span};
use crate::retention::ABANDONED_AFTER;

/// A copy continues where it was after this many failures in a row, and then starts over.
const MAX_FAILURES: u32 = 300;
/// One read fills this many parts.
const PARTS_PER_READ: usize = 4;

struct Copy<'a> {
    session: &'a Session,
    client: Client,
    /// The query processors that `client` calls.
    queries: Vec<NodeName>,
    writer: LayerWriter<'a>,
    span: Span,
    /// The first key that is not read yet. `None` after the last one.
    next: Option<Key>,
}

/// Writes a checkpoint that continues the transactions archived up to `from`.
pub(super) async fn write(session: &Session, from: Timestamp) -> Result<()> {
    let (env, config) = (&session.archiver.env, &session.archiver.config);
    let queries = env.network.nearest(Role::Query, &config.queries);
    let mut copy = Copy {
        session,
        client: connect(env, &queries)?,
        queries,
        writer: LayerWriter::new(
            &session.archive,
            session.new_tag(),
            config.sizes.part_bytes,
            &Deleted::default(),
        ),
        span: Span { from, to: from },
        next: Some(Key::default()),
    };
    let (began, mut failures) = (Instant::now(), 0);
    while began.elapsed() < ABANDONED_AFTER / 2 {
        let step = copy.step().await;
        session.archiver.note(Job::Checkpoint, step.as_ref().err());
        match step {
            Ok(true) => failures = 0,
            Ok(false) => {
                tracing::info!(node = %env.node, span = %copy.span, "checkpoint archived");
                return Ok(());
            }
            Err(error) if failures == MAX_FAILURES => return Err(error),
            Err(_) => {
                failures += 1;
                sleep(session.retry_pause()).await;
            }
        }
    }
    Err(Error::Unavailable(
        "a checkpoint took more than two days: give the archive a faster connection".to_owned(),
    ))
}

fn connect(env: &Env, queries: &[NodeName]) -> Result<Client> {
    let builder = Client::builder().sessions(1).seed(env.rng().random());
    let builder = queries.iter().fold(builder, |builder, node| {
        builder.transport(node.0.clone(), env.network.transport(node))
    });
    builder.connect_lazy().map_err(unreadable)
}

fn unreadable(error: meridian_client::Error) -> Error {
    Error::Unavailable(format!("the keys cannot be read for a checkpoint: {error}"))
}

impl Copy<'_> {
    /// Returns whether more steps follow.
    async fn step(&mut self) -> Result<bool> {
        let archiver = &self.session.archiver;
        self.writer.write_if_due().await?;
        let Some(start) = self.next.clone() else {
            // Published only when it can be restored, so that readers can always take the newest.
            let _ = archiver
                .progress
                .subscribe()
                .wait_for(|progress| progress.head >= self.span.to)
                .await;
            return self
                .writer
                .finish(Kind::Checkpoint, self.span)
                .await
                .map(|()| false);
        };
        let began = Instant::now();
        let snapshot = archiver.env.clock.now().earliest;
        if snapshot < self.span.from {
            // Closed timestamps, and with them the archive, can be ahead of the clocks.
            sleep(self.span.from.since(snapshot).min(self.session.retry_pause())).await;
            return Ok(true);
        }
        let queries = archiver
            .env
            .network
            .nearest(Role::Query, &archiver.config.queries);
        if queries != self.queries {
            (self.client, self.queries) = (connect(&archiver.env, &queries)?, queries);
        }
        let (rows, is_end) = self.read(start, snapshot).await.map_err(unreadable)?;
        if !is_broken(Rule::CheckpointEnd) {
            self.span.to = self.span.to.max(snapshot);
        }
        self.next = rows
            .last()
            .filter(|_| !is_end)
            .map(|row| Key(row.key.clone()).successor());
        self.writer.extend(rows)?;
        archiver.env.reached("archive: partly copied").await;
        // Leaves the storage node to its clients for half of the time.
        sleep(began.elapsed().min(self.session.retry_pause())).await;
        Ok(true)
    }

    /// The first rows from `start` on, and whether these are all.
    async fn read(&self, start: Key, snapshot: Timestamp) -> meridian_client::Result<(Vec<Row>, bool)> {
        let txn = self.client.begin(TxnOptions::at(snapshot)).await?;
        // A scan shows the records of leases only if it begins among them.
        let leases = Key::from_static(LEASES_PREFIX);
        let parts = [
            KeyRange::new(start.clone(), leases.clone()),
            KeyRange {
                start: start.max(leases),
                end: None,
            },
        ];
        let wanted = self.session.archiver.config.sizes.part_bytes * PARTS_PER_READ;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for part in parts {
            if part.is_empty() || bytes >= wanted {
                continue;
            }
            let mut scan = txn.scan(part, ScanOptions::default()).await?;
            while bytes < wanted
                && let Some(row) = scan.next().await?
            {
                let row = Row {
                    key: row.key.0,
                    commit: row.timestamp.0,
                    value: Some(row.value),
                };
                bytes += row.bytes() + size_of::<Row>();
                rows.push(row);
            }
        }
        Ok((rows, bytes < wanted))
    }
}
