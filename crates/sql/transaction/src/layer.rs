//! Layers: how a write set of any size is committed atomically at one timestamp, though every
//! commit of the store is small.
//!
//! ```text
//! stage     many commits   sorted blocks and their directory, under a leased number
//! publish   ONE commit     the layer in the list of layers, the fences of its tables, other writes
//! fold      many commits   each writes the keys of some blocks, and deletes these blocks
//! remove    one commit     the list without the layer, the fences, no directory
//! ```
//!
//! Readers merge the layers of their snapshot over the tables, so a fold changes no result. Every
//! transaction that writes or checks a table checks its fence, and does not commit from a snapshot
//! in which a block has one of its keys. Below cluster version 17, a table has one layer at most.
//! Many keys are staged in one block, so that the store handles each key only once, in the fold.
//! An *undo layer* hides the keys of an open transaction instead (R29b).
//!
//! | key | value |
//! |---|---|
//! | [`keys::layers`] | the format (1); in format 3, how many undo layers there are, and the number of each with that of its lease; from format 2 on, how many of the first layers are only announced; for each layer its number, its pages, how many tables, their storage |
//! | [`keys::fence`] | the number of the layer that was last published or removed, except by the rollback of an undo layer; after a removal, also a timestamp (8) after its fold |
//! | index 1 of the number, block, part (1) | a part of a [block](crate::block) |
//! | index 2 of the number, page | for each block its keys, raw and stored bytes, and its first and last key with their lengths |
//! | index 3 of the number | empty; a busy process asks the fold to give way |
//!
//! Other numbers have four bytes, big-endian.

mod fold;
mod list;
mod pace;
mod stage;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::SqlResult;
use parking_lot::Mutex;

pub(crate) use self::fold::{Fold, Folds, fold_all, fold_blocks, note_commit};
pub(crate) use self::list::{List, announce, is_leased, list_undo, revoke};
pub(crate) use self::stage::Stager;
use crate::block::{BlockInfo, damaged};

const BLOCKS: u32 = 1;
const PAGES: u32 = 2;
const BUSY: u32 = 3;
/// A block with a value of the largest size exceeds that size.
const PART_BYTES: usize = 768 << 10;
/// Beyond so many directories, a process forgets those of layers that are no longer listed.
const KEPT_DIRECTORIES: usize = 4;

/// A staged or published layer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Layer {
    pub(crate) number: u32,
    /// Of its directory.
    pub(crate) pages: u32,
    /// The storage of its tables, ascending.
    pub(crate) tables: Vec<u32>,
    /// Only an undo layer has one: the number of the lease under which it can still be committed.
    pub(crate) undo_lease: Option<u32>,
}

impl Layer {
    pub(crate) fn covers(&self, storage: u32) -> bool {
        self.tables.binary_search(&storage).is_ok()
    }

    pub(crate) fn shares_table_with(&self, other: &Self) -> bool {
        self.tables.iter().any(|storage| other.covers(*storage))
    }

    /// Whether it is an undo layer that can still be committed.
    pub(crate) async fn is_open(&self, txn: &dyn Transaction) -> SqlResult<bool> {
        match self.undo_lease {
            Some(lease) => is_leased(txn, lease).await,
            None => Ok(false),
        }
    }

    fn page_keys(&self) -> impl Iterator<Item = Bytes> {
        (0..self.pages).map(|page| page_key(self.number, page))
    }
}

/// Whether no layer is published or announced. `record`: the value of [`keys::layers`].
pub fn has_no_layers(record: Option<&Bytes>) -> bool {
    List::decode(record).is_ok_and(|list| list == List::default())
}

/// The number of each published layer, and the storage of its tables. `record`: the value of
/// [`keys::layers`].
pub fn listed_layers(record: Option<&Bytes>) -> SqlResult<Vec<(u32, Vec<u32>)>> {
    let layers = List::decode(record)?.published.into_iter();
    Ok(layers.map(|layer| (layer.number, layer.tables)).collect())
}

/// Whether a layer may hide one of the keys that were read. `record`: the value of
/// [`keys::layers`].
pub fn covers_any(record: Option<&Bytes>, read: impl Fn() -> Vec<Bytes>) -> bool {
    let is_covered = |layer: &Layer| {
        read()
            .iter()
            .filter_map(|key| keys::storage(key))
            .any(|at| layer.covers(at))
    };
    List::decode(record).map_or(true, |list| list.published.iter().any(is_covered))
}

/// Releases up to 0.1.27 read `folded_by`.
pub(crate) fn fence_value(number: u32, folded_by: Option<u64>) -> Bytes {
    let mut value = number.to_be_bytes().to_vec();
    value.extend(folded_by.iter().flat_map(|timestamp| timestamp.to_be_bytes()));
    value.into()
}

/// The keys of the parts of a block.
pub(crate) fn block_keys(number: u32, block: usize, info: &BlockInfo) -> impl Iterator<Item = Bytes> + use<> {
    (0..info.stored_bytes.div_ceil(PART_BYTES)).map(move |part| {
        let mut key = keys::index(number, BLOCKS);
        key.put_u32(block as u32);
        key.put_u8(part as u8);
        key.into()
    })
}

/// These keys with their values.
pub(crate) fn block_parts(
    number: u32,
    position: usize,
    info: &BlockInfo,
    block: &Bytes,
) -> impl Iterator<Item = (Bytes, Bytes)> {
    block_keys(number, position, info).zip(block.chunks(PART_BYTES).map(|part| block.slice_ref(part)))
}

/// The block with these parts. `None`: it is folded.
pub(crate) fn joined(parts: impl IntoIterator<Item = Option<Bytes>>) -> Option<Bytes> {
    let mut parts: Vec<Bytes> = parts.into_iter().collect::<Option<_>>()?;
    match parts.len() {
        1 => parts.pop(),
        _ => Some(parts.concat().into()),
    }
}

pub(crate) fn busy_key(number: u32) -> Bytes {
    keys::index(number, BUSY).into()
}

fn page_key(number: u32, page: u32) -> Bytes {
    [&keys::index(number, PAGES)[..], &page.to_be_bytes()]
        .concat()
        .into()
}

fn encode_info(info: &BlockInfo, page: &mut Vec<u8>) {
    for number in [info.keys, info.raw_bytes, info.stored_bytes] {
        page.put_u32(number as u32);
    }
    for key in [&info.first, &info.last] {
        page.put_u32(key.len() as u32);
        page.put_slice(key);
    }
}

fn decode_info(page: &mut Bytes) -> Option<BlockInfo> {
    let number = |page: &mut Bytes| Some(page.try_get_u32().ok()? as usize);
    let key = |page: &mut Bytes| {
        number(page)
            .filter(|bytes| *bytes <= page.len())
            .map(|bytes| page.split_to(bytes))
    };
    Some(BlockInfo {
        keys: number(page)?,
        raw_bytes: number(page)?,
        stored_bytes: number(page)?,
        first: key(page)?,
        last: key(page)?,
    })
}

/// The directories of the layers that a process has read lately. They never change.
#[derive(Default)]
pub(crate) struct Directories(Mutex<BTreeMap<u32, Arc<[BlockInfo]>>>);

impl Directories {
    /// `txn` has the layer in its snapshot.
    pub(crate) async fn of(&self, layer: &Layer, txn: &dyn Transaction) -> SqlResult<Arc<[BlockInfo]>> {
        if let Some(known) = self.0.lock().get(&layer.number) {
            return Ok(known.clone());
        }
        let mut directory = Vec::new();
        let wanted = layer.page_keys().chain([keys::layers()]).collect();
        let mut pages = txn.get(wanted, false).await?;
        let list = List::decode(pages.pop().flatten().as_ref())?;
        for page in pages {
            let mut page = page.ok_or_else(|| damaged("a page of a directory is missing"))?;
            while !page.is_empty() {
                directory.push(decode_info(&mut page).ok_or_else(|| damaged("a directory is cut short"))?);
            }
        }
        let (directory, mut known) = (Arc::<[_]>::from(directory), self.0.lock());
        if known.len() >= KEPT_DIRECTORIES {
            let listed = || list.published.iter().chain(&list.announced);
            known.retain(|number, _| listed().any(|layer| layer.number == *number));
        }
        known.insert(layer.number, directory.clone());
        Ok(directory)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Cluster version 5 writes these.
    #[test]
    fn stored_records_stay_readable() {
        let list = Bytes::from_static(b"\x01\x80\0\0\x05\0\0\0\x01\0\0\0\x02\0\0\x40\0\0\0\x40\x07");
        let layers = List::decode(Some(&list)).unwrap();
        let (number, pages, tables) = (0x8000_0005, 1, vec![0x4000, 0x4007]);
        assert_eq!(
            layers.published,
            [Layer {
                number,
                pages,
                tables,
                undo_lease: None
            }]
        );
        assert_eq!(layers.to_write().value.unwrap(), list);
        assert!(List::decode(Some(&list.slice(..list.len() - 1))).is_err());

        let page = Bytes::from_static(b"\0\0\0\x02\0\0\0\x10\0\x10\0\0\0\0\0\x01a\0\0\0\x02bc");
        let info = decode_info(&mut page.clone()).unwrap();
        assert_eq!((info.keys, info.raw_bytes, &info.last[..]), (2, 16, &b"bc"[..]));
        let mut encoded = Vec::new();
        encode_info(&info, &mut encoded);
        assert_eq!(encoded, page);
        let last_part = block_keys(number, 3, &info).last().unwrap();
        assert_eq!(last_part, &b"\xffSt\x80\0\0\x05\0\0\0\x01\0\0\0\x03\x01"[..]);

        let fence = Bytes::from_static(b"\x80\0\0\x05\0\0\0\0\0\0\x01\0");
        assert_eq!(fence_value(number, Some(256)), fence);
    }

    /// Cluster version 18 writes this.
    #[test]
    fn a_list_with_an_undo_layer_stays_readable() {
        let record = Bytes::from_static(
            b"\x03\0\0\0\x01\0\0\0\x06\0\0\0\x08\0\0\0\0\
              \0\0\0\x05\0\0\0\x01\0\0\0\x01\0\0\0\x07\0\0\0\x06\0\0\0\x01\0\0\0\x01\0\0\0\x07",
        );
        let list = List::decode(Some(&record)).unwrap();
        let leases = list
            .published
            .iter()
            .map(|layer| (layer.number, layer.undo_lease));
        assert_eq!(Vec::from_iter(leases), [(5, None), (6, Some(8))]);
        assert_eq!(list.to_write().value.unwrap(), record);
        assert_eq!(keys::undo_commit(6), &b"\xffSk\0\0\0\x06\0"[..]);
    }

    /// Cluster version 17 writes this.
    #[test]
    fn a_list_with_two_layers_of_one_table_stays_readable() {
        let record = Bytes::from_static(
            b"\x01\0\0\0\x05\0\0\0\x01\0\0\0\x01\0\0\0\x07\0\0\0\x06\0\0\0\x01\0\0\0\x01\0\0\0\x07",
        );
        assert_eq!(
            listed_layers(Some(&record)).unwrap(),
            [(5, vec![7]), (6, vec![7])]
        );
        assert_eq!(
            List::decode(Some(&record)).unwrap().to_write().value.unwrap(),
            record
        );
    }

    /// Cluster version 14 writes this.
    #[test]
    fn a_list_with_an_announcement_stays_readable() {
        let record = Bytes::from_static(
            b"\x02\0\0\0\x01\0\0\0\x06\0\0\0\x01\0\0\0\x01\0\0\0\x07\0\0\0\x05\0\0\0\x01\0\0\0\x01\0\0\0\x09",
        );
        let list = List::decode(Some(&record)).unwrap();
        assert!(matches!(&list.announced[..], [layer] if layer.number == 6 && layer.tables == [7]));
        assert_eq!(listed_layers(Some(&record)).unwrap(), [(5, vec![9])]);
        assert_eq!(list.to_write().value.unwrap(), record);
        assert_eq!(busy_key(5), &b"\xffSt\0\0\0\x05\0\0\0\x03"[..]);
    }
}
