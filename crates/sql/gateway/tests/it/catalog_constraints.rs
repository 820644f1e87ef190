//! The system catalogs are computed, so nothing but this test enforces their constraints. Those are
//! recorded from PostgreSQL 15: `psql -XAt -f record.sql >recorded.txt`.

use crate::server::{Server, rows};

#[tokio::test]
async fn catalogs_have_no_duplicates_and_no_missing_values() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, include_str!("catalog_constraints/objects.sql")).await;
    let mut violations = Vec::new();
    for rule in include_str!("catalog_constraints/recorded.txt").lines() {
        let [catalog, kind, columns]: [&str; 3] = Vec::from_iter(rule.split(' ')).try_into().unwrap();
        let offending = if kind == "unique" {
            format!("GROUP BY {columns} HAVING count(*) > 1")
        } else {
            format!("WHERE num_nulls({columns}) > 0")
        };
        let found = rows(
            &client,
            &format!("SELECT {columns} FROM {catalog} {offending} LIMIT 3"),
        )
        .await;
        violations.extend(found.into_iter().map(|row| format!("{rule}: {row}")));
    }
    assert_eq!(violations, [""; 0]);
}
