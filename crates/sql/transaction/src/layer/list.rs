//! The list of layers, which every snapshot reads, and the commits that change its announcements.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{CommitOptions, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::Write;

use super::Layer;
use crate::Transactions;
use crate::block::damaged;
use crate::pipeline::{persist, write};

const FORMAT: u8 = 1;
/// From cluster version 14, and only while there are announcements.
const ANNOUNCING_FORMAT: u8 = 2;
const FENCES_PER_READ: usize = 1_000;

/// The value of [`keys::layers`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct List {
    pub(crate) published: Vec<Layer>,
    /// Staged layers that are being validated. Readers disregard them.
    pub(crate) announced: Vec<Layer>,
}

fn take_number(rest: &mut &[u8]) -> SqlResult<u32> {
    rest.try_get_u32()
        .map_err(|_| damaged("the list of layers is cut short"))
}

fn take_layer(rest: &mut &[u8]) -> SqlResult<Layer> {
    let (number, pages, count) = (take_number(rest)?, take_number(rest)?, take_number(rest)?);
    let tables = (0..count).map(|_| take_number(rest)).collect::<SqlResult<_>>()?;
    Ok(Layer {
        number,
        pages,
        tables,
    })
}

impl List {
    pub(crate) fn decode(record: Option<&Bytes>) -> SqlResult<Self> {
        let mut list = Self::default();
        let Some((format, mut rest)) = record.and_then(|record| record.split_first()) else {
            return Ok(list);
        };
        if *format == ANNOUNCING_FORMAT {
            for _ in 0..take_number(&mut rest)? {
                list.announced.push(take_layer(&mut rest)?);
            }
        } else if *format != FORMAT {
            let what = format!("the layers of this cluster have the unknown format {format}");
            return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                .hint("Use the version of Meridian that has written them, or a later one."));
        }
        while !rest.is_empty() {
            list.published.push(take_layer(&mut rest)?);
        }
        Ok(list)
    }

    pub(super) async fn read(txn: &dyn Transaction) -> SqlResult<Self> {
        let record = txn.get(vec![keys::layers()], false).await?.pop().flatten();
        Self::decode(record.as_ref())
    }

    pub(crate) fn to_write(&self) -> Write {
        let mut out = vec![FORMAT];
        if !self.announced.is_empty() {
            out[0] = ANNOUNCING_FORMAT;
            out.put_u32(self.announced.len() as u32);
        }
        for layer in self.announced.iter().chain(&self.published) {
            let header = [layer.number, layer.pages, layer.tables.len() as u32];
            for number in header.iter().chain(&layer.tables) {
                out.put_u32(*number);
            }
        }
        write(keys::layers(), Some(out.into()))
    }
}

/// The commit changes no row, and a deletion may need it on a full disk.
fn pass_locks_and_reserve(txn: &dyn Transaction) {
    if let Some(validation) = txn.validation() {
        validation.set_commit_options(CommitOptions {
            ignores_locks: true,
            is_deletion: true,
            ..CommitOptions::default()
        });
    }
}

/// Lists a staged layer as announced, and writes its fences as they are.
pub(crate) async fn announce(shared: &Transactions, layer: &Layer) -> SqlResult<()> {
    let work = |txn: Arc<dyn Transaction>| async move {
        let mut list = List::read(&*txn).await?;
        list.announced.retain(|other| other != layer);
        list.announced.push(layer.clone());
        let mut writes = vec![list.to_write()];
        for tables in layer.tables.chunks(FENCES_PER_READ) {
            let fences: Vec<Bytes> = tables.iter().copied().map(keys::fence).collect();
            let values = txn.get(fences.clone(), false).await?;
            writes.extend(
                fences
                    .into_iter()
                    .zip(values)
                    .map(|(key, value)| write(key, value)),
            );
        }
        pass_locks_and_reserve(&*txn);
        Ok(((), writes))
    };
    persist(&**shared.store(), work).await
}

/// Removes the announcements of the layers with these numbers. That is safe at any time.
pub(crate) async fn revoke(shared: &Transactions, numbers: &[u32]) -> SqlResult<()> {
    let work = |txn: Arc<dyn Transaction>| async move {
        let mut list = List::read(&*txn).await?;
        let before = list.announced.len();
        list.announced.retain(|layer| !numbers.contains(&layer.number));
        let changed = (list.announced.len() < before).then(|| list.to_write());
        pass_locks_and_reserve(&*txn);
        Ok(((), Vec::from_iter(changed)))
    };
    persist(&**shared.store(), work).await
}
