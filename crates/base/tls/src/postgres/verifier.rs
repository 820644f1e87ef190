//! Judges a server's certificate as libpq does, which accepts more than the web's rules.

use std::io;
use std::net::IpAddr;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::chain::{Chains, parse};
use super::{Authorities, Settings};
use crate::{Error, certificate, pem, provider};

#[derive(Debug)]
pub(super) struct Verifier {
    roots: Option<Vec<CertificateDer<'static>>>,
    revocations: Vec<CertificateRevocationListDer<'static>>,
    checks_host: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn read(settings: &Settings) -> Result<Self, Error> {
        let mut revocations = Vec::new();
        for file in &settings.revocations {
            revocations.extend(pem::revocation_lists(file)?);
        }
        Ok(Self {
            roots: match &settings.authorities {
                None => None,
                Some(Authorities::File(file)) => Some(pem::certificates(file)?),
                Some(Authorities::System) => Some(rustls_native_certs::load_native_certs().certs),
            },
            revocations,
            checks_host: settings.checks_host,
            algorithms: provider().signature_verification_algorithms,
        })
    }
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
        let Some(roots) = &self.roots else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = parse(own)?;
        let for_web = ParsedCertificate::try_from(own).ok().filter(|_| !parsed.is_ca());
        if let Some(own) = &for_web {
            let mut store = RootCertStore::empty();
            store.add_parsable_certificates(roots.iter().cloned());
            verify_server_cert_signed_by_trust_anchor(own, &store, intermediates, now, self.algorithms.all)?;
        }
        // rustls applies name constraints only to the names that it would accept itself.
        let is_proved =
            for_web.is_some_and(|own| !self.checks_host || verify_server_name(&own, host).is_ok());
        if !is_proved && self.checks_host && !names_host(&parsed, &host.to_str()) {
            return Err(CertificateError::NotValidForName.into());
        }
        if !is_proved || !self.revocations.is_empty() {
            Chains::new(roots, intermediates, &self.revocations, now)?.verify(&parsed)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = public_key(own)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let schemes = self
            .algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
        if algorithms.any(|algorithm| {
            key.verify_signature(*algorithm, message, signed.signature())
                .is_ok()
        }) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(own)?, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

pub(super) fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    Ok(parse(certificate)?.public_key().raw.to_vec().into())
}

/// The common name counts too, unless there is an alternative name of the host's kind.
fn names_host(own: &X509Certificate<'_>, host: &str) -> bool {
    let is_address = host.parse::<IpAddr>().is_ok();
    let Ok(alternatives) = own.subject_alternative_name() else {
        return false;
    };
    let mut alternatives = alternatives.iter().flat_map(|names| &names.value.general_names);
    let has_kind = alternatives.any(|name| match name {
        GeneralName::DNSName(_) => !is_address,
        GeneralName::IPAddress(_) => is_address,
        _ => false,
    });
    let encoded = CertificateDer::from(own.as_raw());
    let mut names = certificate::hosts(&encoded);
    names.extend(certificate::common_name(&encoded).filter(|_| !has_kind));
    names
        .iter()
        .any(|name| match (name.strip_prefix("*."), host.split_once('.')) {
            (Some(domain), Some((_, rest))) => !is_address && domain.eq_ignore_ascii_case(rest),
            _ => name.eq_ignore_ascii_case(host),
        })
}

/// Says what is wrong with a certificate, and what to do.
pub(super) fn explain(host: &str, error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|error| error.downcast_ref());
    let Some(rustls::Error::InvalidCertificate(cause)) = cause else {
        return error;
    };
    let what = match cause {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by an authority of sslrootcert: name the file of the one that has signed it"
        }
        CertificateError::NotValidForName => {
            &format!("is not for {host}: give one of its names as host, and the address as hostaddr")
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "or that of its authority has expired: renew it"
        }
        CertificateError::Revoked => "or that of its authority is revoked: replace it",
        CertificateError::UnknownRevocationStatus => {
            "has an authority without a current revocation list: add that to sslcrl"
        }
        _ => return error,
    };
    io::Error::new(error.kind(), format!("the server's certificate {what}"))
}
