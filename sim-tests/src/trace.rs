//! The log of a simulation, with simulated time and node on each line. It is hashed, and printed or
//! written to a file on request.
//!
//! Two runs with the same hash are the same run: it covers the services' log lines down to level
//! debug, their protocol events, and every byte sent. The protocol events are kept for the
//! checkers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::fs::File;
use std::hash::{DefaultHasher, Hasher};
use std::io::{BufWriter, Write as _};
use std::sync::Arc;

use meridian_protocol::events::TARGET;
use meridian_types::mutation::PATHS;
use meridian_types::{ReplicaId, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::filter;

use crate::cluster::time::SimTime;
use crate::events::{self, Fields, LoggedEvent};

/// What to print or write.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Print log lines of this level and above to stdout.
    pub print: Option<Level>,
    /// Write everything that is hashed to this file.
    pub file: Option<std::path::PathBuf>,
}

/// Collects log lines, events and sent bytes. Clones share them.
#[derive(Clone)]
pub struct Trace {
    inner: Arc<Mutex<Inner>>,
    time: SimTime,
}

struct Inner {
    hasher: DefaultHasher,
    lines: u64,
    print: Option<Level>,
    file: Option<BufWriter<File>>,
    events: Vec<LoggedEvent>,
    /// Errors of events that could not be read.
    unreadable: Vec<String>,
    /// How often each optional path was taken.
    paths: BTreeMap<String, u64>,
}

impl Trace {
    /// An empty log.
    pub fn new(options: &Options, time: SimTime) -> std::io::Result<Self> {
        let file = options.file.as_ref().map(File::create).transpose()?;
        let inner = Inner {
            hasher: DefaultHasher::new(),
            lines: 0,
            print: options.print,
            file: file.map(BufWriter::new),
            events: Vec::new(),
            unreadable: Vec::new(),
            paths: BTreeMap::new(),
        };
        Ok(Self {
            inner: Arc::new(Mutex::new(inner)),
            time,
        })
    }

    /// Collects this thread's log lines as long as the guard lives.
    pub fn install(&self) -> tracing::subscriber::DefaultGuard {
        let services = [
            "meridian_journal",
            "meridian_adjudicator",
            "meridian_storage",
            "meridian_query",
            "meridian_router",
            "meridian_client",
            "meridian_rpc",
            "meridian",
            "sim_tests",
        ];
        let wanted = services.map(|target| (target, Level::DEBUG));
        // These targets also cover the span that names the node.
        let filter = filter::Targets::new()
            .with_targets(wanted)
            .with_target("turmoil", Level::INFO)
            .with_target(PATHS, Level::TRACE)
            .with_target(TARGET, Level::TRACE);
        tracing::subscriber::set_default(Lines {
            trace: self.clone(),
            filter,
            spans: Mutex::default(),
        })
    }

    /// Adds bytes that were sent.
    pub fn wire(&self, from: &str, to: &str, bytes: &[u8]) {
        let mut inner = self.lock();
        inner.hasher.write(bytes);
        if inner.file.is_some() {
            let mut hasher = DefaultHasher::new();
            hasher.write(bytes);
            let digest = hasher.finish();
            let line = format!(
                "{} {from} -> {to}: {} bytes {digest:016x}",
                self.time,
                bytes.len()
            );
            inner.write(&line);
        }
    }

    /// The hash of everything so far, and the number of log lines.
    pub fn digest(&self) -> (u64, u64) {
        let mut inner = self.lock();
        if let Some(file) = &mut inner.file {
            // The hash is the result. The file only helps readers.
            let _ = file.flush();
        }
        (inner.hasher.finish(), inner.lines)
    }

    /// Reads the protocol events so far. `read` must not log.
    pub fn with_events<T>(&self, read: impl FnOnce(&[LoggedEvent]) -> T) -> T {
        read(&self.lock().events)
    }

    /// The protocol events so far, and errors of those that could not be read.
    pub fn take_events(&self) -> (Vec<LoggedEvent>, Vec<String>) {
        let mut inner = self.lock();
        (
            std::mem::take(&mut inner.events),
            std::mem::take(&mut inner.unreadable),
        )
    }

    /// How often each optional path was taken so far.
    pub fn paths(&self) -> BTreeMap<String, u64> {
        self.lock().paths.clone()
    }

    fn event(&self, node: &Arc<str>, fields: &Fields) {
        let mut inner = self.lock();
        fields.hash_into(&mut inner.hasher);
        let event = match events::read(fields) {
            Ok(event) => event,
            Err(why) => return inner.unreadable.push(format!("{node}: {why}")),
        };
        let logged = LoggedEvent {
            node: node.clone(),
            at: self.time.elapsed(),
            now: Timestamp(self.time.epoch_ns()),
            event,
        };
        let is_printed = inner.print.is_some_and(|wanted| wanted >= Level::DEBUG);
        if is_printed || inner.file.is_some() {
            let line = logged.to_string();
            inner.print(&line, is_printed);
            inner.write(&line);
        }
        inner.events.push(logged);
    }

    fn line(&self, level: Level, line: &str) {
        let line = format!("{} {line}", self.time);
        let mut inner = self.lock();
        inner.lines += 1;
        inner.hasher.write(line.as_bytes());
        let is_printed = inner.print.is_some_and(|wanted| level <= wanted);
        inner.print(&line, is_printed);
        inner.write(&line);
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    fn print(&self, line: &str, is_printed: bool) {
        if is_printed {
            // The reader may have closed the pipe.
            let _ = writeln!(std::io::stdout(), "{line}");
        }
    }

    fn write(&mut self, line: &str) {
        if let Some(file) = &mut self.file {
            let _ = writeln!(file, "{line}");
        }
    }
}

/// Finds the node of each log line from the spans named `node`, turmoil's and the cluster's. Every
/// step of the simulation enters one for each node; the registry of `tracing_subscriber` is too
/// slow for that.
struct Lines {
    trace: Trace,
    filter: filter::Targets,
    spans: Mutex<Spans>,
}

#[derive(Default)]
struct Spans {
    /// Nodes in the order of their first steps. A span's id is its node's index plus two.
    nodes: Vec<Arc<str>>,
    entered: Vec<u64>,
}

/// The id of all spans that name no node.
const NAMELESS: u64 = 1;
/// The id of a replica's span is this plus the id of the replica.
const REPLICAS: u64 = 1 << 32;

impl Spans {
    fn id(&mut self, name: &str) -> u64 {
        let known = self.nodes.iter().position(|node| **node == *name);
        let index = known.unwrap_or_else(|| {
            self.nodes.push(name.into());
            self.nodes.len() - 1
        });
        index as u64 + NAMELESS + 1
    }

    /// The node of the outermost span that names one.
    fn node(&self) -> Arc<str> {
        let id = self
            .entered
            .iter()
            .find(|id| (NAMELESS + 1..REPLICAS).contains(*id));
        let index = id.and_then(|id| usize::try_from(id - NAMELESS - 1).ok());
        let node = index.and_then(|index| self.nodes.get(index));
        node.cloned().unwrap_or_else(|| "-".into())
    }

    /// Adds the placed replica whose code runs, if any.
    fn with_replica(&self, name: Arc<str>) -> Arc<str> {
        match self.entered.iter().rev().find_map(|id| id.checked_sub(REPLICAS)) {
            Some(replica) => format!("{name}/{}", ReplicaId(replica)).into(),
            None => name,
        }
    }
}

impl Lines {
    fn spans(&self) -> MutexGuard<'_, Spans> {
        self.spans.lock()
    }
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.filter.would_enable(metadata.target(), metadata.level())
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::TRACE)
    }

    fn new_span(&self, attributes: &Attributes<'_>) -> Id {
        let mut name = NodeName(None, self);
        if attributes.metadata().name() == "node" || attributes.metadata().name() == "replica" {
            attributes.record(&mut name);
        }
        Id::from_u64(name.0.unwrap_or(NAMELESS))
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, span: &Id) {
        self.spans().entered.push(span.into_u64());
    }

    fn exit(&self, span: &Id) {
        let mut spans = self.spans();
        let innermost = spans.entered.iter().rposition(|id| *id == span.into_u64());
        innermost.map(|index| spans.entered.remove(index));
    }

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let fields = || {
            let mut fields = Fields::default();
            event.record(&mut fields);
            fields
        };
        if metadata.target() == PATHS {
            let path = fields().text("path").unwrap_or_default().to_owned();
            *self.trace.lock().paths.entry(path).or_default() += 1;
            return;
        }
        let node = self.spans().node();
        if metadata.target() == TARGET {
            let service = service(node, metadata.module_path().unwrap_or_default());
            let name = self.spans().with_replica(service);
            return self.trace.event(&name, &fields());
        }
        let node = self.spans().with_replica(node);
        let target = metadata.target().trim_start_matches("meridian_");
        let mut line = format!("{node:<13} {:<5} {target}:", metadata.level());
        event.record(&mut Text(&mut line));
        self.trace.line(*metadata.level(), &line);
    }
}

/// The name of the service whose code, in `module`, runs on this node. Checkers know services only,
/// whichever of them share a node.
fn service(node: Arc<str>, module: &str) -> Arc<str> {
    let role = module
        .strip_prefix("meridian_")
        .and_then(|rest| rest.split(':').next());
    match role.zip(node.split_once('-')) {
        Some((role, (first, number))) if role != first => format!("{role}-{number}").into(),
        _ => node,
    }
}

/// Reads the name of a node or a replica from a span, as an id.
struct NodeName<'a>(Option<u64>, &'a Lines);

impl Visit for NodeName<'_> {
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "id" {
            self.0 = Some(REPLICAS + value);
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "name" {
            self.0 = Some(self.1.spans().id(value));
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "name" {
            self.0 = Some(self.1.spans().id(format!("{value:?}").trim_matches('"')));
        }
    }
}

struct Text<'a>(&'a mut String);

impl Visit for Text<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string does not fail.
        let _ = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let _ = match field.name() {
            "message" => write!(self.0, " {value}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}

thread_local! {
    // Without this, a panic inside a task would go unnoticed.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Records the panics of this process' simulation thread instead of printing them.
pub fn watch_panics() {
    std::panic::set_hook(Box::new(|info| {
        let what = info.to_string();
        let noted = PANICS.try_with(|panics| {
            if let Ok(mut panics) = panics.try_borrow_mut() {
                panics.push(what.clone());
            }
        });
        if noted.is_err() {
            eprintln!("{what}");
        }
    }));
}

/// Takes the panics recorded so far.
pub fn panics() -> Vec<String> {
    PANICS.with_borrow_mut(std::mem::take)
}
