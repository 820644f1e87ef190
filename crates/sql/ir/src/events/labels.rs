//! The labels at the end of an `R` record: one for each publication of the table.
//!
//! A label has the publication's name and the flags of its commands. With [`VIA_ANCESTOR`], the
//! depth of that ancestor in its tree and its description follow. So the rows of a partition are
//! recorded once, whatever tables its publications send them as. With [`SELECTS`], the length and
//! the JSON of its row filter and column list come last.

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_types::SqlResult;

use super::decode::{Relation, take, take_name, take_relation};
use super::encode::{begin_record, describe, end_record};
use super::flag;
use super::selection::Selected;
use crate::catalog::{Catalog, Publication, Table};

/// The publication sends the rows as those of a partitioned table.
const VIA_ANCESTOR: u8 = 16;
/// The publication sends only some rows or columns.
const SELECTS: u8 = 32;

/// The flags of the commands that a publication sends.
pub(super) fn commands_of(publication: &Publication) -> u8 {
    publication.events.iter().fold(0, |all, event| all | flag(*event))
}

/// A label without its name. `table`: `None` if it has been dropped.
pub(super) fn label(catalog: &Catalog, publication: &Publication, table: Option<&Table>) -> SqlResult<Bytes> {
    let mut out = vec![commands_of(publication)];
    let Some((own, sent)) = table.and_then(|own| Some((own, catalog.published_as(publication, own)?))) else {
        return Ok(out.into());
    };
    if sent.oid != own.oid {
        out[0] |= VIA_ANCESTOR;
        out.put_u32(catalog.ancestors(sent).count() as u32);
        let start = begin_record(b'R', &mut out);
        describe(catalog, sent, &mut out)?;
        end_record(start, &mut out)?;
    }
    if let Some(selection) = publication.selection_for(sent) {
        out[0] |= SELECTS;
        let selected = Selected::encode(selection, sent)?;
        out.put_u32(selected.len() as u32);
        out.put_slice(&selected);
    }
    Ok(out.into())
}

/// The name in the next label, and the rest of it.
pub(super) fn take_label(labels: &mut Bytes) -> Option<(String, Bytes)> {
    let name = take_name(labels)?;
    let mut whole = labels.clone();
    let flags = labels.try_get_u8().ok()?;
    if flags & VIA_ANCESTOR != 0 {
        labels.try_get_u32().ok()?;
        take(labels)?;
    }
    if flags & SELECTS != 0 {
        take(labels)?;
    }
    whole.truncate(whole.len() - labels.len());
    Some((name, whole))
}

/// What a publication wants of a table.
pub(super) struct Label {
    /// The flags of its commands.
    pub(super) commands: u8,
    /// The ancestor that it sends the rows as, with its depth.
    pub(super) ancestor: Option<(u32, Relation)>,
    pub(super) selected: Selected,
}

impl Label {
    /// Reads a label without its name. `None`: it is damaged.
    pub(super) fn read(mut bytes: Bytes) -> Option<Self> {
        let flags = bytes.try_get_u8().ok()?;
        let mut label = Self {
            commands: flags & !(VIA_ANCESTOR | SELECTS),
            ancestor: None,
            selected: Selected::default(),
        };
        if flags & VIA_ANCESTOR != 0 {
            let depth = bytes.try_get_u32().ok()?;
            let mut record = take(&mut bytes)?;
            record.try_get_u8().ok()?;
            label.ancestor = Some((depth, take_relation(&mut record)?));
        }
        if flags & SELECTS != 0 {
            label.selected = serde_json::from_slice(&take(&mut bytes)?).ok()?;
        }
        Some(label)
    }

    /// The labels of these publications among those of a record.
    pub(super) fn wanted(mut labels: Bytes, publications: &[String]) -> Option<Vec<Self>> {
        let mut wanted = Vec::new();
        while !labels.is_empty() {
            let (name, label) = take_label(&mut labels)?;
            if publications.contains(&name) {
                wanted.push(Self::read(label)?);
            }
        }
        Some(wanted)
    }

    /// How far below the root the table is that it sends the rows as. A leaf is below all.
    pub(super) fn depth(&self) -> u32 {
        self.ancestor.as_ref().map_or(u32::MAX, |(depth, _)| *depth)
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
