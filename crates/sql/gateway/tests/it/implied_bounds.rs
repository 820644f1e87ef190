//! A new partition reads no table whose constraints show that its rows fit their bounds.

use tokio_postgres::Client;

use super::server::{Server, rows};

/// Whether the last statement reads `t`.
async fn reads(client: &Client, setup: &str, last: &str) -> bool {
    let counted = "SELECT seq_scan FROM pg_stat_user_tables WHERE relname = 't'";
    rows(client, setup).await;
    let before = rows(client, counted).await;
    rows(client, last).await;
    let after = rows(client, counted).await;
    rows(client, "DROP TABLE IF EXISTS p, t").await;
    before != after
}

const COLUMNS: &str = r#"k int, n int8 NOT NULL, s varchar COLLATE "de-x-icu" NOT NULL, d date NOT NULL"#;

#[tokio::test]
async fn attach_reads_a_table_unless_its_constraints_imply_the_bound() {
    let server = Server::open().await;
    let client = server.connect().await;
    let (digits, letters) = ("FROM (0) TO (10)", "FROM ('a') TO ('C')");
    let year = "FROM ('2030-01-01') TO ('2031-01-01')";
    for (key, bound, check, is_read) in [
        ("RANGE (n)", digits, "(n >= 0 AND n < 10)", false),
        ("RANGE (n)", digits, "(n BETWEEN 2 AND 9 OR 0 = n)", false),
        ("RANGE (n)", digits, "(n BETWEEN 0 AND 10)", true),
        ("RANGE (n)", digits, "(n >= 0 AND n < 10) NOT VALID", true),
        ("RANGE (n)", digits, "(n = 1 OR k = 1)", true),
        ("RANGE (k)", digits, "(k >= 0 AND k < 10)", true),
        ("RANGE (k)", digits, "(k IS NOT NULL AND k IN (1, 2))", false),
        (
            "RANGE (n, d)",
            "FROM (1, MINVALUE) TO (1, MAXVALUE)",
            "(n = 1)",
            false,
        ),
        (
            "RANGE (d)",
            year,
            "(d >= '2030-01-01' AND d < '2031-01-01')",
            false,
        ),
        ("RANGE (s)", letters, "(s >= 'a' AND s <= 'B')", false),
        (
            "RANGE (s)",
            letters,
            r#"(s >= 'a' AND s COLLATE "C" <= 'B')"#,
            true,
        ),
        ("LIST (k)", "IN (1, 2, NULL)", "(k IN (1, 2))", false),
        ("LIST (n)", "IN (1, 2)", "(n IN (1, NULL))", true),
        ("LIST (abs(n))", "IN (1, NULL)", "(abs(n) = 1)", false),
        ("HASH (n)", "WITH (MODULUS 2, REMAINDER 0)", "(n = 1)", true),
    ] {
        let setup = format!(
            "CREATE TABLE p ({COLUMNS}) PARTITION BY {key};
            CREATE TABLE t (gone int, {COLUMNS}); ALTER TABLE t DROP gone, ADD CHECK {check}"
        );
        let attach = format!("ALTER TABLE p ATTACH PARTITION t FOR VALUES {bound}");
        assert_eq!(reads(&client, &setup, &attach).await, is_read, "{key} {check}");
    }
}

#[tokio::test]
async fn a_default_partition_is_read_unless_its_constraints_exclude_the_new_bound() {
    let server = Server::open().await;
    let client = server.connect().await;
    for (key, bound, check, is_read) in [
        ("RANGE (k)", "FROM (0) TO (10)", "(k < 0 OR k >= 10)", false),
        ("RANGE (k)", "FROM (0) TO (10)", "(k <= 0 OR k >= 10)", true),
        ("LIST (k)", "IN (1, 2)", "(k NOT IN (1, 2, 3))", false),
        ("LIST (k)", "IN (1, NULL)", "(k <> 1)", true),
        ("LIST (n)", "IN (1, NULL)", "(n <> 1)", false),
    ] {
        let setup = format!(
            "CREATE TABLE p ({COLUMNS}) PARTITION BY {key}; CREATE TABLE t PARTITION OF p (CHECK {check}) DEFAULT"
        );
        let create = format!("CREATE TABLE new PARTITION OF p FOR VALUES {bound}");
        assert_eq!(reads(&client, &setup, &create).await, is_read, "{key} {check}");
    }
}
