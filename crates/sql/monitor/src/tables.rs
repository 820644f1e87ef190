//! The counts of databases, tables and indexes, summed over all nodes, and their resets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::catalog::{Catalog, Database};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::Scope;
use meridian_sql_types::tally::{DatabaseCounts, RelationTotals};
use meridian_sql_types::{Oid, SqlError, SqlResult};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::database::{Commit, DatabaseStatistics};
use super::{Monitor, Question, ask, tell};

/// A question about more relations asks for all, so that it stays short.
const MAX_NAMED: usize = 100;
/// How many tables a statement gathers one by one. Each takes a question to all nodes.
const MAX_SINGLE_TABLES: usize = 4;

/// The statistics of the databases that a node has opened. They end with their engines.
#[derive(Default)]
pub struct Databases(Mutex<Vec<(Oid, Weak<dyn DatabaseStatistics>)>>);

impl Databases {
    /// Shows the statistics of a database for as long as they exist.
    pub fn add(&self, database: Oid, statistics: Weak<dyn DatabaseStatistics>) {
        let mut all = self.0.lock();
        all.retain(|(_, known)| known.strong_count() > 0);
        all.push((database, statistics));
    }

    /// See [`DatabaseStatistics::known_catalog`]. `None`: the database is not open here.
    pub fn known_catalog(&self, number: u32) -> Option<Arc<Catalog>> {
        let (_, statistics) = self.find(Some(Database::oid_of(number))).pop()?;
        Some(statistics.known_catalog())
    }

    /// Those of one database, or of all. A database that was opened again can be there twice.
    fn find(&self, only: Option<Oid>) -> Vec<(Oid, Arc<dyn DatabaseStatistics>)> {
        let all = self.0.lock();
        let wanted = all.iter().filter(|(oid, _)| only.is_none_or(|only| only == *oid));
        wanted
            .filter_map(|(oid, known)| Some((*oid, known.upgrade()?)))
            .collect()
    }
}

/// Those of the database in which a statement runs.
pub(crate) fn statistics_of(run: &ExecutionContext, env: &Env) -> SqlResult<Arc<dyn DatabaseStatistics>> {
    let found = Monitor::of(run)?
        .databases
        .find(Some(env.catalog.database.oid()))
        .pop();
    let (_, statistics) = found.ok_or_else(|| SqlError::internal("a database without statistics"))?;
    Ok(statistics)
}

/// When the node has started on which a statement runs.
pub(crate) fn started_at(run: &ExecutionContext) -> SqlResult<i64> {
    Ok(Monitor::of(run)?.started_at)
}

/// Asks for the counts of all databases.
#[derive(Serialize, Deserialize)]
pub(super) struct OfDatabases {}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeDatabases {
    started_at: i64,
    databases: Vec<(Oid, DatabaseCounts)>,
}

impl Question for OfDatabases {
    const TOPIC: &'static str = "databases";
    type Answer = NodeDatabases;

    fn answer(self, node: &Monitor) -> NodeDatabases {
        let (all, now) = (node.databases.find(None).into_iter(), (node.clock)());
        NodeDatabases {
            started_at: node.started_at,
            databases: all.map(|(oid, it)| (oid, it.tally().database(now))).collect(),
        }
    }
}

/// Asks for the counts of the tables and indexes of a database.
#[derive(Serialize, Deserialize)]
pub(super) struct OfRelations {
    database: Oid,
    /// The wanted OIDs and storage ids. A node of an earlier release answers for all.
    only: Option<BTreeSet<u32>>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeRelations {
    relations: Vec<(Oid, RelationTotals)>,
    /// When all of them were last reset.
    reset: Option<i64>,
    /// By the storage ids of the tables.
    unreported: Vec<(u32, Vec<Commit>)>,
}

impl Question for OfRelations {
    const TOPIC: &'static str = "relations";
    type Answer = NodeRelations;

    fn answer(self, node: &Monitor) -> NodeRelations {
        let mut answer = NodeRelations::default();
        for (_, statistics) in node.databases.find(Some(self.database)) {
            let (relations, reset) = statistics.tally().relations((node.clock)());
            answer.relations.extend(relations);
            answer.reset = answer.reset.max(reset);
            answer.unreported.extend(statistics.unreported());
        }
        if let Some(only) = &self.only {
            answer.relations.retain(|(oid, _)| only.contains(&oid.0));
            answer.unreported.retain(|(storage, _)| only.contains(storage));
        }
        answer
    }
}

/// Resets the counts of a database, or of one of its relations.
#[derive(Serialize, Deserialize)]
pub(super) struct ResetCounts {
    database: Oid,
    relation: Option<Oid>,
}

impl Question for ResetCounts {
    const TOPIC: &'static str = "reset counts";
    type Answer = ();

    fn answer(self, node: &Monitor) {
        for (_, statistics) in node.databases.find(Some(self.database)) {
            statistics.tally().reset(self.relation, (node.clock)());
        }
    }
}

/// Resets counts of the current database on all nodes. Call it within [`ExecutionContext::once`].
pub(crate) async fn reset(run: &ExecutionContext, env: &Env, relation: Option<Oid>) -> SqlResult<()> {
    let database = env.catalog.database.oid();
    tell(run, env, &ResetCounts { database, relation })
        .await
        .map(drop)
}

/// The counts of the databases that any node has opened.
pub(crate) struct DatabaseFigures {
    counts: BTreeMap<Oid, DatabaseCounts>,
    /// The latest start of a node, which is a reset of its part.
    started_at: Option<i64>,
}

impl DatabaseFigures {
    pub(crate) async fn gather(run: &ExecutionContext, env: &Env) -> SqlResult<Self> {
        let answers = ask(run, env, &OfDatabases {}).await?;
        let mut counts = BTreeMap::<Oid, DatabaseCounts>::new();
        for (oid, own) in answers.iter().flat_map(|(_, node)| &node.databases) {
            *counts.entry(*oid).or_default() += *own;
        }
        let started_at = answers.iter().map(|(_, node)| node.started_at).max();
        Ok(Self { counts, started_at })
    }

    pub(crate) fn of(&self, database: Oid) -> DatabaseCounts {
        let counts = self.counts.get(&database).copied().unwrap_or_default();
        DatabaseCounts {
            reset: counts.reset.max(self.started_at),
            ..counts
        }
    }
}

/// What is known of a table or an index.
#[derive(Clone, Copy, Default)]
pub(crate) struct Figures {
    pub(crate) totals: RelationTotals,
    /// How many rows it has.
    pub(crate) live: i64,
    /// How many have changed since it was analyzed.
    pub(crate) modified: i64,
}

/// What a reader needs of them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// What the nodes have in memory.
    Counts,
    /// Also the numbers of rows, and the times of samples, which take reads of the store.
    Rows,
}

impl Detail {
    fn key(self) -> Bytes {
        match self {
            Self::Counts => Bytes::from_static(b"counts of relations"),
            Self::Rows => Bytes::from_static(b"rows of relations"),
        }
    }
}

/// The figures of the relations in a scope.
pub(crate) struct RelationFigures(BTreeMap<Oid, Figures>, Scope);

impl RelationFigures {
    /// A statement may ask for each row of `pg_class`, so after a few tables it gathers all.
    pub(crate) fn gather<'a>(
        run: &'a ExecutionContext,
        env: &'a Env,
        scope: &'a Scope,
        detail: Detail,
    ) -> BoxFuture<'a, SqlResult<Arc<Self>>> {
        Box::pin(async move {
            // The figures with rows have the counts too, which must agree within a statement.
            let known = [detail, Detail::Rows].map(|detail| Self::known(run, detail));
            if let Some(known) = known.iter().flatten().find(|known| known.1.includes(scope)) {
                return Ok(known.clone());
            }
            let figures = Arc::new(match &known[0] {
                Some(known) => {
                    let wider = known.1.widened(scope, MAX_SINGLE_TABLES);
                    let mut all = Self::compute(run, env, &wider, detail).await?;
                    // The figures that the statement has seen stay the same.
                    all.0.extend(&known.0);
                    all
                }
                None => Self::compute(run, env, scope, detail).await?,
            });
            let mut held = run.memory.hold();
            held.add(figures.0.len() * size_of::<(Oid, Figures)>())?;
            run.statistics_snapshot()
                .answers
                .insert(detail.key(), (figures.clone(), held));
            Ok(figures)
        })
    }

    /// The figures that the statement has gathered before.
    fn known(run: &ExecutionContext, detail: Detail) -> Option<Arc<Self>> {
        let known = run.statistics_snapshot().answers.get(&detail.key())?.0.clone();
        known.downcast().ok()
    }

    async fn compute(run: &ExecutionContext, env: &Env, scope: &Scope, detail: Detail) -> SqlResult<Self> {
        let (catalog, database) = (&env.catalog, env.catalog.database.oid());
        let tables = Vec::from_iter(scope.tables(catalog));
        let mut all = BTreeMap::<Oid, Figures>::new();
        for table in &tables {
            let oids = table.indexes.iter().map(|index| index.oid).chain([table.oid]);
            all.extend(oids.map(|oid| (oid, Figures::default())));
        }
        let is_narrow = *scope != Scope::ALL && all.len() <= MAX_NAMED;
        let only = is_narrow.then(|| {
            let storages = tables.iter().map(|table| table.storage);
            all.keys().map(|oid| oid.0).chain(storages).collect()
        });
        // Before the samples are read: a node forgets the commits that a new one has seen.
        let answers = ask(run, env, &OfRelations { database, only }).await?;
        let mut reset = None;
        let mut unreported = BTreeMap::<u32, Vec<Commit>>::new();
        for (_, node) in answers.iter() {
            reset = node.reset.max(reset);
            for (oid, totals) in &node.relations {
                all.entry(*oid).and_modify(|figures| figures.totals += *totals);
            }
            for (storage, commits) in &node.unreported {
                unreported.entry(*storage).or_default().extend(commits);
            }
        }
        if detail == Detail::Counts {
            return Ok(Self(all, scope.clone()));
        }
        let statistics = statistics_of(run, env)?;
        for (oid, rows) in statistics.row_estimates(run, tables, &unreported).await? {
            let figures = all.entry(oid).or_default();
            (figures.live, figures.modified) = (rows.live, rows.modified);
            // If no node knows of the sample, its node has stopped, and its kind is unknown.
            let totals = &mut figures.totals;
            let known = [
                totals.analyzes.last,
                totals.autoanalyzes.last,
                totals.reset,
                reset,
            ];
            if known.iter().all(|time| *time < rows.sampled) {
                totals.autoanalyzes.last = rows.sampled;
            }
        }
        Ok(Self(all, scope.clone()))
    }

    pub(crate) fn of(&self, relation: Oid) -> Figures {
        self.0.get(&relation).copied().unwrap_or_default()
    }
}
