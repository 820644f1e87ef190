//! Creates certificate authorities, and certificates for nodes and users.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use time::OffsetDateTime;

use crate::certificate::{expires, has_key, hosts};
use crate::{Error, pem};

/// Certificates are valid from a little before they were made, because clocks differ.
const BACKDATED: Duration = Duration::from_secs(60 * 60);

/// How long a certificate is valid.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    /// The current time.
    pub now: SystemTime,
    /// How long from now.
    pub lasts: Duration,
}

/// A certificate and its key, both in PEM.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// Its private key. Keep it secret.
    pub key: String,
}

impl std::fmt::Debug for Issued {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issued")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

/// An authority that signs certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    expires: Option<SystemTime>,
}

impl Authority {
    /// Creates an authority. Its name ends with a mark of its own.
    pub fn create(name: &str, validity: Validity) -> Result<(Self, Issued), Error> {
        let key = KeyPair::generate().map_err(failed)?;
        // Names differ, so that a certificate of another authority is recognised as such.
        let mark: String = key
            .public_key_raw()
            .iter()
            .rev()
            .take(4)
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let mut params = params(&format!("{name} {mark}"), validity)?;
        // It signs certificates of nodes and users, and no further authorities.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::CrlSign,
            KeyUsagePurpose::DigitalSignature,
        ];
        let certificate = params.self_signed(&key).map_err(failed)?;
        let issued = Issued {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
        };
        let issuer = Issuer::new(params, key);
        let expires = expires(certificate.der());
        Ok((Self { issuer, expires }, issued))
    }

    /// Reads an authority that was created before, by this or another program. While an authority
    /// is replaced, the file has several certificates: the one of the key counts.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, Error> {
        let all = pem::certificates(certificate)?;
        let pair = KeyPair::try_from(&pem::key(key)?)
            .map_err(|error| Error::file(key, format!("cannot sign certificates: {error}")))?;
        let own = all.iter().filter(|own| has_key(own, pair.public_key_raw()));
        let own = own.max_by_key(|own| expires(own)).ok_or_else(|| {
            let key = key.display();
            Error::file(certificate, format!("contains no certificate of the key {key}: add that authority's certificate, or use the key of one that is there"))
        })?;
        let issuer = Issuer::from_ca_cert_der(own, pair)
            .map_err(|error| Error::file(certificate, format!("cannot sign certificates: {error}")))?;
        let expires = expires(own);
        Ok(Self { issuer, expires })
    }

    /// When it expires. Most clients refuse its certificates from then on.
    pub fn expires(&self) -> Option<SystemTime> {
        self.expires
    }

    /// A certificate for a node that is reached at these hosts: DNS names and IP addresses.
    pub fn node(&self, name: &str, hosts: &[String], validity: Validity) -> Result<Issued, Error> {
        let mut params = params(name, validity)?;
        let named = CertificateParams::new(hosts.to_vec()).map_err(failed)?;
        params.subject_alt_names = named.subject_alt_names;
        // A node is called by others, and calls others.
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        self.sign(params)
    }

    /// A certificate for a user.
    pub fn user(&self, name: &str, validity: Validity) -> Result<Issued, Error> {
        let mut params = params(name, validity)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    fn sign(&self, mut params: CertificateParams) -> Result<Issued, Error> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(Issued {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
        })
    }
}

/// The DNS names and IP addresses for which the first certificate of a file is valid.
pub fn hosts_of(certificate: &Path) -> Result<Vec<String>, Error> {
    Ok(pem::certificates(certificate)?
        .first()
        .map(hosts)
        .unwrap_or_default())
}

fn params(name: &str, validity: Validity) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let beyond = || Error::Unusable("the certificate would be valid for too long".to_owned());
    let until = validity.now.checked_add(validity.lasts).ok_or_else(beyond)?;
    params.not_before = OffsetDateTime::from(validity.now - BACKDATED);
    params.not_after = OffsetDateTime::from(until);
    Ok(params)
}

fn failed(error: rcgen::Error) -> Error {
    Error::Unusable(format!("the certificate cannot be created: {error}"))
}
