//! The alarms about disks that have diverged. Every journal node stores all of them, so that an
//! alarm outlasts the node that has raised it.

use std::collections::BTreeMap;
use std::io;

use meridian_rpc::figure;
use meridian_rpc::internal::LostCommitsAlarm;
use meridian_rpc::lost_commits::FIGURE_PREFIX;
use meridian_types::NodeName;

use crate::error::StartError;
use crate::files::Files;
use crate::{kept, side_file};

const ALARMS_FILE: &str = "ALARMS";

/// The alarms by their disks. A dismissed one stays, or a node that was down would raise it again.
#[derive(Clone, Default, PartialEq)]
pub struct Alarms(BTreeMap<String, LostCommitsAlarm>);

impl Alarms {
    /// Those on this disk.
    pub fn load(files: &dyn Files) -> Result<Self, StartError> {
        let mut alarms = Self::default();
        alarms.merge(&side_file::load(files, ALARMS_FILE)?);
        Ok(alarms)
    }

    /// Makes them durable.
    pub fn store(&self, files: &dyn Files) -> io::Result<()> {
        side_file::write(files, ALARMS_FILE, [Ok(self.to_vec())])
    }

    /// Adds alarms and dismissals. Returns whether any was new.
    pub fn merge(&mut self, others: &[LostCommitsAlarm]) -> bool {
        let mut has_news = false;
        for other in others {
            if self
                .0
                .get(&other.disk)
                .is_none_or(|known| is_outdated(known, other))
            {
                self.0.insert(other.disk.clone(), other.clone());
                has_news = true;
            }
        }
        has_news
    }

    /// Whether a node that has `theirs` would learn something from these.
    pub fn has_news_for(&self, theirs: &[LostCommitsAlarm]) -> bool {
        self.0.values().any(|own| {
            let known = theirs.iter().find(|known| known.disk == own.disk);
            known.is_none_or(|known| is_outdated(known, own))
        })
    }

    /// All of them.
    pub fn to_vec(&self) -> Vec<LostCommitsAlarm> {
        self.0.values().cloned().collect()
    }

    /// Whether this disk has diverged.
    pub fn names(&self, disk: &str) -> bool {
        self.0.contains_key(disk)
    }

    /// The alarm about the disk `files`, while only its log has the commits.
    pub fn uncopied(&self, disk: &str, files: &dyn Files) -> Option<&LostCommitsAlarm> {
        let alarm = self.0.get(disk).filter(|alarm| !alarm.is_dismissed)?;
        files.open(&kept::lost_name(disk)).is_err().then_some(alarm)
    }

    /// Whether that holds for any disk of the node, for a disk whose identity cannot be read.
    pub fn has_uncopied_of(&self, node: &NodeName, files: &dyn Files) -> bool {
        let mut own = self.0.values().filter(|alarm| alarm.node == node.0);
        own.any(|alarm| self.uncopied(&alarm.disk, files).is_some())
    }

    /// The figures for the node's status.
    pub fn figures(&self) -> BTreeMap<String, u64> {
        let mut figures = BTreeMap::new();
        for alarm in self.0.values().filter(|alarm| !alarm.is_dismissed) {
            *figures
                .entry(format!("{FIGURE_PREFIX}{}", alarm.node))
                .or_default() += alarm.commits;
            *figures.entry(figure::LOST_COMMITS_ALARMS.to_owned()).or_default() += 1;
        }
        figures
    }
}

fn is_outdated(known: &LostCommitsAlarm, other: &LostCommitsAlarm) -> bool {
    other.is_dismissed && !known.is_dismissed
}
