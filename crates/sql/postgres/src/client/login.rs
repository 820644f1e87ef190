//! Logs in, by no weaker method than `channel_binding` and `require_auth` allow.

use fallible_iterator::FallibleIterator;
use meridian_sql_publisher::conninfo::Conninfo;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_tls::postgres::Handshake;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::backend::{AuthenticationSaslBody, Message};
use postgres_protocol::message::frontend;

use super::{Connection, broken, missing, passfile, refused, reported, unexpected};

pub(super) async fn log_in(
    mut connection: Connection,
    handshake: &Handshake,
    parameters: &[(&str, &str)],
) -> SqlResult<Connection> {
    let to = &connection.address;
    let user = to.get("user").ok_or_else(|| missing("user"))?;
    if to.get("sslcertmode") == Some("require") && !handshake.has_sent_certificate {
        return Err(refused(
            "the server has not got a client certificate, which sslcertmode requires",
        ));
    }
    let mut startup = vec![
        ("user", user),
        ("database", to.get("dbname").unwrap_or(user)),
        ("client_encoding", "UTF8"),
    ];
    let application = to.get("application_name").or(to.get("fallback_application_name"));
    startup.extend(application.map(|value| ("application_name", value)));
    startup.extend(to.get("options").map(|value| ("options", value)));
    startup.extend_from_slice(parameters);
    connection
        .write(|out| frontend::startup_message(startup, out))
        .await?;
    authenticate(&connection, user, handshake).await?;
    loop {
        match next(&connection).await? {
            Message::ParameterStatus(setting) => {
                if let (Ok("server_version"), Ok(value)) = (setting.name(), setting.value()) {
                    let major = value.split(|c: char| !c.is_ascii_digit()).next();
                    connection.version = major.and_then(|major| major.parse().ok()).unwrap_or_default();
                }
            }
            Message::BackendKeyData(_) => {}
            Message::ReadyForQuery(_) => return Ok(connection),
            _ => return Err(unexpected()),
        }
    }
}

async fn next(connection: &Connection) -> SqlResult<Message> {
    let mut reader = connection.reader.lock().await;
    loop {
        match reader.next().await?.ok_or_else(unexpected)? {
            Message::ErrorResponse(error) => return Err(reported(&error)),
            Message::NoticeResponse(_) => {}
            message => return Ok(message),
        }
    }
}

async fn authenticate(connection: &Connection, user: &str, handshake: &Handshake) -> SqlResult<()> {
    let to = &connection.address;
    match next(connection).await? {
        Message::AuthenticationOk => return permit(to, "none", false),
        Message::AuthenticationCleartextPassword => {
            permit(to, "password", false)?;
            let password = password(to)?;
            connection
                .write(|out| frontend::password_message(password, out))
                .await?;
        }
        Message::AuthenticationMd5Password(request) => {
            permit(to, "md5", false)?;
            let hash = md5_hash(user.as_bytes(), password(to)?, request.salt());
            connection
                .write(|out| frontend::password_message(hash.as_bytes(), out))
                .await?;
        }
        Message::AuthenticationSasl(offer) => scram(connection, &offer, handshake).await?,
        Message::AuthenticationGss | Message::AuthenticationSspi => {
            return Err(SqlError::unsupported("a login by GSSAPI or SSPI"));
        }
        _ => return Err(unexpected()),
    }
    match next(connection).await? {
        Message::AuthenticationOk => Ok(()),
        _ => Err(unexpected()),
    }
}

/// Ends when the server has proved that it knows the password.
async fn scram(
    connection: &Connection,
    offer: &AuthenticationSaslBody,
    handshake: &Handshake,
) -> SqlResult<()> {
    let to = &connection.address;
    let offered: Vec<&str> = offer.mechanisms().collect().map_err(broken)?;
    let end_point = handshake
        .end_point
        .clone()
        .filter(|_| to.get("channel_binding") != Some("disable"));
    let (mechanism, binding) = match end_point {
        Some(hash) if offered.contains(&SCRAM_SHA_256_PLUS) => {
            (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash))
        }
        // This lets the server notice that somebody has removed its offer.
        Some(_) => (SCRAM_SHA_256, ChannelBinding::unrequested()),
        None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
    };
    if !offered.contains(&mechanism) {
        return Err(SqlError::unsupported(format!(
            "a login by {}",
            offered.join(" or ")
        )));
    }
    permit(to, "scram-sha-256", mechanism == SCRAM_SHA_256_PLUS)?;
    let mut exchange = ScramSha256::new(password(to)?, binding);
    connection
        .write(|out| frontend::sasl_initial_response(mechanism, exchange.message(), out))
        .await?;
    let Message::AuthenticationSaslContinue(challenge) = next(connection).await? else {
        return Err(unexpected());
    };
    exchange.update(challenge.data()).map_err(broken)?;
    connection
        .write(|out| frontend::sasl_response(exchange.message(), out))
        .await?;
    let Message::AuthenticationSaslFinal(proof) = next(connection).await? else {
        return Err(unexpected());
    };
    exchange.finish(proof.data()).map_err(broken)
}

/// Refuses the method that the server has chosen, before the password is used.
fn permit(to: &Conninfo, method: &str, is_bound: bool) -> SqlResult<()> {
    if to.get("channel_binding") == Some("require") && !is_bound {
        return Err(
            refused("the server offers no channel binding, which channel_binding requires")
                .hint("It needs TLS, and scram-sha-256 in pg_hba.conf."),
        );
    }
    if let Some(list) = to.get("require_auth")
        && list
            .split(',')
            .any(|named| named.trim_start_matches('!') == method)
            == list.starts_with('!')
    {
        return Err(refused(format!(
            "the server's method of authentication is \"{method}\", which require_auth forbids"
        )));
    }
    Ok(())
}

fn password(to: &Conninfo) -> SqlResult<&[u8]> {
    let absent = || {
        passfile::password(to)
            .err()
            .unwrap_or_else(|| missing("password"))
    };
    to.get("password").map(str::as_bytes).ok_or_else(absent)
}
