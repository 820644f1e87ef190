//! Keeps the voters of a cluster, its journal nodes, as they were when it was created.
//!
//! Majorities of two different sets need not overlap: two empty disks beside one old one would
//! commit a second history. So the set is recorded three times, and any other is refused:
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

use crate::config::{File, NodeSection, Role};
use crate::error::Error;
use crate::files::write_durably;
use crate::init::service_dir;

const VOTERS_FILE: &str = "VOTERS";
const HEADER: &str = "meridian-voters 1";

/// What to do instead of changing the voters.
pub(crate) const ADVICE: &str = "Journal nodes cannot be added, removed or renamed, because that could split the \
    history: undo the change. For other journal nodes, archive this cluster (`kv-cli archive start`) and restore it \
    into a new one (`kv-cli archive restore --config`)";

/// The names of the file's journal nodes, sorted.
pub(crate) fn of(file: &File) -> Vec<String> {
    let names = file.with_role(Role::Journal).into_iter();
    names.map(|name| name.0).collect()
}

/// Whether the file shows no trace of `meridian init`, except perhaps an id that was chosen by
/// hand.
pub(crate) fn is_new(file: &File) -> bool {
    let cluster = &file.cluster;
    let is_recorded = cluster.voters.is_some() || cluster.version.is_some() || cluster.data_id.is_some();
    cluster.id.is_none() || !(is_recorded || file.nodes.iter().any(|node| node.disk_id.is_some()))
}

/// The journal nodes of an existing cluster that the file gives no disk, with their places.
pub(crate) fn without_disk(file: &File) -> impl Iterator<Item = (usize, &NodeSection)> {
    file.nodes.iter().enumerate().filter(|(_, node)| {
        let is_awaited = is_new(file) || file.cluster.unregistered.contains(&node.name);
        node.has(Role::Journal) && node.disk_id.is_none() && !is_awaited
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

/// Refuses a file whose journal nodes are not the recorded ones.
pub(crate) fn compare(recorded: &[String], file: &File) -> Result<(), String> {
    let mut recorded = recorded.to_vec();
    recorded.sort();
    let configured = of(file);
    if recorded == configured {
        return Ok(());
    }
    Err(format!(
        "the cluster was created with the journal nodes [{}], but the configuration has [{}]. {ADVICE}",
        recorded.join(", "),
        configured.join(", ")
    ))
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
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(source) => {
            let what = "read the voters";
            return Err(Error::Io { what, path, source });
        }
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
