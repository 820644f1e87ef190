//! `meridian init`: creates a cluster, once: its id, the ids of its disks, and the directories of
//! its nodes.
//!
//! It writes in this order, so that an interrupted run can be repeated:
//!
//! 1. the cluster id, its version and its [voters] into the configuration file,
//! 2. `IDENTITY` and `VOTERS` into the directory of each journal node,
//! 3. the disk ids into the configuration file.
//!
//! A disk id is in the file only after its directory was registered. From then on, an empty
//! directory means a lost disk, never a new one: a journal node that lost its disk has forgotten
//! which epochs it promised and must not vote as if it were new. An empty directory alone cannot
//! show the difference.

mod id_file;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use meridian_access::ADMINISTRATOR;
use meridian_journal::StartError;
use meridian_journal::disk::{self, DiskIdentity};
use meridian_journal::files::create_private_dir;
use meridian_types::{ClusterId, DiskId};
use uuid::Uuid;

use crate::certificates::{AUTHORITY_DAYS, CERTIFICATE_DAYS, Certificates};
use crate::config::{self, ClusterSection, File, Loaded, NodeSection, Role};
use crate::error::Error;
use crate::files::{PUBLIC_FILE, write_as};
use crate::members::MembersFile;
use crate::new_identity;
use crate::security::is_loopback;
use crate::voters;

pub(crate) use id_file::IdFile;

/// The options of `meridian init`.
#[derive(Clone, Debug)]
pub struct InitOptions {
    /// The configuration file. Missing ids are written into it; the rest stays as it is.
    pub config: PathBuf,
    /// Create only this node's directory. For a cluster on several machines: run it on each.
    pub node: Option<String>,
    /// This journal node lost its disk: give it a new id and an empty log.
    pub replace_lost_disk: Option<String>,
    /// Copied to the configuration's path if there is no configuration yet.
    pub template: Option<PathBuf>,
    /// Succeed if there is nothing to create.
    pub if_needed: bool,
    /// Whether to use TLS.
    pub security: SecurityChoice,
    /// The current time, for certificates.
    pub now: SystemTime,
}

/// Whether `meridian init` turns on TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SecurityChoice {
    /// For a new cluster that other machines can reach.
    #[default]
    Auto,
    /// Yes, also for an existing cluster.
    Secure,
    /// No.
    Insecure,
}

/// What was done, one line per step, for the terminal.
pub type Report = Vec<String>;

/// Creates the cluster or one of its nodes, or replaces a disk. `new_id` draws ids.
pub fn init(options: &InitOptions, mut new_id: impl FnMut() -> Uuid) -> Result<Report, Error> {
    let mut report = Report::new();
    if let Some(template) = options.template.as_ref().filter(|_| !options.config.exists()) {
        copy_template(template, &options.config, &mut report)?;
    }
    let loaded = read(options)?;
    voters::require_disks(&loaded.file)?;
    voters::check_directories(&loaded.file)?;
    let mut ids = IdFile::open(&loaded)?;
    if let Some(name) = &options.replace_lost_disk {
        replace_disk(&loaded, &mut ids, name, DiskId(new_id()), &mut report)?;
        return Ok(report);
    }
    let nodes: Vec<&NodeSection> = match &options.node {
        Some(name) => vec![loaded.file.node(name)?],
        None => loaded.file.nodes.iter().collect(),
    };
    if let [node] = nodes[..]
        && loaded.file.is_later_journal(node)
        && !options.if_needed
    {
        return Err(Error::Usage(format!(
            "{} is not one of the journal nodes that the cluster was created with, so it needs no `init`: start it \
             with `meridian serve --join`",
            node.name
        )));
    }
    refuse_lost_disks(&nodes)?;
    let is_new = voters::is_new(&loaded.file);
    if is_new {
        voters::check_all_or_none_registered(&loaded.file)?;
        ids.begin_cluster(&loaded.file);
    }
    let turns_on = turns_on_tls(options.security, &loaded.file);
    if turns_on {
        ids.set_tls(loaded.file.cluster.id.is_some())?;
        report.push(format!(
            "TLS is on: see [cluster.tls] in {}",
            loaded.path.display()
        ));
    }
    let cluster = match loaded.file.cluster.id {
        Some(id) if is_new => ids.write().map(|()| id)?,
        Some(id) => id,
        None => {
            let id = ClusterId(new_id());
            ids.set_cluster(id)?;
            report.push(format!(
                "cluster {id} created; its id is in {}",
                loaded.path.display()
            ));
            id
        }
    };
    let cluster = ClusterSection {
        id: Some(cluster),
        ..loaded.file.cluster.clone()
    };
    if turns_on || loaded.file.cluster.tls.is_some() {
        create_certificates(&loaded, options, &mut report)?;
    }
    let mut created = report.len();
    for node in nodes {
        created += usize::from(create_node(
            node,
            (&loaded.file, &cluster),
            &mut ids,
            DiskId(new_id()),
            &mut report,
        )?);
    }
    if created == 0 && !options.if_needed {
        return Err(Error::Usage(
            "everything is already initialised, nothing was changed (to replace a lost disk: --replace-lost-disk NODE)"
                .to_owned(),
        ));
    }
    Ok(report)
}

/// Reads and checks the configuration. A voter whose disk is replaced need not have its old id.
fn read(options: &InitOptions) -> Result<Loaded, Error> {
    let mut loaded = Loaded::read(&options.config)?;
    let File { cluster, nodes } = &mut loaded.file;
    let is_voter = |name: &String| cluster.voters.iter().flatten().any(|voter| voter == name);
    let lost = options.replace_lost_disk.as_ref();
    if let Some(name) = lost.filter(|name| is_voter(name) && !cluster.unregistered.contains(name))
        && let Some(node) = nodes.iter_mut().find(|node| node.name == *name)
    {
        node.disk_id.get_or_insert_default();
    }
    loaded.checked()
}

/// Draws an id from the operating system's randomness: ids of clusters and disks must be unique.
pub fn random_id() -> Uuid {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid()
}

fn turns_on_tls(choice: SecurityChoice, file: &File) -> bool {
    let is_new = file.cluster.id.is_none();
    let is_reachable = || file.nodes.iter().any(|node| !is_loopback(&node.address));
    let wanted = match choice {
        SecurityChoice::Auto => is_new && is_reachable(),
        SecurityChoice::Secure => true,
        SecurityChoice::Insecure => false,
    };
    wanted && file.cluster.tls.is_none()
}

/// Creates the missing ones of: the authority, the certificates of all nodes, and that of the
/// first administrator. Creates nothing if another program or machine signs the certificates.
fn create_certificates(loaded: &Loaded, options: &InitOptions, report: &mut Report) -> Result<(), Error> {
    let base = loaded.path.parent().unwrap_or(Path::new("."));
    let configured = loaded.file.cluster.tls.as_ref().map(|tls| tls.dir.clone());
    let certificates = Certificates {
        dir: configured.unwrap_or_else(|| base.join(config::default_dir())),
        now: options.now,
    };
    if !certificates.has_authority() {
        report.extend(certificates.create_authority(AUTHORITY_DAYS)?);
    }
    if !certificates.can_sign() {
        return Ok(());
    }
    // Also for nodes of other machines: only this one can sign.
    for node in loaded
        .file
        .nodes
        .iter()
        .filter(|node| !certificates.has_node(&node.name))
    {
        report.extend(certificates.create_node(node, &[], CERTIFICATE_DAYS)?);
    }
    if !certificates.has_user(ADMINISTRATOR) {
        report.extend(certificates.create_user(ADMINISTRATOR, CERTIFICATE_DAYS)?);
        report.push(format!(
            "the user {ADMINISTRATOR} is the first administrator: kv-cli --certs {} --user {ADMINISTRATOR} --endpoint HOST:PORT",
            certificates.dir.display()
        ));
    }
    Ok(())
}

/// Writes the file atomically: after a crash it is complete or missing.
fn copy_template(template: &Path, config: &Path, report: &mut Report) -> Result<(), Error> {
    let text = std::fs::read_to_string(template).map_err(Error::io("read the template", template))?;
    write_as(config, &text, PUBLIC_FILE)?;
    report.push(format!("{} copied to {}", template.display(), config.display()));
    Ok(())
}

/// Refuses nodes that have a disk id but an empty directory: their disk was lost. Started as new,
/// such a node could lose records that other nodes count on.
fn refuse_lost_disks(nodes: &[&NodeSection]) -> Result<(), Error> {
    for node in nodes.iter().filter(|node| node.disk_id.is_some()) {
        let Some(dir) = journal_dir(node) else { continue };
        if matches!(disk::load(&dir), Err(StartError::NotRegistered { .. })) {
            return Err(Error::Usage(format!(
                "{} was initialised before, but {} is empty now: mount the right directory, or, if the disk \
                 is lost, run `meridian init --replace-lost-disk {}`",
                node.name,
                dir.display(),
                node.name
            )));
        }
    }
    Ok(())
}

/// Creates the node's directories. Returns whether anything was created.
fn create_node(
    node: &NodeSection,
    (file, cluster): (&File, &ClusterSection),
    ids: &mut IdFile,
    fresh: DiskId,
    report: &mut Report,
) -> Result<bool, Error> {
    let mut is_new = false;
    create_data_dir(node, cluster)?;
    if let Some(dir) = service_dir(node, Role::Storage) {
        is_new |= create_dir(&dir)?;
    }
    if file.is_later_journal(node) {
        report.push(format!(
            "{}: it gets its journal when it is started with `meridian serve --join`",
            node.name
        ));
    } else if let (Some(dir), None) = (journal_dir(node), node.disk_id) {
        create_dir(&dir)?;
        let disk_id = register(&dir, node, cluster.stored_id().unwrap_or_default(), fresh)?;
        voters::check_or_record(node, file)?;
        ids.set_disk(&node.name, disk_id)?;
        report.push(format!(
            "{}: disk {disk_id} registered in {}",
            node.name,
            dir.display()
        ));
        is_new = true;
    } else if is_new {
        report.push(format!("{}: directory created", node.name));
    }
    Ok(is_new)
}

/// Registers the directory, or returns the id with which an interrupted run registered it.
fn register(dir: &Path, node: &NodeSection, cluster: ClusterId, fresh: DiskId) -> Result<DiskId, Error> {
    match disk::initialise(dir, cluster, node.node_name(), fresh) {
        Ok(()) => Ok(fresh),
        Err(StartError::AlreadyRegistered { .. }) => {
            let found = disk::load(dir).map_err(|error| disk_error(node, &error))?;
            let is_ours = found.cluster == cluster && found.node == node.node_name() && !found.rejoining;
            if !is_ours {
                return Err(foreign_disk(node, dir, &found));
            }
            Ok(found.disk_id)
        }
        Err(error) => Err(disk_error(node, &error)),
    }
}

fn replace_disk(
    loaded: &Loaded,
    ids: &mut IdFile,
    name: &str,
    fresh: DiskId,
    report: &mut Report,
) -> Result<(), Error> {
    let node = loaded.file.node(name)?;
    let cluster = &loaded.file.cluster;
    let is_initialised = node.disk_id.is_some() || loaded.file.is_later_journal(node);
    let (Some(dir), Some(stored_id), true) = (journal_dir(node), cluster.stored_id(), is_initialised) else {
        return Err(Error::Usage(format!(
            "{name} is not an initialised journal node: there is no disk to replace"
        )));
    };
    if is_only_journal_node(loaded, node, &dir) {
        return Err(Error::Usage(format!(
            "{name} is the only journal node, so no other can rebuild its disk: put the disk back, or restore the \
             archive into a new cluster (`kv-cli archive restore --config`)"
        )));
    }
    let lost = node.disk_id.filter(|lost| *lost != DiskId::default());
    let lost = lost.map_or_else(|| "the lost one".to_owned(), |lost| lost.to_string());
    create_data_dir(node, cluster)?;
    create_dir(&dir)?;
    disk::replace(&dir, stored_id, node.node_name(), fresh).map_err(|error| disk_error(node, &error))?;
    voters::record(node, &loaded.file)?;
    ids.set_disk(name, fresh)?;
    report.push(format!(
        "{name}: disk {fresh} replaces {lost}; it votes again once the range owners have rebuilt it. \
         If the node runs on another machine, copy the configuration file there"
    ));
    Ok(())
}

/// Whether the node is known to be alone. With an empty directory it may only have lost its record
/// of those that have joined.
fn is_only_journal_node(loaded: &Loaded, node: &NodeSection, dir: &Path) -> bool {
    let file = &loaded.file;
    let members = MembersFile::of(node, &loaded.path, file).read(file).members;
    match members.stored() {
        Some(members) => members.with_role(Role::Journal) == [node.node_name()],
        None if file.founders() != [node.node_name()] => false,
        None => !file.may_be_partial() || dir.read_dir().is_ok_and(|mut files| files.next().is_some()),
    }
}

/// Whether the node's journal disk has replaced a lost one.
pub(crate) fn has_replaced_disk(node: &NodeSection) -> bool {
    let dir = journal_dir(node).filter(|dir| dir.is_dir());
    dir.is_some_and(|dir| disk::load(&dir).is_ok_and(|found| found.rejoining))
}

/// The id of the disk with which a journal node joins. Registers its directory if that is empty.
/// `None` for a disk that replaces a lost one.
pub(crate) fn disk_to_join_with(node: &NodeSection, file: &File) -> Result<Option<DiskId>, Error> {
    let (dir, cluster) = (journal_dir(node).unwrap_or_default(), file.cluster.stored_id());
    create_dir(&dir)?;
    if node.disk_id.is_none() && matches!(disk::load(&dir), Err(StartError::NotRegistered { .. })) {
        register(&dir, node, cluster.unwrap_or_default(), DiskId(random_id()))?;
    }
    let found = load_identity(node, cluster.unwrap_or_default())?;
    Ok((!found.rejoining).then_some(found.disk_id))
}

/// Reads the identity of a journal node's directory and checks it against the configuration.
pub(crate) fn load_identity(node: &NodeSection, cluster: ClusterId) -> Result<DiskIdentity, Error> {
    let dir = journal_dir(node).unwrap_or_default();
    let found = disk::load(&dir).map_err(|error| disk_error(node, &error))?;
    let is_ours = found.cluster == cluster
        && found.node == node.node_name()
        && node.disk_id.is_none_or(|expected| expected == found.disk_id);
    if is_ours {
        Ok(found)
    } else {
        Err(foreign_disk(node, &dir, &found))
    }
}

/// Where a service of the node keeps its files. `None` if the node does not have the role.
pub(crate) fn service_dir(node: &NodeSection, role: Role) -> Option<PathBuf> {
    let dir = node.data_dir.as_ref().filter(|_| node.has(role))?;
    Some(dir.join(role.name()))
}

fn journal_dir(node: &NodeSection) -> Option<PathBuf> {
    service_dir(node, Role::Journal)
}

/// Creates the node's data directory if one of its roles keeps files.
fn create_data_dir(node: &NodeSection, cluster: &ClusterSection) -> Result<(), Error> {
    if let Some(dir) = node.data_dir.as_ref().filter(|_| node.keeps_files()) {
        create_dir(dir)?;
        new_identity::check_directory(node, cluster)?;
    }
    Ok(())
}

/// Creates a directory that only its owner may read. Returns whether it is new.
pub(crate) fn create_dir(dir: &Path) -> Result<bool, Error> {
    let is_new = !dir.exists();
    create_private_dir(dir).map_err(Error::io("create a data directory", dir))?;
    Ok(is_new)
}

fn disk_error(node: &NodeSection, error: &StartError) -> Error {
    let name = &node.name;
    Error::Usage(match error {
        StartError::NotRegistered { dir } => format!(
            "{name}: {} holds no disk identity: mount the right disk, run `meridian init` for a cluster that is being created, or `meridian init --replace-lost-disk {name}` if the disk was lost",
            dir.trim_end_matches("/.")
        ),
        other => format!("{name}: {other}"),
    })
}

fn foreign_disk(node: &NodeSection, dir: &Path, found: &DiskIdentity) -> Error {
    Error::Usage(format!(
        "{} belongs to node {} of cluster {} (disk {}), not to {}: check that the right directory is mounted",
        dir.display(),
        found.node,
        found.cluster,
        found.disk_id,
        node.name
    ))
}
