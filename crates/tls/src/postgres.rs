//! Encrypted connections to a PostgreSQL server, with the checks of libpq's `sslmode`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::client::{config, roots, server_name};
use crate::{Error, POSTGRES, provider};

/// What the server's certificate must prove. The files hold the trusted authorities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verify {
    /// Nothing, so the connection is only safe from eavesdroppers.
    Nothing,
    /// That an authority has signed it.
    Authority(PathBuf),
    /// That too, and that it is for the host.
    Host(PathBuf),
}

/// Encrypts a connection whose server has agreed to that. `certificate`: that of the client, and
/// its key.
pub async fn connect<T>(
    verify: &Verify,
    certificate: Option<&(PathBuf, PathBuf)>,
    host: &str,
    io: T,
) -> io::Result<tokio_rustls::client::TlsStream<T>>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let config = configure(verify, certificate).map_err(io::Error::other)?;
    let name = server_name(host).map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config)).connect(name, io).await
}

fn configure(verify: &Verify, certificate: Option<&(PathBuf, PathBuf)>) -> Result<ClientConfig, Error> {
    let verifier = Verifier {
        roots: match verify {
            Verify::Nothing => None,
            Verify::Authority(file) | Verify::Host(file) => Some(roots(&[file])?),
        },
        checks_host: matches!(verify, Verify::Host(_)),
        algorithms: provider().signature_verification_algorithms,
    };
    let mut config = config(Arc::new(RootCertStore::empty()), certificate)?;
    config.alpn_protocols = vec![POSTGRES.to_vec()];
    config.dangerous().set_certificate_verifier(Arc::new(verifier));
    Ok(config)
}

#[derive(Debug)]
struct Verifier {
    roots: Option<Arc<RootCertStore>>,
    checks_host: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(roots) = &self.roots {
            let own = ParsedCertificate::try_from(own)?;
            verify_server_cert_signed_by_trust_anchor(&own, roots, intermediates, now, self.algorithms.all)?;
            if self.checks_host {
                verify_server_name(&own, host)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, own, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, own, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
