//! Differential tests: random queries give the same rows as a reference evaluator that is as simple
//! as possible, with and without indexes. So do the tables after random changes.
//!
//! | module | purpose |
//! |---|---|
//! | `query` | queries as trees, and their text |
//! | `generate` | generates tables and queries |
//! | `evaluate` | the reference evaluator |
//! | `store` | a store in memory for the engine |
//! | `plans` | recorded plans, on the same store |
//! | `spilling` | temporary files, their limits, and top-N sorts |
//! | `engine`, `internals` | the unit tests of the session |
//! | `binder`, `executor`, `optimizer`, `plpgsql` | the tests of these crates, so that each compiles once |
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod binder;
mod engine;
mod evaluate;
mod executor;
mod generate;
mod internals;
mod interrupts;
mod optimizer;
mod plans;
mod plpgsql;
mod query;
mod spilling;
mod store;

use std::sync::Arc;

use meridian_sql::engine::{Engine, EngineSession};
use meridian_sql::session::{Execution, Session};
use meridian_sql::value::Numeric;
use meridian_sql::{Datum, SqlResult, syntax};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use evaluate::{Row, Table};
use generate::{Generator, TABLES};
use query::{COLUMNS, Ty, Value};

/// How many databases there are, and how many queries each answers.
const SEEDS: u64 = 120;
const QUERIES: usize = 25;

/// The engine, and the tables as the reference evaluator has them.
struct Database {
    seed: u64,
    engine: Arc<Engine>,
    session: EngineSession,
    tables: Vec<Table>,
}

impl Database {
    async fn new(seed: u64, rng: &mut StdRng) -> Self {
        let store = Arc::new(store::MemoryStore::default());
        let engine = Engine::new(store, Arc::new(|| 0), spilling::options(1 << 30));
        let mut database = Self {
            seed,
            session: engine.session("test", &spilling::settings(seed)).unwrap(),
            engine,
            tables: (0..TABLES).map(|table| generate::table(rng, table)).collect(),
        };
        for (index, table) in database.tables.clone().iter().enumerate() {
            database
                .run(&format!("CREATE TABLE t{index} (a int, b int, c text)"))
                .await;
            for row in table {
                let values: Vec<String> = row.iter().map(ToString::to_string).collect();
                let text = format!("INSERT INTO t{index} VALUES ({})", values.join(", "));
                database.run(&text).await;
            }
        }
        database
    }

    async fn run(&mut self, text: &str) -> Vec<Row> {
        let result = rows(&mut self.session, text).await;
        result.unwrap_or_else(|error| panic!("seed {}: {error}\n{text}\n{:?}", self.seed, self.tables))
    }

    /// Compares the results of a query.
    async fn compare(&mut self, query: &query::Query) {
        let text = query.to_string();
        let mut found = self.run(&text).await;
        let mut expected = evaluate::query(query, &self.tables, &Vec::new());
        let is_sorted = found.is_sorted_by(|a, b| evaluate::compare(a, b, &query.order).is_le());
        found.sort();
        expected.sort();
        assert!(
            is_sorted && found == expected,
            "seed {}: {text}\n{:?}\nfound    {found:?}\nexpected {expected:?}\nsorted: {is_sorted}",
            self.seed,
            self.tables
        );
    }

    /// Changes or deletes rows of a table, which must then have the same rows as the other one.
    async fn change(&mut self, rng: &mut StdRng) {
        let table = rng.random_range(0..TABLES);
        let mut generator = Generator::new(rng);
        let condition = generator.condition_on(0);
        let value = match generator.rng.random_bool(0.6) {
            true => Some(generator.expr(Ty::Int, 1)),
            false => None,
        };
        let text = match &value {
            Some(value) => format!("UPDATE t{table} r0 SET a = {value} WHERE {condition}"),
            None => format!("DELETE FROM t{table} r0 WHERE {condition}"),
        };
        self.run(&text).await;
        let mut changed = Vec::new();
        for row in &self.tables[table] {
            let scope = vec![(0, row.clone())];
            let is_affected = evaluate::holds(&condition, &self.tables, &scope);
            let mut row = row.clone();
            match &value {
                Some(value) if is_affected => row[0] = evaluate::evaluate(value, &self.tables, &scope, &[]),
                None if is_affected => continue,
                _ => {}
            }
            changed.push(row);
        }
        let mut found = self.run(&format!("SELECT a, b, c FROM t{table}")).await;
        found.sort();
        changed.sort();
        assert_eq!(found, changed, "seed {}: {text}\n{:?}", self.seed, self.tables);
        self.tables[table] = changed;
        assert_eq!(
            self.engine.verify().await.unwrap(),
            Vec::<String>::new(),
            "{text}"
        );
    }
}

async fn rows(session: &mut EngineSession, text: &str) -> SqlResult<Vec<Row>> {
    let mut rows = Vec::new();
    for statement in session.parse(text)? {
        let prepared = session.prepare(&statement, &[]).await?;
        if let Execution::Rows(portal) = session.execute(prepared, Vec::new()).await? {
            loop {
                let batch = session.fetch(portal, 0).await?;
                rows.extend(batch.rows.iter().map(|row| row.iter().map(value).collect()));
                if batch.done.is_some() {
                    break;
                }
            }
        }
    }
    session.sync().await?;
    Ok(rows)
}

fn value(datum: &Datum) -> Value {
    match datum {
        Datum::Null => Value::Null,
        Datum::Bool(value) => Value::Bool(*value),
        Datum::Text(value) => Value::Text(value.to_string()),
        // The sum of large integers.
        Datum::Numeric(Numeric::Finite(sum)) => Value::Int(sum.to_string().parse().unwrap()),
        other => Value::Int(other.as_int().unwrap()),
    }
}

#[tokio::test]
async fn queries_and_changes_agree_with_a_naive_evaluator() {
    for seed in 0..SEEDS {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut database = Database::new(seed, rng).await;
        for number in 0..QUERIES {
            if number == QUERIES / 2 {
                for text in (0..TABLES).flat_map(|table| generate::indexes(rng, table)) {
                    database.run(&text).await;
                }
            }
            let types = &COLUMNS.map(|(_, ty)| ty)[..rng.random_range(1..=COLUMNS.len())];
            let query = Generator::new(rng).query(types, 2);
            database.compare(&query).await;
            if rng.random_bool(0.2) {
                database.change(rng).await;
            }
        }
    }
}
