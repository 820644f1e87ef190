//! The statistics of a SQL node, and how any node gathers those of all.
//!
//! ```text
//! view ─ask─> this node ─Peers─> each other node ─Question::answer─> its Monitor
//! ```
//!
//! Statistics are in the memory of the node that has counted them. Nodes trust each other: the one
//! that asks decides what its user may see and do. Questions and answers are JSON, and nodes of
//! other releases read them. So a new field needs a default, and none may change its meaning.
//!
//! | module | purpose |
//! |---|---|
//! | `announcements` | tells all nodes that privileges have changed |
//! | `backends` | the list of the node's sessions |
//! | `counts`, `sizes` | `pg_stat_database`, `pg_stat_all_tables`, `pg_relation_size`, … |
//! | `database` | what the monitor needs of the engine of a database |
//! | `metrics`, `figure` | the counters of the node, and their names in its status |
//! | `contention_stats`, `contention` | the contended rows and statements; `meridian.last_commit` |
//! | `gather` | asks all nodes in parallel, and warns of those that do not answer |
//! | `handovers` | hands the changes of temporary objects to all nodes |
//! | `jobs` | `meridian.jobs` |
//! | `leases` | asks which liveness leases have a node |
//! | `nodes` | `meridian.sql_nodes` |
//! | `peers` | how a node reaches the others |
//! | `replication` | `pg_stat_replication` |
//! | `sessions` | `pg_stat_activity`, `meridian.sessions`, `pg_stat_ssl` |
//! | `pids`, `signals` | finds a session by its pid; cancels and terminates it |
//! | `statement_table`, `call_counters` | counts the calls of statements |
//! | `statements` | `pg_stat_statements`, `meridian.statement_plans` |
//! | `subscriptions` | `pg_stat_subscription` |
//! | `table_users` | waits for the open transactions that have used a table |
//! | `tables` | the counts of databases, tables and indexes |
//!
//! This crate is an internal part of Meridian, whose interface may change in any release.
#![forbid(unsafe_code)]

pub mod announcements;
pub mod backends;
mod call_counters;
mod contention;
pub mod contention_stats;
mod counts;
pub mod database;
pub mod figure;
mod gather;
pub mod handovers;
mod jobs;
mod leases;
mod metrics;
mod nodes;
pub mod peers;
mod pids;
mod replication;
mod sessions;
mod signals;
mod sizes;
pub mod statement_table;
mod statements;
mod subscriptions;
mod table_users;
mod tables;

use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use meridian_sql_executor::{ExecutionContext, WaitingFunction};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::liveness::Liveness;
use meridian_sql_ir::system::Relation;
use meridian_sql_jobs::Jobs;
use meridian_sql_transaction::Clock;
use meridian_sql_types::memory::Budget;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::announcements::{Announcement, Announcements};
use self::backends::Backends;
use self::contention_stats::Contention;
pub(crate) use self::gather::{Answers, ask, tell};
use self::handovers::{Handover, Handovers};
use self::metrics::Metrics;
use self::peers::{MAX_ANSWER_BYTES, Peer, Peers};
use self::statement_table::StatementTable;

/// The name and the region of a node that is not told them.
const LOCAL: &str = "local";

/// The statistics views.
pub static RELATIONS: &[&[Relation]] = &[
    contention::RELATIONS,
    counts::databases::RELATIONS,
    counts::relations::RELATIONS,
    counts::server::RELATIONS,
    jobs::RELATIONS,
    nodes::RELATIONS,
    replication::RELATIONS,
    sessions::RELATIONS,
    statements::RELATIONS,
    subscriptions::RELATIONS,
];

/// The functions apart from [`WAITING_FUNCTIONS`].
pub fn functions() -> impl Iterator<Item = Descriptor> {
    counts::server::FUNCTIONS
        .iter()
        .copied()
        .chain(statements::set_functions())
}

/// The scalar functions that wait for other nodes or for the store.
pub static WAITING_FUNCTIONS: &[&[WaitingFunction]] = &[
    contention::FUNCTIONS,
    gather::FUNCTIONS,
    signals::FUNCTIONS,
    statements::FUNCTIONS,
    sizes::FUNCTIONS,
    counts::functions::FUNCTIONS,
];

/// What a node can be asked, or told to do.
pub(crate) trait Question: Serialize + DeserializeOwned + Send + Sync {
    /// Its name between nodes.
    const TOPIC: &'static str;
    /// At most [`MAX_ANSWER_BYTES`] as JSON, which has no NaN and only strings as the keys of maps.
    type Answer: Serialize + DeserializeOwned + Send + Sync + 'static;

    /// Answers from the memory of a node.
    fn answer(self, node: &Monitor) -> Self::Answer;
}

/// A longer question is not urgent, whatever its topic.
const MAX_URGENT_BYTES: usize = 16 << 10;

/// A question in transit.
#[derive(Serialize, Deserialize)]
struct Envelope {
    topic: String,
    question: serde_json::Value,
}

/// What the engines of all databases of a node share.
pub struct Monitor {
    peers: Option<Arc<dyn Peers>>,
    /// The time of the node.
    pub clock: Clock,
    started_at: i64,
    budget: Arc<Budget>,
    /// The counters of the node.
    pub metrics: Metrics,
    /// The most contended rows and statements.
    pub contention: Contention,
    /// What other nodes have announced.
    pub announcements: Announcements,
    /// The changes of temporary objects on their way between nodes.
    pub handovers: Handovers,
    /// The background jobs.
    pub jobs: Jobs,
    /// The claims of the node. They need one of its jobs, so they are set afterwards.
    pub liveness: OnceLock<Arc<Liveness>>,
    /// The keepalives that the workers of subscriptions have received.
    pub keepalives: Mutex<subscriptions::Keepalives>,
    version: String,
    /// The open sessions.
    pub backends: Arc<Backends>,
    next_pid: AtomicU32,
    /// The statistics of the open databases.
    pub databases: tables::Databases,
    /// The entries of `pg_stat_statements`.
    pub statements: Arc<StatementTable>,
}

impl Monitor {
    /// `version`: the release of the node. `settings`: those of its configuration.
    pub fn new(
        peers: Option<Arc<dyn Peers>>,
        version: &str,
        settings: &[(String, String)],
        clock: &Clock,
        budget: &Arc<Budget>,
    ) -> Arc<Self> {
        Arc::new(Self {
            peers,
            clock: clock.clone(),
            started_at: clock(),
            budget: budget.clone(),
            metrics: Metrics::default(),
            contention: Contention::default(),
            announcements: Announcements::default(),
            handovers: Handovers::default(),
            jobs: Jobs::default(),
            liveness: OnceLock::new(),
            keepalives: Mutex::default(),
            version: version.to_owned(),
            backends: Arc::default(),
            // So that a restart does not give out the same pids again.
            next_pid: AtomicU32::new(clock() as u32),
            databases: tables::Databases::default(),
            statements: Arc::new(StatementTable::new(settings, clock())),
        })
    }

    /// That of the node on which a statement runs.
    pub fn of(run: &ExecutionContext) -> SqlResult<&Self> {
        let monitor: Option<&Self> = run.session.monitor.downcast_ref();
        monitor.ok_or_else(|| SqlError::internal("a statement without a monitor"))
    }

    /// This node.
    pub fn own(&self) -> Peer {
        let local = || Peer {
            name: LOCAL.to_owned(),
            region: LOCAL.to_owned(),
        };
        self.peers.as_ref().map_or_else(local, |peers| peers.own())
    }

    /// All SQL nodes, in the order of their names.
    fn nodes(&self) -> Vec<Peer> {
        let mut nodes = self
            .peers
            .as_ref()
            .map(|peers| peers.others())
            .unwrap_or_default();
        nodes.push(self.own());
        nodes.sort();
        nodes
    }

    fn dispatch(&self, Envelope { topic, question }: Envelope) -> Result<Vec<u8>, String> {
        match topic.as_str() {
            Announcement::TOPIC => self.reply::<Announcement>(question),
            Handover::TOPIC => self.reply::<Handover>(question),
            contention::Rows::TOPIC => self.reply::<contention::Rows>(question),
            contention::Statements::TOPIC => self.reply::<contention::Statements>(question),
            contention::Reset::TOPIC => self.reply::<contention::Reset>(question),
            jobs::List::TOPIC => self.reply::<jobs::List>(question),
            leases::Vouch::TOPIC => self.reply::<leases::Vouch>(question),
            nodes::Status::TOPIC => self.reply::<nodes::Status>(question),
            replication::Senders::TOPIC => self.reply::<replication::Senders>(question),
            sessions::Sessions::TOPIC => self.reply::<sessions::Sessions>(question),
            signals::Find::TOPIC => self.reply::<signals::Find>(question),
            signals::Signal::TOPIC => self.reply::<signals::Signal>(question),
            statements::Entries::TOPIC => self.reply::<statements::Entries>(question),
            statements::Evictions::TOPIC => self.reply::<statements::Evictions>(question),
            statements::Reset::TOPIC => self.reply::<statements::Reset>(question),
            subscriptions::Received::TOPIC => self.reply::<subscriptions::Received>(question),
            table_users::Users::TOPIC => self.reply::<table_users::Users>(question),
            tables::OfDatabases::TOPIC => self.reply::<tables::OfDatabases>(question),
            tables::OfRelations::TOPIC => self.reply::<tables::OfRelations>(question),
            tables::ResetCounts::TOPIC => self.reply::<tables::ResetCounts>(question),
            _ => Err(format!(
                "its release, {}, does not know \"{topic}\"",
                self.version
            )),
        }
    }

    fn reply<Q: Question>(&self, question: serde_json::Value) -> Result<Vec<u8>, String> {
        let question: Q = serde_json::from_value(question).map_err(unreadable)?;
        let answer: Result<Q::Answer, String> = Ok(question.answer(self));
        serde_json::to_vec(&answer).map_err(|error| format!("it cannot write its answer: {error}"))
    }

    /// Whether a question should not wait behind others. An operator must be able to terminate the
    /// sessions that flood this node with them, and to revoke their privileges. A late
    /// answer about a lease costs two commits, and late temporary objects cost reads.
    pub fn is_urgent(question: &[u8]) -> bool {
        // An urgent answer runs on a thread that serves statements.
        if question.len() > MAX_URGENT_BYTES {
            return false;
        }
        let topics = [
            signals::Find::TOPIC,
            signals::Signal::TOPIC,
            Announcement::TOPIC,
            Handover::TOPIC,
            leases::Vouch::TOPIC,
        ];
        let envelope = serde_json::from_slice::<Envelope>(question);
        envelope.is_ok_and(|envelope| topics.contains(&envelope.topic.as_str()))
    }

    /// The answer to another node, as a `Result` whose error is a clause about this node.
    pub fn answer(&self, question: &[u8]) -> Bytes {
        let envelope = serde_json::from_slice(question).map_err(unreadable);
        let why = match envelope.and_then(|envelope| self.dispatch(envelope)) {
            Ok(answer) if answer.len() <= MAX_ANSWER_BYTES => return answer.into(),
            Ok(answer) => format!("its answer has {} bytes, which is too long", answer.len()),
            Err(why) => why,
        };
        serde_json::json!({ "Err": why }).to_string().into()
    }
}

fn unreadable(error: serde_json::Error) -> String {
    format!("it cannot read the question: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(question: &str) -> serde_json::Value {
        let clock: Clock = Arc::new(|| 7);
        let answer = Monitor::new(None, "0.1.0", &[], &clock, &Arc::default()).answer(question.as_bytes());
        serde_json::from_slice(&answer).unwrap()
    }

    #[test]
    fn fields_of_newer_releases_are_ignored() {
        let found = answer(r#"{"topic": "status", "question": {"new": 1}, "also": 2}"#);
        assert_eq!(found["Ok"]["started_at"], 7);
    }

    #[test]
    fn signals_are_urgent_and_statistics_are_not() {
        let questions = [
            r#"{"topic": "find sessions", "question": {"Pid": 7}}"#,
            r#"{"topic": "signal", "question": {"kind": "Cancel", "sessions": [7]}}"#,
            r#"{"topic": "sessions", "question": {}}"#,
            "[",
        ];
        let found = questions.map(|question| Monitor::is_urgent(question.as_bytes()));
        assert_eq!(found, [true, true, false, false]);
    }

    #[test]
    fn unknown_topics_and_garbage_are_answered_with_errors() {
        let why = |question| answer(question)["Err"].as_str().unwrap().to_owned();
        assert!(why(r#"{"topic": "weather", "question": {}}"#).contains("does not know \"weather\""));
        assert!(why(r#"{"topic": "status", "question": 3}"#).contains("cannot read"));
        assert!(why("[").contains("cannot read"));
    }
}
