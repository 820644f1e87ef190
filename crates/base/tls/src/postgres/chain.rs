//! Validates the certification paths that rustls does not, although the recipes of PostgreSQL's
//! manual make them: those of a server's certificate that has version 1, is marked as an authority
//! or has only a common name. Revocation lists may have version 1, too.
//!
//! Name constraints and unknown critical extensions are refused, not interpreted.

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{KeyUsage, ParsedExtension};
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::X509Version;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

/// Bounds the signatures that a server can have checked.
const MAX_INTERMEDIATES: usize = 8;

pub(super) fn parse(encoded: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    let (_, parsed) = parse_x509_certificate(encoded).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed)
}

/// What paths are built of.
pub(super) struct Chains<'a> {
    roots: Vec<X509Certificate<'a>>,
    intermediates: Vec<X509Certificate<'a>>,
    revocations: Vec<CertificateRevocationList<'a>>,
    now_s: i64,
}

impl<'a> Chains<'a> {
    pub(super) fn new(
        roots: &'a [CertificateDer<'a>],
        intermediates: &'a [CertificateDer<'a>],
        revocations: &'a [CertificateRevocationListDer<'a>],
        now: UnixTime,
    ) -> Result<Self, CertificateError> {
        let lists = revocations
            .iter()
            .map(|list| parse_x509_crl(list).map(|(_, list)| list));
        Ok(Self {
            roots: roots.iter().flat_map(|root| parse(root)).collect(),
            intermediates: intermediates
                .iter()
                .take(MAX_INTERMEDIATES)
                .flat_map(|sent| parse(sent))
                .collect(),
            revocations: lists
                .collect::<Result<_, _>>()
                .map_err(|_| CertificateError::UnknownRevocationStatus)?,
            now_s: now.as_secs().cast_signed(),
        })
    }

    /// Follows the issuers from a server's certificate to a self-signed root.
    pub(super) fn verify(&self, own: &X509Certificate<'a>) -> Result<(), CertificateError> {
        if !allows(own, |usage| {
            usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()
        }) {
            return Err(CertificateError::InvalidPurpose);
        }
        let mut current = own;
        for below in 0..=MAX_INTERMEDIATES + 1 {
            self.check_usable(current)?;
            if self.is_root(current) {
                return Ok(());
            }
            let known = self.roots.iter().chain(&self.intermediates);
            let issuers = known.filter(|issuer| has_signed(issuer, current) && self.may_issue(issuer, below));
            // A renewed authority may stand beside its expired certificate.
            let issuer = issuers.min_by_key(|issuer| self.check_usable(issuer).is_err());
            let issuer = issuer.ok_or(CertificateError::UnknownIssuer)?;
            self.check_revocation(current, issuer)?;
            current = issuer;
        }
        Err(CertificateError::UnknownIssuer)
    }

    fn is_root(&self, certificate: &X509Certificate<'_>) -> bool {
        certificate.issuer().as_raw() == certificate.subject().as_raw()
            && self
                .roots
                .iter()
                .any(|root| root.as_raw() == certificate.as_raw())
    }

    /// `below`: how many authorities are between the issuer and the server.
    fn may_issue(&self, issuer: &X509Certificate<'_>, below: usize) -> bool {
        let is_authority = match issuer.basic_constraints() {
            Ok(Some(found)) => {
                found.value.ca
                    && found
                        .value
                        .path_len_constraint
                        .is_none_or(|most| below <= most as usize)
            }
            Ok(None) => issuer.version() == X509Version::V1 && self.is_root(issuer),
            Err(_) => false,
        };
        is_authority && allows(issuer, KeyUsage::key_cert_sign)
    }

    fn check_usable(&self, certificate: &X509Certificate<'_>) -> Result<(), CertificateError> {
        if self.now_s < certificate.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet);
        }
        if self.now_s > certificate.validity().not_after.timestamp() {
            return Err(CertificateError::Expired);
        }
        certificate
            .iter_extensions()
            .try_for_each(|extension| match extension.parsed_extension() {
                ParsedExtension::ExtendedKeyUsage(usage) if !usage.server_auth => {
                    Err(CertificateError::InvalidPurpose)
                }
                ParsedExtension::ExtendedKeyUsage(_)
                | ParsedExtension::KeyUsage(_)
                | ParsedExtension::BasicConstraints(_)
                | ParsedExtension::SubjectAlternativeName(_) => Ok(()),
                ParsedExtension::ParseError { .. } => Err(CertificateError::BadEncoding),
                ParsedExtension::NameConstraints(_) => Err(CertificateError::UnhandledCriticalExtension),
                _ if extension.critical => Err(CertificateError::UnhandledCriticalExtension),
                _ => Ok(()),
            })
    }

    fn check_revocation(
        &self,
        certificate: &X509Certificate<'_>,
        issuer: &X509Certificate<'_>,
    ) -> Result<(), CertificateError> {
        let mut is_known = self.revocations.is_empty();
        for list in &self.revocations {
            if list.issuer().as_raw() != issuer.subject().as_raw()
                || !allows(issuer, KeyUsage::crl_sign)
                || list.verify_signature(issuer.public_key()).is_err()
            {
                continue;
            }
            if list
                .iter_revoked_certificates()
                .any(|revoked| *revoked.serial() == certificate.serial)
            {
                return Err(CertificateError::Revoked);
            }
            // A critical extension marks a list that covers only some certificates or changes.
            is_known |= list
                .next_update()
                .is_none_or(|next| self.now_s <= next.timestamp())
                && !list.extensions().iter().any(|extension| extension.critical);
        }
        is_known
            .then_some(())
            .ok_or(CertificateError::UnknownRevocationStatus)
    }
}

/// A certificate that names no usage of its key allows all.
fn allows(certificate: &X509Certificate<'_>, wanted: fn(&KeyUsage) -> bool) -> bool {
    certificate
        .key_usage()
        .is_ok_and(|usage| usage.is_none_or(|usage| wanted(usage.value)))
}

fn has_signed(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == certificate.issuer().as_raw()
        && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&certificate.signature_algorithm.algorithm)
        && certificate.verify_signature(Some(issuer.public_key())).is_ok()
}
