//! Why a router cannot start. Errors for clients are in `meridian_rpc::KvError`.

use meridian_rpc::ServiceFailure;

/// The role's name in failures and in the status.
pub(crate) const ROLE: &str = "router";

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// There is no query processor to forward calls to.
    #[error("no query processor is configured")]
    NoQueryProcessors,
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
