//! Reads the parts of a certificate that rustls does not show.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::{
    OID_PKCS1_SHA256WITHRSA, OID_PKCS1_SHA384WITHRSA, OID_PKCS1_SHA512WITHRSA, OID_SIG_ECDSA_WITH_SHA256,
    OID_SIG_ECDSA_WITH_SHA384, OID_SIG_ECDSA_WITH_SHA512,
};
use x509_parser::parse_x509_certificate;

use crate::Error;

/// Refuses a certificate that cannot be parsed.
pub(crate) fn check(path: &Path, certificate: &CertificateDer<'_>) -> Result<(), Error> {
    match parse_x509_certificate(certificate) {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::file(
            path,
            format!("contains a certificate that cannot be read: {error}"),
        )),
    }
}

/// Whether clients agree on the hash of the certificate for channel binding (RFC
/// 5929). It is that of the signature, which some signatures do not name.
pub(crate) fn has_known_hash(certificate: &CertificateDer<'_>) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| {
        [
            OID_PKCS1_SHA256WITHRSA,
            OID_PKCS1_SHA384WITHRSA,
            OID_PKCS1_SHA512WITHRSA,
            OID_SIG_ECDSA_WITH_SHA256,
            OID_SIG_ECDSA_WITH_SHA384,
            OID_SIG_ECDSA_WITH_SHA512,
        ]
        .contains(&parsed.signature_algorithm.algorithm)
    })
}

/// When the certificate expires.
pub(crate) fn expires(certificate: &CertificateDer<'_>) -> Option<SystemTime> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let seconds = u64::try_from(parsed.validity().not_after.timestamp()).ok()?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}

/// The common name of the subject. `None` if there is none, or more than one.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let mut names = parsed.subject().iter_common_name();
    let name = names.next()?.as_str().ok()?.to_owned();
    (names.next().is_none() && !name.is_empty()).then_some(name)
}

/// The DNS names and IP addresses for which the certificate is valid.
pub(crate) fn hosts(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = parse_x509_certificate(certificate) else {
        return Vec::new();
    };
    let host = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    };
    let names = parsed.subject_alternative_name().ok().flatten();
    names.map_or_else(Vec::new, |names| {
        names.value.general_names.iter().filter_map(host).collect()
    })
}

/// Whether the certificate is for this public key.
pub(crate) fn has_key(certificate: &CertificateDer<'_>, public_key: &[u8]) -> bool {
    parse_x509_certificate(certificate)
        .is_ok_and(|(_, parsed)| *parsed.public_key().subject_public_key.data == *public_key)
}

/// Whether the certificate names this authority as its issuer.
pub(crate) fn names_issuer(certificate: &CertificateDer<'_>, authority: &CertificateDer<'_>) -> bool {
    match (
        parse_x509_certificate(certificate),
        parse_x509_certificate(authority),
    ) {
        (Ok((_, own)), Ok((_, authority))) => own.issuer().as_raw() == authority.subject().as_raw(),
        _ => false,
    }
}
