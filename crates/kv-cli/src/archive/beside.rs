//! `archive restore --into`: copies one prefix of the past into the running cluster.
//!
//! The keys are written in order, one transaction after another. So the last key under the new
//! prefix shows where an interrupted run continues.

use meridian::archive::{Archive, Row, View};
use meridian_client::{Client, Key, KeyRange, ScanOptions};

use super::args::Restore;
use super::restore::RestoreProgress;
use super::{public, warn_of_expiries, with_prefix};
use crate::failure::Failure;
use crate::shell::remark;

/// The limits of one transaction: in keys, and roughly in bytes.
const BATCH: (usize, usize) = (4_096, 2 << 20);
/// How many keys of an interrupted run are read at a time.
const COMPARED_ROWS: u64 = 256;

pub(super) async fn restore(client: &Client, archive: &Archive, args: &Restore) -> Result<(), Failure> {
    let ([from], Some(into)) = (&args.prefix[..], &args.into) else {
        return Err(Failure::usage("--into takes exactly one --prefix"));
    };
    if args.resume && args.at.0.is_none() {
        return Err(Failure::usage(
            "`latest` has moved on: resume with the --at that the first run has printed",
        ));
    }
    let from =
        public(&with_prefix(from)).ok_or_else(|| Failure::usage("these keys are reserved for the system"))?;
    let (into, view) = (with_prefix(into), archive.view(args.at.0).await?);
    let start = first_missing(client, &view, &from.start, &into, args.resume).await?;
    let rest = KeyRange { start, end: from.end };
    let mut progress = RestoreProgress::begin(&view, std::slice::from_ref(&rest));
    remark(&format!(
        "after an interruption, run it again with: --at {} --resume",
        view.at()
    ));
    let (mut scan, from, into) = (view.scan(rest), &from.start, &into.start);
    while let Some(rows) = scan.next().await? {
        let largest = rows.iter().map(Row::bytes).max().unwrap_or_default() + into.0.len();
        for batch in rows.chunks((BATCH.1 / largest.max(1)).clamp(1, BATCH.0)) {
            let written = client.transact(|txn| async move {
                for row in batch {
                    txn.put(
                        renamed(&row.key, from, into),
                        row.value.clone().unwrap_or_default(),
                    )
                    .await?;
                }
                Ok(())
            });
            written.await?;
            progress.add(batch);
        }
    }
    progress.finish();
    warn_of_expiries(&view).await
}

fn renamed(key: &[u8], old: &Key, new: &Key) -> Key {
    [&new.0, key.get(old.0.len()..).unwrap_or_default()]
        .concat()
        .into()
}

/// The key of the archive at which to begin. Fails unless the new prefix is empty, or holds exactly
/// what an interrupted run of this restore has written.
async fn first_missing(
    client: &Client,
    view: &View,
    from: &Key,
    into: &KeyRange,
    resumes: bool,
) -> Result<Key, Failure> {
    let mut next = from.clone();
    loop {
        let rest = KeyRange {
            start: renamed(&next.0, from, &into.start),
            end: into.end.clone(),
        };
        let present = client
            .scan(rest, ScanOptions::default().limit(COMPARED_ROWS))
            .await?;
        let Some(last) = present.last() else {
            return Ok(next);
        };
        let in_use = Failure::failed(format!(
            "the prefix {} is in use, for example by {}",
            into.start, last.key
        ))
        .advise(
            "choose another one for --into, or continue an interrupted restore with its --at and --resume",
        );
        if !resumes {
            return Err(in_use);
        }
        let end = renamed(&last.key.0, &into.start, from).successor();
        let mut archived = view.scan(KeyRange::new(next, end.clone()));
        let mut present = present.into_iter().map(|row| (row.key, Some(row.value)));
        while let Some(rows) = archived.next().await? {
            if !rows
                .into_iter()
                .all(|row| present.next() == Some((renamed(&row.key, from, &into.start), row.value)))
            {
                return Err(in_use);
            }
        }
        if present.next().is_some() {
            return Err(in_use);
        }
        next = end;
    }
}
