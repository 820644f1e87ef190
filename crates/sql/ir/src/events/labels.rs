//! The labels at the end of an `R` record: one for each publication of the table.
//!
//! A label has the publication's name and the flags of its commands. With [`VIA_ANCESTOR`], the
//! depth of that ancestor in its tree and its description follow. So the rows of a partition are
//! recorded once, whatever tables its publications send them as.

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_types::SqlResult;

use super::decode::{Relation, take, take_name, take_relation};
use super::encode::{begin_record, describe, end_record};
use super::flag;
use crate::catalog::{Catalog, Publication, Table};

/// The publication sends the rows as those of a partitioned table.
const VIA_ANCESTOR: u8 = 16;

/// The flags of the commands that a publication sends.
pub(super) fn commands_of(publication: &Publication) -> u8 {
    publication.events.iter().fold(0, |all, event| all | flag(*event))
}

/// A label without its name. `table`: `None` if it has been dropped.
pub(super) fn label(catalog: &Catalog, publication: &Publication, table: Option<&Table>) -> SqlResult<Bytes> {
    let commands = commands_of(publication);
    let other = table.and_then(|own| {
        catalog
            .published_as(publication, own)
            .filter(|it| it.oid != own.oid)
    });
    let Some(ancestor) = other else {
        return Ok(vec![commands].into());
    };
    let mut out = vec![commands | VIA_ANCESTOR];
    out.put_u32(catalog.ancestors(ancestor).count() as u32);
    let start = begin_record(b'R', &mut out);
    describe(catalog, ancestor, &mut out)?;
    end_record(start, &mut out)?;
    Ok(out.into())
}

/// The name in the next label, and the rest of it.
pub(super) fn take_label(labels: &mut Bytes) -> Option<(String, Bytes)> {
    let name = take_name(labels)?;
    let mut whole = labels.clone();
    if labels.try_get_u8().ok()? & VIA_ANCESTOR != 0 {
        labels.try_get_u32().ok()?;
        take(labels)?;
    }
    whole.truncate(whole.len() - labels.len());
    Some((name, whole))
}

/// What some publications want of a table.
#[derive(Default)]
pub(super) struct Wanted {
    /// The flags of their commands.
    pub(super) commands: u8,
    /// The highest ancestor that one of them sends the rows as, with its depth.
    pub(super) ancestor: Option<(u32, Relation)>,
}

impl Wanted {
    /// `None`: the labels are damaged.
    pub(super) fn of(mut labels: Bytes, publications: &[String]) -> Option<Self> {
        let mut wanted = Self::default();
        while !labels.is_empty() {
            let (name, mut label) = take_label(&mut labels)?;
            if !publications.contains(&name) {
                continue;
            }
            let flags = label.try_get_u8().ok()?;
            wanted.commands |= flags & !VIA_ANCESTOR;
            if flags & VIA_ANCESTOR != 0 {
                let (depth, mut record) = (label.try_get_u32().ok()?, take(&mut label)?);
                record.try_get_u8().ok()?;
                if wanted.ancestor.as_ref().is_none_or(|(known, _)| depth < *known) {
                    wanted.ancestor = Some((depth, take_relation(&mut record)?));
                }
            }
        }
        Some(wanted)
    }
}

impl Relation {
    /// Its rows as those of an ancestor, and the position in them of each column of that. The
    /// columns stay its own, because a label may be newer than they are.
    pub(super) fn seen_as(&self, ancestor: Self) -> (Self, Vec<usize>) {
        let mut columns = Vec::from_iter(self.columns.iter().cloned().enumerate().map(|(at, mut own)| {
            let place = ancestor.columns.iter().position(|it| it.name == own.name);
            own.is_key = place.map_or(own.is_key, |place| ancestor.columns[place].is_key);
            (place.unwrap_or(usize::MAX), (at, own))
        }));
        columns.sort_by_key(|(place, _)| *place);
        let (order, columns) = columns.into_iter().map(|(_, column)| column).unzip();
        (Self { columns, ..ancestor }, order)
    }
}
