//! `import`: writes the records of a file in batches, with concurrent transactions.
//!
//! ```text
//!   file ── a thread reads and parses ──> bounded queue of batches ── up to N transactions ──> acknowledged in order
//! ```
//! The acknowledged records are always the first ones of the file, so a failed import can resume
//! after them. Two batches with the same key never run concurrently, so the last record of a key
//! wins.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_client::{Client, Error, Execute, Key};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::args::Import;
use super::batches::{self, Batch, Found, Input};
use super::progress::Progress;
use super::rejects::{self, Rejects};
use super::rerun::{self, Origin};
use super::tables::Tables;
use super::{Layout, Problem};
use crate::failure::Failure;
use crate::interrupt::Interrupt;
use crate::output::Format;
use crate::shell::remark;
use crate::text::{escape, grouped};

/// For how many records that are set aside the reason is printed.
const MAX_REASONS: u64 = 100;

/// Imports a file. After ^C it says how to continue.
pub async fn import(
    client: &Client,
    args: &Import,
    format: Option<Format>,
    origin: Origin<'_>,
) -> Result<(), Failure> {
    let layout = Layout::named(&args.file, format)?;
    let mut interrupt = Interrupt::listen()?;
    let input = interrupt.stops(Input::open(args)).await?;
    let is_file = input.size.is_some();
    let mut writer = Writer {
        client,
        parallel: args.parallel,
        under_way: VecDeque::new(),
        rejects: args
            .skip_errors
            .as_ref()
            .map(|path| Rejects::open(path, args))
            .transpose()?,
        progress: Progress::new("imported", input.size),
        position: input.position.clone(),
        done: args.skip,
        has_repeated_keys: false,
        tables: Tables::default(),
    };
    let result = interrupt
        .stops(writer.write_all(batches::spawn(input, layout, args.clone())))
        .await;
    writer.progress.finish();
    let rejects = writer.rejects.filter(|rejects| rejects.count > 0);
    if let Some(Rejects { count, path, .. }) = &rejects {
        remark(&format!(
            "bad records set aside in {}: {}",
            path.display(),
            grouped(*count)
        ));
    }
    let done = writer.done;
    let state = match (done, rejects) {
        (0, _) if result.is_ok() => "nothing is imported".to_owned(),
        (1, None) => "the first record is imported".to_owned(),
        (1, Some(_)) => "the first record is imported or set aside".to_owned(),
        (_, None) => format!("the first {done} records are imported"),
        (_, Some(_)) => format!("the first {done} records are imported or set aside"),
    };
    let state = if is_file {
        state
    } else {
        format!("{state}; a command below needs the whole input again")
    };
    let command = |changes: &[_], skip| rerun::command(origin, args, format, changes, skip);
    match result {
        Ok(None) => {
            writer.tables.check_complete()?;
            remark(&writer.progress.summary());
            Ok(())
        }
        Ok(Some(problem)) => {
            let mut failure = Failure::failed(problem.to_string()).advise(state);
            for remedy in &problem.remedies {
                failure = failure.advise(format!("{}: {}", remedy.when, command(&remedy.options, done)));
            }
            if problem.record.is_some() {
                let aside = command(&[("--skip-errors", rejects::unused_name())], done);
                failure = failure
                    .advise(format!("to set all bad records aside: {aside}"))
                    .advise(format!(
                        "to continue without this record: {}",
                        command(&[], done + 1)
                    ));
            } else if !problem.remedies.is_empty() {
                return Err(failure);
            }
            Err(failure.advise(format!(
                "to continue after you have corrected it: {}",
                command(&[], done)
            )))
        }
        Err(failure) => Err(failure
            .advise(state)
            .advise(format!("to continue: {}", command(&[], done)))),
    }
}

struct Writer<'a> {
    client: &'a Client,
    parallel: u64,
    under_way: VecDeque<Sent>,
    rejects: Option<Rejects>,
    progress: Progress,
    position: Arc<AtomicU64>,
    /// How many of the first records are skipped, acknowledged or set aside.
    done: u64,
    has_repeated_keys: bool,
    tables: Tables,
}

/// A transaction in flight.
struct Sent {
    keys: BTreeSet<Key>,
    records: u64,
    bytes: u64,
    rejected: Vec<Problem>,
    task: AbortOnDropHandle<Result<(), Error>>,
}

impl Writer<'_> {
    /// Returns the problem that ended the reading, if any. All records before it are acknowledged.
    async fn write_all(&mut self, mut found: mpsc::Receiver<Found>) -> Result<Option<Problem>, Failure> {
        let problem = loop {
            match found.recv().await {
                Some(Found::Header(header)) => {
                    if let Some(rejects) = &mut self.rejects {
                        rejects.header = header;
                    }
                }
                Some(Found::Note(note)) => self.progress.remark(&note),
                Some(Found::Batch(batch)) => self.send(batch).await?,
                Some(Found::Unwritten(record)) => drop(self.tables.admit(self.client, record).await?),
                Some(Found::End(problem)) => break problem,
                None => {
                    return Err(Failure::failed("reading stopped before the end of the file"));
                }
            }
        };
        while !self.under_way.is_empty() {
            self.acknowledge().await?;
        }
        if problem.is_none() {
            self.tables.publish(self.client).await?;
        }
        Ok(problem)
    }

    async fn send(&mut self, batch: Batch) -> Result<(), Failure> {
        let (records, mut bytes) = (batch.records.len() as u64, 0);
        let mut latest = BTreeMap::new();
        for record in batch.records {
            bytes += (record.key.0.len() + record.value.len()) as u64;
            let Some(record) = self.tables.admit(self.client, record).await? else {
                continue;
            };
            if latest.insert(record.key.clone(), record.value).is_some() && !self.has_repeated_keys {
                self.has_repeated_keys = true;
                let key = escape(record.key.as_ref());
                self.progress
                    .remark(&format!("repeated keys, such as {key}: the last record counts"));
            }
        }
        let keys: BTreeSet<Key> = latest.keys().cloned().collect();
        while self.under_way.len() as u64 >= self.parallel
            || self.under_way.iter().any(|sent| !sent.keys.is_disjoint(&keys))
        {
            self.acknowledge().await?;
        }
        let count = latest.len();
        let execute = latest
            .into_iter()
            .fold(Execute::new(), |execute, (key, value)| execute.put(key, value));
        let client = self.client.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            match count {
                0 => Ok(()),
                _ => client.execute(&execute).await.map(drop),
            }
        }));
        self.under_way.push_back(Sent {
            keys,
            records,
            bytes,
            rejected: batch.rejected,
            task,
        });
        Ok(())
    }

    /// Waits for the oldest transaction. Its bad records are set aside only now, so that an import
    /// that continues after a failure does not write them twice.
    async fn acknowledge(&mut self) -> Result<(), Failure> {
        let Some(sent) = self.under_way.pop_front() else {
            return Ok(());
        };
        let joined = sent.task.await;
        joined.map_err(|error| Failure::failed(format!("a task failed: {error}")))??;
        if let Some(rejects) = &mut self.rejects {
            for problem in &sent.rejected {
                match rejects.count {
                    ..MAX_REASONS => self.progress.remark(&format!("set aside: {problem}")),
                    MAX_REASONS => self
                        .progress
                        .remark("further bad records are set aside without a message"),
                    _ => {}
                }
                rejects.add(problem.record.as_deref().unwrap_or_default())?;
            }
        }
        self.done += sent.records + sent.rejected.len() as u64;
        self.progress
            .add(sent.records, sent.bytes, self.position.load(Ordering::Relaxed));
        Ok(())
    }
}
