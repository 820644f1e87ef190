//! Runs the migrations of a program that uses sqlx, from several processes concurrently, as
//! instances of a service do when they start: migrate URL
#![forbid(unsafe_code)]

use sqlx::postgres::PgPoolOptions;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).ok_or("which server?")?;
    let run = async || -> Result<(), Box<dyn std::error::Error>> {
        let pool = PgPoolOptions::new().connect(&url).await?;
        sqlx::migrate!().run(&pool).await?;
        Ok(())
    };
    // An advisory lock serializes them.
    futures::future::try_join_all((0..3).map(|_| run())).await?;
    let pool = PgPoolOptions::new().connect(&url).await?;
    let done: i64 = sqlx::query_scalar("SELECT count(*) FROM _sqlx_migrations WHERE success")
        .fetch_one(&pool)
        .await?;
    assert_eq!(done, 3);
    println!("sqlx migrate: {done} migrations");
    Ok(())
}
