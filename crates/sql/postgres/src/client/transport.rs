//! Opens the socket to one host, and encrypts it.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::BytesMut;
use meridian_sql_publisher::conninfo::{Conninfo, SslMode};
use meridian_sql_types::SqlResult;
use meridian_tls::postgres::{Authorities, Handshake, Settings};
use postgres_protocol::message::frontend;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use super::{Socket, broken, failed, missing, refused, unexpected};
use crate::server::KEEPALIVE;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Encryption {
    Off,
    IfOffered,
    Required,
}

pub(super) async fn connect(
    to: &Conninfo,
    encryption: Encryption,
) -> SqlResult<(Box<dyn Socket>, Handshake)> {
    let address = to
        .get("hostaddr")
        .or(to.get("host"))
        .ok_or_else(|| missing("host"))?;
    // PostgreSQL has no TLS on Unix sockets, so libpq ignores `sslmode` for them.
    if address.starts_with(['/', '@']) {
        let directory = address
            .strip_prefix('@')
            .map_or(address.to_owned(), |name| format!("\0{name}"));
        let socket = UnixStream::connect(format!("{directory}/.s.PGSQL.{}", to.port())).await;
        return Ok((Box::new(socket.map_err(broken)?), Handshake::default()));
    }
    let mut socket = TcpStream::connect((address, to.port())).await.map_err(broken)?;
    tune(&socket, to).map_err(broken)?;
    if encryption == Encryption::Off {
        return Ok((Box::new(socket), Handshake::default()));
    }
    let is_direct = to.get("sslnegotiation") == Some("direct");
    if !is_direct {
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        socket.write_all(&request).await.map_err(broken)?;
        match socket.read_u8().await.map_err(broken)? {
            b'S' => {}
            b'N' if encryption == Encryption::IfOffered => {
                return Ok((Box::new(socket), Handshake::default()));
            }
            b'N' => return Err(refused("the server does not support TLS, which sslmode requires")),
            _ => return Err(unexpected()),
        }
    }
    let host = to.get("host").unwrap_or(address);
    match meridian_tls::postgres::connect(&settings(to)?, host, socket).await {
        Ok((_, handshake)) if is_direct && !handshake.has_protocol => Err(unexpected()),
        Ok((socket, handshake)) => Ok((Box::new(socket), handshake)),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Err(refused(format!("TLS has failed: {error}")))
        }
        Err(error) => Err(failed(format!("TLS has failed: {error}"))),
    }
}

fn tune(socket: &TcpStream, to: &Conninfo) -> io::Result<()> {
    socket.set_nodelay(true)?;
    if to.number("keepalives") == Some(0) {
        return Ok(());
    }
    let given = |name| to.number(name).filter(|number| *number > 0);
    let mut keepalive = KEEPALIVE;
    if let Some(seconds) = given("keepalives_idle") {
        keepalive = keepalive.with_time(Duration::from_secs(seconds.into()));
    }
    if let Some(seconds) = given("keepalives_interval") {
        keepalive = keepalive.with_interval(Duration::from_secs(seconds.into()));
    }
    if let Some(count) = given("keepalives_count") {
        keepalive = keepalive.with_retries(count);
    }
    #[cfg(target_os = "linux")]
    if let Some(millis) = given("tcp_user_timeout") {
        SockRef::from(socket).set_tcp_user_timeout(Some(Duration::from_millis(millis.into())))?;
    }
    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

fn settings(to: &Conninfo) -> SqlResult<Settings> {
    Ok(Settings {
        authorities: match to.get("sslrootcert") {
            Some("system") => Some(Authorities::System),
            Some(file) => Some(Authorities::File(file.into())),
            None if to.sslmode() >= SslMode::VerifyCa => return Err(missing("sslrootcert")),
            None => None,
        },
        checks_host: to.sslmode() == SslMode::VerifyFull,
        revocations: revocation_files(to)?,
        certificate: match (to.get("sslcert"), to.get("sslkey")) {
            _ if to.get("sslcertmode") == Some("disable") => None,
            (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
            (Some(_), None) => return Err(missing("sslkey")),
            (None, _) => None,
        },
        sends_host: to.number("sslsni") != Some(0),
        allows_tls12: to.get("ssl_min_protocol_version") != Some("TLSv1.3"),
        allows_tls13: to.get("ssl_max_protocol_version") != Some("TLSv1.2"),
    })
}

fn revocation_files(to: &Conninfo) -> SqlResult<Vec<PathBuf>> {
    let mut files = Vec::from_iter(to.get("sslcrl").map(PathBuf::from));
    let Some(directory) = to.get("sslcrldir") else {
        return Ok(files);
    };
    let unreadable = |error| refused(format!("sslcrldir cannot be read: {error}"));
    for entry in std::fs::read_dir(directory).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        // OpenSSL's names for lists end in .r0, .r1 and so on.
        let number = path
            .extension()
            .and_then(|end| end.to_str()?.strip_prefix('r')?.parse::<u32>().ok());
        files.extend(number.map(|_| path));
    }
    if files.is_empty() {
        return Err(refused("sslcrldir has no revocation list").hint("Run `openssl rehash` on it."));
    }
    Ok(files)
}
