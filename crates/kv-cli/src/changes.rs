//! `watch`: prints the transactions that change some keys, as they commit.
//!
//! JSON has one object for each transaction. The other formats have one line for each change, and
//! the raw format only the values.

use std::io::{self, Write};

use meridian_client::{
    Client, Error, KeyRange, KvError, Timestamp, WatchEvent, WatchOptions, WatchedTransaction,
};
use serde_json::{Value, json};

use crate::args::Watch;
use crate::failure::{Code, Failure};
use crate::interrupt::Interrupt;
use crate::output::{Format, Printer, put_bytes, write_csv};
use crate::shell::remark;
use crate::text::escape;

/// Prints events until the limit, a failure or ^C.
pub(crate) async fn watch(
    client: &Client,
    args: &Watch,
    printer: &mut Printer,
    interrupt: &mut Interrupt,
) -> Result<(), Failure> {
    let mut position = None;
    let ended = interrupt
        .stops(print_events(client, args, printer, &mut position))
        .await;
    ended.map_err(|failure| match position {
        Some(position) if failure.code == Code::Interrupted => {
            failure.advise(format!("to continue, watch with: --after {position}"))
        }
        _ => failure,
    })
}

/// `position`: up to where everything is printed.
async fn print_events(
    client: &Client,
    args: &Watch,
    printer: &mut Printer,
    position: &mut Option<Timestamp>,
) -> Result<(), Failure> {
    let options = match args.after {
        Some(after) => WatchOptions::after(Timestamp(after)),
        None if args.snapshot => WatchOptions::snapshot(),
        None => WatchOptions::default(),
    };
    let mut watch = client
        .watch(args.range.to_range(), options)
        .await
        .map_err(explain)?;
    remark(&format!("watching after {}", watch.position()));
    *position = (!args.snapshot).then(|| watch.position());
    let mut lines = Lines {
        format: printer.format(),
        out: printer.out(),
    };
    if lines.format == Format::Csv {
        writeln!(lines.out, "timestamp,change,key,value,base64")?;
    }
    let mut printed = 0;
    while args.limit.is_none_or(|limit| printed < limit) {
        lines.out.flush()?;
        match watch.next().await.map_err(explain)? {
            WatchEvent::Rows(rows) => {
                for row in rows {
                    lines.change(row.timestamp, "row", &row.key.0, Some(&row.value[..]))?;
                }
            }
            WatchEvent::Transaction(txn) => {
                lines.transaction(&txn)?;
                printed += 1;
            }
            WatchEvent::Progress(through) => {
                if args.progress {
                    lines.progress(through)?;
                }
                *position = Some(through);
            }
            _ => {}
        }
    }
    Ok(lines.out.flush()?)
}

fn explain(error: Error) -> Failure {
    match error {
        Error::Kv(KvError::SnapshotTooOld { min_start }) => {
            Failure::failed(format!("the cluster no longer has the changes up to {min_start}"))
                .advise("begin again with --snapshot")
        }
        other => other.into(),
    }
}

struct Lines<'a> {
    format: Format,
    out: &'a mut (dyn Write + Send),
}

impl Lines<'_> {
    fn transaction(&mut self, txn: &WatchedTransaction) -> io::Result<()> {
        if self.format == Format::Json {
            let cleared = txn
                .cleared
                .iter()
                .map(|keys| pair(("start", &keys.start.0[..]), ("end", end(keys))));
            let writes = txn
                .writes
                .iter()
                .map(|write| pair(("key", &write.key.0[..]), ("value", write.value.as_deref())));
            let line = json!({
                "timestamp": txn.commit.to_string(),
                "cleared": cleared.collect::<Vec<_>>(),
                "writes": writes.collect::<Vec<_>>(),
            });
            return writeln!(self.out, "{line}");
        }
        if self.format != Format::Raw {
            for keys in &txn.cleared {
                self.change(txn.commit, "delrange", &keys.start.0, end(keys))?;
            }
        }
        for write in &txn.writes {
            let change = if write.value.is_some() { "put" } else { "del" };
            self.change(txn.commit, change, &write.key.0, write.value.as_deref())?;
        }
        Ok(())
    }

    fn progress(&mut self, through: Timestamp) -> io::Result<()> {
        match self.format {
            Format::Json => writeln!(self.out, "{}", json!({ "progress": through.to_string() })),
            Format::Csv => writeln!(self.out, "{through},progress,,,"),
            Format::Table | Format::Raw => writeln!(self.out, "{through}  progress"),
        }
    }

    /// In JSON, only the rows of a snapshot have lines of their own.
    fn change(&mut self, at: Timestamp, change: &str, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        match (self.format, value) {
            (Format::Table, None) => writeln!(self.out, "{at}  {change}  {}", escape(key)),
            (Format::Table, Some(value)) => {
                writeln!(self.out, "{at}  {change}  {}  {}", escape(key), escape(value))
            }
            (Format::Raw, None) => Ok(()),
            (Format::Raw, Some(value)) => {
                self.out.write_all(value)?;
                writeln!(self.out)
            }
            (Format::Json, _) => {
                let row = pair(("key", key), ("value", value));
                writeln!(self.out, "{}", json!({ "timestamp": at.to_string(), "row": row }))
            }
            (Format::Csv, _) => {
                write!(self.out, "{at},{change},")?;
                write_csv(&mut *self.out, key, Some(value.unwrap_or_default()))
            }
        }
    }
}

fn end(keys: &KeyRange) -> Option<&[u8]> {
    keys.end.as_ref().map(|end| &end.0[..])
}

/// An object with two fields of bytes, of which the second may be null.
fn pair(first: (&str, &[u8]), second: (&str, Option<&[u8]>)) -> Value {
    let mut object = json!({});
    put_bytes(&mut object, first.0, first.1);
    match second {
        (name, Some(bytes)) => put_bytes(&mut object, name, bytes),
        (name, None) => object[name] = Value::Null,
    }
    object
}
