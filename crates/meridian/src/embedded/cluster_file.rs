//! `CLUSTER`, the file in which an embedded cluster keeps its id and the ids of its disks. It has
//! no configuration file for them.
//!
//! The file is written before the directories are registered, and marked complete after that. So an
//! interrupted first start can continue, and a directory that vanishes later is never taken for a
//! new one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use meridian_archive::Location;
use meridian_clock::SharedClock;
use meridian_journal::{StartError, disk};
use meridian_types::{ClusterId, ClusterVersion, DiskId};
use rand::Rng;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{CLOCK, Options};
use crate::config::check::check_regions;
use crate::config::{
    ClusterSection, File, KeysSection, NodeSection, RangeSection, RegionKind, RegionSection, RestoredSection,
    Role, ServiceSettings,
};
use crate::error::Error;
use crate::files::{read_if_present, write_durably};
use crate::lock::DirectoryLock;
use crate::{init, restore, serve, voters};

const STATE_FILE: &str = "CLUSTER";
/// The cluster version. All nodes run this program, so a cluster gets its version when it is
/// opened.
const FORMAT: u32 = ClusterVersion::SUPPORTED.0;
/// The region of all nodes in a cluster with a single region.
const REGION: &str = "local";
/// Smaller than a server's segments: a cluster for a quick trial should not take 200 MB of disk.
const SEGMENT_BYTES: u64 = 16 << 20;
/// The cluster ends with its program, so open sessions are cut soon.
const DRAIN_MS: u64 = 300;

/// The content of the file. Unknown fields are refused, because a newer program wrote them.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterFile {
    format: u32,
    cluster: Uuid,
    is_complete: bool,
    disks: BTreeMap<String, Uuid>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    regions: Vec<RegionSection>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ranges: Vec<RangeSection>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    past: Option<Past>,
}

/// The data that a cluster began with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Past {
    pub restored: RestoredSection,
    /// Where a fork reads it. `None`: it was copied to the storage nodes.
    pub archive: Option<Location>,
}

/// The past of the cluster in this directory.
pub(crate) fn past(dir: &Path) -> Result<Option<Past>, Error> {
    Ok(read(&dir.join(STATE_FILE))?.and_then(|state| state.past))
}

/// Creates a cluster with this past, unless the directory holds it already.
pub(crate) fn begin(options: &Options, past: Past) -> Result<(File, DirectoryLock), Error> {
    init::create_dir(&options.data_dir)?;
    let lock = DirectoryLock::acquire(&options.data_dir)?;
    let clock = serve::clock(CLOCK, &options.settings)?;
    Ok((open(options, Some(past), &clock, &mut rand::rng())?.0, lock))
}

/// Reads the configuration of the cluster in the directory. Creates the cluster if the directory is
/// new.
pub(super) fn open(
    options: &Options,
    past: Option<Past>,
    clock: &SharedClock,
    random: &mut dyn Rng,
) -> Result<(File, ClusterId), Error> {
    let path = options.data_dir.join(STATE_FILE);
    let mut state = match read(&path)? {
        Some(state) if past.is_some() && past != state.past => {
            let found = state.past.as_ref().map(|past| &past.restored);
            return Err(restore::occupied(
                &options.data_dir,
                found,
                "use another directory",
            ));
        }
        Some(state) => {
            check_unchanged(&options.regions, &state.regions, "regions", &path)?;
            check_unchanged(&options.ranges, &state.ranges, "ranges", &path)?;
            state
        }
        None => {
            let state = create(options, past, clock, random);
            check(&configuration(options, &state))?;
            write(&path, &state)?;
            state
        }
    };
    let file = configuration(options, &state);
    if let Some(what) = voters::difference(&file) {
        return Err(Error::Config { path, what });
    }
    voters::check_directories(&file)?;
    if !state.is_complete {
        register_disks(&file, &state)?;
    }
    if !state.is_complete || state.format < FORMAT {
        (state.is_complete, state.format) = (true, FORMAT);
        write(&path, &state)?;
    }
    Ok((file, ClusterId(state.cluster)))
}

/// Refuses regions or ranges that differ from those that the directory was created with.
fn check_unchanged<T: PartialEq>(asked: &[T], kept: &[T], what: &str, path: &Path) -> Result<(), Error> {
    if asked.is_empty() || asked == kept {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "{}: the cluster was created with other {what}, which cannot be changed: omit them or use another directory",
        path.display()
    )))
}

fn check(file: &File) -> Result<(), Error> {
    let problems: Vec<String> = check_regions(file).iter().map(ToString::to_string).collect();
    if problems.is_empty() {
        Ok(())
    } else {
        Err(Error::Usage(problems.join("\n")))
    }
}

fn create(options: &Options, past: Option<Past>, clock: &SharedClock, random: &mut dyn Rng) -> ClusterFile {
    let mut new_id = || {
        let mut bytes = [0; 10];
        random.fill_bytes(&mut bytes);
        uuid::Builder::from_unix_timestamp_millis(clock.now().latest.0 / 1_000_000, &bytes).into_uuid()
    };
    let regions = options.regions.clone();
    let journals = layout(&regions)
        .into_iter()
        .filter(|node| node.role == Role::Journal);
    ClusterFile {
        format: FORMAT,
        cluster: new_id(),
        is_complete: false,
        disks: journals.map(|node| (node.name, new_id())).collect(),
        regions,
        ranges: options.ranges.clone(),
        past,
    }
}

/// A node of the layout.
struct PlannedNode {
    role: Role,
    region: String,
    name: String,
}

/// All nodes, in the order in which they start. In a single region they are named `journal-1`, with
/// several regions `journal-a1`.
fn layout(regions: &[RegionSection]) -> Vec<PlannedNode> {
    let mut nodes = Vec::new();
    let mut add = |region: &str, infix: &str, kind: RegionKind| {
        for role in Role::NEEDED {
            let count = match (role, kind) {
                (Role::Journal, _) if regions.is_empty() => 3,
                (Role::Journal, _) => 1,
                (_, RegionKind::Witness) => 0,
                // With two, a range can stay in its region when it loses its owner.
                (Role::Adjudicator, RegionKind::Active) => 2,
                (_, RegionKind::Active) => 1,
            };
            nodes.extend((1..=count).map(|number| PlannedNode {
                role,
                region: region.to_owned(),
                name: format!("{role}-{infix}{number}"),
            }));
        }
    };
    for region in regions {
        add(&region.name, &region.name, region.kind);
    }
    if regions.is_empty() {
        add(REGION, "", RegionKind::Active);
    }
    nodes.sort_by_key(|node| node.role);
    nodes
}

fn configuration(options: &Options, state: &ClusterFile) -> File {
    let node = |node: PlannedNode| NodeSection {
        region: node.region,
        address: "in process".to_owned(),
        metrics: None,
        postgres: None,
        console: None,
        console_hosts: Vec::new(),
        roles: vec![node.role],
        data_dir: node.role.keeps_files().then(|| options.data_dir.join(&node.name)),
        disk_id: state.disks.get(&node.name).map(|id| DiskId(*id)),
        storage_keys: KeysSection::default(),
        clock: CLOCK,
        settings: settings(options.settings.lease_ms),
        name: node.name,
    };
    File {
        cluster: ClusterSection {
            id: Some(ClusterId(state.cluster)),
            data_id: None,
            version: Some(FORMAT),
            voters: Some(state.disks.keys().cloned().collect()),
            unregistered: Vec::new(),
            regions: state.regions.clone(),
            ranges: state.ranges.clone(),
            settings: options.settings.clone(),
            sql: options.sql_settings.clone(),
            subscription_key_file: None,
            tls: None,
            audit: None,
            archive: None,
            restored: state
                .past
                .clone()
                .filter(|past| past.archive.is_none())
                .map(|past| past.restored),
        },
        nodes: layout(&state.regions).into_iter().map(node).collect(),
    }
}

fn settings(lease_ms: u64) -> ServiceSettings {
    let mut settings = ServiceSettings::default();
    settings.journal.segment_bytes = SEGMENT_BYTES;
    settings.query.drain_ms = DRAIN_MS;
    settings.router.drain_ms = DRAIN_MS;
    // A long lease says that the machine or the links are slow, and `Options` has no timeouts.
    for timeout_ms in [
        &mut settings.adjudicator.suspect_after_ms,
        &mut settings.adjudicator.prepare_timeout_ms,
        &mut settings.adjudicator.call_timeout_ms,
        &mut settings.storage.close_timeout_ms,
        &mut settings.query.read_attempt_ms,
        &mut settings.query.outcome_attempt_ms,
        &mut settings.router.probe_timeout_ms,
        &mut settings.router.status_timeout_ms,
    ] {
        *timeout_ms = (lease_ms / 3).max(*timeout_ms);
    }
    settings
}

fn register_disks(file: &File, state: &ClusterFile) -> Result<(), Error> {
    let cluster = ClusterId(state.cluster);
    for node in file.nodes.iter().filter(|node| node.has(Role::Journal)) {
        let (Some(dir), Some(disk_id)) = (init::service_dir(node, Role::Journal), node.disk_id) else {
            continue;
        };
        init::create_dir(&dir)?;
        match disk::initialise(&dir, cluster, node.node_name(), disk_id) {
            Ok(()) => {}
            // An interrupted first start has registered it. `load_identity` refuses any other
            // identity.
            Err(StartError::AlreadyRegistered { .. }) => {
                init::load_identity(node, cluster)?;
            }
            Err(error) => return Err(Error::Usage(format!("{}: {error}", node.name))),
        }
    }
    Ok(())
}

fn read(path: &Path) -> Result<Option<ClusterFile>, Error> {
    let Some(text) = read_if_present(path, "read the cluster's identity")? else {
        return refuse_data_without_file(path);
    };
    let broken = |what: String| Error::Config {
        path: path.to_owned(),
        what,
    };
    let state: ClusterFile = toml::from_str(&text).map_err(|error| broken(error.to_string()))?;
    if !(1..=FORMAT).contains(&state.format) {
        return Err(broken(format!(
            "unknown format version {} (this program supports {FORMAT}): use the version of the program that wrote it",
            state.format
        )));
    }
    Ok(Some(state))
}

/// Without the file the directory must be new: the data of a cluster with a lost identity must not
/// be overwritten.
fn refuse_data_without_file(path: &Path) -> Result<Option<ClusterFile>, Error> {
    let parent = path.parent().map(PathBuf::from).unwrap_or_default();
    let holds_data = |entry: &std::fs::DirEntry| {
        let name = entry.file_name();
        name.to_string_lossy().starts_with(Role::Journal.name()) && entry.path().is_dir()
    };
    let found = std::fs::read_dir(&parent)
        .ok()
        .and_then(|entries| entries.flatten().find(holds_data));
    match found {
        None => Ok(None),
        Some(entry) => Err(Error::Usage(format!(
            "{} is missing, but {} holds data of a cluster: restore the file or use another directory",
            path.display(),
            entry.path().display()
        ))),
    }
}

fn write(path: &Path, state: &ClusterFile) -> Result<(), Error> {
    let text = toml::to_string(state).map_err(|error| Error::Usage(format!("{STATE_FILE}: {error}")))?;
    write_durably(path, &text)
}
