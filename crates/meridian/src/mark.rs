//! `CLUSTER_ID`, the file in a node's data directory that says which cluster and which programs may
//! use it. Both of its lines are optional, and so is the file.
//!
//! Programs of cluster version 1 expect only an id, so they refuse a directory with a version.

use std::path::Path;

use meridian_types::{ClusterId, ClusterVersion};

use crate::error::Error;
use crate::files::{read_if_present, write_durably};

const MARK_FILE: &str = "CLUSTER_ID";
const VERSION_PREFIX: &str = "cluster version ";
/// For an operator whom an older program has told that the file is damaged.
const VERSION_SUFFIX: &str = ": older programs must not use this directory";

/// The content of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    /// The cluster that the directory belongs to, if that differs from the id in its data.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) version: ClusterVersion,
}

impl Mark {
    pub(crate) fn read(dir: &Path) -> Result<Self, Error> {
        let path = dir.join(MARK_FILE);
        let Some(text) = read_if_present(&path, "read the directory's cluster id")? else {
            return Ok(Self::default());
        };
        Self::parse(&text).ok_or_else(|| {
            Error::Usage(format!(
                "{} is damaged: write into it the `id` from the configuration of the cluster that the directory belongs to",
                path.display()
            ))
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let mut mark = Self::default();
        for line in text.trim().lines() {
            match line.strip_prefix(VERSION_PREFIX) {
                Some(rest) => mark.version = ClusterVersion(rest.split(':').next()?.parse().ok()?),
                None => mark.cluster = Some(line.trim().parse().ok()?),
            }
        }
        (mark != Self::default()).then_some(mark)
    }

    pub(crate) fn write(&self, dir: &Path) -> Result<(), Error> {
        write_durably(&dir.join(MARK_FILE), &self.text())
    }

    fn text(&self) -> String {
        let mut text = self.cluster.map(|id| format!("{id}\n")).unwrap_or_default();
        if self.version > ClusterVersion::FIRST {
            text += &format!("{VERSION_PREFIX}{}{VERSION_SUFFIX}\n", self.version);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_with_a_version_is_no_id_for_older_programs() {
        let id = ClusterId(uuid::Uuid::from_u128(7));
        for (cluster, version) in [(Some(id), 1), (Some(id), 2), (None, 2)] {
            let version = ClusterVersion(version);
            let mark = Mark { cluster, version };
            assert_eq!(Mark::parse(&mark.text()), Some(mark));
            let is_id = mark.text().trim().parse::<ClusterId>().is_ok();
            assert_eq!(is_id, version == ClusterVersion::FIRST);
        }
        let stored = Mark::parse(include_str!("../fixtures/2.CLUSTER_ID")).unwrap();
        assert_eq!((stored.cluster, stored.version), (Some(id), ClusterVersion(2)));
        for damaged in ["", "x", "cluster version x"] {
            assert_eq!(Mark::parse(damaged), None);
        }
    }
}
