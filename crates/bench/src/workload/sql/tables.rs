//! The tables: those of pgbench, and a small shop.

use std::collections::BTreeSet;

use super::SqlWorkload;

/// Rows of the table `customer`.
pub(super) const CUSTOMERS: i32 = 10_000;
/// How many accounts one statement inserts. They fit into an ordinary transaction at any scale.
const LOADED_ACCOUNTS: i32 = 5_000;
/// Longer texts repeat nothing, so that neither system compresses them away.
const SHORT_VALUE_BYTES: usize = 1 << 10;
/// pgbench has so many tellers for each branch.
pub(super) const TELLERS: i32 = 10;

const ROUTINES: &str = "CREATE FUNCTION add_up(n int) RETURNS bigint LANGUAGE plpgsql AS
        'DECLARE total bigint := 0; BEGIN FOR i IN 1..n LOOP total := total + i; END LOOP; RETURN total; END';
    CREATE TABLE payment (id bigserial PRIMARY KEY, amount int NOT NULL);
    CREATE TABLE audit (id bigserial PRIMARY KEY, payment bigint, amount int, action text);
    CREATE FUNCTION audit_payment() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN INSERT INTO audit (payment, amount, action) VALUES (NEW.id, NEW.amount, TG_OP); RETURN NULL; END';
    CREATE TRIGGER audited AFTER INSERT ON payment FOR EACH ROW EXECUTE FUNCTION audit_payment()";

/// How much data is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SqlSize {
    /// pgbench's scale: the number of branches.
    pub scale: i32,
    /// Items, purchases, and the accounts of each branch. pgbench has 100,000 of these.
    pub rows: i32,
    /// The length of texts that point reads return.
    pub value_bytes: usize,
}

/// What is loaded together, in the order of loading.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tables {
    Pgbench,
    Items,
    Customers,
    Purchases,
    Sales,
    Visits,
    Routines,
}

impl SqlWorkload {
    fn tables(self) -> &'static [Tables] {
        match self {
            Self::Get => &[],
            Self::Tpcb | Self::TpcbReadCommitted | Self::SimpleUpdate | Self::SelectOnly => {
                &[Tables::Pgbench]
            }
            Self::PointRead
            | Self::PointReadText
            | Self::ReadBesideWriter
            | Self::PointUpdate
            | Self::Range
            | Self::Aggregate
            | Self::TenStatements => &[Tables::Items],
            Self::Join => &[Tables::Items, Tables::Customers, Tables::Purchases],
            Self::Insert | Self::FiveInserts | Self::FiveInsertsReadCommitted => {
                &[Tables::Customers, Tables::Sales]
            }
            Self::PlainInsert => &[Tables::Visits],
            Self::PlpgsqlLoop | Self::RowTrigger => &[Tables::Routines],
        }
    }
}

/// The statements that create the tables of these workloads, and their rows.
pub fn create_tables(workloads: &[SqlWorkload], size: SqlSize) -> Vec<String> {
    let needed: BTreeSet<Tables> = workloads
        .iter()
        .flat_map(|workload| workload.tables())
        .copied()
        .collect();
    let statements = needed.into_iter().flat_map(|tables| match tables {
        Tables::Pgbench => pgbench(size.scale, size.rows),
        Tables::Items => items(size.rows, size.value_bytes),
        Tables::Customers => customers(),
        Tables::Purchases => purchases(size.rows),
        Tables::Sales => vec![serial("sale", "REFERENCES customer")],
        Tables::Visits => vec![serial("visit", "")],
        Tables::Routines => vec![ROUTINES.to_owned()],
    });
    statements.collect()
}

fn items(rows: i32, value_bytes: usize) -> Vec<String> {
    let name = match value_bytes {
        ..=SHORT_VALUE_BYTES => format!("repeat(md5(id::text), {value_bytes} / 32 + 1)"),
        _ => format!(
            "(SELECT string_agg(md5(id::text || ' ' || part::text), '') \
             FROM generate_series(0, {value_bytes} / 32) AS part)"
        ),
    };
    // 7,919 is a prime, so the places are a permutation of the numbers below `rows`.
    let items = format!(
        "INSERT INTO item SELECT id, (id::bigint * 7919 % {rows})::int, id % 1000, \
         left({name}, {value_bytes}) FROM generate_series(1, {rows}) AS id"
    );
    vec![
        "CREATE TABLE item (id int PRIMARY KEY, place int NOT NULL, price int NOT NULL, name text NOT NULL)"
            .to_owned(),
        "CREATE INDEX item_place ON item (place)".to_owned(),
        items,
    ]
}

/// A table with a serial key and three further indexes.
fn serial(table: &str, reference: &str) -> String {
    format!(
        "CREATE TABLE {table} (
            id bigserial PRIMARY KEY, item int NOT NULL, customer int NOT NULL {reference},
            amount int NOT NULL, sold_at timestamptz NOT NULL DEFAULT now());
        CREATE INDEX ON {table} (item);
        CREATE INDEX ON {table} (customer);
        CREATE INDEX ON {table} (sold_at)"
    )
}

fn customers() -> Vec<String> {
    vec![
        "CREATE TABLE customer (id int PRIMARY KEY, name text NOT NULL)".to_owned(),
        format!("INSERT INTO customer SELECT id, md5(id::text) FROM generate_series(1, {CUSTOMERS}) AS id"),
    ]
}

fn purchases(rows: i32) -> Vec<String> {
    let purchases = format!(
        "INSERT INTO purchase SELECT id, id % {rows} + 1, id % {CUSTOMERS} + 1, id % 10 + 1 \
         FROM generate_series(1, {rows}) AS id"
    );
    vec![
        "CREATE TABLE purchase (id int PRIMARY KEY, item int NOT NULL, customer int NOT NULL, amount int NOT NULL)"
            .to_owned(),
        purchases,
    ]
}

fn pgbench(scale: i32, rows: i32) -> Vec<String> {
    let (tellers, accounts) = (scale * TELLERS, scale * rows);
    let mut statements = vec![
        "CREATE TABLE pgbench_branches (bid int PRIMARY KEY, bbalance int, filler char(88))".to_owned(),
        "CREATE TABLE pgbench_tellers (tid int PRIMARY KEY, bid int, tbalance int, filler char(84))".to_owned(),
        "CREATE TABLE pgbench_accounts (aid int PRIMARY KEY, bid int, abalance int, filler char(84))".to_owned(),
        "CREATE TABLE pgbench_history (tid int, bid int, aid int, delta int, mtime timestamp, filler char(22))"
            .to_owned(),
        format!("INSERT INTO pgbench_branches SELECT bid, 0, NULL FROM generate_series(1, {scale}) AS bid"),
        format!(
            "INSERT INTO pgbench_tellers SELECT tid, (tid - 1) / {TELLERS} + 1, 0, NULL FROM generate_series(1, {tellers}) AS tid"
        ),
    ];
    for first in (0..=(accounts - 1) / LOADED_ACCOUNTS).map(|part| part * LOADED_ACCOUNTS + 1) {
        let last = accounts.min(first + LOADED_ACCOUNTS - 1);
        statements.push(format!(
            "INSERT INTO pgbench_accounts SELECT aid, (aid - 1) / {rows} + 1, 0, '' \
             FROM generate_series({first}, {last}) AS aid"
        ));
    }
    statements
}
