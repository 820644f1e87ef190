//! `postgres`: lets PostgreSQL clients use the cluster.

use std::net::SocketAddr;

use meridian_client::Client;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::failure::Failure;
use crate::shell::remark;

/// Serves PostgreSQL clients until it is dropped. They need not log in, so only this machine may
/// reach the address.
pub async fn serve(client: Client, address: SocketAddr, is_read_committed: bool) -> Result<(), Failure> {
    check(address)?;
    let socket = TcpListener::bind(address).await.map_err(|error| {
        let what = format!("PostgreSQL clients cannot connect to {address}: {error}");
        Failure::failed(what)
    })?;
    remark(&format!(
        "PostgreSQL clients: psql postgres://{}/meridian",
        socket.local_addr()?
    ));
    let memory_bytes = meridian::memory::available();
    let setting = is_read_committed.then(|| ("meridian.read_committed".to_owned(), "on".to_owned()));
    let options = meridian_sql_gateway::Options::for_process(memory_bytes).settings(setting);
    meridian_sql_gateway::serve(options, socket, client, None, None, CancellationToken::new()).await?;
    Ok(())
}

/// Refuses an address that other machines can reach.
pub fn check(address: SocketAddr) -> Result<(), Failure> {
    if address.ip().is_loopback() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "other machines can reach {address}, but PostgreSQL clients need not log in: use 127.0.0.1:{}",
        address.port()
    )))
}
