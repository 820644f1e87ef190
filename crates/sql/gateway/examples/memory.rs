//! A PostgreSQL server over a store in memory, to try the engine without a cluster:
//! `cargo run -p meridian-sql-gateway --example memory -- 127.0.0.1:5433`.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout)] // says how to connect

use meridian_client::Builder;
use meridian_client::fake::FakeCluster;
use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> std::io::Result<()> {
    let address = std::env::args()
        .nth(1)
        .unwrap_or_else(|| "127.0.0.1:5433".to_owned());
    let socket = tokio::net::TcpListener::bind(&address).await?;
    println!(
        "psql -h {} -p {} meridian",
        socket.local_addr()?.ip(),
        socket.local_addr()?.port()
    );
    let client = FakeCluster::new().client_with(Builder::default().changes_tables());
    meridian_sql_gateway::serve(
        Default::default(),
        socket,
        client,
        None,
        None,
        CancellationToken::new(),
    )
    .await
}
