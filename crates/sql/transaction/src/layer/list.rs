//! The list of layers, which every snapshot reads, and the commits that change it for a layer which
//! is not committed yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{CommitOptions, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::Write;
use meridian_types::mutation::{Rule, is_broken};

use super::Layer;
use crate::Transactions;
use crate::block::damaged;
use crate::lease::check_mark;
use crate::pipeline::{ignore_locks, persist, rewrites, write};

const FORMAT: u8 = 1;
/// From cluster version 14, and only while there are announcements.
const ANNOUNCING_FORMAT: u8 = 2;
/// From cluster version 18, and only while there are undo layers.
const UNDO_FORMAT: u8 = 3;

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
        undo_lease: None,
    })
}

impl List {
    pub(crate) fn decode(record: Option<&Bytes>) -> SqlResult<Self> {
        let mut list = Self::default();
        let Some((format, mut rest)) = record.and_then(|record| record.split_first()) else {
            return Ok(list);
        };
        let mut undo_leases = BTreeMap::new();
        if *format == UNDO_FORMAT {
            for _ in 0..take_number(&mut rest)? {
                undo_leases.insert(take_number(&mut rest)?, take_number(&mut rest)?);
            }
        }
        if [ANNOUNCING_FORMAT, UNDO_FORMAT].contains(format) {
            for _ in 0..take_number(&mut rest)? {
                list.announced.push(take_layer(&mut rest)?);
            }
        } else if *format != FORMAT {
            let what = format!("the layers of this cluster have the unknown format {format}");
            return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                .hint("Use the version of Meridian that has written them, or a later one."));
        }
        while !rest.is_empty() {
            let mut layer = take_layer(&mut rest)?;
            layer.undo_lease = undo_leases.remove(&layer.number);
            list.published.push(layer);
        }
        Ok(list)
    }

    pub(super) async fn read(txn: &dyn Transaction) -> SqlResult<Self> {
        let record = txn.get(vec![keys::layers()], false).await?.pop().flatten();
        Self::decode(record.as_ref())
    }

    pub(crate) fn to_write(&self) -> Write {
        let mut out = vec![FORMAT];
        let undo = (self.published.iter()).filter_map(|layer| Some([layer.number, layer.undo_lease?]));
        if let count @ 1.. = undo.clone().count() {
            out[0] = UNDO_FORMAT;
            out.put_u32(count as u32);
            undo.flatten().for_each(|number| out.put_u32(number));
        }
        if out[0] == UNDO_FORMAT || !self.announced.is_empty() {
            out[0] = out[0].max(ANNOUNCING_FORMAT);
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

/// Writes the list, and the fences of a layer as they are, so that later writers see the list.
pub(super) async fn relist(txn: &dyn Transaction, list: &List, layer: &Layer) -> SqlResult<Vec<Write>> {
    let fences = Vec::from_iter(layer.tables.iter().copied().map(keys::fence));
    Ok([vec![list.to_write()], rewrites(txn, &fences).await?].concat())
}

/// Lists a staged layer as announced.
pub(crate) async fn announce(shared: &Transactions, layer: &Layer) -> SqlResult<()> {
    let work = |txn: Arc<dyn Transaction>| async move {
        let mut list = List::read(&*txn).await?;
        list.announced.retain(|other| other != layer);
        list.announced.push(layer.clone());
        pass_locks_and_reserve(&*txn);
        Ok(((), relist(&*txn, &list, layer).await?))
    };
    persist(&**shared.store(), work).await
}

/// Publishes an undo layer, whose directory is staged. It has no blocks yet, so it hides nothing.
/// The disks must have room for so many `bytes`. Returns `false` if its directory may be gone.
pub(crate) async fn list_undo(shared: &Transactions, layer: &Layer, bytes: usize) -> SqlResult<bool> {
    let work = |txn: Arc<dyn Transaction>| async move {
        let mut list = List::read(&*txn).await?;
        if !is_leased(&*txn, layer.number).await? {
            // An attempt with an unknown outcome may have listed it.
            return Ok((list.published.contains(layer), Vec::new()));
        }
        list.published.push(layer.clone());
        let mut writes = relist(&*txn, &list, layer).await?;
        writes.push(write(keys::garbage(layer.number), None));
        ignore_locks(&*txn, bytes);
        Ok((true, writes))
    };
    persist(&**shared.store(), work).await
}

/// Whether the lease with this number still holds.
pub(crate) async fn is_leased(txn: &dyn Transaction, number: u32) -> SqlResult<bool> {
    let mark = txn.get(vec![keys::garbage(number)], false).await?.pop();
    Ok(check_mark(mark.flatten().as_ref()).is_ok())
}

/// Must precede the fold of a layer, and abandons it if it is an undo layer. Returns `false` if
/// that is gone: it may be committed, and a fold would delete its rows.
pub(super) async fn allow_fold(shared: &Transactions, layer: &Layer) -> SqlResult<bool> {
    let Some(lease) = layer.undo_lease else {
        return Ok(true);
    };
    let work = |txn: Arc<dyn Transaction>| async move {
        let is_listed = List::read(&*txn).await?.published.contains(layer);
        let must_end = is_listed && is_leased(&*txn, lease).await? && !is_broken(Rule::UndoAbandoned);
        pass_locks_and_reserve(&*txn);
        let ended = must_end.then(|| write(keys::garbage(lease), Some(Bytes::new())));
        Ok((is_listed, Vec::from_iter(ended)))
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
