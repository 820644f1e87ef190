//! The encrypted connections of a node. It shows the same certificate to its callers and to the
//! nodes that it calls.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

use crate::client::{self, roots, server_name, unfit};
use crate::peer::{Nodes, Peer};
use crate::reloaded::Reloaded;
use crate::{Error, HTTP1, HTTP2, POSTGRES, certificate, pem, provider};

/// The files of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFiles {
    /// The node's certificate, followed by intermediate ones if there are any.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// The authorities that sign the certificates of nodes.
    pub node_authorities: PathBuf,
    /// The authorities that sign the certificates of users.
    pub user_authorities: PathBuf,
    /// A certificate for one of these is a node's: the hosts of the configuration, and the name
    /// that nodes have which join.
    pub hosts: Vec<String>,
}

/// Accepts and opens the encrypted connections of a node. Follows the files: connections that open
/// after a change use the new certificates.
pub struct NodeTls {
    loaded: Reloaded<Loaded>,
}

impl std::fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeTls")
    }
}

struct Loaded {
    server: Arc<ServerConfig>,
    /// For the metrics, which are served over HTTP/1.
    http1_server: Arc<ServerConfig>,
    postgres_server: Arc<ServerConfig>,
    login_binding: Option<CertificateDer<'static>>,
    client: Arc<ClientConfig>,
    nodes: Nodes,
    expires: Option<SystemTime>,
    authority_expires: Option<SystemTime>,
}

impl NodeTls {
    /// Reads the files.
    pub fn new(files: NodeFiles) -> Result<Self, Error> {
        let hosts: Result<Vec<_>, _> = files.hosts.iter().map(|host| server_name(host)).collect();
        let hosts: Arc<[ServerName<'static>]> = hosts?.into();
        let paths = vec![
            files.certificate.clone(),
            files.key.clone(),
            files.node_authorities.clone(),
            files.user_authorities.clone(),
        ];
        Ok(Self {
            loaded: Reloaded::new(paths, move || load(&files, hosts.clone()))?,
        })
    }

    /// Accepts a connection, and says whose it is. Fails if the other end shows a certificate that
    /// has expired or is signed by another authority.
    pub async fn accept<T>(&self, io: T) -> io::Result<(tokio_rustls::server::TlsStream<T>, Peer)>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        let loaded = self.loaded.current();
        accept(&loaded, &loaded.server, io).await
    }

    /// Like [`Self::accept`], for HTTP/1.
    pub async fn accept_http1<T>(&self, io: T) -> io::Result<(tokio_rustls::server::TlsStream<T>, Peer)>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        let loaded = self.loaded.current();
        accept(&loaded, &loaded.http1_server, io).await
    }

    /// Like [`Self::accept`], for PostgreSQL's protocol. Also returns the certificate that the
    /// client has seen, if it can use that for channel binding.
    pub async fn accept_postgres<T>(
        &self,
        io: T,
    ) -> io::Result<(
        tokio_rustls::server::TlsStream<T>,
        Peer,
        Option<CertificateDer<'static>>,
    )>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        let loaded = self.loaded.current();
        let (stream, peer) = accept(&loaded, &loaded.postgres_server, io).await?;
        Ok((stream, peer, loaded.login_binding.clone()))
    }

    /// Encrypts a connection to the node at this host.
    pub async fn connect<T>(&self, host: &str, io: T) -> io::Result<tokio_rustls::client::TlsStream<T>>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        client::connect(&self.loaded.current().client, host, io).await
    }

    /// When the first certificate of the node's chain expires.
    pub fn expires(&self) -> Option<SystemTime> {
        self.loaded.current().expires
    }

    /// When the authority of the node's certificate expires, or the last authority for users if
    /// that is earlier. rustls ignores these dates, but OpenSSL, and so libpq, does not.
    pub fn authority_expires(&self) -> Option<SystemTime> {
        self.loaded.current().authority_expires
    }
}

async fn accept<T>(
    loaded: &Loaded,
    config: &Arc<ServerConfig>,
    io: T,
) -> io::Result<(tokio_rustls::server::TlsStream<T>, Peer)>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let stream = TlsAcceptor::from(config.clone()).accept(io).await?;
    let peer = loaded.nodes.peer(stream.get_ref().1.peer_certificates());
    Ok((stream, peer))
}

fn load(files: &NodeFiles, hosts: Arc<[ServerName<'static>]>) -> Result<Loaded, Error> {
    let chain = pem::certificates(&files.certificate)?;
    let node_roots = roots(&[&files.node_authorities])?;
    let all_roots = roots(&[&files.node_authorities, &files.user_authorities])?;
    let verifier = |roots: &Arc<RootCertStore>, is_optional: bool| {
        let mut builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        if is_optional {
            builder = builder.allow_unauthenticated();
        }
        builder
            .build()
            .map_err(|error| Error::Unusable(error.to_string()))
    };
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::Unusable(error.to_string()))?
        // Users may also log in with a password.
        .with_client_cert_verifier(verifier(&all_roots, true)?)
        .with_single_cert(chain.clone(), pem::key(&files.key)?)
        .map_err(|error| unfit(&files.certificate, &files.key, &error))?;
    // Every connection shows its certificate, so that it is checked against today's authorities.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    let mut http1_server = server.clone();
    let mut postgres_server = server.clone();
    server.alpn_protocols = vec![HTTP2.to_vec()];
    http1_server.alpn_protocols = vec![HTTP1.to_vec()];
    postgres_server.alpn_protocols = vec![POSTGRES.to_vec()];
    let signed_by = verifier(&node_roots, false)?;
    check_signature(files, &chain, &*signed_by)?;
    let own = (files.certificate.clone(), files.key.clone());
    Ok(Loaded {
        server: Arc::new(server),
        http1_server: Arc::new(http1_server),
        postgres_server: Arc::new(postgres_server),
        login_binding: chain
            .first()
            .filter(|own| certificate::has_known_hash(own))
            .cloned(),
        client: Arc::new(client::config(node_roots.clone(), Some(&own))?),
        nodes: Nodes { signed_by, hosts },
        expires: chain.iter().filter_map(certificate::expires).min(),
        authority_expires: authority_expires(files, &chain)?,
    })
}

/// Refuses a certificate that names one of the authorities but is signed with another key: nobody
/// could verify it. One of an unknown authority is accepted, because clients may know that.
fn check_signature(
    files: &NodeFiles,
    chain: &[CertificateDer<'_>],
    verifier: &dyn ClientCertVerifier,
) -> Result<(), Error> {
    // A moment at which the dates do not hide the signature.
    let end = chain.iter().filter_map(certificate::expires).min();
    let end = end.and_then(|end| end.duration_since(SystemTime::UNIX_EPOCH).ok());
    let (Some((own, intermediates)), Some(end)) = (chain.split_first(), end) else {
        return Ok(());
    };
    match verifier.verify_client_cert(own, intermediates, UnixTime::since_unix_epoch(end)) {
        Err(rustls::Error::InvalidCertificate(CertificateError::BadSignature)) => Err(Error::file(
            &files.certificate,
            format!(
                "names an authority in {}, but is signed with another key: create it again with `meridian cert node`",
                files.node_authorities.display()
            ),
        )),
        _ => Ok(()),
    }
}

/// An old authority that stays in a file beside its successor does not count.
fn authority_expires(files: &NodeFiles, chain: &[CertificateDer<'_>]) -> Result<Option<SystemTime>, Error> {
    let mut own = pem::certificates(&files.node_authorities)?;
    own.retain(|authority| {
        chain
            .iter()
            .any(|link| certificate::names_issuer(link, authority))
    });
    let users = pem::certificates(&files.user_authorities)?;
    let last =
        |authorities: Vec<CertificateDer<'_>>| authorities.iter().filter_map(certificate::expires).max();
    Ok(last(own).into_iter().chain(last(users)).min())
}
