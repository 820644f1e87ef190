//! Brings an open transaction's records up to the present columns and publications of their tables.
//!
//! A subscriber must not get an older description after a newer one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::decode::{take, take_relation};
use super::encode::describe;
use super::labels::{Label, label, take_label};
use crate::catalog::{Catalog, Publication};

/// The publications of a table that others have changed, and whether each still includes it.
#[derive(Default)]
pub struct Labels(BTreeMap<String, bool>);

impl Labels {
    /// Adds the differences between two lists of the table's publications.
    pub fn follow(&mut self, old: &[&Publication], new: &[&Publication]) {
        for gone in old.iter().filter(|found| !new.contains(found)) {
            self.0.insert(gone.name.clone(), false);
        }
        for added in new.iter().filter(|found| !old.contains(found)) {
            self.0.insert(added.name.clone(), true);
        }
    }

    /// The label of each in the records of the table.
    fn encoded(&self, catalog: &Catalog, table: Oid) -> SqlResult<BTreeMap<String, Bytes>> {
        let mut labels = BTreeMap::new();
        for (name, has_table) in &self.0 {
            // The selection of a dropped table cannot be described, so it gets none of its rows.
            let is_known =
                |found: &&Publication| catalog.table(table).is_some() || found.selection(table).is_none();
            let encoded = match catalog.publication(name).filter(|_| *has_table).filter(is_known) {
                Some(publication) => label(catalog, publication, catalog.table(table))?,
                None => Bytes::from_static(&[0]),
            };
            labels.insert(name.clone(), encoded);
        }
        Ok(labels)
    }
}

/// The parts of an `R` record without its length: the OID, the columns' names, and the labels.
fn split_description(record: &[u8]) -> Option<(Oid, Vec<String>, Bytes)> {
    let mut rest = Bytes::copy_from_slice(record.get(1..)?);
    let relation = take_relation(&mut rest)?;
    let names = relation.columns.into_iter().map(|column| column.name);
    Some((relation.oid, names.collect(), rest))
}

/// The names of the columns that a new record of a table would have.
fn present_columns(catalog: &Catalog, table: Oid) -> SqlResult<Vec<String>> {
    let Some(table) = catalog.table(table) else {
        return Ok(Vec::new());
    };
    let columns = describe(catalog, table, &mut Vec::new())?.into_iter();
    Ok(columns
        .map(|it| table.columns[it.position].name.clone())
        .collect())
}

/// Whether some rows leave out an unchanged value. `None`: they are damaged.
fn omits_value(mut rows: &[u8]) -> Option<bool> {
    while let Ok(kind) = rows.try_get_u8() {
        match kind {
            b'u' => return Some(true),
            b't' => {
                let length = rows.try_get_u32().ok()? as usize;
                rows = rows.get(length..)?;
            }
            _ => {}
        }
    }
    Some(false)
}

fn put_record(record: &[u8], out: &mut Vec<u8>) -> Option<()> {
    out.put_u32(u32::try_from(record.len()).ok()?);
    out.put_slice(record);
    Some(())
}

/// The new form of a table's records. Their remaining columns must be the first ones of it.
pub struct Redescription {
    /// The names of the columns that they lose.
    pub dropped: Vec<String>,
    pub(super) description: Bytes,
    /// For each column, whether it is a key, and its encoded value in rows that are older than it.
    pub(super) columns: Vec<(bool, Vec<u8>)>,
}

/// Rewrites the records of one transaction. It holds one piece or one record at a time.
#[derive(Default)]
pub struct Rewriter {
    tables: BTreeMap<Oid, Redescription>,
    /// The new labels of each table, and the columns to which they refer.
    labels: BTreeMap<Oid, (BTreeMap<String, Bytes>, Vec<String>)>,
    omitted: BTreeSet<Oid>,
    /// Begins with a record.
    buffer: BytesMut,
    /// The table of the next rows, and for each of their columns whether it remains.
    current: Option<(Oid, Vec<bool>)>,
    /// Whether the table of the next rows has got a label with a row filter.
    has_new_filter: bool,
    /// A new label needs a column or a value that a record lacks, or has under another name.
    has_unfit_label: bool,
}

impl Rewriter {
    /// Changes the publications of tables, and leaves out the rows of those that are `omitted`.
    /// `catalog`: the transaction's own, in which it may have given a publication other commands.
    pub fn relabelling(
        labels: &BTreeMap<Oid, Labels>,
        catalog: &Catalog,
        omitted: BTreeSet<Oid>,
    ) -> SqlResult<Self> {
        let labels = labels.iter().map(|(oid, labels)| {
            Ok((
                *oid,
                (labels.encoded(catalog, *oid)?, present_columns(catalog, *oid)?),
            ))
        });
        Ok(Self {
            labels: labels.collect::<SqlResult<_>>()?,
            omitted,
            ..Self::default()
        })
    }

    /// Gives the records of a table a new form.
    pub fn replace(&mut self, table: Oid, form: Redescription) {
        self.tables.insert(table, form);
    }

    /// Takes the next bytes, and returns the new form of the records that end in them.
    pub fn feed(&mut self, piece: &[u8]) -> SqlResult<Vec<u8>> {
        self.buffer.extend_from_slice(piece);
        let mut out = Vec::new();
        while let Some(length) = self.buffer.first_chunk().copied().map(u32::from_be_bytes)
            && self.buffer.len() - 4 >= length as usize
        {
            let record = self.buffer.split_to(4 + length as usize);
            self.rewrite(&record, &mut out)
                .ok_or_else(|| SqlError::internal("a row event does not fit its table"))?;
        }
        if self.has_unfit_label {
            let detail = "Another transaction has changed a row filter or a column list of a publication.";
            return Err(Refusal::Outdated.error().detail(detail));
        }
        Ok(out)
    }

    fn rewrite(&mut self, record: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let (&letter, mut body) = record.get(4..)?.split_first()?;
        if letter == b'T' {
            let mut tables = Bytes::copy_from_slice(body);
            let mut new = vec![letter, tables.try_get_u8().ok()?];
            while !tables.is_empty() {
                self.relabel(&take(&mut tables)?, &mut new)?;
            }
            return put_record(&new, out);
        }
        if letter == b'R' {
            let (oid, names, _) = split_description(&record[4..])?;
            let form = self.tables.get(&oid);
            let is_kept = |name: &String| form.is_none_or(|form| !form.dropped.contains(name));
            self.current = Some((oid, names.iter().map(is_kept).collect()));
        }
        let current = self.current.as_ref();
        match current.and_then(|(oid, kept)| Some((self.tables.get(oid)?, kept))) {
            _ if current.is_some_and(|(oid, _)| self.omitted.contains(oid)) => {}
            None if letter == b'R' => self.relabel(&record[4..], out)?,
            None => {
                // Such an update may become an insert.
                self.has_unfit_label |= letter == b'K' && self.has_new_filter && omits_value(body)?;
                out.put_slice(record);
            }
            Some((form, _)) if letter == b'R' => out.put_slice(&form.description),
            Some((form, kept)) => {
                let mut new = vec![letter];
                if matches!(letter, b'K' | b'D' | b'd') {
                    body = form.convert(body, kept, true, &mut new)?;
                }
                if !matches!(letter, b'D' | b'd') {
                    form.convert(body, kept, false, &mut new)?;
                }
                put_record(&new, out)?;
            }
        }
        Some(())
    }

    /// Appends an `R` record, given without its length, with the present publications.
    fn relabel(&mut self, record: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let (oid, names, mut old) = split_description(record)?;
        self.has_new_filter = false;
        let Some((labels, present)) = self.labels.get(&oid) else {
            return put_record(record, out);
        };
        for label in labels.values() {
            let selected = Label::read(label.clone())?.selected;
            self.has_unfit_label |= !selected.fits(&names, present);
            self.has_new_filter |= selected.has_filter();
        }
        let mut labels = labels.clone();
        let mut new = record[..record.len() - old.len()].to_vec();
        while !old.is_empty() {
            let (name, label) = take_label(&mut old)?;
            labels.entry(name).or_insert(label);
        }
        for (name, label) in labels {
            new.put_slice(name.as_bytes());
            new.put_u8(0);
            new.put_slice(&label);
        }
        put_record(&new, out)
    }
}

impl Redescription {
    /// Copies the kept columns of a row and adds the new ones. Returns what follows it.
    fn convert<'b>(
        &self,
        body: &'b [u8],
        kept: &[bool],
        is_identity: bool,
        out: &mut Vec<u8>,
    ) -> Option<&'b [u8]> {
        let (mut rest, mut width) = (body, 0_usize);
        for is_kept in kept {
            let value = rest;
            if rest.try_get_u8().ok()? == b't' {
                let length = rest.try_get_u32().ok()? as usize;
                rest = rest.get(length..)?;
            }
            if *is_kept {
                out.put_slice(&value[..value.len() - rest.len()]);
                width += 1;
            }
        }
        for (is_key, value) in self.columns.get(width..)? {
            match is_identity && !is_key {
                true => out.put_u8(b'n'),
                false => out.put_slice(value),
            }
        }
        Some(rest)
    }
}
