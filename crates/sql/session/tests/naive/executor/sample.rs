//! Samples of tables: how exact they are, and how much they read.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_executor::sample::{Limits, Sample, draw};
use meridian_sql_ir::store::{KeyValue, Pages, Scan, Transaction};
use meridian_sql_types::encoding::key;
use meridian_sql_types::memory::Memory;
use meridian_sql_types::{Datum, SqlError, SqlResult};

const ROWS: u32 = 200_000;
const LIMITS: Limits = Limits {
    rows: 3_000,
    bytes: 1 << 20,
    row_overhead: 0,
    scanned_rows: 2_000,
    scanned_bytes: 1 << 20,
    ranges: 64,
};

/// Rows whose values are their numbers.
struct Rows {
    rows: BTreeMap<Bytes, Bytes>,
    read: AtomicUsize,
}

struct Page(Vec<KeyValue>);

impl Pages for Page {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        Box::pin(async { Ok(std::mem::take(&mut self.0)) })
    }
}

fn refused<T>() -> BoxFuture<'static, SqlResult<T>> {
    Box::pin(async { Err(SqlError::internal("a sample only scans")) })
}

impl Transaction for Rows {
    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        let mut range = self.rows.range(scan.start..scan.end);
        let next = || {
            if scan.reverse {
                range.next_back()
            } else {
                range.next()
            }
        };
        let rows = std::iter::from_fn(next).take(scan.limit as usize);
        let rows: Vec<_> = rows.map(|(key, value)| (key.clone(), value.clone())).collect();
        self.read.fetch_add(rows.len(), Relaxed);
        Box::pin(async { Ok(Box::new(Page(rows)) as Box<dyn Pages>) })
    }

    fn get(&self, _: Vec<Bytes>, _: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        refused()
    }

    fn put(&self, _: Bytes, _: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        refused()
    }

    fn delete(&self, _: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        refused()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        refused()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// A sample of rows with these keys, and how many rows were read for it.
fn sample(count: u32, limits: Limits, key_of: fn(i64) -> Vec<Datum>) -> (Sample, usize) {
    let row = |number: u32| {
        let mut key = vec![1];
        for value in key_of(number.into()) {
            key::append(&value, false, &mut key);
        }
        (key.into(), number.to_be_bytes().to_vec().into())
    };
    let rows = Rows {
        rows: (0..count).map(row).collect(),
        read: AtomicUsize::new(0),
    };
    let (range, mut held) = ((vec![1].into(), vec![2].into()), Memory::new(2 << 20).hold());
    let sample = futures::executor::block_on(draw(&rows, range, limits, &mut held)).unwrap();
    (sample, rows.read.into_inner())
}

#[test]
fn a_small_table_is_counted_exactly_and_sampled_within_the_memory() {
    for count in [0, 1, 2_000, 2_001, 2_900] {
        let (sample, _) = sample(count, LIMITS, |n| vec![Datum::Int8(n)]);
        assert_eq!((sample.total, sample.rows.len()), (count.into(), count as usize));
    }
    let limits = Limits { bytes: 400, ..LIMITS };
    let (sample, _) = sample(1_500, limits, |n| vec![Datum::Int8(n)]);
    assert_eq!((sample.total, sample.rows.len()), (1_500.0, 100));
}

#[test]
fn a_large_table_is_estimated_from_a_part_whatever_its_keys_are() {
    let shapes: [fn(i64) -> Vec<Datum>; 7] = [
        |n| vec![Datum::Int8(n)],
        |n| vec![Datum::Int8(n * n * n)],
        |n| vec![Datum::Int8(n.wrapping_mul(0x1e37_79b9_7f4a_7c15))],
        |n| vec![Datum::Int8(n / 30_000), Datum::Int8(n % 30_000)],
        |n| vec![Datum::Int8(n / 7), Datum::Int8(n % 7)],
        |n| {
            [n / 100_000, n / 10_000 % 10, n / 10 % 1_000, n % 10]
                .map(Datum::Int8)
                .into()
        },
        |n| vec![Datum::text(format!("user{n}@example.org"))],
    ];
    for (shape, key_of) in shapes.into_iter().enumerate() {
        let (sample, read) = sample(ROWS, LIMITS, key_of);
        let ratio = sample.total / f64::from(ROWS);
        let middle = (ROWS / 2).to_be_bytes();
        let lower = sample.rows.iter().filter(|row| row.stored[..] < middle[..]);
        let lower = lower.count() as f64 / sample.rows.len() as f64;
        let seen = format!("shape {shape}: {ratio} {lower} {read} {}", sample.rows.len());
        assert!((0.6..1.5).contains(&ratio), "{seen}");
        // The value has four bytes, and no key has more than 50.
        assert!(
            (6.0..54.0).contains(&(sample.total_bytes / sample.total)),
            "{seen}"
        );
        assert!((0.3..0.7).contains(&lower), "{seen}");
        assert!(read < 90_000 && sample.rows.len() > 500, "{seen}");
    }
}

#[test]
fn a_table_that_is_known_to_be_large_is_read_less() {
    let limits = Limits {
        rows: 500,
        scanned_rows: 15_000,
        ranges: 12,
        ..LIMITS
    };
    assert_eq!(limits.expecting(30_000.0).scanned_rows, limits.scanned_rows);
    let (sample, read) = sample(32_000, limits.expecting(32_000.0), |n| vec![Datum::Int8(n)]);
    assert!(read < 15_000, "{read}");
    assert!((16_000.0..64_000.0).contains(&sample.total), "{}", sample.total);
}
