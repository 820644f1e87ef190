//! Writes ids and other records into the configuration file.

use std::path::PathBuf;

use meridian_types::{ClusterId, ClusterVersion, DiskId};
use toml_edit::{DocumentMut, value};

use crate::config::{self, File, Loaded, Role, TlsMode};
use crate::error::Error;
use crate::files::write_durably;
use crate::voters;

const UNREGISTERED: &str = "unregistered";

/// The configuration file, edited in place: comments and order stay.
pub(crate) struct IdFile {
    path: PathBuf,
    document: DocumentMut,
}

impl IdFile {
    pub(crate) fn open(loaded: &Loaded) -> Result<Self, Error> {
        let document = loaded
            .text
            .parse()
            .map_err(|error: toml_edit::TomlError| Error::Config {
                path: loaded.path.clone(),
                what: error.to_string(),
            })?;
        Ok(Self {
            path: loaded.path.clone(),
            document,
        })
    }

    /// Records the members of a new cluster, with the next write.
    pub(super) fn begin_cluster(&mut self, file: &File) {
        self.set_members(ClusterVersion::SUPPORTED, &voters::of(file));
        let journals = file.nodes.iter().filter(|node| node.has(Role::Journal));
        let unregistered = journals.filter(|node| node.disk_id.is_none());
        self.set_unregistered(unregistered.map(|node| node.name.as_str()).collect());
    }

    /// Records the cluster version and the voters, with the next write.
    pub(crate) fn set_members(&mut self, version: ClusterVersion, voters: &[String]) {
        let Some(cluster) = self.document.get_mut("cluster") else {
            return;
        };
        let mut version = toml_edit::Value::from(i64::from(version.0));
        if cluster.is_table() {
            // An older program shows this line when it refuses the file.
            let note = " # the cluster version: older programs cannot run this cluster";
            version.decor_mut().set_suffix(note);
        }
        if let Some(cluster) = cluster.as_table_like_mut() {
            cluster.insert("version", value(version));
            cluster.insert("voters", value(toml_edit::Array::from_iter(voters)));
        }
    }

    fn set_unregistered(&mut self, names: toml_edit::Array) {
        let cluster = self.document.get_mut("cluster");
        if let Some(cluster) = cluster.and_then(|item| item.as_table_like_mut()) {
            match names.is_empty() {
                true => cluster.remove(UNREGISTERED),
                false => cluster.insert(UNREGISTERED, value(names)),
            };
        }
    }

    pub(super) fn set_cluster(&mut self, id: ClusterId) -> Result<(), Error> {
        self.set_in_cluster(&[("id", id)])
    }

    /// Sets the identity of a copy: its own id, and the id that its data carries.
    pub(crate) fn set_identity(&mut self, id: ClusterId, data_id: ClusterId) -> Result<(), Error> {
        self.set_in_cluster(&[("id", id), ("data_id", data_id)])
    }

    pub(crate) fn set_restored(&mut self, restored: &config::RestoredSection) -> Result<(), Error> {
        let keys = restored.keys.iter().map(toml_edit::Array::from_iter);
        let mut section = toml_edit::InlineTable::new();
        section.insert("cluster", restored.cluster.as_str().into());
        section.insert("at", restored.at.cast_signed().into());
        section.insert("keys", keys.collect());
        self.document["cluster"]["restored"] = value(section);
        self.write()
    }

    fn set_in_cluster(&mut self, ids: &[(&str, ClusterId)]) -> Result<(), Error> {
        let cluster = self.document.get_mut("cluster");
        if let Some(cluster) = cluster.and_then(|item| item.as_table_like_mut()) {
            for (name, id) in ids {
                cluster.insert(name, value(id.to_string()));
            }
        }
        self.write()
    }

    /// Turns on TLS and the audit log. A running cluster first accepts both kinds of connections.
    pub(super) fn set_tls(&mut self, is_running: bool) -> Result<(), Error> {
        let mode = if is_running {
            TlsMode::Optional
        } else {
            TlsMode::Required
        };
        let cluster = self
            .document
            .get_mut("cluster")
            .and_then(|item| item.as_table_mut());
        let Some(cluster) = cluster else {
            return Err(Error::Config {
                path: self.path.clone(),
                what: "TLS cannot be turned on in `cluster = { … }`: write it as a section, [cluster]"
                    .to_owned(),
            });
        };
        let mut tls = toml_edit::Table::new();
        tls.insert("mode", value(mode.name()));
        tls.insert("dir", value(config::default_dir().display().to_string()));
        cluster.insert("tls", tls.into());
        if !cluster.contains_key("audit") {
            cluster.insert("audit", toml_edit::Table::new().into());
        }
        self.write()
    }

    pub(super) fn set_disk(&mut self, name: &str, id: DiskId) -> Result<(), Error> {
        let nodes = self
            .document
            .get_mut("node")
            .and_then(|item| item.as_array_of_tables_mut());
        let named =
            |table: &&mut toml_edit::Table| table.get("name").and_then(|name| name.as_str()) == Some(name);
        if let Some(table) = nodes.and_then(|nodes| nodes.iter_mut().find(named)) {
            table.insert("disk_id", value(id.to_string()));
        }
        let before = self
            .document
            .get("cluster")
            .and_then(|cluster| cluster.get(UNREGISTERED)?.as_array());
        let names = before.into_iter().flatten().filter_map(toml_edit::Value::as_str);
        self.set_unregistered(names.filter(|other| *other != name).collect());
        self.write()
    }

    /// Replaces the file atomically and durably.
    pub(crate) fn write(&self) -> Result<(), Error> {
        write_durably(&self.path, &self.document.to_string())
    }
}
