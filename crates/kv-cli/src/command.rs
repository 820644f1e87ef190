//! Parses the commands of the shell.

mod leases;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use meridian_client::proto::{AdoptAdjudicators, RangeMove};
use meridian_client::{AtomicOperation, CommitToken, Expiry, Key, KeyRange, RangeChange};
use meridian_rpc::convert::range_from_bytes;

pub use self::leases::{Claim, LeaseCommand};
use crate::args::seconds;
use crate::failure::Failure;
pub use crate::help::HELP;
use crate::key_names::TableRow;
use crate::text::{escape, parse_token};
use crate::value::Source;
use crate::words::Word;

/// How long each measurement of `bench` runs by default.
const BENCH_TIME: Duration = Duration::from_secs(3);

/// One command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Begin a transaction.
    Begin {
        /// Validate all reads at commit.
        serializable: bool,
        /// Refuse writes.
        read_only: bool,
        /// Read the past instead of the present.
        past: Option<Past>,
    },
    /// Commit the open transaction.
    Commit,
    /// Roll the open transaction back.
    Rollback,
    /// Set a savepoint in the open transaction.
    Savepoint(String),
    /// Undo the writes since a savepoint.
    RollbackTo(String),
    /// Read one key.
    Get {
        /// The key.
        key: Key,
        /// Lock it, and validate it at commit.
        for_update: bool,
    },
    /// Set one key.
    Put {
        /// The key.
        key: Key,
        /// Its new value.
        value: Source,
        /// When it expires.
        expiry: Option<Expiry>,
    },
    /// Change the number that is the value of a key.
    Atomic {
        /// The key.
        key: Key,
        /// Add, min or max.
        operation: AtomicOperation,
        /// The other number.
        operand: i64,
    },
    /// Delete keys.
    Delete(Vec<Key>),
    /// Delete all keys of a range.
    DeleteRange(KeyRange),
    /// Read a range.
    Scan(Scan),
    /// Count the keys of a range.
    Count(KeyRange),
    /// Use times to live, leases, locks and elections.
    Lease(LeaseCommand),
    /// Find out whether a transaction has committed.
    Outcome(CommitToken),
    /// Show nodes, services, ranges and alarms.
    Status,
    /// Find problems of the cluster.
    Doctor,
    /// Checks the cluster against its invariants.
    Verify,
    /// Show the key ranges and their owners.
    Ranges,
    /// Use another region; `None`: show the regions.
    Region(Option<String>),
    /// Inject a fault into a cluster that runs in one process.
    Fault {
        /// show, cut, heal, kill, restart
        action: String,
        /// A region, a link or a node.
        target: String,
    },
    /// Measure reads and commits between regions, each for this long.
    Bench(Duration),
    /// Change the key ranges.
    ChangeRanges(RangeChange),
    /// Change the key ranges, and wait until the change is complete.
    CompleteChange(RangeChange),
    /// Split or merge ranges at a boundary in a table.
    ChangeAtRow {
        /// The boundary.
        row: TableRow,
        /// Otherwise it is a merge.
        is_split: bool,
        /// Wait until the change is complete.
        waits: bool,
    },
    /// Remove a node, and wait until it is gone.
    Decommission(String),
    /// Raise the cluster version.
    RaiseVersion,
    /// Show where the time of transactions goes.
    Trace(Tracing),
    /// Show the help.
    Help,
    /// Leave the shell.
    Exit,
}

/// Which transactions to trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tracing {
    /// All from now on.
    On,
    /// None.
    Off,
    /// The one that this command runs or begins.
    One(Box<Command>),
}

/// Which rows to read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// The keys.
    pub range: KeyRange,
    /// At most this many rows.
    pub limit: Option<u64>,
    /// Start at the end of the range.
    pub reverse: bool,
    /// Leave out the values.
    pub keys_only: bool,
}

/// The names of all commands, also for completion.
pub const NAMES: &[&str] = &[
    "add",
    "adopt",
    "begin",
    "bench",
    "commit",
    "count",
    "del",
    "delrange",
    "doctor",
    "elect",
    "exit",
    "export",
    "fault",
    "get",
    "guard",
    "help",
    "import",
    "leader",
    "lease",
    "lock",
    "max",
    "merge",
    "min",
    "move",
    "node",
    "outcome",
    "pin",
    "put",
    "raise-version",
    "ranges",
    "region",
    "rollback",
    "savepoint",
    "scan",
    "split",
    "status",
    "trace",
    "ttl",
    "unlock",
    "unpin",
    "verify",
    "watch",
];

/// Parses one command that has no `--options`.
pub fn parse(words: &[Word]) -> Result<Command, Failure> {
    let Some((name, rest)) = words.split_first() else {
        return Err(Failure::usage("the command is empty"));
    };
    let known = NAMES
        .iter()
        .chain(&["delete", "quit"])
        .find(|known| name.is(known))
        .copied();
    let mut rest = Rest { words: rest };
    let command = match known {
        Some("begin") => begin(&mut rest)?,
        Some("commit") => Command::Commit,
        Some("rollback") if rest.take("to") => Command::RollbackTo(rest.text("a savepoint's name")?),
        Some("rollback") => Command::Rollback,
        Some("savepoint") => Command::Savepoint(rest.text("a savepoint's name")?),
        Some("get") => Command::Get {
            key: rest.key()?,
            for_update: rest.take_both("for", "update")?,
        },
        Some("put") => put(&mut rest)?,
        Some("add") => atomic(&mut rest, AtomicOperation::Add)?,
        Some("min") => atomic(&mut rest, AtomicOperation::Min)?,
        Some("max") => atomic(&mut rest, AtomicOperation::Max)?,
        Some("del" | "delete") => Command::Delete(rest.keys()?),
        Some("delrange") if rest.words.is_empty() => {
            return Err(Failure::usage("delrange needs a prefix, or a start and an end")
                .advise("to delete every key: delrange ''"));
        }
        Some("delrange") => Command::DeleteRange(rest.range()),
        Some("scan") => scan(&mut rest)?,
        Some("count") => Command::Count(rest.range()),
        Some(name @ ("ttl" | "lease" | "lock" | "elect" | "unlock" | "guard" | "leader")) => {
            Command::Lease(leases::parse(name, &mut rest)?)
        }
        Some("outcome") => outcome(&rest.text("a token")?)?,
        Some("status") => Command::Status,
        Some("doctor") => Command::Doctor,
        Some("verify") => Command::Verify,
        Some("ranges") => Command::Ranges,
        Some("region") => match rest.optional_text("a region")?.as_deref() {
            Some("drain") => Command::ChangeRanges(RangeChange::Drain(rest.text("a region")?)),
            Some("undrain") => Command::ChangeRanges(RangeChange::Undrain(rest.text("a region")?)),
            region => Command::Region(region.map(str::to_owned)),
        },
        Some("node") => match rest.text("what to do")?.as_str() {
            "decommission" => Command::Decommission(rest.text("a node")?),
            _ => return Err(Failure::usage("write: node decommission NAME")),
        },
        Some("adopt") => adopt(),
        Some("raise-version") => Command::RaiseVersion,
        Some("pin") => pin(&rest.text("a range")?, RangeChange::Pin)?,
        Some("unpin") => pin(&rest.text("a range")?, RangeChange::Unpin)?,
        Some("fault") => Command::Fault {
            action: rest
                .optional_text("what to do")?
                .unwrap_or_else(|| "show".to_owned()),
            target: rest
                .optional_text("a region, a link or a node")?
                .unwrap_or_default(),
        },
        Some("bench") => {
            let time = rest.optional_text("how many seconds")?;
            let time = time.map_or(Ok(BENCH_TIME), |text| seconds(&text));
            Command::Bench(time.map_err(Failure::usage)?)
        }
        Some("move") => {
            Command::CompleteChange(move_range(&rest.text("a range")?, rest.text("an adjudicator")?)?)
        }
        Some("split") => Command::CompleteChange(RangeChange::Split(rest.key()?.0)),
        Some("merge") => Command::CompleteChange(RangeChange::Merge(rest.key()?.0)),
        Some("trace") => trace(&mut rest)?,
        Some("help") => Command::Help,
        Some("exit" | "quit") => Command::Exit,
        _ => {
            return Err(Failure::usage(format!("unknown command {}", escape(&name.bytes)))
                .advise("help lists the commands"));
        }
    };
    match rest.words.first() {
        None => Ok(command),
        Some(word) => Err(Failure::usage(format!("unexpected {}", escape(&word.bytes)))
            .advise("put a value that contains blanks in quotes; help lists the commands")),
    }
}

/// `-` is an ordinary value here, because standard input may have the commands.
fn put(rest: &mut Rest<'_>) -> Result<Command, Failure> {
    let (key, word) = (rest.key()?, rest.word("a value")?);
    let value = match &word.bytes[..] {
        [b'@', path @ ..] if word.starts_bare && !path.is_empty() => {
            Source::File(OsStr::from_bytes(&with_home(path)).into())
        }
        value => Source::Given(value.to_vec()),
    };
    Ok(Command::Put {
        key,
        value,
        expiry: None,
    })
}

fn atomic(rest: &mut Rest<'_>, operation: AtomicOperation) -> Result<Command, Failure> {
    let (key, text) = (rest.key()?, rest.text("a number")?);
    let operand = text.parse();
    Ok(Command::Atomic {
        key,
        operation,
        operand: operand.map_err(|_| Failure::usage(format!("{text} is not a 64-bit integer")))?,
    })
}

/// Replaces `~/` at the start of a path, as a Unix shell does.
pub(crate) fn with_home(path: &[u8]) -> Vec<u8> {
    match (path, std::env::var_os("HOME")) {
        ([b'~', b'/', ..], Some(home)) => [home.as_bytes(), &path[1..]].concat(),
        _ => path.to_vec(),
    }
}

fn trace(rest: &mut Rest<'_>) -> Result<Command, Failure> {
    if rest.take("on") {
        return Ok(Command::Trace(Tracing::On));
    }
    if rest.take("off") {
        return Ok(Command::Trace(Tracing::Off));
    }
    let command = match parse(rest.words) {
        Err(failure) if rest.words.is_empty() => {
            Err(failure.advise("use trace on, trace off, or trace COMMAND"))
        }
        result => result,
    }?;
    rest.words = &[];
    traced(command)
}

/// Traces a command, if it runs or begins a transaction.
pub fn traced(command: Command) -> Result<Command, Failure> {
    match command {
        Command::Begin { .. }
        | Command::Get { .. }
        | Command::Put { .. }
        | Command::Atomic { .. }
        | Command::Delete(_)
        | Command::DeleteRange(_)
        | Command::Scan(_)
        | Command::Count(_) => Ok(Command::Trace(Tracing::One(Box::new(command)))),
        _ => Err(
            Failure::usage("only a command that runs or begins a transaction can be traced").advise(
                "those are begin, get, put, add, min, max, del, delrange, scan and count; trace on traces all that follow",
            ),
        ),
    }
}

/// Which snapshot of the past a transaction reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    /// The one at this timestamp.
    At(u64),
    /// Any that is at most this many seconds old.
    Stale(u64),
}

fn begin(rest: &mut Rest<'_>) -> Result<Command, Failure> {
    let (mut serializable, mut read_only, mut past) = (false, false, None);
    loop {
        if rest.take("serializable") {
            serializable = true;
        } else if rest.take_both("read", "only")? {
            read_only = true;
        } else if past.is_none() && rest.take("at") {
            past = Some(Past::At(rest.number("at", "a timestamp")?));
            read_only = true;
        } else if past.is_none() && rest.take("stale") {
            past = Some(Past::Stale(rest.number("stale", "a number of seconds")?));
            read_only = true;
        } else {
            return Ok(Command::Begin {
                serializable,
                read_only,
                past,
            });
        }
    }
}

fn scan(rest: &mut Rest<'_>) -> Result<Command, Failure> {
    let mut scan = Scan {
        range: rest.range(),
        ..Scan::default()
    };
    loop {
        if rest.take("limit") {
            scan.limit = Some(rest.number("limit", "a number of rows")?);
        } else if rest.take("reverse") {
            scan.reverse = true;
        } else if rest.take("keys") {
            scan.keys_only = true;
        } else {
            return Ok(Command::Scan(scan));
        }
    }
}

/// The range that the user gave: all keys, a prefix, or a start and an end (empty: without end).
pub fn range(start: Option<Key>, end: Option<Key>) -> KeyRange {
    match (start, end) {
        (None, _) => KeyRange::all(),
        (Some(prefix), None) => KeyRange::prefix(prefix),
        (Some(start), Some(end)) => range_from_bytes(start.0, end.0),
    }
}

/// The words of a command that are not parsed yet.
struct Rest<'a> {
    words: &'a [Word],
}

/// Options that may follow a range. A key of this name has to be quoted.
pub(crate) const SCAN_KEYWORDS: [&str; 3] = ["limit", "reverse", "keys"];

impl<'a> Rest<'a> {
    fn take(&mut self, keyword: &str) -> bool {
        match self.words.split_first() {
            Some((word, rest)) if word.is(keyword) => {
                self.words = rest;
                true
            }
            _ => false,
        }
    }

    fn take_both(&mut self, first: &str, second: &str) -> Result<bool, Failure> {
        if !self.take(first) {
            return Ok(false);
        }
        if !self.take(second) {
            return Err(Failure::usage(format!("expected {second} after {first}")));
        }
        Ok(true)
    }

    fn word(&mut self, what: &str) -> Result<&'a Word, Failure> {
        let (word, rest) = self
            .words
            .split_first()
            .ok_or_else(|| Failure::usage(format!("{what} is missing")))?;
        self.words = rest;
        Ok(word)
    }

    fn text(&mut self, what: &str) -> Result<String, Failure> {
        let word = self.word(what)?;
        String::from_utf8(word.bytes.clone())
            .map_err(|_| Failure::usage(format!("{what} must be UTF-8 text")))
    }

    fn number(&mut self, keyword: &str, what: &str) -> Result<u64, Failure> {
        let text = self.text(what)?;
        let number = text.parse().ok().filter(|number| *number > 0);
        number.ok_or_else(|| Failure::usage(format!("{keyword} needs a number above 0, not {text}")))
    }

    fn optional_text(&mut self, what: &str) -> Result<Option<String>, Failure> {
        if self.words.is_empty() {
            Ok(None)
        } else {
            self.text(what).map(Some)
        }
    }

    fn key(&mut self) -> Result<Key, Failure> {
        let word = self.word("a key")?;
        if word.bytes.is_empty() {
            return Err(Failure::usage("a key must not be empty"));
        }
        Ok(word.bytes.as_slice().into())
    }

    fn keys(&mut self) -> Result<Vec<Key>, Failure> {
        let mut keys = vec![self.key()?];
        while !self.words.is_empty() {
            keys.push(self.key()?);
        }
        Ok(keys)
    }

    fn range(&mut self) -> KeyRange {
        let start = self.bound();
        let end = start.as_ref().and_then(|_| self.bound());
        range(start, end)
    }

    fn bound(&mut self) -> Option<Key> {
        let (word, rest) = self.words.split_first()?;
        if SCAN_KEYWORDS.iter().any(|option| word.is(option)) {
            return None;
        }
        self.words = rest;
        Some(word.bytes.as_slice().into())
    }
}

/// `adopt`
pub fn adopt() -> Command {
    Command::ChangeRanges(RangeChange::Adopt(AdoptAdjudicators {}))
}

/// Asks for the outcome of the transaction with this token.
pub(crate) fn outcome(token: &str) -> Result<Command, Failure> {
    parse_token(token).map(Command::Outcome).ok_or_else(|| {
        Failure::usage(format!(
            "{token} is not a token; a token has the form TXN:START:HOME"
        ))
    })
}

/// `move r3 adjudicator-b`. The `r` may be left out.
pub fn move_range(range: &str, node: String) -> Result<RangeChange, Failure> {
    let range = range_number(range)?;
    Ok(RangeChange::Move(RangeMove { range, node }))
}

/// `pin 1` and `unpin 1`
pub(crate) fn pin(range: &str, change: fn(u64) -> RangeChange) -> Result<Command, Failure> {
    Ok(Command::ChangeRanges(change(range_number(range)?)))
}

fn range_number(range: &str) -> Result<u64, Failure> {
    let number = range.strip_prefix('r').unwrap_or(range);
    number.parse().map_err(|_| {
        Failure::usage(format!(
            "{range} is not a range; ranges are called 1, 2 and so on"
        ))
    })
}
