//! The node on the volume of a pod: its configuration, its data, and links to its certificate.

use std::path::{Path, PathBuf};

use meridian_files::if_present;
use toml_edit::{Array, DocumentMut, value};

use crate::config::{self, Loaded};
use crate::error::Error;
use crate::files::write_durably;
use crate::init::create_dir;

/// What the template of the configuration leaves open, and a volume keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) name: String,
    pub(super) version: Option<u32>,
    /// The journal nodes that the cluster was created with.
    pub(super) voters: Option<Vec<String>>,
    pub(super) disk_id: Option<String>,
}

/// The directory of a node.
pub(super) struct NodeDir(pub(super) PathBuf);

impl NodeDir {
    pub(super) fn config(&self) -> PathBuf {
        self.0.join("cluster.toml")
    }

    /// The node in it. `None` only if there is no directory: a damaged one is not empty.
    pub(super) fn identity(&self) -> Result<Option<Identity>, Error> {
        if !self
            .0
            .try_exists()
            .map_err(Error::io("read the volume", &self.0))?
        {
            return Ok(None);
        }
        let file = Loaded::read(&self.config())?.file;
        let node = file.only_node()?;
        Ok(Some(Identity {
            name: node.name.clone(),
            disk_id: node.disk_id.map(|id| id.to_string()),
            version: file.cluster.version,
            voters: file.cluster.voters.clone(),
        }))
    }

    /// Writes the configuration. `secret` is a directory with `ca.crt`, `tls.crt` and `tls.key`.
    pub(super) fn configure(&self, text: &str, name: &str, secret: Option<&Path>) -> Result<(), Error> {
        create_dir(&self.0)?;
        write_durably(&self.config(), text)?;
        let certificates = NodeDir(self.0.join(config::default_dir()));
        certificates.delete()?;
        let Some(secret) = secret else { return Ok(()) };
        create_dir(&certificates.0)?;
        // Links, so that the running node notices a renewal.
        for (link, target) in [
            ("ca.crt".to_owned(), "ca.crt"),
            (format!("{name}.crt"), "tls.crt"),
            (format!("{name}.key"), "tls.key"),
        ] {
            let link = certificates.0.join(link);
            std::os::unix::fs::symlink(secret.join(target), &link)
                .map_err(Error::io("link a certificate", &link))?;
        }
        Ok(())
    }

    pub(super) fn delete(&self) -> Result<(), Error> {
        if_present(std::fs::remove_dir_all(&self.0)).map_err(Error::io("delete a directory", &self.0))?;
        Ok(())
    }

    /// Renames it to `other`, which has the same parent, atomically and durably.
    pub(super) fn rename(&self, other: &Self) -> Result<(), Error> {
        let parent = self.0.parent().unwrap_or(Path::new("."));
        std::fs::rename(&self.0, &other.0)
            .and_then(|()| std::fs::File::open(parent)?.sync_all())
            .map_err(Error::io("rename a directory", &self.0))
    }
}

/// Completes a template, which has `[cluster]` and one `[[node]]`.
pub(super) fn configuration(template: &str, identity: &Identity, address: &str) -> Result<String, String> {
    let mut file: DocumentMut = template
        .parse()
        .map_err(|error: toml_edit::TomlError| error.to_string())?;
    let cluster = file.get_mut("cluster").and_then(|item| item.as_table_mut());
    let cluster = cluster.ok_or("it has no [cluster]")?;
    if let Some(version) = identity.version {
        cluster.insert("version", value(i64::from(version)));
    }
    if let Some(voters) = &identity.voters {
        cluster.insert("voters", value(Array::from_iter(voters)));
    }
    let nodes = file
        .get_mut("node")
        .and_then(|item| item.as_array_of_tables_mut());
    let node = nodes
        .filter(|nodes| nodes.len() == 1)
        .and_then(|nodes| nodes.get_mut(0));
    let node = node.ok_or("it must have exactly one [[node]]")?;
    node.insert("name", value(&identity.name));
    node.insert("address", value(address));
    node.insert("data_dir", value("data"));
    if let Some(id) = &identity.disk_id {
        node.insert("disk_id", value(id));
    }
    Ok(file.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_identity_when_the_template_changes() {
        let volume = tempfile::tempdir().unwrap();
        let dir = NodeDir(volume.path().join("node"));
        assert_eq!(dir.identity().unwrap(), None);
        let identity = Identity {
            name: "m-1.2".to_owned(),
            version: Some(8),
            voters: Some(vec!["m-0".to_owned()]),
            disk_id: Some(uuid::Uuid::from_u128(7).to_string()),
        };
        for settings in ["", "[cluster.settings]\nlease_ms = 2000\n"] {
            let template = format!("[cluster]\n{settings}[[node]]\nroles = ['journal']\n[node.settings]\n");
            let text = configuration(&template, &identity, "m-1.nodes:7400").unwrap();
            assert!(text.contains(settings));
            dir.configure(&text, &identity.name, Some(Path::new("/secret")))
                .unwrap();
            assert_eq!(dir.identity().unwrap().as_ref(), Some(&identity));
        }
        let key = std::fs::read_link(dir.0.join("certs/m-1.2.key")).unwrap();
        assert_eq!(key, Path::new("/secret/tls.key"));

        std::fs::remove_file(dir.config()).unwrap();
        assert!(
            dir.identity().is_err(),
            "data without its configuration is no empty volume"
        );
    }
}
