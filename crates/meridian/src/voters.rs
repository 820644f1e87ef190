//! Keeps the first voters of a cluster, the journal nodes that it was created with, as they were.
//! Only the log of a stream changes its voters afterwards (R32).
//!
//! Quorums of two different sets need not intersect: two empty disks and one old one would commit a
//! second history (split brain). So the first set is recorded three times, and any other is
//! refused:
//!
//! | record | refuses |
//! |---|---|
//! | `voters` and `unregistered` in the configuration | an edited file; an empty disk with a vote |
//! | `VOTERS` in the directory of each journal node | a file in which the record was edited too |
//! | the metadata of each call between nodes | a node that runs with another file |
//!
//! The files of clusters from before these records have a `disk_id` for each voter instead. Their
//! journal nodes write `VOTERS` when they first start.

use std::path::PathBuf;

use meridian_journal::disk;
use meridian_types::{Members, NodeName};

use crate::config::{File, Loaded, NodeSection, Role, check};
use crate::error::Error;
use crate::files::{read_if_present, write_durably};
use crate::init::{self, service_dir};

const VOTERS_FILE: &str = "VOTERS";
const HEADER: &str = "meridian-voters 1";

/// What to do instead of changing the voters.
pub(crate) const ADVICE: &str = "Journal nodes cannot be added, removed or renamed by editing a file, because \
    that could split the history: undo the change. With `version = 8` or later in the file, `meridian serve --join` \
    adds one, and `kv-cli node decommission` removes one";

/// The names of the first voters, sorted.
pub(crate) fn of(file: &File) -> Vec<String> {
    file.founders().into_iter().map(|name| name.0).collect()
}

/// Whether the file shows no trace of `meridian init`, except perhaps an id that was chosen by
/// hand.
pub(crate) fn is_new(file: &File) -> bool {
    let cluster = &file.cluster;
    let is_recorded = cluster.voters.is_some() || cluster.version.is_some() || cluster.data_id.is_some();
    cluster.id.is_none() || !(is_recorded || file.nodes.iter().any(|node| node.disk_id.is_some()))
}

/// The first voters of an existing cluster that the file gives no disk, with their indexes.
pub(crate) fn without_disk(file: &File) -> impl Iterator<Item = (usize, &NodeSection)> {
    file.nodes.iter().enumerate().filter(|(_, node)| {
        let is_awaited = is_new(file) || file.cluster.unregistered.contains(&node.name);
        node.has(Role::Journal) && node.disk_id.is_none() && !is_awaited && !file.is_later_journal(node)
    })
}

/// What to say about the `disk_id` of such a node.
pub(crate) fn missing_disk(node: &NodeSection) -> String {
    format!(
        "is missing, but the cluster exists already. If {0} is one of its journal nodes, take the file that \
         `meridian init` wrote last; if its disk is lost, then run `meridian init --replace-lost-disk {0}`. {ADVICE}",
        node.name
    )
}

/// Refuses a file with such a node: an empty disk would get its vote.
pub(crate) fn require_disks(file: &File) -> Result<(), Error> {
    refuse_missing_disk(without_disk(file).next())
}

/// Refuses to start the journal of such a node.
pub(crate) fn require_own_disk(own: &NodeSection, file: &File) -> Result<(), Error> {
    let is_own = |node: &NodeSection| node.name == own.name && own.has(Role::Journal);
    refuse_missing_disk(without_disk(file).find(|(_, node)| is_own(node)))
}

fn refuse_missing_disk(found: Option<(usize, &NodeSection)>) -> Result<(), Error> {
    match found {
        Some((_, node)) => Err(Error::Usage(format!(
            "{}: disk_id {}",
            node.name,
            missing_disk(node)
        ))),
        None => Ok(()),
    }
}

/// Refuses a file whose first voters are not the recorded ones.
fn compare(recorded: &[String], file: &File) -> Result<(), String> {
    let mut recorded: Vec<NodeName> = recorded.iter().cloned().map(NodeName).collect();
    recorded.sort();
    differing(&recorded, &file.founders()).map_or(Ok(()), Err)
}

/// What to say if the file's journal nodes are not those of its line `voters`.
pub(crate) fn difference(file: &File) -> Option<String> {
    differing(&file.founders(), &file.with_role(Role::Journal))
}

fn differing(recorded: &[NodeName], configured: &[NodeName]) -> Option<String> {
    let listed = |names: &[NodeName]| Vec::from_iter(names.iter().map(|name| name.0.as_str())).join(", ");
    (recorded != configured).then(|| {
        format!(
            "the cluster was created with the journal nodes [{}], but the configuration has [{}]. {ADVICE}",
            listed(recorded),
            listed(configured)
        )
    })
}

/// Refuses to start a node that knows the cluster only from its file, unless that describes it.
pub(crate) fn check_file_suffices(loaded: &Loaded, own: &NodeSection) -> Result<(), Error> {
    let (file, name) = (&loaded.file, &own.name);
    let has_later = file.nodes.iter().any(|node| file.is_later_journal(node));
    let why = if file.is_later_journal(own) {
        "it is not one of the journal nodes that the cluster was created with"
    } else if !file.has_all_founders() && !has_later {
        "its file lacks journal nodes that the cluster was created with"
    } else if file.founders().len() == 1 && !has_later && init::has_replaced_disk(own) {
        "its disk was replaced, and it knows no other journal node that could rebuild it"
    } else if !has_later {
        return loaded.refuse(check::check_as(file, &loaded.text, true));
    } else {
        // If founders are missing, it lists a grown cluster, whose members the node will learn.
        let joined = file.with_members(&Members::default(), name);
        return loaded.refuse(check::check_as(&joined, "", file.has_all_founders()));
    };
    Err(Error::Usage(format!(
        "{name} does not start: {why}, and it has no record of the members. Start it with --join and the address of a router"
    )))
}

/// Refuses the disk of a journal node that has joined with another one, unless it replaces that.
pub(crate) fn check_joined_disk(own: &NodeSection, file: &File, members: &Members) -> Result<(), Error> {
    if !file.is_later_journal(own) {
        return Ok(());
    }
    let found = init::load_identity(own, file.cluster.stored_id().unwrap_or_default())?;
    let joined = members.nodes.get(&own.node_name()).and_then(|member| member.disk);
    match joined {
        Some(disk) if disk == found.disk_id || found.rejoining => Ok(()),
        Some(disk) => Err(Error::Usage(format!(
            "{0} has joined with the disk {disk}, not {1}: mount the right disk, or, if it is lost, run `meridian init --replace-lost-disk {0}`",
            own.name, found.disk_id
        ))),
        None => Err(Error::Usage(format!(
            "{} is no journal node of this cluster: start it with --join and the address of a router",
            own.name
        ))),
    }
}

/// Refuses a file whose journal nodes differ from those recorded in a journal directory on this
/// machine, or may differ from those that such a directory has voted with.
pub fn check_directories(file: &File) -> Result<(), Error> {
    if file.cluster.id.is_none() {
        return Ok(());
    }
    if file.nodes.iter().any(|node| is_registered(node, file)) {
        require_disks(file)?;
    }
    for node in &file.nodes {
        // The directory may be another user's, or about to be replaced. Its node checks it.
        if let Ok(Some(recorded)) = read(node) {
            check(node, &recorded, file)?;
        }
    }
    Ok(())
}

/// Refuses to create a cluster under the id of an existing one: the file has lost the disk ids, and
/// would give empty disks a vote beside a registered one.
pub(crate) fn check_all_or_none_registered(file: &File) -> Result<(), Error> {
    let journals = file.nodes.iter().filter(|node| node.has(Role::Journal));
    let (old, new): (Vec<_>, Vec<_>) = journals.partition(|node| is_registered(node, file));
    match (old.first(), new.first()) {
        (Some(old), Some(new)) => Err(Error::Usage(format!(
            "{} already has a disk of this cluster, and {} has none: take the file that `meridian init` wrote last. {ADVICE}",
            old.name, new.name
        ))),
        _ => Ok(()),
    }
}

/// Whether this machine has the node's journal disk of this cluster.
fn is_registered(node: &NodeSection, file: &File) -> bool {
    let dir = service_dir(node, Role::Journal).filter(|dir| dir.is_dir());
    let found = dir.and_then(|dir| disk::load(&dir).ok());
    found.is_some_and(|found| Some(found.cluster) == file.cluster.id)
}

/// Compares the voters in a journal node's directory with the file, or records them if they are not
/// there yet.
pub(crate) fn check_or_record(node: &NodeSection, file: &File) -> Result<(), Error> {
    match read(node)? {
        Some(recorded) => check(node, &recorded, file),
        // The nodes without a disk may have been added, which the operator must be able to undo.
        None if without_disk(file).next().is_some() => Ok(()),
        None => record(node, file),
    }
}

/// Records the file's voters in a journal node's directory.
pub(crate) fn record(node: &NodeSection, file: &File) -> Result<(), Error> {
    match path(node) {
        Some(path) => write_durably(&path, &format!("{HEADER}\n{}\n", of(file).join("\n"))),
        None => Ok(()),
    }
}

fn check(node: &NodeSection, recorded: &[String], file: &File) -> Result<(), Error> {
    compare(recorded, file).map_err(|what| Error::Usage(format!("{}: by its disk, {what}", node.name)))
}

fn path(node: &NodeSection) -> Option<PathBuf> {
    Some(service_dir(node, Role::Journal)?.join(VOTERS_FILE))
}

fn read(node: &NodeSection) -> Result<Option<Vec<String>>, Error> {
    let Some(path) = path(node) else {
        return Ok(None);
    };
    let Some(text) = read_if_present(&path, "read the voters")? else {
        return Ok(None);
    };
    let mut lines = text.lines();
    match lines.next() {
        Some(HEADER) => Ok(Some(lines.map(str::to_owned).collect())),
        _ => Err(Error::Usage(format!(
            "{} is damaged, or a newer program wrote it: copy it from another journal node, or use that program",
            path.display()
        ))),
    }
}
