//! Encrypted connections to a PostgreSQL server, with the checks of libpq's `sslmode`.

mod chain;
mod verifier;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ring::digest::{SHA256, SHA384, SHA512, digest};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::oid_registry as oids;
use x509_parser::parse_x509_certificate;
use x509_parser::signature_algorithm::SignatureAlgorithm;

use self::verifier::Verifier;
use crate::client::{server_name, unfit};
use crate::{Error, POSTGRES, pem, provider};

/// Who must have signed the server's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Authorities {
    /// One of those in this file.
    File(PathBuf),
    /// One that the operating system trusts.
    System,
}

/// How a connection is encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// With `None`, the connection is only safe from eavesdroppers.
    pub authorities: Option<Authorities>,
    /// Whether the certificate that an authority has signed must name the host.
    pub checks_host: bool,
    /// Files with certificate revocation lists. If there are any, each issuer needs a list.
    pub revocations: Vec<PathBuf>,
    /// The client's certificate, and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// Whether the server is told the name of the host (SNI).
    pub sends_host: bool,
    /// Whether TLS 1.2 may be used.
    pub allows_tls12: bool,
    /// Whether TLS 1.3 may be used.
    pub allows_tls13: bool,
}

/// What a login must know about its handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Handshake {
    /// The data for channel binding, if the server's certificate has any (RFC 5929).
    pub end_point: Option<Vec<u8>>,
    /// Whether the server has asked for the client's certificate, and got one.
    pub has_sent_certificate: bool,
    /// Whether the server has confirmed PostgreSQL's protocol (ALPN).
    pub has_protocol: bool,
}

/// Encrypts a connection. Errors of files and certificates are [`io::ErrorKind::InvalidData`].
pub async fn connect<T>(settings: &Settings, host: &str, io: T) -> io::Result<(TlsStream<T>, Handshake)>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let identity = Arc::new(Identity::read(settings).map_err(invalid)?);
    let config = configure(settings, identity.clone()).map_err(invalid)?;
    let name = server_name(host).map_err(invalid)?;
    let connected = TlsConnector::from(Arc::new(config)).connect(name, io).await;
    let stream = connected.map_err(|error| verifier::explain(host, error))?;
    let (_, connection) = stream.get_ref();
    let handshake = Handshake {
        end_point: connection
            .peer_certificates()
            .and_then(|chain| end_point(chain.first()?)),
        has_sent_certificate: identity.is_sent.load(Relaxed),
        has_protocol: connection.alpn_protocol().is_some(),
    };
    Ok((stream, handshake))
}

fn configure(settings: &Settings, identity: Arc<Identity>) -> Result<ClientConfig, Error> {
    let versions = [
        settings.allows_tls13.then_some(&TLS13),
        settings.allows_tls12.then_some(&TLS12),
    ];
    let versions: Vec<_> = versions.into_iter().flatten().collect();
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&versions)
        .map_err(|_| Error::Unusable("ssl_min_protocol_version is above the maximum".to_owned()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::read(settings)?))
        .with_client_cert_resolver(identity);
    config.alpn_protocols = vec![POSTGRES.to_vec()];
    config.enable_sni = settings.sends_host;
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// The hash of a certificate by the function of its signature, but at least by SHA-256.
fn end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let named = match SignatureAlgorithm::try_from(&parsed.signature_algorithm) {
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => parameters.hash_algorithm_oid().to_owned(),
        _ => parsed.signature_algorithm.algorithm.to_owned(),
    };
    let hashes = [
        (oids::OID_PKCS1_SHA1WITHRSA, &SHA256),
        (oids::OID_PKCS1_SHA256WITHRSA, &SHA256),
        (oids::OID_SIG_ECDSA_WITH_SHA256, &SHA256),
        (oids::OID_NIST_HASH_SHA256, &SHA256),
        (oids::OID_PKCS1_SHA384WITHRSA, &SHA384),
        (oids::OID_SIG_ECDSA_WITH_SHA384, &SHA384),
        (oids::OID_NIST_HASH_SHA384, &SHA384),
        (oids::OID_PKCS1_SHA512WITHRSA, &SHA512),
        (oids::OID_SIG_ECDSA_WITH_SHA512, &SHA512),
        (oids::OID_NIST_HASH_SHA512, &SHA512),
    ];
    let (_, hash) = hashes.into_iter().find(|(oid, _)| *oid == named)?;
    Some(digest(hash, certificate).as_ref().to_vec())
}

/// The client's certificate. The resolver of rustls would refuse one of version 1.
#[derive(Debug, Default)]
struct Identity {
    key: Option<Arc<CertifiedKey>>,
    is_sent: AtomicBool,
}

impl Identity {
    fn read(settings: &Settings) -> Result<Self, Error> {
        let Some((certificate, key)) = &settings.certificate else {
            return Ok(Self::default());
        };
        let chain = pem::certificates(certificate)?;
        let signer = provider().key_provider.load_private_key(pem::key(key)?);
        let signer = signer.map_err(|error| unfit(certificate, key, &error))?;
        let public = chain.first().and_then(|own| verifier::public_key(own).ok());
        if signer.public_key().is_some_and(|own| Some(own) != public) {
            return Err(unfit(
                certificate,
                key,
                &rustls::InconsistentKeys::KeyMismatch.into(),
            ));
        }
        Ok(Self {
            key: Some(Arc::new(CertifiedKey::new(chain, signer))),
            is_sent: AtomicBool::new(false),
        })
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.is_sent.store(self.key.is_some(), Relaxed);
        self.key.clone()
    }

    fn has_certs(&self) -> bool {
        self.key.is_some()
    }
}
