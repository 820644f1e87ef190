//! Tries the hosts of a connection string until one has the wanted kind of session.

use std::time::Duration;

use meridian_sql_publisher::Publisher;
use meridian_sql_publisher::conninfo::{Conninfo, SslMode};
use meridian_sql_types::SqlResult;
use tokio::time::timeout;

use super::transport::{self, Encryption};
use super::{Connection, failed, login, missing, passfile};

const CONNECT_SECONDS: u32 = 30;

pub(super) async fn open(to: &Conninfo, parameters: &[(&str, &str)]) -> SqlResult<Connection> {
    let mut hosts = to.hosts()?;
    if to.get("load_balance_hosts") == Some("random") {
        hosts.sort_by_cached_key(|_| meridian_sql_types::random::identifier());
    }
    let passes = match to.get("target_session_attrs").unwrap_or("any") {
        "prefer-standby" => vec!["standby", "any"],
        wanted => vec![wanted],
    };
    let mut reasons = Vec::new();
    for wanted in passes {
        for host in &hosts {
            let name = host
                .get("host")
                .or(host.get("hostaddr"))
                .ok_or_else(|| missing("host"))?;
            let opening = open_host(host.clone(), parameters, wanted);
            let opened = match to.number("connect_timeout").unwrap_or(CONNECT_SECONDS) {
                0 => opening.await,
                seconds => timeout(Duration::from_secs(seconds.into()), opening)
                    .await
                    .unwrap_or_else(|_| {
                        Err(failed(format!("the server has not answered within {seconds} s")))
                    }),
            };
            match opened {
                Err(error) if error.code.starts_with("08") => {
                    reasons.push(format!("{name}, port {}: {}", host.port(), error.message));
                }
                // As in libpq, a refused login ends the search.
                opened => return opened,
            }
        }
    }
    Err(failed(reasons.join("; ")))
}

async fn open_host(mut to: Conninfo, parameters: &[(&str, &str)], wanted: &str) -> SqlResult<Connection> {
    if to.get("password").is_none()
        && let Ok(Some(password)) = passfile::password(&to)
    {
        to.set("password", &password)?;
    }
    let connection = negotiate(&to, parameters).await?;
    let (query, expected) = match wanted {
        "read-write" => ("SHOW transaction_read_only", "off"),
        "read-only" => ("SHOW transaction_read_only", "on"),
        "primary" => ("SELECT pg_catalog.pg_is_in_recovery()", "f"),
        "standby" => ("SELECT pg_catalog.pg_is_in_recovery()", "t"),
        _ => return Ok(connection),
    };
    if connection.query(query).await? != [[Some(expected.to_owned())]] {
        return Err(failed(format!(
            "the server is not {wanted}, which target_session_attrs asks for"
        )));
    }
    Ok(connection)
}

/// `allow` and `prefer` try the other way after a refusal, since `pg_hba.conf` may have only that.
async fn negotiate(to: &Conninfo, parameters: &[(&str, &str)]) -> SqlResult<Connection> {
    let (first, second) = match to.sslmode() {
        SslMode::Disable => (Encryption::Off, None),
        SslMode::Allow => (Encryption::Off, Some(Encryption::Required)),
        SslMode::Prefer => (Encryption::IfOffered, Some(Encryption::Off)),
        SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => (Encryption::Required, None),
    };
    let attempt = |encryption| async move {
        let (socket, handshake) = transport::connect(to, encryption).await?;
        login::log_in(Connection::new(socket, to.clone()), &handshake, parameters).await
    };
    match (attempt(first).await, second) {
        // A wrong password has another code, so it is not sent again without encryption.
        (Err(mut error), Some(second)) if error.code == super::REFUSED => {
            attempt(second).await.map_err(|other| {
                if other.message != error.message {
                    let how = if second == Encryption::Off {
                        "without"
                    } else {
                        "with"
                    };
                    error.message += &format!("; and {how} TLS: {}", other.message);
                }
                error
            })
        }
        (opened, _) => opened,
    }
}
