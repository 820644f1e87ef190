//! Turns arguments into the commands of the shell.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use meridian_client::{AtomicOperation, Expiry, Key, RangeChange};

use super::{Action, Atomic, Border, LOCK_TTL, NodeAction, Put, RangeArgs, RegionAction, Traced, Wait};
use crate::command::{self, Claim, Command, LeaseCommand, Scan};
use crate::failure::Failure;
use crate::key_names::TableRow;
use crate::value::Source;

impl Action {
    /// The same as commands of the shell; `None` if the shell has no such command.
    pub fn commands(&self) -> Result<Option<Vec<Command>>, Failure> {
        let commands = match self {
            Self::Get { keys } => keys.iter().map(get).collect::<Result<_, _>>()?,
            Self::Put(put) => vec![put.command()?],
            Self::Add(atomic) => vec![atomic.command(AtomicOperation::Add)?],
            Self::Min(atomic) => vec![atomic.command(AtomicOperation::Min)?],
            Self::Max(atomic) => vec![atomic.command(AtomicOperation::Max)?],
            Self::Del { keys } => vec![Command::Delete(keys.iter().map(key).collect::<Result<_, _>>()?)],
            Self::Scan {
                range,
                limit,
                reverse,
                keys,
            } => vec![Command::Scan(Scan {
                range: range.to_range(),
                limit: *limit,
                reverse: *reverse,
                keys_only: *keys,
            })],
            Self::Count { range } => vec![Command::Count(range.to_range())],
            Self::Ttl { key: name } => vec![Command::Lease(LeaseCommand::Ttl(key(name)?))],
            Self::Lease(action) => vec![Command::Lease(LeaseCommand::Lease(action.clone()))],
            Self::Leader { key: name, follow } => vec![Command::Lease(LeaseCommand::Leader {
                key: key(name)?,
                follows: *follow,
            })],
            Self::Outcome { token } => vec![command::outcome(token)?],
            Self::Status { watch: None } => vec![Command::Status],
            Self::Doctor => vec![Command::Doctor],
            Self::Ranges => vec![Command::Ranges],
            Self::Fault(fault) => vec![Command::Fault {
                action: fault.action.name().to_owned(),
                target: fault.target.clone(),
            }],
            Self::Move { range, node, wait } => vec![wait.command(command::move_range(range, node.clone())?)],
            Self::Split(border) => vec![border.command(true)?],
            Self::Merge(border) => vec![border.command(false)?],
            Self::Region(RegionAction::Drain { region }) => {
                vec![Command::ChangeRanges(RangeChange::Drain(region.clone()))]
            }
            Self::Region(RegionAction::Undrain { region }) => {
                vec![Command::ChangeRanges(RangeChange::Undrain(region.clone()))]
            }
            Self::Node(NodeAction::Decommission { name }) => vec![Command::Decommission(name.clone())],
            Self::Adopt => vec![command::adopt()],
            Self::RaiseVersion => vec![Command::RaiseVersion],
            Self::Pin { range } => vec![command::pin(range, RangeChange::Pin)?],
            Self::Unpin { range } => vec![command::pin(range, RangeChange::Unpin)?],
            Self::Trace(trace) => vec![trace.action.command()?],
            Self::Status { watch: Some(_) }
            | Self::Dev(_)
            | Self::Lock(_)
            | Self::Elect(_)
            | Self::Postgres { .. }
            | Self::Shell
            | Self::Verify(_)
            | Self::Completions { .. }
            | Self::Man { .. }
            | Self::Watch(_)
            | Self::Import(_)
            | Self::Export(_)
            | Self::Migrate(_)
            | Self::User(_)
            | Self::Role(_)
            | Self::Bench(_)
            | Self::Archive(_)
            | Self::Fork(_)
            | Self::LostCommits(_) => return Ok(None),
        };
        Ok(Some(commands))
    }

    /// For `lock` and `elect`: what to take, and the program to run meanwhile.
    pub(crate) fn claim(&self) -> Result<Option<(Claim, &[OsString])>, Failure> {
        let (name, value, waits, holding) = match self {
            Self::Lock(lock) => (&lock.key, Vec::new(), !lock.no_wait, &lock.holding),
            Self::Elect(elect) => (&elect.key, elect.value.as_bytes().to_vec(), true, &elect.holding),
            _ => return Ok(None),
        };
        let claim = Claim {
            key: key(name)?,
            value,
            ttl: holding.ttl.unwrap_or(LOCK_TTL),
            waits,
        };
        Ok(Some((claim, holding.program.as_slice())))
    }
}

impl Traced {
    fn command(&self) -> Result<Command, Failure> {
        let command = match self {
            Self::Get { key: name } => get(name)?,
            Self::Put(put) => put.command()?,
            Self::Del { keys } => Command::Delete(keys.iter().map(key).collect::<Result<_, _>>()?),
            Self::Scan { range } => Command::Scan(Scan {
                range: range.to_range(),
                ..Scan::default()
            }),
            Self::Count { range } => Command::Count(range.to_range()),
        };
        command::traced(command)
    }
}

impl Put {
    fn command(&self) -> Result<Command, Failure> {
        let value = self.value.as_bytes();
        let source = Source::of(value).filter(|_| !self.literal);
        Ok(Command::Put {
            key: key(&self.key)?,
            value: source.unwrap_or_else(|| Source::Given(value.to_vec())),
            expiry: self.ttl.map(Expiry::Ttl).or(self.lease.map(Expiry::Lease)),
        })
    }
}

impl Atomic {
    fn command(&self, operation: AtomicOperation) -> Result<Command, Failure> {
        Ok(Command::Atomic {
            key: key(&self.key)?,
            operation,
            operand: self.number,
        })
    }
}

impl Border {
    fn command(&self, is_split: bool) -> Result<Command, Failure> {
        if self.table {
            let row = TableRow {
                table: self.key.to_string_lossy().into_owned(),
                values: self.values.clone(),
            };
            let waits = !self.wait.no_wait;
            return Ok(Command::ChangeAtRow { row, is_split, waits });
        }
        let at = key(&self.key)?.0;
        Ok(self.wait.command(match is_split {
            true => RangeChange::Split(at),
            false => RangeChange::Merge(at),
        }))
    }
}

impl Wait {
    fn command(self, change: RangeChange) -> Command {
        match self.no_wait {
            true => Command::ChangeRanges(change),
            false => Command::CompleteChange(change),
        }
    }
}

impl RangeArgs {
    pub(crate) fn to_range(&self) -> meridian_client::KeyRange {
        let bytes = |text: &OsString| Key::from(text.as_bytes());
        command::range(self.start.as_ref().map(bytes), self.end.as_ref().map(bytes))
    }
}

fn key(text: &OsString) -> Result<Key, Failure> {
    match text.as_bytes() {
        [] => Err(Failure::usage("a key must not be empty")),
        bytes => Ok(bytes.into()),
    }
}

fn get(name: &OsString) -> Result<Command, Failure> {
    Ok(Command::Get {
        key: key(name)?,
        for_update: false,
    })
}
