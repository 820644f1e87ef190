//! Walks through the rows and index entries of all databases, a page at a time.
//!
//! Each step reads a snapshot of its own, and all that it checks can be told from that one. So a
//! pass may take any time, keeps no old versions, and needs no lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use meridian_sql_executor::{Effects, rest_of_key, row_key_of};
use meridian_sql_ir::catalog::{Index, Job, Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::{Begin, KeyValue, Scan, Transaction};
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::pages::Checker;
use super::report::{Finding, Place, Report, Verdict, is_transient};
use super::rules::Rules;
use crate::engine::transaction::TransactionState;
use crate::engine::{Engine, Engines};

/// The limit of rows or entries in a page.
const PAGE_KEYS: u64 = 500;
/// The same if they call functions of users, each of which may run for long.
const ROUTINE_PAGE_KEYS: u64 = 16;
/// A page with so many bytes gets no further ones.
const PAGE_BYTES: usize = 256 << 10;

/// Where a pass continues. It stays valid whatever happens to the objects that it names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    database: u32,
    table: u32,
    /// The number of the index in keys.
    index: u32,
    /// The first key, without the prefix of the index.
    rest: Bytes,
}

/// One step of a pass.
#[derive(Debug, Default)]
pub struct Step {
    /// How many rows or entries it has checked.
    pub checked: u64,
    /// What is wrong, and what is left out.
    pub findings: Vec<Finding>,
    /// The timestamp of its snapshot, if the store tells it.
    pub snapshot: Option<u64>,
    /// `None` after the last one.
    pub next: Option<Position>,
}

impl Position {
    /// Its encoding.
    pub fn to_bytes(&self) -> Bytes {
        let numbers = [self.database, self.table, self.index].map(u32::to_be_bytes);
        [numbers.as_flattened(), &self.rest[..]].concat().into()
    }

    /// The reverse. Too few bytes mean the beginning.
    pub fn from_bytes(mut bytes: Bytes) -> Self {
        if bytes.len() < 12 {
            return Self::default();
        }
        Self {
            database: bytes.get_u32(),
            table: bytes.get_u32(),
            index: bytes.get_u32(),
            rest: bytes,
        }
    }

    fn at(database: u32, table: u32, index: u32) -> Self {
        Self {
            database,
            table,
            index,
            rest: Bytes::new(),
        }
    }

    fn after_database(&self) -> Option<Self> {
        Some(Self::at(self.database.checked_add(1)?, 0, 0))
    }

    fn after_table(&self) -> Option<Self> {
        let next = self.table.checked_add(1);
        next.map_or_else(
            || self.after_database(),
            |table| Some(Self::at(self.database, table, 0)),
        )
    }

    /// The first index at or after it, in the order of the numbers, and the position there.
    fn within<'t>(&self, table: &'t Table) -> Option<(usize, &'t Index, Self)> {
        let first = if table.oid.0 == self.table { self.index } else { 0 };
        let later = table
            .indexes
            .iter()
            .enumerate()
            .filter(|(_, index)| index.id >= first);
        let (position, index) = later.min_by_key(|(_, index)| index.id)?;
        let at = match (table.oid.0, index.id) == (self.table, self.index) {
            true => self.clone(),
            false => Self::at(self.database, table.oid.0, index.id),
        };
        Some((position, index, at))
    }
}

impl Engines {
    /// Checks the next rows or index entries: that they match each other, and that the valid
    /// constraints hold. Temporary tables are left out. After an error, call it again.
    pub fn verify_step<'a>(&'a self, from: &'a Position) -> BoxFuture<'a, SqlResult<Step>> {
        Box::pin(async move {
            let mut engines = self.opened();
            // Within a database, the others do not matter. One that was dropped has no tables.
            if from.table == 0
                || !engines
                    .iter()
                    .any(|engine| engine.database_number() == from.database)
            {
                engines = self.read_all().await?;
            }
            let engines = engines.into_iter();
            let later = engines.filter(|engine| engine.database_number() >= from.database);
            let Some(engine) = later.min_by_key(|engine| engine.database_number()) else {
                return Ok(Step::default());
            };
            let from = match engine.database_number() {
                number if number == from.database => from.clone(),
                number => Position::at(number, 0, 0),
            };
            match engine.verify_step(&from).await {
                Err(error) if !is_transient(&error) => {
                    let mut engines = self.read_all().await?.into_iter();
                    let exists = engines.any(|engine| engine.database_number() == from.database);
                    let place = Place {
                        table: engine.database().to_owned(),
                        row: String::new(),
                    };
                    Ok(Step {
                        findings: Vec::from_iter(exists.then(|| unreadable(place, &error))),
                        next: from.after_database(),
                        ..Step::default()
                    })
                }
                result => result,
            }
        })
    }

    /// For keys of the store, each with one of its values: the tables and rows that they belong to.
    pub fn places<'a>(
        &'a self,
        stored: &'a [(Bytes, Option<Bytes>)],
    ) -> BoxFuture<'a, SqlResult<Vec<Place>>> {
        Box::pin(async move {
            let mut places = vec![Place::default(); stored.len()];
            for engine in self.read_all().await? {
                let number = engine.database_number();
                if !stored
                    .iter()
                    .any(|(key, _)| keys::split_database(key).0 == number)
                {
                    continue;
                }
                let open = engine.open(Begin::only_reading()).await?;
                open.txn.rollback().await;
                let env = engine.verify_env(&open);
                for ((key, value), place) in stored.iter().zip(&mut places) {
                    let (database, key) = keys::split_database(key);
                    if database == number {
                        *place = place_of(&key, value.as_ref(), &env).unwrap_or_default();
                    }
                }
            }
            Ok(places)
        })
    }
}

/// The first keys of a scan, and whether there are no more.
async fn read_page(txn: &dyn Transaction, scan: Scan) -> SqlResult<(Vec<KeyValue>, bool)> {
    let limit = scan.limit;
    let (mut pages, mut page, mut bytes) = (txn.scan(scan).await?, Vec::new(), 0);
    while bytes < PAGE_BYTES && (page.len() as u64) < limit {
        let more = pages.next().await?;
        if more.is_empty() {
            return Ok((page, true));
        }
        bytes += more
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum::<usize>();
        page.extend(more);
    }
    Ok((page, false))
}

fn place_of(key: &Bytes, value: Option<&Bytes>, env: &Env) -> Option<Place> {
    let storage = keys::storage(key)?;
    let table = env.catalog.table_stored_at(storage)?;
    let findings = Vec::new();
    let report = Report { table, env, findings };
    let is_its = |index: &Index| Some(index.id) == keys::index_of(key);
    Some(match (table.indexes.iter().position(is_its), value) {
        (Some(0), _) => report.place(key),
        (Some(position), Some(value)) => report.place(&row_key_of(table, position, value)),
        _ => report.place(&[]),
    })
}

fn unreadable(place: Place, error: &SqlError) -> Finding {
    Finding {
        verdict: Verdict::Unchecked,
        rule: "catalog",
        what: format!("the rest of it is not checked: {}", error.message),
        key: Bytes::new(),
        value: None,
        place,
    }
}

impl Engine {
    fn database_number(&self) -> u32 {
        self.known_catalog().database.number
    }

    /// For binding definitions and showing keys. No function of a user runs in it.
    fn verify_env(&self, open: &TransactionState) -> Env {
        let context = Context {
            database: self.options.database.clone(),
            memory: self.budget.clone(),
            ..open.catalog.database.context()
        };
        Env::new(Arc::new(context), open.catalog.clone())
    }

    async fn verify_step(&self, from: &Position) -> SqlResult<Step> {
        let open = self.open(Begin::only_reading()).await?;
        let env = self.verify_env(&open);
        // The partitions have the rows and constraints of a partitioned table.
        let is_due = |table: &&Table| {
            table.oid.0 >= from.table
                && !table.is_partitioned()
                && !env.catalog.is_temporary_schema(table.schema)
        };
        let tables = meridian_sql_ir::large_objects::tables().chain(env.catalog.tables());
        let found = (tables.filter(is_due)).find_map(|table| Some((table, from.within(table)?)));
        let step = match found {
            None => Ok(Step {
                next: from.after_database(),
                ..Step::default()
            }),
            Some((table, (position, index, at))) => {
                match self.verify_page(&open, &env, table, (position, index), &at).await {
                    Err(error) if !is_transient(&error) => {
                        let (env, findings) = (&env, Vec::new());
                        let place = Report { table, env, findings }.place(&[]);
                        Ok(Step {
                            findings: vec![unreadable(place, &error)],
                            next: at.after_table(),
                            ..Step::default()
                        })
                    }
                    result => result,
                }
            }
        };
        open.txn.rollback().await;
        step
    }

    async fn verify_page(
        &self,
        open: &TransactionState,
        env: &Env,
        table: &Table,
        (position, index): (usize, &Index),
        at: &Position,
    ) -> SqlResult<Step> {
        let (txn, mut built) = (&*open.txn, BTreeMap::new());
        for index in &table.indexes {
            if index.is_building
                && let Some(job) = Job::load(txn, index.oid).await?
            {
                built.insert(index.oid, Bytes::from(job.position));
            }
        }
        let rules = Rules::new(table, env, built)?;
        let is_checked = position == 0 || rules.indexes().iter().any(|(known, _)| *known == position);
        let (prefix, end) = keys::entries(table.storage, index.id);
        let scan = Scan {
            start: [&prefix[..], &at.rest[..]].concat().into(),
            end,
            limit: if rules.calls_routines() {
                ROUTINE_PAGE_KEYS
            } else {
                PAGE_KEYS
            },
            ..Scan::default()
        };
        let (page, is_last) = match is_checked {
            true => read_page(txn, scan).await?,
            false => (Vec::new(), true),
        };
        let next = match page.last().filter(|_| !is_last) {
            Some((key, _)) => Position {
                rest: [&rest_of_key(key)[..], &[0]].concat().into(),
                ..at.clone()
            },
            None => Position::at(at.database, at.table, at.index.saturating_add(1)),
        };
        let checked = page.len() as u64;
        let run = self.new_run(open, &Arc::default(), Effects::default());
        let findings = Vec::new();
        let mut checker = Checker {
            txn,
            run: &run,
            rules: &rules,
            report: Report { table, env, findings },
        };
        if position > 0 {
            checker.check_entries(position, index, page).await?;
        } else {
            if at.rest.is_empty() {
                rules.report_skipped(&mut checker.report);
            }
            checker.check_rows(page).await?;
        }
        Ok(Step {
            checked,
            findings: checker.report.findings,
            snapshot: open.workspace.snapshot(),
            next: Some(next),
        })
    }
}
