//! What a handshake has agreed on, as PostgreSQL's `pg_stat_ssl` writes it.

use rustls::{CommonState, ProtocolVersion};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Name;

/// PostgreSQL cuts distinguished names at this length.
const NAME_CHARS: usize = 63;

/// The parameters of an encrypted connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Negotiated {
    /// Such as `TLSv1.3`.
    pub version: &'static str,
    /// The name of the cipher suite in IANA's registry.
    pub cipher: String,
    /// The length of its key.
    pub bits: i32,
    /// The subject of the other side's certificate, if it has shown one: `/CN=ann`.
    pub subject: Option<String>,
    /// The serial number of that, in decimal.
    pub serial: Option<String>,
    /// Its issuer.
    pub issuer: Option<String>,
}

impl Negotiated {
    /// `None` before the end of the handshake.
    pub fn of(connection: &CommonState) -> Option<Self> {
        let suite = connection.negotiated_cipher_suite()?.suite();
        let cipher = format!("{suite:?}").replace("TLS13_", "TLS_");
        let own = connection.peer_certificates().and_then(|chain| chain.first());
        let parsed = own.and_then(|own| parse_x509_certificate(own).ok());
        let parsed = parsed.as_ref().map(|(_, parsed)| parsed);
        Some(Self {
            version: match connection.protocol_version()? {
                ProtocolVersion::TLSv1_2 => "TLSv1.2",
                _ => "TLSv1.3",
            },
            // The other ciphers of rustls are AES-256 and ChaCha20.
            bits: if cipher.contains("AES_128") { 128 } else { 256 },
            cipher,
            subject: parsed.map(|parsed| slashed(parsed.subject())),
            serial: parsed.map(|parsed| parsed.serial.to_string()),
            issuer: parsed.map(|parsed| slashed(parsed.issuer())),
        })
    }
}

fn slashed(name: &X509Name<'_>) -> String {
    let mut text = String::new();
    for attribute in name.iter_attributes() {
        let oid = attribute.attr_type();
        let kind = oid2abbrev(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_owned);
        text += &format!("/{kind}={}", attribute.as_str().unwrap_or("?"));
    }
    text.chars()
        .filter(|c| !c.is_control())
        .take(NAME_CHARS)
        .collect()
}
