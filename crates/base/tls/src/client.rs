//! The encrypted connections of a client.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::reloaded::Reloaded;
use crate::{Error, HTTP2, pem, provider};

/// The files of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// The authorities whose servers are trusted.
    pub authorities: PathBuf,
    /// The user's certificate and its key. `None`: the user logs in with a password.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

/// Opens encrypted connections. Follows the files: connections that open after a change use the new
/// certificates.
pub struct ClientTls {
    config: Reloaded<Arc<ClientConfig>>,
}

impl std::fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientTls")
    }
}

impl ClientTls {
    /// Reads the files.
    pub fn new(files: ClientFiles) -> Result<Self, Error> {
        let mut paths = vec![files.authorities.clone()];
        paths.extend(
            files
                .certificate
                .iter()
                .flat_map(|(certificate, key)| [certificate, key])
                .cloned(),
        );
        let build = move || {
            let roots = roots(&[&files.authorities])?;
            config(roots, files.certificate.as_ref()).map(Arc::new)
        };
        Ok(Self {
            config: Reloaded::new(paths, build)?,
        })
    }

    /// Encrypts a connection to this host, and checks that the other end may call itself so.
    pub async fn connect<T>(&self, host: &str, io: T) -> io::Result<tokio_rustls::client::TlsStream<T>>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        connect(&self.config.current(), host, io).await
    }
}

pub(crate) async fn connect<T>(
    config: &Arc<ClientConfig>,
    host: &str,
    io: T,
) -> io::Result<tokio_rustls::client::TlsStream<T>>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let name = server_name(host).map_err(io::Error::other)?;
    let connected = TlsConnector::from(config.clone()).connect(name, io).await;
    connected.map_err(|error| explain(host, error))
}

/// Says what to do about the usual mistakes.
fn explain(host: &str, error: io::Error) -> io::Error {
    use rustls::CertificateError::{
        Expired, ExpiredContext, NotValidForName, NotValidForNameContext, UnknownIssuer,
    };
    let cause = error
        .get_ref()
        .and_then(|error| error.downcast_ref::<rustls::Error>());
    let what = match cause {
        Some(rustls::Error::InvalidCertificate(UnknownIssuer)) => {
            "its certificate is not signed by the given authority: use the ca.crt of its cluster".to_owned()
        }
        Some(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
            format!(
                "its certificate is not valid for {host}: use one of its names, or create it again with `meridian cert node NAME --host {host}`"
            )
        }
        Some(rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. })) => {
            "its certificate has expired: renew it with `meridian cert node NAME`".to_owned()
        }
        Some(rustls::Error::InvalidMessage(_)) => "it does not use TLS".to_owned(),
        _ => return error,
    };
    io::Error::new(error.kind(), what)
}

/// The name that the certificate of this host must have. IPv6 addresses may be in brackets.
pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, Error> {
    let bare = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ServerName::try_from(bare)
        .map_err(|_| Error::Unusable(format!("{host:?} is neither a DNS name nor an IP address")))
}

/// The authorities of these files.
pub(crate) fn roots(files: &[&PathBuf]) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for file in files {
        for certificate in pem::certificates(file)? {
            roots
                .add(certificate)
                .map_err(|error| Error::file(file, format!("contains an unusable authority: {error}")))?;
        }
    }
    Ok(Arc::new(roots))
}

/// A client that trusts these authorities and shows this certificate.
pub(crate) fn config(
    roots: Arc<RootCertStore>,
    certificate: Option<&(PathBuf, PathBuf)>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::Unusable(error.to_string()))?
        .with_root_certificates(roots);
    let mut config = match certificate {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let chain: Vec<CertificateDer<'static>> = pem::certificates(certificate)?;
            builder
                .with_client_auth_cert(chain, pem::key(key)?)
                .map_err(|error| unfit(certificate, key, &error))?
        }
    };
    config.alpn_protocols = vec![HTTP2.to_vec()];
    // Every connection shows its certificate, so that it is checked against today's authorities.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// The error for a certificate and a key that do not belong together.
pub(crate) fn unfit(certificate: &std::path::Path, key: &std::path::Path, error: &rustls::Error) -> Error {
    Error::file(
        certificate,
        format!("cannot be used with the key {}: {error}", key.display()),
    )
}
