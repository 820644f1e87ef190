//! Runs commands one after another, and keeps the transaction that is open between them.

mod completion;
mod data;
mod editor;
pub mod interactive;
mod leases;
pub mod regions;
pub mod script;
mod statements;

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use meridian_client::{
    Client, Error, FencedLock, Key, KvError, Outcome, RangeChange, Timestamp, Trace, Transaction, Txn,
    TxnOptions,
};
use serde_json::json;

use crate::command::{Command, HELP, Past, Tracing};
use crate::failure::{Code, Failure};
use crate::key_names::KeyNames;
use crate::output::{Format, Printer};
use crate::text::token_text;
use crate::{doctor, faults, range_change, ranges, region_bench, status, trace};
use regions::Regions;

/// A shell: its client, its output and the open transaction.
pub struct Shell {
    client: Client,
    regions: Regions,
    printer: Printer,
    open: Option<OpenTxn>,
    /// The locks that it has taken. Some may be lost.
    locks: BTreeMap<Key, FencedLock>,
    /// Whether new transactions are traced.
    traces: bool,
    /// How long a change of ranges may take.
    timeout: Duration,
    /// Whether the commands come from there, so that no command can read it.
    reads_standard_input: bool,
}

struct OpenTxn {
    txn: Transaction,
    read_only: bool,
    writes: u64,
    statements: u64,
    /// Why it must not commit.
    refusal: Option<&'static str>,
}

impl Shell {
    /// A shell without an open transaction. `split`, `merge` and `move` wait for up to `timeout`.
    pub fn new(client: Client, regions: Regions, printer: Printer, timeout: Duration) -> Self {
        Self {
            client,
            regions,
            printer,
            open: None,
            locks: BTreeMap::new(),
            traces: false,
            timeout,
            reads_standard_input: false,
        }
    }

    /// The prompt: the region and the state of the transaction. `a via b` means that region b
    /// serves because a does not answer; `*` that the transaction has writes; `!` that it has
    /// failed.
    pub fn prompt(&self) -> String {
        let region = self.regions.describe(self.client.region());
        let state = match &self.open {
            None => String::new(),
            Some(open) => {
                let kind = if open.read_only { " read" } else { " txn" };
                let mark = match open {
                    open if open.txn.failure().is_some() || open.refusal.is_some() => "!",
                    open if open.writes > 0 => "*",
                    _ => "",
                };
                format!("{kind}{mark}")
            }
        };
        format!("{region}{state}> ")
    }

    /// Whether a transaction is open.
    pub fn in_transaction(&self) -> bool {
        self.open.is_some()
    }

    /// Runs one command.
    pub async fn run(&mut self, command: Command) -> Result<(), Failure> {
        if let Some(open) = &mut self.open {
            open.statements += 1;
        }
        let result = match command {
            Command::Begin {
                serializable,
                read_only,
                past,
            } => self.begin(serializable, read_only, past).await,
            Command::Commit => return self.commit().await,
            Command::Rollback => return Ok(self.open.take().ok_or_else(not_open)?.txn.rollback().await?),
            Command::Savepoint(name) => self.txn()?.savepoint(name).await.map_err(Failure::from),
            Command::RollbackTo(name) => self.txn()?.rollback_to(name).await.map_err(Failure::from),
            Command::Get { key, for_update } => self.get(key, for_update).await,
            Command::Put { key, value, expiry } => self.put(key, value.read().await?, expiry).await,
            Command::Atomic {
                key,
                operation,
                operand,
            } => self.atomic(key, operation, operand).await,
            Command::Delete(keys) => self.delete(keys).await,
            Command::DeleteRange(range) => self.delete_range(range).await,
            Command::Scan(scan) => self.scan(scan).await,
            Command::Count(range) => self.count(range).await,
            Command::Lease(command) => self.lease_command(command).await,
            Command::Outcome(token) => self.outcome(token).await,
            Command::Status => {
                let status = self.client.cluster_status().await?;
                let names = KeyNames::of(&self.client, &status.nodes).await;
                Ok(status::print_status(&mut self.printer, status, &names)?)
            }
            Command::Doctor => self.doctor().await,
            Command::Verify => crate::verify::once(&self.client, &mut self.printer).await,
            Command::Ranges => {
                let status = self.client.cluster_status().await?;
                let names = KeyNames::of(&self.client, &status.nodes).await;
                Ok(ranges::print(&mut self.printer, status, &names)?)
            }
            Command::Region(region) => self.region(region).await,
            Command::Fault { action, target } => {
                let report = self.client.inject_fault(&action, &target).await?;
                Ok(faults::print(&mut self.printer, &report)?)
            }
            Command::Bench(time) => {
                let clients = self.regions.clients(&self.client).await?;
                region_bench::measure(&clients, time, &mut self.printer).await
            }
            Command::ChangeRanges(change) => return self.change_ranges(change, false).await,
            Command::CompleteChange(change) => return self.change_ranges(change, true).await,
            Command::ChangeAtRow { row, is_split, waits } => {
                let change = range_change::at_row(&self.client, &row, is_split).await?;
                return self.change_ranges(change, waits).await;
            }
            Command::Decommission(node) => {
                crate::decommission::complete(&self.client, &node, self.timeout).await?;
                remark(&format!("{node} is removed"));
                Ok(())
            }
            Command::RaiseVersion => {
                let version = crate::raise_version::run(&self.client).await?;
                Ok(self.printer.number("cluster_version", version.into())?)
            }
            Command::Trace(tracing) => return self.trace(tracing).await,
            Command::Help => Ok(self.printer.text(HELP)?),
            Command::Exit => Ok(()),
        };
        result.map_err(|failure| self.explain(failure))
    }

    async fn change_ranges(&mut self, change: RangeChange, waits: bool) -> Result<(), Failure> {
        let version = match waits {
            true => range_change::complete(&self.client, &change, self.timeout).await?,
            false => self.client.change_ranges(change).await?,
        };
        Ok(self.printer.number("version", version)?)
    }

    async fn trace(&mut self, tracing: Tracing) -> Result<(), Failure> {
        match tracing {
            Tracing::On => self.traces = true,
            Tracing::Off => self.traces = false,
            Tracing::One(command) => {
                if self.open.as_ref().is_some_and(|open| open.txn.trace().is_none()) {
                    return Err(Failure::failed("the open transaction was not begun with trace")
                        .advise("commit or roll it back, then open one with: trace begin"));
                }
                let before = std::mem::replace(&mut self.traces, true);
                let result = Box::pin(self.run(*command)).await;
                self.traces = before;
                return result;
            }
        }
        Ok(())
    }

    /// Prints the trace of a transaction that was traced.
    fn print_trace(&mut self, trace: Option<&Trace>) -> Result<(), Failure> {
        match trace {
            Some(trace) => Ok(trace::print(&mut self.printer, trace)?),
            None => Ok(()),
        }
    }

    async fn doctor(&mut self) -> Result<(), Failure> {
        let status = self.client.cluster_status().await?;
        let probed = doctor::probe(&self.client, &status.nodes).await;
        match doctor::print(&mut self.printer, &status, probed)? {
            0 => Ok(()),
            1 => Err(Failure::failed("1 finding needs attention")),
            found => Err(Failure::failed(format!("{found} findings need attention"))),
        }
    }

    /// Adds what a failure means for the open transaction.
    fn explain(&self, failure: Failure) -> Failure {
        match &self.open {
            Some(open) if open.txn.failure().is_some() => {
                let mut failure = failure;
                failure.advice = vec![
                    "the transaction has failed and nothing of it was applied".to_owned(),
                    "run rollback, then begin again".to_owned(),
                ];
                failure
            }
            _ => failure,
        }
    }

    fn txn(&self) -> Result<&Txn, Failure> {
        self.open.as_ref().map(|open| &*open.txn).ok_or_else(not_open)
    }

    async fn begin(
        &mut self,
        serializable: bool,
        read_only: bool,
        past: Option<Past>,
    ) -> Result<(), Failure> {
        if self.open.is_some() {
            return Err(Failure::failed("a transaction is open already")
                .advise("end it with commit or rollback; for a part that can be undone use savepoint"));
        }
        let mut options = if serializable {
            TxnOptions::serializable()
        } else {
            TxnOptions::default()
        };
        options.read_only = read_only;
        options.trace = self.traces;
        match past {
            Some(Past::At(timestamp)) => options.at = Some(Timestamp(timestamp)),
            Some(Past::Stale(seconds)) => options.max_staleness = Some(Duration::from_secs(seconds)),
            None => {}
        }
        self.open = Some(OpenTxn {
            txn: self.client.begin(options).await?,
            read_only,
            writes: 0,
            statements: 0,
            refusal: None,
        });
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), Failure> {
        let open = self.open.take().ok_or_else(not_open)?;
        if let Some(why) = open.refusal {
            return Err(Failure::failed(format!("the transaction cannot commit: {why}"))
                .advise("the transaction has ended and nothing of it was applied"));
        }
        let statements = open.statements.saturating_sub(1);
        let traced = Txn::clone(&open.txn);
        match open.txn.commit().await {
            Ok(committed) => {
                self.acknowledge(&committed)?;
                self.print_trace(traced.trace().as_ref())
            }
            Err(Error::Kv(KvError::Conflict { key, with })) if with != Timestamp::ZERO => {
                Err(Failure::overwritten(key.as_ref(), with)
                    .advise("the transaction has ended and nothing of it was applied")
                    .advise(format!(
                        "begin again and repeat its {statements} command{}, which will then see that write",
                        if statements == 1 { "" } else { "s" }
                    )))
            }
            Err(error) => {
                let is_definite = error.is_definite();
                let failure = Failure::from(error);
                if is_definite && failure.advice.is_empty() {
                    return Err(failure.advise("the transaction has ended and nothing of it was applied"));
                }
                Err(failure)
            }
        }
    }

    async fn region(&mut self, region: Option<String>) -> Result<(), Failure> {
        let Some(region) = region else {
            let names = self.regions.names(&self.client).await?;
            return Ok(self.printer.columns(None, &["region"], &names)?);
        };
        if self.open.is_some() {
            return Err(
                Failure::failed("the open transaction cannot move to another region")
                    .advise("end it first with commit or rollback"),
            );
        }
        self.client = self.regions.choose(&region, &self.client).await?;
        Ok(())
    }

    async fn outcome(&mut self, token: meridian_client::CommitToken) -> Result<(), Failure> {
        let outcome = self.client.outcome(token).await?;
        self.printer.outcome(outcome)?;
        match outcome {
            Outcome::Forgotten => Err(Failure::new(
                Code::Unknown,
                "the transaction is too old: the cluster no longer knows its outcome",
            )),
            Outcome::Committed(_) | Outcome::Aborted => Ok(()),
        }
    }

    fn acknowledge(&mut self, committed: &meridian_client::Committed) -> Result<(), Failure> {
        if self.printer.format() == Format::Json {
            return Ok(self.printer.json(json!({
                "committed": true,
                "timestamp": committed.timestamp.to_string(),
                "token": token_text(&committed.token),
            }))?);
        }
        remark(&match committed.timestamp {
            Timestamp::ZERO => "ok, there was nothing to write".to_owned(),
            timestamp => format!("ok, committed at {timestamp}"),
        });
        Ok(())
    }
}

fn not_open() -> Failure {
    Failure::failed("no transaction is open").advise("open one with begin")
}

/// Prints a line on standard error.
pub fn remark(line: &str) {
    // If standard error is closed there is no place to report it.
    let _ = writeln!(std::io::stderr(), "{line}");
}
