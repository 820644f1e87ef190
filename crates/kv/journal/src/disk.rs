//! Identifies the disk of a journal node. It is registered when the cluster is created, and again
//! only when it replaces a lost disk.
//!
//! A replaced disk gets a new id: it has lost its promises and entries, and must not count before
//! the owners have rebuilt it. So a node does not simply start on an empty directory.

use std::io;
use std::path::Path;

use bytes::Bytes;
use meridian_files::if_present;
use meridian_types::{ClusterId, DiskId, NodeName};

use crate::directory::list;
use crate::divergence::Alarms;
use crate::error::StartError;
use crate::files::{Files, RealFiles, read_exact_at};
use crate::journal::history::{COMMITTED_FILE, EPOCHS_FILE};
use crate::wal::{BASE_FILE, MARK_FILE, Mark, NEW_BASE_FILE, SPARE_SUFFIX, segment_of_file};

const IDENTITY_FILE: &str = "IDENTITY";
const NEW_IDENTITY_FILE: &str = "IDENTITY.new";
/// Present if the disk turned out to be an older copy of itself. Contains the reason.
const OUTDATED_FILE: &str = "OUTDATED";
const FORMAT: u32 = 1;
const MAX_BYTES: u64 = 4_096;

/// The identity that is stored in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeName,
    /// The disk.
    pub disk_id: DiskId,
    /// The disk replaced a lost one: a stream counts here only after its owner has rebuilt it.
    pub rejoining: bool,
}

/// Registers the disk of a new cluster's node in `dir`, which is created if needed. Fails if the
/// disk is registered already.
pub fn initialise(dir: &Path, cluster: ClusterId, node: NodeName, disk_id: DiskId) -> Result<(), StartError> {
    let identity = DiskIdentity {
        cluster,
        node,
        disk_id,
        rejoining: false,
    };
    initialise_in(&open_dir(dir)?, &identity)
}

/// Registers `dir` as the replacement of a lost disk, under a **new** disk id. Deletes any log in
/// it, but no [kept](crate::kept) commits.
pub fn replace(dir: &Path, cluster: ClusterId, node: NodeName, disk_id: DiskId) -> Result<(), StartError> {
    let identity = DiskIdentity {
        cluster,
        node,
        disk_id,
        rejoining: true,
    };
    replace_in(&open_dir(dir)?, &identity)
}

/// Reads the identity of `dir`. Fails if it is not registered or not readable.
pub fn load(dir: &Path) -> Result<DiskIdentity, StartError> {
    load_from(&open_dir(dir)?)
}

/// [`initialise`] for any kind of files.
pub fn initialise_in(files: &dyn Files, identity: &DiskIdentity) -> Result<(), StartError> {
    let names = list(files)?;
    let in_use = |name: &String| name == IDENTITY_FILE || is_log(name);
    if let Some(file) = names.iter().find(|name| in_use(name)) {
        return Err(StartError::AlreadyRegistered {
            file: files.describe(file),
        });
    }
    // A mark without an identity is left over from an attempt that crashed.
    recreate_mark(files, &names)?;
    write(files, identity)
}

/// [`replace`] for any kind of files.
pub fn replace_in(files: &dyn Files, identity: &DiskIdentity) -> Result<(), StartError> {
    check_copied(files, &identity.node)?;
    // Write the new identity first: after a crash at this point, the rest of the old disk does not
    // match it and is refused.
    write(files, identity)?;
    let names = list(files)?;
    for name in names.iter().filter(|name| is_log(name)) {
        let removed = files.remove(name);
        removed.map_err(|error| StartError::io("remove", &files.describe(name), error))?;
    }
    recreate_mark(files, &names)
}

/// Fails if the log has the only copy of commits that the cluster has lost.
fn check_copied(files: &dyn Files, node: &NodeName) -> Result<(), StartError> {
    let alarms = Alarms::load(files)?;
    let why = match load_from(files) {
        Ok(old) if alarms.uncopied(&old.disk_id.to_string(), files).is_some() => {
            "its log has the only copy of commits that the cluster has lost. Make sure that the disk has room, \
             and run the node until it has written them to a file `lost-*.commits`"
                .to_owned()
        }
        Err(error) if alarms.has_uncopied_of(node, files) => format!(
            "its log may have the only copy of commits that the cluster has lost, and the node cannot write \
             them out ({error}). Move the directory to a safe place, and replace an empty one"
        ),
        _ => return Ok(()),
    };
    Err(StartError::io(
        "replace",
        &files.describe("."),
        io::Error::other(why),
    ))
}

/// Records that the disk lacks entries that it has acknowledged. [`check_current`] then refuses it
/// until it is replaced.
pub fn mark_outdated(files: &dyn Files, what: &str) -> io::Result<()> {
    let file = match files.create(OUTDATED_FILE) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        created => created?,
    };
    file.write_all_at(0, &[Bytes::from(what.to_owned())])?;
    file.sync_data()?;
    files.sync_dir()
}

/// Fails if the disk turned out to be an older copy.
pub fn check_current(files: &dyn Files) -> Result<(), StartError> {
    let name = files.describe(OUTDATED_FILE);
    let read = || {
        let file = files.open(OUTDATED_FILE)?;
        let len = usize::try_from(file.len()?.min(MAX_BYTES)).unwrap_or_default();
        read_exact_at(&*file, 0, len)
    };
    match read() {
        Ok(what) => Err(StartError::Outdated {
            dir: files.describe("."),
            what: String::from_utf8_lossy(&what).into_owned(),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(StartError::io("read", &name, error)),
    }
}

/// Whether the file belongs to the log and is deleted when the disk is replaced.
fn is_log(name: &str) -> bool {
    let names = [
        BASE_FILE,
        NEW_BASE_FILE,
        OUTDATED_FILE,
        EPOCHS_FILE,
        COMMITTED_FILE,
    ];
    names.contains(&name) || name.ends_with(SPARE_SUFFIX) || segment_of_file(name).is_some()
}

/// [`load`] for any kind of files.
pub fn load_from(files: &dyn Files) -> Result<DiskIdentity, StartError> {
    let name = files.describe(IDENTITY_FILE);
    let file = files.open(IDENTITY_FILE).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => StartError::NotRegistered {
            dir: files.describe("."),
        },
        _ => StartError::io("open", &name, error),
    })?;
    let read = || {
        let len = usize::try_from(file.len()?.min(MAX_BYTES)).unwrap_or_default();
        read_exact_at(&*file, 0, len)
    };
    let bytes = read().map_err(|error| StartError::io("read", &name, error))?;
    decode(&name, &bytes)
}

fn open_dir(dir: &Path) -> Result<RealFiles, StartError> {
    RealFiles::new(dir).map_err(|error| StartError::io("open", &dir.display().to_string(), error))
}

fn recreate_mark(files: &dyn Files, names: &[String]) -> Result<(), StartError> {
    let renewed = || {
        if names.iter().any(|name| name == MARK_FILE) {
            files.remove(MARK_FILE)?;
        }
        Mark::initialise(files)?;
        files.sync_dir()
    };
    renewed().map_err(|error| StartError::io("write", &files.describe(MARK_FILE), error))
}

fn write(files: &dyn Files, identity: &DiskIdentity) -> Result<(), StartError> {
    let written = || {
        if_present(files.remove(NEW_IDENTITY_FILE))?;
        let file = files.create(NEW_IDENTITY_FILE)?;
        file.write_all_at(0, &[Bytes::from(encode(identity))])?;
        file.sync_data()?;
        files.rename(NEW_IDENTITY_FILE, IDENTITY_FILE)?;
        files.sync_dir()
    };
    written().map_err(|error| StartError::io("write", &files.describe(IDENTITY_FILE), error))
}

/// Encodes the identity as text, so that operators can read it. The checksum covers the lines
/// before it.
fn encode(identity: &DiskIdentity) -> String {
    let DiskIdentity {
        cluster,
        node,
        disk_id,
        rejoining,
    } = identity;
    let text = format!(
        "meridian-journal-disk\nformat {FORMAT}\ncluster {cluster}\nnode {node}\ndisk {disk_id}\nrejoining {rejoining}\n"
    );
    let crc = crc32c::crc32c(text.as_bytes());
    format!("{text}crc {crc:08x}\n")
}

fn decode(name: &str, bytes: &[u8]) -> Result<DiskIdentity, StartError> {
    let damaged = || StartError::lost(name, 0, "the identity of the disk is not readable");
    let text = std::str::from_utf8(bytes).map_err(|_| damaged())?;
    let mut lines = text.lines();
    if lines.next() != Some("meridian-journal-disk") {
        return Err(damaged());
    }
    let mut field = |label: &str| -> Option<&str> { lines.next()?.strip_prefix(label)?.strip_prefix(' ') };
    let format: u32 = field("format")
        .and_then(|value| value.parse().ok())
        .ok_or_else(damaged)?;
    if format != FORMAT {
        return Err(StartError::version(name, format, FORMAT));
    }
    let mut parsed = || -> Option<DiskIdentity> {
        let identity = DiskIdentity {
            cluster: field("cluster")?.parse().ok()?,
            node: field("node")?.into(),
            disk_id: field("disk")?.parse().ok()?,
            rejoining: field("rejoining")?.parse().ok()?,
        };
        // Encoding it again checks the checksum, and that nothing else is in the file.
        (encode(&identity) == text).then_some(identity)
    };
    parsed().ok_or_else(damaged)
}
