//! The archive of a cluster, and the archive that it was restored from.

use meridian_archive::Settings;
use meridian_types::NodeName;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::{File, Role};

/// `[cluster.restored]`: the data that the cluster began with. Written by `kv-cli archive restore`.
/// Without it, a storage node with a new disk would take the journal for the whole history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoredSection {
    /// The id of the archived cluster.
    pub cluster: String,
    /// The restored moment, as a commit timestamp.
    pub at: u64,
    /// The restored ranges of keys, escaped. An empty end: no upper limit.
    pub keys: Vec<[String; 2]>,
}

/// Reads `archive = "URL"`, or a section with all settings.
pub(super) fn settings<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Settings>, D::Error> {
    let settings = match toml::Value::deserialize(input)? {
        toml::Value::String(url) => Settings::new(url),
        section => section.try_into().map_err(D::Error::custom)?,
    };
    settings.check().map_err(D::Error::custom)?;
    Ok(Some(settings))
}

impl File {
    /// The role whose nodes write the archive.
    pub(crate) fn archiving_role(&self) -> Role {
        match self.nodes.iter().any(|node| node.has(Role::Archive)) {
            true => Role::Archive,
            false => Role::Storage,
        }
    }

    /// The nodes that write the archive: those with the role, or else the storage nodes.
    pub fn archivers(&self) -> Vec<NodeName> {
        self.with_role(self.archiving_role())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_an_address_or_a_section() {
        let parse = |text| File::parse(text).map(|file| file.cluster.archive.unwrap());
        assert_eq!(
            parse("[cluster]\narchive = 's3://b/p'"),
            Ok(Settings::new("s3://b/p"))
        );
        assert_eq!(
            parse("[cluster.archive]\nurl = 'dir'\nkeep = '2h'")
                .unwrap()
                .keep
                .as_secs(),
            7_200
        );
        assert!(
            parse("[cluster.archive]\nurl = 'dir'\nkep = '2h'")
                .unwrap_err()
                .contains("kep")
        );
        assert!(
            parse("[cluster]\narchive = 'ftp://x'")
                .unwrap_err()
                .contains("line 2")
        );
    }
}
