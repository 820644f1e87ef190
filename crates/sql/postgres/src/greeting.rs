//! The startup phase, from a new connection to a session: encryption, authentication, and the first
//! settings.

use std::net::IpAddr;

use meridian_sql_types::error::state;
use meridian_sql_types::session::Session;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_tls::{NodeTls, Peer, TLS_FIRST_BYTE};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_util::either::Either;

use crate::interrupts::Cancels;
use crate::io::{Io, Socket};
use crate::server::Server;
use crate::stop::Stop;
use crate::wire::opening::Opening;
use crate::wire::scram;

/// What a client's startup message asks for.
struct StartupRequest {
    user: String,
    database: String,
    settings: Vec<(String, String)>,
    is_new_version: bool,
    is_replication: bool,
    /// Options of the protocol. There are none yet.
    options: Vec<String>,
}

/// A client that wants a session.
pub(crate) struct Greeted {
    pub(crate) io: Io,
    peer: Peer,
    /// The certificate that the client has seen, if it can use that for channel binding.
    certificate: Option<CertificateDer<'static>>,
    opening: Opening,
}

/// Takes the client's first messages until it wants a session. `None` if it wanted something else.
pub(crate) async fn greet(
    socket: Socket,
    tls: Option<&NodeTls>,
    cancels: &Cancels,
) -> Result<Option<Greeted>, Stop> {
    let mut first = [0];
    if let Either::Left(stream) = &socket
        && stream.peek(&mut first).await? == 0
    {
        return Ok(None);
    }
    let mut peer = Peer::Anonymous;
    let mut certificate = None;
    let mut io = match (socket, tls, first) {
        (Either::Left(stream), Some(tls), [TLS_FIRST_BYTE]) => {
            let encrypted;
            (encrypted, peer, certificate) = encrypt(tls, stream).await?;
            encrypted
        }
        (socket, ..) => Io::new(socket),
    };
    loop {
        let opening = match io.opening().await {
            Err(Stop::Fatal(error)) => {
                refuse(io, &error).await;
                return Ok(None);
            }
            opening => opening?,
        };
        match opening {
            Opening::Tls => {
                let tls = tls.filter(|_| !io.is_encrypted());
                io.responses.tls(tls.is_some());
                io.flush().await?;
                let Some(tls) = tls else { continue };
                let Some(Either::Left(stream)) = io.into_socket() else {
                    return Err(Stop::Gone);
                };
                (io, peer, certificate) = encrypt(tls, stream).await?;
            }
            Opening::Gss => {
                io.responses.tls(false);
                io.flush().await?;
            }
            Opening::Cancel { process, secret } => {
                cancels.cancel(process, secret);
                // libpq waits for the end of the connection, and fails without TLS's close_notify.
                io.close().await;
                return Ok(None);
            }
            opening @ Opening::Session { .. } => {
                return Ok(Some(Greeted {
                    io,
                    peer,
                    certificate,
                    opening,
                }));
            }
        }
    }
}

async fn encrypt(
    tls: &NodeTls,
    stream: TcpStream,
) -> Result<(Io, Peer, Option<CertificateDer<'static>>), Stop> {
    let (stream, peer, certificate) = tls
        .accept_postgres(stream)
        .await
        .inspect_err(|error| tracing::info!(%error, "a TLS handshake failed"))?;
    let socket = Either::Right(Either::Left(Box::new(stream)));
    Ok((Io::new(socket), peer, certificate))
}

/// Tells a client why it gets no session.
pub(crate) async fn refuse(mut io: Io, error: &SqlError) {
    tracing::info!(%error, "a client was refused");
    io.responses.error("FATAL", error);
    io.close().await;
}

/// Logs the client in and opens its session.
pub(crate) async fn log_in(
    client: &mut Greeted,
    address: IpAddr,
    server: &Server,
) -> Result<Box<dyn Session>, Stop> {
    let Opening::Session {
        minor_version,
        parameters,
    } = &mut client.opening
    else {
        return Err(Stop::Gone);
    };
    let startup = startup_request(*minor_version, std::mem::take(parameters)).map_err(Stop::Fatal)?;
    let io = &mut client.io;
    if startup.is_new_version || !startup.options.is_empty() {
        io.responses.version(startup.options);
    }
    let gate = &server.gate;
    if server.tls.is_some() && gate.needs_tls() && !io.is_encrypted() {
        let error = SqlError::new(
            state::INVALID_AUTHORIZATION_SPECIFICATION,
            "the server accepts only encrypted connections",
        );
        return Err(Stop::Fatal(error.hint("Connect with sslmode=require.")));
    }
    let mut verifier = None;
    if matches!(&client.peer, Peer::User(name) if **name == *startup.user) {
        gate.certificate_accepted(&startup.user, address);
    } else if gate.needs_login() {
        gate.check_login(&startup.user, address).map_err(Stop::Fatal)?;
        verifier = check_password(io, client.certificate.as_deref(), &startup.user, server).await?;
        let is_right = verifier.is_some();
        // The last message of SCRAM is still in the buffer, so the client cannot tell the outcome.
        let delay = gate.login_ended(&startup.user, address, is_right);
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if !is_right {
            return Err(Stop::Fatal(SqlError::new(
                state::INVALID_PASSWORD,
                format!("password authentication failed for user \"{}\"", startup.user),
            )));
        }
    }
    io.responses.logged_in();
    let session = gate.open(
        &startup.user,
        verifier,
        address,
        &startup.database,
        &startup.settings,
    );
    let mut session = session.await.map_err(Stop::Fatal)?;
    if startup.is_replication {
        session.allow_replication().map_err(Stop::Fatal)?;
    }
    io.responses.charset = session.context().client_encoding;
    for (name, value) in session.take_settings() {
        io.responses.setting(name, value);
    }
    Ok(session)
}

/// Returns the verifier if the password is right.
async fn check_password(
    io: &mut Io,
    certificate: Option<&[u8]>,
    user: &str,
    server: &Server,
) -> Result<Option<String>, Stop> {
    io.responses.login_methods(scram::methods(certificate.is_some()));
    io.flush().await?;
    let message = io.login_message().await?;
    let verifier = server.gate.verifier(user);
    let begun = scram::Login::begin(message, certificate, user, verifier.as_deref(), &server.login_key);
    let (answer, login) = begun.map_err(Stop::Fatal)?;
    io.responses.login_continues(answer);
    io.flush().await?;
    let message = io.login_message().await?;
    let answer = login.finish(message).map_err(Stop::Fatal)?;
    let is_right = answer.is_some();
    if let Some(answer) = answer {
        io.responses.login_ends(answer);
    }
    Ok(verifier.filter(|_| is_right))
}

fn startup_request(minor_version: u16, parameters: Vec<(String, String)>) -> SqlResult<StartupRequest> {
    let mut user = String::new();
    let mut database = String::new();
    let mut settings = Vec::new();
    let mut options = Vec::new();
    let mut is_replication = false;
    for (name, value) in parameters {
        match name.as_str() {
            "user" => user = value,
            "database" => database = value,
            "options" => settings.extend(command_line(&value)?),
            "replication" if value == "database" => is_replication = true,
            "replication" if !matches!(value.as_str(), "false" | "off" | "no" | "0") => {
                let error = SqlError::unsupported("physical replication");
                return Err(error.hint("For logical replication, connect with replication=database."));
            }
            "replication" => {}
            name if name.starts_with("_pq_.") => options.push(name.to_owned()),
            _ => settings.push((name, value)),
        }
    }
    if user.is_empty() {
        return Err(SqlError::new(
            state::INVALID_AUTHORIZATION_SPECIFICATION,
            "no PostgreSQL user name specified in startup packet",
        ));
    }
    if database.is_empty() {
        database.clone_from(&user);
    }
    Ok(StartupRequest {
        user,
        database,
        settings,
        is_new_version: minor_version > 0,
        is_replication,
        options,
    })
}

/// Reads settings in the form of command line arguments: `-c name=value --name=value`. A backslash
/// takes the next character as it is.
fn command_line(text: &str) -> SqlResult<Vec<(String, String)>> {
    let mut words = vec![String::new()];
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => words.last_mut().map(|word| word.extend(characters.next())),
            space if space.is_ascii_whitespace() => {
                words.push(String::new());
                None
            }
            other => words.last_mut().map(|word| word.push(other)),
        };
    }
    let mut words = words.into_iter().filter(|word| !word.is_empty());
    let mut settings = Vec::new();
    while let Some(word) = words.next() {
        let setting = match (word.strip_prefix("--"), word.strip_prefix("-c")) {
            (Some(setting), _) => Some(setting.to_owned()),
            (_, Some("")) => words.next(),
            (_, Some(setting)) => Some(setting.to_owned()),
            _ => None,
        };
        let (name, value) = setting
            .as_deref()
            .and_then(|setting| setting.split_once('='))
            .ok_or_else(|| {
                let message = format!("invalid command-line argument for server process: {word}");
                SqlError::syntax(message)
            })?;
        // In arguments, names have hyphens.
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_settings() {
        let read = command_line(r"-c search_path=a\ b  --statement-timeout=5s -cTimeZone=UTC").unwrap();
        let expected = [
            ("search_path", "a b"),
            ("statement_timeout", "5s"),
            ("TimeZone", "UTC"),
        ];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(read, expected);
        for wrong in ["-c", "-c x", "--x", "x=1"] {
            assert_eq!(command_line(wrong).unwrap_err().code, "42601");
        }
    }

    #[test]
    fn the_database_is_named_like_the_user_by_default() {
        let parameters = vec![("user".to_owned(), "alice".to_owned())];
        assert_eq!(startup_request(0, parameters).unwrap().database, "alice");
        assert_eq!(startup_request(0, Vec::new()).err().unwrap().code, "28000");
    }
}
