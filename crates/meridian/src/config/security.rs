//! TLS and the audit log.

use std::path::PathBuf;

use serde::Deserialize;

/// `[cluster.tls]`: encryption and authentication. Without this section, everyone who reaches a
/// node has full access.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsSection {
    /// Whether everyone must use TLS.
    #[serde(default)]
    pub mode: TlsMode,
    /// The directory with `ca.crt`, and with `NODE.crt` and `NODE.key` for each node. Relative to
    /// the configuration file.
    #[serde(default = "default_dir")]
    pub dir: PathBuf,
    /// The certificate authorities (CAs) that sign the certificates of users. Default: `ca.crt`.
    #[serde(default)]
    pub user_ca: Option<PathBuf>,
}

/// `mode`: how strictly TLS is required.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Plaintext connections work too, and have full access. For the time in which a running
    /// cluster and its clients move to TLS.
    Optional,
    /// Every connection is encrypted, and every client logs in.
    #[default]
    Required,
}

impl TlsMode {
    /// The name used in the configuration and in the status.
    pub fn name(self) -> &'static str {
        match self {
            Self::Optional => "optional",
            Self::Required => "required",
        }
    }
}

/// `[cluster.audit]`: the audit log. Needs `[cluster.tls]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditSection {
    /// The directory in which each node writes `NODE.jsonl`. Relative to the configuration file.
    /// Default: nodes write it on standard output.
    #[serde(default)]
    pub dir: Option<PathBuf>,
    /// Also log all reads and writes of keys with these prefixes. Bytes that are not text are
    /// written as in `[[cluster.range]]`.
    #[serde(default)]
    pub prefixes: Vec<String>,
}

/// The directory that `meridian init --secure` and `meridian cert` use.
pub(crate) fn default_dir() -> PathBuf {
    PathBuf::from("certs")
}
