//! Why a query processor cannot start. Errors for clients are in `meridian_rpc::KvError`.

use meridian_rpc::ServiceFailure;

/// The role's name in failures and in the status.
pub(crate) const ROLE: &str = "query";

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The name does not fit into transaction handles.
    #[error("node name {name:?} has {got} bytes; transaction handles hold at most {allowed}")]
    NodeName {
        /// The name.
        name: String,
        /// Its length in bytes.
        got: usize,
        /// The most that fits.
        allowed: usize,
    },
    /// No storage node could answer reads.
    #[error("no storage node is configured for region {region}")]
    NoStorage {
        /// The node's region.
        region: String,
    },
    /// A limit of zero would refuse all requests.
    #[error("{name} must be at least 1")]
    Zero {
        /// The configuration field.
        name: &'static str,
    },
}

impl From<ConfigError> for ServiceFailure {
    fn from(error: ConfigError) -> Self {
        Self {
            role: ROLE,
            what: error.to_string(),
        }
    }
}
