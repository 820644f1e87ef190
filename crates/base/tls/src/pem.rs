//! Reads certificates and keys as people save them: PEM with text around it, a byte order mark or
//! Windows line ends, or a single certificate or key in DER.

use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use crate::Error;

/// Certificates and keys are small. This keeps a wrong path from filling the memory.
const MAX_FILE_BYTES: u64 = 4 << 20;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
const PEM_BEGIN: &[u8] = b"-----BEGIN ";
/// The first byte of every certificate and key in DER.
const DER_SEQUENCE: u8 = 0x30;

/// The certificates of a file, at least one, in their order.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let bytes = read(path)?;
    if is_der(&bytes) {
        let certificate = CertificateDer::from(bytes);
        crate::certificate::check(path, &certificate)?;
        return Ok(vec![certificate]);
    }
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let found = found.map_err(|error| Error::file(path, format!("is damaged: {error}")))?;
    if found.is_empty() {
        return Err(Error::file(
            path,
            match PrivateKeyDer::from_pem_slice(&bytes) {
                Ok(_) => "contains a key but no certificate: the two files may be swapped",
                Err(_) => "contains no certificate: a file in PEM or DER format is needed",
            },
        ));
    }
    for certificate in &found {
        crate::certificate::check(path, certificate)?;
    }
    Ok(found)
}

/// The certificate revocation lists of a file, at least one.
pub(crate) fn revocation_lists(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, Error> {
    let bytes = read(path)?;
    if is_der(&bytes) {
        return Ok(vec![bytes.into()]);
    }
    let found: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&bytes).collect();
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| Error::file(path, "contains no revocation list in PEM or DER format"))
}

/// The private key of a file: PKCS#8, SEC1 or PKCS#1.
pub(crate) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    let bytes = read(path)?;
    if is_der(&bytes) {
        return PrivateKeyDer::try_from(bytes)
            .map_err(|_| Error::file(path, "is not a private key in PKCS#8, SEC1 or PKCS#1 format"));
    }
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| {
        let text = String::from_utf8_lossy(&bytes);
        let is_encrypted = text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED");
        Error::file(path, if is_encrypted {
            let shown = path.display();
            format!(
                "the key is protected by a passphrase, which a server cannot type: write an open copy with `openssl pkey -in {shown} -out NEW.key`"
            )
        } else if text.contains("BEGIN CERTIFICATE") {
            "contains a certificate but no key: the two files may be swapped".to_owned()
        } else {
            "contains no private key: a file in PEM or DER format is needed".to_owned()
        })
    })
}

fn is_der(bytes: &[u8]) -> bool {
    bytes.first() == Some(&DER_SEQUENCE) && !bytes.windows(PEM_BEGIN.len()).any(|part| part == PEM_BEGIN)
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let failed = |error: std::io::Error| Error::file(path, format!("cannot be read: {error}"));
    let size = std::fs::metadata(path).map_err(failed)?.len();
    if size > MAX_FILE_BYTES {
        return Err(Error::file(
            path,
            format!("has {size} bytes, more than certificates and keys ever have"),
        ));
    }
    let mut bytes = std::fs::read(path).map_err(failed)?;
    if bytes.starts_with(BYTE_ORDER_MARK) {
        bytes.drain(..BYTE_ORDER_MARK.len());
    }
    Ok(bytes)
}
