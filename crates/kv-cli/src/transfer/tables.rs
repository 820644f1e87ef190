//! The keys of SQL in an import.
//!
//! A cluster accepts them from any writer until it has a catalogue, and from none afterwards. So
//! they go only into a cluster without tables, and the keys that make SQL nodes act on the others
//! are written last: the tables appear atomically.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_client::{Client, Execute, Key};
use meridian_types::{TABLES_MARKERS, TABLES_PREFIX, is_table_key};

use super::Record;
use crate::failure::Failure;
use crate::text::grouped;

/// A transaction of the last keys ends with so many of them, or so many bytes.
const BATCH: usize = 5_000;
const BATCH_BYTES: usize = 4 << 20;

/// Whether a key is written last: the catalogue, the list of layers, the records of databases, the
/// marks for garbage collection, and the jobs that build indexes.
pub(super) fn is_written_last(key: &[u8]) -> bool {
    matches!(
        key.strip_prefix(TABLES_PREFIX),
        Some(
            [b'c']
                | [b'c', 0, 0]
                | [b'b', ..]
                | [b'c' | b'g' | b'j', _, _, _, _]
                | [b'i', _, _, _, _, _, _, _, _]
        )
    )
}

/// What an import has found of SQL.
#[derive(Default)]
pub(super) struct Tables {
    /// Whether the cluster had tables when the first such key was found.
    is_occupied: Option<bool>,
    last: BTreeMap<Key, Bytes>,
    left_out: u64,
}

impl Tables {
    /// Returns the record if it is to be written now.
    pub(super) async fn admit(&mut self, client: &Client, record: Record) -> Result<Option<Record>, Failure> {
        if !is_table_key(record.key.as_ref()) {
            return Ok(Some(record));
        }
        // It refers to the users of the exported cluster. Here it would apply a removal again.
        if record.key.0 == meridian_sql::catalog::keys::applied_removal() {
            return Ok(None);
        }
        if self.is_occupied.is_none() {
            let mut is_occupied = false;
            for marker in TABLES_MARKERS {
                is_occupied |= client.get(Key::from_static(marker)).await?.is_some();
            }
            self.is_occupied = Some(is_occupied);
        }
        if self.is_occupied == Some(true) {
            self.left_out += 1;
        } else if is_written_last(record.key.as_ref()) {
            self.last.insert(record.key, record.value);
        } else {
            return Ok(Some(record));
        }
        Ok(None)
    }

    /// Makes the tables visible, after all other records are acknowledged.
    pub(super) async fn publish(&mut self, client: &Client) -> Result<(), Failure> {
        let mut last: Vec<_> = std::mem::take(&mut self.last).into_iter().collect();
        // Batches are filled from the end, so that the last transaction is a full one. It has the
        // keys that end further attempts.
        last.sort_by_key(|(key, _)| TABLES_MARKERS.contains(&key.as_ref()));
        let mut batches = Vec::new();
        while !last.is_empty() {
            let (mut execute, mut count, mut bytes) = (Execute::new(), 0, 0);
            while count < BATCH
                && bytes < BATCH_BYTES
                && let Some((key, value)) = last.pop()
            {
                (count, bytes) = (count + 1, bytes + key.0.len() + value.len());
                execute = execute.put(key, value);
            }
            batches.push(execute);
        }
        for execute in batches.iter().rev() {
            client.execute(execute).await?;
        }
        Ok(())
    }

    /// Fails if tables of the file are missing in the cluster.
    pub(super) fn check_complete(&self) -> Result<(), Failure> {
        if self.left_out == 0 {
            return Ok(());
        }
        let count = grouped(self.left_out);
        let what =
            format!("the SQL tables of the file ({count} records) are left out: this cluster has its own");
        Err(Failure::failed(what)
            .advise("all other records are imported")
            .advise("to get the tables, import the file into an empty cluster and copy them with pg_dump"))
    }
}
