//! The files that have arrived of a peer's checkpoint.
//!
//! The first file is the checkpoint itself, or a manifest whose parts follow. Parts never change,
//! so a copy that continues with a later manifest keeps those that are still listed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use meridian_files::File;
use meridian_rpc::internal::{CheckpointPart, CheckpointRequest, CopiedFile};

use super::copy::Stopped;
use crate::checkpoint::{COPY, CheckpointId, Checkpoints, Listed, PART_BYTES, copy_name, read_list};

/// A file is synced after this many bytes, so that the last sync is short.
const SYNC_BYTES: u64 = 8 << 20;

/// A partial copy of a checkpoint.
pub(super) struct Received<'a> {
    checkpoints: &'a Checkpoints,
    first: Option<Download>,
    /// The parts that the first file lists, once it is complete.
    listed: Option<Vec<Listed>>,
    parts: BTreeMap<CheckpointId, Download>,
}

/// A partial copy of one file.
struct Download {
    listed: Listed,
    file: Arc<dyn File>,
    at: u64,
    synced: u64,
}

fn wrong(what: &str) -> Stopped {
    Stopped::Peer(format!("it sent {what}"))
}

impl Download {
    /// Continues `begun` if that is this file.
    fn of(listed: Listed, begun: Option<Self>, checkpoints: &Checkpoints, name: &str) -> io::Result<Self> {
        if let Some(begun) = begun.filter(|begun| begun.listed == listed) {
            return Ok(begun);
        }
        Ok(Self {
            listed,
            file: checkpoints.create(name)?,
            at: 0,
            synced: 0,
        })
    }

    fn write(&mut self, part: CheckpointPart) -> Result<(), Stopped> {
        if part.offset != self.at {
            return Err(wrong("another part than the next one"));
        }
        let length = part.data.len() as u64;
        self.file.write_all_at(self.at, &[part.data])?;
        self.at += length;
        if self.at - self.synced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.synced = self.at;
        }
        Ok(())
    }
}

impl<'a> Received<'a> {
    pub fn new(checkpoints: &'a Checkpoints) -> Self {
        Self {
            checkpoints,
            first: None,
            listed: None,
            parts: BTreeMap::new(),
        }
    }

    /// Says in a request what has arrived. A manifest is asked for again: the peer may have a later
    /// one.
    pub fn resume(&mut self, request: &mut CheckpointRequest) {
        if self.has_parts() {
            (self.first, self.listed) = (None, None);
        }
        if let Some(first) = &self.first {
            (request.id, request.offset) = (first.listed.id.to_vec().into(), first.at);
        }
        let copied = self.parts.iter().map(|(id, part)| CopiedFile {
            id: id.to_vec().into(),
            bytes: part.at,
        });
        request.copied = copied.collect();
    }

    fn has_parts(&self) -> bool {
        self.listed.as_ref().is_some_and(|listed| !listed.is_empty())
    }

    /// Writes one message. Returns the first file if this was its beginning, with its header.
    pub fn take(&mut self, part: CheckpointPart) -> Result<Option<Arc<dyn File>>, Stopped> {
        let id: CheckpointId = part.id.as_ref().try_into().map_err(|_| wrong("no id"))?;
        let (length, size) = (part.data.len() as u64, part.size);
        if length == 0 || length > PART_BYTES as u64 || part.offset.saturating_add(length) > size {
            return Err(wrong("a part of an impossible size"));
        }
        let file = Listed { id, size };
        if let Some(listed) = &self.listed {
            if !listed.contains(&file) {
                return Err(wrong("a file that its manifest does not list"));
            }
            let download = Download::of(file, self.parts.remove(&id), self.checkpoints, &copy_name(id))?;
            self.parts.entry(id).or_insert(download).write(part)?;
            return Ok(None);
        }
        let first = Download::of(file, self.first.take(), self.checkpoints, COPY)?;
        let first = self.first.insert(first);
        first.write(part)?;
        Ok((first.at <= PART_BYTES as u64).then(|| first.file.clone()))
    }

    /// Reads the first file's list as soon as that is complete, and drops the parts that it lacks.
    pub fn read_list(&mut self) -> Result<(), Stopped> {
        let first = self.first.as_ref().filter(|first| first.at == first.listed.size);
        let (Some(first), None) = (first, &self.listed) else {
            return Ok(());
        };
        let read = read_list(first.file.clone());
        let (_, listed) = read.inspect_err(|_| self.drop_first())?;
        self.drop_parts_except(&listed);
        self.listed = Some(listed);
        Ok(())
    }

    /// The bytes that have arrived, and all that are known to follow. A manifest does not count.
    pub fn bytes(&self) -> (u64, u64) {
        match (&self.first, self.listed.as_deref()) {
            (Some(first), None | Some([])) => (first.at, first.listed.size),
            (_, listed) => {
                let size = listed.unwrap_or_default().iter().map(|part| part.size);
                (self.parts.values().map(|part| part.at).sum(), size.sum())
            }
        }
    }

    pub fn is_complete(&self) -> bool {
        let (done, size) = self.bytes();
        self.listed.is_some() && done == size
    }

    pub fn sync(&self) -> io::Result<()> {
        let mut all = self.first.iter().chain(self.parts.values());
        all.try_for_each(|download| download.file.sync_data())
    }

    /// Forgets the first file, which is useless. The parts may serve with another manifest.
    pub fn drop_first(&mut self) {
        (self.first, self.listed) = (None, None);
        self.checkpoints.discard(COPY);
    }

    pub fn drop_all(&mut self) {
        self.drop_first();
        self.drop_parts_except(&[]);
    }

    fn drop_parts_except(&mut self, listed: &[Listed]) {
        let checkpoints = self.checkpoints;
        self.parts.retain(|id, part| {
            let stays = listed.contains(&part.listed);
            if !stays {
                checkpoints.discard(&copy_name(*id));
            }
            stays
        });
    }
}
