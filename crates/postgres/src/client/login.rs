//! Opens a connection: TCP, TLS, and the password.

use std::path::PathBuf;

use bytes::BytesMut;
use meridian_sql_types::conninfo::{Conninfo, SslMode};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_tls::postgres::Verify;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Connection, Socket, broken, failed, reported, unexpected};
use crate::server::KEEPALIVE;

pub(super) async fn open(to: &Conninfo, parameters: &[(&str, &str)]) -> SqlResult<Connection> {
    let user = to.user.as_deref().ok_or_else(|| missing("user"))?;
    let mut connection = Connection::new(connect(to).await?);
    let mut startup = vec![
        ("user", user),
        ("database", to.dbname.as_deref().unwrap_or(user)),
        ("client_encoding", "UTF8"),
    ];
    startup.extend(to.options.as_deref().map(|value| ("options", value)));
    startup.extend(
        to.application_name
            .as_deref()
            .map(|value| ("application_name", value)),
    );
    startup.extend_from_slice(parameters);
    connection
        .write(|out| frontend::startup_message(startup, out))
        .await?;
    let password = || {
        to.password
            .as_deref()
            .map(str::as_bytes)
            .ok_or_else(|| missing("password"))
    };
    // While there is one, the server has not proved that it knows the password.
    let mut scram: Option<ScramSha256> = None;
    loop {
        let message = connection.reader.get_mut().next().await?;
        match (message.ok_or_else(unexpected)?, scram.take()) {
            (Message::ErrorResponse(error), _) => return Err(reported(&error)),
            (Message::AuthenticationCleartextPassword, None) => {
                let password = password()?;
                connection
                    .write(|out| frontend::password_message(password, out))
                    .await?;
            }
            (Message::AuthenticationMd5Password(request), None) => {
                let hash = md5_hash(user.as_bytes(), password()?, request.salt());
                connection
                    .write(|out| frontend::password_message(hash.as_bytes(), out))
                    .await?;
            }
            (Message::AuthenticationSasl(_), None) => {
                let begun = ScramSha256::new(password()?, ChannelBinding::unsupported());
                connection
                    .write(|out| frontend::sasl_initial_response(SCRAM_SHA_256, begun.message(), out))
                    .await?;
                scram = Some(begun);
            }
            (Message::AuthenticationSaslContinue(challenge), Some(mut begun)) => {
                begun.update(challenge.data()).map_err(broken)?;
                connection
                    .write(|out| frontend::sasl_response(begun.message(), out))
                    .await?;
                scram = Some(begun);
            }
            (Message::AuthenticationSaslFinal(proof), Some(mut begun)) => {
                begun.finish(proof.data()).map_err(broken)?;
            }
            (Message::AuthenticationGss | Message::AuthenticationSspi, None) => {
                return Err(SqlError::unsupported("a login by GSSAPI or SSPI"));
            }
            (Message::ParameterStatus(setting), None) => {
                if let (Ok("server_version"), Ok(value)) = (setting.name(), setting.value()) {
                    let major = value.split(|c: char| !c.is_ascii_digit()).next();
                    connection.version = major.and_then(|major| major.parse().ok()).unwrap_or_default();
                }
            }
            (Message::AuthenticationOk | Message::BackendKeyData(_) | Message::NoticeResponse(_), None) => {}
            (Message::ReadyForQuery(_), None) => return Ok(connection),
            _ => return Err(unexpected()),
        }
    }
}

async fn connect(to: &Conninfo) -> SqlResult<Box<dyn Socket>> {
    let name = Some(to.host.as_str()).filter(|host| !host.is_empty());
    let address = to.hostaddr.as_deref().or(name).ok_or_else(|| missing("host"))?;
    let verify = match (to.sslmode, to.sslrootcert.as_ref().map(PathBuf::from)) {
        (SslMode::VerifyCa | SslMode::VerifyFull, None) => return Err(missing("sslrootcert")),
        (SslMode::VerifyFull, Some(file)) => Verify::Host(file),
        (_, file) => file.map_or(Verify::Nothing, Verify::Authority),
    };
    let certificate = match (&to.sslcert, &to.sslkey) {
        (Some(certificate), Some(key)) => Some((PathBuf::from(certificate), PathBuf::from(key))),
        (Some(_), None) => return Err(missing("sslkey")),
        (None, Some(_)) => return Err(missing("sslcert")),
        (None, None) => None,
    };
    let mut socket = TcpStream::connect((address, to.port))
        .await
        .map_err(|error| failed(format!("{address}, port {}: {error}", to.port)))?;
    socket.set_nodelay(true).map_err(broken)?;
    SockRef::from(&socket)
        .set_tcp_keepalive(&KEEPALIVE)
        .map_err(broken)?;
    if to.sslmode == SslMode::Disable {
        return Ok(Box::new(socket));
    }
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await.map_err(broken)?;
    match socket.read_u8().await.map_err(broken)? {
        b'S' => {
            let host = name.unwrap_or(address);
            let encrypted =
                meridian_tls::postgres::connect(&verify, certificate.as_ref(), host, socket).await;
            Ok(Box::new(
                encrypted.map_err(|error| failed(format!("TLS has failed: {error}")))?,
            ))
        }
        b'N' if to.sslmode == SslMode::Prefer => Ok(Box::new(socket)),
        b'N' => Err(failed(
            "the server does not support TLS, which sslmode requires".to_owned(),
        )),
        _ => Err(unexpected()),
    }
}

fn missing(name: &str) -> SqlError {
    SqlError::new(
        state::SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION,
        format!("the connection string needs \"{name}\""),
    )
}
