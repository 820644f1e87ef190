//! Encrypts the connections of the tests' driver, which has no TLS.

use std::net::SocketAddr;
use std::path::PathBuf;

use meridian_tls::postgres::{Authorities, Settings, connect};
use tokio::net::{TcpListener, TcpStream};

/// Returns an address whose connections go to the server over TLS, until the test ends.
pub async fn open(server: SocketAddr, authority: PathBuf) -> SocketAddr {
    let settings = Settings {
        authorities: Some(Authorities::File(authority)),
        checks_host: true,
        revocations: Vec::new(),
        certificate: None,
        sends_host: false,
        allows_tls12: false,
        allows_tls13: true,
    };
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (client, _) = socket.accept().await.unwrap();
            tokio::spawn(forward(client, server, settings.clone()));
        }
    });
    address
}

async fn forward(mut client: TcpStream, server: SocketAddr, settings: Settings) {
    let server = TcpStream::connect(server).await.unwrap();
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    let (mut server, _) = connect(&settings, "127.0.0.1", server).await.unwrap();
    // If one side breaks the connection, the other side sees it closed.
    tokio::io::copy_bidirectional(&mut client, &mut server).await.ok();
}
