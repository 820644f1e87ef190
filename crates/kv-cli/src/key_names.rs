//! Shows the keys of SQL with the names of their tables and the values of their columns, and finds
//! the keys for such names.

mod find;

use meridian_client::Client;
use meridian_client::proto::NodeStatus;
use meridian_sql_gateway::key_names::{CatalogError, borders};
use meridian_types::NumberedKey;

use crate::failure::{Code, Failure};
use crate::text::escape;

pub use find::TableRow;
pub(crate) use find::find;

/// The names of keys, as the terminal shows them.
#[derive(Default)]
pub struct KeyNames(meridian_sql_gateway::KeyNames);

impl KeyNames {
    /// The names for the boundaries in a status. Reads nothing unless one lies in a table.
    pub async fn of(client: &Client, nodes: &[NodeStatus]) -> Self {
        Self(meridian_sql_gateway::KeyNames::of(client, nodes).await)
    }

    /// Whether the user may not read the catalogs.
    pub(crate) fn is_refused(&self) -> bool {
        self.0.is_refused()
    }

    /// A key for the terminal.
    pub fn show(&self, key: &[u8]) -> String {
        let name = self.name(key);
        escape(name.as_ref().map_or(key, String::as_bytes))
    }

    /// The reason for an automatic change, with the name of the boundary that it has made.
    pub(crate) fn in_reason(&self, reason: &str, nodes: &[NodeStatus]) -> String {
        let named = borders(nodes).find_map(|key| {
            let (before, after) = reason.split_once(&format!(" at {}: ", NumberedKey(key)))?;
            Some(format!(
                "{before} at {}: {after}",
                escape(self.name(key)?.as_bytes())
            ))
        });
        named.unwrap_or_else(|| reason.to_owned())
    }

    /// Such as `public.account (id)=(500)`. It is not escaped.
    pub fn name(&self, key: &[u8]) -> Option<String> {
        self.0.name(key)
    }
}

impl From<CatalogError> for Failure {
    fn from(error: CatalogError) -> Self {
        match error {
            CatalogError::Read(error) => error.into(),
            CatalogError::Damaged(why) => {
                Self::new(Code::Failed, format!("the catalog cannot be read: {why}"))
                    .advise("use a kv-cli that is as new as the cluster")
            }
        }
    }
}
