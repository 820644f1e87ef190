//! Addresses as people type them.

use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};

use crate::failure::Failure;
use crate::text::program;

const DEFAULT_PORT: u16 = 7400;
const POSTGRES_PORT: u16 = 5433;
pub(crate) const CONSOLE_PORT: u16 = 7480;

/// Fills in what is missing: this machine as the host, or the default port.
fn host_and_port(text: &str, default_port: u16) -> Result<(String, u16), String> {
    if text.parse::<Ipv6Addr>().is_ok() {
        return Ok((format!("[{text}]"), default_port));
    }
    let (host, port) = match text.rsplit_once(':') {
        _ if text.is_empty() => return Err("it is empty".to_owned()),
        Some(parts) if !text.ends_with(']') => parts,
        None if text.bytes().all(|byte| byte.is_ascii_digit()) => ("", text),
        _ => return Ok((text.to_owned(), default_port)),
    };
    let port = port
        .parse()
        .map_err(|_| format!("the port must be a number up to 65535, not {port:?}"))?;
    Ok((if host.is_empty() { "127.0.0.1" } else { host }.to_owned(), port))
}

/// An endpoint with host and port.
pub fn endpoint(text: &str, has_authority: bool) -> Result<String, Failure> {
    let text = text.trim();
    let refused = |why: &str| Failure::usage(format!("endpoint {text:?}: {why}"));
    let malformed =
        |why: &str| refused(why).advise(format!("write HOST:PORT, or HOST for port {DEFAULT_PORT}"));
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |at| at + 3));
    let (host, port) =
        host_and_port(rest.split('/').next().unwrap_or(rest), DEFAULT_PORT).map_err(|why| malformed(&why))?;
    match scheme {
        _ if port == 0 => Err(malformed("no server has port 0")),
        "https://" if !has_authority => Err(refused("TLS needs the certificate of the cluster's authority")
            .advise("name it with --ca FILE or --certs DIR; for a cluster without TLS, leave out https://")),
        "postgres://" | "postgresql://" => {
            Err(malformed("this address is for psql; kv-cli connects to a router"))
        }
        _ => Ok(format!("{scheme}{host}:{port}")),
    }
}

/// The command that starts a cluster, at this endpoint if that is on this machine.
pub(crate) fn start_command(endpoint: &str) -> String {
    let address = endpoint.rsplit("://").next().unwrap_or(endpoint);
    match ["127.", "localhost:", "[::1]:"]
        .iter()
        .any(|local| address.starts_with(local))
    {
        true => format!("{} dev --listen {address}", program()),
        false => format!("{} dev --listen 127.0.0.1:{DEFAULT_PORT}", program()),
    }
}

/// Parses where to listen for clients of the key-value interface.
pub(crate) fn listen(text: &str) -> Result<SocketAddr, String> {
    resolve(text, DEFAULT_PORT)
}

/// Parses where to listen for PostgreSQL clients.
pub(crate) fn listen_postgres(text: &str) -> Result<SocketAddr, String> {
    resolve(text, POSTGRES_PORT)
}

/// Parses where to serve the web console.
pub(crate) fn listen_console(text: &str) -> Result<SocketAddr, String> {
    resolve(text, CONSOLE_PORT)
}

fn resolve(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    let (host, port) = host_and_port(text, default_port)?;
    let found = format!("{host}:{port}").to_socket_addrs().into_iter().flatten();
    // The default endpoint of clients is an address of IPv4.
    found
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| format!("{host} is not known; use a name or an address of this machine"))
}
