//! Uses the tables of the migrations with sqlx. Its macros ask the server at DATABASE_URL about
//! each statement at compile time: checked URL
#![forbid(unsafe_code)]

use chrono::{DateTime, Utc};
use futures::TryStreamExt;
use rust_decimal::Decimal;
use sqlx::PgPool;
use uuid::Uuid;

#[derive(Clone, Copy, Debug, PartialEq, sqlx::Type)]
#[sqlx(type_name = "state", rename_all = "lowercase")]
enum State {
    New,
    Paid,
}

#[derive(Debug, PartialEq)]
struct Customer {
    id: i64,
    name: String,
    mail: Option<String>,
    balance: Decimal,
    tags: Vec<String>,
    settings: Option<serde_json::Value>,
    token: Uuid,
    made_at: DateTime<Utc>,
}

/// The types of the results say what the macros inferred: NOT NULL columns are no Options, and
/// those of outer joins are.
async fn use_macros(pool: &PgPool) -> Result<(), sqlx::Error> {
    let (token, tags) = (Uuid::new_v4(), vec!["a".to_owned(), "b c".to_owned()]);
    let settings = serde_json::json!({"theme": "dark"});
    let id: i64 = sqlx::query!(
        "INSERT INTO customer (name, mail, balance, tags, settings, token)
         VALUES ($1, $2, $3, $4, $5, $6) RETURNING id",
        "Ann",
        Some("ann@example.com"),
        Decimal::new(1050, 2),
        &tags,
        settings,
        token
    )
    .fetch_one(pool)
    .await?
    .id;
    let found = sqlx::query_as!(Customer, "SELECT * FROM customer WHERE id = $1", id)
        .fetch_one(pool)
        .await?;
    let expected = Customer {
        id,
        name: "Ann".to_owned(),
        mail: Some("ann@example.com".to_owned()),
        balance: Decimal::new(1050, 2),
        tags,
        settings: Some(settings),
        token,
        made_at: found.made_at,
    };
    assert_eq!(found, expected);

    let bob = sqlx::query_scalar!(
        "INSERT INTO customer (name, token) VALUES ('Bob', $1) RETURNING id",
        token
    )
    .fetch_one(pool)
    .await?;
    for (state, amount) in [(State::New, Some(3)), (State::Paid, None)] {
        let done = sqlx::query!(
            "INSERT INTO purchase (customer, state, amount) VALUES ($1, $2, $3)",
            id,
            state as State,
            amount
        )
        .execute(pool)
        .await?;
        assert_eq!(done.rows_affected(), 1);
    }
    let mut joined = sqlx::query!(
        r#"SELECT c.name, p.id, p.state AS "state: State", p.amount
           FROM customer c LEFT JOIN purchase p ON p.customer = c.id
           WHERE c.id = ANY($1)"#,
        &[id, bob][..]
    )
    .fetch_all(pool)
    .await?;
    joined.sort_by_key(|row| (row.name.clone(), row.id));
    let names: Vec<&str> = joined.iter().map(|row| row.name.as_str()).collect();
    assert_eq!(names, ["Ann", "Ann", "Bob"]);
    let states: Vec<Option<State>> = joined.iter().map(|row| row.state).collect();
    assert_eq!(states, [Some(State::New), Some(State::Paid), None]);
    let ids: Vec<Option<i32>> = joined.iter().map(|row| row.id).collect();
    assert!(ids[0].is_some() && ids[2].is_none());

    let total: Option<i64> = sqlx::query_scalar!("SELECT amount FROM total WHERE customer = $1", id)
        .fetch_one(pool)
        .await?;
    assert_eq!(total, Some(3));
    let count = sqlx::query_scalar!(r#"SELECT count(*) AS "count!" FROM purchase"#)
        .fetch_one(pool)
        .await?;
    assert_eq!(count, 2);
    Ok(())
}

async fn use_transactions(pool: &PgPool) -> Result<(), sqlx::Error> {
    let mut transaction = pool.begin().await?;
    sqlx::query!("UPDATE customer SET balance = balance - 1")
        .execute(&mut *transaction)
        .await?;
    let mut inner = sqlx::Acquire::begin(&mut transaction).await?;
    let error = sqlx::query!("INSERT INTO customer (name, token) SELECT name, NULL FROM customer")
        .execute(&mut *inner)
        .await
        .expect_err("NULL was accepted");
    let error = error.as_database_error().expect("an error of the server");
    assert_eq!(error.kind(), sqlx::error::ErrorKind::NotNullViolation);
    assert_eq!(error.table(), Some("customer"));
    inner.rollback().await?;
    transaction.commit().await?;
    let mut rows = sqlx::query!("SELECT balance FROM customer ORDER BY id").fetch(pool);
    let first = rows.try_next().await?.expect("a customer").balance;
    assert_eq!(first, Decimal::new(950, 2));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).ok_or("which server?")?;
    let pool = PgPool::connect(&url).await?;
    use_macros(&pool).await?;
    use_transactions(&pool).await?;
    println!("sqlx: checked macros, enums, savepoints");
    Ok(())
}
