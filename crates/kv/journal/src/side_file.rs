//! The format of the files beside the log: `ALARMS`, `COMMITTED`, `EPOCHS`, `HOLDS` and
//! `….commits`.
//!
//! ```text
//! file     "meridian-records-1\n", records, eight bytes 0xff
//! record   length (4), crc32c (4), a protobuf message
//! ```
//! Numbers are little-endian. What follows the end is ignored.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;

use crate::directory;
use crate::error::StartError;
use crate::files::{File, Files, is_full, read_exact_at};

const MAGIC: &[u8] = b"meridian-records-1\n";
const END: [u8; 8] = [0xff; 8];

fn put(records: &[impl Message], out: &mut Vec<u8>) {
    for record in records {
        let bytes = record.encode_to_vec();
        out.put_u32_le(bytes.len() as u32);
        out.put_u32_le(crc32c::crc32c(&bytes));
        out.put_slice(&bytes);
    }
}

/// Replaces the file atomically and durably by the records of all batches.
pub fn write<M: Message>(
    files: &dyn Files,
    name: &str,
    batches: impl IntoIterator<Item = io::Result<Vec<M>>>,
) -> io::Result<()> {
    let new = format!("{name}.new");
    let written = || {
        let file = open_or_create(files, &new)?;
        let mut offset = 0;
        let mut out = MAGIC.to_vec();
        for batch in batches {
            put(&batch?, &mut out);
            let part = Bytes::from(std::mem::take(&mut out));
            file.write_all_at(offset, std::slice::from_ref(&part))?;
            offset += part.len() as u64;
        }
        out.put_slice(&END);
        file.write_all_at(offset, &[out.into()])?;
        file.sync_data()
    };
    if let Err(error) = written() {
        if is_full(&error) || error.kind() == io::ErrorKind::Interrupted {
            // The log needs the room.
            directory::discard(files, &new);
        }
        return Err(error);
    }
    files.rename(&new, name)?;
    files.sync_dir()
}

/// Overwrites the file without a sync. After a power loss it may be older, or damaged.
pub fn overwrite(files: &dyn Files, name: &str, records: &[impl Message]) -> io::Result<()> {
    let mut out = MAGIC.to_vec();
    put(records, &mut out);
    out.put_slice(&END);
    open_or_create(files, name)?.write_all_at(0, &[out.into()])
}

fn open_or_create(files: &dyn Files, name: &str) -> io::Result<Box<dyn File>> {
    match files.open(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => files.create(name),
        opened => opened,
    }
}

/// Calls `each` with every record. Fails with `InvalidData` where the file is damaged.
pub fn read<M: Message + Default>(file: &dyn File, mut each: impl FnMut(M)) -> io::Result<()> {
    let size = file.len()?;
    let damaged = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what);
    let mut offset = 0;
    let mut take = |len: usize| {
        offset += len as u64;
        if offset > size {
            return Err(damaged("it is cut short"));
        }
        read_exact_at(file, offset - len as u64, len)
    };
    if take(MAGIC.len())? != MAGIC {
        return Err(damaged("it has no format that this program knows"));
    }
    loop {
        let mut header = take(END.len())?;
        if header == END[..] {
            return Ok(());
        }
        let bytes = take(header.get_u32_le() as usize)?;
        if crc32c::crc32c(&bytes) != header.get_u32_le() {
            return Err(damaged("a record is damaged"));
        }
        each(M::decode(bytes)?);
    }
}

/// The intact records of a file without which the node can start.
pub fn load<M: Message + Default>(files: &dyn Files, name: &str) -> Result<Vec<M>, StartError> {
    let mut records = Vec::new();
    let loaded = files
        .open(name)
        .and_then(|file| read(&*file, |record| records.push(record)));
    if let Err(error) = loaded {
        let file = files.describe(name);
        match error.kind() {
            io::ErrorKind::NotFound => {}
            io::ErrorKind::InvalidData => tracing::warn!(file, %error, "the rest of a file is ignored"),
            _ => return Err(StartError::io("read", &file, error)),
        }
    }
    Ok(records)
}
