//! `export`: writes the records of one snapshot to a file.
//!
//! A transaction may last five minutes and an export longer. So it reads in a resumable one, which
//! also pins its snapshot.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use meridian_client::{
    Client, Error, Execute, Key, KeyRange, KvError, ResumableScan, Row, ScanOptions, Timestamp, TxnOptions,
};
use meridian_types::{TABLES_PREFIX, is_table_key};

use crate::args::Export;
use crate::failure::Failure;
use crate::output::{Format, write_csv, write_csv_header, write_json};
use crate::shell::remark;
use crate::transfer::Layout;
use crate::transfer::progress::Progress;
use crate::transfer::target::Target;

/// The export fails after this many errors without a new record in between.
const MAX_ERRORS: u32 = 5;

/// Exports to a file.
pub async fn export(client: &Client, args: &Export, format: Option<Format>) -> Result<(), Failure> {
    let layout = Layout::named(&args.file, format)?.unwrap_or(Layout::JsonLines);
    let range = KeyRange::prefix(args.prefix.as_bytes().into());
    let mut sink = Sink::open(&args.file, layout).await?;
    let mut progress = Progress::new("exported", None);
    let result = copy(client, range.clone(), &mut sink, &mut progress).await;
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
            // The file is complete without this, and older clusters refuse it.
            let expiring = client.expiring_keys(range, 1).await.inspect_err(|error| {
                tracing::warn!(%error, "it is not known whether exported keys expire");
            });
            if let Some(first) = expiring.unwrap_or_default().first() {
                remark(&format!(
                    "some keys expire, such as {}: the file has only their values, so an import keeps them for ever",
                    first.key
                ));
            }
            Ok(())
        }
        Err(failure) => Err(failure.advise(sink.target.abandon().await)),
    }
}

/// Copies the current records of the range. Returns the timestamp of the snapshot.
async fn copy(
    client: &Client,
    range: KeyRange,
    sink: &mut Sink,
    progress: &mut Progress,
) -> Result<Timestamp, Failure> {
    let at = current_snapshot(client, &range).await?;
    let snapshot = client.begin_resumable(TxnOptions::at(at)).await?;
    let mut scan = snapshot.scan(range, ScanOptions::default()).await?;
    let copied = async {
        while let Some(rows) = next_rows(&mut scan, at).await? {
            sink.write(&rows).await?;
            let bytes = rows.iter().map(|row| (row.key.0.len() + row.value.len()) as u64);
            progress.add(rows.len() as u64, bytes.sum(), sink.bytes);
        }
        Ok(at)
    };
    let copied = copied.await;
    snapshot.close().await;
    copied
}

/// The next page, after some retries if need be.
async fn next_rows(scan: &mut ResumableScan, at: Timestamp) -> Result<Option<Vec<Row>>, Failure> {
    let mut failures = 0;
    loop {
        match scan.next_page().await {
            Ok(page) => return Ok(page.map(|page| page.rows)),
            Err(Error::Kv(KvError::SnapshotTooOld { .. })) => {
                let what = format!(
                    "the export took too long: the cluster no longer keeps the versions of its snapshot {at}"
                );
                return Err(Failure::failed(what).advise(
                    "export in parts with --prefix. Long snapshots need cluster version 5, free disk space on \
                     the storage nodes, and an age below their max_pin_age_ms",
                ));
            }
            Err(error) if error.is_retryable() && failures < MAX_ERRORS => failures += 1,
            Err(error) => return Err(error.into()),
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
