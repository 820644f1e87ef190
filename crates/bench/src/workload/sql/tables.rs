//! The tables: those of pgbench, and a small shop.

/// Rows of the table `customer`.
const CUSTOMERS: i32 = 10_000;
/// How many accounts one statement inserts. They fit into an ordinary transaction at any scale.
const LOADED_ACCOUNTS: i32 = 5_000;
/// pgbench has so many tellers for each branch.
pub(super) const TELLERS: i32 = 10;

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

/// The statements that create the tables and their rows.
pub fn create_tables(size: SqlSize) -> Vec<String> {
    let SqlSize {
        scale,
        rows,
        value_bytes,
    } = size;
    let (tellers, accounts) = (scale * TELLERS, scale * rows);
    // 7,919 is a prime, so the places are a permutation of the numbers below `rows`.
    let items = format!(
        "INSERT INTO item SELECT id, (id::bigint * 7919 % {rows})::int, id % 1000, \
         left(repeat(md5(id::text), {value_bytes} / 32 + 1), {value_bytes}) FROM generate_series(1, {rows}) AS id"
    );
    let purchases = format!(
        "INSERT INTO purchase SELECT id, id % {rows} + 1, id % {CUSTOMERS} + 1, id % 10 + 1 \
         FROM generate_series(1, {rows}) AS id"
    );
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
        "CREATE TABLE item (id int PRIMARY KEY, place int NOT NULL, price int NOT NULL, name text NOT NULL)".to_owned(),
        "CREATE INDEX item_place ON item (place)".to_owned(),
        items,
        "CREATE TABLE customer (id int PRIMARY KEY, name text NOT NULL)".to_owned(),
        format!("INSERT INTO customer SELECT id, md5(id::text) FROM generate_series(1, {CUSTOMERS}) AS id"),
        "CREATE TABLE purchase (id int PRIMARY KEY, item int NOT NULL, customer int NOT NULL, amount int NOT NULL)"
            .to_owned(),
        purchases,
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
