//! Generates the operations of each client in SQL.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::SqlWorkload;
use super::tables::{CUSTOMERS, SqlSize, TELLERS};

/// The rows that `range` reads.
const RANGE_ROWS: i32 = 100;
/// The rows that `ten-statements` reads and changes, and that `five-inserts` inserts.
const CHANGED_ROWS: usize = 5;
/// The iterations of `plpgsql-loop`.
const ITERATIONS: i32 = 10_000;
/// The rows for which `row-trigger` fires its trigger.
const TRIGGER_ROWS: i32 = 100;
/// The largest amount that pgbench moves.
const MAX_AMOUNT: i32 = 5_000;

/// The execution of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The index of the statement among those of the workload.
    pub statement: usize,
    /// Its parameters.
    pub parameters: Vec<i32>,
}

impl Call {
    /// The text of its statement, with the values in place of the parameters.
    pub fn fill_in(&self, text: &str) -> String {
        // From the last on, because `$10` begins with `$1`.
        let values = self.parameters.iter().enumerate().rev();
        values.fold(text.to_owned(), |text, (index, value)| {
            text.replace(&format!("${}", index + 1), &value.to_string())
        })
    }
}

fn call(statement: usize, parameters: Vec<i32>) -> Call {
    Call {
        statement,
        parameters,
    }
}

/// Generates the operations of one client.
#[derive(Clone, Debug)]
pub struct SqlGenerator {
    workload: SqlWorkload,
    size: SqlSize,
    random: SmallRng,
}

impl SqlGenerator {
    /// The generator of client `index` in measurement `number`. The same seed and numbers give the
    /// same operations.
    pub fn new(workload: SqlWorkload, size: SqlSize, seed: u64, number: u32, index: u64) -> Self {
        let seed = seed ^ (u64::from(number) << 32);
        Self {
            workload,
            size,
            random: SmallRng::seed_from_u64(seed.wrapping_add(index.wrapping_mul(0x9e37_79b9))),
        }
    }

    /// The statements of the next operation.
    pub fn draw(&mut self) -> Vec<Call> {
        let parameters = match self.workload {
            SqlWorkload::Get => return Vec::new(),
            SqlWorkload::PointRead | SqlWorkload::PointReadText | SqlWorkload::ReadBesideWriter => {
                vec![vec![self.up_to(self.size.rows)]]
            }
            SqlWorkload::PointUpdate => vec![vec![self.up_to(MAX_AMOUNT), self.up_to(self.size.rows)]],
            SqlWorkload::SelectOnly => vec![vec![self.account()]],
            SqlWorkload::Tpcb | SqlWorkload::TpcbReadCommitted => {
                let [aid, delta, bid, tid] = self.transfer();
                vec![
                    Vec::new(),
                    vec![delta, aid],
                    vec![aid],
                    vec![delta, tid],
                    vec![delta, bid],
                    vec![tid, bid, aid, delta],
                    Vec::new(),
                ]
            }
            SqlWorkload::SimpleUpdate => {
                let [aid, delta, bid, tid] = self.transfer();
                vec![
                    Vec::new(),
                    vec![delta, aid],
                    vec![aid],
                    vec![tid, bid, aid, delta],
                    Vec::new(),
                ]
            }
            SqlWorkload::Range => {
                let first = self.random.random_range(0..=self.size.rows - RANGE_ROWS);
                vec![vec![first, first + RANGE_ROWS - 1]]
            }
            SqlWorkload::Join => vec![vec![self.up_to(self.size.rows)]],
            SqlWorkload::Aggregate => vec![Vec::new()],
            SqlWorkload::TenStatements => return self.ten_statements(),
            SqlWorkload::Insert | SqlWorkload::PlainInsert => vec![self.sale()],
            SqlWorkload::FiveInserts | SqlWorkload::FiveInsertsReadCommitted => return self.five_inserts(),
            SqlWorkload::PlpgsqlLoop => vec![vec![ITERATIONS]],
            SqlWorkload::RowTrigger => vec![vec![TRIGGER_ROWS]],
        };
        let calls = parameters.into_iter().enumerate();
        calls
            .map(|(statement, parameters)| call(statement, parameters))
            .collect()
    }

    fn five_inserts(&mut self) -> Vec<Call> {
        let mut calls = vec![call(0, Vec::new())];
        calls.extend((0..CHANGED_ROWS).map(|_| call(1, self.sale())));
        calls.push(call(2, Vec::new()));
        calls
    }

    /// An item, a customer and an amount.
    fn sale(&mut self) -> Vec<i32> {
        vec![
            self.up_to(self.size.rows),
            self.up_to(CUSTOMERS),
            self.up_to(MAX_AMOUNT),
        ]
    }

    fn ten_statements(&mut self) -> Vec<Call> {
        let mut calls = vec![call(0, Vec::new())];
        for _ in 0..CHANGED_ROWS {
            let id = self.up_to(self.size.rows);
            calls.push(call(1, vec![id]));
            calls.push(call(2, vec![self.up_to(MAX_AMOUNT), id]));
        }
        calls.push(call(3, Vec::new()));
        calls
    }

    /// An account, the money for it, a branch and a teller, as pgbench draws them.
    fn transfer(&mut self) -> [i32; 4] {
        [
            self.account(),
            self.random.random_range(-MAX_AMOUNT..=MAX_AMOUNT),
            self.up_to(self.size.scale),
            self.up_to(self.size.scale * TELLERS),
        ]
    }

    fn account(&mut self) -> i32 {
        self.up_to(self.size.scale * self.size.rows)
    }

    /// A number from 1 on.
    fn up_to(&mut self, last: i32) -> i32 {
        self.random.random_range(1..=last.max(1))
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    const SIZE: SqlSize = SqlSize {
        scale: 2,
        rows: 1_000,
        value_bytes: 100,
    };

    fn drawn(workload: SqlWorkload, seed: u64, index: u64) -> Vec<Vec<Call>> {
        let mut generator = SqlGenerator::new(workload, SIZE, seed, 1, index);
        (0..20).map(|_| generator.draw()).collect()
    }

    #[test]
    fn every_call_has_the_parameters_of_its_statement() {
        for &workload in SqlWorkload::value_variants() {
            for call in drawn(workload, 7, 0).into_iter().flatten() {
                let statement = workload.statements()[call.statement];
                assert_eq!(
                    statement.matches('$').count(),
                    call.parameters.len(),
                    "{statement}"
                );
            }
        }
    }

    #[test]
    fn the_seed_and_the_client_determine_the_operations() {
        for workload in [SqlWorkload::Tpcb, SqlWorkload::Range, SqlWorkload::TenStatements] {
            let operations = drawn(workload, 7, 0);
            assert_eq!(operations, drawn(workload, 7, 0), "{workload:?}");
            assert_ne!(operations, drawn(workload, 8, 0), "{workload:?}");
            assert_ne!(operations, drawn(workload, 7, 1), "{workload:?}");
        }
        assert_eq!(drawn(SqlWorkload::TenStatements, 1, 0)[0].len(), 12);
    }
}
