//! `export`: writes the records of one snapshot to a file.
//!
//! A transaction may last five minutes and an export longer. So it reads in several read-only
//! transactions at the same timestamp, as long as the cluster keeps the old versions.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use meridian_client::{
    Client, Error, Execute, Key, KeyRange, KvError, Row, ScanOptions, Timestamp, TxnOptions,
};
use meridian_types::{TABLES_PREFIX, is_table_key, limits};
use tokio::time::Instant;

use crate::args::Export;
use crate::failure::{Code, Failure};
use crate::output::{Format, write_csv, write_csv_header, write_json};
use crate::shell::remark;
use crate::transfer::Layout;
use crate::transfer::progress::Progress;
use crate::transfer::target::Target;

/// The age at which a transaction is replaced by the next one.
const TXN_AGE: Duration = Duration::from_secs(limits::MAX_TXN_AGE.as_secs() / 2);
/// The export fails after this many errors without a new record in between.
const MAX_ERRORS: u32 = 5;

/// Exports to a file.
pub async fn export(client: &Client, args: &Export, format: Option<Format>) -> Result<(), Failure> {
    let layout = Layout::named(&args.file, format)?.unwrap_or(Layout::JsonLines);
    let range = KeyRange::prefix(args.prefix.as_bytes().into());
    let mut sink = Sink::open(&args.file, layout).await?;
    let mut progress = Progress::new("exported", None);
    let result = copy(client, range, &mut sink, &mut progress).await;
    progress.finish();
    match result {
        Ok(at) => {
            sink.target.finish().await?;
            remark(&format!("{}, as of {at}", progress.summary()));
            if sink.has_tables {
                remark(match args.prefix.len() > TABLES_PREFIX.len() {
                    true => {
                        "the file has only a part of the keys of SQL, from which no table can be restored"
                    }
                    false => {
                        "the file includes the SQL tables: import restores them into a cluster that has none"
                    }
                });
            }
            Ok(())
        }
        Err(failure) => Err(failure.advise(sink.target.abandon().await)),
    }
}

/// Copies the current records of the range. Returns the timestamp of the snapshot.
async fn copy(
    client: &Client,
    mut range: KeyRange,
    sink: &mut Sink,
    progress: &mut Progress,
) -> Result<Timestamp, Failure> {
    let at = current_snapshot(client, &range).await?;
    let mut failures = 0;
    loop {
        let before = progress.records();
        let error = match copy_some(client, at, &mut range, sink, progress).await {
            Ok(true) => return Ok(at),
            Ok(false) => continue,
            Err(Stopped::Output(failure)) => return Err(failure),
            Err(Stopped::Cluster(error)) => error,
        };
        if let Error::Kv(KvError::SnapshotTooOld { .. }) = &error {
            return Err(Failure::new(
                Code::Failed,
                format!(
                    "the export took too long: the cluster no longer keeps the versions of its snapshot {at}"
                ),
            )
            .advise("export in parts with --prefix, or let the cluster keep old versions for longer"));
        }
        failures = if progress.records() > before {
            1
        } else {
            failures + 1
        };
        if !error.is_retryable() || failures > MAX_ERRORS {
            return Err(error.into());
        }
        tokio::time::sleep(Duration::from_millis(50) * (1 << failures)).await;
    }
}

/// The timestamp of a snapshot with everything that was committed before now.
async fn current_snapshot(client: &Client, range: &KeyRange) -> Result<Timestamp, Failure> {
    let key = match range.start.0.is_empty() {
        true => Key::from_static(&[0]),
        false => range.start.clone(),
    };
    let read = client.execute(&Execute::new().get(key)).await?;
    Ok(read.committed.token.start)
}

/// Why copying stopped: an error of the cluster can be retried, one of the output cannot.
enum Stopped {
    Cluster(Error),
    Output(Failure),
}

impl From<Error> for Stopped {
    fn from(error: Error) -> Self {
        Self::Cluster(error)
    }
}

/// Copies until the end of the range (returns true), or until the transaction is getting old. Moves
/// the start of `range` behind the copied records.
async fn copy_some(
    client: &Client,
    at: Timestamp,
    range: &mut KeyRange,
    sink: &mut Sink,
    progress: &mut Progress,
) -> Result<bool, Stopped> {
    let began = Instant::now();
    let txn = client.begin(TxnOptions::at(at)).await?;
    let mut scan = txn.scan(range.clone(), ScanOptions::default()).await?;
    while began.elapsed() < TXN_AGE {
        let rows = scan.next_page().await?;
        let Some(last) = rows.last() else {
            return Ok(true);
        };
        sink.write(&rows).await.map_err(Stopped::Output)?;
        let bytes = rows
            .iter()
            .map(|row| (row.key.0.len() + row.value.len()) as u64)
            .sum();
        range.start = last.key.successor();
        progress.add(rows.len() as u64, bytes, sink.bytes);
    }
    Ok(false)
}

/// Writes rows in the layout of the file.
struct Sink {
    layout: Layout,
    target: Target,
    bytes: u64,
    has_tables: bool,
}

impl Sink {
    async fn open(path: &Path, layout: Layout) -> Result<Self, Failure> {
        let mut target = Target::open(path).await?;
        if layout == Layout::Csv {
            let mut header = Vec::new();
            write_csv_header(&mut header, false)?;
            target.write(&header).await?;
        }
        Ok(Self {
            layout,
            target,
            bytes: 0,
            has_tables: false,
        })
    }

    async fn write(&mut self, rows: &[Row]) -> Result<(), Failure> {
        let mut lines = Vec::new();
        for row in rows {
            let (key, value) = (row.key.as_ref(), Some(row.value.as_ref()));
            self.has_tables |= is_table_key(key);
            match self.layout {
                Layout::JsonLines => write_json(&mut lines, key, value)?,
                Layout::Csv => write_csv(&mut lines, key, value)?,
            }
        }
        self.bytes += lines.len() as u64;
        self.target.write(&lines).await
    }
}
